"""Tests of the choice of a switchover target in the preStop hook."""

import time
from unittest.mock import Mock

import pytest

from tests.unit.agent.fakes import fake_local
from valkeyctl.agent.failover.cluster.switchover import ClusterShutdown
from valkeyctl.agent.failover.sentinel.switchover import SentinelSwitchover
from valkeyctl.agent.failover.switchover import SwitchoverRequest
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.shutdown.rules import ShardPods, is_dispensable, unfit_targets
from valkeyctl.dataplane.model import Member


def candidates(polled: ServerState) -> list[tuple[str, int, int]]:
    """Return the address, port and offset of each switchover candidate of a cluster primary."""
    switchover = ClusterShutdown(fake_local())
    return [(one.at.host, one.at.port, one.offset) for one in switchover.candidates(polled)]


def state(*lines: str) -> ServerState:
    return ServerState(1, ServerPhase.SERVING, 0, 0, info="\r\n".join(("role:master", *lines)).encode())


def test_replica_with_highest_offset_comes_first() -> None:
    polled = state(
        "slave0:ip=10.0.0.1,port=6379,state=online,offset=90,lag=0",
        "slave1:ip=10.0.0.2,port=6379,state=online,offset=100,lag=1,type=replica",
    )
    assert candidates(polled) == [("10.0.0.2", 6379, 100), ("10.0.0.1", 6379, 90)]


def test_ipv6_replica_address_is_parsed() -> None:
    assert candidates(state("slave0:ip=fd00::1,port=6379,state=online,offset=1,lag=0")) == [("fd00::1", 6379, 1)]


@pytest.mark.parametrize("sync_state", ["wait_bgsave", "send_bulk", "handshake"])
def test_unsynced_replica_is_not_a_candidate(sync_state: str) -> None:
    assert candidates(state(f"slave0:ip=10.0.0.1,port=6379,state={sync_state},offset=0,lag=0")) == []
    assert candidates(state("slave_read_only:1", "connected_slaves:0")) == []


def test_replication_group_tries_each_member_once_and_skips_foreign_replicas() -> None:
    members = {"one": Member(0, 1), "two": Member(0, 2)}
    offsets = {"one": 80, "two": 90, "foreign": 100}
    entries = (f"slave{at}:ip={host},port=6379,state=online,offset={offsets[host]}" for at, host in enumerate(offsets))
    monitor, reconcile = Mock(), Mock()
    monitor.refresh.return_value = state(*entries)
    switchover = SentinelSwitchover(
        fake_local(monitor=monitor), Mock(desired=Mock(member_at=members.get)), Mock(), Mock()
    )
    switchover._reconcile = reconcile
    assert "failed" in switchover.switch_over(SwitchoverRequest(time.monotonic() + 60))
    assert [call.args[0] for call in reconcile.call_args_list] == [members["two"], members["one"]]


def with_replicas(*replicas: str) -> ServerState:
    lines = (f"slave{number}:port=6379,state=online,{fields}" for number, fields in enumerate(replicas))
    return state("master_repl_offset:9000000", *lines)


@pytest.mark.parametrize(
    ("surviving", "unfit"),
    [
        pytest.param(frozenset({"behind", "silent"}), {"ahead", "silent"}, id="the best replica is terminating"),
        pytest.param(None, {"silent"}, id="no API server"),
        pytest.param(frozenset[str](), set[str](), id="no better choice"),
    ],
)
def test_targets_are_replicas_that_can_become_good_copies(surviving: frozenset[str] | None, unfit: set[str]) -> None:
    polled = with_replicas(
        "ip=ahead,offset=9000000,lag=0", "ip=behind,offset=1,lag=0", "ip=silent,offset=9000000,lag=9"
    )
    shard = ShardPods(0.0, 0.0, replica_expected=True, surviving=surviving)
    assert {address.host for address in unfit_targets(polled, shard)} == unfit


@pytest.mark.parametrize(
    ("other", "excluded"),
    [("ip=other,offset=9000000,lag=0", "suspect"), ("ip=other,offset=9000000,lag=9", "other")],
    ids=["another good copy", "last good copy"],
)
def test_replica_on_an_avoided_node_is_the_last_resort(other: str, excluded: str) -> None:
    polled = with_replicas("ip=suspect,offset=9000000,lag=0", other)
    shard = ShardPods(0.0, 0.0, replica_expected=True, surviving=None, avoided=frozenset({"suspect"}))
    assert {address.host for address in unfit_targets(polled, shard)} == {excluded}


LINKED = ("role:slave", "master_link_status:up", "master_sync_in_progress:0")


@pytest.mark.parametrize(
    ("polled", "stops"),
    [
        pytest.param(with_replicas("ip=a,offset=9000000,lag=0"), True, id="good copy"),
        pytest.param(with_replicas("ip=a,offset=1,lag=0"), False, id="replica behind"),
        pytest.param(with_replicas(), False, id="only copy"),
        pytest.param(state(*LINKED), True, id="replica"),
        pytest.param(state(*LINKED, "master_link_status:down"), False, id="primary down"),
        pytest.param(state(*LINKED, "master_last_io_seconds_ago:30"), False, id="primary silent"),
    ],
)
def test_deleted_pod_keeps_the_last_good_copy(polled: ServerState, *, stops: bool) -> None:
    assert is_dispensable(polled, 9_000_000) is stops
