"""Collection of each instance's status from Kubernetes and Valkey."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from http import HTTPStatus
from itertools import repeat

from valkeyctl.cli.members import MemberOverview, SentinelOverview, certificate_conditions, memory_conditions
from valkeyctl.cli.replication import facts_of_sentinels, lines_of, look_with_a_kubeconfig, sentinels_of, servers_of
from valkeyctl.dataplane.cluster.conditions import Condition, Phase, Report, Status, report
from valkeyctl.dataplane.cluster.observe import PATIENT_TIMEOUT_S, observe
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.rollout import upgraded_first
from valkeyctl.dataplane.errors import InvalidSlots, ValkeyctlError, WaitReason
from valkeyctl.dataplane.model import Member, Spec, so_many
from valkeyctl.dataplane.plan import PlanLine
from valkeyctl.dataplane.replication.conditions import DatasetReport
from valkeyctl.dataplane.sentinel.model import Sentinel
from valkeyctl.dataplane.slots import Layout, parse_layout, planned_layout
from valkeyctl.dataplane.view import NodeView, Role, View
from valkeyctl.kube.client import Api, Object, path_of
from valkeyctl.kube.desired_cluster_state import read_declared
from valkeyctl.kube.desired_state import DeclaredUnreadable
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.errors import ApiForbidden, KubeError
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
    pending_roll,
    pod_conditions,
    remarks,
    trouble,
    why_silent,
)
from valkeyctl.kube.pods import PodFacts, on_lost_nodes, pod_facts
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.secrets import mounted_password, read_credentials
from valkeyctl.kube.status import Declared, InstanceStatus, parse_status
from valkeyctl.kube.workloads import paused_condition, read_nodes, running_pods, with_orphans, zones_of

_AT_ONCE = 4
NOT_DECLARED = "not declared any more: the next `pulumi up` deletes it"


@dataclass(frozen=True)
class Overview:
    """One instance. `todo`: what an `up` would do first, or why it could do nothing. `busy`: who works on it now.
    `advice`: what a person can do about Pods that are amiss. `failure_of`: whose `failure` is;
    `failure_by_agent`: whether that is an agent rather than `pulumi up`.

    `architecture`: cluster, failover or replica. `owner`: `<organization>/<project>/<stack>/<instance>`; "" where
    nobody says so. `observed_at`: when the conditions were seen, where nobody could look now and they are those that
    its status tells; else "".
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
    """An instance that was found: by its status ConfigMap, by its StatefulSets, or by both."""

    namespace: str
    instance: str
    status: InstanceStatus | None
    declared: Declared
    architecture: str = CLUSTER
    owner: str = ""

    def is_of(self, stack: str) -> bool:
        """Whether it is the stack's: `prod`, `<project>/prod` or `<organization>/<project>/prod`."""
        parts = self.owner.split("/")[:-1]
        wanted = stack.split("/")
        return parts[-len(wanted) :] == wanted


def find_instances(api: Api, namespace: str | None, instance: str | None) -> list[Found]:
    """The instances in a namespace; with None in all, or in the context's own where not all may be listed.

    Errors: those of the API.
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
    """Looks at one instance. What cannot be seen is said in the result; only a broken kubeconfig raises."""
    kinds = {CLUSTER: _cluster, REPLICA: _dataset, FAILOVER: _dataset}
    seen = kinds[found.architecture](api, found, transport) if found.architecture in kinds else _as_told(api, found)
    secret = (found.declared.credentials or {}).get("tls")
    conditions = (*seen.conditions, *certificate_conditions(api, found.namespace, secret))
    by_agent = found.status is not None and found.status.failure_details.by_agent
    return replace(
        seen, conditions=conditions, architecture=found.architecture, owner=found.owner, failure_by_agent=by_agent
    )


def _as_told(api: Api, found: Found) -> Overview:
    """An instance of a kind that this version can't ask: what its status says, and that nobody looked."""
    status = found.status
    return Overview(
        found.namespace,
        found.instance,
        status.phase if status and status.phase else "Unknown",
        status.conditions if status else (),
        failure=status.failure if status else "",
        failure_of=status.failure_of if status else "",
        busy=_busy(api, found),
        problem=f"this valkeyctl can't look at the architecture {found.architecture}; use the version that made it",
        server_version=status.server_version if status else "",
        observed_at=status.observed_at if status else "",
    )


