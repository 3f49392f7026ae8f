"""Tests of `sentinel_tls.sh`, which restarts a Sentinel after a certificate renewal."""

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[3] / "components" / "valkey_components" / "scripts" / "sentinel_tls.sh"
#: The period in which each ordinal gets one restart window.
PERIOD_S = 5.0


class Pod:
    """Runs the script with a fake Sentinel that logs each start and a fake CLI that prints `answer`."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.answer, self.starts = folder, folder / "answer", folder / "starts"
        (folder / "tls").mkdir()
        self.renew("first")
        self.answer.write_text("PONG")
        (folder / "sentinel.conf").write_text("sentinel myid 1\nsentinel monitor a.b a-s0-0.a.svc 6379 2\n")
        programs = {
            "start": f"echo started >>{self.starts}; exec sleep 60",
            "cli": f'case "$*" in *--insecure*) echo PONG ;; *) cat {self.answer} ;; esac',
        }
        for name, text in programs.items():
            (folder / name).write_text(f"#!/bin/sh\n{text}\n")
            (folder / name).chmod(0o755)
        environment = {
            "PATH": "/usr/bin:/bin",
            "POD_NAME": "a-sentinel-0",
            "VALKEY_TLS": str(folder / "tls"),
            "VALKEY_DATA": str(folder),
            "VALKEY_START": str(folder / "start"),
            "VALKEY_CLI": str(folder / "cli"),
            "VALKEY_RESTART_SLOT_S": "1",
            "VALKEY_POLL_S": "0.1",
        }
        self.process = subprocess.Popen(["sh", str(SCRIPT)], env=environment, stdout=subprocess.DEVNULL)

    def renew(self, text: str) -> None:
        for name in ("ca.crt", "tls.crt", "tls.key"):
            (self.folder / "tls" / name).write_text(text)

    def started(self, times: int, within_s: float) -> bool:
        deadline = time.monotonic() + within_s
        while time.monotonic() < deadline:
            if self.starts.exists() and len(self.starts.read_text().splitlines()) >= times:
                return True
            time.sleep(0.05)
        return False


@pytest.fixture
def pod(tmp_path: Path) -> Iterator[Pod]:
    started = Pod(tmp_path)
    yield started
    started.process.kill()
    started.process.wait()


def test_restart_waits_until_renewed_ca_verifies_primary(pod: Pod) -> None:
    assert pod.started(1, 10)
    pod.answer.write_text("Could not negotiate a TLS connection: certificate verify failed")
    pod.renew("second")
    assert not pod.started(2, 1.2 * PERIOD_S)
    pod.answer.write_text("(error) NOAUTH Authentication required.")
    assert pod.started(2, 3 * PERIOD_S)
    assert not pod.started(3, 1.2 * PERIOD_S)


def test_script_exits_on_sigterm(pod: Pod) -> None:
    assert pod.started(1, 10)
    pod.process.terminate()
    assert pod.process.wait(timeout=5) == 128 + 15
