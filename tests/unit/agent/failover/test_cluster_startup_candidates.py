"""A primary that was replaced, or fell behind, while it was away: what it does until it can know better, as a table.

The rows are whence the newer history is known, the columns how the member that has it is found.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from enum import Enum

import pytest

from tests.unit.agent.member_statuses import (
    LAYOUT,
    P0,
    P1,
    P2,
    R0,
    R0B,
    aof,
    by_member,
    live,
    primary,
    promoted,
    rdb,
    replica,
)
from valkeyctl.agent.failover.cluster_startup import DEFAULT_TIMEOUTS, Hold, Start, decide
from valkeyctl.agent.member_status import MemberStatus, ProcessState, SlotOwner
from valkeyctl.dataplane.candidates import DataKind, DataState
from valkeyctl.dataplane.model import Member

MINE = rdb(400)
HEIR = promoted(replica(rdb(900)))
UNKNOWN = DataState(DataKind.UNKNOWN)


class Known(Enum):
    """Whence it is known that another has taken the primary's place."""

    OWN_DISK = "its own node table says so"
    A_SERVER = "a member of another shard says so, whose server runs"
    A_DISK = "a member of another shard says so, whose server is down"
    THE_HEIR = "only the heir itself can say so"


class Heir(Enum):
    """How the one that took its place is found."""

    UP = "its server runs"
    LOADING = "its server loads"
    DOWN = "its server is down, and its agent tells"
    SILENT = "its agent doesn't answer"


AT_ONCE = 0.0
#: How long the former primary holds. Then it goes on, and warns, but where it does so at once: there it joins as a
#: replica, since a server that runs tells its own one who owns its slots.
HOLDS_S: Mapping[Known, Mapping[Heir, float]] = {
    Known.OWN_DISK: dict.fromkeys(Heir, AT_ONCE),
    Known.A_SERVER: dict.fromkeys(Heir, AT_ONCE),
    Known.A_DISK: {
        Heir.UP: AT_ONCE,
        Heir.LOADING: DEFAULT_TIMEOUTS.loading_s,
        Heir.DOWN: DEFAULT_TIMEOUTS.stuck_s,
        # It would be enough that the one who knows comes up.
        Heir.SILENT: DEFAULT_TIMEOUTS.stuck_s,
    },
    Known.THE_HEIR: {
        Heir.UP: AT_ONCE,
        Heir.LOADING: DEFAULT_TIMEOUTS.loading_s,
        Heir.DOWN: DEFAULT_TIMEOUTS.stuck_s,
        Heir.SILENT: DEFAULT_TIMEOUTS.absent_s,
    },
}


def others(known: Known, heir: Heir, *, voters: ProcessState) -> dict[Member, MemberStatus]:
    """What the former primary hears. The other shards' primaries know of the heir only where `known` says so."""
    tales = [primary(live(), member, server=voters) for member in (P1, P2)]
    if known in (Known.A_SERVER, Known.A_DISK):
        server = ProcessState.UP if known is Known.A_SERVER else ProcessState.DOWN
        knows = SlotOwner(HEIR.node_id, R0, HEIR.config_epoch, LAYOUT[0])
        tales[0] = replace(tales[0], server=server, owners=(knows, *tales[0].owners[1:]))
    if heir is not Heir.SILENT:
        tales.append(replace(HEIR, server=ProcessState[heir.name], held=heir is Heir.DOWN))
    return by_member(*tales)


def after(me: MemberStatus, heard: Mapping[Member, MemberStatus], holds_s: float) -> Start:
    """What it does once it has held for so long, and not before."""
    if holds_s:
        verdict = decide(me, heard, holds_s - 0.1)
        assert isinstance(verdict, Hold), verdict
        assert verdict.until_s == holds_s, verdict
    verdict = decide(me, heard, holds_s)
    assert isinstance(verdict, Start), verdict
    return verdict


@pytest.mark.parametrize("voters", [ProcessState.UP, ProcessState.DOWN], ids=["with votes", "without"])
@pytest.mark.parametrize("heir", Heir, ids=lambda heir: heir.name)
@pytest.mark.parametrize("known", Known, ids=lambda known: known.name)
def test_it_was_replaced(known: Known, heir: Heir, voters: ProcessState) -> None:
    me = primary(MINE)
    if known is Known.OWN_DISK:
        me = replace(replica(MINE, P0, server=ProcessState.DOWN), primary_id=HEIR.node_id)
    verdict = after(me, others(known, heir, voters=voters), HOLDS_S[known][heir])
    assert verdict.warning == (HOLDS_S[known][heir] > AT_ONCE)


