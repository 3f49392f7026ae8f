"""Removal of shards: the deletion guard that `ShardGuard` enforces, and the capacity check of `Preflight`.

`SlotAssignment` repeats this check before it migrates slots, but Pulumi updates other objects first, such as the
agents' RBAC rules. After a refusal at that point, the agents could no longer repair a shard that keeps its slots.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.slots.capacity import CapacityCheck
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet, planned_layout, union
from valkeyctl.dataplane.cluster.steps import format_slots
from valkeyctl.dataplane.errors import BlockedError, ValkeyctlError
from valkeyctl.dataplane.model import CLIENT_PORT, ClusterSpec, Member, member_of_host, one_line, pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.view import ClusterView, JobState, NodeView, Role
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.labels import desired_state_name, status_name, workload_name
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.workloads import name_of, shard_of
from valkeyctl.kube.records.desired_state import ClusterSection, layout_of
from valkeyctl.kube.records.status import InstanceStatus, read_status
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import WRITE_RETRY_S, InstanceRef, SharedInputs
from valkeyctl.operations.inputs.session import dialer_of, kube_client
from valkeyctl.operations.observe.limits import settings_by_shard
from valkeyctl.operations.observe.live_instance import find_instance


def require_shard_capacity(desired: SharedInputs, section: ClusterSection, engine: Engine) -> None:
    """Raise BlockedError if the slots of the shards being removed do not fit into the remaining shards. Read-only.

    That includes an eviction without consent. A return to the shard count of the last successful update passes, so
    that an unfinished update can be reverted. Also raises SecretMissingError or another KubeError.
    """
    if desired.paused:
        return
    slots = layout_of(section.slots) if section.slots else None
    api = kube_client(desired, retry_s=WRITE_RETRY_S)
    leaving = MemberDiscovery(api, desired.namespace, desired.instance, desired.port).members_from_shard(desired.shards)
    status = read_status(api, desired.namespace, desired.instance) if leaving else None
    # The count is 0 if no `up` has finished since the status was created; `SlotAssignment` then checks the capacity.
    if status is None or not status.formed or status.shards in (0, desired.shards):
        return
    cluster = find_instance(desired, retry_s=WRITE_RETRY_S)
    if cluster is None:
        return
    spec = ClusterSpec(
        desired.instance,
        desired.shards,
        desired.replicas,
        slots or planned_layout(desired.shards),
        explicit=slots is not None,
        formed=True,
        leaving=leaving,
    )
    settings = settings_by_shard(cluster.discovery, desired.live_settings, desired.shards, desired.workload_revision)
    consent = desired.consent_after(status.consent.used, Loss.EVICTION, desired.eviction_subject)
    try:
        CapacityCheck(cluster.dialer, settings, engine, consent_line=consent.missing_line).needs_more_memory(
            spec, observe(spec, cluster.discovery(), cluster.dialer)
        )
    except BlockedError as error:
        raise BlockedError(
            "cannot scale in, so no shard was removed", where=desired.instance, cause=error.problem, remedy=error.remedy
        ) from error


DELETION_CHECK_TIMEOUT_S = 30.0
"""Seconds to retry while only unreachable members block a deletion. A server may be busy or restarting."""


class ShardStillNeededError(ValkeyctlError):
    """A shard cannot be deleted, because it holds data, is receiving data, or cannot be shown to be empty."""


@dataclass(frozen=True)
class ShardState:
    """The observed state of a shard that is about to be deleted.

    Attributes:
        reachable: The shard's reachable nodes.
        unreachable: The shard's unreachable members.
        exists: Whether the shard has a workload.
        others_own_all_slots: Whether the nodes of other shards report that they own every slot, attribute no slot to
            this shard, and migrate slots only among themselves.
        migrating_slots: The slots migrating to or from the reachable nodes, as reported by either end.
        paused: Whether the instance is paused.
        unreachable_owners: The unreachable slot owners in other shards.
        listed_as_owner: Whether another node lists one of the unreachable members as a slot owner.
    """

    reachable: Mapping[Member, NodeView]
    unreachable: tuple[Member, ...] = ()
    exists: bool = True
    others_own_all_slots: bool = False
    migrating_slots: SlotSet = EMPTY
    paused: bool = False
    unreachable_owners: tuple[Member, ...] = ()
    listed_as_owner: bool = False

    @property
    def inconclusive(self) -> bool:
        """Return whether a retry may help: no data is known to be there, but a missing reply prevents proof."""
        if not self.exists or not self.unreachable:
            return False
        is_decided = self.others_own_all_slots or self.paused or self.listed_as_owner or _describe_data(self)
        return not is_decided

    @property
    def is_drained(self) -> bool:
        """Return whether the shard is fully drained: every member is reachable, empty and has no peers."""
        return not self.unreachable and all(node.is_empty and not node.peers for node in self.reachable.values())


def status_permits_deletion(status: InstanceStatus | None) -> bool:
    """Return whether the status alone permits the deletion. Pure.

    It does if the status is missing, the instance is being destroyed, or no update has ever finished. In the last case
    Pulumi's state has no `SlotAssignment`, whose deletion would mark the instance as being destroyed.
    """
    return status is None or status.destroying or not status.finished


def deletion_blocker(shard: int, state: ShardState) -> str:
    """Return the reason why the shard must not be deleted, or "" if it may be. Pure.

    A shard holds data while it owns slots, and also while it imports them: in a key-by-key migration, the source
    deletes each key while it still owns the slot. Replicas hold only copies. An unreachable member may hold data,
    unless other shards own all slots and migrate none to it. That exception keeps a Pod that cannot start from blocking
    the deletion.
    """
    if not state.exists:
        return ""
    if data := _describe_data(state):
        return f"shard s{shard} still holds data: {data}"
    if state.unreachable and not state.others_own_all_slots:
        if state.paused:
            return f"shard s{shard} may still hold data: the instance is paused, so its volumes cannot be checked"
        unreachable_owners = state.unreachable_owners if state.inconclusive else ()
        detail = (
            f", and neither did the other slot owners {_join_members(unreachable_owners)}" if unreachable_owners else ""
        )
        return f"shard s{shard} may still hold data: {_join_members(state.unreachable)} did not respond{detail}"
    return ""


def _join_members(members: Collection[Member]) -> str:
    return one_line(", ".join(map(str, members)), 80)


def _describe_data(state: ShardState) -> str:
    """Describe the slots or keys that the reachable nodes hold or are importing, or return "" if there are none."""
    nodes = state.reachable.items()
    owners = [f"{member} owns {pluralize(len(node.slots), 'slot')}" for member, node in nodes if node.slots]
    if owners:
        return ", ".join(owners)
    if state.migrating_slots:
        return f"it is importing {format_slots(state.migrating_slots)}"
    primaries = [(member, node) for member, node in nodes if node.role is Role.PRIMARY]
    return ", ".join(f"{member} holds {pluralize(node.keys, 'key')}" for member, node in primaries if node.keys)


def _migrating_slots(node: NodeView) -> Mapping[str, SlotSet]:
    """Return the slots that a node is exporting or importing, keyed by the other node's ID."""
    transfers = [(job.other_id, job.slots) for job in node.jobs if job.state is JobState.RUNNING]
    transfers += [(other, SlotSet.of([slot])) for slot, other in (*node.migrating.items(), *node.importing.items())]
    return {peer_id: union(slots for other, slots in transfers if other == peer_id) for peer_id, _ in transfers}


