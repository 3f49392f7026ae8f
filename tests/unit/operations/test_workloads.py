"""Tests of what an update does to workloads: restoring their sizes, and replacing the Pod of a Deployment."""

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.dataplane.cluster.scenarios import advance, finish
from tests.unit.dataplane.cluster.world import World
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import DEPLOYMENTS, PODS, SETS, Object, deployment, deployment_pod, store, workload
from tests.unit.operations.changes import change
from tests.unit.providers.instance import props
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import BlockedError, ChangeRefusedError
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.view import Absent, ClusterView
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.operations.check.immutable import refuse_workload_kind_change
from valkeyctl.operations.inputs.props import InstanceRef
from valkeyctl.operations.observe.live_instance import shard_sizes
from valkeyctl.operations.plan.rollout_model import Replace
from valkeyctl.operations.steps.pods.repair import drained_shards, restore_replica_counts, scale_down_drained_shards
from valkeyctl.operations.steps.rollout import evict
from valkeyctl.operations.steps.rollout.evict import Evictor

MEMBER = Member(0, 0)
POD, DEPLOYMENT = f"{PODS}/sessions-s0-0-5d9c-x7k2p", f"{DEPLOYMENTS}/sessions-s0-0"


def discovery_of(fake: FakeApi) -> MemberDiscovery:
    return MemberDiscovery(connect(fake.kubeconfig, None), "valkey", "sessions")


def remove_pod(fake: FakeApi, *, not_running: bool = False) -> bool:
    discovery = discovery_of(fake)
    (state,) = read_pod_states(discovery, [MEMBER])
    step = Replace((MEMBER,), not_running=not_running)
    evictor = Evictor(discovery.api, "valkey", "sessions", SILENT, Deadline.after(60))
    return evictor.remove(state, step, may_bypass=lambda _refusal: False)


def test_outdated_pod_is_replaced_by_its_deployment_once_the_budget_allows(fake: FakeApi) -> None:
    def controller(_old: Object, new: Object) -> str:
        if not new["spec"]["paused"]:
            fake.objects[POD]["metadata"]["deletionTimestamp"] = "2999-01-01T00:00:00Z"
        return ""

    store(fake, deployment(0, revision="r2"), deployment_pod(0))
    fake.admission, fake.budget = controller, lambda _path: "The disruption budget sessions needs 5 healthy pods"
    assert not remove_pod(fake)
    assert fake.objects[DEPLOYMENT]["spec"]["paused"]

    fake.budget = lambda _path: ""
    assert remove_pod(fake)
    assert not fake.objects[DEPLOYMENT]["spec"]["paused"]
    fake.stop_deleted_pods()
    assert POD in fake.objects, "an evicted Pod would be recreated from the old template"


