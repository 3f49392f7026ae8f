"""How a server starts where Sentinels decide: every combination of what they, the others and the disk say."""

from __future__ import annotations

import itertools
from collections.abc import Collection
from dataclasses import replace

import pytest

from tests.unit.agent.replication_statuses import (
    FULL_LOG,
    LOG,
    ME,
    NOTHING,
    SECOND,
    SNAPSHOT,
    THIRD,
    down,
    empty,
    primary,
    replica,
)
from valkeyctl.agent.failover.base import PeerStatuses, StartAs, Wait
from valkeyctl.agent.failover.cluster_startup import DEFAULT_TIMEOUTS
from valkeyctl.agent.failover.sentinel_client import SentinelQuorum, SentinelReply
from valkeyctl.agent.failover.sentinel_rules import DISCOVERY_S, StartupState, is_failover_stuck, may_replace, start_as
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.dataplane.candidates import DataKind, DataState
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.view import Role

ALL = (ME, SECOND, THIRD)
BACKOFF_AFTER_S = 3600.0


def council(named: str | None, answering: int = 3, *, failing_over: bool = False) -> SentinelQuorum:
    at = None if named is None else Address(named)
    words = (SentinelReply(Address(f"s{n}"), at, 1, failing_over=failing_over, others=2) for n in range(answering))
    return SentinelQuorum(tuple(words), 3)


SAY = {
    "all name me": (council("me"), ME),
    "two name me": (council("me", 2), ME),
    "one names me": (council("me", 1), ME),
    "all name another": (council("second"), SECOND),
    "one names another": (council("second", 1), SECOND),
    "a stranger": (council("stranger"), None),
    "none knows the name": (council(None), None),
    "none answers": (SentinelQuorum((), 3), None),
    "they fail over": (council("me", failing_over=True), ME),
}
DATA = {"nothing": NOTHING, "snapshot": SNAPSHOT, "log": LOG, "full log": FULL_LOG}
TELL: dict[str, PeerStatuses] = {
    "two in sync": {SECOND: replica(SECOND), THIRD: replica(THIRD)},
    "one in sync, one silent": {SECOND: replica(SECOND)},
    "two empty": {SECOND: empty(SECOND), THIRD: empty(THIRD)},
    "one empty, one silent": {THIRD: empty(THIRD)},
    "two with old snapshots": {
        SECOND: down(SECOND, replace(SNAPSHOT, offset=400)),
        THIRD: down(THIRD, replace(SNAPSHOT, offset=300)),
    },
    "one with a newer snapshot": {SECOND: down(SECOND, replace(SNAPSHOT, offset=600)), THIRD: empty(THIRD)},
    "a primary": {SECOND: primary(SECOND), THIRD: replica(THIRD, upstream=SECOND, linked=True)},
    "two primaries": {SECOND: primary(SECOND), THIRD: primary(THIRD)},
    "one that follows a silent one": {SECOND: replica(SECOND, upstream=THIRD, linked=True)},
    "nobody": {},
}
AHEAD = (
    {("two in sync", kind) for kind in ("nothing", "snapshot", "log")}
    | {("one in sync, one silent", kind) for kind in ("nothing", "snapshot", "log")}
    | {(tell, "nothing") for tell in ("two with old snapshots", "one with a newer snapshot")}
    | {("one with a newer snapshot", "snapshot")}
    | {("one that follows a silent one", kind) for kind in ("nothing", "snapshot", "log")}
)
NAMED_FIRST = {("nobody", kind) for kind in DATA} | {
    ("two with old snapshots", kind) for kind in ("nothing", "log", "full log")
}
VOLUMES = {"volumes": True, "memory": False}
EVERY = list(itertools.product(SAY, DATA, TELL, VOLUMES))


def judged(say: str, data: str, tell: str, waited_s: float, *, persistent: bool = False) -> StartAs | Wait:
    (found, named), me = SAY[say], down(data=DATA[data])
    return start_as(StartupState(me, TELL[tell], found, named, ALL, waited_s=waited_s, persistent=persistent))


