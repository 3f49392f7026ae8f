"""Which replicas move to an empty Kubernetes node, and what prevents that."""

from dataclasses import dataclass, replace
from itertools import product
from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.kube.pod_builders import SETS, pod, store, workload
from tests.unit.operations.node_pool import NODES, SPREAD, put_node
from valkeyctl.dataplane.cluster.slots.layout import describe_layout, planned_layout
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.moves import Move, MovePlanner
from valkeyctl.dataplane.placement.tolerance import Placement, fault_tolerance, with_remedy
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.labels import MOVE_TRIED, WorkloadKind
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.kube.pods.volumes import claims_path
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.move.nodes import REQUIRED
from valkeyctl.operations.move.plan import find_vacancy
from valkeyctl.operations.props import AssignmentInputs, parse_inputs
from valkeyctl.operations.updater import Observation

TAINT = {"key": "pool", "value": "db", "effect": "NoSchedule"}
VOLUMES = "/api/v1/persistentvolumes"


def nodes_of(shards: str) -> dict[Member, str]:
    """Parse one word per shard, with one letter for the node of each member."""
    return {
        Member(shard, ordinal): node for shard, word in enumerate(shards.split()) for ordinal, node in enumerate(word)
    }


DRAINED = nodes_of("ba ab ab")
AT_RISK = fault_tolerance(Placement(DRAINED), [Member(shard, 0) for shard in range(3)])
PRIMARIES = {f"s{shard}": f"sessions-s{shard}-0" for shard in range(3)}


@pytest.mark.parametrize(
    ("shards", "zones", "min_replicas", "expected"),
    [
        ("ba ab ab", "", 0, "s1-1"),
        ("ba ab ab", "xyz", 0, "s1-1"),
        ("ba ab ab", "xyy", 0, ""),
        ("ab ba aa", "", 0, "s2-1"),
        ("aba bab abb", "", 0, "s1-2"),
        ("ab ab ba ba", "", 0, ""),
        ("ab ab ab ba ba ba", "", 0, "s0-1 s1-1"),
        ("aa aa aa", "", 0, ""),
        ("aa", "", 0, "s0-1"),
        ("aba", "", 1, "s0-2"),
        ("aba", "", 2, ""),
    ],
)
def test_replicas_move_only_if_that_restores_the_tolerance(
    shards: str, zones: str, min_replicas: int, expected: str
) -> None:
    placement = Placement(nodes_of(shards), dict(zip("abc", zones, strict=False)))
    planner = MovePlanner(placement, {member.shard: 0 for member in placement.nodes}, min_replicas=min_replicas)
    assert not planner.is_tolerant()
    move = planner.plan(dict.fromkeys(planner.candidates(), ("c",)))
    assert " ".join(map(str, move.members if move else ())) == expected


def test_one_replica_repairs_any_three_shards_on_two_nodes() -> None:
    for shards, ordinals in product(product(("ab", "ba"), repeat=3), product((0, 1), repeat=3)):
        planner = MovePlanner(Placement(nodes_of(" ".join(shards))), dict(enumerate(ordinals)))
        move = planner.plan(dict.fromkeys(planner.candidates(), ("c",)))
        assert move
        (member,) = move.members
        assert member.ordinal != ordinals[member.shard]


def test_status_names_the_remedy() -> None:
    assert "pulumi up" in with_remedy(AT_RISK).message
    assert with_remedy(fault_tolerance(Placement(nodes_of("ab")))).message == ""


def inputs(**changes: Any) -> AssignmentInputs:
    shape = {"shards": 3, "replicas": 1, "layout": describe_layout(planned_layout(3)), "automatic_switchover": True}
    rollout = {"workload_revision": "r1", "extra_copy": "Preferred"}
    return parse_inputs({"namespace": "valkey", "instance": "sessions", **shape, **rollout, **changes})


