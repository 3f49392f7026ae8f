"""Collection of each instance's status from Kubernetes and Valkey."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from http import HTTPStatus
from itertools import repeat

from valkeyctl.cli.members import MemberOverview, SentinelOverview, certificate_conditions, memory_conditions
from valkeyctl.cli.replication import facts_of_sentinels, look_with_a_kubeconfig, sentinels_of, servers_of
from valkeyctl.dataplane.cluster.conditions import Report, report
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.rollout import upgraded_first
from valkeyctl.dataplane.errors import InvalidSlots, ValkeyctlError, WaitReason
from valkeyctl.dataplane.model import MAX_REPLICAS, MAX_SHARDS, Member, Spec, so_many
from valkeyctl.dataplane.plan import PlanLine, lines_of
from valkeyctl.dataplane.pool import PATIENT_TIMEOUT_S
from valkeyctl.dataplane.replication.conditions import DatasetReport
from valkeyctl.dataplane.sentinel.model import Sentinel
from valkeyctl.dataplane.slots import Layout, planned_layout
from valkeyctl.dataplane.view import Condition, NodeView, Phase, Role, Status, View
from valkeyctl.kube.client import Api, Object, path_of
from valkeyctl.kube.desired_state import DesiredState, read_desired_state
from valkeyctl.kube.discovery import Directory, running_pods
from valkeyctl.kube.errors import ApiForbidden, DesiredStateError, KubeError
from valkeyctl.kube.labels import (
    CLUSTER,
    COMPONENT_LABEL,
    FAILOVER,
    INSTANCE_LABEL,
    NAME_LABEL,
    OWNER_ANNOTATION,
    REPLICA,
    SHARD_LABEL,
    status_name,
)
from valkeyctl.kube.lock import held_by
from valkeyctl.kube.pod_diagnosis import (
    advice,
    logs_to_read,
    paused_condition,
    pending_roll,
    pod_conditions,
    remarks,
    trouble,
    why_silent,
)
from valkeyctl.kube.pods import PodFacts, on_lost_nodes, pod_facts, read_nodes, with_orphans, zones_of
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.secrets import mounted_password, read_credentials
from valkeyctl.kube.status import InstanceStatus, parse_status

_MAX_PARALLEL = 4
NOT_DECLARED = "not declared any more: the next `pulumi up` deletes it"


@dataclass(frozen=True)
class Overview:
    """The status of one instance, as `valkeyctl status` shows it.

    Attributes:
        advice: Suggested fixes for Pod problems.
        todo: The first steps that `pulumi up` would take, or why it would be blocked.
        failure: The error of the last reconcile, if it is still relevant.
        failure_of: The process whose reconcile failed.
        busy: The current holder of the reconcile Lease, or "".
        problem: Why the instance could not be observed, or "".
        architecture: `cluster`, `failover` or `replica`.
        owner: `<organization>/<project>/<stack>/<instance>`, or "" if unknown.
        observed_at: The time of the conditions if they come from the status ConfigMap, or "" if they are current.
        failure_by_agent: The failed reconcile was an agent's, not that of `pulumi up`.
    """

    namespace: str
    instance: str
    phase: str
    conditions: Sequence[Condition] = ()
    members: Sequence[MemberOverview] = ()
    advice: Sequence[str] = ()
    todo: Sequence[PlanLine] = ()
    failure: str = ""
    failure_of: str = ""
    busy: str = ""
    problem: str = ""
    server_version: str = ""
    architecture: str = CLUSTER
    owner: str = ""
    sentinels: Sequence[SentinelOverview] = ()
    observed_at: str = ""
    failure_by_agent: bool = False


@dataclass(frozen=True)
class Found:
    """An instance that was discovered through its status ConfigMap, its StatefulSets, or both."""

    namespace: str
    instance: str
    status: InstanceStatus | None
    declared: DesiredState
    architecture: str = CLUSTER
    owner: str = ""

    def is_of(self, stack: str) -> bool:
        """Return whether the instance belongs to `stack`, given as `[[<organization>/]<project>/]<stack>`."""
        parts = self.owner.split("/")[:-1]
        wanted = stack.split("/")
        return parts[-len(wanted) :] == wanted


def find_instances(api: Api, namespace: str | None, instance: str | None) -> list[Found]:
    """Find the instances in a namespace, optionally by name. Raises KubeError if a request fails.

    If `namespace` is None, search all namespaces, or the context's default namespace if RBAC forbids that.
    """
    try:
        return _find(api, namespace, instance)
    except ApiForbidden as error:
        if namespace is not None or error.status != HTTPStatus.FORBIDDEN:
            raise
    try:
        return _find(api, api.target.default_namespace, instance)
    except ApiForbidden as error:
        error.remedy = "Name a namespace that you may read: `--namespace …`."
        raise


def overview(api: Api, found: Found, transport: str) -> Overview:
    """Observe one instance. A failure to reach it is reported in `Overview.problem` instead of being raised."""
    collectors = {CLUSTER: _cluster, REPLICA: _replication_group, FAILOVER: _replication_group}
    result = (
        collectors[found.architecture](api, found, transport)
        if found.architecture in collectors
        else _from_status_only(api, found)
    )
    secret = (found.declared.credentials or {}).get("tls")
    conditions = (*result.conditions, *certificate_conditions(api, found.namespace, secret))
    by_agent = found.status is not None and found.status.failure_details.by_agent
    return replace(
        result, conditions=conditions, architecture=found.architecture, owner=found.owner, failure_by_agent=by_agent
    )


def _from_status_only(api: Api, found: Found) -> Overview:
    """Build the overview of an instance with an unknown architecture from its status ConfigMap alone."""
    status = found.status
    return Overview(
        found.namespace,
        found.instance,
        status.phase if status and status.phase else "Unknown",
        status.conditions if status else (),
        failure=status.failure if status else "",
        failure_of=status.failure_of if status else "",
        busy=_lease_holder(api, found),
        problem=f"this valkeyctl can't look at the architecture {found.architecture}; use the version that made it",
        server_version=status.server_version if status else "",
        observed_at=status.observed_at if status else "",
    )


def _cluster(api: Api, found: Found, transport: str) -> Overview:
    declared, status = found.declared, found.status
    directory = Directory(api, found.namespace, found.instance, declared.port)
    busy = _lease_holder(api, found)
    if declared.paused:
        return _paused(found, directory, busy)
    facts: Sequence[PodFacts] = ()
    try:
        desired = _desired_spec(api, found)
        spec = Spec(
            found.instance,
            declared.shards,
            declared.replicas,
            _layout(declared),
            explicit=desired is not None and desired.explicit,
            formed=bool(status and status.formed),
            persistent=declared.persistent,
            leaving=directory.beyond(declared.shards),
            takeover_after_s=None if desired is None else desired.takeover_after_s,
        )
        facts = with_orphans(api, found.namespace, found.instance, pod_facts(directory, spec.everybody))
        credentials = read_credentials(
            api, found.namespace, declared.credentials, "status ConfigMap", instance=found.instance
        )
        dialer = dialer_for(transport, api, found.namespace, credentials)
        view = observe(spec, directory(), dialer, timeout_s=PATIENT_TIMEOUT_S)
    except ValkeyctlError as error:
        return _unreachable(found, busy, error, facts)
    nodes = _nodes(api, facts)
    facts = on_lost_nodes(facts, nodes)
    members = _members(spec, view, facts, zones_of(nodes))
    # Plan as `pulumi up` does, which may replace outdated Pods before it migrates slots.
    outdated = any(fact.outdated for fact in facts if fact.member in spec.members)
    todo = lines_of(plan(upgraded_first(spec, view, outdated=outdated), view))
    return _answer(found, busy, report(spec, view), facts, outcomes=view.outcomes, members=members, todo=todo)


def _replication_group(api: Api, found: Found, transport: str) -> Overview:
    declared, status = found.declared, found.status
    directory = Directory(api, found.namespace, found.instance, declared.port)
    busy = _lease_holder(api, found)
    if declared.paused:
        return _paused(found, directory, busy)
    facts: Sequence[PodFacts] = ()
    try:
        facts = pod_facts(directory, [Member(0, ordinal) for ordinal in range(1 + declared.replicas)])
        observation = look_with_a_kubeconfig(directory, declared, status, transport)
        facts = with_orphans(
            api,
            found.namespace,
            found.instance,
            [*pod_facts(directory, observation.spec.members), *facts_of_sentinels(observation)],
        )
    except ValkeyctlError as error:
        return _unreachable(found, busy, error, facts)
    nodes = _nodes(api, facts)
    facts = on_lost_nodes(facts, nodes)
    members, sentinels = (
        servers_of(observation, facts, zones_of(nodes)),
        sentinels_of(observation, facts, zones_of(nodes)),
    )
    todo = (*lines_of(observation.plan), *lines_of(observation.plan_of_sentinels))
    outcomes = {**observation.view.outcomes, **(observation.watchers.outcomes if observation.watchers else {})}
    overview = _answer(found, busy, observation.report, facts, outcomes=outcomes, members=members, todo=todo)
    return replace(overview, sentinels=sentinels)


def _desired_spec(api: Api, found: Found) -> Spec | None:
    """Read the desired-state ConfigMap's spec, which has more detail than the status. None if missing or unreadable."""
    try:
        desired = read_desired_state(api, found.namespace, found.instance)
    except DesiredStateError:
        return None
    return None if desired is None or desired.cluster is None else desired.spec


