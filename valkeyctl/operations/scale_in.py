"""Scale-in of a cluster: moves primaries off departing Pods, checks capacity and guards shard deletion."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from valkeyctl.dataplane.cluster.capacity import CapacityCheck
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.reconcile import converge
from valkeyctl.dataplane.cluster.rollout import leaving_primaries, plan_retreat
from valkeyctl.dataplane.errors import Blocked, DeadlineExceeded, ValkeyctlError
from valkeyctl.dataplane.model import Member, Spec, member_of_host, one_line
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.slots import EMPTY, Layout, SlotSet, planned_layout, union
from valkeyctl.dataplane.steps import counted
from valkeyctl.dataplane.view import JobState, NodeView, Role, View
from valkeyctl.kube.client import Api
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.labels import status_name, workload_name
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.status import InstanceStatus, read_status
from valkeyctl.operations.drift import present, sizes_of
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import WRITE_PATIENCE_S, Place
from valkeyctl.operations.rollout import EXTRA_SWITCHOVER_S
from valkeyctl.operations.session import api_of, hold_for_up

# ----------------------------------------------------------------------------------------------------------------------
# Removing replicas: switch each departing primary over to a remaining member while all Pods still run.

WITHIN_S = 60.0
"""Seconds allowed for a remaining member to synchronize and become primary. On timeout, no replica is removed."""
REPLICA_SCALE_IN_PATIENCE_S = 20.0


@dataclass(frozen=True)
class ReplicaScaleIn:
    """The desired number of replicas per shard, and the settings to connect to the servers."""

    replicas: int
    port: int = 6379
    credentials: Mapping[str, str | None] | None = None


def members_that_go(place: Place, replicas: int, *, patience_s: float = 0.0) -> Sequence[Member]:
    """Return the members that a formed instance's StatefulSets still request beyond `replicas` replicas per shard.

    This reads the live StatefulSets, so an update that was killed between two of them resumes correctly. Raises
    KubeError.
    """
    api = api_of(place, patience_s=patience_s)
    status = read_status(api, place.namespace, place.instance)
    if status is None or not status.formed or status.destroying:
        return ()
    sizes = sizes_of(place, Directory(api, place.namespace, place.instance))
    return [Member(shard, ordinal) for shard, size in enumerate(sizes) for ordinal in range(1 + replicas, size)]


def roles_that_move(place: Place, declared: ReplicaScaleIn) -> list[str]:
    """Return a preview line for each primary on a departing member, or none if the cluster cannot be observed."""
    with suppress(ValkeyctlError):
        cluster = present(place, port=declared.port, credentials=declared.credentials)
        if cluster is not None:
            owners = leaving_primaries(cluster.spec, cluster.look(), keep=1 + declared.replicas)
            return [f"move the role of {owner.member}, a primary, to a member that stays" for owner in owners]
    return []


def retreat(place: Place, declared: ReplicaScaleIn, engine: Engine, tell: Callable[[str], None]) -> None:
    """Switch over all primaries on departing members, under the instance's Lease. Idempotent.

    Raises Blocked if no remaining member can take over in time, and LeaseHeld, Interrupted or KubeError.
    """
    cluster = present(
        place, port=declared.port, credentials=declared.credentials, patience_s=REPLICA_SCALE_IN_PATIENCE_S
    )
    if cluster is None:
        return
    keep = 1 + declared.replicas

    def progress(now: Progress) -> None:
        for step in now.new:
            engine.info(step.message)
        tell(now.text)

    with hold_for_up(cluster.api, place, engine, tell) as lease:
        # Switchovers run sequentially, and after a rollout every shard may need one.
        moving = leaving_primaries(cluster.spec, cluster.look(), keep=keep)
        within_s = WITHIN_S + max(0, len(moving) - 1) * EXTRA_SWITCHOVER_S

        def may_go_on() -> None:
            engine.require()
            lease.check()

        try:
            converge(
                cluster.spec,
                cluster.directory,
                cluster.dialer,
                deadline_s=within_s,
                progress=progress,
                may_go_on=may_go_on,
                decide=lambda spec, view: plan_retreat(spec, view, keep=keep),
            )
        except DeadlineExceeded as error:
            raise Blocked(
                f"replicas can't be taken out now, and none was: {error.pending}",
                where=place.instance,
                remedy=f"Bring the instance into order with its present replicas first, then declare "
                f"{declared.replicas}.",
            ) from error


# ----------------------------------------------------------------------------------------------------------------------
# Removing shards: check that the remaining shards have enough memory for all slots.
#
# `SlotAssignment` repeats this check before it migrates slots, but Pulumi updates other objects first, such as the
# agents' RBAC rules. After a refusal at that point, the agents could no longer repair a shard that keeps its slots.


@dataclass(frozen=True)
class ShardScaleIn:
    """The desired state after a scale-in. `slots` is any explicit layout; `settings` are the live directives."""

    shards: int
    replicas: int
    slots: Layout | None
    settings: Mapping[str, str]
    port: int = 6379
    credentials: Mapping[str, str | None] | None = None


def refuse_too_few(place: Place, declared: ShardScaleIn, engine: Engine, *, patience_s: float) -> None:
    """Raise Blocked if the slots of the shards being removed do not fit into the remaining shards. Read-only.

    A return to the shard count of the last successful update is always allowed, so that an unfinished update can be
    reverted. Also raises SecretMissing or another KubeError.
    """
    api = api_of(place, patience_s=patience_s)
    leaving = Directory(api, place.namespace, place.instance, declared.port).beyond(declared.shards)
    status = read_status(api, place.namespace, place.instance) if leaving else None
    # The count is 0 if no `up` has finished since the status was created; `SlotAssignment` then checks the capacity.
    if status is None or not status.formed or status.shards in (0, declared.shards):
        return
    cluster = present(place, port=declared.port, credentials=declared.credentials, patience_s=patience_s)
    if cluster is None:
        return
    spec = Spec(
        place.instance,
        declared.shards,
        declared.replicas,
        declared.slots or planned_layout(declared.shards),
        explicit=declared.slots is not None,
        formed=True,
        leaving=leaving,
    )
    try:
        CapacityCheck(cluster.dialer, declared.settings, engine.warn).survey(
            spec, observe(spec, cluster.directory(), cluster.dialer)
        )
    except Blocked as error:
        raise Blocked(f"no shard was taken out: {error.problem}", where=place.instance, remedy=error.remedy) from error


# ----------------------------------------------------------------------------------------------------------------------
# The deletion guard of a shard's StatefulSet. `objection` is the pure decision, and `require_release` applies it.

RELEASE_TIMEOUT_S = 30.0
"""Seconds to retry while only unreachable members block a deletion. A server may be busy or restarting."""
_RETRY_INTERVAL_S = 0.5


class ShardStillNeeded(ValkeyctlError):  # noqa: N818 - named after the event
    """A shard cannot be deleted, because it holds data, is receiving data, or cannot be shown to be empty."""


@dataclass(frozen=True)
class ShardFacts:
    """The observed state of a shard that is about to be deleted.

    Attributes:
        answered: The shard's reachable nodes.
        silent: The shard's unreachable members.
        exists: Whether the shard's StatefulSet exists.
        replaced: Whether the nodes of other shards report that they own every slot, attribute no slot to this shard,
            and migrate slots only among themselves.
        moving: The slots migrating to or from the reachable nodes, as reported by either end.
        paused: Whether the instance is paused.
        awaited: The unreachable slot owners in other shards.
        said_to_own: Whether another node lists one of the unreachable members as a slot owner.
    """

    answered: Mapping[Member, NodeView]
    silent: tuple[Member, ...] = ()
    exists: bool = True
    replaced: bool = False
    moving: SlotSet = EMPTY
    paused: bool = False
    awaited: tuple[Member, ...] = ()
    said_to_own: bool = False

    @property
    def in_doubt(self) -> bool:
        """Return whether a retry may help: no data is known to be there, but a missing reply prevents proof."""
        return (
            self.exists
            and bool(self.silent)
            and not (self.replaced or self.paused or self.said_to_own or _describe_data(self))
        )

    @property
    def has_left(self) -> bool:
        """Return whether the shard is fully drained: every member is reachable, empty and has no peers."""
        return not self.silent and all(node.is_empty and not node.peers for node in self.answered.values())


def decides_status(status: InstanceStatus | None) -> bool:
    """Return whether the status alone permits the deletion. Pure.

    It does if the status is missing, the instance is being destroyed, or no update has ever finished. In the last case
    Pulumi's state has no `SlotAssignment`, whose deletion would mark the instance as being destroyed.
    """
    return status is None or status.destroying or not status.finished


def objection(shard: int, facts: ShardFacts) -> str:
    """Return the reason why the shard must not be deleted, or "" if it may be. Pure.

    A shard holds data while it owns slots, and also while it imports them: in a key-by-key migration, the source
    deletes each key while it still owns the slot. Replicas hold only copies. An unreachable member may hold data,
    unless other shards own all slots and migrate none to it. That exception keeps a Pod that cannot start from blocking
    the deletion.
    """
    if not facts.exists:
        return ""
    if data := _describe_data(facts):
        return f"shard s{shard} still holds data: {data}"
    if facts.silent and not facts.replaced:
        if facts.paused:
            return (
                f"shard s{shard} may still hold data: the instance is paused, and what is on its volumes can't be asked"
            )
        awaited = facts.awaited if facts.in_doubt else ()
        detail = f", nor did {_join_members(awaited)}, to say whose the slots are" if awaited else ""
        return f"shard s{shard} may still hold data: {_join_members(facts.silent)} did not answer{detail}"
    return ""


def _join_members(members: Collection[Member]) -> str:
    return one_line(", ".join(map(str, members)), 80)


def _describe_data(facts: ShardFacts) -> str:
    """Describe the slots or keys that the reachable nodes hold or are importing, or return "" if there are none."""
    nodes = facts.answered.items()
    if owned := ", ".join(f"{member} owns {len(node.slots)} slots" for member, node in nodes if node.slots):
        return owned
    if facts.moving:
        return f"it is being given {counted(facts.moving)}"
    primaries = [(member, node) for member, node in nodes if node.role is Role.PRIMARY]
    return ", ".join(f"{member} holds {node.keys} keys" for member, node in primaries if node.keys)


def _migrating_slots(node: NodeView) -> Mapping[str, SlotSet]:
    """Return the slots that a node is exporting or importing, keyed by the other node's ID."""
    transfers = [(job.other_id, job.slots) for job in node.jobs if job.state is JobState.RUNNING]
    transfers += [(other, SlotSet.of([slot])) for slot, other in (*node.migrating.items(), *node.importing.items())]
    return {peer_id: union(slots for other, slots in transfers if other == peer_id) for peer_id, _ in transfers}


