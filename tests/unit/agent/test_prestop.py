"""Which replica is handed over to."""

from __future__ import annotations

import io
import time
from unittest.mock import Mock

import pytest

from valkeyctl.agent.env import Log
from valkeyctl.agent.monitor import ServerPhase, ServerState
from valkeyctl.agent.prestop import ClusterSwitchover, SentinelSwitchover
from valkeyctl.dataplane.model import Member


def copies(polled: ServerState) -> list[tuple[str, int, int]]:
    """Return the address, port and offset of each switchover candidate of a cluster primary."""
    switchover = ClusterSwitchover(Mock(), Mock(), Log(to=io.StringIO()))
    return [(one.at.host, one.at.port, one.offset) for one in switchover.candidates(polled)]


def state(*lines: str) -> ServerState:
    return ServerState(1, ServerPhase.SERVING, 0, 0, info="\r\n".join(("role:master", *lines)).encode())


def test_the_one_that_has_most_comes_first() -> None:
    told = state(
        "slave0:ip=10.0.0.1,port=6379,state=online,offset=90,lag=0",
        "slave1:ip=10.0.0.2,port=6379,state=online,offset=100,lag=1,type=replica",
    )
    assert copies(told) == [("10.0.0.2", 6379, 100), ("10.0.0.1", 6379, 90)]


def test_an_address_of_any_family() -> None:
    assert copies(state("slave0:ip=fd00::1,port=6379,state=online,offset=1,lag=0")) == [("fd00::1", 6379, 1)]


@pytest.mark.parametrize("how", ["wait_bgsave", "send_bulk", "handshake"])
def test_one_that_is_not_in_sync_is_none(how: str) -> None:
    assert copies(state(f"slave0:ip=10.0.0.1,port=6379,state={how},offset=0,lag=0")) == []
    assert copies(state("slave_read_only:1", "connected_slaves:0")) == []


def test_a_replication_group_tries_each_member_once_and_skips_foreign_replicas() -> None:
    members = {"one": Member(0, 1), "two": Member(0, 2)}
    offsets = {"one": 80, "two": 90, "foreign": 100}
    entries = (f"slave{at}:ip={host},port=6379,state=online,offset={offsets[host]}" for at, host in enumerate(offsets))
    watch, reconcile = Mock(), Mock()
    watch.refresh.return_value = state(*entries)
    switchover = SentinelSwitchover(
        watch, members.get, Log(to=io.StringIO()), reconcile=reconcile, reported_primary=lambda: None
    )
    assert "failed" in switchover.to_best_replica(time.monotonic() + 60)
    assert [call.args[0] for call in reconcile.call_args_list] == [members["two"], members["one"]]
