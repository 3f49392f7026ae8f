"""Removal of replicas and Sentinels: moves the primaries and the monitoring off their Pods while all still run."""

from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace

from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.rollout import leaving_primaries, plan_scale_in
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError, ValkeyctlError, WaitReason
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.placement.avoidance import AVOIDANCE_REMEDY, describe_avoided
from valkeyctl.dataplane.reconcile.plan import Done, Plan, Steps
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.replication.election import decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.state import ReplicationState
from valkeyctl.dataplane.replication.steps import Action
from valkeyctl.dataplane.sentinel.model import Sentinel, sentinel
from valkeyctl.kube.avoided_nodes import read_avoided_nodes
from valkeyctl.kube.pods.discovery import MemberDiscovery, SentinelDiscovery, cluster_domain_of
from valkeyctl.kube.pods.state import read_failover_modes, read_pod_states
from valkeyctl.kube.records.desired_state import GroupMembers, SentinelConfig, read_desired_state, write_desired_state
from valkeyctl.kube.records.status import read_status
from valkeyctl.kube.sentinels import sentinel_access_of
from valkeyctl.operations.inputs.change import Change, PreflightInputs
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import WRITE_RETRY_S, InstanceRef
from valkeyctl.operations.inputs.session import hold_update_lease, kube_client, read_published_state
from valkeyctl.operations.observe.live_instance import LiveGroup, LiveInstance, find_group, find_instance, shard_sizes
from valkeyctl.operations.plan.rollout_model import (
    ObservedCluster,
    ObservedGroup,
    ObservedInstance,
    Pods,
    copy_flaw,
    group_switchover_candidate,
    rollout_pods,
)
from valkeyctl.operations.plan.rollout_preview import describe_switchover
from valkeyctl.operations.steps.pause import holds_data
from valkeyctl.operations.steps.pods.dns import DnsExpiry
from valkeyctl.operations.steps.primary.mode import current_strategy
from valkeyctl.operations.steps.primary.sentinel import reconcile_sentinels
from valkeyctl.operations.steps.primary.switchover import GroupLoop, SwitchoverStrategy
from valkeyctl.operations.steps.progress import PulumiOperation
from valkeyctl.operations.steps.rollout.servers import EXTRA_SWITCHOVER_S

SCALE_IN_TIMEOUT_S = 60.0
"""Seconds allowed for a remaining member to synchronize and become primary. On timeout, no replica is removed."""
_API_RETRY_S = 20.0
"""Seconds for which requests are retried while the API server is unavailable."""


def departing_members(ref: InstanceRef, replicas: int, *, api_retry_s: float = 0.0) -> Sequence[Member]:
    """Return the members that a formed instance's workloads still request beyond `replicas` replicas per shard.

    This reads the live workloads, so an update that was killed between two of them resumes correctly. Temporary
    replicas do not count, because the rollout removes them. Raises KubeError.
    """
    api = kube_client(ref, retry_s=api_retry_s)
    status = read_status(api, ref.namespace, ref.instance)
    if status is None or not status.formed or status.destroying:
        return ()
    if (published := read_published_state(api, ref)) and published.temporary_members:
        return ()
    sizes = shard_sizes(ref, MemberDiscovery(api, ref.namespace, ref.instance))
    return [Member(shard, ordinal) for shard, size in enumerate(sizes) for ordinal in range(1 + replicas, size)]


def preview_scale_in(desired: PreflightInputs) -> list[str]:
    """Return the preview lines for Sentinel scaling, and for a pending removal of members and its switchovers.

    Omits what cannot be observed, because other checks report an unreachable API server.
    """
    if desired.paused:
        return []
    lines = list(filter(None, [_preview_sentinel_scaling(desired.sentinel_config, desired)]))
    with suppress(ValkeyctlError):
        if removed := departing_members(desired, desired.replicas):
            lines.append(f"remove {', '.join(map(str, removed))}")
            preview = _preview_group_switchover if desired.is_replication_group else _preview_cluster_switchovers
            lines += preview(desired, keep=1 + desired.replicas)
    return lines


def _preview_cluster_switchovers(ref: InstanceRef, *, keep: int) -> list[str]:
    """Return a line for each primary on a departing member. Its successor is not known in advance."""
    cluster = find_instance(ref)
    leaving = leaving_primaries(cluster.spec, cluster.observe(), keep=keep) if cluster else ()
    return [describe_switchover(primary.member, None) for primary in leaving]


def _preview_group_switchover(ref: InstanceRef, *, keep: int) -> list[str]:
    """Return a line if the primary is on a departing member."""
    if (group := find_group(ref)) is None:
        return []
    observed = group.observe()
    state = ReplicationState(observed.spec, observed.view)
    if (primary := _departing_primary(state, keep)) is None:
        return []
    avoided = read_avoided_nodes(group.api, ref.namespace, ref.instance)
    target = group_switchover_candidate(state, primary, among=state.spec.members[:keep], avoided=avoided)
    return [describe_switchover(primary.member, target)]


