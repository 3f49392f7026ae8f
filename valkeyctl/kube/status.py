"""The status ConfigMap of an instance, and the Kubernetes Events on its StatefulSets."""

from __future__ import annotations

import datetime
import hashlib
import json
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from valkeyctl.dataplane.cluster.conditions import Condition, Status
from valkeyctl.dataplane.model import member_of_host
from valkeyctl.kube.client import Api, Object, path_of
from valkeyctl.kube.desired_cluster_state import remove_declared
from valkeyctl.kube.desired_state import declared_formed
from valkeyctl.kube.errors import ApiConflict, ApiNotFound, KubeError
from valkeyctl.kube.labels import (
    CLUSTER,
    COMPONENT_LABEL,
    MANAGER,
    OWNER_ANNOTATION,
    declared_name,
    instance_labels,
    primary_lease_name,
    primary_service_name,
    replicas_service_name,
    status_name,
    workload_name,
)

# ----------------------------------------------------------------------------------------------------------------------
# The status ConfigMap of an instance: phase, conditions, what is declared, what was done. Holds nothing secret.
#
# It outlives a failed `up`, tells `valkeyctl status` what to look for, and tells the shard guards when a whole instance
# is being destroyed.

_DONE_KEPT = 100


@dataclass(frozen=True)
class Declared:
    """What the program declares of an instance: enough to look at it with nothing but a kubeconfig.

    `credentials` name the Secret and its key, `{"user": …, "secretName": …, "key": …}`; never the password.
    `persistent`: the members have volumes.

    Of one dataset: `automatic_failover_s`, the duration of the Lease by which its agents fail over, None where they
    don't; `sentinel`, the Sentinels that watch it, as `PrimaryAssignment` takes them.
    """

    shards: int
    replicas: int
    port: int = 6379
    layout: Mapping[str, str] = field(default_factory=dict[str, str])
    credentials: Mapping[str, str | None] | None = None
    paused: bool = False
    architecture: str = CLUSTER
    persistent: bool = False
    automatic_failover_s: int | None = None
    sentinel: Mapping[str, Any] | None = None


@dataclass(frozen=True)
class FailureDetails:
    """Facts about `InstanceStatus.failure`, so that no reader has to parse that message.

    `by_agent` is true if an agent's reconcile failed, and false if `pulumi up` did. `pod_problems` are the lines about
    Pods that the message includes, and `summary` is the message without them.
    """

    by_agent: bool = False
    pod_problems: tuple[str, ...] = ()
    summary: str = ""


@dataclass(frozen=True)
class InstanceStatus:
    """What was last seen. `formed`: the instance was Ready once. `failure`: why the last converge ended, if badly, and
    `failure_of`: whose that was, in the words of `observer`.

    `finished`: an `up` has come to its good end, so that Pulumi's state has the topology; an instance may be formed
    without it, where agents went on with what a killed `up` began.

    `empty`: a dataset held no key when that was last known, so that disks which come back empty have lost nothing.

    `shards`: how many a cluster had when an `up` last came to its good end; 0 where that isn't known.

    `observer`: who saw it, "up of acme/valkey/prod" or "agent sessions-s0-0". `handed_over`: the token of the last
    handover that a person declared and an `up` carried out.
    """

    phase: str
    conditions: Sequence[Condition] = ()
    layout: Mapping[str, str] = field(default_factory=dict[str, str])
    primaries: Mapping[str, str] = field(default_factory=dict[str, str])
    server_version: str = ""
    done: Sequence[str] = ()
    failure: str = ""
    failure_of: str = ""
    failure_details: FailureDetails = FailureDetails()
    formed: bool = False
    finished: bool = False
    destroying: bool = False
    handed_over: str = ""
    empty: bool = False
    shards: int = 0
    declared: Declared | None = None
    observed_at: str = ""
    observer: str = ""
    owner: str = ""


def read_status(api: Api, namespace: str, instance: str) -> InstanceStatus | None:
    """The status of an instance, None where the API server says that there is none.

    That it was formed is known also where somebody deleted the status: what is declared to its agents says so too. Much
    rests on it, such as whether data may go without consent.
    """
    known = api.find(path_of("v1", "configmaps", namespace, status_name(instance)))
    status = None if known is None else parse_status(known)
    if status is not None and (status.formed or status.destroying):
        return status
    declared = api.find(path_of("v1", "configmaps", namespace, declared_name(instance)))
    return replace(status or InstanceStatus(phase=""), formed=True) if declared_formed(declared) else status