def _cluster(api: Api, found: Found, transport: str) -> Overview:
    declared, status = found.declared, found.status
    directory = Directory(api, found.namespace, found.instance, declared.port)
    busy = _busy(api, found)
    if declared.paused:
        return _resting(found, directory, busy)
    facts: Sequence[PodFacts] = ()
    try:
        told = _told_to_agents(api, found)
        spec = Spec(
            found.instance,
            declared.shards,
            declared.replicas,
            _layout(declared),
            explicit=told is not None and told.explicit,
            formed=bool(status and status.formed),
            persistent=declared.persistent,
            leaving=directory.beyond(declared.shards),
            takeover_after_s=None if told is None else told.takeover_after_s,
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
    # As `up` goes about it: Pods that are to be replaced may come before slots that are to move.
    outdated = any(fact.outdated for fact in facts if fact.member in spec.members)
    todo = lines_of(plan(upgraded_first(spec, view, outdated=outdated), view))
    return _answer(found, busy, report(spec, view), facts, outcomes=view.outcomes, members=members, todo=todo)


def _dataset(api: Api, found: Found, transport: str) -> Overview:
    declared, status = found.declared, found.status
    directory = Directory(api, found.namespace, found.instance, declared.port)
    busy = _busy(api, found)
    if declared.paused:
        return _resting(found, directory, busy)
    facts: Sequence[PodFacts] = ()
    try:
        facts = pod_facts(directory, [Member(0, ordinal) for ordinal in range(1 + declared.replicas)])
        seen = look_with_a_kubeconfig(directory, declared, status, transport)
        facts = with_orphans(
            api, found.namespace, found.instance, [*pod_facts(directory, seen.spec.members), *facts_of_sentinels(seen)]
        )
    except ValkeyctlError as error:
        return _unreachable(found, busy, error, facts)
    nodes = _nodes(api, facts)
    facts = on_lost_nodes(facts, nodes)
    members, sentinels = servers_of(seen, facts, zones_of(nodes)), sentinels_of(seen, facts, zones_of(nodes))
    todo = (*lines_of(seen.plan), *lines_of(seen.plan_of_sentinels))
    outcomes = {**seen.view.outcomes, **(seen.watchers.outcomes if seen.watchers else {})}
    overview = _answer(found, busy, seen.report, facts, outcomes=outcomes, members=members, todo=todo)
    return replace(overview, sentinels=sentinels)


def _told_to_agents(api: Api, found: Found) -> Spec | None:
    """What the agents go by: it says more of what is declared than the status does. None where nobody says it."""
    try:
        told = read_declared(api, found.namespace, found.instance)
    except DeclaredUnreadable:
        return None
    return None if told is None else told.spec


def _unreachable(found: Found, busy: str, error: ValkeyctlError, facts: Sequence[PodFacts] = ()) -> Overview:
    """Where servers can't be asked: their Pods, as far as the API server tells, and conditions as they were last."""
    status = found.status
    return Overview(
        found.namespace,
        found.instance,
        "Unreachable",
        status.conditions if status else (),
        [MemberOverview(one.pod, "not asked", node=one.node, problem="; ".join(remarks(one))) for one in facts],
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
    """What is told of an instance whose servers were asked. `outcomes`: what that has shown of each. `todo`: what its
    plan says; nothing where all is right.
    """
    status, hints, roll = found.status, advice(facts), pending_roll(facts)
    # Where only the Services lead astray, or a disk is full, nothing of it shows in the plans.
    failure = _failure(status, facts) if status and (todo or roll or told.phase is not Phase.READY) else ""
    return Overview(
        found.namespace,
        found.instance,
        str(told.phase),
        (*told.conditions, *memory_conditions(outcomes.values()), *pod_conditions(facts)),
        members,
        (*hints, *logs_to_read(facts, outcomes)),
        # Where a person has to act, nothing comes of waiting.
        (*(line for line in todo if not (hints and line.wait_reason is WaitReason.POD_MISSING)), *map(PlanLine, roll)),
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


def _resting(found: Found, directory: Directory, busy: str) -> Overview:
    """An instance that is declared to be paused: nobody is asked, and no Pod is missed."""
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
    """Several instances, a few at once."""
    with ThreadPoolExecutor(max_workers=_AT_ONCE) as pool:
        return list(pool.map(overview, repeat(api), found, repeat(transport)))


def wrong(conditions: Sequence[Condition]) -> list[Condition]:
    """The conditions that say that something is not as it should be."""
    bad_when_true = {"PodsOutdated"}
    return [
        condition
        for condition in conditions
        if condition.status is Status.UNKNOWN or (condition.status is Status.TRUE) == (condition.type in bad_when_true)
    ]


def _find(api: Api, namespace: str | None, instance: str | None) -> list[Found]:
    selector = f"{NAME_LABEL}=valkey,{INSTANCE_LABEL}" + (f"={instance}" if instance else "")
    maps = api.items(path_of("v1", "configmaps", namespace), {"labelSelector": selector})
    sets = api.items(path_of("apps/v1", "statefulsets", namespace), {"labelSelector": f"{selector},{SHARD_LABEL}"})
    statuses = {_key(item): parse_status(item) for item in maps if _is_status(item)}
    # A StatefulSet knows best what it is part of; an instance that has none yet says it in its status.
    described = {_key(item): item["metadata"] for item in (*filter(_is_status, maps), *sets)}
    shards: dict[tuple[str, str], list[Object]] = {}
    for item in sets:
        shards.setdefault(_key(item), []).append(item)
    return [
        Found(
            *key,
            statuses.get(key),
            _declared(statuses.get(key), shards.get(key, [])),
            architecture=str(
                described[key]["labels"].get(COMPONENT_LABEL) or _declared(statuses.get(key)).architecture
            ),
            owner=str((described[key].get("annotations") or {}).get(OWNER_ANNOTATION) or ""),
        )
        for key in sorted({*statuses, *shards})
    ]


def _key(item: Object) -> tuple[str, str]:
    return str(item["metadata"]["namespace"]), str(item["metadata"]["labels"][INSTANCE_LABEL])


def _is_status(item: Object) -> bool:
    return bool(item["metadata"]["name"] == status_name(_key(item)[1]))


def _declared(status: InstanceStatus | None, workloads: Sequence[Object] = ()) -> Declared:
    # Not by what the status says: agents may write that, and who has broken into one could have any Secret sent there.
    mounted = mounted_password(workloads)
    if status is not None and status.declared is not None:
        return replace(status.declared, credentials=mounted) if mounted else status.declared
    replicas = max((int((w.get("spec") or {}).get("replicas") or 1) for w in workloads), default=1) - 1
    return Declared(max(len(workloads), 1), replicas, credentials=mounted)


def _layout(declared: Declared) -> Layout:
    with suppress(InvalidSlots, ValueError):
        layout = parse_layout({int(key.removeprefix("s")): slots for key, slots in declared.layout.items()})
        if len(layout) == declared.shards:
            return layout
    return planned_layout(declared.shards)


def _busy(api: Api, found: Found) -> str:
    path = path_of("coordination.k8s.io/v1", "leases", found.namespace, found.instance)
    with suppress(KubeError):
        lease = api.find(path)
        return held_by(lease) if lease is not None else ""
    return ""


def _nodes(api: Api, facts: Sequence[PodFacts]) -> Sequence[Object]:
    """The nodes that have Pods of the instance; none for who may not read them."""
    with suppress(KubeError):
        return read_nodes(api, (fact.node for fact in facts if fact.node))
    return []


def _members(spec: Spec, view: View, facts: Sequence[PodFacts], zones: Mapping[str, str]) -> tuple[MemberOverview, ...]:
    by_member = {fact.member: fact for fact in facts}
    offsets = {node.node_id: node.offset for node in view.nodes.values()}
    declared = [_member(member, view, by_member[member], zones, offsets) for member in spec.members]
    others = [_member(member, view, by_member[member], zones, offsets) for member in spec.leaving]
    leaving = [replace(one, problem="; ".join(filter(None, (NOT_DECLARED, one.problem)))) for one in others]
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
    ahead = offsets.get(outcome.primary_id) if replica else None
    problems = remarks(fact)
    if replica and outcome.link is not None and not outcome.link.up:
        problems.append("copies everything" if outcome.link.syncing else "its link is down")
    return MemberOverview(
        fact.pod,
        str(outcome.role),
        str(outcome.slots) if outcome.slots else "",
        None if ahead is None else max(ahead - outcome.offset, 0),
        outcome.keys,
        version=outcome.version,
        node=fact.node,
        zone=zone,
        problem="; ".join(problems),
    )
