"""A primary that is about to stop without a replica to hand over to, and that is busy just then."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.timeouts import LONG_WAIT_S, TIMEOUT_S
from tests.unit.agent.failover.lease.servers import Server
from tests.unit.agent.fakes import ONE, FakeMonitor, make_environment
from valkeyctl.agent.client import Command, Reply
from valkeyctl.agent.env import Log
from valkeyctl.agent.failover.lease.fencing import FENCE_FILE, boot_time
from valkeyctl.agent.failover.lease.runner import LeaseFailover
from valkeyctl.agent.monitor import ServerPhase
from valkeyctl.dataplane.candidates import DataState
from valkeyctl.dataplane.model import Endpoint

BUSY_S = 2.0


class Busy:
    """The own server, which takes writes, and answers nobody until `thaw` is called."""

    def __init__(self) -> None:
        self.server = Server(ONE, "r", replica=False)
        self.watch = FakeMonitor()
        self.watch.set_phase(ServerPhase.UNRESPONSIVE)
        self._answers = False

    def execute(self, *commands: Command) -> list[Reply]:
        if not self._answers:
            raise TimeoutError
        return [self.server.do(command) for command in commands]

    def close(self) -> None:
        pass

    def thaw(self) -> None:
        self._answers = True
        self.watch.set_phase(ServerPhase.SERVING, info=b"role:master\n")


def primacy_of(folder: Path, busy: Busy, fence: str) -> LeaseFailover:
    """Of an agent that has just begun, and finds `fence` written."""
    here = make_environment(folder)
    (here.run / FENCE_FILE).write_text(fence)
    return LeaseFailover(
        here,
        Log(),
        duration_s=10,
        watch=busy.watch,
        held=lambda: False,
        connect=lambda: busy,  # type: ignore[arg-type,return-value]
        passwords=lambda: (b"secret",),
        addresses=dict,
        endpoint_of=lambda member: Endpoint(member, "", "", "", 6379),
        spec=lambda: None,
        failover_disabled=lambda: False,
        disk_problem=lambda _state: "",
        loaded=DataState,
        api=lambda: pytest.fail("nobody asks the API server"),
    )


def hand_over(primacy: LeaseFailover) -> None:
    assert primacy.switch_over(time.monotonic() + 10.0) == "switchover skipped: no replica is in sync"


@pytest.mark.parametrize(
    "stop", [hand_over, LeaseFailover.prepare_shutdown], ids=["nobody takes over", "all members are paused"]
)
def test_it_takes_no_more_writes_before_it_saves(tmp_path: Path, stop: Callable[[LeaseFailover], None]) -> None:
    """Else watchdog.sh ends it in the middle of that, when the time for its writes is over."""
    busy = Busy()
    primacy = primacy_of(tmp_path, busy, f"primary {int((boot_time() + 60) * 100)}\n")
    timer = threading.Timer(BUSY_S, busy.thaw)
    timer.start()
    stop(primacy)
    timer.join()
    assert not busy.server.writable
    assert (tmp_path / "run" / FENCE_FILE).read_text() == "replica\n"


def test_one_that_may_take_no_writes_is_not_waited_for(tmp_path: Path) -> None:
    """It has nothing to hand over, and may hang for good."""
    primacy, began_at = primacy_of(tmp_path, Busy(), "replica\n"), time.monotonic()
    assert primacy.switch_over(began_at + LONG_WAIT_S) == "switchover skipped: the server is unresponsive"
    assert time.monotonic() - began_at < TIMEOUT_S
