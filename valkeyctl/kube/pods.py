"""The state of an instance's Pods."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from valkeyctl.dataplane.model import Member, one_line, so_many
from valkeyctl.dataplane.sentinel.model import Sentinel
from valkeyctl.kube.client import Api, Object, age_s, path_of, terminating
from valkeyctl.kube.discovery import Directory, NamedDirectory, SentinelDirectory, server_runs
from valkeyctl.kube.errors import ApiForbidden
from valkeyctl.kube.labels import REVISION_ANNOTATION, ZONE_LABEL, workload_name

NO_WORKLOAD = "NoStatefulSet"
#: The StatefulSet asks for fewer Pods than are declared: somebody has scaled it.
SCALED_DOWN = "ScaledDown"
#: The Pod is there, and lacks a label by which its StatefulSet selects it: that has let go of it.
NOT_SELECTED = "NotSelected"
#: No node has room for the Pod, or a quota has none.
NO_ROOM = ("PodUnschedulable", "FailedCreate")
#: Waiting reasons that no waiting heals: somebody has to correct the image, the Secret or the configuration.
STUCK_REASONS = frozenset(
    {
        NO_WORKLOAD,
        SCALED_DOWN,
        NOT_SELECTED,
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

#: What Kubernetes calls a container that took more memory than its limit, or than its node had.
OUT_OF_MEMORY = "OOMKilled"
TERMINATING = "Terminating"
#: No node says anything of the Pod any more: what its status tells is what was true before.
NODE_LOST = "NodeNotReady"
_LINE = 300
#: Before what a server logs: its process, its role, and when.
_STAMP = re.compile(r"^\d+:[A-Z] .*?\d\d:\d\d:\d\d\.\d+ [*#.-] ")
_OVERDUE_S = 60.0
"""So long after its time a Pod that is to end counts as stuck. By two clocks, which may differ a little."""
_LATELY_S = 3600.0
"""For so long it is told that a container was killed that runs again."""


@dataclass(frozen=True)
class PodFacts:
    """One member as Kubernetes sees it.

    `phase` is the Pod's, "Absent" where its StatefulSet has none. `reason` is one word, "" when nothing is wrong;
    `message` one line. `outdated`: its template is older than its StatefulSet's. `started`: all its containers run;
    `server_runs`: the server's does. `revision`: of the declared template that it is made by, and `newest` that of its
    StatefulSet, "" where that tells none. `uid` tells it from another Pod of the same name. `zone`: its node's, where
    the Pod tells it. `lacks`: of a Pod that is there and that its StatefulSet doesn't select, the labels by which it
    would, each as `name=value`. `overdue`: it is terminating, and should have ended a while ago. `killed`: when, and
    how often, its `container`, which runs again, was lately killed for want of memory. `made_at`: when the Pod was, as
    Kubernetes writes times. `orphaned`: it is there without its StatefulSet, see `orphans`.
    `out_of_memory`: the container that `reason` refers to last terminated with the reason OOMKilled.
    """

    member: Member
    pod: str
    phase: str
    node: str = ""
    zone: str = ""
    scheduled: bool = False
    started: bool = False
    ready: bool = False
    outdated: bool = False
    terminating: bool = False
    reason: str = ""
    message: str = ""
    uid: str = ""
    server_runs: bool = False
    container: str = ""
    image: str = ""
    revision: str = ""
    newest: str = ""
    namespace: str = ""
    lacks: tuple[str, ...] = ()
    overdue: bool = False
    killed: str = ""
    made_at: str = ""
    orphaned: bool = False
    out_of_memory: bool = False

    @property
    def stuck(self) -> bool:
        """Whether waiting alone will not help."""
        return self.reason in STUCK_REASONS


def pod_facts(directory: Directory | NamedDirectory, members: Iterable[Member]) -> list[PodFacts]:
    """The facts of the given members, in their order. Errors: those of the API."""
    pods = {directory.member_of(pod): pod for pod in directory.pods()}
    workloads = {str(w["metadata"]["name"]): w for w in directory.workloads()}
    members = list(members)
    missing = _Missing(directory.api, directory.namespace, members)
    facts: list[PodFacts] = []
    for member in members:
        name = workload_name(directory.instance, member.shard)
        workload, pod = workloads.get(name), pods.get(member)
        facts.append(
            missing.facts_of(member, f"{directory.instance}-{member}", name, workload)
            if pod is None
            else facts_of(member, pod, workload)
        )
    return facts


def sentinel_facts(directory: SentinelDirectory, declared: Sequence[Sentinel]) -> list[PodFacts]:
    """The facts of the declared Sentinels, in their order. Errors: those of the API."""
    workload, name = directory.workload(), directory.set_name
    pods = {directory.member_of(pod): pod for pod in directory.pods()}
    missing = _Missing(directory.api, directory.namespace, declared)
    return [
        facts_of(one, pods[one], workload)
        if one in pods
        else missing.facts_of(one, f"{name}-{one.ordinal}", name, workload)
        for one in declared
    ]


def facts_of(member: Member, pod: Object, workload: Object | None) -> PodFacts:
    """The facts that one Pod tells. Pure, but for the clock."""
    metadata, status = pod["metadata"], pod.get("status") or {}
    conditions = {c.get("type"): c for c in status.get("conditions") or []}
    containers = list(status.get("containerStatuses") or [])
    found = _trouble(status, conditions, [*(status.get("initContainerStatuses") or []), *containers])
    node = str((pod.get("spec") or {}).get("nodeName") or "")
    reason, message = found.reason, found.message
    if terminating(pod):
        reason = TERMINATING
    if _is_lost(pod, conditions):
        reason, message = NODE_LOST, f"node {node} doesn't answer"
    return PodFacts(
        member=member,
        pod=str(metadata["name"]),
        phase=str(status.get("phase") or "Unknown"),
        node=node,
        zone=str((metadata.get("labels") or {}).get(ZONE_LABEL) or ""),
        scheduled=bool(node),
        started=bool(containers) and all("running" in (c.get("state") or {}) for c in containers),
        ready=(conditions.get("Ready") or {}).get("status") == "True",
        outdated=_outdated(metadata, workload),
        terminating=terminating(pod),
        reason=reason,
        message=message,
        uid=str(metadata.get("uid") or ""),
        server_runs=server_runs(status),
        container=found.container,
        image=_image_of(pod, found.container),
        revision=_revision_of(metadata),
        newest=_revision_of(((workload or {}).get("spec") or {}).get("template", {}).get("metadata") or {}),
        namespace=str(metadata.get("namespace") or ""),
        # The time in it is that by which the Pod was to be gone.
        overdue=terminating(pod) and age_s(metadata["deletionTimestamp"]) > _OVERDUE_S,
        killed="" if reason else found.killed,
        made_at=str(metadata.get("creationTimestamp") or ""),
        out_of_memory=found.out_of_memory,
    )


class Way(NamedTuple):
    """How the agent of a Pod knows who the primary is. `architecture` is "" for a Pod that doesn't tell."""

    architecture: str
    by_lease: bool

    @property
    def ignores_leases(self) -> bool:
        """Whether it is sure that the agent neither keeps nor takes the Lease."""
        return bool(self.architecture) and not self.by_lease


