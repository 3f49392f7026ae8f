"""Discovery of an instance's members and Sentinels, and of their addresses, from Pods."""

import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from typing import Any

from valkeyctl.dataplane.model import CLIENT_PORT, Endpoint, Member, member_of_host, pod_name
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT, Sentinel, sentinel
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, age_s, condition_of, path_of, terminating
from valkeyctl.kube.labels import (
    CLUSTER_DOMAIN_VARIABLE,
    SENTINEL_CONTAINER,
    SERVER_CONTAINER,
    SHARD_LABEL,
    STILL_SERVING_ANNOTATION,
    ZONE_LABEL,
    WorkloadKind,
    bus_port,
    pod_host,
    selector,
    service_host,
)
from valkeyctl.kube.pods.volumes import read_claims
from valkeyctl.kube.pods.workloads import (
    identity_of,
    is_deployment_pod,
    list_workloads,
    requested_members,
    workload_path,
)
lazy from valkeyctl.kube.api.client import Api


class PodDiscovery[M: Member](ABC):
    """Discovery of the Pods of some workloads. Implements the data plane's `EndpointSource`.

    A subclass determines how the objects are read and how the members are named. The methods raise KubeError if a
    request fails. An unreachable API server never yields an empty result.
    """

    def __init__(self, api: Api, namespace: str, port: int) -> None:
        self.api = api
        self.namespace = namespace
        self.port = port

    def __call__(self) -> Mapping[Member, Endpoint]:
        """Return the endpoints of the members that may be reachable."""
        found = (self._endpoint(pod) for pod in self.pods())
        return {endpoint.member: endpoint for endpoint in found if endpoint is not None}

    def items(self, path: str, query: Mapping[str, Any] | None = None) -> list[Object]:
        """List a collection on behalf of the other methods."""
        return self.api.items(path, query)

    def expire(self) -> None:  # noqa: B027 - optional for a discovery without a view
        """Make the next reads bypass the watched view, if there is one. Call it before planning a destructive step."""

    def evicted_pods(self) -> list[Object]:
        """Return the Pods that a kubelet has evicted, as far as the watched view has seen them. Sends no request.

        A StatefulSet deletes such a Pod at once, so a list request would rarely find it.
        """
        return []

    def existing_members(self) -> tuple[M, ...]:
        """Return the sorted members that a workload requests or that still have a Pod."""
        requested = map(self._member_named, _requested_pods(self.workloads()))
        existing = map(self.member_of, self.pods())
        return tuple(sorted({member for member in (*requested, *existing) if member is not None}))

    def member_of(self, pod: Object) -> M | None:
        """Return the member that the Pod runs, or None. The member's own workload must control the Pod."""
        identity = identity_of(pod)
        if identity is None or (member := self._member_named(identity.member_name)) is None:
            return None
        return member if identity.workload == self.workload_of(member, identity.kind) else None

    def terminating_claims(self) -> frozenset[str]:
        """Return the names of the namespace's PVCs that are being deleted, or none if RBAC forbids listing them."""
        try:
            claims = read_claims(self, self.namespace)
        except ApiForbiddenError:
            return frozenset()
        return frozenset(name for name, claim in claims.items() if claim.terminating)

    @abstractmethod
    def pods(self) -> list[Object]:
        """Read the members' Pods, in any state. The result has at most one Pod per member (see `current_pod`)."""

    @abstractmethod
    def workloads(self) -> list[Object]:
        """Read the workloads that exist. They are all of one kind."""

    @abstractmethod
    def workload_of(self, member: M, kind: WorkloadKind) -> str:
        """Return the name of the workload of this kind that runs the member."""

    @abstractmethod
    def _member_named(self, pod: str) -> M | None:
        """Return the member that has this name, if any."""

    @abstractmethod
    def _endpoint(self, pod: Object) -> Endpoint | None:
        """Return the Pod's endpoint, or None if no connection should be attempted."""

    def _list_pods(self, label_selector: str) -> list[Object]:
        pods = self.items(path_of("v1", "pods", self.namespace), {"labelSelector": label_selector})
        by_member: dict[M, list[Object]] = {}
        for pod in pods:
            if (member := self.member_of(pod)) is not None:
                by_member.setdefault(member, []).append(pod)
        return [pod for pod in map(current_pod, by_member.values()) if pod is not None]


