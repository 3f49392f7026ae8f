"""watchdog.sh: when it kills the server, and how it forwards signals and exit codes."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.unit.agent.fakes import eventually
from valkeyctl.agent.failover.lease.fencing import FENCE_FILE, NO_DEADLINE, Fence, boot_time

SCRIPT = Path(__file__).resolve().parents[5] / "components" / "valkey_components" / "scripts" / "watchdog.sh"
SERVER = """
trap 'echo sigterm >>"$VALKEY_RUN/events"; exit 7' TERM
echo started >>"$VALKEY_RUN/events"
while :; do sleep 0.05; done
"""


class Watchdog:
    """watchdog.sh running a stub server."""

    def __init__(self, run: Path, **variables: str) -> None:
        self.run = run
        (run / "start.sh").write_text(SERVER)
        environment = {
            "PATH": os.environ["PATH"],
            "VALKEY_RUN": str(run),
            "VALKEY_START": str(run / "start.sh"),
            **variables,
        }
        self.process = subprocess.Popen(["sh", str(SCRIPT)], env=environment, start_new_session=True)

    def await_start(self) -> None:
        eventually(lambda: "started" in self.events)

    @property
    def events(self) -> str:
        events = self.run / "events"
        return events.read_text() if events.exists() else ""

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


@pytest.fixture
def watchdog(tmp_path: Path) -> Iterator[Watchdog]:
    Fence(tmp_path)
    server = Watchdog(tmp_path, VALKEY_AUTOMATIC_FAILOVER="10")
    server.await_start()
    yield server
    server.kill()


def test_frozen_primary_is_killed_at_deadline(watchdog: Watchdog) -> None:
    server = int(subprocess.check_output(["pgrep", "-f", str(watchdog.run / "start.sh")]).split()[0])
    os.kill(server, signal.SIGSTOP)
    Fence(watchdog.run).arm(until := boot_time() + 2.0)
    eventually(lambda: watchdog.process.poll() is not None)
    assert boot_time() >= until - 0.02
    assert watchdog.process.returncode == 128 + signal.SIGKILL


def test_primary_with_renewed_deadline_keeps_running(watchdog: Watchdog) -> None:
    fence = Fence(watchdog.run)
    for _ in range(8):
        fence.arm(boot_time() + 2.5)  # The loop outlasts the first deadline.
        time.sleep(0.4)
        assert watchdog.process.poll() is None


@pytest.mark.parametrize("state", ["replica", "alone"])
def test_server_without_deadline_keeps_running(watchdog: Watchdog, state: str) -> None:
    fence = Fence(watchdog.run)
    fence.arm(NO_DEADLINE if state == "alone" else boot_time() + 1.3)
    if state == "replica":
        fence.disarm()
    time.sleep(2.5)
    assert watchdog.process.poll() is None


@pytest.mark.parametrize("text", [None, "", "primary soon", "whatever"])
def test_missing_or_invalid_fence_file_kills_server(watchdog: Watchdog, text: str | None) -> None:
    Fence(watchdog.run).arm(boot_time() + 60)
    time.sleep(1.2)
    if text is None:
        (watchdog.run / FENCE_FILE).unlink()
    else:
        (watchdog.run / FENCE_FILE).write_text(text)
    eventually(lambda: watchdog.process.poll() is not None)
    assert watchdog.process.returncode == 128 + signal.SIGKILL


def test_fence_of_previous_server_is_ignored(tmp_path: Path) -> None:
    """The new server is held at the startup gate until the agent rewrites the fence file."""
    (tmp_path / FENCE_FILE).write_text("primary 100\n")
    server = Watchdog(tmp_path, VALKEY_AUTOMATIC_FAILOVER="10")
    try:
        server.await_start()
        time.sleep(1.5)
        assert server.process.poll() is None
        fence = Fence(tmp_path)
        fence.disarm()
        time.sleep(1.5)
        assert server.process.poll() is None
        (tmp_path / FENCE_FILE).write_text("primary 100\n")
        eventually(lambda: server.process.poll() is not None)
    finally:
        server.kill()


def test_sigterm_is_forwarded_and_exit_code_returned(watchdog: Watchdog) -> None:
    watchdog.process.terminate()
    eventually(lambda: watchdog.process.poll() is not None)
    assert watchdog.process.returncode == 7
    assert "sigterm" in watchdog.events


def test_without_automatic_failover_script_execs_server(tmp_path: Path) -> None:
    server = Watchdog(tmp_path)
    try:
        server.await_start()
        time.sleep(1.2)
        assert server.process.poll() is None
        assert "start.sh" in Path(f"/proc/{server.process.pid}/cmdline").read_text(), "the script execs the server"
    finally:
        server.kill()