def prepare_scale_in(change: Change) -> None:
    """Switch over from the primaries that a scale-in removes, and deregister the Sentinels that it removes. Idempotent.

    Raises BlockedError if no remaining member can take over in time, and LeaseHeldError, ReconcileInterruptedError or
    KubeError.
    """
    new = change.new
    engine = change.engine
    if new.paused:  # `replicas` cannot change in a pause; surplus members belong to shards being deleted.
        return
    if departing_members(new, new.replicas, api_retry_s=WRITE_RETRY_S):
        with hold_update_lease(kube_client(new, retry_s=_API_RETRY_S), new, engine) as lease:
            move_primaries(new, new.replicas, PulumiOperation(engine, lease), is_cluster=not new.is_replication_group)
    if new.sentinel_config is not None:
        _deregister_departing_sentinels(new.sentinel_config, new, engine)


def move_primaries(ref: InstanceRef, replicas: int, operation: Operation, *, is_cluster: bool) -> Member | None:
    """Switch each primary on a departing member over to one that remains. The caller must hold the Lease.

    Returns the new primary of a replication group, or None if that has not moved.
    """
    try:
        if is_cluster and (cluster := find_instance(ref, retry_s=_API_RETRY_S)):
            _require_remaining_copies(ref, cluster, 1 + replicas)
            _move_cluster_primaries(cluster, 1 + replicas, operation)
        elif not is_cluster and (group := find_group(ref, retry_s=_API_RETRY_S)):
            _require_remaining_copies(ref, group, 1 + replicas)
            return _move_group_primary(group, 1 + replicas, operation)
    except DeadlineExceededError as error:
        raise _scale_in_blocked(ref, replicas, error.pending) from error
    return None


def _require_remaining_copies(ref: InstanceRef, live: LiveInstance | LiveGroup, keep: int) -> None:
    """Raise BlockedError if a shard would keep no good copy, because a remaining Pod or its PVC is being deleted.

    The planners wait for a copy that only lags, but they do not observe Kubernetes.
    """
    pods = rollout_pods(read_pod_states(live.discovery, [m for m in live.spec.members if m.ordinal < keep]))
    if not any(pod.terminating or pod.volume_terminating for pod in pods.values()):
        return
    if isinstance(live, LiveInstance):
        instance = ObservedCluster(live.spec, live.observe())
    else:
        observed = live.observe()
        instance = ObservedGroup(observed.spec, observed.view)
    if cause := missing_copy(instance, pods):
        raise _scale_in_blocked(ref, keep - 1, cause)


def missing_copy(instance: ObservedInstance, remaining: Pods) -> str:
    """Describe the first shard with data in which none of the `remaining` Pods is a good copy, or return "". Pure."""
    for index, shard in instance.shards.items():
        flaws = {member: copy_flaw(instance, remaining, member) for member in remaining if member.shard == index}
        if not shard.takes_no_writes and all(flaws.values()):
            return "; ".join(f"{member} {flaw}" for member, flaw in flaws.items())
    return ""


def _scale_in_blocked(ref: InstanceRef, replicas: int, cause: str) -> BlockedError:
    return BlockedError(
        "cannot move the primary off the departing Pods, so no replica was removed",
        where=ref.instance,
        cause=cause,
        remedy=f"Restore the previous `replicas`, run `pulumi up` until the instance is Ready, then set "
        f"`replicas: {replicas}`.",
    )


def _move_cluster_primaries(cluster: LiveInstance, keep: int, operation: Operation) -> None:
    """Switch the primary of each shard over to one of its first `keep` members."""
    leaving = leaving_primaries(cluster.spec, cluster.observe(), keep=keep)
    remaining = [Member(primary.member.shard, ordinal) for primary in leaving for ordinal in range(keep)]
    DnsExpiry(Deadline.after(SCALE_IN_TIMEOUT_S)).wait(cluster.discovery, remaining, operation)
    avoided = read_avoided_nodes(cluster.api, cluster.discovery.namespace, cluster.spec.instance) if leaving else ()
    reconcile_cluster(
        cluster.spec,
        cluster.discovery,
        cluster.dialer,
        # Switchovers run sequentially, and after a rollout every shard may need one.
        deadline_s=SCALE_IN_TIMEOUT_S + max(0, len(leaving) - 1) * EXTRA_SWITCHOVER_S,
        operation=operation,
        planner=lambda spec, view: plan_scale_in(spec, view, keep=keep, avoided=avoided),
    )


