"""The rollout planner's steps, and its input for each topology. Pure."""

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

from valkeyctl.dataplane.copies import Copy, Flaw, flaw_of
from valkeyctl.dataplane.deadline import Deadline, Milestone
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.placement.avoidance import is_avoided
from valkeyctl.dataplane.ranking import Candidate, switchover_target
from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Plan
from valkeyctl.dataplane.reconcile.steps import BaseStep
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.view import ClusterView, NodeView, ObservedServer
from valkeyctl.dataplane.wait import POLL_S, SLOW_POLL_S
from valkeyctl.kube.pods.state import PodState, VolumeChange
lazy from valkeyctl.dataplane.cluster.plan import plan
lazy from valkeyctl.dataplane.cluster.replicas import can_switch_over, copy_of, owner_of
lazy from valkeyctl.dataplane.cluster.rollout import defer_migration_until_upgraded
lazy from valkeyctl.dataplane.cluster.shards import decide_shards, owns_nothing
lazy from valkeyctl.dataplane.cluster.state import ClusterState
lazy from valkeyctl.dataplane.replication.election import decide_primary
lazy from valkeyctl.dataplane.replication.plan import plan as plan_group
lazy from valkeyctl.dataplane.replication.state import ReplicationState

MIN_REDUNDANT_BATCH = 3
"""The fewest shards that a rollout updates at a time by default, if each keeps a replica throughout."""


@dataclass(frozen=True)
class Finished:
    """The result when no Pod is outdated."""


@dataclass(frozen=True)
class Replace:
    """A step that replaces these Pods at the same time.

    Attributes:
        not_running: The Pods run no server, so they are deleted regardless of any PodDisruptionBudget.
        loses_data: The Pods hold the only copy of their shards' data, which is lost.
    """

    members: tuple[Member, ...]
    reason: str = field(default="", compare=False)
    not_running: bool = False
    loses_data: bool = False

    def describe(self) -> str:
        """Return the step and its reason."""
        return f"replace {', '.join(map(str, self.members))}: {self.reason}"


@dataclass(frozen=True)
class SwitchPrimaries:
    """A step that switches primaries over before their replacement. `primaries` maps shard to the new ordinal."""

    primaries: Mapping[int, int]
    reason: str = field(default="", compare=False)

    @property
    def targets(self) -> list[Member]:
        """The new primaries."""
        return [Member(shard, ordinal) for shard, ordinal in self.primaries.items()]

    def describe(self) -> str:
        """Return the step and its reason."""
        return f"switch over to {', '.join(map(str, self.targets))}: {self.reason}"


@dataclass(frozen=True)
class Await:
    """A step that waits because no Pod can be replaced safely yet. `reason` is shown to the user."""

    reason: str
    #: Seconds before the next plan.
    interval_s: float = POLL_S


@dataclass(frozen=True)
class NewContainers:
    """The containers with this `containers_digest`, which no workload has recorded as proven."""

    digest: str


@dataclass(frozen=True)
class NewCode:
    """Another agent or other scripts."""


@dataclass(frozen=True)
class NewVolumes:
    """Volumes of another StorageClass or size."""


Subject = NewContainers | NewCode | NewVolumes
"""What a canary must prove."""


@dataclass(frozen=True)
class Hold(Await):
    """A wait before a step that the servers are ready for. The progress line shows its `reason`.

    Attributes:
        progress: The arguments of `Deadline.record`, if the time that has passed counts as progress.
        subject: What a canary must prove, if this is its countdown.
    """

    interval_s: float = SLOW_POLL_S
    progress: tuple[Hashable, Milestone, int] | None = None
    subject: Subject | None = None

    def extend(self, deadline: Deadline) -> None:
        """Extend the deadline of the update that waits, if the wait has advanced."""
        if self.progress:
            deadline.record(*self.progress)


