"""Members that return in the `failover` topology: no second primary, and no promotion of a member with less data."""

from __future__ import annotations

import time

import pytest

from tests.agent.dataset_pods import FIRST, SECOND, THIRD, eventually, seconds_until
from tests.agent.dataset_sentinels import watched


def test_a_frozen_primary_gives_way_as_soon_as_it_runs_again() -> None:
    """The Sentinels alone would demote it about 10 s later. Repeated, so that a member can regain the role."""
    with watched("9.1", down_after_ms=1000) as (pods, watching):
        keys = pods.fill()
        for _ in range(3):
            former = pods.primaries()[0]
            pods.pods[former].freeze_server()
            eventually(lambda former=former: watching.named() not in (former, None), pods)
            pods.pods[former].thaw_server()
            assert seconds_until(lambda former=former: pods.info(former)["role"] == "slave", pods) < 3
            eventually(pods.settled, pods)
            assert pods.held_by(former, keys)


def test_a_primary_without_its_volume_waits_for_the_others_however_late_they_come() -> None:
    """After the loss of all Pods, an empty primary would accept writes, and a full sync would erase the replicas."""
    with watched("9.1", persistent=True, appendonly="yes", appendfsync="always") as (pods, _):
        keys = pods.fill()
        for member in (SECOND, THIRD, FIRST):
            pods.take_away(member)
        pods.begin(FIRST, empty=True)
        time.sleep(18)  # longer than the startup wait of a member that is not sure that it lost data
        for member in (SECOND, THIRD):
            pods.begin(member)
        eventually(pods.settled, pods, 60)
        assert pods.primaries() != [FIRST]
        assert pods.held_by(FIRST, keys)


@pytest.mark.parametrize("lost", [False, True], ids=["away for long", "without its volume"])
def test_a_replica_with_less_isn_t_promoted_because_it_is_back_first(*, lost: bool) -> None:
    """After the loss of all Pods, the Sentinels would promote it, and the other members would sync from it."""
    with watched("9.1", persistent=True, appendonly="yes", appendfsync="always") as (pods, _):
        pods.take_away(THIRD)
        keys = pods.fill(200)
        for member in (FIRST, SECOND):
            pods.take_away(member)
        pods.begin(THIRD, empty=lost)
        time.sleep(18)
        for member in (FIRST, SECOND):
            pods.begin(member)
        eventually(pods.settled, pods, 60)
        assert all(pods.held_by(member, keys) for member in pods.pods)


def test_a_replica_isn_t_promoted_before_it_has_copied_anything() -> None:
    """The primary is lost while the empty replica is waiting for its first full sync."""
    delay = {"repl_diskless_sync_delay": "8"}
    with watched("9.1", replicas=1, persistent=True, appendonly="yes", appendfsync="always", **delay) as (pods, _):
        keys = pods.fill()
        pods.take_away(SECOND)
        pods.begin(SECOND, empty=True)
        eventually(lambda: pods.pods[SECOND].probe("/started")[0] == 200, pods)
        pods.take_away(FIRST)
        time.sleep(8)
        pods.begin(FIRST)
        eventually(pods.settled, pods, 60)
        assert all(pods.held_by(member, keys) for member in pods.pods)
