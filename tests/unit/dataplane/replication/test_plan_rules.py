"""Each rule of the planner by itself: what it does in one view, and what it leaves alone."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.replication.world import PORT, World
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.plan import Blocked, Done, Steps
from valkeyctl.dataplane.replication.conditions import report
from valkeyctl.dataplane.replication.election import MAX_LAG_BYTES, ReplicationState, settled_primary
from valkeyctl.dataplane.replication.model import (
    History,
    Lineage,
    Outcome,
    ReplicationSpec,
    ReplicationView,
    SwitchoverState,
)
from valkeyctl.dataplane.replication.plan import (
    AbortSwitchover,
    Action,
    Announce,
    Demote,
    Promote,
    Replicate,
    Switchover,
    plan,
)
from valkeyctl.dataplane.view import Absent, Phase, ReplicaLink, Role, Unreachable, UnreachableReason

SPEC = ReplicationSpec("t", 2, formed=True)
A, B, C = SPEC.members
DOWN = ReplicaLink(up=False, syncing=False, was_up=True)
NEVER = ReplicaLink(up=False, syncing=False, was_up=False)


def formed(spec: ReplicationSpec = SPEC, writes: int = 3) -> World:
    """A world at its goal, with A as the primary and something written."""
    world = World(replace(spec, formed=False, primary=None))
    for _ in range(3):
        what = plan(world.spec, world.view())
        if isinstance(what, Steps):
            for step in what.actions:
                world.apply(step)
        world.settle()
    for _ in range(writes):
        world.write(A)
    world.settle()
    world.spec = spec
    return world


def change(view: ReplicationView, member: Member, **facts: object) -> ReplicationView:
    """The same view with some facts of one member changed."""
    return instead(view, member, replace(view.nodes[member], **facts))  # type: ignore[arg-type]


def instead(view: ReplicationView, member: Member, outcome: Outcome) -> ReplicationView:
    """The same view with another outcome for one member."""
    return ReplicationView(view.instance, {**view.outcomes, member: outcome})


def gone(view: ReplicationView, member: Member, for_s: float = 60.0) -> ReplicationView:
    """The same view without a member's Pod, and with the links to it down."""
    for other, node in view.nodes.items():
        if view.member_at(node.upstream) == member:
            view = change(view, other, link=DOWN, link_down_s=int(for_s))
    return instead(view, member, Absent(member, for_s))


def unreachable(
    view: ReplicationView, member: Member, why: UnreachableReason = UnreachableReason.TIMEOUT, for_s: float = 60.0
) -> ReplicationView:
    """The same view with a member that doesn't answer, and links to it as they were."""
    return instead(view, member, Unreachable(view.nodes[member].endpoint, why, f"{member}: {why}", for_s=for_s))


def actions(view: ReplicationView, spec: ReplicationSpec = SPEC) -> tuple[Action, ...]:
    """What the planner does."""
    what = plan(spec, view)
    assert isinstance(what, Steps), what
    return what.actions


def waits(view: ReplicationView, spec: ReplicationSpec = SPEC) -> str:
    """What the planner waits for, where it does nothing."""
    what = plan(spec, view)
    assert isinstance(what, Steps), what
    assert not what.actions
    return "; ".join(what.describe())


def blocked(view: ReplicationView, spec: ReplicationSpec = SPEC) -> Blocked:
    """Why a person is needed."""
    what = plan(spec, view)
    assert isinstance(what, Blocked), what
    return what


def name(member: Member) -> Address:
    return Address(f"t-{member}.headless.test.svc", PORT)


# --- a failover ------------------------------------------------------------------------------------------------------


def test_the_goal_needs_nothing() -> None:
    view = formed().view()
    assert plan(SPEC, view) == Done()
    found = report(SPEC, view)
    assert (found.phase, found.primary, found.server_version) == (Phase.READY, "t-s0-0", "9.1.2")
    assert [(each.state, each.in_sync) for each in found.members] == [
        ("primary", True),
        ("replica", True),
        ("replica", True),
    ]


