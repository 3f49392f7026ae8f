"""A roll's planner: what it replaces in which state, in a table, and what holds whatever the state is."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.dataplane.cluster.views import absent, change, formed, unreachable
from tests.unit.operations.rollout_world import Scene, scene, spec_of
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.slots import SlotSet, planned_layout
from valkeyctl.dataplane.view import View
from valkeyctl.operations.rollout_plan import (
    Await,
    Finished,
    ObservedCluster,
    Refuse,
    Replace,
    RolloutOptions,
    RolloutPod,
    RolloutStep,
    SwitchPrimaries,
    plan_rollout,
    preview_rollout,
    restart_warning,
)

S00, S01, S10, S11, S20, S21 = spec_of(3, 1).members


def following(made: Scene, view: View | None = None, **changes: object) -> RolloutStep:
    """The next step; `changes` are facts of Pods by their name, as in `s0_1={"running": False}`."""
    pods = dict(made.pods)
    for name, facts in changes.items():
        member = Member(*(int(part) for part in name.removeprefix("s").split("_")))
        pods[member] = replace(pods[member], **facts)  # type: ignore[arg-type]
    return plan_rollout(ObservedCluster(made.spec, view or made.world.view()), pods, made.terms)


# --- the order -------------------------------------------------------------------------------------------------------


def test_nothing_outdated_is_nothing_to_do() -> None:
    assert following(scene(spec_of(3, 1), outdated=False)) == Finished()


def test_shard_by_shard_replicas_then_the_role_then_the_former_primary() -> None:
    made = scene(spec_of(3, 1))
    assert made.roll() == [
        *(Replace((S01,)), SwitchPrimaries({0: 1}), Replace((S00,))),
        *(Replace((S11,)), SwitchPrimaries({1: 1}), Replace((S10,))),
        *(Replace((S21,)), SwitchPrimaries({2: 1}), Replace((S20,))),
    ]


def test_several_replicas_go_one_after_the_other() -> None:
    made = scene(spec_of(3, 2))
    first = made.roll()[:4]
    assert first == [
        Replace((Member(0, 2),)),
        Replace((Member(0, 1),)),
        SwitchPrimaries({0: 1}),
        Replace((Member(0, 0),)),
    ]


def test_the_live_primary_is_asked_for_and_not_taken_from_the_ordinal() -> None:
    made = scene(spec_of(3, 1))
    made.take(SwitchPrimaries({0: 1}))
    assert following(made) == Replace((S00,))


def test_a_shard_that_was_begun_comes_first() -> None:
    made = scene(spec_of(3, 1))
    assert following(made, s2_1={"outdated": False}) == SwitchPrimaries({2: 1})


def test_roles_that_are_declared_are_moved_to_where_they_are_to_be_in_the_end() -> None:
    made = scene(spec_of(3, 2, primaries={0: 2}))
    pods = {m: replace(pod, outdated=m.ordinal == 0) for m, pod in made.pods.items()}
    assert plan_rollout(ObservedCluster(made.spec, made.world.view()), pods, made.terms) == SwitchPrimaries({0: 2})


def test_as_many_shards_at_a_time_as_declared() -> None:
    made = scene(spec_of(5, 1), parallel=2)
    assert following(made) == Replace((Member(0, 1), Member(1, 1)))
    steps = made.roll()
    assert steps[:3] == [
        Replace((Member(0, 1), Member(1, 1))),
        SwitchPrimaries({0: 1, 1: 1}),
        Replace((Member(0, 0), Member(1, 0))),
    ]
    assert len(steps) == 9


# --- what doesn't run ------------------------------------------------------------------------------------------------


def test_outdated_pods_that_do_not_run_go_first_and_all_at_once() -> None:
    made = scene(spec_of(3, 1))
    view = absent(made.world.view(), S01, S10)
    stopped = {"running": False}
    assert following(made, view, s0_1=stopped, s1_0=stopped) == Replace((S01, S10), not_running=True)


def test_a_pod_of_the_newest_template_that_does_not_run_stops_the_roll() -> None:
    made = scene(spec_of(3, 1))
    step = following(made, absent(made.world.view(), S01), s0_1={"running": False, "outdated": False})
    assert isinstance(step, Await)
    assert "s0-1" in step.reason


@pytest.mark.parametrize("facts", [{"terminating": True}, {"exists": False}])
def test_a_pod_on_its_way_is_waited_for(facts: dict[str, bool]) -> None:
    made = scene(spec_of(3, 1))
    assert isinstance(following(made, absent(made.world.view(), S21), s2_1=facts), Await)


def test_an_outdated_server_that_does_not_answer_is_replaced_where_others_serve_its_shard() -> None:
    made = scene(spec_of(3, 1))
    assert following(made, unreachable(made.world.view(), S11)) == Replace((S11,))


def test_of_many_that_do_not_answer_no_more_go_at_a_time_than_is_declared() -> None:
    """A node that is slow for a moment has good copies of several shards."""
    made = scene(spec_of(3, 2))
    s12, s22 = Member(1, 2), Member(2, 2)
    view = unreachable(unreachable(unreachable(made.world.view(), S11), s12), s22)
    assert following(made, view) == Replace((s12,))
    made.terms = RolloutOptions(parallel_shards=2)
    assert following(made, view) == Replace((s12, s22))
    away = {"terminating": True}
    assert isinstance(following(made, view, s1_2=away, s2_2=away), Await), "the first are back before the next go"


def test_a_primary_that_does_not_answer_is_left_to_the_election() -> None:
    made = scene(spec_of(3, 1))
    assert isinstance(following(made, unreachable(made.world.view(), S10)), Await)


def test_a_replica_that_lags_is_replaced_itself_and_holds_the_others_up() -> None:
    made = scene(spec_of(3, 1))
    view = made.world.view()
    link = view.nodes[S21].link
    assert link is not None
    behind = change(view, S21, link=replace(link, up=False))
    assert following(made, behind) == Replace((S21,))
    assert isinstance(following(made, behind, s2_1={"outdated": False}), Await)


def test_shards_that_leave_are_emptied_first_and_are_no_part_of_the_roll() -> None:
    """Fewer shards and another image in one `up`: whatever the data plane still does with who leaves is waited for."""
    before = spec_of(6, 1)
    world = formed(before)
    world.change_spec(replace(spec_of(3, 1), layout=planned_layout(3, before.layout)))
    pods = {member: RolloutPod(member, outdated=True) for member in world.spec.members}
    waited: set[int] = set()
    while isinstance(what := plan(world.spec, world.view()), Steps):
        step = plan_rollout(ObservedCluster(world.spec, world.view()), pods, RolloutOptions())
        assert isinstance(step, Await)
        waited |= {action.member.shard for action in what.actions}
        for action in sorted(what.actions, key=lambda action: action.member.shard)[:2]:
            world.apply(action)
        world.settle()
    assert waited > {3, 4, 5}
    assert plan_rollout(ObservedCluster(world.spec, world.view()), pods, RolloutOptions()) == Replace((S01,))


def test_a_shard_without_slots_is_rolled_without_a_handover() -> None:
    made = scene(with_spare(spec_of(3, 1), 0))
    assert made.roll()[:3] == [Replace((S01,)), Replace((S00,)), Replace((S11,))]
    alone = scene(with_spare(spec_of(3, 0, accept_data_loss=True), 2))
    assert alone.roll() == [Replace((S00,), loses_data=True), Replace((S10,), loses_data=True), Replace((S20,))]


def test_an_outdated_server_of_a_shard_without_slots_that_does_not_answer_is_replaced() -> None:
    made = scene(with_spare(spec_of(3, 1), 1))
    assert following(made, unreachable(made.world.view(), S10)) == Replace((S10,))


# --- alone -----------------------------------------------------------------------------------------------------------


def test_an_only_copy_needs_consent() -> None:
    step = following(scene(spec_of(3, 0)))
    assert isinstance(step, Refuse)
    assert "s0-0 has the only copy" in step.cause
    assert "allowDataLoss: true" in step.remedy


def test_an_only_copy_that_a_volume_keeps_is_replaced_one_at_a_time() -> None:
    made = scene(spec_of(3, 0, persistent=True), parallel=3)
    assert following(made) == Replace((S00,))
    begun = change(made.world.view(), S00, rewriting_aof=True)
    assert following(made, begun) == Await("s0-0 is still writing its AOF")


def test_with_consent_an_only_copy_goes_and_that_is_said() -> None:
    made = scene(spec_of(3, 0, accept_data_loss=True), parallel=3)
    assert following(made) == Replace((S00,), loses_data=True)
    assert len(made.roll()) == 3


# --- versions --------------------------------------------------------------------------------------------------------


def versions(made: Scene, told: str, *members: Member) -> View:
    view = made.world.view()
    for member in members:
        view = change(view, member, version=told)
    return view


def test_no_older_server_is_given_the_data_of_a_newer_one() -> None:
    made = scene(spec_of(3, 1))
    made.terms = RolloutOptions(version=(8, 1))
    step = following(made)
    assert isinstance(step, Refuse)
    assert "from Valkey 9.1.2 to 8.1" in step.what


@pytest.mark.parametrize(("persistent", "refused"), [(False, False), (True, True)])
def test_an_upgrade_that_only_reached_a_replica_is_taken_back_unless_its_volume_has_it(
    persistent: bool,  # noqa: FBT001
    refused: bool,  # noqa: FBT001
) -> None:
    made = scene(spec_of(3, 1, persistent=persistent))
    made.terms = RolloutOptions(version=(8, 1))
    older = versions(made, "8.1.8", S00, S10, S11, S20, S21)
    assert isinstance(following(made, older), Refuse if refused else Replace)


def test_a_former_primary_that_cannot_follow_the_newer_one_is_replaced() -> None:
    made = scene(spec_of(3, 1))
    made.pods[S01] = RolloutPod(S01)
    made.take(SwitchPrimaries({0: 1}))
    link = made.world.view().nodes[S00].link
    assert link is not None
    view = change(made.world.view(), S00, link=replace(link, up=False))
    assert following(made, view) == Replace((S00,))


# --- what is told ----------------------------------------------------------------------------------------------------


def test_who_would_not_come_up_again_is_named_with_the_last_copies_first() -> None:
    made = scene(spec_of(3, 1))
    pods = {**made.pods, S11: replace(made.pods[S11], outdated=False, running=False)}
    told = restart_warning(ObservedCluster(made.spec, absent(made.world.view(), S11)), pods)
    assert "s1-0 (only reachable copy), s0-0 (primary), s2-0 (primary), s0-1, s2-1" in told
    assert restart_warning(ObservedCluster(made.spec, made.world.view()), made.pods) == "", "no new Pod has failed"


def test_a_forecast_names_pods_in_order_and_the_roles_that_move() -> None:
    made = scene(spec_of(3, 2))
    pods = {**made.pods, Member(2, 1): replace(made.pods[Member(2, 1)], running=False)}
    assert preview_rollout(ObservedCluster(made.spec, made.world.view()), pods) == (
        "replace Pods that are not running: s2-1",
        "replace Pods of shard 2: s2-2, then switch over from s2-0 to s2-1, then s2-0",
        "replace Pods of shard 0: s0-2, then s0-1, then switch over from s0-0 to s0-1, then s0-0",
        "replace Pods of shard 1: s1-2, then s1-1, then switch over from s1-0 to s1-1, then s1-0",
    )
    begun = {**made.pods, Member(2, 2): RolloutPod(Member(2, 2))}
    assert preview_rollout(ObservedCluster(made.spec, made.world.view()), begun)[0].startswith(
        "replace Pods of shard 2: s2-1, then switch over"
    )
    current = {m: RolloutPod(m) for m in made.spec.members}
    assert preview_rollout(ObservedCluster(made.spec, made.world.view()), current) == ()
    placed = replace(made.spec, primaries={0: 0, 1: 2})
    assert preview_rollout(ObservedCluster(placed, made.world.view()), current) == ("switch over from s1-0 to s1-2",)


def test_a_forecast_of_a_roll_tells_where_declared_roles_end_up() -> None:
    made = scene(spec_of(3, 1))
    placed = replace(made.spec, primaries={0: 0, 1: 1, 2: 1})
    pods = {**made.pods, S20: RolloutPod(S20)}
    assert preview_rollout(ObservedCluster(placed, made.world.view()), pods) == (
        "replace Pods of shard 2: s2-1",
        "replace Pods of shard 0: s0-1, then switch over from s0-0 to s0-1, then s0-0, then switch back to s0-0",
        "replace Pods of shard 1: s1-1, then switch over from s1-0 to s1-1, then s1-0",
        "switch over from s2-0 to s2-1",
    )
    alone = scene(spec_of(2, 0, primaries={0: 0}, persistent=True))
    assert preview_rollout(ObservedCluster(alone.spec, alone.world.view()), alone.pods) == (
        "replace Pods of shard 0: s0-0",
        "replace Pods of shard 1: s1-0",
    )
    loses = replace(alone.spec, persistent=False, accept_data_loss=True)
    told = preview_rollout(ObservedCluster(loses, alone.world.view()), alone.pods)
    assert all(line.endswith(" keys)") and "DATA LOSS" in line for line in told), told


# --- whatever the state is -------------------------------------------------------------------------------------------


def with_spare(spec: Spec, spare: int | None) -> Spec:
    """The same with a shard that is declared without slots."""
    if spare is None:
        return spec
    layout = [*planned_layout(spec.shards - 1)]
    layout.insert(spare, SlotSet())
    return replace(spec, layout=tuple(layout), explicit=True)


shapes = st.tuples(st.integers(1, 4), st.integers(0, 2), st.integers(1, 3))


@st.composite
def scenes(draw: st.DrawFn) -> Scene:
    shards, replicas, parallel = draw(shapes)
    spare = draw(st.integers(0, shards - 1)) if shards > 1 and draw(st.booleans()) else None
    made = scene(with_spare(spec_of(shards, replicas, accept_data_loss=replicas == 0), spare), parallel=parallel)
    for shard in range(shards):
        ordinal = draw(st.integers(0, replicas)) if shard != spare else 0
        if ordinal:
            made.take(SwitchPrimaries({shard: ordinal}))
    made.moved.clear()
    for member in made.spec.members:
        made.pods[member] = RolloutPod(member, outdated=draw(st.booleans()))
    return made


@given(made=scenes())
@settings(max_examples=15)
def test_it_ends_with_every_outdated_pod_replaced_once_and_no_other(made: Scene) -> None:
    outdated = sorted(member for member, pod in made.pods.items() if pod.outdated)
    made.roll()
    assert sorted(made.replaced) == outdated
    assert made.next() == Finished()
    assert len(made.moved) <= made.spec.shards, "a role moves once a shard at most"


@given(made=scenes(), data=st.data())
@settings(max_examples=15)
def test_stopped_anywhere_and_disturbed_it_goes_on(made: Scene, data: st.DataObject) -> None:
    """Between two steps a Pod may be lost, roles may move, and a new template may come."""
    voters = sum(bool(slots) for slots in made.spec.layout)
    for _ in range(60):
        step = made.next()
        if isinstance(step, Finished):
            break
        made.take(step)
        fault = data.draw(st.sampled_from(["", "", "", "lost", "moved", "template"]))
        members = sorted(made.pods)
        member = data.draw(st.sampled_from(members))
        # With fewer shards that have slots, and so a vote, nobody would elect a lost primary's heir.
        if fault == "lost" and made.spec.replicas and (voters >= 3 or not made.world.at(member).slots):
            made.world.recreate(member)
            made.pods[member] = RolloutPod(member)
            made.world.settle()
            made.heal()
        elif fault == "moved" and made.spec.layout[member.shard] and made.world.primary_of(member.shard) != member:
            made.take(SwitchPrimaries({member.shard: member.ordinal}))
        elif fault == "template":
            made.pods = {m: replace(pod, outdated=True) for m, pod in made.pods.items()}
    made.roll()
    made.world.check()
    assert made.next() == Finished()


@given(made=scenes(), data=st.data())
@settings(max_examples=20)
def test_whatever_is_wrong_nothing_that_serves_goes(made: Scene, data: st.DataObject) -> None:
    """Any members silent, any Pods away, any links down: what is replaced runs not, or isn't needed."""
    view = made.world.view()
    for member in made.spec.members:
        how = data.draw(st.sampled_from(["", "", "", "absent", "silent", "stopped", "going", "unlinked"]))
        if how in ("absent", "stopped", "going"):
            view = absent(view, member)
            facts = {"absent": {"exists": False}, "stopped": {"running": False}, "going": {"terminating": True}}[how]
            made.pods[member] = replace(made.pods[member], **facts)
        elif how == "silent":
            view = unreachable(view, member)
        elif how == "unlinked" and (link := view.nodes[member].link):
            view = change(view, member, link=replace(link, up=False))
    step = plan_rollout(ObservedCluster(made.spec, view), made.pods, made.terms)
    if isinstance(step, Replace):
        for member in step.members:
            pod, node = made.pods[member], view.nodes.get(member)
            assert pod.outdated
            assert pod.exists
            if pod.running and made.spec.replicas:
                assert node is None or not node.slots, "it doesn't serve"
                owners = [m for m, other in view.nodes.items() if m.shard == member.shard and other.slots]
                assert owners or not made.spec.layout[member.shard], "somebody else does, or there is nothing to serve"


def test_of_many_shards_each_is_told() -> None:
    made = scene(spec_of(20, 1))
    told = preview_rollout(ObservedCluster(made.spec, made.world.view()), made.pods)
    assert [line.partition(":")[0] for line in told] == [f"replace Pods of shard {shard}" for shard in range(20)]
    stuck = {**made.pods, S01: replace(made.pods[S01], outdated=False, running=False)}
    risk = restart_warning(ObservedCluster(made.spec, made.world.view()), stuck)
    assert all(str(member) in risk for member in made.spec.members if member != S01)
