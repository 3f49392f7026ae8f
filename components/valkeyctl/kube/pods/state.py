"""The state of an instance's Pods according to Kubernetes, and the reason why one is not running."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import NamedTuple

from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import ClusterSpec, Member, one_line, pluralize
from valkeyctl.dataplane.view import ClusterView
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, age_s, annotation_of, condition_of, path_of, terminating
from valkeyctl.kube.labels import (
    CODE_ANNOTATION,
    CORE_CONTAINERS,
    EVICTABLE_LABEL,
    MAX_FAILED_STARTS,
    SERVER_CONTAINER,
    ZONE_LABEL,
    WorkloadKind,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery, PodDiscovery, is_ready, is_server_running, server_variable
from valkeyctl.kube.pods.size import spec_memory_limit
from valkeyctl.kube.pods.uptime import crashed_containers, last_exit
from valkeyctl.kube.pods.volumes import claim_name
from valkeyctl.kube.pods.workloads import (
    ChangedImage,
    changed_images,
    is_deployment_pod,
    is_outdated,
    kind_of,
    name_of,
    replicas_of,
    requested_members,
    revision_of,
    storage_of,
    template_of,
)
from valkeyctl.kube.records.storage import Storage, has_claim

NO_STATEFULSET = "NoStatefulSet"
NO_DEPLOYMENT = "NoDeployment"
#: The reasons for a member whose workload does not exist.
NO_WORKLOAD_REASONS = (NO_STATEFULSET, NO_DEPLOYMENT)
#: The workload was scaled below the desired number of Pods.
SCALED_DOWN = "ScaledDown"
#: The Pod exists, but its StatefulSet has released it because it lacks a selector label.
NOT_SELECTED = "NotSelected"
#: The server's log shows that it exited because its AOF or RDB file is damaged.
DATA_DAMAGED = "DataDamaged"
#: The server has exited repeatedly for another reason. Its container is running, but the agent holds the next start.
START_HELD = "StartHeld"
#: The reasons that can indicate insufficient node capacity or quota.
NO_CAPACITY_REASONS = ("PodUnschedulable", "FailedCreate")
#: The reasons that waiting does not resolve. A user must correct the image, the Secret or the configuration.
STUCK_REASONS = frozenset(
    {
        *NO_WORKLOAD_REASONS,
        SCALED_DOWN,
        NOT_SELECTED,
        DATA_DAMAGED,
        START_HELD,
        "ErrImagePull",
        "ImagePullBackOff",
        "ErrImageNeverPull",
        "InvalidImageName",
        "CreateContainerConfigError",
        "CreateContainerError",
        "CrashLoopBackOff",
        "RunContainerError",
        "FailedCreate",
    }
)

#: The termination reason of a container that exceeded its memory limit or its node's memory.
OUT_OF_MEMORY = "OOMKilled"
TERMINATING = "Terminating"
#: The Pod's node has stopped reporting, so the Pod's status is stale.
NODE_LOST = "NodeNotReady"
_MAX_MESSAGE_LENGTH = 300
#: The prefix of a Valkey log line: PID, role, timestamp and level.
_LOG_PREFIX = re.compile(r"^\d+:[A-Z] .*?\d\d:\d\d:\d\d\.\d+ [*#.-] ")
#: The log lines of a server that cannot read its AOF or RDB file. It has no exit code for that.
_LOAD_ERROR = re.compile(
    "(Bad file format|Unexpected end of file|Unrecoverable error) reading the append only file|AOF MANIFEST FILE ERROR"
    "|The AOF file .* doesn't exist|Error reading the RDB|Internal error in RDB reading|Wrong signature trying to load"
)
_OVERDUE_S = 60.0
"""Seconds past its `deletionTimestamp` after which a terminating Pod counts as stuck. Allows for clock skew."""
_RECENT_OOM_S = 3600.0
"""Seconds for which an OOM kill is still reported after the container has restarted."""
_RESTART_SETTLE_S = 10.0
"""Seconds for which a restarted sidecar must run to count as ready. A crash-looping one is ready for a moment."""


class VolumeChange(Enum):
    """What must happen to a Pod's volume for it to match the spec. An unbound PVC holds no data."""

    ADD = auto()
    REMOVE = auto()
    REPLACE = auto()
    REPLACE_UNBOUND = auto()


