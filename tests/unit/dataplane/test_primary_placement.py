"""Tests of spreading primaries across zones and Kubernetes nodes, including a comparison with brute force."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.budget import examples
from tests.unit.dataplane.cluster.views import absent, change, formed
from tests.unit.operations.rollout_world import spec_of
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.steps import ClusterSwitchover
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.primaries import majority_switchovers, with_spread_primaries
from valkeyctl.dataplane.placement.spread import ShardRoles, spread
from valkeyctl.dataplane.placement.tolerance import Placement, fault_tolerance, tolerance_warning
from valkeyctl.dataplane.reconcile.plan import Done, Steps
from valkeyctl.dataplane.sentinel.model import sentinel
from valkeyctl.dataplane.view import ReplicaLink

Table = dict[int, list[str]]


def placement_of(table: Table, zones: Mapping[str, str] | None = None) -> Placement:
    """Build a placement from node names per shard ("" is unscheduled). The default zone of node "a1" is "A"."""
    nodes = {Member(shard, o): node for shard, entries in table.items() for o, node in enumerate(entries) if node}
    return Placement(nodes, {node: node[0].upper() for node in nodes.values()} if zones is None else zones)


def all_eligible(table: Table, primaries: Mapping[int, int], **more: object) -> ShardRoles:
    eligible = {shard: range(len(entries)) for shard, entries in table.items()}
    return replace(ShardRoles(primaries, eligible), **more)  # type: ignore[arg-type]


def test_nodes_can_take_priority_over_zones() -> None:
    # Node a is alone in its zone. Two primaries per zone would put two on that node.
    table = {0: ["a", "b"], 1: ["a", "c"], 2: ["a", "d"], 3: ["a", "e"]}
    placement = placement_of(table, {"a": "x", **dict.fromkeys("bcde", "y")})
    roles = all_eligible(table, dict.fromkeys(table, 0))
    assert sorted(spread(roles, placement).values()) == [0, 0, 1, 1]
    assert sorted(spread(replace(roles, nodes_first=True), placement).values()) == [0, 1, 1, 1]


@st.composite
def clusters(draw: st.DrawFn) -> tuple[ShardRoles, Placement]:
    shards, members = draw(st.integers(1, 5)), draw(st.integers(1, 3))
    names = [f"n{number}" for number in range(draw(st.integers(1, 5)))]
    zones = {name: draw(st.sampled_from(["x", "y", "z", ""])) for name in names}
    nodes = {
        Member(shard, ordinal): draw(st.sampled_from([*names, ""]))
        for shard in range(shards)
        for ordinal in range(members)
    }
    ordinal = st.integers(0, members - 1)
    roles = ShardRoles(
        primaries={shard: draw(ordinal) for shard in range(shards)},
        eligible={shard: draw(st.sets(ordinal)) for shard in range(shards)},
        pinned=draw(st.dictionaries(st.integers(0, shards - 1), ordinal, max_size=2)),
        prefer_zero=draw(st.booleans()),
    )
    known = {member: node for member, node in nodes.items() if node}
    return roles, Placement(known, {name: zone for name, zone in zones.items() if zone})


def cost(roles: ShardRoles, placement: Placement, chosen: Mapping[int, int]) -> tuple[int, ...]:
    """Return the cost of a choice of primaries, most significant criterion first."""
    nodes = [placement.nodes.get(Member(s, o), f"?{s}-{o}") for s, o in chosen.items()]
    zone_counts = Counter(
        ("zone", placement.zones[node]) if node in placement.zones else ("node", node) for node in nodes
    )
    return (
        max(zone_counts.values()),
        max(Counter(nodes).values()),
        sum(o != 0 for o in chosen.values()) if roles.prefer_zero else 0,
        sum(roles.primaries[s] != o for s, o in chosen.items()),
        sum(chosen.values()),
    )


def all_choices(roles: ShardRoles, placement: Placement) -> list[dict[int, int]]:
    """Return every allowed choice of primaries."""
    options = [
        [roles.pinned[shard]]
        if shard in roles.pinned
        else [
            current,
            *(o for o in sorted(roles.eligible[shard]) if o != current and Member(shard, o) in placement.nodes),
        ]
        for shard, current in roles.primaries.items()
    ]
    return [dict(zip(roles.primaries, ordinals, strict=True)) for ordinals in product(*options)]


@given(clusters())
@settings(max_examples=examples(quick=60, full=1000))
def test_spread_matches_brute_force_optimum(cluster: tuple[ShardRoles, Placement]) -> None:
    roles, placement = cluster
    chosen, choices = spread(roles, placement), all_choices(roles, placement)
    assert chosen in choices
    assert cost(roles, placement, chosen) == min(cost(roles, placement, choice) for choice in choices)


@given(clusters())
@settings(max_examples=examples(quick=50, full=500))
def test_spread_is_idempotent(cluster: tuple[ShardRoles, Placement]) -> None:
    roles, placement = cluster
    chosen = spread(roles, placement)
    # By then, each former primary is an in-sync replica.
    eligible = {shard: {*entries, roles.primaries[shard]} for shard, entries in roles.eligible.items()}
    widened = spread(replace(roles, primaries=chosen, eligible=eligible), placement)
    assert widened == chosen


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [12, 768])
def test_largest_cluster_is_spread_optimally(nodes: int) -> None:
    shards, members = 128, 6
    table = {s: [f"n{(s * 7 + o * 5) % nodes}" for o in range(members)] for s in range(shards)}
    zones = {f"n{number}": str(number % 3) for number in range(nodes)}
    roles = all_eligible(table, dict.fromkeys(range(shards), 0))
    # The worst start has as many primaries as possible in one zone.
    placement = placement_of(table, zones)
    worst = {s: max(range(members), key=lambda o: zones[table[s][o]]) for s in table}
    for current in (roles.primaries, worst):
        chosen = spread(replace(roles, primaries=current), placement)
        in_zone, on_node, *_ = cost(roles, placement, chosen)
        assert in_zone == -(-shards // min(3, nodes))
        assert on_node == -(-shards // min(nodes, shards))
        assert spread(replace(roles, primaries=chosen), placement) == chosen


SPEC = spec_of(3, 1)
ON_A: Table = {0: ["a", "b"], 1: ["a", "c"], 2: ["a", "b"]}


def test_spread_is_reached_one_switchover_at_a_time() -> None:
    world, placement = formed(SPEC), placement_of(ON_A)
    for _ in range(10):
        spec = with_spread_primaries(SPEC, world.view(), placement, prefer_zero=False)
        if isinstance(next_plan := plan(spec, world.view()), Done):
            break
        assert isinstance(next_plan, Steps)
        switchovers = [step for step in next_plan.actions if isinstance(step, ClusterSwitchover)]
        assert len(switchovers) == 1
        world.apply(switchovers[0])
        world.settle()
    nodes = [placement.nodes[world.primary_of(shard)] for shard in range(3)]
    assert sorted(nodes) == ["a", "b", "c"]
    world.check()


def test_spread_is_deferred_while_cluster_is_degraded() -> None:
    pinned = replace(SPEC, primaries={1: 0})
    view, placement = formed(SPEC).view(), placement_of(ON_A)
    down = change(view, Member(2, 1), link=ReplicaLink(up=False, syncing=False, was_up=True))
    assert with_spread_primaries(pinned, down, placement, prefer_zero=False) == pinned
    assert with_spread_primaries(pinned, absent(view, Member(1, 1)), placement, prefer_zero=False) == pinned


def test_spec_keeps_pinned_primary_and_spreads_others() -> None:
    spec = with_spread_primaries(
        replace(SPEC, primaries={0: 1}), formed(SPEC).view(), placement_of(ON_A), prefer_zero=False
    )
    assert spec.primaries == {0: 1, 1: 1, 2: 0}


def test_replica_with_disk_problem_is_not_chosen() -> None:
    view = formed(SPEC).view()
    full = change(view, Member(1, 1), disk_problem="the last AOF write failed")
    assert with_spread_primaries(SPEC, view, placement_of(ON_A), prefer_zero=False).primaries[1] == 1
    assert with_spread_primaries(SPEC, full, placement_of(ON_A), prefer_zero=False).primaries[1] == 0


def fatal_losses(table: Table, primaries: Mapping[int, int]) -> int:
    """Return 2 if the loss of a node can cost the majority, 1 if only that of one of several zones can, or else 0."""
    nodes = [table[shard][ordinal] for shard, ordinal in primaries.items()]
    if 2 * max(Counter(nodes).values()) >= len(nodes):
        return 2
    has_zones = len({node[0] for row in table.values() for node in row}) > 1
    return int(has_zones and 2 * max(Counter(node[0] for node in nodes).values()) >= len(nodes))


@given(
    st.lists(st.lists(st.sampled_from(["a1", "a2", "b1", "b2", "c1"]), min_size=2, max_size=2), min_size=3, max_size=6),
    st.dictionaries(st.integers(0, 2), st.just(0), max_size=1),
)
def test_single_switchovers_reach_the_best_tolerance_and_stop(rows: list[list[str]], pinned: dict[int, int]) -> None:
    table = dict(enumerate(rows))
    primaries = dict.fromkeys(table, 0)
    best = min(fatal_losses(table, dict(enumerate(choice)) | pinned) for choice in product((0, 1), repeat=len(rows)))
    roles = ShardRoles(primaries, dict.fromkeys(table, (0, 1)), pinned)
    while targets := majority_switchovers(roles, placement_of(table)):
        before, shard = fatal_losses(table, primaries), targets[0].shard
        assert before > best
        assert shard not in pinned
        assert primaries[shard] == 0, "no shard moves twice"
        primaries[shard] = 1
        assert fatal_losses(table, primaries) <= before
    assert fatal_losses(table, primaries) == best


RING: Table = {0: ["a1", "b1"], 1: ["b1", "c1"], 2: ["c1", "a1"]}


def test_majority_switchover_returns_to_a_pin_only_if_it_is_eligible() -> None:
    roles = ShardRoles({0: 1, 1: 0, 2: 0}, {0: [0], 1: [1], 2: [1]}, pinned=dict.fromkeys(RING, 0))
    assert majority_switchovers(roles, placement_of(RING)) == [Member(0, 0)]
    assert majority_switchovers(replace(roles, eligible={1: [1], 2: [1]}), placement_of(RING)) == []


def test_majority_switchover_ignores_zones_if_the_spec_spreads_only_across_nodes() -> None:
    roles, placement = ShardRoles(dict.fromkeys(RING, 0), {2: [1]}), placement_of({**RING, 2: ["a2", "c1"]})
    assert majority_switchovers(roles, placement) == [Member(2, 1)]
    assert majority_switchovers(roles, placement, ["node"]) == []


@pytest.mark.parametrize(
    ("table", "sentinels", "quorum", "reason", "fact"),
    [
        (RING, "", 0, "SurvivesZoneLoss", ""),
        ({0: ["a1", "a2"]}, "a1 a2 a3", 2, "SurvivesNodeLoss", ""),
        ({0: ["a1", "a1"]}, "", 0, "SingleNode", ""),
        ({**RING, 0: ["b1", "a1"]}, "", 0, "PrimariesColocated", "node b1 has 2 of 3"),
        ({**RING, 3: ["a2", "b1"]}, "", 0, "PrimariesColocated", "zone A has 2 of 4"),
        ({**RING, 1: ["b1", "b2"]}, "", 0, "CopiesColocated", "zone B has every copy of shard 1"),
        ({0: ["a1", "b1"]}, "a1 b1 b1", 1, "SentinelsColocated", "node b1 has 2 of 3"),
        ({0: ["a1", "b1"]}, "a1 b1 c1", 3, "SentinelsColocated", "needs 3"),
    ],
)
def test_fault_tolerance(table: Table, sentinels: str, quorum: int, reason: str, fact: str) -> None:
    nodes = {**placement_of(table).nodes, **{sentinel(index): node for index, node in enumerate(sentinels.split())}}
    voters = [Member(shard, 0) for shard in table] if len(table) > 1 else []
    condition = fault_tolerance(Placement(nodes, {node: node[0].upper() for node in nodes.values()}), voters, quorum)
    assert (condition.reason, condition.is_healthy) == (reason, reason.startswith("Survives"))
    warning = tolerance_warning([condition])
    assert fact in warning if fact else not warning


@pytest.mark.parametrize(
    ("nodes", "min_replicas", "message"),
    [
        ("a1 a2 b1", 0, ""),
        ("a1 b1 c1", 1, ""),
        ("a1 a2 b1", 1, "zone A has 2 of 3 members, and minReplicasToWrite needs 2 elsewhere"),
        ("a1 a2", 1, "node a1 has 1 of 2 members, and minReplicasToWrite needs 2 elsewhere"),
    ],
)
def test_survivors_must_be_enough_to_accept_writes(nodes: str, min_replicas: int, message: str) -> None:
    condition = fault_tolerance(placement_of({0: nodes.split()}), min_replicas=min_replicas)
    assert (condition.message, condition.is_healthy) == (message, not message)


def test_zone_tolerance_is_not_claimed_while_a_zone_is_unknown() -> None:
    placement = Placement(placement_of(RING).nodes, {"a1": "A", "b1": "B"})
    assert fault_tolerance(placement, [Member(shard, 0) for shard in RING]).reason == "SurvivesNodeLoss"


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ("a1 b1 b1", "node b1"),
        ("a1 a1 a1", "node a1"),
        ("a1 b1 ?", "node b1"),
        ("a1 ? ?", "node "),
        ("a1 b1 b2", "zone b"),
        ("a1 b1 b2 ?", "zone b"),
        ("a1 a2 a3", "None"),
        ("a1 a2 b1", "None"),
        ("a1 b1 c1", "None"),
        ("a1 b1 unlabeled", "None"),
        ("unlabeled b1 b2", "None"),
    ],
)
def test_replicas_on_one_node_or_in_one_other_zone_are_one_witness(nodes: str, expected: str) -> None:
    """The first node is the primary's. The letter of a node is its zone, and "?" is an unknown node."""
    by_member = {Member(0, ordinal): node for ordinal, node in enumerate(nodes.split())}
    known = {member: node for member, node in by_member.items() if node != "?"}
    placement = Placement(known, {node: node[0] for node in known.values() if node != "unlabeled"})
    primary, *replicas = by_member
    assert str(placement.single_witness(replicas, primary)) == expected
