"""When a server may start: each rule by itself."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.agent.failover.startup_cases import node_id
from tests.unit.agent.member_statuses import (
    LAYOUT,
    P0,
    P1,
    P2,
    R0,
    R0B,
    aof,
    aof_with_offset,
    by_member,
    live,
    primary,
    promoted,
    rdb,
    replica,
)
from valkeyctl.agent.failover.cluster_startup import DEFAULT_TIMEOUTS, Hold, Start, Timeouts, decide
from valkeyctl.agent.member_status import MemberStatus, ProcessState, ShardReplica, SlotOwner
from valkeyctl.dataplane.candidates import DataState
from valkeyctl.dataplane.slots import EMPTY, SlotSet

NOTHING = DataState()
OTHERS = (primary(live(), P1, server=ProcessState.UP), primary(live(), P2, server=ProcessState.UP))


@pytest.mark.parametrize(
    "me",
    [MemberStatus(P0), replica(NOTHING, server=ProcessState.DOWN), replace(primary(NOTHING), slots=EMPTY)],
    ids=["new node", "replica", "no slots"],
)
def test_who_serves_no_slots_starts_at_once(me: MemberStatus) -> None:
    verdict = decide(me, by_member(replica(live())) if me.member == P0 else {}, 0.0)
    assert isinstance(verdict, Start)
    assert not verdict.warning


@pytest.mark.parametrize("data", [NOTHING, rdb(400), aof()], ids=str)
def test_one_that_was_being_sent_its_first_keys_waits_like_an_owner_until_its_replica_has_taken_over(
    data: DataState,
) -> None:
    me = replace(primary(data), slots=EMPTY, importing=SlotSet.span(7, 7))
    copy = replica(live())
    assert isinstance(decide(me, by_member(copy), 0.0), Hold)
    heir = replace(promoted(copy), slots=EMPTY, importing=me.importing)
    verdict = decide(me, by_member(heir), 0.0)
    assert isinstance(verdict, Start)
    assert (verdict.release_slots, verdict.new_primary_id) == (True, heir.node_id)


@pytest.mark.parametrize("data", [NOTHING, rdb(400), aof()], ids=str)
def test_a_primary_waits_for_its_living_copy_in_sync(data: DataState) -> None:
    verdict = decide(primary(data), by_member(replica(live())), 0.0)
    assert isinstance(verdict, Hold)
    assert "s0-1 (server up) has data (in memory at offset 970)" in str(verdict)


@pytest.mark.parametrize(("offset", "waits"), [(969, False), (970, True)])
def test_a_primary_with_its_log_waits_for_no_copy_that_fell_behind(offset: int, *, waits: bool) -> None:
    assert isinstance(decide(primary(aof_with_offset(970)), by_member(replica(live(offset))), 0.0), Hold) == waits


def test_a_primary_with_its_full_log_starts_at_once() -> None:
    verdict = decide(primary(aof(full=True)), by_member(replica(live())), 0.0)
    assert verdict == Start("no other member of its shard has newer data than the local data (fsynced AOF)")


@pytest.mark.parametrize(
    ("mine", "its", "waits"),
    [
        (rdb(400), rdb(401), True),
        (rdb(400), rdb(400), False),
        (rdb(400), rdb(399), False),
        (rdb(None), rdb(0), True),
        (rdb(None), rdb(None), False),
        (rdb(None, written_at=4000.0), rdb(400), False),
        (rdb(None), rdb(400, written_at=4000.0), True),
        (rdb(400, replication_id="x" * 40), rdb(401), True),
        (rdb(400, replication_id="x" * 40), rdb(400), False),
        (NOTHING, rdb(0), True),
        (NOTHING, aof(), True),
        (NOTHING, NOTHING, False),
        (aof(1000.0), aof(1001.5), True),
        (aof(1000.0), aof(1000.9), False),
        (aof(1000.0), rdb(10**9), False),
        (rdb(400), aof(502.0), True),
        (rdb(400), aof(500.5), False),
        (aof(full=True), aof(2000.0), False),
    ],
    ids=str,
)
def test_what_is_on_two_disks_is_compared(mine: DataState, its: DataState, *, waits: bool) -> None:
    verdict = decide(primary(mine), by_member(replica(its, server=ProcessState.DOWN)), 0.0)
    assert isinstance(verdict, Hold) == waits


def test_a_log_counts_as_newer_only_if_its_server_was_in_sync_to_the_end() -> None:
    later = aof(2000.0)
    for synced in (None, False):
        copy = replica(later, server=ProcessState.DOWN, synced=synced)
        assert isinstance(decide(primary(aof(1000.0)), by_member(copy), 0.0), Start)


@pytest.mark.parametrize(("offset", "waits"), [(401, True), (400, False), (70, False)])
def test_a_copy_that_lagged_is_compared_by_its_offset(offset: int, *, waits: bool) -> None:
    copy = replica(live(offset), synced=False)
    assert isinstance(decide(primary(rdb(400)), by_member(copy), 0.0), Hold) == waits


def test_a_copy_on_the_last_run_s_stream_is_newer_than_a_snapshot_of_an_earlier_one() -> None:
    mine = rdb(5000, replication_id="x" * 40)
    assert isinstance(decide(primary(mine), by_member(replica(live(970))), 0.0), Hold)
    assert isinstance(decide(primary(mine), by_member(replica(live(970), synced=False)), 0.0), Start)


@pytest.mark.parametrize("kept", [NOTHING, rdb(), aof(), aof(full=True)], ids=str)
def test_it_starts_once_another_owns_its_slots_whoever_tells(kept: DataState) -> None:
    heir = promoted(replica(live()))
    assert "s0-1 now owns its slots" in str(decide(primary(kept), by_member(heir), 0.0))
    hearsay = replace(OTHERS[0], owners=(SlotOwner(heir.node_id, R0, 9, LAYOUT[0]),))
    assert "s0-1 now owns its slots" in str(decide(primary(kept), by_member(hearsay), 0.0))


@pytest.mark.parametrize("epoch", [0, 1])
def test_an_owner_of_its_slots_without_a_newer_epoch_is_no_heir(epoch: int) -> None:
    stale = replace(OTHERS[0], owners=(SlotOwner(node_id(R0), R0, epoch, LAYOUT[0]),))
    assert isinstance(decide(primary(NOTHING), by_member(stale), 0.0), Hold)


def test_an_heir_of_some_slots_leaves_the_others_to_it() -> None:
    taker = replace(OTHERS[0], slots=LAYOUT[1] | SlotSet.span(0, 9), config_epoch=9)
    assert isinstance(decide(primary(NOTHING), by_member(taker, replica(live())), 0.0), Hold)
    both = by_member(taker, replace(OTHERS[1], slots=LAYOUT[2] | SlotSet.span(10, 5460), config_epoch=10))
    assert isinstance(decide(primary(NOTHING), both, 0.0), Start)


def test_its_own_newer_epoch_elsewhere_is_no_heir() -> None:
    hearsay = replace(OTHERS[0], owners=(SlotOwner(node_id(P0), P0, 9, LAYOUT[0]),))
    assert isinstance(decide(primary(NOTHING), by_member(hearsay, replica(live())), 0.0), Hold)


def test_who_does_not_tell_is_waited_for_and_named() -> None:
    me = primary(rdb(), replicas=(R0, R0B))
    verdict = decide(me, by_member(replica(NOTHING)), DEFAULT_TIMEOUTS.absent_s - 0.1)
    assert verdict == Hold("no status yet from s0-2", DEFAULT_TIMEOUTS.absent_s)
    late = decide(me, by_member(replica(NOTHING)), DEFAULT_TIMEOUTS.absent_s)
    assert isinstance(late, Start)
    assert late.warning
    assert "s0-2" in late.reason


def test_without_a_replica_in_its_table_nobody_is_waited_for() -> None:
    assert isinstance(decide(primary(NOTHING, replicas=()), {}, 0.0), Start)


def test_a_replica_whose_name_nobody_knows_is_waited_for() -> None:
    me = replace(primary(NOTHING), shard_replicas=(ShardReplica(node_id(R0), None, node_id(P0)),))
    assert decide(me, {}, 0.0) == Hold(
        "no status yet from a replica with an unknown hostname", DEFAULT_TIMEOUTS.absent_s
    )


def test_a_replica_of_another_is_no_copy() -> None:
    stranger = replace(replica(live()), primary_id=node_id(P1))
    assert isinstance(decide(primary(NOTHING), by_member(stranger), 0.0), Start)


def test_a_log_need_not_wait_for_the_silent_where_most_primaries_know_of_no_heir() -> None:
    me = primary(aof())
    assert isinstance(decide(me, by_member(*OTHERS), DEFAULT_TIMEOUTS.with_aof_s - 0.1), Hold)
    assert isinstance(decide(me, by_member(*OTHERS), DEFAULT_TIMEOUTS.with_aof_s), Start)
    down = [replace(other, server=ProcessState.DOWN) for other in OTHERS]
    assert decide(me, by_member(*down), DEFAULT_TIMEOUTS.with_aof_s) == Hold(
        "no status yet from s0-1", DEFAULT_TIMEOUTS.absent_s
    )
    assert isinstance(decide(me, by_member(OTHERS[0]), DEFAULT_TIMEOUTS.with_aof_s), Hold)
    assert isinstance(decide(primary(rdb()), by_member(*OTHERS), DEFAULT_TIMEOUTS.with_aof_s), Hold)


def test_a_log_waits_longer_where_there_was_a_vote_of_which_nobody_knows_the_outcome() -> None:
    """Its replica may have been elected, and have taken writes, before it became silent."""
    voted = replace(OTHERS[0], current_epoch=7)
    assert decide(primary(aof()), by_member(voted, OTHERS[1]), DEFAULT_TIMEOUTS.with_aof_s) == Hold(
        "no status yet from s0-1", DEFAULT_TIMEOUTS.absent_s
    )
    winner = replace(OTHERS[1], current_epoch=7, config_epoch=7)
    assert isinstance(decide(primary(aof()), by_member(voted, winner), DEFAULT_TIMEOUTS.with_aof_s), Start), (
        "it was for another shard"
    )
    seen = replace(primary(aof()), current_epoch=7)
    assert isinstance(decide(seen, by_member(voted, OTHERS[1]), DEFAULT_TIMEOUTS.with_aof_s), Start), (
        "it was while this one ran"
    )


@pytest.mark.parametrize(
    ("server", "patience_s"),
    [
        (ProcessState.DOWN, DEFAULT_TIMEOUTS.stuck_s),
        (ProcessState.LOADING, DEFAULT_TIMEOUTS.loading_s),
        (ProcessState.UP, DEFAULT_TIMEOUTS.alive_s),
    ],
)
def test_newer_data_that_is_not_promoted_is_given_up_in_the_end_and_loudly(
    server: ProcessState, patience_s: float
) -> None:
    others = by_member(replica(rdb(900), server=server))
    assert decide(primary(rdb(400)), others, patience_s - 0.1) == Hold(
        f"s0-1 (server {server}) has data (RDB at offset 900) that is newer than the local data (RDB at offset 400)",
        patience_s,
    )
    late = decide(primary(rdb(400)), others, patience_s)
    assert isinstance(late, Start)
    assert late.warning
    assert "was not promoted" in late.reason


def test_the_longest_wait_is_told_where_several_are_ahead() -> None:
    me = primary(NOTHING, replicas=(R0, R0B))
    others = by_member(replica(rdb(), server=ProcessState.DOWN), replica(rdb(), R0B, server=ProcessState.LOADING))
    verdict = decide(me, others, DEFAULT_TIMEOUTS.stuck_s)
    assert isinstance(verdict, Hold)
    assert verdict.until_s == DEFAULT_TIMEOUTS.loading_s
    assert "s0-1" not in verdict.reason


@pytest.mark.parametrize(("timeout_s", "absent_s"), [(0.5, 15.0), (2.0, 15.0), (5.0, 15.0), (15.0, 35.0)])
def test_the_silent_are_waited_for_longer_than_an_election_takes(timeout_s: float, absent_s: float) -> None:
    assert Timeouts.for_node_timeout(timeout_s).absent_s == absent_s