@dataclass(frozen=True)
class Crash:
    """The last exit of a core container in a Pod that keeps running. Times are in RFC 3339 format.

    Every exit code counts, because a server that fails its liveness probe receives SIGTERM and exits with 0.

    Attributes:
        description: The exit code, the reason and the last log line, such as `exited with 137 OOMKilled`.
        uptime_s: The seconds for which the container had run, or 0 if that is unknown.
        running_since: The start of the current run, or "" if the container is not running.
    """

    container: str
    description: str
    finished_at: str
    uptime_s: int
    running_since: str = ""


@dataclass(frozen=True)
class PodState:
    """The state of one member's Pod according to Kubernetes.

    Attributes:
        phase: The Pod's phase, or "Absent" if the member has no Pod.
        zone: The zone of its node, if the Pod has the zone label.
        started: All containers are running, and the server's start is not held after repeated failures.
        awaits_startup_probe: A container has not passed its startup probe yet.
        outdated: The Pod has an older template than its workload's current one, or has `changed_images`.
        changed_images: The images that were changed after the Pod was created from the current template.
        reason: A CamelCase reason for the Pod's problem, or "" if there is none.
        message: A one-line description of the problem.
        uid: The UID, which distinguishes Pods of the same name.
        server_running: The server or Sentinel container is running, and its start is not held after repeated failures.
        container: The container that `reason` or `recent_oom_kill` refers to. `image` is its image.
        revision: The Pod's revision annotation, or "".
        template_revision: The revision annotation of the workload's template, or "".
        code: The digest of the Pod's agent and scripts, or "".
        missing_labels: The selector labels that the Pod lacks, each as `name=value`, if its StatefulSet has released
            it.
        stuck_terminating: The Pod is still terminating well after its grace period.
        recent_oom_kill: The time and restart count of a recent OOM kill, if the container is running again.
        crashes: The last exit of each core container, unless the Pod's termination or a node reboot caused it.
        created_at: The Pod's `creationTimestamp`.
        started_at: The time since which the server or Sentinel container has been running, or "".
        orphaned: The Pod exists without its StatefulSet. See `mark_orphans`.
        out_of_memory: The container that `reason` refers to last terminated with the reason OOMKilled.
        workload_kind: The kind of the member's workload.
        held_by: The Deployment that keeps the Pod on an old template until it is resumed, or "".
        unready_sidecars: The names of the containers other than `CORE_CONTAINERS` that are not ready.
        data_on: The Pod of another member that serves this member's data, or "" if unknown. See `mark_served_data`.
        has_claim: The Pod's data directory is on a PVC.
        volume_terminating: That PVC has been deleted, and Kubernetes removes it as soon as the Pod is gone. Only
            `read_pod_states` sets it, and not for agents, which may not read PVCs.
        workload: The name of the member's workload, or "" if that does not exist. `workload_storage` is its storage.
        volume_change: Set only by `VolumeTracker`, which knows the spec.
        evictable: Its agent has taken the Pod out of the PodDisruptionBudget.
        unproven: The Pod's containers are not proven. Set only by `observe_canaries`.
        unannounced_memory_limit: The template's limit in bytes, if the Pod was resized to it and its agent lacks it.
    """

    member: Member
    pod: str
    phase: str
    node: str = ""
    zone: str = ""
    scheduled: bool = False
    started: bool = False
    awaits_startup_probe: bool = False
    ready: bool = False
    outdated: bool = False
    changed_images: tuple[ChangedImage, ...] = ()
    terminating: bool = False
    reason: str = ""
    message: str = ""
    uid: str = ""
    server_running: bool = False
    container: str = ""
    image: str = ""
    revision: str = ""
    template_revision: str = ""
    code: str = ""
    namespace: str = ""
    missing_labels: tuple[str, ...] = ()
    stuck_terminating: bool = False
    recent_oom_kill: str = ""
    crashes: tuple[Crash, ...] = ()
    created_at: str = ""
    started_at: str = ""
    orphaned: bool = False
    out_of_memory: bool = False
    workload_kind: WorkloadKind = WorkloadKind.STATEFULSET
    held_by: str = ""
    unready_sidecars: tuple[str, ...] = ()
    data_on: str = ""
    has_claim: bool = False
    volume_terminating: bool = False
    workload: str = field(default="", compare=False)
    workload_storage: Storage | None = field(default=None, compare=False)
    volume_change: VolumeChange | None = None
    evictable: bool = False
    unproven: bool = False
    unannounced_memory_limit: int | None = None

    @property
    def exists(self) -> bool:
        """Whether the member has a Pod."""
        return self.phase != "Absent"

    @property
    def needs_replacement(self) -> bool:
        """Whether the Pod's template or its volume differs from the spec."""
        return self.outdated or self.volume_change is not None

    @property
    def stuck(self) -> bool:
        """Whether the Pod has a problem that waiting does not resolve."""
        return self.reason in STUCK_REASONS


