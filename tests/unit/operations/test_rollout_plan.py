"""Tests of the rollout planner for a cluster: examples of each rule, and safety properties."""

from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.budget import examples
from tests.unit.dataplane.cluster.views import DOWN, absent, change, formed, unreachable
from tests.unit.operations.rollout_world import Rollout, pod_of, simulate_rollout, spec_of
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, describe_layout, planned_layout
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.dataplane.view import ClusterView
from valkeyctl.kube.pods.state import Crash
from valkeyctl.operations.inputs.props import parse_inputs
from valkeyctl.operations.plan.rollout import plan_rollout
from valkeyctl.operations.plan.rollout_model import (
    Await,
    Finished,
    Hold,
    ObservedCluster,
    Refuse,
    Replace,
    RolloutOptions,
    RolloutStep,
    SwitchPrimaries,
)
from valkeyctl.operations.plan.rollout_preview import preview_rollout, restart_warning
from valkeyctl.operations.plan.waits import Waits
from valkeyctl.operations.topology.cluster import ClusterTopology

S00, S01, S10, S11, S20, S21, S30, S31 = spec_of(4, 1).members


def next_step(rollout: Rollout, view: ClusterView | None = None, **changes: object) -> RolloutStep:
    """Return the next step. `changes` override Pod fields by member name, e.g. `s0_1={"server_running": False}`."""
    pods = dict(rollout.pods)
    for name, fields in changes.items():
        member = Member(*(int(part) for part in name.removeprefix("s").split("_")))
        pods[member] = replace(pods[member], **fields)  # type: ignore[arg-type]
    return plan_rollout(ObservedCluster(rollout.spec, view or rollout.world.view()), pods, rollout.options)


def test_each_shard_replaces_replicas_then_switches_over() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    assert rollout.run() == [
        *(Replace((S01,)), SwitchPrimaries({0: 1}), Replace((S00,))),
        *(Replace((S11,)), SwitchPrimaries({1: 1}), Replace((S10,))),
        *(Replace((S21,)), SwitchPrimaries({2: 1}), Replace((S20,))),
    ]


def test_replicas_are_replaced_one_at_a_time() -> None:
    rollout = simulate_rollout(spec_of(3, 2))
    first = rollout.run()[:4]
    assert first == [
        Replace((Member(0, 1),)),
        Replace((Member(0, 2),)),
        SwitchPrimaries({0: 1}),
        Replace((Member(0, 0),)),
    ]


def test_only_replicas_of_later_shards_are_replaced_while_a_switchover_waits() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    instance, pods = ObservedCluster(rollout.spec, rollout.world.view()), dict(rollout.pods)
    dns = Hold("DNS caches")
    for updated, meanwhile in ((S01, Replace((S11,))), (S11, Replace((S21,))), (S21, dns)):
        pods[updated] = replace(pods[updated], outdated=False)
        assert plan_rollout(instance, pods, rollout.options) == SwitchPrimaries({0: 1})
        assert plan_rollout(instance, pods, rollout.options, Waits(dns={S01: dns})) == meanwhile


def test_one_pod_goes_first_also_while_a_switchover_waits() -> None:
    rollout = simulate_rollout(spec_of(4, 1))
    instance, pods = ObservedCluster(rollout.spec, rollout.world.view()), dict(rollout.pods)
    pods[Member(0, 0)] = replace(pods[Member(0, 0)], unproven=True)
    options = replace(rollout.options, parallel_shards=3)
    assert plan_rollout(instance, pods, options) == SwitchPrimaries({0: 1})
    assert plan_rollout(instance, pods, options, Waits(dns={S01: Hold("DNS caches")})) == Replace((S11,))


def test_partly_updated_shard_goes_first() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    assert next_step(rollout, s2_1={"outdated": False}) == SwitchPrimaries({2: 1})


def test_switchover_targets_pinned_primary() -> None:
    rollout = simulate_rollout(spec_of(3, 2, primaries={0: 2}))
    pods = {m: replace(pod, outdated=m.ordinal == 0) for m, pod in rollout.pods.items()}
    assert plan_rollout(ObservedCluster(rollout.spec, rollout.world.view()), pods, rollout.options) == SwitchPrimaries(
        {0: 2}
    )