def current_pod(pods: Iterable[Object]) -> Object | None:
    """Return the one among a member's Pods that counts as the member, or None if none does.

    A ReplicaSet creates a new Pod as soon as the old one is terminating, so both servers can run at once. The oldest
    Pod whose server may still run is the member. Until it stops, nothing connects its successor to the cluster, which
    gives a Deployment the at-most-one semantics of a StatefulSet (ADR 25).
    """

    def rank(pod: Object) -> tuple[bool, str, str]:
        metadata = pod["metadata"]
        has_stopped = terminating(pod) and not _runs_within_grace_period(pod)
        return has_stopped, str(metadata.get("creationTimestamp") or ""), str(metadata["name"])

    return min((pod for pod in pods if not _is_discarded(pod)), key=rank, default=None)


def _is_discarded(pod: Object) -> bool:
    """Return whether a ReplicaSet has given up on the Pod. It leaves such Pods behind, as after a kubelet eviction."""
    return is_deployment_pod(pod) and (pod.get("status") or {}).get("phase") in ("Failed", "Succeeded")


def _requested_pods(workloads: Iterable[Object]) -> set[str]:
    """Return the names of the members that the workloads request."""
    return {name for workload in workloads for name in requested_members(workload)}


class MemberDiscovery(PodDiscovery[Member]):
    """Discovery of an instance's Pods by label, without caching. A Pod has an endpoint while its server is running."""

    def __init__(self, api: Api, namespace: str, instance: str, port: int = CLIENT_PORT) -> None:
        super().__init__(api, namespace, port)
        self.instance = instance

    def pods(self) -> list[Object]:
        """List the members' Pods, in any state."""
        return self._list_pods(selector(self.instance))

    def workloads(self) -> list[Object]:
        """List the instance's StatefulSets or, if it has none, its Deployments."""
        by_kind = (list_workloads(self, kind, self.namespace, selector(self.instance)) for kind in WorkloadKind)
        return next(filter(None, by_kind), [])

    def workload_of(self, member: Member, kind: WorkloadKind) -> str:
        """Return the name of the StatefulSet of the member's shard, or of the member's Deployment."""
        return kind.workload_name(self.instance, member)

    def members_from_shard(self, shards: int) -> tuple[Member, ...]:
        """Return the existing members of shard number `shards` and higher, which a scale-in to `shards` removes."""
        return tuple(member for member in self.existing_members() if member.shard >= shards)

    def _member_named(self, pod: str) -> Member | None:
        return _member_named(pod, self.instance)

    def _endpoint(self, pod: Object) -> Endpoint | None:
        found = endpoint_of(pod, self.namespace, self.instance, self.port)
        return found if is_server_running(pod.get("status") or {}) else None


def running_pods(discovery: MemberDiscovery) -> tuple[str, ...]:
    """Return the sorted names of the Pods that exist in any state or that a workload requests."""
    requested = _requested_pods(discovery.workloads())
    return tuple(sorted({str(pod["metadata"]["name"]) for pod in discovery.pods()} | requested))


def member_of(pod: Object, instance: str) -> Member | None:
    """Return the member that the Pod runs, or None if it does not belong to the instance.

    The member's own workload must control the Pod. This prevents connections to a foreign Pod that only carries the
    instance's labels.
    """
    identity = identity_of(pod)
    if identity is None or (member := _member_named(identity.member_name, instance)) is None:
        return None
    return member if identity.workload == identity.kind.workload_name(instance, member) else None


def _member_named(pod: str, instance: str) -> Member | None:
    member = member_of_host(instance, pod)
    return member if member is not None and pod == pod_name(instance, member) else None