@pytest.mark.parametrize(("say", "data", "tell", "volumes"), EVERY, ids=[" / ".join(one) for one in EVERY])
def test_every_combination(say: str, data: str, tell: str, volumes: str) -> None:
    at_once, at_last = (judged(say, data, tell, s, persistent=VOLUMES[volumes]) for s in (0.0, BACKOFF_AFTER_S))
    assert isinstance(at_last, StartAs), "every wait ends by itself"
    names_me = say in ("all name me", "two name me")
    others_primary = tell in ("a primary", "two primaries")
    ahead = (tell, data) in AHEAD
    if names_me and not others_primary and not ahead:
        assert at_last == StartAs(at_last.reason, writable=True, warning=at_last.warning)
        silent = len(TELL[tell]) < 2
        assert isinstance(at_once, Wait if silent else StartAs)
        assert at_last.warning is silent
    else:
        assert not at_last.writable
        assert not (isinstance(at_once, StartAs) and at_once.writable)
    if say == "all name another":
        assert at_last == StartAs("the Sentinels report it as the primary", SECOND)
        assert isinstance(at_once, Wait) is ((tell, data) in NAMED_FIRST), "it starts first, where nobody else runs"
    if names_me and (others_primary or ahead):
        assert isinstance(at_once, Wait), "its server stays down, so that the Sentinels fail over"
        assert at_last.replica_of is None
        assert at_last.warning
    if say in ("one names me", "one names another", "a stranger", "none knows the name", "none answers"):
        expected: Member | None = {"a primary": SECOND, "one that follows a silent one": THIRD}.get(tell)
        assert at_last.replica_of == expected


def test_nobody_is_asked_before_the_dataset_was_formed() -> None:
    found, named = SAY["all name me"]
    verdict = start_as(StartupState(down(), {}, found, named, ALL, formed=False))
    assert isinstance(verdict, StartAs)
    assert not verdict.writable


def test_one_with_its_log_waits_less_for_those_that_are_silent() -> None:
    assert judged("all name me", "log", "one empty, one silent", DEFAULT_TIMEOUTS.with_aof_s) == StartAs(
        "the Sentinels report this member as the primary, and no peer reports newer data; no status from s0-1",
        writable=True,
        warning=True,
    )
    assert isinstance(judged("all name me", "nothing", "one empty, one silent", DEFAULT_TIMEOUTS.with_aof_s), Wait)


def test_one_that_has_all_lets_a_failover_happen_that_is_about_to_begin() -> None:
    """It started while its Sentinels were counting: both it and its successor took writes."""
    words = tuple(SentinelReply(Address(f"s{n}"), Address("me"), 1, others=2, silent_s=3.5) for n in range(3))
    late = StartupState(down(data=FULL_LOG), TELL["two in sync"], SentinelQuorum(words, 3), ME, ALL)
    assert isinstance(start_as(late), Wait)
    assert not getattr(start_as(replace(late, waited_s=60.0)), "writable", True)
    for early in (
        replace(late, down_after_s=30.0),
        replace(late, peers={SECOND: down(SECOND, LOG), THIRD: down(THIRD, LOG)}),
    ):
        assert getattr(start_as(early), "writable", False), "nobody takes over, or not soon"


def test_one_that_the_sentinels_hear_again_is_the_primary_however_soon_they_call_a_server_down() -> None:
    """It followed nobody for 20 s, until they noticed that it didn't call itself the primary."""
    words = tuple(SentinelReply(Address(f"s{n}"), Address("me"), 1, others=2, silent_s=1.2) for n in range(3))
    back = replace(primary(ME), role=Role.REPLICA)
    heard = StartupState(back, TELL["two in sync"], SentinelQuorum(words, 3), ME, ALL, down_after_s=2.0)
    assert getattr(start_as(heard), "writable", False)
    assert isinstance(start_as(replace(heard, me=down(data=FULL_LOG))), Wait), "before it runs, they may call it down"


