"""When, and to which replica, a primary with a disk error switches over."""

from unittest.mock import Mock

import pytest

from tests.unit.agent.fakes import FakeConnection, fake_local
from valkeyctl.agent.failover import disk
from valkeyctl.agent.failover.disk import MIN_INTERVAL_S, RETRY_S, DiskSwitchover
from valkeyctl.agent.failover.switchover import SwitchoverRequest
from valkeyctl.agent.server.state import ServerPhase
from valkeyctl.dataplane.info import disk_problem
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.kube.api.errors import ApiUnreachableError

FULL = "aof_enabled:1\naof_last_write_status:err\n"
HEALTHY = "role:slave\nmaster_link_status:up\nmaster_sync_in_progress:0\nslave_repl_offset:9000000\n"


def disk_error(server: ServerInfo) -> str:
    return disk_problem(server.fields)


class Shard:
    """A primary with the replicas `a` and `b`. `replicas` has the `INFO` of those that respond."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.replicas = {"a": HEALTHY, "b": HEALTHY}
        self.surviving = Mock(return_value={"a", "b"})
        monkeypatch.setattr(disk, "surviving_hosts", self.surviving)
        monkeypatch.setattr(disk, "other_members", Mock())
        monkeypatch.setattr(disk, "PodEvents", Mock())
        monkeypatch.setattr(disk, "history", Mock())
        self.contacted: set[str] = set()
        self._now = 0.0
        self._offered: set[str] = set()
        self._local = fake_local(disk_error=disk_error, environment=Mock(), api=Mock())
        self._loop = DiskSwitchover(self._local, Mock(wraps=self), Mock(now=lambda: self._now))

    def connect_to_replica(self, address: Address) -> FakeConnection:
        self.contacted.add(address.host)
        if address.host not in self.replicas:
            raise TimeoutError
        return FakeConnection(lambda _: self.replicas[address.host].encode())

    def switch_over(self, request: SwitchoverRequest) -> str:
        self._offered = {"a", "b"} - {address.host for address in request.excluded}
        self._local.monitor.set_phase(ServerPhase.SERVING, info=HEALTHY.encode())
        return "switchover complete"

    def targets(self, *, after_s: float = 0.0, own_disk: str = FULL) -> set[str]:
        """Run one check as the primary, and return the replicas to which a switchover was requested."""
        self._now += after_s
        self._offered = set()
        listed = "".join(f"slave{at}:ip={host},port=1,state=online,offset=1,lag=0\n" for at, host in enumerate("ab"))
        info = f"role:master\nmaster_repl_offset:9000000\n{listed}{own_disk}"
        self._loop.check(self._local.monitor.set_phase(ServerPhase.SERVING, info=info.encode()))
        return self._offered


@pytest.fixture
def shard(monkeypatch: pytest.MonkeyPatch) -> Shard:
    return Shard(monkeypatch)


def test_only_a_disk_error_starts_a_switchover(shard: Shard) -> None:
    assert not shard.targets(own_disk="")
    assert shard.targets() == {"a", "b"}


@pytest.mark.parametrize("flaw", [FULL, "slave_repl_offset:1\n", "master_link_status:down\n"])
def test_primary_stays_until_a_replica_can_serve(shard: Shard, flaw: str) -> None:
    shard.replicas = {"a": HEALTHY + flaw}
    assert not shard.targets()
    shard.replicas["b"] = HEALTHY
    assert shard.targets(after_s=RETRY_S) == {"b"}


def test_terminating_or_foreign_replica_is_not_contacted(shard: Shard) -> None:
    shard.surviving.return_value = {"b"}
    assert shard.targets() == {"b"}
    assert shard.contacted == {"b"}


def test_choice_needs_no_api_server(shard: Shard) -> None:
    shard.surviving.side_effect = ApiUnreachableError("timed out")
    assert shard.targets() == {"a", "b"}


def test_full_disks_do_not_cause_endless_switchovers(shard: Shard) -> None:
    """A restarted server reports a healthy disk until its first write."""
    assert shard.targets()
    assert not shard.targets(after_s=MIN_INTERVAL_S - 1)
    assert shard.targets(after_s=1)