def require_release(
    place: Place,
    shard: int,
    credentials: Mapping[str, str | None] | None,
    *,
    waiting: Callable[[str], None],
    patience_s: float = RELEASE_TIMEOUT_S,
) -> None:
    """Return only if the shard can be deleted safely. Read-only.

    An inconclusive result is retried for `patience_s` seconds, and `waiting` receives the reason each time. Kubernetes
    requests are retried for at most `WRITE_PATIENCE_S` seconds. Raises ShardStillNeeded, KubeError, or the errors of
    `waiting`.
    """
    api, until = api_of(place, patience_s=min(patience_s, WRITE_PATIENCE_S)), time.monotonic() + patience_s
    while not decides_status(status := read_status(api, place.namespace, place.instance)):
        facts = _gather_facts(api, place, shard, credentials, status)
        reason = objection(shard, facts)
        if not reason:
            return
        if not facts.in_doubt or time.monotonic() >= until:
            raise _refusal(place, shard, reason)
        waiting(f"{reason}; asking again for up to {patience_s:g} s")
        time.sleep(_RETRY_INTERVAL_S)


def _gather_facts(
    api: Api, place: Place, shard: int, credentials: Mapping[str, str | None] | None, status: InstanceStatus | None
) -> ShardFacts:
    directory = Directory(api, place.namespace, place.instance, _port(status))
    replica_counts = {
        str(workload["metadata"]["name"]): int(workload["spec"].get("replicas") or 0)
        for workload in directory.workloads()
    }
    name = workload_name(place.instance, shard)
    if name not in replica_counts:
        return ShardFacts({}, exists=False)
    pods = [member for member in map(directory.member_of, directory.pods()) if member is not None]
    shard_members = {member for member in pods if member.shard == shard}
    # Count at least one member even if no Pod exists, because the content of the volumes is then unknown.
    shard_members |= {Member(shard, ordinal) for ordinal in range(max(replica_counts[name], 0 if shard_members else 1))}
    resolved = read_credentials(api, place.namespace, credentials, instance=place.instance)
    dialer = dialer_for(place.transport, api, place.namespace, resolved)
    endpoints = directory()
    spec = _spec(place.instance, [*pods, *shard_members])
    shard_endpoints = {member: endpoint for member, endpoint in endpoints.items() if member.shard == shard}
    facts = facts_of(shard, shard_members, observe(spec, shard_endpoints, dialer))
    if not facts.has_left:
        # Also query the other shards for the slots that they own and migrate.
        facts = facts_of(shard, shard_members, observe(spec, endpoints, dialer))
    return replace(facts, paused=bool(status and status.declared and status.declared.paused))