def test_one_that_is_back_long_after_the_sentinels_found_nobody_runs_at_once() -> None:
    """It takes no writes before they hear of it: until then they may try again."""
    words = tuple(
        SentinelReply(Address(f"s{n}"), Address("me"), 1, others=2, down=True, silent_s=25.0) for n in range(3)
    )
    late = StartupState(down(data=FULL_LOG), TELL["two in sync"], SentinelQuorum(words, 3), ME, ALL)
    verdict = start_as(late)
    assert isinstance(verdict, StartAs)
    assert not verdict.writable
    assert isinstance(start_as(replace(late, me=down(data=NOTHING))), Wait), "others have more, and are to be promoted"
    assert isinstance(start_as(replace(late, peers=TELL["a primary"])), Wait)


def test_silent_members_are_waited_for_as_long_as_the_sentinels_may_need() -> None:
    """One of them may run with all the data, beside an agent that is mute."""
    found, named = SAY["all name me"]
    alone = StartupState(down(data=NOTHING), {}, found, named, ALL, waited_s=DEFAULT_TIMEOUTS.absent_s)
    assert isinstance(start_as(alone), StartAs)
    assert isinstance(start_as(replace(alone, down_after_s=30.0)), Wait)


def test_one_whose_volume_is_lost_waits_for_those_that_may_have_everything() -> None:
    found, named = SAY["all name me"]
    alone = StartupState(down(data=NOTHING), {}, found, named, ALL, persistent=True, waited_s=DEFAULT_TIMEOUTS.stuck_s)
    assert isinstance(start_as(alone), Wait)
    assert start_as(replace(alone, persistent=False)).writable, "without volumes nobody has more"
    assert isinstance(start_as(replace(alone, peers={SECOND: empty(SECOND), THIRD: empty(THIRD)})), StartAs)


def test_one_that_runs_and_loads_is_waited_for_longer_than_one_that_is_down() -> None:
    at = DEFAULT_TIMEOUTS.stuck_s
    assert isinstance(judged("all name me", "nothing", "two in sync", at), Wait)
    assert isinstance(judged("all name me", "nothing", "two with old snapshots", at), StartAs)


def test_one_that_is_about_to_stop_isn_t_waited_for() -> None:
    found, named = SAY["all name me"]
    leaving = {SECOND: replace(replica(SECOND), stopping=True), THIRD: empty(THIRD)}
    verdict = start_as(StartupState(down(), leaving, found, named, ALL))
    assert isinstance(verdict, StartAs)
    assert verdict.writable


def follows(primary: MemberStatus | None, waited_s: float = 0.0, **said: bool) -> StartAs | Wait:
    """How a replica with a log starts, where the Sentinels name SECOND, and nobody else runs."""
    words = tuple(SentinelReply(Address(f"s{n}"), Address("second"), 1, others=2, **said) for n in range(3))
    told = {} if primary is None else {SECOND: primary}
    return start_as(StartupState(down(data=LOG), told, SentinelQuorum(words, 3), SECOND, ALL, waited_s=waited_s))


STARTS = StartAs("the Sentinels report it as the primary", SECOND)


def test_a_replica_waits_for_a_primary_that_is_about_to_start() -> None:
    """With a log each, the primary has what its replicas hadn't heard yet."""
    held = down(SECOND, LOG)
    assert isinstance(follows(held), Wait)
    assert isinstance(follows(held, DEFAULT_TIMEOUTS.with_aof_s), Wait)
    assert isinstance(follows(held, DEFAULT_TIMEOUTS.absent_s), Wait), "its container may be started again late"
    assert follows(held, DEFAULT_TIMEOUTS.stuck_s) == STARTS
    assert follows(replace(held, stopping=True)) == STARTS
    assert follows(down(SECOND, NOTHING)) == STARTS


