"""Discovery of an instance's members and Sentinels, and of their addresses, from Pods."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from http import HTTPStatus

from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import CLIENT_PORT, Endpoint, Member, Spec, member_of_host, pod_name
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT, Sentinel, sentinel
from valkeyctl.dataplane.view import View
from valkeyctl.kube.client import Api, Object, age_s, path_of, terminating
from valkeyctl.kube.errors import ApiForbidden
from valkeyctl.kube.labels import SERVER_CONTAINER, SERVES_ON_ANNOTATION, bus_port, pod_host, selector, workload_name

# ----------------------------------------------------------------------------------------------------------------------
# Discovery of members by label selector.


@dataclass(frozen=True)
class Directory:
    """Discovery of an instance's Pods by label. Implements the data plane's `Directory`, without caching.

    The methods raise KubeError if a request fails. An unreachable API server never yields an empty result.
    """

    api: Api
    namespace: str
    instance: str
    port: int = 6379

    def __call__(self) -> Mapping[Member, Endpoint]:
        """Return the endpoints of the members whose server container is running."""
        found = (self._endpoint(pod) for pod in self.pods())
        return {endpoint.member: endpoint for endpoint in found if endpoint is not None}

    def pods(self) -> list[Object]:
        """List the Pods that the instance's StatefulSets control, in any state."""
        path = path_of("v1", "pods", self.namespace)
        pods = self.api.items(path, {"labelSelector": selector(self.instance)})
        return [pod for pod in pods if self.member_of(pod) is not None]

    def workloads(self) -> list[Object]:
        """List the instance's StatefulSets."""
        path = path_of("apps/v1", "statefulsets", self.namespace)
        return self.api.items(path, {"labelSelector": selector(self.instance)})

    def beyond(self, shards: int) -> tuple[Member, ...]:
        """Return the existing members of shard number `shards` and higher, which a scale-in to `shards` removes."""
        return tuple(sorted(member for member in self.there() if member.shard >= shards))

    def there(self) -> frozenset[Member]:
        """Return the members that a StatefulSet's `replicas` asks for or that still have a Pod."""
        desired = {
            Member(shard, ordinal)
            for workload in self.workloads()
            if (shard := shard_of(str(workload["metadata"]["name"]), self.instance)) is not None
            for ordinal in range(int((workload.get("spec") or {}).get("replicas") or 0))
        }
        with_pod = {member for pod in self.pods() if (member := self.member_of(pod)) is not None}
        return frozenset(desired | with_pod)

    def member_of(self, pod: Object) -> Member | None:
        """Return the member of this instance that the Pod is, or None. See the function `member_of`."""
        return member_of(pod, self.instance)

    def _endpoint(self, pod: Object) -> Endpoint | None:
        found = endpoint_of(pod, self.namespace, self.instance, self.port)
        return found if server_runs(pod.get("status") or {}) else None


def shard_of(workload: str, instance: str) -> int | None:
    """Return the shard number in a StatefulSet's name, or None if it is not a shard of this instance."""
    text = workload.removeprefix(f"{instance}-s")
    return int(text) if text.isdigit() and workload == workload_name(instance, int(text)) else None


def member_of(pod: Object, instance: str) -> Member | None:
    """Return the member that the Pod is, or None if it does not belong to the instance.

    The name must match, and the Pod's controller must be that shard's StatefulSet. This prevents connections to a
    foreign Pod that only carries the instance's labels.
    """
    name = str(pod["metadata"]["name"])
    member = member_of_host(instance, name)
    if member is None or name != f"{instance}-{member}":
        return None
    owners = pod["metadata"].get("ownerReferences") or []
    expected_owner = ("StatefulSet", workload_name(instance, member.shard))
    return (
        member
        if any((o.get("kind"), o.get("name")) == expected_owner and o.get("controller") for o in owners)
        else None
    )


def endpoint_of(pod: Object, namespace: str, instance: str, port: int) -> Endpoint | None:
    """Return the Pod's endpoint, or None if it is not a member, has no IP address, or is terminating.

    A terminating Pod with `SERVES_ON_ANNOTATION` keeps its endpoint while its server runs, so that a replica can still
    be attached to it.
    """
    member, address = member_of(pod, instance), (pod.get("status") or {}).get("podIP")
    leaving = terminating(pod)
    if member is None or not address or (leaving and not _still_serving(pod)):
        return None
    name = str(pod["metadata"]["name"])
    return Endpoint(
        member=member,
        pod=name,
        host=pod_host(instance, namespace, name),
        address=str(address),
        port=port,
        bus_port=bus_port(instance, namespace),
        leaving=leaving,
    )


def _still_serving(pod: Object) -> bool:
    metadata = pod["metadata"]
    # `deletionTimestamp` is the end of the grace period. A Pod that outlives it is presumably on a lost node.
    grace_left_s = -age_s(metadata["deletionTimestamp"])
    return (
        SERVES_ON_ANNOTATION in (metadata.get("annotations") or {}) and server_runs(pod["status"]) and grace_left_s > 0
    )