def decided_by(directory: Directory) -> Mapping[Member, Way]:
    """How the agent of each of a dataset's Pods knows who the primary is.

    That is in a Pod's template, so it differs between Pods while the architecture changes. Errors: those of the API.
    """
    found: dict[Member, Way] = {}
    for pod in directory.pods():
        member = directory.member_of(pod)
        if member is not None:
            containers = (pod.get("spec") or {}).get("containers") or []
            told = {one.get("name"): one.get("value") for c in containers for one in c.get("env") or []}
            by_lease = bool(told.get("VALKEY_AUTOMATIC_FAILOVER"))
            found[member] = Way(str(told.get("VALKEY_ARCHITECTURE") or ""), by_lease)
    return found


def on_lost_nodes(facts: Iterable[PodFacts], nodes: Iterable[Object]) -> list[PodFacts]:
    """The facts, with those nodes' word for it that aren't ready: only then is it known why. Pure."""
    lost = dict(_lost_nodes(nodes))
    return [
        replace(fact, reason=NODE_LOST, message=lost[fact.node], container="", image="", killed="")
        if fact.node in lost
        else fact
        for fact in facts
    ]


def _lost_nodes(nodes: Iterable[Object]) -> Iterable[tuple[str, str]]:
    for node in nodes:
        conditions = (node.get("status") or {}).get("conditions") or []
        ready: Mapping[str, Any] = next((c for c in conditions if c.get("type") == "Ready"), {})
        # A node that says nothing of it is no lost one.
        if ready and ready.get("status") != "True":
            name, since = str(node["metadata"]["name"]), ready.get("lastTransitionTime")
            told = _line(ready.get("message")).rstrip(".")
            yield (
                name,
                f"node {name} is NotReady" + (f" since {since}" if since else "") + (f": {told}" if told else ""),
            )