def test_a_replica_waits_until_the_sentinels_see_that_the_primary_is_back() -> None:
    """A failover that has begun isn't given up because the primary is there again."""
    assert follows(primary(SECOND)) == STARTS
    assert isinstance(follows(primary(SECOND), down=True), Wait)
    assert isinstance(follows(primary(SECOND), failing_over=True), Wait)
    assert follows(primary(SECOND), DEFAULT_TIMEOUTS.absent_s, down=True) == STARTS


def test_a_replica_waits_for_a_primary_that_is_silent() -> None:
    """Its agent may just have started, at an address that is still to be learned."""
    assert isinstance(follows(None, DISCOVERY_S / 2), Wait)
    assert follows(None, DISCOVERY_S) == STARTS


@pytest.mark.parametrize(
    ("primary", "may"),
    [
        pytest.param(None, True, id="silent"),
        pytest.param(down(SECOND, LOG), False, id="its disk has newer data"),
        pytest.param(down(SECOND, NOTHING), True, id="empty"),
        pytest.param(primary(SECOND), False, id="it runs, and the Sentinels are late"),
        pytest.param(MemberStatus(SECOND, ProcessState.LOADING, data=LOG, role=Role.REPLICA), False, id="it loads"),
    ],
)
def test_a_replica_asks_for_a_failover_only_from_a_primary_that_has_nothing_newer(
    primary: MemberStatus | None,
    may: bool,  # noqa: FBT001
) -> None:
    """A stale replica was promoted while the primary came back, and both took writes."""
    me = replica(ME, upstream=SECOND, synced=None)
    told = {} if primary is None else {SECOND: primary}
    found, named = SAY["all name another"]
    assert may_replace(StartupState(me, told, found, named, ALL)) is may


def test_a_replica_that_was_in_sync_to_the_end_may_ask_for_one() -> None:
    found, named = SAY["all name another"]
    me = replica(ME, upstream=SECOND)
    assert may_replace(StartupState(me, {SECOND: down(SECOND, LOG)}, found, named, ALL))


def from_disk(member: Member, data: DataState) -> MemberStatus:
    """A replica that has started, and reached nobody since."""
    return MemberStatus(member, ProcessState.UP, data=data, role=Role.REPLICA)


OLDER, NEWER = DataState(DataKind.AOF, written_at=1.0), DataState(DataKind.AOF, written_at=9.0)
FOUR_MORE = tuple(Member(0, ordinal) for ordinal in range(5))


@pytest.mark.parametrize(
    ("data", "told", "declared", "waits_s"),
    [
        pytest.param(OLDER, {}, ALL, DEFAULT_TIMEOUTS.stuck_s, id="alone"),
        pytest.param(OLDER, {THIRD: empty(THIRD)}, ALL, 0.0, id="most are there, and none has more"),
        pytest.param(OLDER, {THIRD: empty(THIRD)}, FOUR_MORE, DEFAULT_TIMEOUTS.stuck_s, id="two of five"),
        pytest.param(
            OLDER, {THIRD: down(THIRD, NEWER)}, ALL, DEFAULT_TIMEOUTS.stuck_s, id="one that is to start has more"
        ),
        pytest.param(
            OLDER, {THIRD: from_disk(THIRD, NEWER)}, ALL, DEFAULT_TIMEOUTS.alive_s, id="one that runs has more"
        ),
        pytest.param(NEWER, {THIRD: from_disk(THIRD, OLDER)}, ALL, 0.0, id="it has the most"),
        pytest.param(
            NOTHING, {THIRD: empty(THIRD)}, ALL, DEFAULT_TIMEOUTS.alive_s, id="empty, and a volume is missing"
        ),
        pytest.param(NOTHING, {SECOND: down(SECOND, NOTHING), THIRD: empty(THIRD)}, ALL, 0.0, id="all are empty"),
        pytest.param(
            OLDER, {SECOND: down(SECOND, OLDER)}, ALL, DEFAULT_TIMEOUTS.stuck_s, id="the primary's server can't start"
        ),
        pytest.param(OLDER, {SECOND: from_disk(SECOND, OLDER)}, ALL, DEFAULT_TIMEOUTS.alive_s, id="the primary loads"),
    ],
)
def test_a_replica_with_what_its_disk_had_isn_t_promoted_before_those_that_may_have_more(
    data: DataState, told: PeerStatuses, declared: Collection[Member], waits_s: float
) -> None:
    found, named = SAY["all name another"]
    at = StartupState(from_disk(ME, data), told, found, named, declared, persistent=True)
    assert may_replace(replace(at, waited_s=waits_s))
    assert waits_s == 0.0 or not may_replace(replace(at, waited_s=waits_s - 0.1))