def require_shard_drained(
    ref: InstanceRef, shard: int, operation: Operation, *, timeout_s: float = DELETION_CHECK_TIMEOUT_S
) -> None:
    """Return only if the shard can be deleted safely. Read-only.

    An inconclusive result is retried for `timeout_s` seconds, and `operation` receives the reason each time. Kubernetes
    requests are retried for at most `WRITE_RETRY_S` seconds. Raises ShardStillNeededError, KubeError, or the errors of
    `operation`.
    """
    api = kube_client(ref, retry_s=min(timeout_s, WRITE_RETRY_S))
    reason = ""
    poll = Poll("the members to respond", timeout_s, POLL_S, operation)
    for _ in poll:
        status = read_status(api, ref.namespace, ref.instance)
        if status_permits_deletion(status):
            return
        state = _observe_shard(api, ref, shard, status)
        if not (reason := deletion_blocker(shard, state)):
            return
        if not state.inconclusive:
            break
        poll.description = f"up to {timeout_s:g} s: {reason}"
    raise _refusal(ref, shard, reason)


def _observe_shard(api: Api, ref: InstanceRef, shard: int, status: InstanceStatus | None) -> ShardState:
    discovery = MemberDiscovery(api, ref.namespace, ref.instance, _port(status))
    if not any(shard_of(name_of(workload), ref.instance) == shard for workload in discovery.workloads()):
        return ShardState({}, exists=False)
    existing = discovery.existing_members()
    # Count at least one member even if no Pod exists, because the content of the volumes is then unknown.
    shard_members = {member for member in existing if member.shard == shard} or {Member(shard, 0)}
    dialer = dialer_of(ref, api)
    endpoints = discovery()
    spec = _observation_spec(ref.instance, [*existing, *shard_members])
    shard_endpoints = {member: endpoint for member, endpoint in endpoints.items() if member.shard == shard}
    state = shard_state_of(shard, shard_members, observe(spec, shard_endpoints, dialer))
    if not state.is_drained:
        # Also query the other shards for the slots that they own and migrate.
        state = shard_state_of(shard, shard_members, observe(spec, endpoints, dialer))
    return replace(state, paused=bool(status and status.desired and status.desired.paused))


