"""Choice of each shard's primary so that primaries are spread over zones and Kubernetes nodes."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.replicas import is_fit, owner_of
from valkeyctl.dataplane.cluster.shards import decide_shards
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import MAX_REPLICAS, Member, Spec
from valkeyctl.dataplane.plan import Done
from valkeyctl.dataplane.view import View
from valkeyctl.kube.pods import PodFacts
from valkeyctl.kube.workloads import Placement, placement_of
from valkeyctl.operations.session import Session

# ----------------------------------------------------------------------------------------------------------------------
# Units sent through a network of arcs with limited room, each along the cheapest path that is left.
#
# Successive shortest paths: whatever was sent before is rerouted where that is cheaper, so that after each unit the
# whole costs as little as it can for what was sent.

_FAR = 1 << 62


class Network:
    """Points are numbered from 0, arcs as they were drawn. Costs are whole numbers, none of them negative."""

    def __init__(self, points: int) -> None:
        self._from: list[list[int]] = [[] for _ in range(points)]
        # An arc and its way back stand side by side: `arc ^ 1` is the other one.
        self._head: list[int] = []
        self._room: list[int] = []
        self._cost: list[int] = []

    def draw(self, tail: int, head: int, *, room: int = 1, cost: int = 0) -> int:
        """An arc from `tail` to `head`; returns its number."""
        arc = len(self._head)
        for point, to, units, each in ((tail, head, room, cost), (head, tail, 0, -cost)):
            self._from[point].append(len(self._head))
            self._head.append(to)
            self._room.append(units)
            self._cost.append(each)
        return arc

    def widen(self, arc: int) -> None:
        """Makes room for one more unit. Only where nothing costs anything: what was sent stays where it is, and would
        have cheaper ways then.
        """
        self._room[arc] += 1

    def is_full(self, arc: int) -> bool:
        """Whether no more fits through."""
        return self._room[arc] == 0

    def send(self, source: int, sink: int) -> bool:
        """One unit more, along the cheapest path; False, and nothing changed, where there is none."""
        by = self._paths(source)
        if by[sink] < 0:
            return False
        point = sink
        while point != source:
            arc = by[point]
            self._room[arc] -= 1
            self._room[arc ^ 1] += 1
            point = self._head[arc ^ 1]
        return True

    def _paths(self, source: int) -> list[int]:
        """By point, the arc by which the cheapest path comes to it (Bellman and Ford, with a queue); -1 without one."""
        far, by = [_FAR] * len(self._from), [-1] * len(self._from)
        waits = [False] * len(self._from)
        far[source] = 0
        queue = deque((source,))
        while queue:
            point = queue.popleft()
            waits[point] = False
            for arc in self._from[point]:
                head, reached = self._head[arc], far[point] + self._cost[arc]
                if self._room[arc] and reached < far[head]:
                    far[head], by[head] = reached, arc
                    if not waits[head]:
                        waits[head] = True
                        queue.append(head)
        return by


# ----------------------------------------------------------------------------------------------------------------------
# Which member of each shard is to be its primary, so that no zone and no node holds more primaries than it must.
#
# Each primary has a vote: with most of them in one place, the loss of that place leaves nobody to elect their
# successors. It is a flow: a unit for each shard goes to one of its members' nodes, from there to the node's zone, and
# no more units through any zone, and then through any node, than it takes. Of all that fit, the cheapest flow moves the
# fewest roles. So it is the best that there is, found in polynomial time: tenths of a second for 128 shards of six
# members.

Spot = tuple[str, str]
"""A node or a zone by its name, or a member in whose stead neither is known; first, which of these."""


@dataclass(frozen=True)
class Roles:
    """Where primaries are and may be, ordinals by shard.

    `primaries`: who is it now. `able`: who else could take over. `fixed`: who is to be it whatever comes of it, as a
    person declared. `prefer_zero`: of equally good spreads, one with as many at ordinal 0 as there can be.
    """

    primaries: Mapping[int, int]
    able: Mapping[int, Collection[int]] = field(default_factory=dict[int, Collection[int]])
    fixed: Mapping[int, int] = field(default_factory=dict[int, int])
    prefer_zero: bool = False


def spread(roles: Roles, placement: Placement) -> dict[int, int]:
    """Who is to be primary: for each shard that has one, an ordinal. Pure and deterministic.

    In this order: the zone with the most has as few as possible; then the node with the most; then, where that is
    preferred, the most are at ordinal 0; then the fewest roles move; then the ordinals' sum is lowest. Planned again at
    the result, nothing moves.

    A node whose zone isn't known is a zone of its own. A member of which it isn't known where it is takes no role over;
    one that it has it may keep, and then counts as alone at its place.
    """
    shards = sorted(roles.primaries)
    choices = [_choices(roles, placement, shard) for shard in shards]
    free = [[replace(choice, cost=0) for choice in mine] for mine in choices]
    in_zone = 1 + _Board(free, in_zone=1, on_node=len(shards)).widen_zones()
    on_node = 1 + _Board(free, in_zone=in_zone, on_node=1).widen_nodes()
    return dict(zip(shards, _Board(choices, in_zone=in_zone, on_node=on_node).cheapest(), strict=True))


@dataclass(frozen=True)
class _Choice:
    """A member that may be its shard's primary, where it is, and what that costs in all that comes after the load."""

    ordinal: int
    node: Spot
    zone: Spot
    cost: int