def write_status(api: Api, namespace: str, instance: str, owner: str, status: InstanceStatus) -> None:
    """Writes the status; what it does not name stays out. Idempotent. Errors: those of the API."""
    architecture = status.declared.architecture if status.declared else None
    _put(api, namespace, instance, owner, render_status(status), architecture=architecture)


def ensure_status(
    api: Api,
    namespace: str,
    instance: str,
    owner: str,
    *,
    architecture: str = CLUSTER,
    remembered: Mapping[str, str] | None = None,
) -> None:
    """Makes the status ConfigMap where there is none: agents may write into it and not make it. Idempotent.

    `remembered`: data of an earlier status, which a new one begins with.
    """
    _put(api, namespace, instance, owner, {}, architecture=architecture, begin=remembered)


def write_seen(api: Api, namespace: str, instance: str, status: InstanceStatus) -> None:
    """Writes what an agent saw: of the status only what an observation tells.

    What is `up`'s to say stays as it is: what is declared, and that the instance goes. That it was formed is said and
    never taken back. Errors: those of the API; ApiNotFound where there is no status.
    """
    seen = {
        key: value
        for key, value in render_status(status).items()
        if key not in ("declared", "destroying", "empty", "finished", "handedOver", "shards")
    }
    if not status.formed:
        seen.pop("formed")
    api.merge(path_of("v1", "configmaps", namespace, status_name(instance)), {"data": seen})


def write_empty(api: Api, namespace: str, instance: str, *, empty: bool) -> None:
    """Says whether a dataset holds no key. Idempotent. Errors: those of the API; ApiNotFound without a status."""
    path = path_of("v1", "configmaps", namespace, status_name(instance))
    api.merge(path, {"data": {"empty": "true" if empty else None}})


def mark_destroying(api: Api, namespace: str, instance: str, owner: str) -> str:
    """Says that the whole instance goes, so that its guards let go and no agent heals what is being destroyed.

    No-op without namespace, or under another owner, whom it returns; else "".
    """
    known = api.find(path_of("v1", "configmaps", namespace, status_name(instance)))
    if known is not None and (other := parse_status(known).owner) not in ("", owner):
        return other
    remove_declared(api, namespace, instance, owner)
    with suppress(ApiNotFound):
        _put(api, namespace, instance, owner, {"destroying": "true", "observedAt": _now()})
    return ""


def remove_traces(api: Api, namespace: str, instance: str, owners: Collection[str]) -> None:
    """Deletes what the lifecycle wrote for an instance, if one of the owners' is on it: its two ConfigMaps, its Leases
    and its EndpointSlices.
    """
    for version, plural, name in (
        ("v1", "configmaps", declared_name(instance)),
        ("v1", "configmaps", status_name(instance)),
        ("coordination.k8s.io/v1", "leases", instance),
        ("coordination.k8s.io/v1", "leases", primary_lease_name(instance)),
        ("discovery.k8s.io/v1", "endpointslices", primary_service_name(instance)),
        ("discovery.k8s.io/v1", "endpointslices", replicas_service_name(instance)),
    ):
        path = path_of(version, plural, namespace, name)
        known = api.find(path)
        if known is not None and (known["metadata"].get("annotations") or {}).get(OWNER_ANNOTATION) in owners:
            api.delete(path, uid=str(known["metadata"]["uid"]))


def render_status(status: InstanceStatus) -> dict[str, str | None]:
    """The ConfigMap's data; None takes a key away. Pure."""
    declared = status.declared
    return {
        "phase": status.phase,
        "conditions": _json([_condition(c) for c in status.conditions]),
        "layout": _json(dict(status.layout)),
        "primaries": _json(dict(status.primaries)),
        "serverVersion": status.server_version,
        "done": _json(list(status.done)[-_DONE_KEPT:]),
        "failure": status.failure or None,
        "failureOf": status.failure_of if status.failure and status.failure_of else None,
        "failureDetails": _json(_failure_details(status.failure_details)) if status.failure else None,
        "formed": "true" if status.formed else None,
        "finished": "true" if status.finished else None,
        "destroying": "true" if status.destroying else None,
        "handedOver": status.handed_over or None,
        "empty": "true" if status.empty else None,
        "shards": str(status.shards) if status.shards else None,
        "declared": None if declared is None else _json(_declared(declared)),
        "observedAt": status.observed_at or _now(),
        "observer": status.observer or None,
    }