def endpoint_of(pod: Object, namespace: str, instance: str, port: int) -> Endpoint | None:
    """Return the Pod's endpoint, or None if it is not a member, has no IP address, or is terminating.

    A terminating Pod with `STILL_SERVING_ANNOTATION` keeps its endpoint while its server runs, so that a replica can
    still be attached to it. So does any terminating Pod of a Deployment, whose agent may not annotate it.
    """
    member = member_of(pod, instance)
    address = (pod.get("status") or {}).get("podIP")
    leaving = terminating(pod)
    if member is None or not address:
        return None
    if leaving and not _still_serving(pod):
        return None
    return Endpoint(
        member=member,
        pod=str(pod["metadata"]["name"]),
        host=pod_host(instance, namespace, pod_name(instance, member), cluster_domain_of(pod)),
        address=str(address),
        port=port,
        bus_port=bus_port(instance, namespace),
        terminating=leaving,
        node_address=str(pod["status"].get("hostIP") or ""),
        node_name=str((pod.get("spec") or {}).get("nodeName") or ""),
        zone=str((pod["metadata"].get("labels") or {}).get(ZONE_LABEL) or ""),
        uid=str(pod["metadata"].get("uid") or ""),
        ready=is_ready(pod),
    )


def cluster_domain_of(pod: Object) -> str | None:
    """Return the cluster domain in the host name that a server or Sentinel Pod announces, if it has one."""
    return server_variable(pod, CLUSTER_DOMAIN_VARIABLE)


def server_variable(pod: Object, name: str) -> str | None:
    """Return the value of an environment variable of the server or Sentinel container, or None if it is not set."""
    containers: list[Object] = (pod.get("spec") or {}).get("containers") or []
    own = (container for container in containers if container.get("name") in (SERVER_CONTAINER, SENTINEL_CONTAINER))
    variables: list[Object] = [variable for container in own for variable in container.get("env") or []]
    return next((variable.get("value") for variable in variables if variable["name"] == name), None)


def _still_serving(pod: Object) -> bool:
    may_serve = STILL_SERVING_ANNOTATION in (pod["metadata"].get("annotations") or {}) or is_deployment_pod(pod)
    return may_serve and _runs_within_grace_period(pod)


def _runs_within_grace_period(pod: Object) -> bool:
    """Return whether the server of a terminating Pod is running, and has time left to stop."""
    # `deletionTimestamp` is the end of the grace period. A Pod that outlives it is presumably on a lost node.
    return is_server_running(pod.get("status") or {}) and age_s(pod["metadata"]["deletionTimestamp"]) < 0


def is_ready(pod: Object) -> bool:
    """Return whether the Pod's `Ready` condition is true."""
    return condition_of(pod, "Ready").get("status") == "True"


def is_server_running(status: Object) -> bool:
    """Return whether a Pod status shows the server or Sentinel container as running, even if it is unresponsive."""
    servers = (
        c for c in status.get("containerStatuses") or [] if c.get("name") in (SERVER_CONTAINER, SENTINEL_CONTAINER)
    )
    return any("running" in (c.get("state") or {}) for c in servers)


#: How long a Pod with an address is cached. The address changes only when the Pod is replaced.
FOUND_TTL_S = 1.0
#: How long the absence of a Pod or of its address is cached.
MISSING_TTL_S = 0.25
#: The rate limit in Pod reads per second, which extends the two intervals above for a large instance.
MAX_READS_PER_S = 50
_MAX_PARALLEL = 8


