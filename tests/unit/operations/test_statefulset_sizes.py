"""Tests of restoring StatefulSet replica counts and of scaling drained shards to zero."""

from dataclasses import replace

from tests.unit.dataplane.cluster.test_properties import advance, finish
from tests.unit.dataplane.cluster.world import World
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import SETS, workload
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.view import Absent, View
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.operations.pods.repair import drained_shards, restore_replica_counts, scale_down_drained_shards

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
    world = World(Spec("t", 3, 1, planned_layout(3)))
    finish(world)
    world.change_spec(Spec("t", 2, 1, planned_layout(2, planned_layout(3)), formed=True))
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
    world = World(Spec("t", 4, 2, planned_layout(4)))
    finish(world)
    world.change_spec(Spec("t", 3, 2, planned_layout(3, planned_layout(4)), formed=True))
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
    all_absent = View({member: Absent(member, 60.0) for member in (*world.spec.members, *leaving)})
    assert drained_shards(ClusterState(world.spec, all_absent)) == (), "no node confirms that the shard is empty"