def _refusal(place: Place, shard: int, told: str) -> ShardStillNeeded:
    return ShardStillNeeded(
        told,
        where=f"{place.namespace}/{workload_name(place.instance, shard)}",
        remedy="Run `pulumi up` until the cluster is Ready and this shard is empty. To give the whole instance up "
        f"with its data: kubectl -n {place.namespace} patch configmap {status_name(place.instance)} --type merge "
        """-p '{"data":{"destroying":"true"}}' and run it again.""",
    )


def facts_of(shard: int, mine: Collection[Member], view: View) -> ShardFacts:
    """Derive a shard's facts from an observation. `mine` are the shard's members. Pure."""
    answered = {member: node for member, node in view.nodes.items() if member.shard == shard}
    silent = tuple(member for member in sorted(mine) if member not in answered)
    ids = {node.node_id for node in answered.values()}
    moving = union(
        slots
        for member, node in view.nodes.items()
        for other, slots in _migrating_slots(node).items()
        if member.shard == shard or other in ids
    )
    owners = _unreachable_owners(view)
    return ShardFacts(
        answered,
        silent,
        replaced=_others_own_all_slots(shard, view),
        moving=moving,
        said_to_own=any(member.shard == shard for member in owners),
        awaited=tuple(sorted(member for member in owners if member.shard != shard)),
    )


