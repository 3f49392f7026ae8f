"""Pod operations of the deployer: eviction, orphaned Pods, placement on nodes, and Pods left during a pause."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.client import Api, Object, path_of, terminating
from valkeyctl.kube.discovery import Directory, NamedDirectory
from valkeyctl.kube.errors import ApiBusy, ApiConflict, ApiForbidden, ApiNotFound
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, SENTINEL_NAME, ZONE_LABEL
from valkeyctl.kube.pods import NO_WORKLOAD, PodFacts, made_by

# ----------------------------------------------------------------------------------------------------------------------
# Pod replacement: by eviction, which respects PodDisruptionBudgets, or by direct deletion.

TOO_MANY_REQUESTS = 429


def evict(api: Api, namespace: str, pod: str, *, uid: str) -> str:
    """Evict the Pod if it still has this UID. Idempotent.

    Returns "" if the eviction was accepted or the Pod is already gone. Otherwise returns the API server's reason for
    refusing it for now. Raises ApiForbidden without `create` on `pods/eviction`, or another KubeError.
    """
    body: Object = {
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": pod, "namespace": namespace},
        "deleteOptions": {"preconditions": {"uid": uid}},
    }
    try:
        api.create(f"{path_of('v1', 'pods', namespace, pod)}/eviction", body)
    except (ApiNotFound, ApiConflict):
        return ""  # The Pod is gone or has been replaced.
    except ApiBusy as error:
        if error.status != TOO_MANY_REQUESTS:
            raise
        return error.server_message or error.problem
    return ""


def delete_now(api: Api, namespace: str, pod: str, *, uid: str) -> None:
    """Delete the Pod if it still has this UID, bypassing PodDisruptionBudgets. Idempotent.

    Use this only if its server is not running, or a plan has established that the deletion is safe.
    """
    try:
        api.delete(path_of("v1", "pods", namespace, pod), uid=uid)
    except ApiConflict:
        return  # The Pod has been replaced.


# ----------------------------------------------------------------------------------------------------------------------
# Orphaned Pods, left by `kubectl delete statefulset --cascade=orphan`.
#
# They keep running with their data. They are neither treated as members nor deleted until their StatefulSet is back.


@dataclass(frozen=True, order=True)
class Orphan:
    """An orphaned Pod. `workload` is the name of the StatefulSet that created it."""

    workload: str
    ordinal: int
    uid: str

    @property
    def pod(self) -> str:
        """The Pod's name."""
        return f"{self.workload}-{self.ordinal}"


def find_orphans(api: Api, namespace: str, name: str, is_ours: Callable[[str], bool]) -> list[Orphan]:
    """List the orphaned Pods of the instance or Sentinel set `name`, sorted. Read-only.

    `is_ours` selects the relevant StatefulSets by name. Raises KubeError if a request fails.
    """
    pods = api.items(
        path_of("v1", "pods", namespace), {"labelSelector": f"{INSTANCE_LABEL}={name}"}, metadata_only=True
    )
    unowned = [orphan for orphan in map(_as_orphan, pods) if orphan is not None and is_ours(orphan.workload)]
    # If the StatefulSet exists, it has either released a Pod that lost a label or is about to adopt the Pod.
    deleted = {
        workload
        for workload in {orphan.workload for orphan in unowned}
        if api.find(path_of("apps/v1", "statefulsets", namespace, workload)) is None
    }
    return sorted(orphan for orphan in unowned if orphan.workload in deleted)


def with_orphans(api: Api, namespace: str, instance: str, facts: Sequence[PodFacts]) -> list[PodFacts]:
    """Return the facts with `orphaned` set for Pods that outlived their StatefulSet. Raises KubeError on failure."""
    deleted = {fact.pod.rpartition("-")[0] for fact in facts if fact.reason == NO_WORKLOAD}
    orphaned = (
        {orphan.pod for orphan in find_orphans(api, namespace, instance, deleted.__contains__)}
        if deleted
        else set[str]()
    )
    return [
        replace(fact, orphaned=True, message=f"{fact.message}; the Pod is still there, and isn't asked without it")
        if fact.pod in orphaned
        else fact
        for fact in facts
    ]