def _unreachable(found: Found, busy: str, error: ValkeyctlError, facts: Sequence[PodFacts] = ()) -> Overview:
    """Build the overview of an unreachable instance from its Pod facts and its last recorded conditions."""
    status = found.status
    return Overview(
        found.namespace,
        found.instance,
        "Unreachable",
        status.conditions if status else (),
        [MemberOverview(fact.pod, "not asked", node=fact.node, problem="; ".join(remarks(fact))) for fact in facts],
        advice(facts),
        failure=status.failure if status else "",
        failure_of=status.failure_of if status else "",
        busy=busy,
        problem=str(error),
        observed_at=status.observed_at if status else "",
    )


def _answer(
    found: Found,
    busy: str,
    told: Report | DatasetReport,
    facts: Sequence[PodFacts],
    *,
    outcomes: Mapping[Member, object],
    members: Sequence[MemberOverview],
    todo: Sequence[PlanLine],
) -> Overview:
    """Build the overview of an instance whose servers were queried.

    `outcomes` is the result for each member. `todo` is the plan, which is empty in the desired state.
    """
    status, hints, rollout = found.status, advice(facts), pending_roll(facts)
    # Check the phase too, because wrong EndpointSlices or a full disk do not show in the plans.
    failure = _failure(status, facts) if status and (todo or rollout or told.phase is not Phase.READY) else ""
    return Overview(
        found.namespace,
        found.instance,
        str(told.phase),
        (*told.conditions, *memory_conditions(outcomes.values()), *pod_conditions(facts)),
        members,
        (*hints, *logs_to_read(facts, outcomes)),
        # If the user has to fix a Pod, omit the steps that wait for a missing Pod.
        (
            *(line for line in todo if not (hints and line.wait_reason is WaitReason.POD_MISSING)),
            *map(PlanLine, rollout),
        ),
        failure,
        status.failure_of if status and failure else "",
        busy,
        server_version=told.server_version,
    )