def _unreachable_owners(view: View) -> set[Member]:
    """Return the unreachable members that own slots according to the reachable nodes."""
    owners = (
        member_of_host(node.endpoint.instance, peer.host)
        for node in view.nodes.values()
        for peer in node.peers.values()
        if peer.slots
    )
    return {member for member in owners if member is not None and member not in view.nodes}


def _others_own_all_slots(shard: int, view: View) -> bool:
    """Return whether the reachable nodes of other shards own every slot.

    Returns False if one of them attributes a slot to, or migrates a slot with, any node outside that set.
    """
    others = [node for member, node in view.nodes.items() if member.shard != shard]
    ids = {node.node_id for node in others}
    owned = union(node.slots for node in others if node.role is Role.PRIMARY)
    referenced_ids = {peer.node_id for node in others for peer in node.peers.values() if peer.slots}
    referenced_ids |= {other for node in others for other in _migrating_slots(node)}
    return owned == SlotSet.all() and referenced_ids <= ids


def _spec(instance: str, members: Collection[Member]) -> Spec:
    """Return a placeholder Spec that makes `observe` query these members. It is never used for planning."""
    return Spec(instance, 1, 0, planned_layout(1), leaving=tuple(sorted({*members} - {Member(0, 0)})))


def _port(status: InstanceStatus | None) -> int:
    return status.declared.port if status and status.declared else 6379