@pytest.mark.parametrize(
    ("shards", "replicas", "expected"),
    [(1, 1, 1), (7, 1, 1), (8, 1, 2), (128, 1, 32), (3, 2, 3), (15, 2, 3), (16, 2, 4)],
)
def test_default_batch_is_a_quarter_or_three_shards_that_keep_a_replica(
    shards: int, replicas: int, expected: int
) -> None:
    layout = describe_layout(planned_layout(shards))
    props = {"instance": "t", "namespace": "n", "shards": shards, "replicas": replicas, "layout": layout}
    desired = parse_inputs({**props, "parallel_shards": None})
    assert ClusterTopology(desired).rollout_options(None).parallel_shards == expected
    assert ClusterTopology(replace(desired, parallel_shards=5)).rollout_options(None).parallel_shards == 5


def test_batches_follow_a_single_first_pod() -> None:
    assert simulate_rollout(spec_of(5, 1), parallel=2).run() == [
        *(Replace((S01,)), Replace((S11,)), SwitchPrimaries({0: 1, 1: 1}), Replace((S00, S10))),
        *(Replace((S21, S31)), SwitchPrimaries({2: 1, 3: 1}), Replace((S20, S30))),
        *(Replace((Member(4, 1),)), SwitchPrimaries({4: 1}), Replace((Member(4, 0),))),
    ]


def test_batch_prefers_primaries_on_different_nodes_and_then_zones() -> None:
    rollout = simulate_rollout(spec_of(5, 1), parallel=3)
    for shard, (node, zone) in enumerate([("n1", "a"), ("n1", "a"), ("n2", "a"), ("n3", "b"), ("n3", "b")]):
        rollout.pods[Member(shard, 0)] = pod_of(Member(shard, 0), outdated=True, node=node, zone=zone)
    assert next_step(rollout, s0_1={"outdated": False}) == Replace((S31, S21))


def test_resumed_rollout_continues_with_its_partly_updated_shards() -> None:
    rollout = simulate_rollout(spec_of(4, 1), parallel=2)
    rollout.take(Replace((S21, S31)))
    rollout.take(SwitchPrimaries({2: 1}))
    assert rollout.next() == Replace((S20,))
    rollout.run()
    assert sorted(rollout.replaced) == sorted(rollout.spec.members)


def test_resynchronizing_former_primary_does_not_split_its_batch() -> None:
    rollout = simulate_rollout(spec_of(4, 1), parallel=3)
    rollout.take(Replace((S01, S11)))
    rollout.take(SwitchPrimaries({0: 1, 1: 1}))
    view = change(rollout.world.view(), S10, link=DOWN)
    assert next_step(rollout, view) == Replace((S10, S00))
    rollout.options = replace(rollout.options, version=(8, 1))
    assert next_step(rollout, view) == Replace((S10,)), "a downgrade must not reach a healthy Pod"


def test_batch_keeps_the_replica_of_a_primary_that_is_not_serving() -> None:
    rollout = simulate_rollout(spec_of(4, 1), parallel=2)
    rollout.take(Replace((S01, S11)))
    rollout.take(SwitchPrimaries({0: 1, 1: 1}))
    view = change(change(rollout.world.view(), S11, state_ok=False), S00, link=DOWN)
    assert next_step(rollout, view) == Replace((S00,))


def test_stopped_outdated_pods_are_replaced_first_and_together() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    view = absent(rollout.world.view(), S01, S10)
    stopped = {"server_running": False}
    assert next_step(rollout, view, s0_1=stopped, s1_0=stopped) == Replace((S01, S10), not_running=True)


def test_updated_pod_that_is_not_running_blocks_rollout() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    step = next_step(rollout, absent(rollout.world.view(), S01), s0_1={"server_running": False, "outdated": False})
    assert isinstance(step, Await)
    assert "s0-1" in step.reason


@pytest.mark.parametrize("fields", [{"terminating": True}, {"phase": "Absent"}])
def test_terminating_or_missing_pod_is_awaited(fields: dict[str, bool]) -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    assert isinstance(next_step(rollout, absent(rollout.world.view(), S21), s2_1=fields), Await)


def test_unreachable_replica_is_kept_while_slots_have_no_owner() -> None:
    """It may have the last copy of those slots."""
    rollout = simulate_rollout(spec_of(3, 1))
    observed = ObservedCluster(rollout.spec, unreachable(rollout.world.view(), S11))
    observed.has_lost_slots = True
    assert isinstance(plan_rollout(observed, rollout.pods, rollout.options), Await)


