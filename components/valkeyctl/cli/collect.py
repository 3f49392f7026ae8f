"""Collection of each instance's status from Kubernetes and Valkey."""

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import repeat

from valkeyctl.cli.backup.backups import BackupOverview, backup_overview
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.cli.manual_changes import WRONG_ENDPOINTS, change_conditions
from valkeyctl.cli.members import (
    MemberOverview,
    SentinelOverview,
    SourceOverview,
    certificate_conditions,
    cluster_rows,
    password_conditions,
    replication_rows,
    sentinel_rows,
    source_overview,
    with_limits,
)
from valkeyctl.cli.memory import (
    MEMORY_HEADROOM,
    guard_conditions,
    limit_conditions,
    memory_conditions,
    read_pod_warnings,
    sentinel_memory_conditions,
)
from valkeyctl.cli.moving import bootstrap_conditions, moved_conditions
from valkeyctl.cli.placement import eviction_commands, partition_advice, partition_warning, with_remedy
from valkeyctl.cli.roles.group import desired_group, observe_group
from valkeyctl.cli.roles.history import LastPromotion, last_promotion
from valkeyctl.cli.rollout import canary_conditions, with_volume_changes
from valkeyctl.cli.volumes import expansion_conditions
from valkeyctl.dataplane.cluster.conditions import Report, report
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.rollout import defer_migration_until_upgraded
from valkeyctl.dataplane.cluster.slots.layout import Layout, planned_layout
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S
from valkeyctl.dataplane.errors import InvalidSlotsError, ValkeyctlError, WaitReason
from valkeyctl.dataplane.model import ClusterSpec, Member, pluralize, pod_name
from valkeyctl.dataplane.reconcile.plan import PlanLine, lines_of
from valkeyctl.dataplane.replication.conditions import GroupReport
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.dataplane.sentinel.model import Sentinel
from valkeyctl.dataplane.view import Condition, NodeView, Phase, Status, Unreachable
from valkeyctl.kube.api.errors import DesiredStateError, KubeError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.api.snapshot import Snapshot, prefetching
from valkeyctl.kube.labels import (
    CLUSTER,
    FAILOVER,
    REPLICA,
    pod_host,
)
from valkeyctl.kube.leases.reconcile import held_by
from valkeyctl.kube.pods.diagnosis import (
    SERVER_MEMORY_ADVICE,
    describe_pod_problems,
    log_hints,
    mark_served_data,
    overload_advice,
    paused_condition,
    pending_rollout,
    pod_conditions,
    pod_remarks,
    suggest_fixes,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery, running_pods
from valkeyctl.kube.pods.orphans import mark_orphans
from valkeyctl.kube.pods.placement import ToleranceCheck, placement_of, read_nodes, zones_of
from valkeyctl.kube.pods.state import NO_WORKLOAD_REASONS, PodState, mark_lost_nodes, read_pod_states
from valkeyctl.kube.records.desired_state import (
    ClusterSection,
    DesiredCluster,
    read_desired_state,
)
from valkeyctl.kube.records.overrides import Override, read_overrides
from valkeyctl.kube.records.status import (
    InstanceStatus,
)
from valkeyctl.kube.sentinels import SentinelAccess
from valkeyctl.operations.inputs.advisories import advisory_warnings
from valkeyctl.operations.observe.limits import PodLimits, read_limits
from valkeyctl.operations.observe.overrides import in_force
from valkeyctl.operations.steps.pods.agents import check_agents
from valkeyctl.operations.steps.pods.code import code_conditions
from valkeyctl.operations.steps.pods.enforcement import enforcement_conditions
from valkeyctl.operations.steps.pods.prefetch import observation_reads
from valkeyctl.operations.topology.source.reports import request_report

_MAX_PARALLEL = 4
_UNFINISHED_FIRST_UP = (
    "the first `pulumi up` has not created all Pods; if it failed, fix the cause that it reported and run it again"
)
_UNFINISHED_FENCE = Condition(
    "SourceLinked",
    Status.FALSE,
    "FenceInterrupted",
    "an update was interrupted while it made the instance a standby, and failover is suspended; run `pulumi up`",
)


@dataclass(frozen=True)
class Overview:
    """The status of one instance, as `valkeyctl status` shows it.

    Attributes:
        advice: Suggested fixes for Pod problems.
        todo: The first steps that `pulumi up` would take, or why it would be blocked.
        failure: The error of the last reconcile, if it is still relevant.
        failed_process: The process whose reconcile failed.
        busy: The current holder of the reconcile Lease, or "".
        problem: Why the instance could not be observed, or "".
        architecture: `cluster`, `failover` or `replica`.
        owner: `<organization>/<project>/<stack>/<instance>`, or "" if unknown.
        release: The last release of this project whose rollout completed, or "" if unknown.
        observed_at: The time of the conditions if they come from the status ConfigMap, or "" if they are current.
        failure_by_agent: The failed reconcile was an agent's, not that of `pulumi up`.
        last_failover: The last failover or switchover in the history, unless `members` contradicts it.
        source: The server outside the instance that it replicates, or None.
        backup: The last good backup, or None if the instance has no backups.
        empty_restart: The warning that a shard has restarted without its data, or "".
        lost_writes: The warning that acknowledged writes were lost, or "".
        overrides: The overrides that are in force.
        advisories: A warning for each vulnerable release that a server or Sentinel reports.
        unreachable: The servers and Sentinels that could not be queried.
    """

    namespace: str
    instance: str
    phase: str
    conditions: Sequence[Condition] = ()
    members: Sequence[MemberOverview] = ()
    advice: Sequence[str] = ()
    todo: Sequence[PlanLine] = ()
    failure: str = ""
    failed_process: str = ""
    busy: str = ""
    problem: str = ""
    server_version: str = ""
    architecture: str = CLUSTER
    owner: str = ""
    release: str = ""
    sentinels: Sequence[SentinelOverview] = ()
    observed_at: str = ""
    failure_by_agent: bool = False
    last_failover: LastPromotion | None = None
    source: SourceOverview | None = None
    backup: BackupOverview | None = None
    empty_restart: str = ""
    lost_writes: str = ""
    overrides: Sequence[Override] = ()
    advisories: Sequence[str] = ()
    unreachable: Sequence[Unreachable] = ()


def unhealthy_conditions(conditions: Sequence[Condition]) -> list[Condition]:
    """Return the conditions that are unhealthy or unknown."""
    return [condition for condition in conditions if not condition.is_healthy]


def overview(found: FoundInstance, transport: str, shared: Snapshot | None = None) -> Overview:
    """Observe one instance. A failure to reach it is reported in `Overview.problem` instead of being raised.

    With a `shared` snapshot, several instances read the Nodes and the lists of their namespace only once.
    """
    found = replace(found, api=found.api.with_snapshot(shared or Snapshot()))
    with prefetching(
        partial(found.dialer, transport),
        partial(password_conditions, found.discovery),
        partial(expansion_conditions, found.discovery),
        partial(code_conditions, found.api, found.namespace, found.instance),
        partial(change_conditions, found.api, found.namespace, found.instance, found.owner),
        partial(backup_overview, found.api, found.namespace, found.instance, found.status or InstanceStatus("")),
        partial(read_pod_warnings, found.discovery),
        partial(read_overrides, found.api, found.namespace, found.instance),
        lambda: _with_nodes(found.discovery, read_pod_states(found.discovery, found.desired.members)),
        *observation_reads(found.discovery, found.desired),
    ):
        return _with_overrides(found, _with_manual_changes(found, _overview(found, transport)), transport)


def _with_overrides(found: FoundInstance, current: Overview, transport: str) -> Overview:
    try:
        record = read_overrides(found.api, found.namespace, found.instance)
    except KubeError as error:
        return replace(current, problem=current.problem or f"cannot read the overrides: {error}")
    return replace(current, overrides=in_force(record, found.discovery, partial(found.dialer, transport)))


def _overview(found: FoundInstance, transport: str) -> Overview:
    recorded = _recorded(found)
    api = found.api
    discovery = found.discovery
    if found.architecture not in (CLUSTER, REPLICA, FAILOVER):
        problem = f"this version of valkeyctl does not support the architecture {found.architecture}"
        result = replace(recorded, problem=f"{problem}; use the version that created the instance")
    elif found.desired.paused:
        result = _paused(recorded, discovery)
    else:
        try:
            dialer = found.dialer(transport)
            is_cluster = found.architecture == CLUSTER
            observation = _observe_cluster(found, dialer) if is_cluster else _observe_group(found, dialer, transport)
            limits = read_limits(discovery)
            added = (*guard_conditions(discovery, dialer, observation.outcomes.values()), *canary_conditions(discovery))
        except ValkeyctlError as error:
            result = _unreachable(recorded, found, error)
        else:
            result = _current(recorded, found.status, observation, limits)
            result = replace(result, conditions=(*result.conditions, *added, *_tolerance(found, result, observation)))
            result = _with_agent_checks(found, result, observation)
    if (source := found.desired.source) is not None:
        observed = None
        with suppress(ValkeyctlError):  # `problem` has the cause.
            observed = request_report(discovery, transport)
        result = replace(result, source=source_overview(source, observed, found.status and found.status.source))
    if found.status and found.status.source and found.status.source.is_fencing and not result.busy:
        result = replace(result, conditions=(*result.conditions, _UNFINISHED_FENCE))
    result = replace(result, conditions=(*result.conditions, *moved_conditions(api, found.namespace, found.instance)))
    secret = (found.desired.credentials or {}).get("tls")
    pods = (pod_name(found.instance, member) for member in found.desired.members)
    hosts = [pod_host(found.instance, found.namespace, pod, found.desired.cluster_domain) for pod in pods]
    secrets = (*certificate_conditions(api, found.namespace, secret, hosts), *password_conditions(discovery))
    code = code_conditions(api, found.namespace, found.instance)
    versions = (*result.server_version.split(", "), *(sentinel.version for sentinel in result.sentinels))
    advisories = tuple(advisory_warnings(versions))
    conditions = (*result.conditions, *secrets, *code, *expansion_conditions(discovery))
    promotion = last_promotion(found.history, result.members)
    return replace(result, conditions=conditions, advisories=advisories, last_failover=promotion)


def overviews(found: Sequence[FoundInstance], transport: str) -> list[Overview]:
    """Observe several instances in parallel, and return their overviews in the same order."""
    with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
        return list(pool.map(overview, found, repeat(transport), repeat(Snapshot())))


def _recorded(found: FoundInstance) -> Overview:
    """Build the overview from the status ConfigMap, the Lease and the Jobs, without querying any server."""
    status = found.status or InstanceStatus("")
    return Overview(
        found.namespace,
        found.instance,
        status.phase or "Unknown",
        status.conditions,
        failure=status.failure,
        failed_process=status.failed_process,
        busy=_lease_holder(found),
        server_version=status.server_version,
        architecture=found.architecture,
        owner=found.owner,
        release=found.release,
        observed_at=status.observed_at,
        failure_by_agent=status.failure_details.by_agent,
        backup=backup_overview(found.api, found.namespace, found.instance, status),
        empty_restart=status.empty_restart_warning,
        lost_writes=status.lost_writes_warning,
    )


def _current(
    recorded: Overview,
    status: InstanceStatus | None,
    observation: _StatusObservation,
    limits: Mapping[Member, PodLimits],
) -> Overview:
    """Build the overview of an instance whose servers were queried."""
    pods = observation.pods
    todo = observation.todo
    phase = observation.report.phase
    if status and status.partial_bootstrap and phase is Phase.READY:
        phase = Phase.INITIALIZING
    hints = _fixes(status, mark_served_data(pods, observation.outcomes.values()))
    rollout = pending_rollout(pods)
    # Check the phase too, because wrong EndpointSlices or a full disk do not show in the plans.
    is_unsettled = todo or rollout or phase is not Phase.READY
    failure = _failure(status, pods) if status and is_unsettled else ""
    # If the user has to fix a Pod, omit the steps that wait for a missing Pod.
    steps = (line for line in todo if not (hints and line.wait_reason is WaitReason.POD_MISSING))
    memory = (
        *memory_conditions(observation.outcomes.values()),
        *limit_conditions(limits, observation.outcomes, pods),
        *sentinel_memory_conditions(observation.outcomes.values()),
    )
    if any(condition.type == MEMORY_HEADROOM for condition in memory):  # It gives the same advice, with a size.
        hints = [hint for hint in hints if hint != SERVER_MEMORY_ADVICE]
    configured = status.desired.conditions if status and status.desired else ()
    unfilled = bootstrap_conditions(status)
    return replace(
        recorded,
        phase=str(phase),
        conditions=(*observation.report.conditions, *memory, *pod_conditions(pods), *configured, *unfilled),
        members=with_limits(observation.members, pods, limits),
        sentinels=observation.sentinels,
        advice=(
            *hints,
            *observation.advice,
            *overload_advice(recorded.namespace, observation.outcomes.values()),
            *log_hints(pods, observation.outcomes),
        ),
        todo=(*steps, *map(PlanLine, rollout)),
        failure=failure,
        failed_process=recorded.failed_process if failure else "",
        server_version=observation.report.server_version,
        observed_at="",
        unreachable=[outcome for outcome in observation.outcomes.values() if isinstance(outcome, Unreachable)],
    )


def _known_zones(found: FoundInstance, read_zones: Mapping[str, str]) -> Mapping[str, str]:
    """Return the zones by node. Those that `pulumi up` has recorded stand in for Nodes that could not be read."""
    return {**(found.status.zones if found.status else {}), **read_zones}


def _tolerance(found: FoundInstance, current: Overview, observation: _StatusObservation) -> list[Condition]:
    """Return the condition `FaultTolerant` with its remedy, if it applies."""
    zones = _known_zones(found, observation.zones)
    primaries = observation.report.primaries
    check = ToleranceCheck(found.api, found.namespace, found.desired, zones)
    return [
        with_remedy(condition, eviction_commands(found.desired, observation.pods, primaries.values(), zones))
        for condition in check.conditions(current.phase, primaries, observation.pods)
    ]


def _with_agent_checks(found: FoundInstance, current: Overview, observation: _StatusObservation) -> Overview:
    """Add the conditions that the agents test. An instance that would not fail over is Degraded."""
    desired = found.desired
    is_ready = current.phase == Phase.READY
    pods = [one.endpoint.pod for one in observation.outcomes.values() if isinstance(one, NodeView | ServerView)]
    is_manual = found.architecture == REPLICA and desired.automatic_failover_s is None
    can_fail_over = desired.is_redundant and not is_manual and desired.source is None
    with ThreadPoolExecutor() as pool:
        checks = pool.submit(check_agents, found.api, found.namespace, pods)
        isolation = enforcement_conditions(found.discovery) if found.architecture == CLUSTER else []
    added = checks.result().conditions(is_ready=is_ready, can_fail_over=can_fail_over)
    phase = str(Phase.DEGRADED) if is_ready and unhealthy_conditions(added) else current.phase
    return replace(current, phase=phase, conditions=(*current.conditions, *added, *isolation))


def _with_manual_changes(found: FoundInstance, current: Overview) -> Overview:
    """Add the conditions about manual changes. An instance whose Services lead to the wrong Pods is Degraded."""
    added = change_conditions(found.api, found.namespace, found.instance, found.owner)
    is_misrouted = any(condition.reason == WRONG_ENDPOINTS for condition in added)
    if not is_misrouted or current.phase != Phase.READY:
        return replace(current, conditions=(*current.conditions, *added))
    not_ready = Condition("Ready", Status.FALSE, WRONG_ENDPOINTS)
    conditions = [not_ready if condition.type == not_ready.type else condition for condition in current.conditions]
    return replace(current, phase=str(Phase.DEGRADED), conditions=(*conditions, *added))


def _unreachable(recorded: Overview, found: FoundInstance, error: ValkeyctlError) -> Overview:
    """Build the overview of an instance whose servers cannot be queried, from its Pods if those can be read."""
    discovery = found.discovery
    pods = list[PodState]()
    with suppress(ValkeyctlError):
        pods = read_pod_states(discovery, (*found.desired.members, *discovery.members_from_shard(found.desired.shards)))
        pods = mark_orphans(discovery.api, found.namespace, found.instance, pods)
    members = [
        MemberOverview(pod.pod, "unknown", node=pod.node, problem="; ".join(pod_remarks(pod)), shard=pod.member.shard)
        for pod in pods
    ]
    advice = _fixes(found.status, pods)
    return replace(recorded, phase=str(Phase.UNREACHABLE), members=members, advice=advice, problem=str(error))


def _fixes(status: InstanceStatus | None, pods: Sequence[PodState]) -> list[str]:
    """Return the fixes for the Pods. Before the instance was first Ready, a missing workload has not been lost."""
    created = [pod for pod in pods if pod.reason not in NO_WORKLOAD_REASONS]
    if status is None or status.formed or len(created) == len(pods):
        return suggest_fixes(pods)
    return [_UNFINISHED_FIRST_UP, *suggest_fixes(created)]


def _paused(recorded: Overview, discovery: MemberDiscovery) -> Overview:
    """Build the overview of a paused instance. No server is queried, and no Pod is expected."""
    try:
        running = running_pods(discovery)
    except ValkeyctlError as error:
        return replace(recorded, phase=str(Phase.UNREACHABLE), problem=str(error))
    current = replace(recorded, conditions=(paused_condition(running),), observed_at="")
    if not running:
        return replace(current, phase=str(Phase.PAUSED), failure="", failed_process="")
    stop = PlanLine(f"stop {pluralize(len(running), 'Pod')}, because `paused` is set")
    return replace(current, phase=str(Phase.DEGRADED), todo=(stop,))


def _failure(status: InstanceStatus, pods: Sequence[PodState]) -> str:
    """Return the message of the last failure, without its Pod problems if the conditions show the same ones now."""
    details = status.failure_details
    # A failure lists the Pods of servers only.
    current = tuple(describe_pod_problems([pod for pod in pods if not isinstance(pod.member, Sentinel)]))
    return details.summary if current and current == details.pod_problems else status.failure


def _lease_holder(found: FoundInstance) -> str:
    path = path_of("coordination.k8s.io/v1", "leases", found.namespace, found.instance)
    with suppress(KubeError):
        lease = found.api.find(path)
        return held_by(lease) if lease is not None else ""
    return ""


@dataclass(frozen=True)
class _StatusObservation:
    """The result of querying an instance. `outcomes` has each server's reply or error; `todo` is the plan."""

    report: Report | GroupReport
    pods: Sequence[PodState]
    zones: Mapping[str, str]
    outcomes: Mapping[Member, object]
    todo: Sequence[PlanLine]
    members: Sequence[MemberOverview] = ()
    sentinels: Sequence[SentinelOverview] = ()
    advice: Sequence[str] = ()


def _observe_cluster(found: FoundInstance, dialer: Dialer) -> _StatusObservation:
    discovery = found.discovery
    # The workloads name the topology. The status may be missing, or lack its section.
    desired = replace(found.desired, cluster=found.desired.cluster or ClusterSection(layout={})).as_cluster
    detailed = _desired_spec(found)
    spec = ClusterSpec(
        found.instance,
        desired.shards,
        desired.replicas,
        _layout(desired),
        explicit=detailed is not None and detailed.explicit,
        formed=bool(found.status and found.status.formed),
        persistent=desired.persistent,
        leaving=discovery.members_from_shard(desired.shards),
        takeover_after_s=None if detailed is None else detailed.takeover_after_s,
    )
    view = observe(spec, discovery(), dialer, timeout_s=STATUS_TIMEOUT_S)
    pods, zones = _with_nodes(discovery, read_pod_states(discovery, spec.all_members))
    # Plan as `pulumi up` does, which may replace outdated Pods before it migrates slots.
    outdated = any(pod.needs_replacement for pod in pods if pod.member in spec.members)
    todo = lines_of(plan(defer_migration_until_upgraded(spec, view, outdated=outdated), view))
    rows = cluster_rows(spec, view, pods, zones)
    return _StatusObservation(report(spec, view), pods, zones, view.outcomes, todo, rows)


def _observe_group(found: FoundInstance, dialer: Dialer, transport: str) -> _StatusObservation:
    api = found.api
    discovery = found.discovery
    desired = desired_group(found)
    uses_lease = desired.replication.automatic_failover_s is not None
    observed, access = observe_group(found, dialer, transport)
    pods, zones = _with_nodes(discovery, [*read_pod_states(discovery, observed.spec.members), *_sentinel_pods(access)])
    placement = placement_of(api, pods, known_zones=_known_zones(found, zones))
    advice = partition_advice(observed.view, placement, uses_lease=uses_lease)
    if not advice and observed.report.phase is Phase.READY and observed.view.primaries:
        advice = partition_warning(desired, observed.view.primaries[0].member, placement)
    return _StatusObservation(
        observed.report,
        pods,
        zones,
        {**observed.view.outcomes, **(observed.sentinels.view.outcomes if observed.sentinels else {})},
        (*lines_of(observed.plan), *lines_of(observed.sentinel_plan)),
        replication_rows(observed, pods, zones),
        sentinel_rows(observed, pods, zones),
        advice,
    )


def _with_nodes(discovery: MemberDiscovery, pods: Sequence[PodState]) -> tuple[Sequence[PodState], Mapping[str, str]]:
    """Mark the Pods that are orphaned, on an outdated PVC or on a lost node. Return them with the zone of each node."""
    pods = mark_orphans(discovery.api, discovery.namespace, discovery.instance, with_volume_changes(discovery, pods))
    nodes: Sequence[Object] = []
    with suppress(KubeError):  # RBAC may not allow reading nodes.
        nodes = read_nodes(discovery.api, (pod.node for pod in pods if pod.node))
    return mark_lost_nodes(pods, nodes), zones_of(nodes)


def _sentinel_pods(access: SentinelAccess | None) -> list[PodState]:
    """Read the Pod state of the desired Sentinels. Returns [] if the group has none. Raises KubeError."""
    if access is None:
        return []
    pods = read_pod_states(access.discovery, access.spec.members)
    # This instance's `pulumi up` does not replace the Pods of a shared Sentinel set, so do not report them as outdated.
    return pods if access.config.own else [replace(pod, outdated=False) for pod in pods]


def _desired_spec(found: FoundInstance) -> ClusterSpec | None:
    """Read the desired-state ConfigMap's spec, which has more detail than the status. None if missing or unreadable."""
    try:
        desired = read_desired_state(found.api, found.namespace, found.instance)
    except DesiredStateError:
        return None
    return None if desired is None or desired.cluster is None else desired.as_cluster.spec


def _layout(desired: DesiredCluster) -> Layout:
    with suppress(InvalidSlotsError, ValueError):
        layout = desired.layout
        if len(layout) == desired.shards:
            return layout
    return planned_layout(desired.shards)