class NamedMemberDiscovery(MemberDiscovery):
    """A `MemberDiscovery` that gets the desired members' objects by name instead of listing them, and caches the Pods.

    It is for agents, whose Role allows `get` on named Pods, and `list` only under Deployments.

    A Pod has an endpoint as soon as it has an address, even if Kubernetes does not yet report its server as running.
    Connecting to the server settles that. If `kind` is Deployment, Pod names are unknown, so each shard's are listed.

    With `skip_forbidden`, Pods that RBAC forbids reading are skipped, unless all of them are forbidden. During a
    scale-in, `pulumi up` narrows the agents' Role before it updates the desired state, and may fail or be killed in
    between.
    """

    def __init__(
        self,
        api: Api,
        namespace: str,
        instance: str,
        members: Sequence[Member],
        port: int = CLIENT_PORT,
        *,
        kind: WorkloadKind = WorkloadKind.STATEFULSET,
        skip_forbidden: bool = False,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(api, namespace, instance, port)
        self.members = members
        self._kind = kind
        self._allow_partial = skip_forbidden
        self._now = now
        self._forbidden: dict[str, ApiForbiddenError] = {}
        self._pods: dict[Member, Object | None] = {}
        self._addressed: set[Member] = set()
        self._read_at: dict[Member, float] = {}
        self._first_of_kind: dict[object, Object] = {}

    def pods(self) -> list[Object]:
        """Read each Pod that is not cached or whose cache entry has expired, and return the Pods in any state."""
        now = self._now()
        never = float("-inf")
        missing = len(self.members) - len(self._addressed)
        found_ttl_s = max(FOUND_TTL_S, len(self._addressed) / MAX_READS_PER_S)
        missing_ttl_s = max(MISSING_TTL_S, missing / MAX_READS_PER_S)
        ttl_s = {member: found_ttl_s if member in self._addressed else missing_ttl_s for member in self.members}
        self._read([member for member in self.members if now - self._read_at.get(member, never) >= ttl_s[member]])
        return [pod for pod in self._pods.values() if pod is not None and self.member_of(pod) is not None]

    @property
    def forbidden_members(self) -> tuple[Member, ...]:
        """The members whose Pods RBAC forbids reading. It is unknown whether these Pods exist."""
        return tuple(member for member in self.members if self._path(member) in self._forbidden)

    def terminating_members(self) -> frozenset[Member]:
        """Return the members whose Pod is terminating and whose server container is still reported as running.

        On a lost node, such a server may keep running.
        """
        terminating_pods = (
            pod for pod in self.pods() if terminating(pod) and is_server_running(pod.get("status") or {})
        )
        return frozenset(member for pod in terminating_pods if (member := self.member_of(pod)) is not None)

    def terminating_claims(self) -> frozenset[str]:
        """Return no names, because agents may not read PVCs."""
        return frozenset()

    def workloads(self) -> list[Object]:
        """Read the existing workloads of the members."""
        names = dict.fromkeys(self.workload_of(member, self._kind) for member in sorted(self.members))
        found = self._find_all([workload_path(self._kind, self.namespace, name) for name in names])
        return [workload for workload in found if workload is not None]

    def _endpoint(self, pod: Object) -> Endpoint | None:
        return endpoint_of(pod, self.namespace, self.instance, self.port)

    def _read(self, members: Collection[Member]) -> None:
        if self._kind is WorkloadKind.DEPLOYMENT:
            found = self._list_all(members)
        else:
            found = self._find_all([self._path(member) for member in members])
        if self._forbidden and len(self.forbidden_members) == len(self.members):
            raise next(iter(self._forbidden.values()))
        for member, pod in zip(members, found, strict=True):
            self._pods[member] = pod
            self._read_at[member] = self._now()
            if pod is None or self._endpoint(pod) is None:
                self._addressed.discard(member)
            else:
                self._addressed.add(member)

    def _path(self, member: Member) -> str:
        return path_of("v1", "pods", self.namespace, pod_name(self.instance, member))

    def _list_all(self, members: Collection[Member]) -> list[Object | None]:
        """List the Pods of the members' shards in parallel, and return each member's Pod, or None if it has none."""
        selectors = {f"{selector(self.instance)},{SHARD_LABEL}={member.shard}" for member in members}
        with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
            by_shard = pool.map(self._list_pods, selectors)
            pods = {self.member_of(pod): self._compact(pod) for listed in by_shard for pod in listed}
        return [pods.get(member) for member in members]

    def _find_all(self, paths: Sequence[str]) -> list[Object | None]:
        """Read the objects at these paths in parallel, with None for each one that does not exist."""
        if len(paths) <= 1:
            return [self._find(path) for path in paths]
        with ThreadPoolExecutor(max_workers=min(_MAX_PARALLEL, len(paths))) as pool:
            return list(pool.map(self._find, paths))

    def _find(self, path: str) -> Object | None:
        try:
            found = self.api.find(path)
        except ApiForbiddenError as error:
            # A 401 rejects the token itself, and so is not specific to this Pod.
            if not self._allow_partial or error.status != HTTPStatus.FORBIDDEN:
                raise
            self._forbidden[path] = error
            return None
        self._forbidden.pop(path, None)
        return None if found is None else self._compact(found)

    def _compact(self, item: Object) -> Object:
        """Return an equal object that shares memory with the first one of its kind. Callers must not modify it."""
        return _sharing(item, self._first_of_kind.setdefault(item.get("kind"), item))


def _sharing(value: Any, other: Any) -> Any:
    """Return a copy of the JSON `value` in which every part that equals the same part of `other` is that part.

    A parsed Pod takes about 100 KB, and the Pods of an instance differ in only a few fields.
    """
    if value == other:
        return other
    if isinstance(value, dict) and isinstance(other, dict):
        return {sys.intern(key): _sharing(item, other.get(key)) for key, item in value.items()}
    if isinstance(value, list) and isinstance(other, list):
        return [*map(_sharing, value, other, strict=False), *value[len(other) :]]
    return value


class SentinelDiscovery(PodDiscovery[Sentinel]):
    """Discovery of the Pods of the Sentinel StatefulSet `set_name`, without caching.

    A Pod has an endpoint if it is running, has an address and is not terminating.
    """

    def __init__(self, api: Api, namespace: str, set_name: str, port: int = SENTINEL_PORT) -> None:
        super().__init__(api, namespace, port)
        self.set_name = set_name
        self._last_selector = ""

    def workload(self) -> Object | None:
        """Read the StatefulSet. Returns None if it does not exist."""
        return self.api.find(path_of("apps/v1", "statefulsets", self.namespace, self.set_name))

    def workloads(self) -> list[Object]:
        """Read the StatefulSet, as a list of at most one item."""
        workload = self.workload()
        return [] if workload is None else [workload]

    def workload_of(self, member: Sentinel, kind: WorkloadKind) -> str:  # noqa: ARG002 - one StatefulSet has them all
        """Return the name of the StatefulSet."""
        return self.set_name

    def pods(self) -> list[Object]:
        """List the Pods that the StatefulSet controls, in any state.

        The list with the previous selector is sent together with the read that confirms the selector.
        """
        expected = self._last_selector
        with ThreadPoolExecutor(max_workers=1) as pool:
            listed = pool.submit(self._selected_pods, expected)
            current = self._read_selector()
        self._last_selector = current
        return listed.result() if current == expected else self._selected_pods(current)

    def _read_selector(self) -> str:
        """Return the StatefulSet's label selector, or "" if the StatefulSet does not exist."""
        labels = ((self.workload() or {}).get("spec") or {}).get("selector", {}).get("matchLabels") or {}
        return ",".join(f"{name}={value}" for name, value in sorted(labels.items()))

    def _selected_pods(self, label_selector: str) -> list[Object]:
        return self._list_pods(label_selector) if label_selector else []

    def _member_named(self, pod: str) -> Sentinel | None:
        ordinal = pod.removeprefix(f"{self.set_name}-")
        return sentinel(int(ordinal)) if ordinal.isdecimal() else None

    def _endpoint(self, pod: Object) -> Endpoint | None:
        member = self.member_of(pod)
        status = pod.get("status") or {}
        address = status.get("podIP")
        if member is None or not address or not is_server_running(status) or terminating(pod):
            return None
        name = str(pod["metadata"]["name"])
        host = f"{name}.{service_host(self.set_name, self.namespace, cluster_domain_of(pod))}"
        return Endpoint(member=member, pod=name, host=host, address=str(address), port=self.port)