def test_the_replica_with_most_of_the_stream_becomes_the_primary() -> None:
    view = gone(formed().view(), A)
    history = view.nodes[B].history
    behind = change(view, B, history=replace(history, offset=history.offset - 1), keys=999)
    assert actions(behind) == (Promote(C),)


def test_the_former_primary_is_given_a_while_to_come_back() -> None:
    assert "it responds or times out" in waits(gone(formed().view(), A, for_s=1.0))
    assert actions(gone(formed().view(), A, for_s=1.0), replace(SPEC, member_timeout_s=0.0)) == (Promote(B),)


def test_a_replica_that_did_not_answer_is_given_a_while_too() -> None:
    view = unreachable(gone(formed().view(), A), C, for_s=1.0)
    assert "s0-2: wait until it responds or times out" in waits(view)
    assert actions(unreachable(gone(formed().view(), A), C)) == (Promote(B),)


def test_nobody_is_promoted_while_others_reach_who_does_not_answer_us() -> None:
    assert "it is running and may be the primary" in waits(unreachable(formed().view(), A))


@pytest.mark.parametrize("why", [UnreachableReason.AUTH_FAILED, UnreachableReason.NO_PERMISSION])
def test_nobody_is_promoted_beside_a_server_that_does_not_let_us_in(why: UnreachableReason) -> None:
    view = unreachable(formed().view(), A, why)
    for member in (B, C):
        view = change(view, member, link=DOWN, link_down_s=60)
    assert "a member that cannot be queried may be" in blocked(view).reason


def test_an_empty_replica_is_not_promoted_while_another_has_data() -> None:
    view = gone(formed().view(), A)
    empty = History("e" * 40, 0)
    assert actions(change(view, B, keys=0, history=empty, link=NEVER, link_down_s=None)) == (Promote(C),)


def test_a_stream_of_deletions_is_newer_than_the_keys_that_it_deleted() -> None:
    """All sessions expired over night; the replica that was cut off yesterday still has them."""
    view = gone(formed().view(), A)
    old = replace(view.nodes[C].history, offset=view.nodes[C].history.offset - 10)
    assert actions(change(change(view, B, keys=0), C, history=old, keys=50)) == (Promote(B),)


def test_disks_of_unknown_age_wait_for_those_that_may_be_newer() -> None:
    persistent = replace(SPEC, persistent=True)
    view = gone(formed().view(), A, for_s=9999.0)
    for member in (B, C):
        view = change(view, member, link=NEVER, link_down_s=None)
    assert "it may have newer data" in waits(view, persistent)
    assert actions(view, replace(persistent, accept_data_loss=True)) == (Promote(B),)
    # Without volumes a Pod that is gone has taken its data along.
    assert actions(view) == (Promote(B),)


def test_consent_to_go_on_without_who_is_lost_gives_up_nobody_who_still_loads() -> None:
    """A hundred gigabytes take longer than a person waits who was told of `allowDataLoss`."""
    consent = replace(SPEC, persistent=True, accept_data_loss=True)
    view = gone(formed().view(), A, for_s=9999.0)
    followed = unreachable(view, C, UnreachableReason.LOADING, for_s=9999.0)
    from_disk = change(followed, B, link=NEVER, link_down_s=None)
    assert "s0-2: wait until it responds" in waits(from_disk, consent)
    assert "s0-0: wait until it responds" not in waits(from_disk, consent)
    assert actions(followed, consent) == (Promote(B),), "it had all that there was"


@pytest.mark.parametrize(
    ("link_down_s", "behind", "promoted"), [(5, 0, B), (11, 0, B), (40, 0, A), (5, MAX_LAG_BYTES, B), (5, 2 << 20, A)]
)
def test_a_log_comes_before_a_replica_that_did_not_follow_to_its_end(
    link_down_s: int, behind: int, promoted: Member
) -> None:
    """The former primary started again 5 s ago, with its log, and knows no place in the stream any more."""
    view = formed().view()
    for member in (B, C):
        view = change(view, member, link=DOWN, link_down_s=link_down_s)
    back = {"role": Role.REPLICA, "upstream": name(B), "link": NEVER, "aof_enabled": True, "uptime_s": 5, "keys": 3}
    view = change(view, A, history=History("f" * 40, 0), has_backlog=False, replicas=(), **back)
    copied = view.nodes[B].history
    view = replace(view, baseline_offsets={copied.replication_id: copied.offset + behind})
    assert actions(view, replace(SPEC, last_primary=0)) == (Promote(promoted),)