def _refusal(ref: InstanceRef, shard: int, reason: str) -> ShardStillNeededError:
    return ShardStillNeededError(
        "refusing to delete the shard",
        cause=reason,
        where=f"{ref.namespace}/{workload_name(ref.instance, shard)}",
        remedy="Run `pulumi up` until the cluster is Ready and this shard is empty. To delete the whole instance "
        f"with its data, run `kubectl -n {ref.namespace} delete configmap {desired_state_name(ref.instance)}` and "
        f"`kubectl -n {ref.namespace} patch configmap {status_name(ref.instance)} --type merge "
        """-p '{"data":{"destroying":"true"}}'` and retry.""",
    )


def shard_state_of(shard: int, members: Collection[Member], view: ClusterView) -> ShardState:
    """Derive a shard's state from an observation. `members` are the shard's members. Pure."""
    reachable = {member: node for member, node in view.nodes.items() if member.shard == shard}
    unreachable = tuple(member for member in sorted(members) if member not in reachable)
    ids = {node.node_id for node in reachable.values()}
    migrating_slots = union(
        slots
        for member, node in view.nodes.items()
        for other, slots in _migrating_slots(node).items()
        if member.shard == shard or other in ids
    )
    owners = _unreachable_owners(view)
    return ShardState(
        reachable,
        unreachable,
        others_own_all_slots=_others_own_all_slots(shard, view),
        migrating_slots=migrating_slots,
        listed_as_owner=any(member.shard == shard for member in owners),
        unreachable_owners=tuple(sorted(member for member in owners if member.shard != shard)),
    )


def _unreachable_owners(view: ClusterView) -> set[Member]:
    """Return the unreachable members that own slots according to the reachable nodes."""
    owners = (
        member_of_host(node.endpoint.instance, peer.host)
        for node in view.nodes.values()
        for peer in node.peers.values()
        if peer.slots
    )
    return {member for member in owners if member is not None and member not in view.nodes}


def _others_own_all_slots(shard: int, view: ClusterView) -> bool:
    """Return whether the reachable nodes of other shards own every slot.

    Returns False if one of them attributes a slot to, or migrates a slot with, any node outside that set.
    """
    others = [node for member, node in view.nodes.items() if member.shard != shard]
    ids = {node.node_id for node in others}
    owned = union(node.slots for node in others if node.role is Role.PRIMARY)
    referenced_ids = {peer.node_id for node in others for peer in node.peers.values() if peer.slots}
    referenced_ids |= {other for node in others for other in _migrating_slots(node)}
    return owned == SlotSet.all() and referenced_ids <= ids


def _observation_spec(instance: str, members: Collection[Member]) -> ClusterSpec:
    """Return a placeholder `ClusterSpec` that makes `observe` query these members. It is never used for planning."""
    return ClusterSpec(instance, 1, 0, planned_layout(1), leaving=tuple(sorted({*members} - {Member(0, 0)})))


def _port(status: InstanceStatus | None) -> int:
    return status.desired.port if status and status.desired else CLIENT_PORT
