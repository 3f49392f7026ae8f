"""Choice of each shard's primary so that primaries are spread over zones and Kubernetes nodes.

Only primaries vote in a cluster failover. If most of them are in one zone or on one Kubernetes node, its loss leaves no
majority to elect their successors. Each shard sends one unit to the Kubernetes node of one of its members, and from
there to that node's zone. The capacities of zones, and then of nodes, are the smallest that admit all shards. The
cheapest such flow needs the fewest switchovers. The result is optimal and takes polynomial time: a few tenths of a
second for 128 shards of six members.
"""

from collections import defaultdict, deque
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf

from valkeyctl.dataplane.model import MAX_REPLICAS, Member
from valkeyctl.dataplane.placement.tolerance import Placement

_SINK = "sink"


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
    A member on an avoided node is not promoted, even if it is pinned.
    """
    shards = sorted(roles.primaries)
    choices = [_choices(roles, placement, shard) for shard in shards]
    zero_cost = [[replace(choice, cost=0) for choice in options] for options in choices]
    nodes = {(choice.node, choice.zone) for options in choices for choice in options}
    zones = {(zone, _SINK) for _, zone in nodes}
    if roles.nodes_first:
        per_node = 1 + _Network(zero_cost, per_zone=len(shards), per_node=1).fill(nodes)
        per_zone = 1 + _Network(zero_cost, per_zone=1, per_node=per_node).fill(zones)
    else:
        per_zone = 1 + _Network(zero_cost, per_zone=1, per_node=len(shards)).fill(zones)
        per_node = 1 + _Network(zero_cost, per_zone=per_zone, per_node=1).fill(nodes)
    return dict(zip(shards, _Network(choices, per_zone=per_zone, per_node=per_node).cheapest(), strict=True))


@dataclass(frozen=True)
class _Choice:
    """A candidate for primary, with the vertices of its location and its cost under objectives 3 to 5 of `spread`."""

    ordinal: int
    node: str
    zone: str
    cost: int


def _choices(roles: ShardRoles, placement: Placement, shard: int) -> list[_Choice]:
    current = roles.primaries[shard]
    pinned = roles.pinned.get(shard)
    primary = Member(shard, current)
    if pinned is not None and not placement.avoids(Member(shard, pinned), primary):
        return [_choice(roles, placement, Member(shard, pinned), current)]
    eligible = (Member(shard, ordinal) for ordinal in roles.eligible.get(shard, ()))
    placed = {one.ordinal for one in eligible if one in placement.nodes and not placement.avoids(one, primary)}
    return [_choice(roles, placement, Member(shard, ordinal), current) for ordinal in sorted({current, *placed})]


def _choice(roles: ShardRoles, placement: Placement, member: Member, current: int) -> _Choice:
    # The weights make one unit of an objective outweigh the total of all lower objectives over all shards.
    shards = len(roles.primaries)
    not_zero = int(roles.prefer_zero and member.ordinal != 0)
    moves = int(member.ordinal != current)
    cost = (not_zero * (shards + 1) + moves) * (shards * MAX_REPLICAS + 1) + member.ordinal
    name = placement.nodes.get(member)
    node = f"member {member}" if name is None else f"node {name}"
    zone = placement.zones.get(name or "")
    return _Choice(member.ordinal, node, f"zone of {node}" if zone is None else f"zone {zone}", cost)


class _Network:
    """The flow network of a placement, with arcs from shards to Kubernetes nodes, to zones, to the sink.

    It uses successive shortest paths: each unit may reroute earlier units, so the total cost is minimal after every
    unit.
    """

    def __init__(self, choices: Sequence[Sequence[_Choice]], *, per_zone: int, per_node: int) -> None:
        """Build the network with a capacity of `per_zone` primaries per zone and `per_node` per Kubernetes node."""
        # The remaining capacity and the cost of each arc, by its tail and then its head.
        self._capacity: dict[str, dict[str, int]] = defaultdict(dict)
        self._cost: dict[str, dict[str, int]] = defaultdict(dict)
        self._choices = {f"shard {i}": sorted(options, key=lambda c: c.cost) for i, options in enumerate(choices)}
        for shard, options in self._choices.items():
            for choice in options:
                self._add_arc(shard, choice.node, 1, choice.cost)
                self._add_arc(choice.node, choice.zone, per_node)
                self._add_arc(choice.zone, _SINK, per_zone)

    def cheapest(self) -> list[int]:
        """Return each shard's ordinal in the cheapest placement. The capacities must already admit all shards."""
        self.fill(())
        return [
            next(choice.ordinal for choice in options if not self._capacity[shard][choice.node])
            for shard, options in self._choices.items()
        ]

    def fill(self, bottlenecks: Collection[tuple[str, str]]) -> int:
        """Place each shard in turn, widening the arcs in `bottlenecks` if it does not fit. Return the total increase.

        Widen only if all costs are zero. Existing flow is not rerouted, so it might otherwise no longer be minimal.
        """
        widened = 0
        for shard in self._choices:
            while not self._augment(shard):
                for tail, head in bottlenecks:
                    self._capacity[tail][head] += 1
                widened += 1
        return widened

    def _add_arc(self, tail: str, head: str, capacity: int, cost: int = 0) -> None:
        """Add an arc and its residual arc, unless they exist. Of a shard's members on one node, the first counts."""
        if head not in self._capacity[tail]:
            self._capacity[tail][head] = capacity
            self._capacity[head][tail] = 0
            self._cost[tail][head] = cost
            self._cost[head][tail] = -cost

    def _augment(self, source: str) -> bool:
        """Send one unit along the cheapest path to the sink. If there is no path, change nothing and return False."""
        previous = self._shortest_paths(source)
        head = _SINK
        while tail := previous.get(head):
            self._capacity[tail][head] -= 1
            self._capacity[head][tail] += 1
            head = tail
        return _SINK in previous

    def _shortest_paths(self, source: str) -> dict[str, str]:
        """Return the predecessor of each reachable vertex on its cheapest path. Uses Bellman-Ford with a queue."""
        distance = {source: 0}
        previous = dict[str, str]()
        queue = deque([(source, 0)])
        while queue:
            tail, so_far = queue.popleft()
            if so_far > distance[tail]:
                continue  # A cheaper path to this vertex is in the queue.
            for head, cost in self._cost[tail].items():
                if self._capacity[tail][head] and so_far + cost < distance.get(head, inf):
                    distance[head] = so_far + cost
                    previous[head] = tail
                    queue.append((head, so_far + cost))
        return previous
