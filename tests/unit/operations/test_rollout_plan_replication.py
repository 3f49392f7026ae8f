"""What the roll of one dataset does next: each rule in one view, and whole rolls that are stopped and planned anew."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.dataplane.replication.test_plan_rules import change, formed, gone, unreachable
from tests.unit.dataplane.replication.world import World
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.plan import Switchover, plan
from valkeyctl.dataplane.view import Role
from valkeyctl.operations.rollout_plan import (
    Await,
    Finished,
    ObservedGroup,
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
from valkeyctl.operations.topology.replication import target_disk_problem

SPEC = ReplicationSpec("t", 2, formed=True)
A, B, C = SPEC.members


def pods(*outdated: Member, spec: ReplicationSpec = SPEC, **more: RolloutPod) -> dict[Member, RolloutPod]:
    found = {member: RolloutPod(member, outdated=member in outdated) for member in spec.members}
    return {**found, **{state.member: state for state in more.values()}}


def decide(view: ReplicationView, states: dict[Member, RolloutPod], spec: ReplicationSpec = SPEC) -> RolloutStep:
    return plan_rollout(ObservedGroup(spec, view), states, RolloutOptions(version=(9, 1)))


def test_where_nothing_is_outdated_it_is_finished() -> None:
    assert decide(formed().view(), pods()) == Finished()


def test_the_replicas_go_first_from_the_highest_ordinal_down() -> None:
    assert decide(formed().view(), pods(A, B, C)) == Replace((C,))
    assert decide(formed().view(), pods(A, B)) == Replace((B,))


def test_then_the_role_moves_and_the_former_primary_goes_last() -> None:
    world = formed()
    assert decide(world.view(), pods(A)) == SwitchPrimaries({0: B.ordinal})
    world.apply(Switchover(A, B, world.address(B)))
    world.settle()
    world.current[C].upstream = B
    world.settle()
    assert decide(world.view(), pods(A)) == Replace((A,))


def test_the_role_goes_to_who_is_to_have_it_in_the_end() -> None:
    assert decide(formed().view(), pods(A), replace(SPEC, primary=2)) == SwitchPrimaries({0: C.ordinal})
    # Who has it, and is to have it, gives it away for as long as it is replaced.
    assert decide(formed().view(), pods(A), replace(SPEC, primary=0)) == SwitchPrimaries({0: B.ordinal})


def test_the_role_does_not_go_to_who_would_refuse_writes() -> None:
    view = change(formed().view(), B, disk_problem="the last AOF write failed")
    assert decide(view, pods(A)) == SwitchPrimaries({0: C.ordinal})
    both = change(view, C, disk_problem="the last RDB save failed")
    assert isinstance(decide(both, pods(A)), Await)
    assert decide(change(both, A, disk_problem="the last RDB save failed"), pods(A)) == SwitchPrimaries({0: B.ordinal})


def test_whose_disk_keeps_a_role_from_moving_where_it_is_wished_for() -> None:
    full = "the last AOF write failed"
    view = change(formed().view(), B, disk_problem=full)
    assert target_disk_problem(view, A, B) == full
    assert target_disk_problem(view, A, C) == ""
    assert target_disk_problem(change(view, A, disk_problem=full), A, B) == "", "it is no worse than now"


def test_what_does_not_run_goes_at_once() -> None:
    broken = RolloutPod(A, outdated=True, running=False)
    assert decide(gone(formed().view(), A), pods(B, a=broken)) == Replace((A,), not_running=True)


@pytest.mark.parametrize(
    "state", [RolloutPod(B, exists=False), RolloutPod(B, terminating=True), RolloutPod(B, running=False)], ids=str
)
def test_nobody_goes_while_another_is_away(state: RolloutPod) -> None:
    assert isinstance(decide(formed().view(), pods(A, C, b=state)), Await)


def test_nobody_goes_while_a_replica_of_the_newest_template_is_not_in_sync() -> None:
    view = change(formed().view(), B, link=None, role=Role.REPLICA)
    assert isinstance(decide(view, pods(A, C)), Await)


def test_an_outdated_replica_that_does_not_answer_is_replaced() -> None:
    assert decide(unreachable(formed().view(), B), pods(A, B)) == Replace((B,))


def test_nobody_goes_while_the_primary_does_not_answer() -> None:
    assert isinstance(decide(unreachable(formed().view(), A), pods(A, B, C)), Await)


def test_the_only_copy_is_kept() -> None:
    alone = ReplicationSpec("t", 0, formed=True)
    view = formed(alone).view()
    outdated = {A: RolloutPod(A, outdated=True)}
    assert isinstance(plan_rollout(ObservedGroup(alone, view), outdated, RolloutOptions()), Refuse)
    assert plan_rollout(ObservedGroup(replace(alone, persistent=True), view), outdated, RolloutOptions()) == Replace(
        (A,)
    )
    assert plan_rollout(
        ObservedGroup(replace(alone, persistent=True), change(view, A, rewriting_aof=True)), outdated, RolloutOptions()
    ) == Await("s0-0 is still writing its AOF")
    assert plan_rollout(
        ObservedGroup(replace(alone, accept_data_loss=True), view), outdated, RolloutOptions()
    ) == Replace((A,), loses_data=True)


def test_an_older_line_is_refused() -> None:
    refused = plan_rollout(ObservedGroup(SPEC, formed().view()), pods(A, B, C), RolloutOptions(version=(8, 1)))
    assert isinstance(refused, Refuse)
    assert "from Valkey 9.1.2 to 8.1" in refused.what


def test_who_would_not_come_up_again_is_named() -> None:
    new = RolloutPod(C, running=False)
    told = restart_warning(ObservedGroup(SPEC, gone(formed().view(), C)), pods(A, B, c=new))
    assert told.endswith(": s0-0 (primary), s0-1")
    assert restart_warning(ObservedGroup(SPEC, formed().view()), pods(A, B)) == ""


def test_a_preview_says_what_will_be_done_in_its_order() -> None:
    view = formed().view()
    assert preview_rollout(ObservedGroup(SPEC, view), pods()) == ()
    assert preview_rollout(ObservedGroup(SPEC, view), pods(A, B, C)) == (
        "replace Pods: s0-2, then s0-1, then switch over from s0-0 to s0-1, then s0-0",
    )
    assert preview_rollout(ObservedGroup(replace(SPEC, primary=2), view), pods()) == ("switch over from s0-0 to s0-2",)
    assert preview_rollout(ObservedGroup(replace(SPEC, primary=0), view), pods(A)) == (
        "replace Pods: switch over from s0-0 to s0-1, then s0-0, then switch back to s0-0",
    )
    # The same `up` makes the member that is to have the role, before it replaces any.
    more = replace(SPEC, replicas=3, primary=3)
    assert preview_rollout(ObservedGroup(more, view), pods(A)) == (
        "replace Pods: switch over from s0-0 to s0-3, then s0-0",
    )
    alone = ReplicationSpec("t", 0, formed=True, persistent=True)
    assert preview_rollout(ObservedGroup(alone, formed(alone).view()), {A: RolloutPod(A, outdated=True)}) == (
        "replace Pods: s0-0",
    )
    loses = replace(alone, persistent=False, accept_data_loss=True)
    assert preview_rollout(ObservedGroup(loses, formed(alone).view()), {A: RolloutPod(A, outdated=True)}) == (
        "replace Pods: s0-0 (DATA LOSS: only copy of 3 keys)",
    )
    assert preview_rollout(ObservedGroup(SPEC, gone(view, C)), pods(c=RolloutPod(C, outdated=True, running=False))) == (
        "replace Pods that are not running: s0-2",
    )


# --- whole rolls ------------------------------------------------------------------------------------------------------


@dataclass
class Scene:
    """A dataset all of whose Pods are of a former template, at its goal otherwise."""

    spec: ReplicationSpec
    world: World
    pods: dict[Member, RolloutPod]
    replaced: list[Member] = field(default_factory=list[Member])

    def heal(self) -> None:
        """What the data plane's converge does: until its plan has nothing more to do."""
        for _ in range(20):
            what = plan(replace(self.spec, primary=None), self.world.view())
            if not isinstance(what, Steps) or not what.actions:
                break
            for step in what.actions:
                self.world.apply(step)
            self.world.settle()

    def take(self, step: RolloutStep) -> None:
        """Carry a step out, as Kubernetes and the servers would, and judge it."""
        written = {entry for server in self.world.all for entry in server.writes}
        if isinstance(step, Replace):
            (member,) = step.members
            assert self.world.current[member].role is Role.REPLICA, "a primary is replaced before it handed over"
            self.replaced.append(member)
            self.pods[member] = RolloutPod(member)
            self.world.remove(member)
            self.world.recreate(member, Role.REPLICA)
        elif isinstance(step, SwitchPrimaries):
            (now,) = self.world.primaries
            target = Member(0, step.primaries[0])
            self.world.apply(Switchover(now.member, target, self.world.address(target)))
        self.world.settle()
        self.heal()
        (primary,) = self.world.primaries
        assert written == set(primary.writes), "what was written is there"
        self.world.write(primary.member)
        self.world.settle()


@given(replicas=st.integers(1, 5), first=st.integers(0, 5), wish=st.none() | st.integers(0, 5), stop=st.integers(0, 12))
@settings(max_examples=60)
def test_a_roll_ends_with_every_pod_new_once_and_nothing_lost(
    replicas: int, first: int, wish: int | None, stop: int
) -> None:
    spec = ReplicationSpec("t", replicas, formed=True, primary=None if wish is None else min(wish, replicas))
    world = formed(replace(spec, primary=None))
    if 0 < first <= replicas:
        heir = Member(0, first)
        world.apply(Switchover(A, heir, world.address(heir)))
        world.settle()
    scene = Scene(spec, world, {member: RolloutPod(member, outdated=True) for member in spec.members})
    scene.heal()
    for number in range(40):
        if number == stop:
            # Begun anew by another run, which knows nothing of the one before.
            scene = Scene(spec, world, dict(scene.pods), scene.replaced)
        step = plan_rollout(ObservedGroup(spec, world.view()), scene.pods, RolloutOptions(version=(9, 1)))
        if isinstance(step, Finished):
            break
        scene.take(step)
    assert sorted(scene.replaced) == list(spec.members)