def test_a_log_that_lacks_nothing_comes_before_any_replica() -> None:
    """With `appendfsync always` the former primary has what it took after a replica had lost its link, too."""
    view = formed().view()
    for member in (B, C):
        view = change(view, member, link=DOWN, link_down_s=5)
    back = {"role": Role.REPLICA, "upstream": name(B), "link": NEVER, "aof_enabled": True, "uptime_s": 5, "keys": 3}
    view = change(view, A, history=History("f" * 40, 0), has_backlog=False, replicas=(), **back)
    spec = replace(SPEC, last_primary=0)
    assert actions(view, spec) == (Promote(B),)
    assert actions(view, replace(spec, aof_is_complete=True)) == (Promote(A),)
    assert actions(change(view, A, keys=0), replace(spec, aof_is_complete=True)) == (Promote(B),), (
        "its volume came back empty"
    )


def test_a_log_comes_before_a_replica_that_has_started_again_too() -> None:
    """Seen: all Pods were killed, the primary's last. A replica knew its place by the copy that its log began with, and
    was promoted without the writes of the last half second.
    """
    view = formed().view()
    started = {"role": Role.REPLICA, "link": NEVER, "link_down_s": 0, "aof_enabled": True, "has_backlog": False}
    view = change(view, B, upstream=name(A), uptime_s=11, **started)
    view = change(view, C, upstream=name(A), uptime_s=14, history=History("e" * 40, 0), **started)
    lost = {"history": History("f" * 40, 0), "replicas": (), "uptime_s": 14, "upstream": name(B)}
    view = change(view, A, **lost, **started)
    assert actions(view, replace(SPEC, last_primary=0)) == (Promote(A),)


def test_a_snapshot_without_a_place_may_be_newer_than_the_disk_of_a_replica_that_was_away() -> None:
    """The former primary was promoted while nobody followed it, and its snapshots name no place in the stream since."""
    spec = replace(SPEC, replicas=1, last_primary=0)
    disk = {"role": Role.REPLICA, "upstream": name(C), "link": NEVER, "link_down_s": None, "has_backlog": False}
    view = change(formed(spec).view(), B, **disk)
    view = change(view, A, **disk, history=History("f" * 40, 0), replicas=(), keys=90)
    assert "cannot be determined: s0-0 (90 keys), s0-1 (3 keys)" in blocked(view, spec).reason
    assert actions(view, replace(spec, accept_data_loss=True)) == (Promote(A),)
    followed = change(view, B, link=DOWN, link_down_s=5)
    assert actions(followed, spec) == (Promote(B),), "it had all until the former primary ended"


def test_of_two_histories_that_parted_the_recorded_or_else_the_newer_one_goes_on() -> None:
    view = gone(formed().view(), A)
    end = view.nodes[B].history.offset
    old = view.nodes[B].history.replication_id
    view = change(view, B, history=History("d" * 40, end + 5, old, end), link=NEVER, link_down_s=None)
    view = change(view, C, history=History(old, end + 100), link=DOWN)
    assert actions(view) == (Promote(B),)
    assert actions(view, replace(SPEC, last_primary=2)) == (Promote(C),)


def test_of_data_with_nothing_in_common_a_person_has_to_choose() -> None:
    view = formed().view()
    for member, other in ((A, "a"), (B, "b"), (C, "c")):
        view = change(view, member, role=Role.REPLICA, upstream=name(member), link=DOWN, link_down_s=60)
        view = change(view, member, history=History(other * 40, 500), has_backlog=False)
    error = blocked(view)
    assert "cannot be determined: s0-0 (3 keys), s0-1 (3 keys), s0-2 (3 keys)" in error.reason
    assert error.remedy.startswith("Run REPLICAOF NO ONE")
    # The one that is still away may be the former primary.
    away = plan(replace(SPEC, persistent=True), gone(view, A))
    assert isinstance(away, Steps)
    assert away.blocked is not None
    assert away.blocked.remedy.startswith("Wait for s0-0, which may return with the newest data.")
    more = change(view, C, keys=4)
    assert actions(more, replace(SPEC, accept_data_loss=True)) == (Promote(C),)


