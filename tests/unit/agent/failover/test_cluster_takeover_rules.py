"""When a replica stands in for its primary, and how: each rule by itself."""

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
from valkeyctl.agent.failover.cluster_startup import DEFAULT_TIMEOUTS
from valkeyctl.agent.failover.cluster_takeover import FailoverOption, Promote, Stay, decide_takeover
from valkeyctl.agent.member_status import MemberStatus, ProcessState, SlotOwner
from valkeyctl.dataplane.candidates import DataKind, DataState
from valkeyctl.dataplane.slots import EMPTY, SlotSet
from valkeyctl.dataplane.view import Role

NOTHING = DataState()
VOTERS = (primary(live(), P1, server=ProcessState.UP), primary(live(), P2, server=ProcessState.UP))
ME = replica(live())
DOWN = primary(NOTHING)


def verdict(
    me: MemberStatus, *others: MemberStatus, down_s: float = 0.0, forced_s: float | None = None
) -> Promote | Stay:
    return decide_takeover(me, by_member(*others), down_s, forced_s=forced_s)


def how(found: Promote | Stay) -> FailoverOption | None:
    return found.option if isinstance(found, Promote) else None


def why(found: Promote | Stay) -> str:
    assert isinstance(found, Stay), found
    return found.why


@pytest.mark.parametrize("left", [NOTHING, rdb(400), aof()], ids=str)
def test_it_stands_in_at_once_by_an_election(left: DataState) -> None:
    assert how(verdict(ME, primary(left), *VOTERS)) is FailoverOption.FORCE


def test_one_that_fell_behind_while_its_link_stood_leaves_it_to_its_primary_s_log() -> None:
    assert "restart from its disk (AOF)" in why(verdict(replica(live(969)), primary(aof_with_offset(970)), *VOTERS))
    assert how(verdict(replica(live(970)), primary(aof_with_offset(970)), *VOTERS)) is FailoverOption.FORCE


@pytest.mark.parametrize(
    ("primary_tale", "reason"),
    [
        (primary(live(), server=ProcessState.UP), "server is up"),
        (primary(rdb(), server=ProcessState.LOADING), "server is loading"),
        (replace(DOWN, held=False), "may start at any moment"),
        (primary(aof(full=True)), "restart from its disk (fsynced AOF)"),
        (primary(rdb(970)), "restart from its disk (RDB)"),
        (replace(DOWN, role=Role.REPLICA, primary_id=node_id(R0B)), "no longer owns slots"),
    ],
)
def test_without_the_primary_s_word_nothing_is_done(primary_tale: MemberStatus, reason: str) -> None:
    assert reason in why(verdict(ME, primary_tale, *VOTERS, down_s=1e6, forced_s=1e6))


def test_a_silent_primary_is_never_taken_over() -> None:
    assert "no status from the primary's agent" in why(verdict(ME, *VOTERS, down_s=1e6, forced_s=1e6))


@pytest.mark.parametrize(
    ("me", "reason"),
    [
        (replica(NOTHING), "never completed a full sync"),
        (replace(ME, server=ProcessState.LOADING), "not a running replica"),
        (promoted(ME), "not a running replica"),
        (replace(ME, primary_id=""), "owns no slots"),
        (replace(ME, owners=ME.owners[1:]), "owns no slots"),
    ],
)
def test_who_can_not_stand_in(me: MemberStatus, reason: str) -> None:
    assert reason in why(verdict(me, DOWN, *VOTERS, down_s=1e6, forced_s=1e6))


def test_it_stands_in_where_only_its_shard_has_the_keys_of_its_first_slots() -> None:
    """They were being sent one by one: the slots are still another's."""
    me = replace(ME, owners=tuple(replace(owner, slots=EMPTY) if owner.member == P0 else owner for owner in ME.owners))
    down = replace(DOWN, slots=EMPTY)
    assert "owns no slots" in why(verdict(me, down, *VOTERS))
    sent = SlotSet.span(6000, 6000)
    assert how(verdict(replace(me, importing=sent), replace(down, importing=sent), *VOTERS)) is FailoverOption.FORCE