def _is_lost(pod: Object, conditions: Mapping[Any, Any]) -> bool:
    """Whether the Pod's node has fallen silent, as far as the Pod tells.

    Kubernetes then takes `Ready` from its Pods and leaves all else as it was. A kubelet never says that the containers
    are ready and the Pod isn't, but for readiness gates.
    """
    if (pod.get("spec") or {}).get("readinessGates"):
        return False
    ready, containers = (conditions.get(kind) or {} for kind in ("Ready", "ContainersReady"))
    return ready.get("status") == "False" and containers.get("status") == "True"


def _scaled_down(workload: Object, member: Member, declared: Sequence[Member]) -> str:
    asked = (workload.get("spec") or {}).get("replicas")
    if asked is None or member.ordinal < int(asked):
        return ""
    wanted = sum(one.shard == member.shard for one in declared)
    pods = so_many(int(asked), "Pod")
    return f"StatefulSet {workload['metadata']['name']} asks for {pods} instead of {wanted}"


def _image_of(pod: Object, container: str) -> str:
    spec = pod.get("spec") or {}
    every = [*(spec.get("initContainers") or []), *(spec.get("containers") or [])]
    return next((str(one.get("image") or "") for one in every if one.get("name") == container), "")


@dataclass
class _Missing:
    """Why Pods that are `declared` aren't there. Asks once for each StatefulSet why it makes none."""

    api: Api
    namespace: str
    declared: Sequence[Member]
    _refused: dict[str, str] = field(default_factory=dict[str, str])

    def facts_of(self, member: Member, pod: str, name: str, workload: Object | None) -> PodFacts:
        """The facts of one of them. `name`: that of its StatefulSet, which is None where there is none."""
        absent = PodFacts(member, pod, "Absent", namespace=self.namespace)
        if workload is None:
            return replace(absent, reason=NO_WORKLOAD, message=f"StatefulSet {name} does not exist")
        if asked := _scaled_down(workload, member, self.declared):
            return replace(absent, reason=SCALED_DOWN, message=asked)
        if lacks := _lacking(self.api, self.namespace, pod, workload):
            message = f"lacks {' '.join(lacks)}, by which its StatefulSet selects it"
            return replace(absent, reason=NOT_SELECTED, message=message, lacks=lacks)
        if name not in self._refused:
            self._refused[name] = _creation_error(self.api, self.namespace, name)
        told = self._refused[name]
        return replace(absent, reason="FailedCreate" if told else "", message=told)


def made_by(pod: Object, workload: str) -> bool:
    """Whether the StatefulSet of this name has made the Pod; also of one that was let go, and has no owner. Pure."""
    return bool(pod["metadata"].get("generateName") == f"{workload}-")


def _lacking(api: Api, namespace: str, name: str, workload: Object) -> tuple[str, ...]:
    """The labels that a StatefulSet selects its Pods by, and the Pod of this name lacks.

    None where somebody else has made it: it must not be taken for a member. None either for who may not read it.
    """
    try:
        pod = api.find(path_of("v1", "pods", namespace, name))
    except ApiForbidden:
        return ()
    if pod is None or terminating(pod) or not made_by(pod, str(workload["metadata"]["name"])):
        return ()
    wanted: Mapping[str, str] = (workload.get("spec") or {}).get("selector", {}).get("matchLabels") or {}
    labels = pod["metadata"].get("labels") or {}
    return tuple(f"{label}={value}" for label, value in wanted.items() if labels.get(label) != value)


