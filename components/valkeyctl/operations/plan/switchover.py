"""The planner of `valkeyctl switchover`: which replicas take over, and why one cannot. Pure."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from valkeyctl.dataplane.info import candidate_disk_problem, minor_version_tuple
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.avoidance import describe_avoided
from valkeyctl.dataplane.placement.spread import ShardRoles, spread
from valkeyctl.dataplane.placement.tolerance import Placement
from valkeyctl.operations.plan.rollout_model import ObservedInstance, Pods, copy_flaw


@dataclass(frozen=True)
class Move:
    """A switchover from `primary` to `target`."""

    primary: Member
    target: Member


@dataclass(frozen=True)
class SwitchoverPlan:
    """The switchovers to run, and by shard, why a requested one is impossible.

    Attributes:
        avoided_nodes: The nodes whose cordon or override rules out a healthy replica of a shard in `obstacles`.
    """

    moves: tuple[Move, ...] = ()
    obstacles: Mapping[int, str] = field(default_factory=dict[int, str])
    avoided_nodes: frozenset[str] = frozenset()


@dataclass(frozen=True)
class TargetPlanner:
    """The planner for one observation of an instance, its Pods and their placement."""

    instance: ObservedInstance
    pods: Pods
    placement: Placement

    @property
    def primaries(self) -> dict[int, Member]:
        """The primary of each shard that has a known one."""
        return {index: shard.primary for index, shard in self.instance.shards.items() if shard.primary is not None}

    def to_member(self, target: Member) -> SwitchoverPlan:
        """Plan the promotion of `target`. The plan is empty if that is the primary."""
        primary = self.primaries.get(target.shard)
        if primary == target:
            return SwitchoverPlan()
        if primary is None:
            return SwitchoverPlan(obstacles={target.shard: self._no_primary(target.shard)})
        if obstacle := self._obstacle(primary, target):
            return SwitchoverPlan((), {target.shard: obstacle}, self._avoided_nodes(primary, [target]))
        return SwitchoverPlan((Move(primary, target),))

    def off_node(self, node: str) -> SwitchoverPlan:
        """Plan the switchovers after which no primary is on `node`. A primary that is unknown may be there."""
        residents = {member for member, pod in self.pods.items() if pod.node == node}
        shards = {member.shard for member in residents if self.primaries.get(member.shard) in (None, member)}
        return self.from_primaries(sorted(shards), excluded=residents)

    def from_primaries(self, shards: Iterable[int], *, excluded: Iterable[Member] = ()) -> SwitchoverPlan:
        """Plan a switchover in each of `shards`, to the eligible replicas that spread the primaries best."""
        unwanted = set(excluded)
        obstacles: dict[int, str] = {}
        eligible: dict[int, list[int]] = {}
        avoided_nodes: frozenset[str] = frozenset()
        for shard in shards:
            if (primary := self.primaries.get(shard)) is None:
                obstacles[shard] = self._no_primary(shard)
                continue
            replicas = [member for member in self.pods if member.shard == shard and member != primary]
            reasons = {
                member: f"{member} is on the same node" if member in unwanted else self._obstacle(primary, member)
                for member in replicas
            }
            if ordinals := [member.ordinal for member, reason in reasons.items() if not reason]:
                eligible[shard] = ordinals
            else:
                obstacles[shard] = "; ".join(reasons.values()) or f"{primary} has no replica"
                avoided_nodes |= self._avoided_nodes(primary, replicas)
        return SwitchoverPlan(self._best_moves(eligible), obstacles, avoided_nodes)

    def _avoided_nodes(self, primary: Member, replicas: Iterable[Member]) -> frozenset[str]:
        """Return the avoided nodes that have a healthy one of `replicas`."""
        healthy = (member for member in replicas if not self._flaw(primary, member))
        return frozenset(self.placement.nodes[member] for member in healthy if self.placement.avoids(member, primary))

    def _best_moves(self, eligible: Mapping[int, list[int]]) -> tuple[Move, ...]:
        if not eligible:
            return ()
        primaries = self.primaries
        preferred = {shard: member.ordinal for shard, member in primaries.items()}
        for shard, ordinals in eligible.items():
            best = self.instance.switchover_candidate(shard)
            preferred[shard] = best.ordinal if best is not None and best.ordinal in ordinals else ordinals[0]
        chosen = spread(ShardRoles(preferred, eligible), self.placement)
        return tuple(Move(primaries[shard], Member(shard, chosen[shard])) for shard in eligible)

    def _obstacle(self, primary: Member, target: Member) -> str:
        """Return why `target` cannot take over from `primary` now, or ""."""
        if flaw := self._flaw(primary, target):
            return f"{target} {flaw}"
        if self.placement.avoids(target, primary):
            return describe_avoided(target, self.placement.nodes[target])
        if target in self.instance.extra_copies:
            return f"{target} is the extra copy of an unfinished rollout"
        if self.instance.switchover_candidate(target.shard, target.ordinal) != target:
            work = self.instance.pending_work().description or "a failover or slot migration is running"
            return f"{target} cannot be promoted yet ({work})"
        return ""

    def _flaw(self, primary: Member, target: Member) -> str:
        """Return what makes the server of `target` a worse primary than that of `primary`, or ""."""
        servers = self.instance.shards[target.shard].servers
        if target not in servers:
            return "does not respond"
        if flaw := copy_flaw(self.instance, self.pods, target):
            return flaw
        if problem := candidate_disk_problem(servers[target].disk_problem, servers[primary].disk_problem):
            return f"would reject writes ({problem})"
        version = servers[target].version
        if (minor_version_tuple(version) or (0, 0)) > (minor_version_tuple(servers[primary].version) or (0, 0)):
            return f"runs Valkey {version}, from which {primary} could not replicate"
        return ""

    def _no_primary(self, shard: int) -> str:
        return f"shard {shard} does not have exactly one primary that responds"