def test_it_waits_for_the_votes_and_then_takes_over() -> None:
    assert how(verdict(ME, DOWN, *VOTERS)) is FailoverOption.FORCE
    assert "waiting for the election" in why(verdict(ME, DOWN, *VOTERS, forced_s=DEFAULT_TIMEOUTS.force_s - 0.1))
    assert how(verdict(ME, DOWN, *VOTERS, forced_s=DEFAULT_TIMEOUTS.force_s)) is FailoverOption.TAKEOVER


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        (VOTERS, FailoverOption.FORCE),
        (VOTERS[:1], FailoverOption.FORCE),
        ((), FailoverOption.FORCE),
        ((VOTERS[0], replace(VOTERS[1], server=ProcessState.DOWN)), FailoverOption.TAKEOVER),
        ((replace(VOTERS[1], server=ProcessState.DOWN),), FailoverOption.TAKEOVER),
        ((VOTERS[0], replace(VOTERS[1], server=ProcessState.LOADING)), FailoverOption.FORCE),
        ((VOTERS[0], MemberStatus(P2, server=ProcessState.UP, node_id="x" * 40)), FailoverOption.TAKEOVER),
    ],
)
def test_no_election_is_tried_where_most_primaries_are_known_to_be_down(
    others: tuple[MemberStatus, ...], expected: FailoverOption
) -> None:
    assert how(verdict(ME, DOWN, *others)) is expected


def test_nobody_stands_in_where_another_owns_the_slots_by_now() -> None:
    heir = promoted(replica(live(), R0B))
    assert "a new owner" in why(verdict(ME, DOWN, heir, *VOTERS, down_s=1e6, forced_s=1e6))


@pytest.mark.parametrize(
    "others",
    [
        (replace(DOWN, slots=LAYOUT[0] | SlotSet.span(6000, 6000)), *VOTERS),
        (replace(DOWN, config_epoch=8), *VOTERS),
        (DOWN, replace(VOTERS[0], slots=LAYOUT[1] | SlotSet.span(0, 0), config_epoch=8), VOTERS[1]),
    ],
    ids=["more slots", "newer epoch", "slots moved"],
)
def test_with_an_old_picture_of_the_slots_only_votes_count(others: tuple[MemberStatus, ...]) -> None:
    dead = tuple(replace(tale, server=ProcessState.DOWN) for tale in others)
    assert how(verdict(ME, *dead)) is FailoverOption.FORCE
    assert "TAKEOVER is unsafe" in why(verdict(ME, *others, forced_s=DEFAULT_TIMEOUTS.force_s))
    assert how(verdict(ME, *others, forced_s=DEFAULT_TIMEOUTS.retry_s)) is FailoverOption.FORCE


def test_a_primary_that_came_back_as_another_node_is_stood_in_for_whatever_that_is() -> None:
    for server in ProcessState:
        assert how(verdict(ME, MemberStatus(P0, server=server, node_id="x" * 40), *VOTERS)) is FailoverOption.FORCE
    assert how(verdict(replica(rdb(1), synced=None), MemberStatus(P0), *VOTERS)) is FailoverOption.FORCE


BOTH = (R0, R0B)


def pair(first: MemberStatus, second: MemberStatus) -> tuple[Promote | Stay, Promote | Stay]:
    """What two replicas of one primary decide, each hearing the other."""
    left = primary(NOTHING, replicas=BOTH)
    return verdict(first, second, left, *VOTERS), verdict(second, first, left, *VOTERS)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (replica(live(970), replicas=BOTH), replica(live(970), R0B, replicas=BOTH)),
        (replica(live(971), replicas=BOTH), replica(live(970), R0B, replicas=BOTH)),
        (replica(live(970), replicas=BOTH), replica(live(5000), R0B, synced=False, replicas=BOTH)),
        (replica(live(970), replicas=BOTH), replica(aof(), R0B, replicas=BOTH)),
        (replica(rdb(5), synced=None, replicas=BOTH), replica(NOTHING, R0B, replicas=BOTH)),
    ],
    ids=["equal", "higher offset", "in sync", "living", "never in sync"],
)
def test_of_several_replicas_the_best_stands_in_and_only_that(first: MemberStatus, second: MemberStatus) -> None:
    if second.data.offset == 5000:
        # A place in another stream says nothing about this one.
        second = replace(second, data=replace(second.data, replication_id="x" * 40))
    here, there = pair(first, second)
    assert how(here) is FailoverOption.FORCE
    assert how(there) is None