def read_pod_states[M: Member](discovery: PodDiscovery[M], members: Iterable[M]) -> list[PodState]:
    """Read the Pod state of each member or Sentinel, in the given order. Raises KubeError if a request fails."""
    pods = {discovery.member_of(pod): pod for pod in discovery.pods()}
    # After the Pods, because a Pod that is newer than the copy of its workload would count as outdated.
    with ThreadPoolExecutor(max_workers=1) as pool:
        claims = pool.submit(discovery.terminating_claims) if any(map(has_claim, pods.values())) else None
        workloads = {name_of(workload): workload for workload in discovery.workloads()}
    kind = next(map(kind_of, workloads.values()), WorkloadKind.STATEFULSET)
    members = list(members)
    deleted_claims = claims.result() if claims else ()
    states: list[PodState] = []
    for member in members:
        name = discovery.workload_of(member, kind)
        workload = workloads.get(name)
        pod = pods.get(member)
        state = pod_state_of(member, pod, workload) if pod else _absent(discovery, member, members, kind, workload)
        if state.has_claim and claim_name(state.pod) in deleted_claims:
            state = replace(state, volume_terminating=True)
        states.append(replace(state, workload=name, workload_storage=storage_of(workload)) if workload else state)
    return states


def pod_state_of(member: Member, pod: Object, workload: Object | None) -> PodState:
    """Derive the state of an existing Pod from the Pod and its workload. Sends no request."""
    metadata = pod["metadata"]
    status = pod.get("status") or {}
    containers = list(status.get("containerStatuses") or [])
    every = [*(status.get("initContainerStatuses") or []), *containers]
    sidecars = [container for container in every if container.get("name") not in CORE_CONTAINERS]
    # A failing sidecar must not hide a problem of the server.
    problem = _find_problem(pod, [*(c for c in every if c not in sidecars), *sidecars])
    node = str((pod.get("spec") or {}).get("nodeName") or "")
    reason = problem.reason
    message = problem.message
    if terminating(pod):
        reason = TERMINATING
    if _is_on_lost_node(pod):
        reason = NODE_LOST
        message = f"node {node} is unreachable"
    kind = WorkloadKind.DEPLOYMENT if is_deployment_pod(pod) else WorkloadKind.STATEFULSET
    outdated = workload is not None and is_outdated(pod, workload)
    changed = tuple(changed_images(pod, workload)) if workload and not outdated else ()
    held = any(map(_is_start_held, containers))
    return PodState(
        member=member,
        pod=str(metadata["name"]),
        phase=str(status.get("phase") or "Unknown"),
        node=node,
        zone=str((metadata.get("labels") or {}).get(ZONE_LABEL) or ""),
        scheduled=bool(node),
        started=bool(containers) and all("running" in (c.get("state") or {}) for c in containers) and not held,
        awaits_startup_probe=any(container.get("started") is False for container in containers),
        ready=is_ready(pod),
        outdated=outdated or bool(changed),
        changed_images=changed,
        terminating=terminating(pod),
        reason=reason,
        message=message,
        uid=str(metadata.get("uid") or ""),
        server_running=is_server_running(status) and not held,
        container=problem.container,
        image=_image_of(pod, problem.container),
        revision=revision_of(pod),
        code=annotation_of(pod, CODE_ANNOTATION),
        template_revision=revision_of(template_of(workload or {})),
        namespace=str(metadata.get("namespace") or ""),
        stuck_terminating=_is_stuck_terminating(pod),
        recent_oom_kill="" if reason else problem.killed,
        crashes=tuple(map(_crash_of, crashed_containers(pod))),
        created_at=str(metadata.get("creationTimestamp") or ""),
        started_at=next((_started_at(c) for c in containers if c.get("name") in CORE_CONTAINERS), ""),
        out_of_memory=problem.out_of_memory,
        workload_kind=kind,
        held_by=name_of(workload) if workload and outdated and kind is WorkloadKind.DEPLOYMENT else "",
        unready_sidecars=tuple(str(container.get("name")) for container in sidecars if not _is_settled(container)),
        has_claim=has_claim(pod),
        evictable=EVICTABLE_LABEL in (metadata.get("labels") or {}),
        unannounced_memory_limit=_unannounced_memory_limit(pod, template_of(workload or {})),
    )