def test_deployment_is_paused_again_if_its_controller_does_not_act(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(evict, "CONTROLLER_TIMEOUT_S", 0.0)
    store(fake, deployment(0, revision="r2"), deployment_pod(0))
    with pytest.raises(BlockedError, match="Deployment sessions-s0-0 did not replace Pod"):
        remove_pod(fake)
    assert fake.objects[DEPLOYMENT]["spec"]["paused"]


def test_crashing_pod_of_the_current_template_is_deleted(fake: FakeApi) -> None:
    store(fake, deployment(0), deployment_pod(0))
    assert remove_pod(fake, not_running=True)
    fake.stop_deleted_pods()
    assert POD not in fake.objects
    assert fake.objects[DEPLOYMENT]["spec"]["paused"]


def test_removed_replicas_are_stopped_but_a_leaving_shard_keeps_running(fake: FakeApi) -> None:
    store(fake, *(deployment(shard, ordinal) for shard in range(2) for ordinal in range(2)))
    discovery, ref = discovery_of(fake), InstanceRef("valkey", "sessions")
    assert shard_sizes(ref, discovery) == [2, 2]
    (step,) = restore_replica_counts(discovery, [MEMBER])
    assert "Deployment sessions-s0-1 to 0" in step.message
    assert shard_sizes(ref, discovery) == [1, 2]
    assert restore_replica_counts(discovery, [MEMBER]) == []
    assert len(restore_replica_counts(discovery, [MEMBER, Member(0, 1)])) == 1, "the scale-in can be reverted"
    assert shard_sizes(ref, discovery) == [2, 2]


def inputs(fake: FakeApi, kind: str) -> dict[str, Any]:
    return props(fake, objects=[{"apiVersion": "apps/v1", "kind": kind, "name": "sessions-s0"}])


@pytest.mark.parametrize(("before", "after"), [("StatefulSet", "Deployment"), ("Deployment", "StatefulSet")])
def test_workload_type_is_immutable(fake: FakeApi, before: str, after: str) -> None:
    refuse_workload_kind_change(change(inputs(fake, before), inputs(fake, before)))
    with pytest.raises(ChangeRefusedError, match=f"`workloadType` from {before} to {after}"):
        refuse_workload_kind_change(change(inputs(fake, before), inputs(fake, after)))


def test_workload_type_is_immutable_after_a_lost_state_but_not_after_a_destroy(fake: FakeApi) -> None:
    store(fake, deployment(0))
    with pytest.raises(ChangeRefusedError, match="from Deployment to StatefulSet"):
        refuse_workload_kind_change(change({}, inputs(fake, "StatefulSet")))
    fake.objects[DEPLOYMENT]["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
    refuse_workload_kind_change(change({}, inputs(fake, "StatefulSet")))


MEMBERS = [Member(shard, ordinal) for shard in range(3) for ordinal in range(2)]


def test_only_scaled_down_statefulsets_are_restored(fake: FakeApi) -> None:
    for shard, replicas in enumerate((2, 0, 1, 1)):  # the last shard is being removed
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard, replicas=replicas))
    discovery = MemberDiscovery(connect(fake.kubeconfig, None), "valkey", "sessions")
    restored = restore_replica_counts(discovery, MEMBERS)
    assert [step.shards for step in restored] == [{1}, {2}]
    assert [step.message for step in restored] == [
        "scaled StatefulSet sessions-s1 from 0 back to 2 Pods",
        "scaled StatefulSet sessions-s2 from 1 back to 2 Pods",
    ]
    assert [fake.objects[f"{SETS}/sessions-s{shard}"]["spec"]["replicas"] for shard in range(4)] == [2, 2, 2, 1]
    request_count = len(fake.seen)
    assert restore_replica_counts(discovery, MEMBERS) == []
    assert {method for method, _ in fake.seen[request_count:]} == {"GET"}


def test_drained_shard_is_scaled_to_zero(fake: FakeApi) -> None:
    for shard in range(3):
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard))
    discovery = MemberDiscovery(connect(fake.kubeconfig, None), "valkey", "sessions")
    world = World(ClusterSpec("t", 3, 1, planned_layout(3)))
    finish(world)
    world.change_spec(ClusterSpec("t", 2, 1, planned_layout(2, planned_layout(3)), formed=True))
    completed: list[CompletedStep] = []
    while not completed:
        next_plan = plan(world.spec, world.view())
        assert isinstance(next_plan, Steps)
        advance(world, next_plan)
        world.settle()
        completed = scale_down_drained_shards(discovery, ClusterState(world.spec, world.view()))
    assert not any(world.at(member).slots or world.at(member).known for member in world.spec.leaving)
    assert [step.shards for step in completed] == [{2}]
    assert [fake.objects[f"{SETS}/sessions-s{shard}"]["spec"]["replicas"] for shard in range(3)] == [2, 2, 0]
    assert scale_down_drained_shards(discovery, ClusterState(world.spec, world.view())) == []


def test_shard_counts_as_drained_despite_unscheduled_pod() -> None:
    world = World(ClusterSpec("t", 4, 2, planned_layout(4)))
    finish(world)
    world.change_spec(ClusterSpec("t", 3, 2, planned_layout(3, planned_layout(4)), formed=True))
    leaving = world.spec.leaving
    world.remove(Member(3, 2))
    world.remove(Member(0, 2))
    world.spec = replace(world.spec, leaving=leaving)
    assert drained_shards(ClusterState(world.spec, world.view())) == ()
    for _ in range(20):
        next_plan = plan(world.spec, world.view())
        assert isinstance(next_plan, Steps)
        advance(world, next_plan)
        world.settle()
    assert drained_shards(ClusterState(world.spec, world.view())) == (3,)
    assert drained_shards(ClusterState(world.spec, world.view(for_s=1.0))) == (), "a briefly absent Pod may return"
    all_absent = ClusterView({member: Absent(member, 60.0) for member in (*world.spec.members, *leaving)})
    assert drained_shards(ClusterState(world.spec, all_absent)) == (), "no node confirms that the shard is empty"


def test_replacement_of_a_crashed_pod_does_not_call_it_running(fake: FakeApi) -> None:
    store(fake, deployment(0), deployment_pod(0))
    (state,) = read_pod_states(discovery_of(fake), [MEMBER])
    line = evict.describe_replacement(replace(state, phase="Running", reason=""), Replace((MEMBER,), not_running=True))
    assert line == "s0-0: replaced Pod that was not running (its container was down)"