def server_runs(status: Object) -> bool:
    """Return whether a Pod status shows the server container as running. The server may still be unresponsive."""
    containers = status.get("containerStatuses") or []
    return any(c.get("name") == SERVER_CONTAINER and "running" in (c.get("state") or {}) for c in containers)


def server_has_run(status: Object) -> bool:
    """Return whether a Pod status shows that the server container has ever started."""
    servers = (c for c in status.get("containerStatuses") or [] if c.get("name") == SERVER_CONTAINER)
    return any(c.get("restartCount") or c.get("lastState") or set(c.get("state") or {}) - {"waiting"} for c in servers)


# ----------------------------------------------------------------------------------------------------------------------
# Discovery of members by Pod name, for agents. Their Role allows `get` on named Pods, but not `list`.

#: How long a Pod with an address is cached. The address changes only when the Pod is replaced.
SETTLED_S = 1.0
#: How long the absence of a Pod or of its address is cached.
MISSING_S = 0.25
#: The rate limit in Pod reads per second, which extends the two intervals above for a large instance.
MOST_PER_S = 50
_MAX_PARALLEL = 8


class NamedDirectory:
    """Cached discovery of the desired members' Pods by name. Implements the data plane's `Directory`.

    A Pod has an endpoint as soon as it has an address, even if Kubernetes does not yet report its server as running.
    Connecting to the server settles that. The methods raise KubeError if a request fails. An unreachable API server
    never yields an empty result.

    With `partly`, Pods that RBAC forbids reading are skipped, unless all of them are forbidden. During a scale-in,
    `pulumi up` narrows the agents' Role before it updates the desired state, and may fail or be killed in between.
    """

    def __init__(
        self,
        api: Api,
        namespace: str,
        instance: str,
        members: Sequence[Member],
        port: int = CLIENT_PORT,
        *,
        partly: bool = False,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self.api, self.namespace, self.instance, self.port = api, namespace, instance, port
        self.members = members
        self._allow_partial, self._now = partly, now
        self._forbidden: dict[str, ApiForbidden] = {}
        self._pods: dict[Member, Object | None] = {}
        self._endpoints: dict[Member, Endpoint] = {}
        self._read_at: dict[Member, float] = {}

    def __call__(self) -> Mapping[Member, Endpoint]:
        """Return the members' endpoints, after reading each Pod that is not cached or whose cache entry has expired."""
        now, never = self._now(), float("-inf")
        missing = len(self.members) - len(self._endpoints)
        settled_s = max(SETTLED_S, len(self._endpoints) / MOST_PER_S)
        missing_s = max(MISSING_S, missing / MOST_PER_S)
        self._read(
            [
                member
                for member in self.members
                if now - self._read_at.get(member, never) >= (settled_s if member in self._endpoints else missing_s)
            ]
        )
        return dict(self._endpoints)

    @property
    def withheld(self) -> tuple[Member, ...]:
        """The members whose Pods RBAC forbids reading. It is unknown whether these Pods exist."""
        return tuple(member for member in self.members if self._path(member) in self._forbidden)

    def pods(self) -> list[Object]:
        """Refresh expired cache entries, and return the desired members' Pods in any state."""
        self()
        return [pod for pod in self._pods.values() if pod is not None and self.member_of(pod) is not None]

    def dying(self) -> frozenset[Member]:
        """Return the members whose Pod is terminating and whose server container is still reported as running.

        On a lost node, such a server may keep running.
        """
        terminating_pods = (pod for pod in self.pods() if terminating(pod) and server_runs(pod.get("status") or {}))
        return frozenset(member for pod in terminating_pods if (member := self.member_of(pod)) is not None)

    def workloads(self) -> list[Object]:
        """Read the existing StatefulSets of the desired shards."""
        shards = sorted({member.shard for member in self.members})
        names = [workload_name(self.instance, shard) for shard in shards]
        found = self._find_all([path_of("apps/v1", "statefulsets", self.namespace, name) for name in names])
        return [workload for workload in found if workload is not None]

    def member_of(self, pod: Object) -> Member | None:
        """Return the member of this instance that the Pod is, or None. See the function `member_of`."""
        return member_of(pod, self.instance)

    def _read(self, members: Collection[Member]) -> None:
        found = self._find_all([self._path(member) for member in members])
        if self._forbidden and len(self.withheld) == len(self.members):
            raise next(iter(self._forbidden.values()))
        for member, pod in zip(members, found, strict=True):
            self._pods[member], self._read_at[member] = pod, self._now()
            endpoint = None if pod is None else endpoint_of(pod, self.namespace, self.instance, self.port)
            if endpoint is None:
                self._endpoints.pop(member, None)
            else:
                self._endpoints[member] = endpoint

    def _path(self, member: Member) -> str:
        return path_of("v1", "pods", self.namespace, pod_name(self.instance, member))

    def _find_all(self, paths: Sequence[str]) -> list[Object | None]:
        """Read the objects at these paths in parallel, with None for each one that does not exist."""
        if len(paths) <= 1:
            return [self._find(path) for path in paths]
        with ThreadPoolExecutor(max_workers=min(_MAX_PARALLEL, len(paths))) as pool:
            return list(pool.map(self._find, paths))

    def _find(self, path: str) -> Object | None:
        try:
            found = self.api.find(path)
        except ApiForbidden as error:
            # A 401 rejects the token itself, and so is not specific to this Pod.
            if not self._allow_partial or error.status != HTTPStatus.FORBIDDEN:
                raise
            self._forbidden[path] = error
            return None
        self._forbidden.pop(path, None)
        return found


# ----------------------------------------------------------------------------------------------------------------------
# Discovery of Sentinels.


@dataclass(frozen=True)
class SentinelDirectory:
    """Discovery of the Pods of the Sentinel StatefulSet `set_name`. Implements the data plane's `Directory`.

    Nothing is cached. The methods raise KubeError if a request fails. An unreachable API server never yields an empty
    result.
    """

    api: Api
    namespace: str
    set_name: str
    port: int = SENTINEL_PORT

    def __call__(self) -> Mapping[Member, Endpoint]:
        """Return the endpoints of the Sentinels whose Pod is running, has an address and is not terminating."""
        found = (self._endpoint(pod) for pod in self.pods())
        return {endpoint.member: endpoint for endpoint in found if endpoint is not None}

    def workload(self) -> Object | None:
        """Read the StatefulSet. Returns None if it does not exist."""
        return self.api.find(path_of("apps/v1", "statefulsets", self.namespace, self.set_name))

    def pods(self) -> list[Object]:
        """List the Pods that the StatefulSet controls, in any state."""
        workload = self.workload()
        labels = ((workload or {}).get("spec") or {}).get("selector", {}).get("matchLabels") or {}
        if not labels:
            return []
        label_selector = ",".join(f"{name}={value}" for name, value in sorted(labels.items()))
        pods = self.api.items(path_of("v1", "pods", self.namespace), {"labelSelector": label_selector})
        return [pod for pod in pods if self.member_of(pod) is not None]

    def there(self) -> tuple[Sentinel, ...]:
        """Return the Sentinels that the StatefulSet's `replicas` asks for or that still have a Pod."""
        workload = self.workload() or {}
        desired = {sentinel(ordinal) for ordinal in range(int((workload.get("spec") or {}).get("replicas") or 0))}
        return tuple(sorted(desired | {member for pod in self.pods() if (member := self.member_of(pod)) is not None}))

    def member_of(self, pod: Object) -> Sentinel | None:
        """Return the Sentinel that the Pod is, or None if this StatefulSet does not control it."""
        text = str(pod["metadata"]["name"]).removeprefix(f"{self.set_name}-")
        owners = pod["metadata"].get("ownerReferences") or []
        controlled = any(
            (o.get("kind"), o.get("name")) == ("StatefulSet", self.set_name) and o.get("controller") for o in owners
        )
        return sentinel(int(text)) if controlled and text.isdigit() else None

    def _endpoint(self, pod: Object) -> Endpoint | None:
        member, status = self.member_of(pod), pod.get("status") or {}
        address = status.get("podIP")
        running = any("running" in (c.get("state") or {}) for c in status.get("containerStatuses") or [])
        if member is None or not address or not running or pod["metadata"].get("deletionTimestamp"):
            return None
        name = str(pod["metadata"]["name"])
        host = f"{name}.{self.set_name}.{self.namespace}.svc"
        return Endpoint(member=member, pod=name, host=host, address=str(address), port=self.port)


@dataclass(frozen=True)
class SentinelHosts:
    """Sentinels that are known only by address. `hosts` has one `<host>:<port>` per ordinal."""

    hosts: tuple[str, ...]

    def __call__(self) -> Mapping[Member, Endpoint]:
        """Return the endpoints of all Sentinels, whether or not they are running."""
        return {sentinel(ordinal): _sentinel_endpoint(ordinal, address) for ordinal, address in enumerate(self.hosts)}


def _sentinel_endpoint(ordinal: int, told: str) -> Endpoint:
    host, _, port = told.rpartition(":")
    return Endpoint(sentinel(ordinal), told, host, host.strip("[]"), int(port))


# ----------------------------------------------------------------------------------------------------------------------
# Unresponsive members that cannot hold data. Without volumes, data is lost with the Pod.


def with_blank(spec: Spec, view: View, directory: Directory | NamedDirectory) -> View:
    """Return the view with `blank` set to the unresponsive members that cannot hold data.

    These are the members whose Pod is gone or has never started its server. A terminating Pod does not qualify: its
    node may be partitioned and its server alive. Kubernetes removes a Pod only after the kubelet confirms that it
    stopped, or the node is deleted.

    The view is unchanged if the members have volumes or the planner waits for none of them. Raises KubeError if a
    request fails.
    """
    if spec.persistent or not view.missing or not ClusterState(spec, view).must_wait_for:
        return view
    pods = directory.pods()
    may_have_data = {
        directory.member_of(pod) for pod in pods if terminating(pod) or server_has_run(pod.get("status") or {})
    }
    return replace(view, blank=frozenset(view.missing.keys() - may_have_data))
