"""Tests of rollouts that change volumes: the planner and the claim template, against the StatefulSet controller."""

from dataclasses import replace

import pytest

from tests.support.budget import variants
from tests.unit.dataplane.replication.views import change, formed, unreachable
from tests.unit.operations.group_rollout import SPEC, A, B, C, next_step
from tests.unit.operations.rollout_world import simulate_rollout, spec_of
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.pods.state import PodState, VolumeChange
from valkeyctl.kube.records.storage import NO_STORAGE, Storage
from valkeyctl.operations.observe.volumes import wanted_template
from valkeyctl.operations.plan.rollout_model import Await, Finished, Refuse, Replace, rollout_pods

STORAGE = Storage("1Gi")


def pod(member: Member, volume_change: VolumeChange | None = None) -> PodState:
    has_claim = volume_change is not VolumeChange.ADD
    return PodState(
        member, str(member), "Running", server_running=True, has_claim=has_claim, volume_change=volume_change
    )


@pytest.mark.parametrize("parallel", [1, 3])
@pytest.mark.parametrize("replicas", variants([1, 2, 5], quick=[1, 2]))
def test_every_pod_is_replaced_once_and_the_controller_can_recreate_it(replicas: int, parallel: int) -> None:
    rollout = simulate_rollout(spec_of(3, replicas), parallel=parallel)
    for _ in range(200):
        pods = {m: pod(m, None if m in rollout.replaced else VolumeChange.ADD) for m in rollout.spec.members}
        rollout.pods = dict(rollout_pods(list(pods.values())))
        if isinstance(step := rollout.next(), Finished):
            break
        for member in step.members if isinstance(step, Replace) else ():
            shard = [state for state in pods.values() if state.member.shard == member.shard]
            assert all(state.has_claim for state in shard if state.member < member), "the controller would be stuck"
            assert wanted_template(shard, STORAGE, pods[member]) == STORAGE
        rollout.take(step)
    assert sorted(rollout.replaced) == list(rollout.spec.members)


def test_claim_template_is_withheld_while_it_would_block_the_controller() -> None:
    first, second = pod(A, VolumeChange.ADD), pod(B, VolumeChange.ADD)
    assert wanted_template([first, second], STORAGE, None) is None
    assert wanted_template([first, PodState(B, "b", "Absent")], STORAGE, None) == NO_STORAGE
    assert wanted_template([first, second], STORAGE, second) == NO_STORAGE
    assert wanted_template([PodState(A, "a", "Absent"), second], STORAGE, None) is None


def test_pod_that_would_return_without_a_volume_is_not_replaced_while_it_starts() -> None:
    states = [
        pod(A, VolumeChange.ADD),
        pod(B, VolumeChange.ADD),
        replace(pod(C, VolumeChange.ADD), server_running=False),
    ]
    assert isinstance(next_step(unreachable(formed().view(), C), dict(rollout_pods(states))), Await)


def test_stopped_members_keep_their_volumes_while_no_primary_has_the_data() -> None:
    view = unreachable(unreachable(unreachable(formed().view(), A), B), C)

    def stopped(volume_change: VolumeChange) -> list[PodState]:
        return [replace(pod(member, volume_change), server_running=False) for member in (A, B, C)]

    assert isinstance(next_step(view, dict(rollout_pods(stopped(VolumeChange.REPLACE)))), Await)
    unbound = dict(rollout_pods(stopped(VolumeChange.REPLACE_UNBOUND)))
    assert next_step(view, unbound) == Replace((A, B, C), not_running=True)


@pytest.mark.parametrize("problem", [{"rewriting_aof": True}, {"disk_problem": "the last AOF write failed"}])
def test_next_volume_is_kept_until_the_new_one_has_the_data(problem: dict[str, object]) -> None:
    pods = dict(rollout_pods([pod(A, VolumeChange.REPLACE), pod(B, VolumeChange.REPLACE), pod(C)]))
    assert isinstance(next_step(change(formed().view(), C, **problem), pods), Await)
    assert next_step(formed().view(), pods) == Replace((B,))


def test_volume_of_the_only_copy_is_not_replaced() -> None:
    spec = replace(SPEC, replicas=0, persistent=True)
    assert isinstance(next_step(formed(spec).view(), dict(rollout_pods([pod(A, VolumeChange.REPLACE)])), spec), Refuse)


def on_deleted_claim(member: Member) -> PodState:
    return replace(pod(member, VolumeChange.REPLACE), scheduled=True, volume_terminating=True)


@pytest.mark.parametrize("replicas", [1, 2])
def test_rollout_completes_when_all_claims_are_deleted(replicas: int) -> None:
    rollout = simulate_rollout(spec_of(2, replicas, persistent=True))
    rollout.pods = {member: on_deleted_claim(member) for member in rollout.spec.members}
    rollout.run()
    assert sorted(rollout.replaced) == list(rollout.spec.members)


def test_pod_that_keeps_the_only_volume_alive_is_never_stopped() -> None:
    spec = replace(SPEC, replicas=0, persistent=True, accept_data_loss=True)
    view = formed(spec).view()
    assert isinstance(next_step(view, {A: on_deleted_claim(A)}, spec), Refuse)
    crashed = replace(on_deleted_claim(A), outdated=True, server_running=False)
    assert isinstance(next_step(unreachable(view, A), {A: crashed}, spec), Await)