@dataclass(frozen=True)
class Refuse:
    """A step that stops the rollout until the user intervenes. The fields are those of the resulting error."""

    what: str
    cause: str
    remedy: str

    def as_error(self, where: str = "") -> BlockedError:
        """Return the error that ends the update."""
        return BlockedError(self.what, where=where, cause=self.cause, remedy=self.remedy)


RolloutStep = Finished | Replace | SwitchPrimaries | Await | Refuse
"""A decision of the planner. An action's `reason` goes to the debug log, and does not distinguish it from another."""


@dataclass(frozen=True)
class SpreadOptions:
    """The input for spreading a cluster's primaries, besides its Pods.

    Attributes:
        axes: Those of `spread.primaries`, in order of priority, or () if the spec does not require an even spread.
        prefer_zero: Whether to prefer ordinal 0 among equally good spreads.
        zones: The zone of each Kubernetes node, for Pods without a zone label.
        avoided: The nodes to which no switchover may bring a primary. This also applies to a replication group.
    """

    axes: tuple[str, ...] = ()
    prefer_zero: bool = False
    zones: Mapping[str, str] = field(default_factory=dict[str, str])
    avoided: frozenset[str] = frozenset()


@dataclass(frozen=True)
class RolloutOptions:
    """The options of a rollout. `version` is the desired (major, minor) version, or None if it is unknown."""

    parallel_shards: int = 1
    version: tuple[int, int] | None = None
    spread: SpreadOptions = field(default_factory=SpreadOptions)


