"""Tests of the rollout planner for a replication group: each rule, and complete rollouts with interruptions."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.budget import examples
from tests.unit.dataplane.replication.test_plan_rules import change, formed, gone, unreachable
from tests.unit.dataplane.replication.world import World
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.steps import Switchover
from valkeyctl.dataplane.view import Role
from valkeyctl.operations.rollout.model import (
    Await,
    Finished,
    ObservedGroup,
    Refuse,
    Replace,
    RolloutOptions,
    RolloutPod,
    RolloutStep,
    SwitchPrimaries,
)
from valkeyctl.operations.rollout.plan import plan_rollout, preview_rollout
from valkeyctl.operations.topology.replication import target_disk_problem

SPEC = ReplicationSpec("t", 2, formed=True)
A, B, C = SPEC.members


def pods(*outdated: Member, spec: ReplicationSpec = SPEC, **more: RolloutPod) -> dict[Member, RolloutPod]:
    found = {member: RolloutPod(member, outdated=member in outdated) for member in spec.members}
    return {**found, **{state.member: state for state in more.values()}}


def next_step(view: ReplicationView, states: dict[Member, RolloutPod], spec: ReplicationSpec = SPEC) -> RolloutStep:
    return plan_rollout(ObservedGroup(spec, view), states, RolloutOptions(version=(9, 1)))


def test_switchover_targets_pinned_primary() -> None:
    assert next_step(formed().view(), pods(A), replace(SPEC, primary=2)) == SwitchPrimaries({0: C.ordinal})
    # A pinned primary still switches over while its own Pod is replaced.
    assert next_step(formed().view(), pods(A), replace(SPEC, primary=0)) == SwitchPrimaries({0: B.ordinal})


def test_switchover_avoids_replica_with_disk_problem() -> None:
    view = change(formed().view(), B, disk_problem="the last AOF write failed")
    assert next_step(view, pods(A)) == SwitchPrimaries({0: C.ordinal})
    both = change(view, C, disk_problem="the last RDB save failed")
    assert isinstance(next_step(both, pods(A)), Await)
    assert next_step(change(both, A, disk_problem="the last RDB save failed"), pods(A)) == SwitchPrimaries(
        {0: B.ordinal}
    )


def test_target_disk_problem_counts_only_if_primary_is_healthy() -> None:
    full = "the last AOF write failed"
    view = change(formed().view(), B, disk_problem=full)
    assert target_disk_problem(view, A, B) == full
    assert target_disk_problem(view, A, C) == ""
    assert target_disk_problem(change(view, A, disk_problem=full), A, B) == "", "the primary has the same problem"


@pytest.mark.parametrize(
    "state", [RolloutPod(B, exists=False), RolloutPod(B, terminating=True), RolloutPod(B, running=False)], ids=str
)
def test_rollout_waits_while_another_pod_is_unavailable(state: RolloutPod) -> None:
    assert isinstance(next_step(formed().view(), pods(A, C, b=state)), Await)


def test_rollout_waits_for_updated_replica_to_sync() -> None:
    view = change(formed().view(), B, link=None, role=Role.REPLICA)
    assert isinstance(next_step(view, pods(A, C)), Await)


def test_unreachable_outdated_replica_is_replaced() -> None:
    assert next_step(unreachable(formed().view(), B), pods(A, B)) == Replace((B,))


def test_rollout_waits_while_primary_is_unreachable() -> None:
    assert isinstance(next_step(unreachable(formed().view(), A), pods(A, B, C)), Await)


def test_replacing_only_copy_requires_persistence_or_consent() -> None:
    no_replicas = ReplicationSpec("t", 0, formed=True)
    view = formed(no_replicas).view()
    outdated = {A: RolloutPod(A, outdated=True)}
    assert isinstance(plan_rollout(ObservedGroup(no_replicas, view), outdated, RolloutOptions()), Refuse)
    assert plan_rollout(
        ObservedGroup(replace(no_replicas, persistent=True), view), outdated, RolloutOptions()
    ) == Replace((A,))
    assert plan_rollout(
        ObservedGroup(replace(no_replicas, persistent=True), change(view, A, rewriting_aof=True)),
        outdated,
        RolloutOptions(),
    ) == Await("s0-0 is still writing its AOF")
    assert plan_rollout(
        ObservedGroup(replace(no_replicas, accept_data_loss=True), view), outdated, RolloutOptions()
    ) == Replace((A,), loses_data=True)


def test_minor_version_downgrade_is_refused() -> None:
    refused = plan_rollout(ObservedGroup(SPEC, formed().view()), pods(A, B, C), RolloutOptions(version=(8, 1)))
    assert isinstance(refused, Refuse)
    assert "from Valkey 9.1.2 to 8.1" in refused.what


def test_preview_lists_pods_and_switchovers_in_order() -> None:
    view = formed().view()
    assert preview_rollout(ObservedGroup(SPEC, view), pods()) == ()
    assert preview_rollout(ObservedGroup(SPEC, view), pods(A, B, C)) == (
        "replace Pods: s0-2, then s0-1, then switch over from s0-0 to s0-1, then s0-0",
    )
    assert preview_rollout(ObservedGroup(replace(SPEC, primary=2), view), pods()) == ("switch over from s0-0 to s0-2",)
    assert preview_rollout(ObservedGroup(replace(SPEC, primary=0), view), pods(A)) == (
        "replace Pods: switch over from s0-0 to s0-1, then s0-0, then switch back to s0-0",
    )
    # The update creates the pinned member before it replaces any Pod.
    more = replace(SPEC, replicas=3, primary=3)
    assert preview_rollout(ObservedGroup(more, view), pods(A)) == (
        "replace Pods: switch over from s0-0 to s0-3, then s0-0",
    )
    no_replicas = ReplicationSpec("t", 0, formed=True, persistent=True)
    assert preview_rollout(
        ObservedGroup(no_replicas, formed(no_replicas).view()), {A: RolloutPod(A, outdated=True)}
    ) == ("replace Pods: s0-0",)
    loses = replace(no_replicas, persistent=False, accept_data_loss=True)
    assert preview_rollout(ObservedGroup(loses, formed(no_replicas).view()), {A: RolloutPod(A, outdated=True)}) == (
        "replace Pods: s0-0 (DATA LOSS: only copy of 3 keys)",
    )
    assert preview_rollout(ObservedGroup(SPEC, gone(view, C)), pods(c=RolloutPod(C, outdated=True, running=False))) == (
        "replace Pods that are not running: s0-2",
    )


@dataclass
class Rollout:
    """A replication group that matches its spec except that all Pods are outdated."""

    spec: ReplicationSpec
    world: World
    pods: dict[Member, RolloutPod]
    replaced: list[Member] = field(default_factory=list[Member])

    def reconcile(self) -> None:
        """Simulate a reconcile: apply the plan until it has no more steps."""
        for _ in range(20):
            next_plan = plan(replace(self.spec, primary=None), self.world.view())
            if not isinstance(next_plan, Steps) or not next_plan.actions:
                break
            for step in next_plan.actions:
                self.world.apply(step)
            self.world.settle()

    def take(self, step: RolloutStep) -> None:
        """Apply one rollout step and check that it is safe."""
        written = {entry for server in self.world.all for entry in server.writes}
        if isinstance(step, Replace):
            (member,) = step.members
            assert self.world.current[member].role is Role.REPLICA, "a primary is replaced before its switchover"
            self.replaced.append(member)
            self.pods[member] = RolloutPod(member)
            self.world.remove(member)
            self.world.recreate(member, Role.REPLICA)
        elif isinstance(step, SwitchPrimaries):
            (current,) = self.world.primaries
            target = Member(0, step.primaries[0])
            self.world.apply(Switchover(current.member, target, self.world.address(target)))
        self.world.settle()
        self.reconcile()
        (primary,) = self.world.primaries
        assert written == set(primary.writes), "no write may be lost"
        self.world.write(primary.member)
        self.world.settle()


@given(
    replicas=st.integers(1, 5), first=st.integers(0, 5), pinned=st.none() | st.integers(0, 5), stop=st.integers(0, 12)
)
@settings(max_examples=examples(quick=60, full=200))
def test_rollout_replaces_each_pod_once_without_data_loss(
    replicas: int, first: int, pinned: int | None, stop: int
) -> None:
    spec = ReplicationSpec("t", replicas, formed=True, primary=None if pinned is None else min(pinned, replicas))
    world = formed(replace(spec, primary=None))
    if 0 < first <= replicas:
        target = Member(0, first)
        world.apply(Switchover(A, target, world.address(target)))
        world.settle()
    rollout = Rollout(spec, world, {member: RolloutPod(member, outdated=True) for member in spec.members})
    rollout.reconcile()
    for number in range(40):
        if number == stop:
            # Simulate an interruption: a new run starts without state from the previous one.
            rollout = Rollout(spec, world, dict(rollout.pods), rollout.replaced)
        step = plan_rollout(ObservedGroup(spec, world.view()), rollout.pods, RolloutOptions(version=(9, 1)))
        if isinstance(step, Finished):
            break
        rollout.take(step)
    assert step == Finished()
    assert sorted(rollout.replaced) == list(spec.members)