def _is_stuck_terminating(pod: Object) -> bool:
    # `deletionTimestamp` is the end of the grace period.
    return terminating(pod) and age_s(pod["metadata"]["deletionTimestamp"]) > _OVERDUE_S


def _unannounced_memory_limit(pod: Object, template: Object) -> int | None:
    limit = spec_memory_limit(template)
    is_unannounced = revision_of(pod) == revision_of(template) and spec_memory_limit(pod) != limit
    return limit if is_unannounced else None


def _is_start_held(container: Object) -> bool:
    """Return whether this is a server container that has failed repeatedly, and has not passed its startup probe."""
    last: Object = (container.get("lastState") or {}).get("terminated") or {}
    return (
        container.get("name") == SERVER_CONTAINER
        and "running" in (container.get("state") or {})
        and container.get("started") is False
        and int(container.get("restartCount") or 0) >= MAX_FAILED_STARTS
        and bool(last.get("exitCode"))
    )


def _started_at(container: Object) -> str:
    return str(((container.get("state") or {}).get("running") or {}).get("startedAt") or "")


def _is_settled(container: Object) -> bool:
    started_at = _started_at(container)
    just_restarted = started_at and container.get("restartCount") and age_s(started_at) < _RESTART_SETTLE_S
    return bool(container.get("ready")) and not just_restarted


class PodFailoverMode(NamedTuple):
    """The failover mode that a Pod's agent is configured for. `architecture` is "" if the Pod does not specify it."""

    architecture: str
    uses_lease: bool

    @property
    def ignores_leases(self) -> bool:
        """Whether the agent is known to neither renew nor acquire the primary Lease."""
        return bool(self.architecture) and not self.uses_lease


def read_failover_modes(discovery: MemberDiscovery) -> Mapping[Member, PodFailoverMode]:
    """Read the failover mode of each Pod in a replication group from its environment variables.

    The mode is part of the Pod template, so Pods differ during a change of architecture. Raises KubeError if the
    request fails.
    """
    return {
        member: PodFailoverMode(
            server_variable(pod, "VALKEY_ARCHITECTURE") or "", bool(server_variable(pod, "VALKEY_AUTOMATIC_FAILOVER"))
        )
        for pod in discovery.pods()
        if (member := discovery.member_of(pod)) is not None
    }


