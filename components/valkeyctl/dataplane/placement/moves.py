"""The choice of the replicas whose move to an empty Kubernetes node restores fault tolerance. Pure. See ADR 17."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.primaries import majority_switchovers
from valkeyctl.dataplane.placement.spread import ShardRoles
from valkeyctl.dataplane.placement.tolerance import Placement, fault_tolerance
from valkeyctl.dataplane.view import Status

MAX_MOVES = 2
"""The most replicas that move. A third node needs one primary of an odd number of shards, and two of an even number."""
_EMPTY_NODE = "(empty)"


@dataclass(frozen=True)
class MovePlanner:
    """The planner for one placement of an instance's servers.

    Attributes:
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

    def plan(self) -> Sequence[Member]:
        """Return the replicas whose move to an empty node in another zone restores the tolerance, if it takes any."""
        candidates = self.candidates()
        for count in range(MAX_MOVES + 1):
            moved = {**self.placement.nodes, **dict.fromkeys(candidates[:count], _EMPTY_NODE)}
            if replace(self, placement=replace(self.placement, nodes=moved)).is_tolerant():
                return candidates[:count]
        return ()
