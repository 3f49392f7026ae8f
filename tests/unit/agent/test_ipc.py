"""Tests of the IPC between the agent and the real start.sh of the server container."""

import os
import stat
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.timeouts import TIMEOUT_S
from valkeyctl.agent.ipc import IpcChannel

START = Path(__file__).resolve().parents[3] / "components" / "valkey_components" / "scripts" / "start.sh"


class Container:
    """The server container: start.sh with a stub server that records its argument."""

    def __init__(self, run: Path) -> None:
        server = run / "server"
        server.write_text(f'#!/bin/sh\n[ "$1" != --version ] || exit\necho "$1" >>"{run}/started"\nexec sleep 60\n')
        server.chmod(0o700)
        self._run = run
        self._environment = {"PATH": os.environ["PATH"], "VALKEY_RUN": str(run), "VALKEY_SERVER": str(server)}
        self._environment["VALKEY_DATA"] = str(run)
        self._processes: list[subprocess.Popen[str]] = []

    def start(self) -> subprocess.Popen[str]:
        process = subprocess.Popen(["sh", str(START)], env=self._environment, stderr=subprocess.PIPE, text=True)
        self._processes.append(process)
        return process

    def starts(self, count: int, within_s: float = TIMEOUT_S) -> bool:
        """Return whether the server was started `count` times within `within_s` seconds."""
        deadline = time.monotonic() + within_s
        while time.monotonic() < deadline:
            if len(self._started()) >= count:
                return True
            time.sleep(0.02)
        return False

    def stop(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait(TIMEOUT_S)

    def _started(self) -> list[str]:
        file = self._run / "started"
        return file.read_text().splitlines() if file.exists() else []


@pytest.fixture
def run(tmp_path: Path) -> Path:
    return tmp_path


@pytest.fixture
def container(run: Path) -> Iterator[Container]:
    made = Container(run)
    yield made
    made.stop()


def next_token(channel: IpcChannel, before: str = "") -> str:
    """Wait for a request other than `before`, and return its token."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (token := channel.pending_token()) or token == before:
        assert time.monotonic() < deadline
        channel.wait(0.1)
    return token


def test_each_start_needs_its_own_answer(run: Path, container: Container) -> None:
    first = container.start()
    assert not container.starts(1, within_s=0.3)
    token = next_token(IpcChannel(run / "start"))
    channel = IpcChannel(run / "start")  # The agent restarts.
    assert channel.pending_token() == token
    channel.answer(token)
    assert container.starts(1)
    assert (run / "started").read_text() == f"{run}/valkey.conf\n"
    assert (channel.pending_token(), channel.answered_token()) == ("", token)

    for _ in range(2):
        channel.revoke()
        assert (channel.pending_token(), channel.answered_token()) == ("", "")

    first.kill()
    container.start()
    other = next_token(channel, before=token)
    channel.answer(token)
    assert not container.starts(2, within_s=0.3)
    assert channel.pending_token() == other
    channel.answer(other)
    assert container.starts(2)


def test_lost_wakeup_is_recovered(run: Path, container: Container) -> None:
    """The agent wrote its answer and exited before it woke the script."""
    channel = IpcChannel(run / "start")
    container.start()
    token = next_token(channel)
    time.sleep(0.5)  # let the script block on the FIFO
    (run / "start" / "permit").write_text(f"{token}\n")
    IpcChannel(run / "start").wake_script()
    assert container.starts(1)


def test_refusal_exits_container_with_reason(run: Path, container: Container) -> None:
    channel = IpcChannel(run / "start")
    process = container.start()
    channel.answer(next_token(channel), "the password is empty: /etc/valkey-secret/password")
    assert process.wait(TIMEOUT_S) == 1
    assert process.stderr is not None
    assert process.stderr.read() == "start.sh: the password is empty: /etc/valkey-secret/password\n"
    assert not (run / "started").exists()


def test_waiting_container_exits_on_sigterm(run: Path, container: Container) -> None:
    channel = IpcChannel(run / "start")
    process = container.start()
    next_token(channel)
    time.sleep(0.2)
    process.terminate()
    assert process.wait(TIMEOUT_S) == 143


def test_channel_is_private_to_its_user_and_group(run: Path) -> None:
    before = os.umask(0)
    try:
        IpcChannel(run / "start").answer("token")
    finally:
        os.umask(before)
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in (run / "start", *(run / "start").iterdir())}
    assert modes == {"start": 0o770, "wake": 0o660, "go": 0o660, "permit": 0o640}


@pytest.mark.parametrize("name", ["permit.new", ".permit.new", "permit", "go", "wake"])
@pytest.mark.parametrize("link", [Path.symlink_to, Path.hardlink_to])
def test_agent_does_not_write_through_links(tmp_path: Path, name: str, link: Callable[[Path, Path], None]) -> None:
    """The server container can plant links on the shared volume."""
    victim = tmp_path / "victim"
    victim.write_text("unchanged")
    channel = IpcChannel(tmp_path / "start")
    planted = tmp_path / "start" / name
    planted.unlink(missing_ok=True)
    link(planted, victim)
    channel.answer("t1")
    IpcChannel(tmp_path / "start").wake_agent()
    assert victim.read_text() == "unchanged"
    assert channel.answered_token() == "t1"