def test_a_better_copy_whose_server_is_down_is_waited_for() -> None:
    me = replica(rdb(500), synced=None, replicas=BOTH)
    left = primary(NOTHING, replicas=BOTH)
    better = replica(rdb(501), R0B, synced=None, server=ProcessState.DOWN, replicas=BOTH)
    assert "s0-2 is a better candidate" in why(
        verdict(me, left, better, *VOTERS, down_s=DEFAULT_TIMEOUTS.stuck_s - 0.1)
    )
    late = verdict(me, left, better, *VOTERS, down_s=DEFAULT_TIMEOUTS.stuck_s)
    assert isinstance(late, Promote)
    assert late.warning
    assert "s0-2" in late.why


def test_a_better_copy_that_is_not_ahead_of_the_primary_is_no_rival() -> None:
    # The lagging copy has a place, the log has none; but only the log is newer than the primary's snapshot.
    left = primary(rdb(800), replicas=BOTH)
    lagging = replica(live(700), R0B, synced=False, replicas=BOTH)
    assert (
        how(verdict(replica(aof(1000.0), synced=None, replicas=BOTH), left, lagging, *VOTERS)) is FailoverOption.FORCE
    )


@pytest.mark.parametrize(
    ("synced", "silence_s"), [(True, DEFAULT_TIMEOUTS.silent_s), (False, DEFAULT_TIMEOUTS.absent_s)]
)
def test_a_silent_replica_is_waited_for_as_long_as_it_may_have_more(*, synced: bool, silence_s: float) -> None:
    me = replica(live(), synced=synced, replicas=BOTH)
    left = primary(NOTHING, replicas=BOTH)
    assert why(verdict(me, left, *VOTERS, down_s=silence_s - 0.1)) == "no status yet from s0-2"
    late = verdict(me, left, *VOTERS, down_s=silence_s)
    assert isinstance(late, Promote)
    assert late.warning


def test_a_replica_that_follows_another_is_no_rival() -> None:
    stranger = replace(replica(live(9999), R0B), primary_id=node_id(P1))
    assert how(verdict(ME, DOWN, stranger, *VOTERS)) is FailoverOption.FORCE


def test_old_owners_told_by_old_tables_stop_nothing() -> None:
    old = replace(VOTERS[0], owners=(SlotOwner("x" * 40, None, 0, LAYOUT[0]),))
    assert how(verdict(ME, DOWN, old, VOTERS[1], forced_s=DEFAULT_TIMEOUTS.force_s)) is FailoverOption.TAKEOVER


def test_lines_for_the_log() -> None:
    assert str(verdict(ME, DOWN, *VOTERS)).startswith("promoting self (CLUSTER FAILOVER FORCE): ")
    assert str(verdict(ME)).startswith("not failing over: ")


@pytest.mark.parametrize(
    ("data", "server"),
    [
        (DataState(DataKind.UNKNOWN), ProcessState.LOADING),
        (live(5000), ProcessState.LOADING),
        (live(5000), ProcessState.DOWN),
    ],
    ids=["never told", "busy", "frozen"],
)
@pytest.mark.parametrize(
    ("synced", "silence_s"), [(True, DEFAULT_TIMEOUTS.silent_s), (False, DEFAULT_TIMEOUTS.absent_s)]
)
def test_a_replica_whose_server_does_not_answer_is_waited_for_like_a_silent_one(
    data: DataState, server: ProcessState, silence_s: float, *, synced: bool
) -> None:
    """It may have more in its memory, and it can't be had now; nothing of that is on its disk."""
    me = replica(live(), synced=synced, replicas=BOTH)
    left = primary(NOTHING, replicas=BOTH)
    busy = replica(data, R0B, server=server, replicas=BOTH)
    assert why(verdict(me, left, busy, *VOTERS, down_s=silence_s - 0.1)) == "no status yet from s0-2"
    late = verdict(me, left, busy, *VOTERS, down_s=silence_s)
    assert isinstance(late, Promote)
    assert late.warning


def test_nobody_stands_in_with_data_of_which_nothing_is_known() -> None:
    assert "local data is unknown" in why(verdict(replica(DataState(DataKind.UNKNOWN)), DOWN, *VOTERS))
