"""Choice of each shard's primary so that primaries are spread over zones and Kubernetes nodes.

Only primaries vote in a cluster failover. If most of them are in one zone or on one Kubernetes node, its loss leaves no
majority to elect their successors. Each shard sends one unit to the Kubernetes node of one of its members, and from
there to that node's zone. The capacities of zones, and then of nodes, are the smallest that admit all shards. The
cheapest such flow needs the fewest switchovers. The result is optimal and takes polynomial time: a few tenths of a
second for 128 shards of six members.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.model import MAX_REPLICAS, Member
from valkeyctl.dataplane.placement.tolerance import Placement

_INFINITY = 1 << 62


class FlowNetwork:
    """A flow network with non-negative integer costs. Vertices are numbered from 0, and arcs in order of creation.

    It uses successive shortest paths: each unit may reroute earlier units, so the total cost is minimal after every
    unit.
    """

    def __init__(self, vertices: int) -> None:
        self._outgoing: list[list[int]] = [[] for _ in range(vertices)]
        # An arc and its residual arc are adjacent, so `arc ^ 1` is the other one of the pair.
        self._head: list[int] = []
        self._capacity: list[int] = []
        self._cost: list[int] = []

    def add_arc(self, tail: int, head: int, *, capacity: int = 1, cost: int = 0) -> int:
        """Add an arc from `tail` to `head` with capacity `capacity`, and return its index."""
        arc = len(self._head)
        for vertex, to, units, unit_cost in ((tail, head, capacity, cost), (head, tail, 0, -cost)):
            self._outgoing[vertex].append(len(self._head))
            self._head.append(to)
            self._capacity.append(units)
            self._cost.append(unit_cost)
        return arc

    def increase_capacity(self, arc: int) -> None:
        """Increase an arc's capacity by one.

        Use this only if all costs are zero. Existing flow is not rerouted, so it might otherwise no longer be minimal.
        """
        self._capacity[arc] += 1

    def is_full(self, arc: int) -> bool:
        """Return whether the arc has no remaining capacity."""
        return self._capacity[arc] == 0

    def augment(self, source: int, sink: int) -> bool:
        """Send one unit along the cheapest path. If there is no path, change nothing and return False."""
        via_arc = self._shortest_paths(source)
        if via_arc[sink] < 0:
            return False
        vertex = sink
        while vertex != source:
            arc = via_arc[vertex]
            self._capacity[arc] -= 1
            self._capacity[arc ^ 1] += 1
            vertex = self._head[arc ^ 1]
        return True

    def _shortest_paths(self, source: int) -> list[int]:
        """Return the last arc of the cheapest path to each vertex, or -1 if none. Uses Bellman-Ford with a queue."""
        distance, via_arc = [_INFINITY] * len(self._outgoing), [-1] * len(self._outgoing)
        queued = [False] * len(self._outgoing)
        distance[source] = 0
        queue = deque((source,))
        while queue:
            vertex = queue.popleft()
            queued[vertex] = False
            for arc in self._outgoing[vertex]:
                head, new_distance = self._head[arc], distance[vertex] + self._cost[arc]
                if self._capacity[arc] and new_distance < distance[head]:
                    distance[head], via_arc[head] = new_distance, arc
                    if not queued[head]:
                        queued[head] = True
                        queue.append(head)
        return via_arc


FailureDomain = tuple[str, str]
"""A failure domain as (kind, name). The kind is "zone", "node", or "member" if the member's node is unknown."""


@dataclass(frozen=True)
class ShardRoles:
    """The current and possible primaries, as ordinals keyed by shard.

    Attributes:
        primaries: The current primary.
        eligible: The replicas that are eligible for promotion.
        pinned: The primary that the user pinned, regardless of the spread.
        prefer_zero: Whether to choose, among equally good spreads, one with the most primaries at ordinal 0.
        nodes_first: Whether the spread across Kubernetes nodes has priority over the spread across zones.
    """

    primaries: Mapping[int, int]
    eligible: Mapping[int, Collection[int]] = field(default_factory=dict[int, Collection[int]])
    pinned: Mapping[int, int] = field(default_factory=dict[int, int])
    prefer_zero: bool = False
    nodes_first: bool = False