def mark_lost_nodes(states: Iterable[PodState], nodes: Iterable[Object]) -> list[PodState]:
    """Return the states with `NODE_LOST` and the node's own message for each Pod on a NotReady node."""
    lost: dict[str, str] = {}
    for node in nodes:
        # A node without a Ready condition does not count as lost.
        if (ready := condition_of(node, "Ready")) and ready.get("status") != "True":
            name = name_of(node)
            since = ready.get("lastTransitionTime")
            message = _one_line(ready.get("message")).rstrip(".")
            when = f" since {since}" if since else ""
            cause = f": {message}" if message else ""
            lost[name] = f"node {name} is NotReady{when}{cause}"
    return [
        replace(state, reason=NODE_LOST, message=lost[state.node], container="", image="", recent_oom_kill="")
        if state.node in lost
        else state
        for state in states
    ]


def _is_on_lost_node(pod: Object) -> bool:
    """Infer from the Pod alone whether its node has stopped reporting.

    The node controller then sets the Pod's `Ready` condition to False and leaves the rest unchanged. A kubelet never
    reports `ContainersReady` without `Ready`, unless the Pod has readiness gates. Such a Pod, or one that was not Ready
    anyway, is recognized only when its eviction for the node's taint does not finish.
    """
    if _is_stuck_terminating(pod) and condition_of(pod, "DisruptionTarget").get("reason") == "DeletionByTaintManager":
        return True
    if (pod.get("spec") or {}).get("readinessGates"):
        return False
    ready, containers = (condition_of(pod, kind) for kind in ("Ready", "ContainersReady"))
    return ready.get("status") == "False" and containers.get("status") == "True"


def _image_of(pod: Object, container: str) -> str:
    spec = pod.get("spec") or {}
    containers = [*(spec.get("initContainers") or []), *(spec.get("containers") or [])]
    return next((str(entry.get("image") or "") for entry in containers if entry.get("name") == container), "")


def _absent[M: Member](
    discovery: PodDiscovery[M], member: M, desired_members: Sequence[M], kind: WorkloadKind, workload: Object | None
) -> PodState:
    """Return the state of a member without a Pod. `workload` is None if the member's workload does not exist."""
    api = discovery.api
    namespace = discovery.namespace
    name = discovery.workload_of(member, kind)
    pod = kind.member_name(name, member.ordinal)
    is_deployment = kind is WorkloadKind.DEPLOYMENT
    absent = PodState(member, pod, "Absent", namespace=namespace, workload_kind=kind)
    if workload is None:
        reason = NO_DEPLOYMENT if is_deployment else NO_STATEFULSET
        return replace(absent, reason=reason, message=f"{kind} {name} does not exist")
    if "replicas" in (workload.get("spec") or {}) and pod not in requested_members(workload):
        desired = {kind.member_name(name, other.ordinal) for other in desired_members if other.shard == member.shard}
        message = f"{kind} {name} is scaled to {pluralize(replicas_of(workload), 'Pod')} instead of {len(desired)}"
        return replace(absent, reason=SCALED_DOWN, message=message)
    if is_deployment:
        failure = condition_of(workload, "ReplicaFailure")  # Such as a quota, or Pod Security.
        error = _one_line(failure.get("message")) if failure.get("status") == "True" else ""
    elif lacks := _missing_labels(api, namespace, pod, workload):
        message = f"the Pod lacks its StatefulSet's selector labels {' '.join(lacks)}"
        return replace(absent, reason=NOT_SELECTED, message=message, missing_labels=lacks)
    else:
        error = creation_error(api, namespace, "StatefulSet", name)
    return replace(absent, reason="FailedCreate" if error else "", message=error)


def created_by(pod: Object, workload: str) -> bool:
    """Return whether the named StatefulSet created the Pod, even if the Pod no longer has an owner reference."""
    return bool(pod["metadata"].get("generateName") == f"{workload}-")