def test_a_dataset_that_replicates_somebody_else_is_not_cut_loose() -> None:
    world = formed()
    theirs = Address("old.example.com", PORT)
    link = ReplicaLink(up=True, syncing=False, was_up=True)
    view = change(world.view(), A, role=Role.REPLICA, upstream=theirs, link=link, has_backlog=False)
    error = blocked(view)
    assert "s0-0, which has the most data, replicates old.example.com:6379" in error.reason


def test_where_sentinels_decide_nobody_is_promoted_and_no_role_is_handed_over() -> None:
    elsewhere = replace(SPEC, external_election=True, primary=2)
    assert "a primary is elected" in waits(gone(formed().view(), A), elsewhere)
    assert "it is ready for a switchover" in waits(formed().view(), elsewhere)
    # A new dataset has nobody yet to decide it.
    blank = World(SPEC)
    for server in blank.all:
        server.role = Role.REPLICA
    assert Promote(C) in actions(blank.view(), replace(elsewhere, formed=False))


# --- several primaries -----------------------------------------------------------------------------------------------


def promote_manually(world: World, member: Member) -> None:
    """By hand: a replica is made a primary."""
    server = world.current[member]
    world.cut_off(server)
    server.role, server.upstream, server.history = Role.PRIMARY, None, world._shifted(server.history)


def test_a_stray_is_attached_again_and_what_it_took_is_told() -> None:
    world = formed()
    promote_manually(world, B)
    assert actions(world.view()) == (Demote(B, A, name(A)),)
    assert "DATA LOSS" not in actions(world.view())[0].describe()
    world.write(B)
    (step,) = actions(world.view())
    assert "DATA LOSS: discards 10 bytes" in step.describe()


def test_the_recorded_primary_stays_even_if_others_follow_the_stray() -> None:
    world = formed()
    promote_manually(world, B)
    world.current[C].upstream = B
    world.settle()
    world.write(A)
    world.write(B)
    view = world.view()
    assert actions(view) == (Demote(A, B, name(B)),)
    assert actions(view, replace(SPEC, last_primary=0)) == (Demote(B, A, name(A)), Replicate(C, A, name(A)))
    found = report(SPEC, view)
    assert found.condition("OnePrimary").message == "s0-0, s0-1 are primaries; s0-1 keeps the role"


def test_without_a_record_or_a_follower_a_person_decides_unless_one_has_it_all() -> None:
    spec = replace(SPEC, replicas=1)
    world = formed(spec)
    promote_manually(world, B)
    world.write(B)
    assert actions(world.view(), spec) == (Demote(A, B, name(B)),), "B has all that A has"
    world.write(A)
    world.current[A].writes += (7, 8)
    error = blocked(world.view(), spec)
    assert "s0-0 and s0-1 are primaries" in error.reason
    assert actions(world.view(), replace(spec, accept_data_loss=True)) == (Demote(B, A, name(A)),)
    decided = replace(spec, external_election=True)
    assert "one of s0-0 and s0-1 is elected primary" in waits(world.view(), decided)
    assert actions(world.view(), replace(decided, last_primary=1)) == (Demote(A, B, name(B)),)


def test_a_primary_that_came_back_from_an_old_disk_steps_back_before_another_is_promoted() -> None:
    """It took nothing since; whoever has more goes on. At no time are there two."""
    world = formed()
    server = world.current[A]
    old = History(server.history.replication_id, server.history.offset - 10)
    world.remove(A)
    server = world.recreate(A)
    server.writes, server.announces = world.current[B].writes[:2], True
    server.history = History("9" * 40, old.offset, old.replication_id, old.offset)
    spec = replace(SPEC, last_primary=0)
    assert actions(world.view(), spec) == (Demote(A, B, name(B)),)
    world.apply(actions(world.view(), spec)[0])
    assert actions(world.view(), spec) == (Promote(B),)


