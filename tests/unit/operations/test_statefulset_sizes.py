"""How many Pods StatefulSets ask for: all that are declared again, and none where a shard has left."""

from dataclasses import replace

from tests.unit.dataplane.cluster.test_properties import advance, finish
from tests.unit.dataplane.cluster.world import World
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import SETS, workload
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.slots import planned_layout
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.dataplane.view import Absent, View
from valkeyctl.kube.client import connect
from valkeyctl.kube.discovery import MemberDiscovery
from valkeyctl.operations.pod_wait import drained_shards, restore_replica_counts, scale_down_drained_shards

MEMBERS = [Member(shard, ordinal) for shard in range(3) for ordinal in range(2)]


def test_only_what_asks_for_fewer_is_written(fake: FakeApi) -> None:
    for shard, replicas in enumerate((2, 0, 1, 1)):  # the last of them is leaving
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard, replicas=replicas))
    directory = MemberDiscovery(connect(fake.kubeconfig, None), "valkey", "sessions")
    restored = restore_replica_counts(directory, MEMBERS)
    assert [step.shards for step in restored] == [{1}, {2}]
    assert [step.message for step in restored] == [
        "scaled StatefulSet sessions-s1 from 0 back to 2 Pods",
        "scaled StatefulSet sessions-s2 from 1 back to 2 Pods",
    ]
    assert [fake.objects[f"{SETS}/sessions-s{shard}"]["spec"]["replicas"] for shard in range(4)] == [2, 2, 2, 1]
    asked = len(fake.seen)
    assert restore_replica_counts(directory, MEMBERS) == []
    assert {method for method, _ in fake.seen[asked:]} == {"GET"}


def test_a_shard_makes_room_once_it_has_left(fake: FakeApi) -> None:
    for shard in range(3):
        fake.put(f"{SETS}/sessions-s{shard}", workload(shard))
    directory = MemberDiscovery(connect(fake.kubeconfig, None), "valkey", "sessions")
    world = World(Spec("t", 3, 1, planned_layout(3)))
    finish(world)
    world.change_spec(Spec("t", 2, 1, planned_layout(2, planned_layout(3)), formed=True))
    told: list[CompletedStep] = []
    while not told:
        what = plan(world.spec, world.view())
        assert isinstance(what, Steps)
        advance(world, what)
        world.settle()
        told = scale_down_drained_shards(directory, ClusterState(world.spec, world.view()))
    assert not any(world.at(member).slots or world.at(member).known for member in world.spec.leaving)
    assert [step.shards for step in told] == [{2}]
    assert [fake.objects[f"{SETS}/sessions-s{shard}"]["spec"]["replicas"] for shard in range(3)] == [2, 2, 0]
    assert scale_down_drained_shards(directory, ClusterState(world.spec, world.view())) == []


def test_a_shard_has_left_though_one_of_its_pods_never_found_a_place() -> None:
    world = World(Spec("t", 4, 2, planned_layout(4)))
    finish(world)
    world.change_spec(Spec("t", 3, 2, planned_layout(3, planned_layout(4)), formed=True))
    leaving = world.spec.leaving
    world.remove(Member(3, 2))
    world.remove(Member(0, 2))
    world.spec = replace(world.spec, leaving=leaving)
    assert drained_shards(ClusterState(world.spec, world.view())) == ()
    for _ in range(20):
        what = plan(world.spec, world.view())
        assert isinstance(what, Steps)
        advance(world, what)
        world.settle()
    assert drained_shards(ClusterState(world.spec, world.view())) == (3,)
    assert drained_shards(ClusterState(world.spec, world.view(for_s=1.0))) == (), "it may be about to answer"
    nobody = View({member: Absent(member, 60.0) for member in (*world.spec.members, *leaving)})
    assert drained_shards(ClusterState(world.spec, nobody)) == (), "nobody tells that it owns nothing"