def test_unreachable_replicas_respect_parallel_limit() -> None:
    """A Kubernetes node that is briefly slow may hold valid copies of several shards."""
    rollout = simulate_rollout(spec_of(3, 2))
    s12, s22 = Member(1, 2), Member(2, 2)
    view = unreachable(unreachable(unreachable(rollout.world.view(), S11), s12), s22)
    assert next_step(rollout, view) == Replace((s12,))
    rollout.options = RolloutOptions(parallel_shards=2)
    assert next_step(rollout, view) == Replace((s12,)), "no Pod has started with the new template yet"
    rollout.pods[S01] = pod_of(S01)
    assert next_step(rollout, view) == Replace((s12, s22))
    terminating = {"terminating": True}
    assert isinstance(next_step(rollout, view, s1_2=terminating, s2_2=terminating), Await), (
        "the first batch must return first"
    )


def test_unreachable_primary_is_left_to_failover() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    assert isinstance(next_step(rollout, unreachable(rollout.world.view(), S10)), Await)


def test_disconnected_replica_is_replaced_if_outdated_else_awaited() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    view = rollout.world.view()
    link = view.nodes[S21].link
    assert link is not None
    behind = change(view, S21, link=replace(link, up=False))
    assert next_step(rollout, behind) == Replace((S21,))
    assert isinstance(next_step(rollout, behind, s2_1={"outdated": False}), Await)


def test_departing_shards_are_drained_first_and_not_replaced() -> None:
    """With a scale-in and a new image in one update, the rollout waits until the scale-in is complete."""
    before = spec_of(6, 1)
    world = formed(before)
    world.change_spec(replace(spec_of(3, 1), layout=planned_layout(3, before.layout)))
    pods = {member: pod_of(member, outdated=True) for member in world.spec.members}
    waited: set[int] = set()
    while isinstance(next_plan := plan(world.spec, world.view()), Steps):
        step = plan_rollout(ObservedCluster(world.spec, world.view()), pods, RolloutOptions())
        assert isinstance(step, Await)
        waited |= {action.member.shard for action in next_plan.actions}
        for action in sorted(next_plan.actions, key=lambda action: action.member.shard)[:2]:
            world.apply(action)
        world.settle()
    assert waited > {3, 4, 5}
    assert plan_rollout(ObservedCluster(world.spec, world.view()), pods, RolloutOptions()) == Replace((S01,))


def test_shard_without_slots_needs_no_switchover() -> None:
    rollout = simulate_rollout(with_spare(spec_of(3, 1), 0))
    assert rollout.run()[:3] == [Replace((S01,)), Replace((S00,)), Replace((S11,))]
    no_replicas = simulate_rollout(with_spare(spec_of(3, 0, accept_data_loss=True), 2))
    assert no_replicas.run() == [Replace((S00,), loses_data=True), Replace((S10,), loses_data=True), Replace((S20,))]


def test_unreachable_primary_without_slots_is_replaced() -> None:
    rollout = simulate_rollout(with_spare(spec_of(3, 1), 1))
    assert next_step(rollout, unreachable(rollout.world.view(), S10)) == Replace((S10,))


def test_replacing_only_copy_requires_consent() -> None:
    step = next_step(simulate_rollout(spec_of(3, 0)))
    assert isinstance(step, Refuse)
    assert "s0-0 has the only copy" in step.cause
    assert "allowDataLoss" in step.remedy


def test_persistent_only_copies_are_replaced_one_at_a_time() -> None:
    rollout = simulate_rollout(spec_of(3, 0, persistent=True), parallel=3)
    assert next_step(rollout) == Replace((S00,))
    begun = change(rollout.world.view(), S00, rewriting_aof=True)
    assert next_step(rollout, begun) == Await("s0-0 is still writing its AOF")


def with_version(rollout: Rollout, version: str, *members: Member) -> ClusterView:
    view = rollout.world.view()
    for member in members:
        view = change(view, member, version=version)
    return view


def test_minor_version_downgrade_is_refused() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    rollout.options = RolloutOptions(version=(8, 1))
    step = next_step(rollout)
    assert isinstance(step, Refuse)
    assert "from Valkey 9.1.2 to 8.1" in step.what


@pytest.mark.parametrize(("persistent", "refused"), [(False, False), (True, True)])
def test_upgrade_of_replica_can_be_reverted_unless_persistent(
    persistent: bool,  # noqa: FBT001
    refused: bool,  # noqa: FBT001
) -> None:
    rollout = simulate_rollout(spec_of(3, 1, persistent=persistent))
    rollout.options = RolloutOptions(version=(8, 1))
    older = with_version(rollout, "8.1.8", S00, S10, S11, S20, S21)
    assert isinstance(next_step(rollout, older), Refuse if refused else Replace)