def _as_orphan(pod: Object) -> Orphan | None:
    """Return an Orphan for a non-terminating server or Sentinel Pod that a StatefulSet created and nothing owns."""
    metadata = pod["metadata"]
    workload, _, ordinal = str(metadata["name"]).rpartition("-")
    if metadata.get("ownerReferences") or terminating(pod) or not made_by(pod, workload):
        return None
    recognized = (metadata.get("labels") or {}).get(NAME_LABEL) in ("valkey", SENTINEL_NAME) and ordinal.isdecimal()
    return Orphan(workload, int(ordinal), str(metadata.get("uid") or "")) if recognized else None


# ----------------------------------------------------------------------------------------------------------------------
# The placement of an instance's Pods on Kubernetes nodes and in zones.

_MAX_PARALLEL = 8


@dataclass(frozen=True)
class Placement:
    """The Kubernetes nodes and zones of an instance's members.

    Attributes:
        nodes: The node of each scheduled member.
        zones: The zone of each node whose zone is known.
        may_read: False if a zone had to be read from a Node object and RBAC forbade that.
    """

    nodes: Mapping[Member, str] = field(default_factory=dict[Member, str])
    zones: Mapping[str, str] = field(default_factory=dict[str, str])
    may_read: bool = True


def placement_of(api: Api, facts: Sequence[PodFacts]) -> Placement:
    """Return the nodes and zones of these Pods.

    Since Kubernetes 1.35, Pods carry their node's zone label. On older versions the zone is read from the Node, and
    stays unknown if RBAC forbids that. Raises KubeError for other API failures.
    """
    nodes = {fact.member: fact.node for fact in facts if fact.node}
    zones = {fact.node: fact.zone for fact in facts if fact.node and fact.zone}
    try:
        zones |= zones_of(read_nodes(api, (name for name in nodes.values() if name not in zones)))
    except ApiForbidden:
        return Placement(nodes, zones, may_read=False)
    return Placement(nodes, zones)


def read_nodes(api: Api, names: Iterable[str]) -> list[Object]:
    """Read the named Nodes that exist, in parallel. Raises ApiForbidden without permission, or another KubeError."""
    with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
        found = pool.map(api.find, [path_of("v1", "nodes", None, name) for name in sorted(set(names))])
        return [node for node in found if node is not None]


def zones_of(nodes: Iterable[Object]) -> dict[str, str]:
    """Return the zone of each Node that has a zone label, by node name."""
    pairs = ((str(node["metadata"]["name"]), (node["metadata"].get("labels") or {}).get(ZONE_LABEL)) for node in nodes)
    return {name: str(zone) for name, zone in pairs if zone}


# ----------------------------------------------------------------------------------------------------------------------
# The Pods of an instance that should be paused.

_MAX_PODS_SHOWN = 6


def running_pods(directory: Directory | NamedDirectory) -> tuple[str, ...]:
    """Return the sorted names of the Pods that exist in any state or that a StatefulSet's `replicas` asks for.

    Raises KubeError if a request fails.
    """
    requested = {
        f"{workload['metadata']['name']}-{ordinal}"
        for workload in directory.workloads()
        for ordinal in range(int((workload.get("spec") or {}).get("replicas") or 0))
    }
    return tuple(sorted({str(pod["metadata"]["name"]) for pod in directory.pods()} | requested))


def paused_condition(running: Sequence[str]) -> Condition:
    """Return the Paused condition, which is true if `running` (see `running_pods`) is empty."""
    if not running:
        return Condition("Paused", Status.TRUE, "NoPods", "all Pods are stopped; their volumes stay")
    more = f" and {len(running) - _MAX_PODS_SHOWN} more" if len(running) > _MAX_PODS_SHOWN else ""
    return Condition(
        "Paused", Status.FALSE, "PodsRun", f"declared, but not done: {', '.join(running[:_MAX_PODS_SHOWN])}{more}"
    )