def _missing_labels(api: Api, namespace: str, name: str, workload: Object) -> tuple[str, ...]:
    """Return the StatefulSet's selector labels that the Pod `name` lacks, each as `name=value`.

    The result is empty if the Pod is absent, terminating or forbidden to read. It is also empty if something else
    created the Pod, which must not be mistaken for a member.
    """
    try:
        pod = api.find(path_of("v1", "pods", namespace, name))
    except ApiForbiddenError:
        return ()
    if pod is None or terminating(pod) or not created_by(pod, str(workload["metadata"]["name"])):
        return ()
    match_labels: Mapping[str, str] = (workload.get("spec") or {}).get("selector", {}).get("matchLabels") or {}
    labels = pod["metadata"].get("labels") or {}
    return tuple(f"{label}={value}" for label, value in match_labels.items() if labels.get(label) != value)


def creation_error(api: Api, namespace: str, kind: str, workload: str) -> str:
    """Return the message of a StatefulSet's or Job's latest FailedCreate Event, or "" if there is none.

    Only Events show that a quota, Pod Security or a webhook rejects the Pods. Also returns "" to callers that may not
    list Events, such as agents.
    """
    path = path_of("v1", "events", namespace)
    query = {"fieldSelector": f"involvedObject.kind={kind},involvedObject.name={workload},reason=FailedCreate"}
    try:
        events = sorted(api.items(path, query), key=lambda e: str(e.get("lastTimestamp") or ""))
    except ApiForbiddenError:
        return ""
    return _one_line(events[-1].get("message")) if events else ""


@dataclass(frozen=True)
class _PodProblem:
    reason: str = ""
    message: str = ""
    container: str = ""
    killed: str = ""
    out_of_memory: bool = False


def _find_problem(pod: Object, containers: Sequence[Object]) -> _PodProblem:
    status = pod.get("status") or {}
    scheduled = condition_of(pod, "PodScheduled")
    if scheduled.get("status") == "False":
        reason = str(scheduled.get("reason") or "Unschedulable")
        return _PodProblem(
            "PodUnschedulable" if reason == "Unschedulable" else reason, _one_line(scheduled.get("message"))
        )
    for container in containers:
        if problem := _failed_start(container) or _container_problem(container):
            return problem
    if status.get("phase") == "Failed":
        return _PodProblem(str(status.get("reason") or "Failed"), _one_line(status.get("message")))
    return next(_recent_oom_kills(containers), _PodProblem())


def _container_problem(container: Object) -> _PodProblem | None:
    """Return the kubelet's reason why a container is not running, unless it is only starting or has succeeded."""
    state = container.get("state") or {}
    name = str(container.get("name") or "")
    last = (container.get("lastState") or {}).get("terminated")
    waiting = state.get("waiting")
    if waiting and waiting.get("reason") not in (None, "ContainerCreating", "PodInitializing"):
        message = _one_line(waiting.get("message"))
        if not last:
            return _PodProblem(str(waiting["reason"]), message, name)
        out_of_memory = last.get("reason") == OUT_OF_MEMORY
        return _PodProblem(
            str(waiting["reason"]), f"{message}; {_describe_exit(last)}", name, out_of_memory=out_of_memory
        )
    terminated = state.get("terminated")
    if terminated and int(terminated.get("exitCode") or 0) != 0:
        reason = str(terminated.get("reason") or "Error")
        return _PodProblem(reason, _describe_exit(terminated), name, out_of_memory=reason == OUT_OF_MEMORY)
    return None


def _failed_start(container: Object) -> _PodProblem | None:
    """Return the problem of a server container that is down because of damaged data, or whose start is held."""
    state = container.get("state") or {}
    held = _is_start_held(container)
    last = last_exit(container)
    if container.get("name") != SERVER_CONTAINER or ("running" in state and not held):
        return None
    log_lines = str(last.get("message") or "").splitlines()
    if error := next(filter(_LOAD_ERROR.search, log_lines), ""):
        # The server's own advice is cut off, because `valkey-check-aof` 9.1 fails on the manifest.
        message = _LOG_PREFIX.sub("", error).partition(": make a backup")[0]
        return _PodProblem(DATA_DAMAGED, _one_line(message), SERVER_CONTAINER)
    if not held:
        return None
    out_of_memory = last.get("reason") == OUT_OF_MEMORY
    return _PodProblem(START_HELD, _describe_exit(last), SERVER_CONTAINER, out_of_memory=out_of_memory)