def _failure(status: InstanceStatus, facts: Sequence[PodFacts]) -> str:
    """Return the message of the last failure, without its Pod problems if the conditions show the same ones now."""
    details = status.failure_details
    # A failure lists the Pods of servers only.
    current = tuple(trouble([fact for fact in facts if not isinstance(fact.member, Sentinel)]))
    return details.summary if current and current == details.pod_problems else status.failure


def _paused(found: Found, directory: Directory, busy: str) -> Overview:
    """Build the overview of a paused instance. No server is queried, and no Pod is expected."""
    status = found.status or InstanceStatus("")
    try:
        running, problem = running_pods(directory), ""
    except ValkeyctlError as error:
        running, problem = (), str(error)
    phase = Phase.UNREACHABLE if problem else Phase.DEGRADED if running else Phase.PAUSED
    return Overview(
        found.namespace,
        found.instance,
        str(phase),
        status.conditions if problem else (paused_condition(running),),
        todo=(PlanLine(f"stop {so_many(len(running), 'Pod')}, as `paused` declares"),) if running else (),
        failure=status.failure if running or problem else "",
        failure_of=status.failure_of if running or problem else "",
        busy=busy,
        problem=problem,
        server_version=status.server_version,
        observed_at=status.observed_at if problem else "",
    )


def overviews(api: Api, found: Sequence[Found], transport: str) -> list[Overview]:
    """Observe several instances in parallel, and return their overviews in the same order."""
    with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
        return list(pool.map(overview, repeat(api), found, repeat(transport)))


def wrong(conditions: Sequence[Condition]) -> list[Condition]:
    """Return the conditions that are unhealthy or unknown."""
    bad_when_true = {"PodsOutdated"}
    return [
        condition
        for condition in conditions
        if condition.status is Status.UNKNOWN or (condition.status is Status.TRUE) == (condition.type in bad_when_true)
    ]