def test_other_data_on_a_second_primary_is_left_to_a_person() -> None:
    world = formed()
    other = world.recreate(B)
    other.announces, other.writes = True, (1, 2)
    spec = replace(SPEC, last_primary=0)
    error = blocked(world.view(), spec)
    assert "s0-1 is a second primary with 2 keys" in error.reason
    assert actions(world.view(), replace(spec, accept_data_loss=True)) == (Demote(B, A, name(A)),)
    theirs = replace(spec, external_election=True, formed=True)
    assert "the failover that promoted s0-0 demotes it" in waits(world.view(), theirs), "in any case, and soon"


def test_nobody_is_taken_from_a_primary_that_only_we_cannot_reach() -> None:
    world = formed()
    promote_manually(world, B)
    view = unreachable(world.view(), A)
    assert "it has connected replicas and may be the primary" in waits(view)
    assert Replicate(C, B, name(B)) in actions(view, replace(SPEC, last_primary=1))


def test_who_took_over_counts_once_the_recorded_primary_has_been_away_for_long() -> None:
    """It may come back as a second primary, and is the former one then, not the one that stays."""
    spec, world = replace(SPEC, last_primary=0), formed()
    assert settled_primary(ReplicationState(spec, world.view())) == A
    promote_manually(world, B)
    world.current[C].upstream = B
    world.settle()
    both = world.view()
    assert settled_primary(ReplicationState(spec, both)) == A
    assert settled_primary(ReplicationState(spec, unreachable(both, A, for_s=1.0))) is None, (
        "it may be back in a moment"
    )
    away = unreachable(both, A)
    assert settled_primary(ReplicationState(spec, away)) == B
    theirs = replace(spec, external_election=True)
    assert settled_primary(ReplicationState(theirs, away)) is None, "it isn't theirs yet who decide"
    assert settled_primary(ReplicationState(replace(theirs, last_primary=1), both)) == B


# --- replicas and members --------------------------------------------------------------------------------------------


def test_replicas_are_pointed_to_the_primary_by_its_name() -> None:
    view = formed().view()
    for upstream in (name(B), Address("10.0.0.1", PORT), Address("elsewhere.example.com", PORT)):
        assert actions(change(view, C, upstream=upstream)) == (Replicate(C, A, name(A)),)


def test_servers_announce_their_names_first() -> None:
    view = change(formed().view(), B, announced_host="10.0.0.2")
    assert actions(view) == (Announce(B),)


def test_keys_are_not_copied_away_by_an_empty_primary() -> None:
    world = World(replace(SPEC, formed=False))
    for member in (B, C):
        world.current[member].role = Role.REPLICA
    world.current[B].writes, world.current[A].followed = (1, 2), True
    view = world.view()
    for member in world.spec.members:
        view = change(view, member, announced_host=f"t-{member}.headless.test.svc")
    what = plan(SPEC, view)
    assert isinstance(what, Steps)
    assert what.actions == (Replicate(C, A, name(A)),)
    assert what.blocked is not None
    assert "s0-1 has 2 keys that a sync from the empty primary s0-0 would erase" in what.blocked.reason


def test_a_replica_that_is_behind_is_waited_for() -> None:
    view = formed().view()
    history = view.nodes[B].history
    ahead = change(view, A, history=replace(history, offset=history.offset + (2 << 20)))
    assert "it is in sync with s0-0" in waits(ahead)
    assert report(SPEC, ahead).condition("ReplicasInSync").reason == "NotInSync"


def test_a_server_of_another_kind_or_a_twin_is_refused_before_anything_else() -> None:
    view = change(formed().view(), B, upstream=name(C))
    assert "s0-2 (Pod t-s0-2) runs in cluster mode" in blocked(change(view, C, cluster_mode=True)).reason
    assert "the same run_id" in blocked(change(view, C, run_id=view.nodes[B].run_id)).reason