def test_restart_warning_lists_only_copies_first() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    pods = {**rollout.pods, S11: replace(rollout.pods[S11], outdated=False, server_running=False)}
    output = restart_warning(ObservedCluster(rollout.spec, absent(rollout.world.view(), S11)), pods)
    assert "may fail to start" in output, "a new Pod without a running server may only be starting"
    assert "s1-0 (only reachable copy), s0-0 (primary), s2-0 (primary), s0-1, s2-1" in output
    assert restart_warning(ObservedCluster(rollout.spec, rollout.world.view()), rollout.pods) == "", (
        "no new Pod has failed"
    )


def test_restart_warning_also_follows_a_crash_of_a_new_pod_that_runs_again() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    crash = Crash("server", "exited with 139", "2026-01-01T00:00:00Z", 25)
    pods = {**rollout.pods, S11: replace(rollout.pods[S11], outdated=False, crashes=(crash,))}
    assert "s1-0 (primary)" in restart_warning(ObservedCluster(rollout.spec, rollout.world.view()), pods)


def test_preview_lists_pods_and_switchovers_in_order() -> None:
    rollout = simulate_rollout(spec_of(3, 2))
    pods = {**rollout.pods, Member(2, 1): replace(rollout.pods[Member(2, 1)], server_running=False)}
    assert preview_rollout(ObservedCluster(rollout.spec, rollout.world.view()), pods, RolloutOptions()) == (
        "replace Pods that are not running: s2-1",
        "replace Pods of shard 2: s2-2, then switch over from s2-0 to s2-1, then s2-0",
        "replace Pods of shard 0: s0-1, then s0-2, then switch over from s0-0 to s0-1, then s0-0",
        "replace Pods of shard 1: s1-1, then s1-2, then switch over from s1-0 to s1-1, then s1-0",
    )
    begun = {**rollout.pods, Member(2, 2): pod_of(Member(2, 2))}
    assert preview_rollout(ObservedCluster(rollout.spec, rollout.world.view()), begun, RolloutOptions())[0].startswith(
        "replace Pods of shard 2: s2-1, then switch over"
    )
    current = {m: pod_of(m) for m in rollout.spec.members}
    assert preview_rollout(ObservedCluster(rollout.spec, rollout.world.view()), current, RolloutOptions()) == ()
    placed = replace(rollout.spec, primaries={0: 0, 1: 2})
    assert preview_rollout(ObservedCluster(placed, rollout.world.view()), current, RolloutOptions()) == (
        "switch over from s1-0 to s1-2",
    )


def test_preview_includes_switchovers_to_pinned_primaries() -> None:
    rollout = simulate_rollout(spec_of(3, 1))
    placed = replace(rollout.spec, primaries={0: 0, 1: 1, 2: 1})
    pods = {**rollout.pods, S20: pod_of(S20)}
    assert preview_rollout(ObservedCluster(placed, rollout.world.view()), pods, RolloutOptions()) == (
        "replace Pods of shard 2: s2-1",
        "replace Pods of shard 0: s0-1, then switch over from s0-0 to s0-1, then s0-0, then switch back to s0-0",
        "replace Pods of shard 1: s1-1, then switch over from s1-0 to s1-1, then s1-0",
        "switch over from s2-0 to s2-1",
    )
    no_replicas = simulate_rollout(spec_of(2, 0, primaries={0: 0}, persistent=True))
    assert preview_rollout(
        ObservedCluster(no_replicas.spec, no_replicas.world.view()), no_replicas.pods, RolloutOptions()
    ) == (
        "replace Pods of shard 0: s0-0",
        "replace Pods of shard 1: s1-0",
    )
    loses = replace(no_replicas.spec, persistent=False, accept_data_loss=True)
    output = preview_rollout(ObservedCluster(loses, no_replicas.world.view()), no_replicas.pods, RolloutOptions())
    assert all(line.endswith(" 1 key)") and "DATA LOSS" in line for line in output), output


def with_spare(spec: ClusterSpec, spare: int | None) -> ClusterSpec:
    """Return the spec with shard `spare` owning no slots."""
    if spare is None:
        return spec
    layout = [*planned_layout(spec.shards - 1)]
    layout.insert(spare, SlotSet())
    return replace(spec, layout=tuple(layout), explicit=True)