def _recent_oom_kills(containers: Iterable[Object]) -> Iterator[_PodProblem]:
    """Yield a problem without a reason for each container whose previous run recently ended in an OOM kill."""
    for container in containers:
        last: Object = (container.get("lastState") or {}).get("terminated") or {}
        finished_at = last.get("finishedAt")
        restarts = int(container.get("restartCount") or 0)
        if last.get("reason") == OUT_OF_MEMORY and age_s(finished_at) < _RECENT_OOM_S:
            restart_note = f", {restarts} restarts" if restarts > 1 else ""
            yield _PodProblem(container=container["name"], killed=f"{OUT_OF_MEMORY} at {finished_at}{restart_note}")


def _crash_of(container: Object) -> Crash:
    running_since = _started_at(container)
    if not (last := last_exit(container)):
        description = "was restarted, and the kubelet has no record of its exit"
        return Crash(container["name"], description, running_since, 0, running_since)
    finished_at = str(last.get("finishedAt") or "")
    uptime_s = max(0, round(age_s(last.get("startedAt")) - age_s(finished_at)))
    return Crash(container["name"], _describe_exit(last), finished_at, uptime_s, running_since)


def exit_message_of(log: str) -> str:
    """Extract why a container exited from the tail of its log, as found in the Pod's termination message.

    The cause is the last line; the earlier ones are normal startup output. For a configuration error, Valkey quotes the
    offending line after `>>> ` and explains it below, so both are returned.
    """
    _, marker, error = log.rpartition(">>> ")
    if marker:
        return _one_line(error)
    lines = [line for line in log.splitlines() if line.strip()]
    return _one_line(_LOG_PREFIX.sub("", lines[-1])) if lines else ""


def _describe_exit(terminated: Object) -> str:
    message = exit_message_of(str(terminated.get("message") or ""))
    exit_status = f"exited with {terminated.get('exitCode')} {terminated.get('reason', '')}".rstrip()
    return f"{exit_status}: {message}" if message else exit_status


def _one_line(text: object) -> str:
    return one_line(str(text or ""), _MAX_MESSAGE_LENGTH)


def server_has_run(status: Object) -> bool:
    """Return whether a Pod status shows that the server container has ever started."""
    for container in status.get("containerStatuses") or []:
        if container.get("name") != SERVER_CONTAINER:
            continue
        has_run_before = container.get("restartCount") or container.get("lastState")
        has_started = any(state != "waiting" for state in container.get("state") or {})
        if has_run_before or has_started:
            return True
    return False


def mark_members_without_data(spec: ClusterSpec, view: ClusterView, discovery: MemberDiscovery) -> ClusterView:
    """Return the view with `without_data` set to the unresponsive members that cannot hold data.

    These are the members whose Pod is gone or has never started its server. A terminating Pod does not qualify: its
    node may be partitioned and its server alive. Kubernetes removes a Pod only after the kubelet confirms that it
    stopped, or the node is deleted.

    The view is unchanged if the members have volumes or the planner waits for none of them. Raises KubeError if a
    request fails.
    """
    state = ClusterState(spec, view)
    if spec.persistent or not view.missing or not state.must_wait_for:
        return view
    may_reassign_slots = spec.formed and (state.free or state.lost)
    if may_reassign_slots:
        discovery.expire()
    pods = discovery.pods()
    may_have_data = {
        discovery.member_of(pod) for pod in pods if terminating(pod) or server_has_run(pod.get("status") or {})
    }
    return replace(view, without_data=frozenset(view.missing.keys() - may_have_data))