# --- handovers -------------------------------------------------------------------------------------------------------


def test_the_role_goes_to_who_is_wished_for_as_the_primary_lists_it() -> None:
    spec = replace(SPEC, primary=2)
    assert actions(formed().view(), spec) == (Switchover(A, C, name(C)),)


@pytest.mark.parametrize("facts", [{"link": DOWN}, {"link": ReplicaLink(up=True, syncing=True, was_up=True)}])
def test_the_role_goes_to_nobody_who_is_not_in_sync(facts: dict[str, object]) -> None:
    view = change(formed().view(), C, **facts)
    assert "it is ready for a switchover" not in waits(view)
    assert "it is in sync" in waits(view, replace(SPEC, primary=2))


def test_a_leaving_primary_hands_over_first_and_leaving_members_are_left_alone() -> None:
    world = formed()
    spec = replace(SPEC, replicas=0, leaving=(B, C))
    assert plan(spec, world.view()) == Done()
    away = ReplicationSpec("t", 1, formed=True)
    kept = ReplicationView("t", {**world.view().outcomes})
    assert plan(replace(away, leaving=(C,)), kept) == Done()
    world.apply(Switchover(A, C, name(C)))
    world.settle()
    assert Replicate(B, C, name(C)) in actions(world.view(), replace(away, leaving=(C,)))
    world.current[B].upstream = C
    world.settle()
    assert actions(world.view(), replace(away, leaving=(C,))) == (Switchover(C, A, name(A)),)
    found = report(replace(away, leaving=(C,)), world.view())
    assert found.condition("OnePrimary").reason == "PrimaryRemoved"


def test_while_a_handover_is_under_way_nothing_else_is_done() -> None:
    spec = replace(SPEC, primary=1)
    stuck = change(formed().view(), A, switchover=SwitchoverState.WAITING)
    stuck = change(stuck, C, upstream=name(B))
    assert actions(stuck, spec) == (AbortSwitchover(A),)
    assert "its switchover completes" in waits(stuck, replace(spec, external_election=True))


def test_a_primary_that_stepped_back_takes_its_role_again_only_if_the_other_has_not_taken_it() -> None:
    view = change(
        formed().view(), A, role=Role.REPLICA, upstream=name(B), link=DOWN, switchover=SwitchoverState.RUNNING
    )
    assert actions(view) == (AbortSwitchover(A),)
    taken = change(view, B, role=Role.PRIMARY, upstream=None, link=None)
    assert "its switchover completes" in waits(taken)
    assert "its switchover completes" in waits(unreachable(view, B, for_s=1.0))
    assert actions(unreachable(view, B)) == (AbortSwitchover(A),)
    assert actions(gone(view, B)) == (AbortSwitchover(A),)


# --- streams ---------------------------------------------------------------------------------------------------------


def test_streams_are_chained_over_what_others_remember() -> None:
    """c was begun from b at 200, b from a at 100; who has c has only been told of b."""
    newest, between, oldest = History("c", 250, "b", 200), History("b", 210, "a", 100), History("a", 120)
    lineage = Lineage([newest, between, oldest])
    assert lineage.contains(newest, History("a", 100))
    assert not lineage.contains(newest, oldest)
    assert lineage.diverged_bytes(oldest, newest) == 20
    assert lineage.diverged_bytes(newest, oldest) == 150
    assert lineage.continues(newest, oldest)
    assert not lineage.continues(oldest, newest)
    assert lineage.diverged_bytes(newest, History("x", 5)) is None
    assert lineage.exceeds(newest, History("b", 200))
    same = History("n", 210, "b", 210)
    both = Lineage([same, between])
    assert both.contains(same, between)
    assert both.contains(between, same)
    assert not both.exceeds(same, between)


def test_a_spec_that_makes_no_sense_is_refused() -> None:
    for wrong in ({"replicas": 6}, {"replicas": 1, "primary": 2}, {"replicas": 1, "leaving": (B,)}):
        with pytest.raises(ValueError, match=r"cannot be leaving|is not a member|replicas must be"):
            ReplicationSpec("t", **wrong)  # type: ignore[arg-type]