def test_without_volumes_nobody_has_more_who_comes_back() -> None:
    found, named = SAY["all name another"]
    at = StartupState(from_disk(ME, NOTHING), {}, found, named, ALL, waited_s=DEFAULT_TIMEOUTS.absent_s)
    assert may_replace(at)
    for told in ({}, {THIRD: empty(THIRD)}):
        assert not may_replace(replace(at, peers=told, waited_s=0.0)), "who is silent may run, with all the data"


def test_a_replica_whose_copy_was_under_way_is_known_to_be_old() -> None:
    found, named = SAY["all name another"]
    me = replace(from_disk(ME, OLDER), synced=False)
    at = StartupState(me, {THIRD: empty(THIRD)}, found, named, ALL, persistent=True, waited_s=DEFAULT_TIMEOUTS.stuck_s)
    assert not may_replace(at)
    assert may_replace(replace(at, waited_s=DEFAULT_TIMEOUTS.alive_s))


@pytest.mark.parametrize("leaves", [False, True])
@pytest.mark.parametrize("has", [NOTHING, DataState(DataKind.IN_MEMORY, "b" * 40, 10)])
def test_a_replica_without_a_whole_copy_gives_way_for_long_to_a_primary_that_has_everything(
    has: DataState,
    leaves: bool,  # noqa: FBT001
) -> None:
    """Its container ended again and again, or its Pod was replaced, and it came back as the replica of an empty one."""
    found, named = SAY["all name another"]
    told = {SECOND: replace(down(SECOND, LOG), stopping=leaves)}
    at = StartupState(replace(from_disk(ME, has), synced=False), told, found, named, (ME, SECOND))
    assert not may_replace(replace(at, waited_s=DEFAULT_TIMEOUTS.alive_s - 0.1))
    assert may_replace(replace(at, waited_s=DEFAULT_TIMEOUTS.alive_s))


@pytest.mark.parametrize(
    ("stuck", "told", "say"),
    [
        (True, {SECOND: down(SECOND, LOG), THIRD: down(THIRD, LOG)}, "they fail over"),
        (False, {SECOND: down(SECOND, LOG), THIRD: down(THIRD, LOG)}, "all name me"),
        (False, {SECOND: down(SECOND, LOG), THIRD: down(THIRD, LOG)}, "all name another"),
        (False, {SECOND: down(SECOND, LOG), THIRD: replica(THIRD)}, "they fail over"),
        (False, {SECOND: down(SECOND, LOG)}, "they fail over"),
    ],
)
def test_a_failover_is_hopeless_while_nobody_runs_and_all_say_so(stuck: bool, told: PeerStatuses, say: str) -> None:  # noqa: FBT001
    found, named = SAY[say]
    assert is_failover_stuck(StartupState(down(data=LOG), told, found, named, ALL)) is stuck


def test_a_running_server_that_follows_nobody_is_judged_by_what_it_loaded() -> None:
    found, named = SAY["all name me"]
    me = replace(empty(ME), data=DataState(DataKind.RDB, SNAPSHOT.replication_id, 500, 1.0))
    verdict = start_as(StartupState(me, TELL["two with old snapshots"], found, named, ALL))
    assert isinstance(verdict, StartAs)
    assert verdict.writable