def _find(api: Api, namespace: str | None, instance: str | None) -> list[Found]:
    selector = f"{NAME_LABEL}=valkey,{INSTANCE_LABEL}" + (f"={instance}" if instance else "")
    config_maps = api.items(path_of("v1", "configmaps", namespace), {"labelSelector": selector})
    statefulsets = api.items(
        path_of("apps/v1", "statefulsets", namespace), {"labelSelector": f"{selector},{SHARD_LABEL}"}
    )
    statuses = {_key(item): parse_status(item) for item in config_maps if _is_status(item)}
    # A StatefulSet's metadata takes precedence. The status ConfigMap covers an instance without StatefulSets.
    metadata = {_key(item): item["metadata"] for item in (*filter(_is_status, config_maps), *statefulsets)}
    shards: dict[tuple[str, str], list[Object]] = {}
    for item in statefulsets:
        shards.setdefault(_key(item), []).append(item)
    return [
        Found(
            *key,
            statuses.get(key),
            _declared(statuses.get(key), shards.get(key, [])),
            architecture=str(metadata[key]["labels"].get(COMPONENT_LABEL) or _declared(statuses.get(key)).architecture),
            owner=str((metadata[key].get("annotations") or {}).get(OWNER_ANNOTATION) or ""),
        )
        for key in sorted({*statuses, *shards})
    ]


def _key(item: Object) -> tuple[str, str]:
    return str(item["metadata"]["namespace"]), str(item["metadata"]["labels"][INSTANCE_LABEL])


def _is_status(item: Object) -> bool:
    return bool(item["metadata"]["name"] == status_name(_key(item)[1]))


def _declared(status: InstanceStatus | None, workloads: Sequence[Object] = ()) -> DesiredState:
    # Prefer the mounted Secret. Agents can write the status, so a compromised one could have any Secret sent to it.
    mounted = mounted_password(workloads)
    if status is not None and status.declared is not None:
        return replace(status.declared, credentials=mounted) if mounted else status.declared
    replicas = max((int((w.get("spec") or {}).get("replicas") or 1) for w in workloads), default=1) - 1
    return DesiredState(
        shards=min(max(len(workloads), 1), MAX_SHARDS), replicas=min(replicas, MAX_REPLICAS), credentials=mounted
    )


def _layout(declared: DesiredState) -> Layout:
    with suppress(InvalidSlots, ValueError):
        layout = declared.layout
        if len(layout) == declared.shards:
            return layout
    return planned_layout(declared.shards)


def _lease_holder(api: Api, found: Found) -> str:
    path = path_of("coordination.k8s.io/v1", "leases", found.namespace, found.instance)
    with suppress(KubeError):
        lease = api.find(path)
        return held_by(lease) if lease is not None else ""
    return ""


def _nodes(api: Api, facts: Sequence[PodFacts]) -> Sequence[Object]:
    """Read the Kubernetes nodes that run the instance's Pods. Returns [] if they cannot be read."""
    with suppress(KubeError):
        return read_nodes(api, (fact.node for fact in facts if fact.node))
    return []


def _members(spec: Spec, view: View, facts: Sequence[PodFacts], zones: Mapping[str, str]) -> tuple[MemberOverview, ...]:
    by_member = {fact.member: fact for fact in facts}
    offsets = {node.node_id: node.offset for node in view.nodes.values()}
    declared = [_member(member, view, by_member[member], zones, offsets) for member in spec.members]
    undeclared = [_member(member, view, by_member[member], zones, offsets) for member in spec.leaving]
    leaving = [replace(row, problem="; ".join(filter(None, (NOT_DECLARED, row.problem)))) for row in undeclared]
    return (*declared, *leaving)


def _member(
    member: Member, view: View, fact: PodFacts, zones: Mapping[str, str], offsets: Mapping[str, int]
) -> MemberOverview:
    outcome = view.outcomes.get(member)
    zone = zones.get(fact.node, "")
    if not isinstance(outcome, NodeView):
        role = "absent" if fact.phase == "Absent" else "unreachable"
        return MemberOverview(fact.pod, role, node=fact.node, zone=zone, problem=why_silent(fact, outcome))
    replica = outcome.role is Role.REPLICA
    primary_offset = offsets.get(outcome.primary_id) if replica else None
    problems = remarks(fact)
    if replica and outcome.link is not None and not outcome.link.up:
        problems.append("copies everything" if outcome.link.syncing else "its link is down")
    return MemberOverview(
        fact.pod,
        str(outcome.role),
        str(outcome.slots) if outcome.slots else "",
        None if primary_offset is None else max(primary_offset - outcome.offset, 0),
        outcome.keys,
        version=outcome.version,
        node=fact.node,
        zone=zone,
        problem="; ".join(problems),
    )
