"""Shutdown of a busy primary that has no replica to switch over to."""

import threading
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.timeouts import LONG_WAIT_S, TIMEOUT_S
from tests.unit.agent.failover.lease.servers import Server
from tests.unit.agent.fakes import ONE, FakeMonitor, make_environment
from valkeyctl.agent.failover.lease.fencing import FENCE_FILE, boot_time
from valkeyctl.agent.failover.lease.mode import LeaseFailover
from valkeyctl.agent.failover.switchover import SwitchoverRequest
from valkeyctl.agent.log import Log
from valkeyctl.agent.server.state import ServerPhase
from valkeyctl.dataplane.connection.wire import Command, Reply

BUSY_S = 2.0


class BusyServer:
    """A local primary that times out until `thaw` is called."""

    def __init__(self) -> None:
        self.server = Server(ONE, "r", replica=False)
        self.watch = FakeMonitor()
        self.watch.set_phase(ServerPhase.UNRESPONSIVE)
        self._responsive = False

    def execute(self, *commands: Command) -> list[Reply]:
        if not self._responsive:
            raise TimeoutError
        return self.server.execute(commands)

    def close(self) -> None:
        pass

    def thaw(self) -> None:
        self._responsive = True
        self.watch.set_phase(ServerPhase.SERVING, info=b"role:master\n")


def lease_failover(folder: Path, busy: BusyServer, fence: str) -> LeaseFailover:
    """Return the `LeaseFailover` of a new agent whose fence file contains `fence`."""
    environment = replace(make_environment(folder), automatic_failover_s=10)
    (environment.run / FENCE_FILE).write_text(fence)
    local = Mock(environment=environment, log=Log(), monitor=busy.watch, connect=lambda: busy)
    return LeaseFailover(local, Mock(held=False), Mock(spec=None))


def switch_over(failover: LeaseFailover) -> None:
    assert (
        failover.switch_over(SwitchoverRequest(time.monotonic() + 10.0)) == "switchover skipped: no replica is in sync"
    )
    assert failover.is_primary, "a replica that is behind must not take over before the hook has waited for it"
    failover.prepare_shutdown()


@pytest.mark.parametrize(
    "stop", [switch_over, LeaseFailover.prepare_shutdown], ids=["no switchover target", "instance paused"]
)
def test_busy_primary_is_demoted_before_shutdown(tmp_path: Path, stop: Callable[[LeaseFailover], None]) -> None:
    """Otherwise watchdog.sh would kill the server during its final save, when the write deadline passes."""
    busy = BusyServer()
    failover = lease_failover(tmp_path, busy, f"primary {int((boot_time() + 60) * 100)}\n")
    timer = threading.Timer(BUSY_S, busy.thaw)
    timer.start()
    stop(failover)
    timer.join()
    assert not busy.server.writable
    assert (tmp_path / "run" / FENCE_FILE).read_text() == "replica\n"


def test_unresponsive_replica_is_not_awaited(tmp_path: Path) -> None:
    """A replica needs no switchover, and may hang forever."""
    failover, began_at = lease_failover(tmp_path, BusyServer(), "replica\n"), time.monotonic()
    assert (
        failover.switch_over(SwitchoverRequest(began_at + LONG_WAIT_S))
        == "switchover skipped: the server is unresponsive"
    )
    assert time.monotonic() - began_at < TIMEOUT_S