@pytest.mark.parametrize(
    ("heir", "reason"),
    [
        (Heir.LOADING, "s0-1 owns some of its slots with a newer epoch, known only to s0-1 (server loading)"),
        (
            Heir.DOWN,
            "s0-1 owns some of its slots with a newer epoch, known only to s0-1 (server down), s1-0 (server down)",
        ),
        (Heir.SILENT, "s0-1 owns some of its slots with a newer epoch, known only to s1-0 (server down)"),
    ],
)
def test_what_it_waits_for_is_told(heir: Heir, reason: str) -> None:
    known = Known.THE_HEIR if heir is Heir.LOADING else Known.A_DISK
    heard = others(known, heir, voters=ProcessState.DOWN)
    verdict = decide(primary(MINE), heard, 0.0)
    assert isinstance(verdict, Hold)
    assert verdict.reason == reason
    late = decide(primary(MINE), heard, DEFAULT_TIMEOUTS.loading_s)
    assert "will be lost" in str(late)


@pytest.mark.parametrize("data", [DataState(), aof(), aof(full=True)], ids=str)
def test_no_data_of_its_own_make_up_for_a_newer_owner(data: DataState) -> None:
    """What the heir took since is in none of it, not even in a log that is complete."""
    assert isinstance(decide(primary(data), others(Known.THE_HEIR, Heir.DOWN, voters=ProcessState.UP), 0.0), Hold)


def test_an_heir_of_some_slots_that_is_away_is_waited_for_as_well() -> None:
    taker = replace(primary(rdb(), P1), slots=LAYOUT[1] | LAYOUT[0].lowest(10), config_epoch=9)
    verdict = decide(primary(MINE), by_member(taker, replica(DataState())), 0.0)
    assert isinstance(verdict, Hold)
    assert "s1-0 owns some of its slots with a newer epoch" in verdict.reason
    assert isinstance(
        decide(primary(MINE), by_member(replace(taker, server=ProcessState.UP), replica(DataState())), 0.0), Start
    )


def test_one_who_has_both_a_newer_owner_and_a_copy_ahead_waits_for_either() -> None:
    heir = replace(HEIR, server=ProcessState.DOWN)
    ahead = replica(rdb(500), R0B, server=ProcessState.LOADING)
    verdict = decide(primary(MINE), by_member(heir, ahead), 0.0)
    assert isinstance(verdict, Hold)
    assert verdict.until_s == DEFAULT_TIMEOUTS.loading_s
    assert "s0-1 owns some of its slots" in verdict.reason
    assert "s0-2 (server loading) has data" in verdict.reason


#: The same for a copy that has more and wasn't promoted so far, by what its agent tells of its data.
AHEAD_S: Mapping[tuple[ProcessState, DataKind], float] = {
    (ProcessState.UP, DataKind.IN_MEMORY): DEFAULT_TIMEOUTS.alive_s,
    (ProcessState.LOADING, DataKind.RDB): DEFAULT_TIMEOUTS.loading_s,
    (ProcessState.DOWN, DataKind.RDB): DEFAULT_TIMEOUTS.stuck_s,
    # A server that runs and doesn't answer: what it told last, or nothing yet. Frozen, it counts as down.
    (ProcessState.LOADING, DataKind.IN_MEMORY): DEFAULT_TIMEOUTS.loading_s,
    (ProcessState.LOADING, DataKind.UNKNOWN): DEFAULT_TIMEOUTS.loading_s,
    (ProcessState.DOWN, DataKind.IN_MEMORY): DEFAULT_TIMEOUTS.stuck_s,
    (ProcessState.DOWN, DataKind.UNKNOWN): DEFAULT_TIMEOUTS.stuck_s,
}


@pytest.mark.parametrize("case", AHEAD_S, ids=lambda case: f"{case[0]}-{case[1]}")
@pytest.mark.parametrize("mine", [DataState(), MINE, aof()], ids=lambda data: data.kind)
def test_a_copy_is_or_may_be_ahead(case: tuple[ProcessState, DataKind], mine: DataState) -> None:
    server, kind = case
    data = {DataKind.IN_MEMORY: live(), DataKind.RDB: rdb(900), DataKind.UNKNOWN: UNKNOWN}[kind]
    heard = by_member(replica(data, server=server))
    if mine.kind is DataKind.AOF and kind is DataKind.RDB:
        assert after(primary(mine), heard, AT_ONCE).warning is False, "a log has more than any snapshot"
        return
    assert after(primary(mine), heard, AHEAD_S[case]).warning


def test_nobody_can_be_ahead_of_a_full_log() -> None:
    assert (
        after(primary(aof(full=True)), by_member(replica(UNKNOWN, server=ProcessState.LOADING)), AT_ONCE).warning
        is False
    )


def test_a_copy_that_does_not_tell_is_named() -> None:
    verdict = decide(primary(DataState()), by_member(replica(UNKNOWN, server=ProcessState.LOADING)), 0.0)
    assert "s0-1 (server loading) has unknown data, which may be newer than the local data (no data)" in str(verdict)