@dataclass
class World:
    """A cluster on the nodes a and b, beside the empty node c. `applied` is the spec of its last update."""

    fake: FakeApi
    api: Api
    desired: AssignmentInputs
    applied: AssignmentInputs | None = None
    up_to_date: bool = True

    def place(self, nodes: dict[Member, str], **spec: Any) -> None:
        for member, node in nodes.items():
            manifest = pod(member.shard, member.ordinal)
            manifest["spec"] |= {**SPREAD, "nodeName": node, **spec}
            store(self.fake, manifest)
            self.fake.put(f"{SETS}/sessions-s{member.shard}", workload(member.shard))

    def plan(self, **first_pod: Any) -> Move | None:
        discovery = MemberDiscovery(self.api, "valkey", "sessions")
        first, *others = read_pod_states(discovery, self.desired.members)
        status = InstanceStatus("Ready", finished=True, desired=(self.applied or self.desired).published(formed=False))
        vacancy = find_vacancy(self.desired, discovery, status, [replace(first, **first_pod), *others])
        observed = Observation(self.up_to_date, outputs={"primaries": PRIMARIES}, tolerance=(AT_RISK,))
        return vacancy.plan(observed) if vacancy else None


@pytest.fixture
def world(fake: FakeApi, api: Api) -> World:
    world = World(fake, api, inputs())
    world.place(DRAINED)
    for name in "abc":
        put_node(fake, name)
    assert world.plan() == Move((Member(1, 1),), ("c",))
    return world


def named(operator: str, *values: str) -> Object:
    return {"nodeSelectorTerms": [{"matchExpressions": [{"key": "name", "operator": operator, "values": values}]}]}


@pytest.mark.parametrize("name", ["a", "c"])
@pytest.mark.parametrize("node", [{"unschedulable": True}, {"ready": False}, {"taints": [TAINT]}])
def test_nothing_moves_while_a_node_is_unavailable(world: World, name: str, node: Object) -> None:
    put_node(world.fake, name, **node)
    assert world.plan() is None


@pytest.mark.parametrize(
    ("spec", "moves"),
    [
        ({}, True),
        ({"tolerations": [{"operator": "Exists"}]}, True),
        ({"tolerations": [{**TAINT, "value": "web"}]}, False),
        ({"affinity": {"nodeAffinity": {REQUIRED: named("Exists")}}}, True),
        ({"affinity": {"nodeAffinity": {REQUIRED: named("NotIn", "c")}}}, False),
        ({"affinity": {"podAffinity": {REQUIRED: [{}]}}}, False),
        ({"topologySpreadConstraints": []}, False),
    ],
)
def test_scheduling_rules_apply(world: World, spec: Object, *, moves: bool) -> None:
    put_node(world.fake, "c", taints=[TAINT])
    world.place(DRAINED, **{"tolerations": [TAINT], **spec})
    assert bool(world.plan()) is moves


def test_volume_must_be_known_to_follow(world: World) -> None:
    for member, node in DRAINED.items():
        world.fake.put(f"{claims_path('valkey')}/data-sessions-{member}", {"spec": {"volumeName": str(member)}})
        world.fake.put(f"{VOLUMES}/{member}", {"spec": {"nodeAffinity": {"required": named("In", node)}}})
    assert world.plan(has_claim=True) is None
    world.fake.put(f"{VOLUMES}/s2-1", {"spec": {}})
    assert world.plan(has_claim=True) == Move((Member(2, 1),), ("c",))
    world.fake.fault = lambda _, path: 403 if VOLUMES in path else None
    assert world.plan(has_claim=True) is None


def test_nothing_moves_without_access_to_nodes(world: World) -> None:
    world.fake.fault = lambda _, path: 403 if NODES in path else None
    assert world.plan() is None


@pytest.mark.parametrize(
    "change",
    [
        {"ready": False},
        {"terminating": True},
        {"revision": "r0"},
        {"move": MOVE_TRIED},
        {"workload_kind": WorkloadKind.DEPLOYMENT},
    ],
)
def test_one_pod_prevents_the_move(world: World, change: Object) -> None:
    assert world.plan(**change) is None


def test_repairs_and_spec_changes_go_first(world: World) -> None:
    assert replace(world, up_to_date=False).plan() is None
    assert replace(world, applied=inputs(replicas=2)).plan() is None


@pytest.mark.parametrize("change", [{"automatic_switchover": False}, {"primary_ordinals": {"1": 0, "2": 0}}])
def test_nothing_moves_if_the_primaries_could_not_follow(world: World, change: Object) -> None:
    assert replace(world, desired=inputs(**change)).plan() is None


def test_nothing_moves_if_a_switchover_suffices(world: World) -> None:
    put_node(world.fake, "d")
    world.place(nodes_of("ba ab ad"))
    assert world.plan() is None
