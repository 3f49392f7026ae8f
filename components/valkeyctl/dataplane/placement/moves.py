"""The choice of the replicas whose move to an empty Kubernetes node restores fault tolerance. Pure. See ADR 17."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.primaries import majority_switchovers
from valkeyctl.dataplane.placement.spread import ShardRoles
from valkeyctl.dataplane.placement.tolerance import Placement, fault_tolerance
from valkeyctl.dataplane.view import Status

MAX_MOVES = 2
"""The most replicas that move. A third node needs one primary of an odd number of shards, and two of an even number."""


@dataclass(frozen=True)
class Move:
    """Replicas, and the empty Kubernetes nodes on any of which they would restore the tolerance."""

    members: tuple[Member, ...]
    nodes: tuple[str, ...]


@dataclass(frozen=True)
class MovePlanner:
    """The planner for one placement of an instance's servers.

    Attributes:
        placement: Its zones include those of the empty nodes.
        primaries: The ordinal of each shard's primary.
        pinned: The primaries that no switchover may move.
        axes: Those of `spread.primaries`.
        min_replicas: The value of `minReplicasToWrite`.
    """

    placement: Placement
    primaries: Mapping[int, int]
    pinned: Mapping[int, int] = field(default_factory=dict[int, int])
    axes: Sequence[str] = ()
    min_replicas: int = 0

    def is_tolerant(self) -> bool:
        """Return whether the placement is fault tolerant, or switchovers would make it so."""
        voters: dict[int, Member] = {}
        if len(self.primaries) > 1:
            ordinals = {member.ordinal for member in self.placement.nodes}
            roles = ShardRoles(self.primaries, dict.fromkeys(self.primaries, ordinals), self.pinned)
            voters = {shard: Member(shard, ordinal) for shard, ordinal in self.primaries.items()}
            voters |= {member.shard: member for member in majority_switchovers(roles, self.placement, self.axes)}
        return fault_tolerance(self.placement, voters.values(), min_replicas=self.min_replicas).status is Status.TRUE

    def candidates(self) -> list[Member]:
        """Return one replica of each shard, starting with those that the scheduler is most likely to place elsewhere.

        The default rules separate the members of a shard, and then the Pods with the same ordinal.
        """
        nodes = self.placement.nodes
        zones = {member: self.placement.zones.get(node, node) for member, node in nodes.items()}
        shard_on_node = Counter((member.shard, node) for member, node in nodes.items())
        shard_in_zone = Counter((member.shard, zone) for member, zone in zones.items())
        ordinal_on_node = Counter((member.ordinal, node) for member, node in nodes.items())

        def priority(member: Member) -> tuple[int, int, bool, int]:
            return (
                shard_on_node[member.shard, nodes[member]],
                shard_in_zone[member.shard, zones[member]],
                member.shard not in self.pinned,
                ordinal_on_node[member.ordinal, nodes[member]],
            )

        by_shard: dict[int, Member] = {}
        for member in sorted(nodes, key=priority, reverse=True):
            if member.ordinal != self.primaries[member.shard]:
                by_shard.setdefault(member.shard, member)
        return list(by_shard.values())

    def plan(self, targets: Mapping[Member, Collection[str]]) -> Move | None:
        """Return a move of the first replicas in `targets` that restores the tolerance, or None.

        `targets` has the empty nodes on which each of the `candidates` can run.
        """
        # Nodes in one zone that admit the same replicas are equivalent.
        alike: dict[tuple[str, tuple[Member, ...]], list[str]] = {}
        for node in sorted({node for nodes in targets.values() for node in nodes}):
            members = tuple(member for member, nodes in targets.items() if node in nodes)
            alike.setdefault((self.placement.zones.get(node, ""), members), []).append(node)
        for count in range(1, MAX_MOVES + 1):
            for (_, members), nodes in alike.items():
                moved = {**self.placement.nodes, **dict.fromkeys(members[:count], nodes[0])}
                if replace(self, placement=replace(self.placement, nodes=moved)).is_tolerant():
                    return Move(members[:count], tuple(nodes))
        return None
