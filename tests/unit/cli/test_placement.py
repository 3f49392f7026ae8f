"""The advice of `valkeyctl status` on placement: which replicas to evict, and why a partition causes no failover."""

from dataclasses import replace
from itertools import product

import pytest

from tests.support.desired_states import group_state
from tests.unit.dataplane.replication.views import A, B, C, change, formed, name
from valkeyctl.cli.placement import eviction_commands, partition_advice, partition_warning, with_remedy
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.moves import MovePlanner
from valkeyctl.dataplane.placement.tolerance import Placement, fault_tolerance
from valkeyctl.dataplane.sentinel.model import sentinel
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.records.desired_state import ClusterSection, DesiredState, SentinelConfig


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
    assert " ".join(map(str, planner.plan())) == expected


def test_one_replica_repairs_any_three_shards_on_two_nodes() -> None:
    for shards, ordinals in product(product(("ab", "ba"), repeat=3), product((0, 1), repeat=3)):
        planner = MovePlanner(Placement(nodes_of(" ".join(shards))), dict(enumerate(ordinals)))
        (member,) = planner.plan()
        assert member.ordinal != ordinals[member.shard]


def test_status_prints_the_eviction() -> None:
    desired = DesiredState(shards=3, replicas=1, cluster=ClusterSection(layout={}, automatic_switchover=True))
    pods = [PodState(one, f"sessions-{one}", "Running", node, namespace="valkey") for one, node in DRAINED.items()]
    commands = eviction_commands(desired, pods, PRIMARIES.values(), {})
    assert "--raw /api/v1/namespaces/valkey/pods/sessions-s1-1/eviction" in with_remedy(AT_RISK, commands).message
    pinned = replace(desired, cluster=ClusterSection(layout={}))
    assert not eviction_commands(pinned, pods, PRIMARIES.values(), {}), "no switchover would follow"
    assert with_remedy(fault_tolerance(Placement(nodes_of("ab"))), []).message == ""


@pytest.mark.parametrize(
    ("nodes", "online", "lag_s", "named"),
    [
        pytest.param("abb", True, 20, "node b has all", id="one node is cut off"),
        pytest.param("acd", True, 20, "zone west has all", id="one zone is cut off"),
        pytest.param("abc", True, 20, "", id="a failover follows"),
        pytest.param("abb", True, 1, "", id="healthy"),
        pytest.param("abb", False, 20, "", id="full sync"),
    ],
)
def test_status_explains_why_a_primary_stays(nodes: str, lag_s: int, named: str, *, online: bool) -> None:
    listed = tuple(ListedReplica(name(member), online, 1, lag_s) for member in (B, C))
    view = change(formed().view(), A, replicas=listed)
    placement = Placement(nodes_of(nodes), {"a": "east", "b": "east", "c": "west", "d": "west"})
    advice = partition_advice(view, placement, uses_lease=True)
    assert [named in line for line in advice] == ([True] if named else [])


@pytest.mark.parametrize(
    ("members", "sentinels", "expected"),
    [
        ("a1 b1 c1", "", ""),
        ("a1 a2 a3", "", ""),
        ("a1 a1 a1", "", ""),
        ("a1", "", ""),
        ("a1 b1 b2", "", "if node a1 loses only the Pod network, the primary s0-0 is replaced only if no client"),
        ("a1 b1 b1", "", "is not replaced, because node b1 has all replicas"),
        ("a1 b1", "", "is not replaced, because its successor would have too few replicas"),
        ("a1 a1 b1", "", "if node a1 loses only the Pod network, the primary s0-0 is not replaced, because it still"),
        ("a1 a2 b1", "", "if zone a loses only the Pod network, the primary s0-0 is not replaced, because it still"),
        ("a1 b1 b2", "a1 b1 b2", "is not replaced, because zone b has all replicas"),
        ("a1 a2", "a1 a2 a2", "is not replaced, because node a2 has all replicas"),
        ("a1 b1 b2", "a1 b1 c1", ""),
        ("a1 a2", "a1 a2 a3", ""),
    ],
)
def test_status_warns_before_a_partition_without_a_failover(members: str, sentinels: str, expected: str) -> None:
    """The first member is the primary, and the letter of a node is its zone."""
    nodes = {Member(0, ordinal): node for ordinal, node in enumerate(members.split())}
    desired = group_state("owner", "sessions", "replica", len(nodes) - 1, automatic_failover_s=10)
    if sentinels:
        hosts = ("one:26379", "two:26379", "three:26379")
        config = SentinelConfig(name="sessions", set_name="sessions-sentinel", hosts=hosts, replicas=3, quorum=2)
        desired = group_state("owner", "sessions", "failover", len(nodes) - 1, sentinel=config)
        nodes |= {sentinel(ordinal): node for ordinal, node in enumerate(sentinels.split())}
    placement = Placement(nodes, {node: node[0] for node in nodes.values()})
    warnings = partition_warning(desired.as_group, Member(0, 0), placement)
    assert [expected in line for line in warnings] == ([True] if expected else [])
