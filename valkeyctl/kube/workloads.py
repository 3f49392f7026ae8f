"""Pod operations of the deployer: eviction, orphaned Pods, placement on nodes, and Pods left during a pause."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.cluster.conditions import Condition, Status
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.client import Api, Object, path_of, terminating
from valkeyctl.kube.discovery import Directory, NamedDirectory
from valkeyctl.kube.errors import ApiBusy, ApiConflict, ApiForbidden, ApiNotFound
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, SENTINEL_NAME, ZONE_LABEL
from valkeyctl.kube.pods import NO_WORKLOAD, PodFacts, made_by

# ----------------------------------------------------------------------------------------------------------------------
# Pods that are to be made anew: evicted, so that disruption budgets have their say, or deleted where nothing runs.

TOO_MANY_REQUESTS = 429


def evict(api: Api, namespace: str, pod: str, *, uid: str) -> str:
    """Evicts this very Pod. "" when it goes, or has gone; else why it may not go now, in the API server's words.

    Idempotent. Errors: those of the API, ApiForbidden where the user lacks `create` on `pods/eviction`.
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
        return ""  # Gone, or another Pod is there by now.
    except ApiBusy as error:
        if error.status != TOO_MANY_REQUESTS:
            raise
        return error.server_message or error.what
    return ""


def delete_now(api: Api, namespace: str, pod: str, *, uid: str) -> None:
    """Deletes this very Pod and asks no budget: its server doesn't run, or a plan has weighed it. Idempotent."""
    try:
        api.delete(path_of("v1", "pods", namespace, pod), uid=uid)
    except ApiConflict:
        return  # Another Pod is there by now.


# ----------------------------------------------------------------------------------------------------------------------
# Pods whose StatefulSet was deleted around them (`kubectl delete statefulset --cascade=orphan`).
#
# They run on, with their data. Nobody takes them for members, nor ends them, until a StatefulSet of that name is back.


@dataclass(frozen=True, order=True)
class Orphan:
    """One such Pod. `workload`: the StatefulSet that has made it."""

    workload: str
    ordinal: int
    uid: str

    @property
    def pod(self) -> str:
        """Its name."""
        return f"{self.workload}-{self.ordinal}"


def find_orphans(api: Api, namespace: str, name: str, is_ours: Callable[[str], bool]) -> list[Orphan]:
    """Those of the instance or set of Sentinels of this name, in order. Only reads. Errors: those of the API.

    `is_ours` says it of the name of a StatefulSet.
    """
    pods = api.items(
        path_of("v1", "pods", namespace), {"labelSelector": f"{INSTANCE_LABEL}={name}"}, metadata_only=True
    )
    unowned = [one for one in map(_unowned, pods) if one is not None and is_ours(one.workload)]
    # One that is there has let go of a Pod that lost a label, or is about to take it up.
    gone = {
        workload
        for workload in {one.workload for one in unowned}
        if api.find(path_of("apps/v1", "statefulsets", namespace, workload)) is None
    }
    return sorted(one for one in unowned if one.workload in gone)


def with_orphans(api: Api, namespace: str, instance: str, facts: Sequence[PodFacts]) -> list[PodFacts]:
    """The facts, telling which of the Pods without a StatefulSet are still there. Errors: those of the API."""
    lacking = {fact.pod.rpartition("-")[0] for fact in facts if fact.reason == NO_WORKLOAD}
    there = {one.pod for one in find_orphans(api, namespace, instance, lacking.__contains__)} if lacking else set[str]()
    return [
        replace(fact, orphaned=True, message=f"{fact.message}; the Pod is still there, and isn't asked without it")
        if fact.pod in there
        else fact
        for fact in facts
    ]


def _unowned(pod: Object) -> Orphan | None:
    """Of a server or Sentinel that a StatefulSet has made, that nobody owns, and that stays."""
    metadata = pod["metadata"]
    workload, _, ordinal = str(metadata["name"]).rpartition("-")
    if metadata.get("ownerReferences") or terminating(pod) or not made_by(pod, workload):
        return None
    known = (metadata.get("labels") or {}).get(NAME_LABEL) in ("valkey", SENTINEL_NAME) and ordinal.isdecimal()
    return Orphan(workload, int(ordinal), str(metadata.get("uid") or "")) if known else None


# ----------------------------------------------------------------------------------------------------------------------
# On which nodes, and in which zones, an instance's Pods are.

_AT_ONCE = 8


@dataclass(frozen=True)
class Placement:
    """`nodes`: the node of each member, those left out that aren't on any. `zones`: the zone of each node, those left
    out of which it isn't known. `may_read`: whether nodes could be asked, where their Pods don't tell the zone.
    """

    nodes: Mapping[Member, str] = field(default_factory=dict[Member, str])
    zones: Mapping[str, str] = field(default_factory=dict[str, str])
    may_read: bool = True


def placement_of(api: Api, facts: Sequence[PodFacts]) -> Placement:
    """Where the members are whose Pods' facts are given.

    From Kubernetes 1.35 on Pods carry their node's zone, and nodes needn't be read; before, who may not read them knows
    no zones. Errors: those of the API, but for that right.
    """
    nodes = {fact.member: fact.node for fact in facts if fact.node}
    zones = {fact.node: fact.zone for fact in facts if fact.node and fact.zone}
    try:
        zones |= zones_of(read_nodes(api, (name for name in nodes.values() if name not in zones)))
    except ApiForbidden:
        return Placement(nodes, zones, may_read=False)
    return Placement(nodes, zones)


def read_nodes(api: Api, names: Iterable[str]) -> list[Object]:
    """The nodes of these names that there are. Errors: those of the API; ApiForbidden where they may not be read."""
    with ThreadPoolExecutor(max_workers=_AT_ONCE) as pool:
        found = pool.map(api.find, [path_of("v1", "nodes", None, name) for name in sorted(set(names))])
        return [node for node in found if node is not None]


def zones_of(nodes: Iterable[Object]) -> dict[str, str]:
    """The zone of each node that has one, by the node's name."""
    told = ((str(node["metadata"]["name"]), (node["metadata"].get("labels") or {}).get(ZONE_LABEL)) for node in nodes)
    return {name: str(zone) for name, zone in told if zone}


# ----------------------------------------------------------------------------------------------------------------------
# What Kubernetes tells of an instance that is declared to be paused.

_SHOWN = 6


def running_pods(directory: Directory | NamedDirectory) -> tuple[str, ...]:
    """The Pods that there are all the same, whatever their state, and those that StatefulSets ask for; by name.

    Errors: those of the API.
    """
    wanted = {
        f"{workload['metadata']['name']}-{ordinal}"
        for workload in directory.workloads()
        for ordinal in range(int((workload.get("spec") or {}).get("replicas") or 0))
    }
    return tuple(sorted({str(pod["metadata"]["name"]) for pod in directory.pods()} | wanted))


def paused_condition(running: Sequence[str]) -> Condition:
    """The condition Paused, where these Pods run, or are about to, that shouldn't."""
    if not running:
        return Condition("Paused", Status.TRUE, "NoPods", "all Pods are stopped; their volumes stay")
    more = f" and {len(running) - _SHOWN} more" if len(running) > _SHOWN else ""
    return Condition("Paused", Status.FALSE, "PodsRun", f"declared, but not done: {', '.join(running[:_SHOWN])}{more}")