def _creation_error(api: Api, namespace: str, workload: str) -> str:
    """Why the StatefulSet's controller cannot create Pods: only its events tell (quota, Pod Security, a webhook).

    "" also for who may not read events, as agents.
    """
    path = path_of("v1", "events", namespace)
    query = {"fieldSelector": f"involvedObject.kind=StatefulSet,involvedObject.name={workload},reason=FailedCreate"}
    try:
        events = sorted(api.items(path, query), key=lambda e: str(e.get("lastTimestamp") or ""))
    except ApiForbidden:
        return ""
    return _line(events[-1].get("message")) if events else ""


def _revision_of(metadata: Object) -> str:
    return str((metadata.get("annotations") or {}).get(REVISION_ANNOTATION) or "")


def _outdated(metadata: Object, workload: Object | None) -> bool:
    revision = (metadata.get("labels") or {}).get("controller-revision-hash")
    status: Any = (workload or {}).get("status") or {}
    newest = status.get("updateRevision")
    return bool(revision and newest and revision != newest)


@dataclass(frozen=True)
class _PodProblem:
    reason: str = ""
    message: str = ""
    container: str = ""
    killed: str = ""
    out_of_memory: bool = False


def _trouble(status: Object, conditions: Mapping[Any, Any], containers: Sequence[Object]) -> _PodProblem:
    scheduled = conditions.get("PodScheduled") or {}
    if scheduled.get("status") == "False":
        reason = str(scheduled.get("reason") or "Unschedulable")
        return _PodProblem("PodUnschedulable" if reason == "Unschedulable" else reason, _line(scheduled.get("message")))
    for container in containers:
        state, name = container.get("state") or {}, str(container.get("name") or "")
        last = (container.get("lastState") or {}).get("terminated")
        waiting = state.get("waiting")
        if waiting and waiting.get("reason") not in (None, "ContainerCreating", "PodInitializing"):
            message = _line(waiting.get("message"))
            if not last:
                return _PodProblem(str(waiting["reason"]), message, name)
            out_of_memory = last.get("reason") == OUT_OF_MEMORY
            return _PodProblem(str(waiting["reason"]), f"{message}; {_ended(last)}", name, out_of_memory=out_of_memory)
        ended = state.get("terminated")
        if ended and int(ended.get("exitCode") or 0) != 0:
            reason = str(ended.get("reason") or "Error")
            return _PodProblem(reason, _ended(ended), name, out_of_memory=reason == OUT_OF_MEMORY)
    if status.get("phase") == "Failed":
        return _PodProblem(str(status.get("reason") or "Failed"), _line(status.get("message")))
    return next((_PodProblem(container=name, killed=told) for name, told in _killed(containers)), _PodProblem())


def _killed(containers: Iterable[Object]) -> Iterator[tuple[str, str]]:
    """The containers that run again after they were lately killed for want of memory, and what is told of that."""
    for container in containers:
        last: Object = (container.get("lastState") or {}).get("terminated") or {}
        at, restarts = last.get("finishedAt"), int(container.get("restartCount") or 0)
        if last.get("reason") == OUT_OF_MEMORY and age_s(at) < _LATELY_S:
            often = f", {restarts} restarts" if restarts > 1 else ""
            yield str(container.get("name") or ""), f"{OUT_OF_MEMORY} at {at}{often}"


def last_words(log: str) -> str:
    """Why a container has ended, by the end of its log, which is all that a Pod's status has of it. Pure.

    Before that stands what any start says. Of its file a server quotes the line, and says below what is wrong with it.
    """
    _, quotes, complaint = log.rpartition(">>> ")
    if quotes:
        return _line(complaint)
    lines = [line for line in log.splitlines() if line.strip()]
    return _line(_STAMP.sub("", lines[-1])) if lines else ""


def _ended(terminated: Object) -> str:
    told = last_words(str(terminated.get("message") or ""))
    how = f"exited with {terminated.get('exitCode')} {terminated.get('reason', '')}".rstrip()
    return f"{how}: {told}" if told else how


def _line(text: object) -> str:
    return one_line(str(text or ""), _LINE)