def parse_status(known: Object) -> InstanceStatus:
    """The status that a ConfigMap holds. What is missing or garbled in it reads as empty. Pure."""
    data: dict[str, str] = known.get("data") or {}
    declared = _loaded(data, "declared", None)
    details = _loaded(data, "failureDetails", {})
    return InstanceStatus(
        phase=data.get("phase", ""),
        conditions=tuple(
            Condition(str(c["type"]), Status(c["status"]), str(c["reason"]), str(c.get("message") or ""))
            for c in _loaded(data, "conditions", [])
        ),
        layout=parse_layout(data),
        primaries=_loaded(data, "primaries", {}),
        server_version=data.get("serverVersion", ""),
        done=tuple(_loaded(data, "done", [])),
        failure=data.get("failure", ""),
        failure_of=data.get("failureOf", ""),
        failure_details=FailureDetails(
            by_agent=details.get("byAgent") is True,
            pod_problems=tuple(details.get("podProblems") or ()),
            summary=str(details.get("summary") or ""),
        ),
        formed=data.get("formed") == "true",
        finished=data.get("finished") == "true",
        destroying=data.get("destroying") == "true",
        handed_over=data.get("handedOver", ""),
        empty=data.get("empty") == "true",
        shards=int(shards) if (shards := data.get("shards") or "").isdigit() else 0,
        declared=None
        if declared is None
        else Declared(
            shards=int(declared["shards"]),
            replicas=int(declared["replicas"]),
            port=int(declared.get("port") or 6379),
            layout=declared.get("layout") or {},
            credentials=declared.get("credentials"),
            paused=declared.get("paused") is True,
            architecture=str(declared.get("architecture") or CLUSTER),
            persistent=declared.get("persistent") is True,
            automatic_failover_s=declared.get("automaticFailoverSeconds"),
            sentinel=declared.get("sentinel"),
        ),
        observed_at=data.get("observedAt", ""),
        observer=data.get("observer", ""),
        owner=str((known["metadata"].get("annotations") or {}).get(OWNER_ANNOTATION) or ""),
    )


def parse_layout(data: Mapping[str, str]) -> Mapping[str, str]:
    """The slots of each shard that a status' data tells, `{"s0": "0-5460"}`; empty where it tells none. Pure."""
    return _loaded(data, "layout", {})


def recorded_primary(status: InstanceStatus | None) -> int | None:
    """The ordinal of a dataset's member that was last seen to be the primary, as the status tells; else None. Pure."""
    pod = status.primaries.get("s0", "") if status is not None else ""
    member = member_of_host(pod.rpartition("-s0-")[0], pod)
    return None if member is None else member.ordinal


def _put(
    api: Api,
    namespace: str,
    instance: str,
    owner: str,
    data: Mapping[str, str | None],
    *,
    architecture: str | None = None,
    begin: Mapping[str, str] | None = None,
) -> None:
    """`architecture` None leaves what the labels say of it. `begin`: what is in it where it has to be made."""
    collection = path_of("v1", "configmaps", namespace)
    labels = instance_labels(instance, architecture or CLUSTER)
    if architecture is None:
        labels.pop(COMPONENT_LABEL)
    metadata: Object = {"labels": labels, "annotations": {OWNER_ANNOTATION: owner}}
    patch: Object = {"metadata": metadata, **({"data": dict(data)} if data else {})}
    path = f"{collection}/{status_name(instance)}"
    try:
        api.merge(path, patch)
    except ApiNotFound:
        given = {**(begin or {}), **{key: value for key, value in data.items() if value is not None}}
        named = {**metadata, "name": status_name(instance), "namespace": namespace}
        try:
            api.create(collection, {"apiVersion": "v1", "kind": "ConfigMap", "metadata": named, "data": given})
        except ApiConflict:
            api.merge(path, patch)


def _condition(condition: Condition) -> dict[str, str]:
    return {
        "type": condition.type,
        "status": str(condition.status),
        "reason": condition.reason,
        "message": condition.message,
    }


def _failure_details(details: FailureDetails) -> dict[str, Any]:
    return {"byAgent": details.by_agent, "podProblems": list(details.pod_problems), "summary": details.summary}