def _choices(roles: Roles, placement: Placement, shard: int) -> list[_Choice]:
    now, fixed = roles.primaries[shard], roles.fixed.get(shard)
    if fixed is not None:
        return [_choice(roles, placement, Member(shard, fixed), now)]
    placed = {ordinal for ordinal in roles.able.get(shard, ()) if Member(shard, ordinal) in placement.nodes}
    return [_choice(roles, placement, Member(shard, ordinal), now) for ordinal in sorted({now, *placed})]


def _choice(roles: Roles, placement: Placement, member: Member, now: int) -> _Choice:
    # One of what comes first costs more than all shards together can cost in what comes after it.
    shards = len(roles.primaries)
    astray = int(roles.prefer_zero and member.ordinal != 0)
    moves = int(member.ordinal != now)
    cost = (astray * (shards + 1) + moves) * (shards * MAX_REPLICAS + 1) + member.ordinal
    name = placement.nodes.get(member)
    node = ("member", str(member)) if name is None else ("node", name)
    zone = placement.zones.get(name or "")
    return _Choice(member.ordinal, node, node if zone is None else ("zone", zone), cost)


class _Board:
    """The network: from shards to nodes, from nodes to zones, from zones to the end of all."""

    def __init__(self, choices: Sequence[Sequence[_Choice]], *, in_zone: int, on_node: int) -> None:
        """A zone takes `in_zone` units in, and a node `on_node`."""
        zone_of = {choice.node: choice.zone for mine in choices for choice in mine}
        # A node without a zone, and the zone that it is then, are two points.
        nodes = {node: len(choices) + at for at, node in enumerate(zone_of)}
        zones = {zone: len(choices) + len(nodes) + at for at, zone in enumerate(dict.fromkeys(zone_of.values()))}
        self._choices = choices
        self._end = len(choices) + len(nodes) + len(zones)
        self._network = Network(self._end + 1)
        self._ways = [
            [(self._network.draw(shard, nodes[choice.node], cost=choice.cost), choice.ordinal) for choice in mine]
            for shard, mine in enumerate(choices)
        ]
        self._nodes = [self._network.draw(nodes[node], zones[zone], room=on_node) for node, zone in zone_of.items()]
        self._zones = [self._network.draw(zone, self._end, room=in_zone) for zone in zones.values()]

    def widen_zones(self) -> int:
        """By how much each zone has to take in more, so that all shards find a place."""
        return self._fill(self._zones)

    def widen_nodes(self) -> int:
        """The same of each node."""
        return self._fill(self._nodes)

    def cheapest(self) -> list[int]:
        """Where there is room for all: the ordinals, by shard, that cost the least together."""
        self._fill(())
        return [next(ordinal for way, ordinal in ways if self._network.is_full(way)) for ways in self._ways]

    def _fill(self, narrow: Sequence[int]) -> int:
        """Finds a place for one shard after the other, and widens what is too narrow for it; returns how often."""
        widened = 0
        for shard in range(len(self._choices)):
            while not self._network.send(shard, self._end):
                for arc in narrow:
                    self._network.widen(arc)
                widened += 1
        return widened


# ----------------------------------------------------------------------------------------------------------------------
# Where primaries' roles are to be in the end, by what is declared and by where Kubernetes has put the Pods.

NO_ZONES = "nodes may not be read (`get` on `nodes`), so that primaries are spread over nodes and not over zones"


def with_roles(
    session: Session,
    view: View,
    facts: Sequence[PodFacts],
    tell: Callable[[str], None] = lambda _line: None,
    *,
    first: bool = False,
) -> Spec:
    """The session's specification, its `primaries` where they are to be in the end, as things are now.

    Asks for the nodes only where spreading is declared, or `first`: where a Pod started late when the cluster was
    formed, its replica got the slots, and most primaries may be on one node. `tell` is told where nodes may not be
    read, if spreading is declared. Errors: those of the API.
    """
    declaration = session.declaration
    if not declaration.spread_primaries and not first:
        return session.spec
    placement = placement_of(session.api, facts)
    if not placement.may_read and declaration.spread_primaries:
        tell(NO_ZONES)
    return spread_roles(session.spec, view, placement, prefer_zero=declaration.prefer_ordinal_zero)


def spread_roles(spec: Spec, view: View, placement: Placement, *, prefer_zero: bool) -> Spec:
    """The specification with `primaries` for all shards that have slots; those that it names already come first. Pure.

    As long as anything but roles is to be done, it is left as it is: who is in sync, and where, is about to change, and
    a role would move twice.
    """
    k = ClusterState(replace(spec, primaries={}), view)
    if not isinstance(plan(k.spec, view), Done):
        return spec
    owners = [(shard, owner) for shard in decide_shards(k) if (owner := owner_of(k, shard)) is not None]
    roles = Roles(
        primaries={shard.index: owner.member.ordinal for shard, owner in owners},
        able={
            shard.index: [node.member.ordinal for node in shard.nodes if is_fit(node, owner)] for shard, owner in owners
        },
        fixed=spec.primaries,
        prefer_zero=prefer_zero,
    )
    return replace(spec, primaries={**spec.primaries, **spread(roles, placement)})