shapes = st.tuples(st.integers(1, 4), st.integers(0, 2), st.integers(1, 3))


@st.composite
def rollouts(draw: st.DrawFn) -> Rollout:
    shards, replicas, parallel = draw(shapes)
    spare = draw(st.integers(0, shards - 1)) if shards > 1 and draw(st.booleans()) else None
    rollout = simulate_rollout(
        with_spare(spec_of(shards, replicas, accept_data_loss=replicas == 0), spare), parallel=parallel
    )
    for shard in range(shards):
        ordinal = draw(st.integers(0, replicas)) if shard != spare else 0
        if ordinal:
            rollout.take(SwitchPrimaries({shard: ordinal}))
    rollout.moved.clear()
    for member in rollout.spec.members:
        rollout.pods[member] = pod_of(member, outdated=draw(st.booleans()))
    return rollout


@given(rollout=rollouts())
@settings(max_examples=examples(quick=7, full=60))
def test_each_outdated_pod_is_replaced_exactly_once(rollout: Rollout) -> None:
    outdated = sorted(member for member, pod in rollout.pods.items() if pod.outdated)
    rollout.run()
    assert sorted(rollout.replaced) == outdated
    assert rollout.next() == Finished()
    assert len(rollout.moved) <= rollout.spec.shards, "at most one switchover per shard"


@given(rollout=rollouts(), data=st.data())
@settings(max_examples=examples(quick=6, full=30))
def test_rollout_finishes_despite_faults_between_steps(rollout: Rollout, data: st.DataObject) -> None:
    """Between two steps, a Pod may be lost, a switchover may happen, or the template may change."""
    voters = sum(bool(slots) for slots in rollout.spec.layout)
    for _ in range(60):
        step = rollout.next()
        if isinstance(step, Finished):
            break
        rollout.take(step)
        fault = data.draw(st.sampled_from(["", "", "", "lost", "moved", "template"]))
        members = sorted(rollout.pods)
        member = data.draw(st.sampled_from(members))
        # A failover election needs at least three primaries with slots.
        if fault == "lost" and rollout.spec.replicas and (voters >= 3 or not rollout.world.at(member).slots):
            rollout.world.recreate(member)
            rollout.pods[member] = pod_of(member)
            rollout.world.settle()
            rollout.reconcile()
        elif (
            fault == "moved" and rollout.spec.layout[member.shard] and rollout.world.primary_of(member.shard) != member
        ):
            rollout.take(SwitchPrimaries({member.shard: member.ordinal}))
        elif fault == "template":
            rollout.pods = {m: replace(pod, outdated=True) for m, pod in rollout.pods.items()}
    rollout.run()
    rollout.world.check()
    assert rollout.next() == Finished()


@given(rollout=rollouts(), data=st.data())
@settings(max_examples=examples(quick=10, full=100))
def test_serving_primary_is_never_replaced(rollout: Rollout, data: st.DataObject) -> None:
    """With any mix of unreachable members, missing Pods and broken links, only expendable Pods are replaced."""
    view, healthy_pods = rollout.world.view(), dict(rollout.pods)
    for member in rollout.spec.members:
        fault = data.draw(st.sampled_from(["", "", "", "absent", "unreachable", "stopped", "terminating", "unlinked"]))
        if fault in ("absent", "stopped", "terminating"):
            view = absent(view, member)
            fields = {
                "absent": {"phase": "Absent"},
                "stopped": {"server_running": False},
                "terminating": {"terminating": True},
            }[fault]
            rollout.pods[member] = replace(rollout.pods[member], **fields)
        elif fault == "unreachable":
            view = unreachable(view, member)
        elif fault == "unlinked" and (link := view.nodes[member].link):
            view = change(view, member, link=replace(link, up=False))
    step = plan_rollout(ObservedCluster(rollout.spec, view), rollout.pods, rollout.options)
    if isinstance(step, Replace):
        for member in step.members:
            pod, node = rollout.pods[member], view.nodes.get(member)
            assert pod.outdated
            assert pod.exists
            if pod.server_running and rollout.spec.replicas:
                assert node is None or not node.slots, "a replaced Pod must not own slots"
                owners = [m for m, other in view.nodes.items() if m.shard == member.shard and other.slots]
                assert owners or not rollout.spec.layout[member.shard], "another member must serve the shard's slots"
    rollout.pods = healthy_pods
    rollout.run()
    assert not any(pod.outdated for pod in rollout.pods.values()), "the rollout finishes once the faults stop"