def _declared(declared: Declared) -> dict[str, Any]:
    of_a_dataset: dict[str, Any] = {
        "architecture": declared.architecture,
        "automaticFailoverSeconds": declared.automatic_failover_s,
        "sentinel": None if declared.sentinel is None else dict(declared.sentinel),
    }
    return {
        "shards": declared.shards,
        "replicas": declared.replicas,
        "port": declared.port,
        "layout": dict(declared.layout),
        "credentials": None if declared.credentials is None else dict(declared.credentials),
        "paused": declared.paused,
        "persistent": declared.persistent,
        **({} if declared.architecture == CLUSTER else of_a_dataset),
    }


def _loaded(data: Mapping[str, str], key: str, default: Any) -> Any:
    try:
        return json.loads(data[key])
    except (KeyError, ValueError):
        return default


def _json(value: object) -> str:
    return json.dumps(value, sort_keys=True)


def _now() -> str:
    return datetime.datetime.now(tz=datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


# ----------------------------------------------------------------------------------------------------------------------
# Kubernetes Events on an instance's StatefulSets: what was done, also when an `up` fails.
#
# The name of an event is made from what it says: saying the same again raises a count, and adds no object. An agent may
# only create events (no right on them can be granted by name); its events bear the time in their names.

NORMAL, WARNING = "Normal", "Warning"
#: An `up` writes at most so many; what a cluster of 128 shards does would drown everything else.
MAX_EVENTS = 64
#: A phase is told on every StatefulSet of a small instance, and on the first of a large one.
MAX_TOLD_EACH = 12


@dataclass
class Recorder:
    """Writes events of one instance. Never raises: what cannot be told must not stop what is being done.

    `create_only`: may not read or change events that are there.
    """

    api: Api
    namespace: str
    instance: str
    workloads: Sequence[Object]
    create_only: bool = False
    written: int = 0
    failed: str = ""
    _known: dict[str, Object] = field(default_factory=dict[str, "Object"])

    def __post_init__(self) -> None:
        self._known = {str(workload["metadata"]["name"]): workload for workload in self.workloads}

    def step(self, message: str, shards: Collection[int] = ()) -> None:
        """Record an applied step on the StatefulSets of the two lowest `shards`, or of shard 0 if there are none."""
        self._tell(sorted(shards)[:2] or [0], NORMAL, "TopologyChanged", message)

    def phase(self, phase: str, message: str, *, bad: bool) -> None:
        """A phase that was reached."""
        every = range(len(self._known)) if len(self._known) <= MAX_TOLD_EACH else range(1)
        # However much there was to tell before: how it ended is said.
        self._tell(every, WARNING if bad else NORMAL, phase, message, always=True)

    def _tell(self, shards: Iterable[int], kind: str, reason: str, message: str, *, always: bool = False) -> None:
        for shard in shards:
            workload = self._known.get(workload_name(self.instance, shard))
            if workload is None or (self.written >= MAX_EVENTS and not always):
                continue
            self.written += 1
            try:
                record(self.api, workload, kind=kind, reason=reason, message=message, create_only=self.create_only)
            except KubeError as error:
                self.failed = str(error)


def record(api: Api, about: Object, *, kind: str, reason: str, message: str, create_only: bool = False) -> None:
    """Writes one event on an object, or raises the count of the same one. Errors: those of the API."""
    metadata = about["metadata"]
    namespace = str(metadata["namespace"])
    text = message[:1000]
    mark = hashlib.sha256(f"{metadata['uid']} {kind} {reason} {text}".encode()).hexdigest()[:16]
    name = f"{metadata['name']}.{mark}" + (f".{time.time_ns() // 1_000_000:x}" if create_only else "")
    collection = path_of("v1", "events", namespace)
    now = datetime.datetime.now(tz=datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    body: Object = {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": name, "namespace": namespace},
        "involvedObject": {
            "apiVersion": about.get("apiVersion") or "apps/v1",
            "kind": about.get("kind") or "StatefulSet",
            "name": metadata["name"],
            "namespace": namespace,
            "uid": metadata["uid"],
        },
        "type": kind,
        "reason": reason,
        "message": text,
        "source": {"component": MANAGER},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
        "reportingComponent": MANAGER,
        "reportingInstance": MANAGER,
    }
    try:
        api.create(collection, body)
    except ApiConflict:
        if create_only:
            return  # Two of one millisecond say the same.
        path = f"{collection}/{name}"
        known = api.find(path)
        if known is not None:
            api.merge(path, {"count": int(known.get("count") or 1) + 1, "lastTimestamp": now})