def spread(roles: ShardRoles, placement: Placement) -> dict[int, int]:
    """Return the ordinal of the best primary for each shard that has a primary. Pure and deterministic.

    The objectives, in order of priority, are:

    1. The fewest primaries in the fullest zone.
    2. The fewest primaries on the fullest Kubernetes node. With `nodes_first`, this comes before the zones.
    3. The most primaries at ordinal 0, if `prefer_zero` is set.
    4. The fewest switchovers.
    5. The lowest sum of ordinals.

    The result is stable: planning again from it changes nothing. A node without a known zone is its own zone. A member
    without a known node is not promoted; if it is already primary it may stay so, and is its own failure domain.
    """
    shards = sorted(roles.primaries)
    choices = [_choices(roles, placement, shard) for shard in shards]
    zero_cost = [[replace(choice, cost=0) for choice in options] for options in choices]
    if roles.nodes_first:
        per_node = 1 + _PlacementNetwork(zero_cost, per_zone=len(shards), per_node=1).widen_nodes()
        per_zone = 1 + _PlacementNetwork(zero_cost, per_zone=1, per_node=per_node).widen_zones()
    else:
        per_zone = 1 + _PlacementNetwork(zero_cost, per_zone=1, per_node=len(shards)).widen_zones()
        per_node = 1 + _PlacementNetwork(zero_cost, per_zone=per_zone, per_node=1).widen_nodes()
    return dict(zip(shards, _PlacementNetwork(choices, per_zone=per_zone, per_node=per_node).cheapest(), strict=True))


@dataclass(frozen=True)
class _Choice:
    """A candidate for primary, with its location and its cost under objectives 3 to 5 of `spread`."""

    ordinal: int
    node: FailureDomain
    zone: FailureDomain
    cost: int


def _choices(roles: ShardRoles, placement: Placement, shard: int) -> list[_Choice]:
    current, pinned = roles.primaries[shard], roles.pinned.get(shard)
    if pinned is not None:
        return [_choice(roles, placement, Member(shard, pinned), current)]
    placed = {ordinal for ordinal in roles.eligible.get(shard, ()) if Member(shard, ordinal) in placement.nodes}
    return [_choice(roles, placement, Member(shard, ordinal), current) for ordinal in sorted({current, *placed})]


def _choice(roles: ShardRoles, placement: Placement, member: Member, current: int) -> _Choice:
    # The weights make one unit of an objective outweigh the total of all lower objectives over all shards.
    shards = len(roles.primaries)
    not_zero = int(roles.prefer_zero and member.ordinal != 0)
    moves = int(member.ordinal != current)
    cost = (not_zero * (shards + 1) + moves) * (shards * MAX_REPLICAS + 1) + member.ordinal
    name = placement.nodes.get(member)
    node = ("member", str(member)) if name is None else ("node", name)
    zone = placement.zones.get(name or "")
    return _Choice(member.ordinal, node, node if zone is None else ("zone", zone), cost)


class _PlacementNetwork:
    """The flow network of a placement, with arcs from shards to Kubernetes nodes, to zones, to the sink."""

    def __init__(self, choices: Sequence[Sequence[_Choice]], *, per_zone: int, per_node: int) -> None:
        """Build the network with a capacity of `per_zone` primaries per zone and `per_node` per Kubernetes node."""
        zone_of = {choice.node: choice.zone for options in choices for choice in options}
        # A node that is its own zone gets two vertices: one as a node and one as a zone.
        nodes = {node: len(choices) + index for index, node in enumerate(zone_of)}
        zones = {zone: len(choices) + len(nodes) + index for index, zone in enumerate(dict.fromkeys(zone_of.values()))}
        self._choices = choices
        self._sink = len(choices) + len(nodes) + len(zones)
        self._network = FlowNetwork(self._sink + 1)
        self._choice_arcs = [
            [(self._network.add_arc(shard, nodes[choice.node], cost=choice.cost), choice.ordinal) for choice in options]
            for shard, options in enumerate(choices)
        ]
        self._node_arcs = [
            self._network.add_arc(nodes[node], zones[zone], capacity=per_node) for node, zone in zone_of.items()
        ]
        self._zone_arcs = [self._network.add_arc(zone, self._sink, capacity=per_zone) for zone in zones.values()]

    def widen_zones(self) -> int:
        """Increase the capacity of every zone until all shards are placed, and return the increase."""
        return self._fill(self._zone_arcs)

    def widen_nodes(self) -> int:
        """Increase the capacity of every Kubernetes node until all shards are placed, and return the increase."""
        return self._fill(self._node_arcs)

    def cheapest(self) -> list[int]:
        """Return each shard's ordinal in the cheapest placement. The capacities must already admit all shards."""
        self._fill(())
        return [next(ordinal for arc, ordinal in arcs if self._network.is_full(arc)) for arcs in self._choice_arcs]

    def _fill(self, bottlenecks: Sequence[int]) -> int:
        """Place each shard in turn, widening the `bottlenecks` if it does not fit. Return the total increase."""
        widened = 0
        for shard in range(len(self._choices)):
            while not self._network.augment(shard, self._sink):
                for arc in bottlenecks:
                    self._network.increase_capacity(arc)
                widened += 1
        return widened