def _move_group_primary(group: LiveGroup, keep: int, operation: Operation) -> Member | None:
    """Switch the primary of a replication group over to one of its first `keep` members, and return that."""
    with ExitStack() as stack:
        mode = current_strategy(group, stack)
        view = _group_loop(group, mode, operation).reconcile(
            lambda spec, view: plan_group_scale_in(spec, view, keep=keep), SCALE_IN_TIMEOUT_S
        )
        state = ReplicationState(mode.with_primary(group.spec), view)
        if (primary := _departing_primary(state, keep)) is None:
            return None
        # A member whose agent runs another failover mode would not accept the role.
        agent_modes = read_failover_modes(group.discovery)
        remaining = group.spec.members[:keep]
        eligible = [member for member in remaining if agent_modes.get(member) == agent_modes.get(primary.member)]
        best = group_switchover_candidate(state, primary, among=eligible)
        if best is None:
            cause = f"a change of `architecture` has not reached all Pods, so none can succeed {primary.member}"
            raise _scale_in_blocked(group.ref, keep - 1, cause)
        avoided = read_avoided_nodes(group.api, group.ref.namespace, group.ref.instance)
        target = group_switchover_candidate(state, primary, among=eligible, avoided=avoided)
        if target is None:
            raise BlockedError(
                f"cannot move the primary off the departing Pod of {primary.member}, so no replica was removed",
                where=group.ref.instance,
                cause=describe_avoided(best, state.nodes[best].endpoint.node_name),
                remedy=f"{AVOIDANCE_REMEDY} Then run `pulumi up` again.",
            )
        _group_loop(group, mode, operation).switch_over(target, primary.member)
        return target


def _departing_primary(state: ReplicationState, keep: int) -> ServerView | None:
    primary = decide_primary(state).primary
    # The agents attach another member to a source by themselves.
    return None if primary is None or primary.member.ordinal < keep or state.spec.has_source else primary


def plan_group_scale_in(spec: ReplicationSpec, view: ReplicationView, *, keep: int) -> Plan[Action]:
    """Return Done if the primary is among the first `keep` members, or one of those can be promoted now. Pure.

    `spec` includes the members being removed. An unknown primary is awaited, because it may be one of them. Once it is
    known, the plan includes the repairs that attach replicas to it, because the Lease keeps the agents from doing so.
    """
    state = ReplicationState(spec, view)
    primary = decide_primary(state).primary
    if primary is None:
        return Steps((), (Wait(Member(0, 0), "exactly one primary is reachable: it may be a departing member"),))
    remaining = spec.members[:keep]
    if primary.member in remaining or group_switchover_candidate(state, primary, among=remaining) is not None:
        return Done()
    repairs = plan(spec, view)
    condition = f"it is in sync with the departing primary {primary.member}"
    return Steps(
        repairs.actions if isinstance(repairs, Steps) else (),
        tuple(Wait(member, condition, WaitReason.REPLICA_SYNC) for member in remaining),
    )


def _group_loop(group: LiveGroup, mode: SwitchoverStrategy, operation: Operation) -> GroupLoop:
    return GroupLoop(group, mode, operation, Deadline.after(SCALE_IN_TIMEOUT_S))


def _preview_sentinel_scaling(sentinels: SentinelConfig | None, ref: InstanceRef) -> str:
    """Return a preview line if the number of the instance's own Sentinels changes, otherwise ""."""
    with suppress(ValkeyctlError):  # An unreachable API server is reported elsewhere.
        existing = _own_sentinels(sentinels, ref)
        if sentinels is None or not existing:
            return ""
        if departing := [member for member in existing if member.ordinal >= sentinels.replicas]:
            return f"remove Sentinels: {', '.join(map(str, departing))}"
        if added := [member for member in map(sentinel, range(sentinels.replicas)) if member not in existing]:
            return f"add Sentinels: {', '.join(map(str, added))}"
    return ""


def _own_sentinels(sentinels: SentinelConfig | None, ref: InstanceRef) -> Collection[Sentinel]:
    """Return the existing Sentinels of the instance's own set."""
    if sentinels is None or not sentinels.own:
        return ()
    return SentinelDiscovery(kube_client(ref), ref.namespace, sentinels.set_name, sentinels.port).existing_members()


def _deregister_departing_sentinels(sentinels: SentinelConfig, ref: InstanceRef, engine: Engine) -> None:
    """Make departing Sentinels stop monitoring, and the remaining ones forget them. Idempotent.

    The agents receive the smaller set first, so that they do not register the group with those Sentinels again. Raises
    LeaseHeldError, BlockedError, DeadlineExceededError, ReconcileInterruptedError or KubeError.
    """
    if all(member.ordinal < sentinels.replicas for member in _own_sentinels(sentinels, ref)):
        return
    group = find_group(ref, retry_s=_API_RETRY_S)
    # The Sentinels do not monitor an instance that has a source.
    if group is None or group.spec.has_source or not holds_data(group.api, ref):
        return
    domain = next(map(cluster_domain_of, group.discovery.pods()), None)
    members = GroupMembers(
        ref.namespace, ref.instance, len(group.spec.members) - 1, ref.port, domain, group.spec.external
    )
    with hold_update_lease(group.api, ref, engine) as lease, ExitStack() as stack:
        published = read_desired_state(group.api, ref.namespace, ref.instance)
        if published is not None and published.sentinel_config is not None:
            remaining = replace(published.as_group.replication, sentinel=sentinels)
            write_desired_state(group.api, ref.namespace, replace(published, owner=ref.owner, replication=remaining))
        access = sentinel_access_of(sentinels, members, group.api, ref.transport, group.dialer.credentials)
        mode = current_strategy(replace(group, sentinels=access), stack)
        reconcile_sentinels(_group_loop(group, mode, PulumiOperation(engine, lease)))