def default_parallel_shards(shards: int, replicas: int) -> int:
    """Return how many shards without extra copies a rollout updates at a time by default (ADR 17).

    That is a quarter of the shards, rounded down, and at least one. With two or more `replicas`, it is at least three.
    """
    keeps_a_replica = replicas > 1
    return max(shards // 4, MIN_REDUNDANT_BATCH if keeps_a_replica else 1)


Pods = Mapping[Member, PodState]


def rollout_pods(pods: Iterable[PodState]) -> Pods:
    """Return the Pods by member."""
    return {pod.member: pod for pod in pods}


def awaits_lower_pod(pod: PodState, pods: Pods) -> bool:
    """Return whether the Pod cannot get a volume yet, because a Pod with a lower ordinal has none (ADR 32)."""
    lower = (other for member, other in pods.items() if member.shard == pod.member.shard and member < pod.member)
    return pod.volume_change is VolumeChange.ADD and any(other.volume_change is VolumeChange.ADD for other in lower)


def is_on_avoided_node(member: Member, primary: Member | None, pods: Pods, avoided: Collection[str]) -> bool:
    """Return whether a switchover from `primary` to `member` would bring the role to one of the `avoided` nodes."""
    primary_node = pods[primary].node if primary is not None and primary in pods else ""
    return member in pods and is_avoided(pods[member].node, primary_node, avoided)


def is_replaceable(pod: PodState, pods: Pods) -> bool:
    """Return whether replacing the Pod now would give it the latest template or the right volume.

    That is false if the Pod is already terminating or gone.
    """
    would_help = pod.outdated or (pod.volume_change is not None and not awaits_lower_pod(pod, pods))
    return would_help and pod.exists and not pod.terminating


@dataclass(frozen=True)
class ObservedShard:
    """The observed state of a cluster shard or of a replication group.

    Attributes:
        servers: The reachable servers.
        primary: The primary, or None if it is unreachable or ambiguous.
        desired_primary: The ordinal of the primary after the update, or None if any member will do.
        takes_no_writes: The shard has no slots, or the group replicates a source, so its Pods need no switchover.
    """

    index: int
    servers: Mapping[Member, ObservedServer]
    primary: Member | None
    desired_primary: int | None
    takes_no_writes: bool = False

    @property
    def reports_cluster_down(self) -> bool:
        """Return whether one of the shard's nodes reports `cluster_state:fail`."""
        return any(isinstance(server, NodeView) and not server.state_ok for server in self.servers.values())


@dataclass(frozen=True)
class PendingWork:
    """The members that reconciliation must still repair or wait for, and a description of that work."""

    members: frozenset[Member] = frozenset()
    description: str = ""


class ObservedInstance(Protocol):
    """The topology-specific input of the planner. `ObservedCluster` and `ObservedGroup` implement it.

    Attributes:
        shards: The shards by index.
        extra_copies: The members that leave after the rollout, and that a switchover therefore never promotes.
        accepts_data_loss: The only copy of a shard's data may be discarded.
        has_lost_slots: The owner of some slots is missing.
    """

    spec: ClusterSpec | ReplicationSpec
    shards: Mapping[int, ObservedShard]
    extra_copies: Collection[Member]
    accepts_data_loss: bool
    has_lost_slots: bool

    def pending_work(self) -> PendingWork:
        """Return what reconciliation still has to do, ignoring the desired primaries."""
        ...

    def switchover_candidate(self, shard: int, preferred: int | None = None) -> Member | None:
        """Return the replica to promote now, if possible that with the `preferred` ordinal, or None if none can be.

        The shard must have a primary.
        """
        ...

    def replica_copy(self, member: Member) -> Copy:
        """Return the state of a replica's data. The replica must be reachable, and its shard must have a primary."""
        ...


def shard_pods(instance: ObservedInstance, pods: Pods, shard: int) -> list[PodState]:
    """Return the Pods of a shard's desired members, ordered by ordinal."""
    members = (Member(shard, ordinal) for ordinal in range(1 + instance.spec.replicas))
    return [pods[member] for member in members if member in pods]


def copy_flaw(instance: ObservedInstance, pods: Pods, member: Member) -> Flaw | None:
    """Return why a member is not a good copy of its shard's data, or None if it is one. Pure."""
    shard = instance.shards[member.shard]
    pod = pods.get(member)
    if pod is None:
        return Flaw.NO_DATA
    if shard.primary is None or member not in shard.servers:
        copy = Copy(has_data=False)
    elif member == shard.primary:
        copy = Copy()
    else:
        copy = instance.replica_copy(member)
    return flaw_of(replace(copy, pod_terminating=pod.terminating, volume_terminating=pod.volume_terminating))


class ObservedCluster:
    """The `ObservedInstance` of a cluster."""

    def __init__(self, spec: ClusterSpec, view: ClusterView, extra_copies: Collection[Member] = ()) -> None:
        self.extra_copies = extra_copies
        self._state = ClusterState(
            replace(defer_migration_until_upgraded(spec, view, outdated=True), primaries={}), view
        )
        self._shards = decide_shards(self._state)
        self._primaries = {shard.index: node for shard in self._shards if (node := owner_of(self._state, shard))}
        self.spec: ClusterSpec | ReplicationSpec = spec
        self.shards: Mapping[int, ObservedShard] = {
            shard.index: ObservedShard(
                shard.index,
                {node.member: node for node in shard.nodes},
                primary.member if (primary := self._primaries.get(shard.index)) else None,
                spec.primaries.get(shard.index),
                owns_nothing(self._state, shard),
            )
            for shard in self._shards
        }
        self.accepts_data_loss = self._state.loss_accepted
        self.has_lost_slots = bool(self._state.lost)

    def pending_work(self) -> PendingWork:
        """Return the members that the cluster's reconcile plan affects."""
        return _pending_work(plan(self._state.spec, self._state.view), self.spec.members, self._affected_members)

    def switchover_candidate(self, shard: int, preferred: int | None = None) -> Member | None:
        """Return the best replica for which `CLUSTER FAILOVER` can succeed now."""
        primary = self._primaries[shard]
        eligible = [
            node
            for node in self._shards[shard].nodes
            if node.member not in self.extra_copies
            if node is not primary and can_switch_over(self._state, self._shards, primary, node)
        ]
        best = switchover_target(
            eligible,
            lambda node: Candidate(node.member, node.offset, requested=node.member.ordinal == preferred),
            primary_offset=primary.offset,
        )
        return best.member if best else None

    def replica_copy(self, member: Member) -> Copy:
        """Return the copy that a node has of the data of its shard's primary."""
        return copy_of(self._state.nodes[member], self._primaries[member.shard])

    def _affected_members(self, step: BaseStep) -> Sequence[Member]:
        """Return the members that a step affects. If it involves two, prefer the one that owns no slots."""
        members = [member for member in (step.member, getattr(step, "to", None)) if isinstance(member, Member)]
        return [member for member in members if member not in self._state.owned] or members


class ObservedGroup:
    """The `ObservedInstance` of a replication group. `spec.primary` only selects the preferred switchover target."""

    def __init__(self, spec: ReplicationSpec, view: ReplicationView, extra_copies: Collection[Member] = ()) -> None:
        self.extra_copies = extra_copies
        self._state = ReplicationState(replace(spec, primary=None), view)
        server = None if spec.has_source else decide_primary(self._state).primary
        self._primaries = {0: server} if server else {}
        primary = server.member if server else None
        self.spec: ClusterSpec | ReplicationSpec = spec
        self.shards: Mapping[int, ObservedShard] = {
            0: ObservedShard(0, self._state.nodes, primary, spec.primary, takes_no_writes=spec.has_source)
        }
        self.accepts_data_loss = spec.accept_data_loss
        self.has_lost_slots = False

    def pending_work(self) -> PendingWork:
        """Return the members that the group's reconcile plan affects."""
        planned = plan_group(self._state.spec, self._state.view)
        return _pending_work(planned, self.spec.members, lambda step: (step.member,))

    def switchover_candidate(self, shard: int, preferred: int | None = None) -> Member | None:
        """Return the best replica that is in sync and can write to its disk."""
        targets = self.shards[shard].servers.keys() - self.extra_copies
        return group_switchover_candidate(self._state, self._primaries[shard], preferred, among=targets)

    def replica_copy(self, member: Member) -> Copy:
        """Return the copy that a server has of the primary's data."""
        return self._state.copy_of(self._state.nodes[member], self._primaries[member.shard])


def _pending_work[StepT: BaseStep](
    planned: Plan[StepT],
    members: Iterable[Member],
    affected_by: Callable[[BaseStep], Iterable[Member]],
) -> PendingWork:
    """Summarize a reconcile plan. A plan that is or will be blocked affects all `members`."""
    if isinstance(planned, Done):
        return PendingWork()
    if isinstance(planned, Blocked):
        return PendingWork(frozenset(members), planned.reason)
    lines = planned.describe()[:3]
    if planned.blocked is not None:
        return PendingWork(frozenset(members), "; ".join((*lines, planned.blocked.reason)))
    affected = frozenset(member for step in (*planned.actions, *planned.waits) for member in affected_by(step))
    return PendingWork(affected, "; ".join(lines))


def serving_primary(spec: ReplicationSpec, view: ReplicationView) -> Member | None:
    """Return the reachable primary, or None if there is none or it is ambiguous."""
    primary = decide_primary(ReplicationState(spec, view)).primary
    return primary.member if primary else None


def group_switchover_candidate(
    state: ReplicationState,
    primary: ServerView,
    desired: int | None = None,
    *,
    among: Collection[Member],
    avoided: Collection[str] = (),
) -> Member | None:
    """Return the eligible replica to promote, or None. Prefer the ordinal `desired`, and then the least lag.

    `among` restricts the candidates, and `avoided` excludes those on these Kubernetes nodes.
    """

    def describe(node: ServerView) -> Candidate:
        return Candidate(node.member, node.history.offset, requested=node.member.ordinal == desired)

    eligible = [
        node
        for member, node in state.nodes.items()
        if member in among and node is not primary and state.can_switch_over_to(node, primary)
        if not is_avoided(node.endpoint.node_name, primary.endpoint.node_name, avoided)
    ]
    best = switchover_target(eligible, describe, primary_offset=primary.history.offset)
    return best.member if best else None
