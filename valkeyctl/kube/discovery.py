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
# Which Pods an instance has now, and where they are, as the API server says.


@dataclass(frozen=True)
class Directory:
    """The Pods of one instance. Called, it is the data plane's directory: fresh on each call.

    Errors: those of kube/errors.py. An API server that does not answer is an error, never an empty directory.
    """

    api: Api
    namespace: str
    instance: str
    port: int = 6379

    def __call__(self) -> Mapping[Member, Endpoint]:
        """Where the members are that have a running server now."""
        found = (self._endpoint(pod) for pod in self.pods())
        return {endpoint.member: endpoint for endpoint in found if endpoint is not None}

    def pods(self) -> list[Object]:
        """The Pods that the instance's own StatefulSets control, whatever their state."""
        path = path_of("v1", "pods", self.namespace)
        pods = self.api.items(path, {"labelSelector": selector(self.instance)})
        return [pod for pod in pods if self.member_of(pod) is not None]

    def workloads(self) -> list[Object]:
        """The StatefulSets of the instance."""
        path = path_of("apps/v1", "statefulsets", self.namespace)
        return self.api.items(path, {"labelSelector": selector(self.instance)})

    def beyond(self, shards: int) -> tuple[Member, ...]:
        """The members of shards from the number `shards` on that exist: leaving, where no more are declared."""
        return tuple(sorted(member for member in self.there() if member.shard >= shards))

    def there(self) -> frozenset[Member]:
        """The members that exist: as StatefulSets want them, or as Pods that are still there."""
        wanted = {
            Member(shard, ordinal)
            for workload in self.workloads()
            if (shard := shard_of(str(workload["metadata"]["name"]), self.instance)) is not None
            for ordinal in range(int((workload.get("spec") or {}).get("replicas") or 0))
        }
        there = {member for pod in self.pods() if (member := self.member_of(pod)) is not None}
        return frozenset(wanted | there)

    def member_of(self, pod: Object) -> Member | None:
        """See `member_of`."""
        return member_of(pod, self.instance)

    def _endpoint(self, pod: Object) -> Endpoint | None:
        found = endpoint_of(pod, self.namespace, self.instance, self.port)
        return found if server_runs(pod.get("status") or {}) else None


def shard_of(workload: str, instance: str) -> int | None:
    """The shard that a StatefulSet runs, by its name; None for one that runs none of this instance."""
    text = workload.removeprefix(f"{instance}-s")
    return int(text) if text.isdigit() and workload == workload_name(instance, int(text)) else None


def member_of(pod: Object, instance: str) -> Member | None:
    """The member that a Pod is; None where only its labels or its name look like one.

    The name must fit, and the controller be that shard's StatefulSet: a Pod of another instance that carries our
    labels is never spoken to.
    """
    name = str(pod["metadata"]["name"])
    member = member_of_host(instance, name)
    if member is None or name != f"{instance}-{member}":
        return None
    owners = pod["metadata"].get("ownerReferences") or []
    wanted = ("StatefulSet", workload_name(instance, member.shard))
    return member if any((o.get("kind"), o.get("name")) == wanted and o.get("controller") for o in owners) else None


def endpoint_of(pod: Object, namespace: str, instance: str, port: int) -> Endpoint | None:
    """Where a Pod's member is; None for a Pod that is none of ours, has no address yet, or is about to go.

    One that is to go counts as long as its server serves on, so that it gets a replica.
    """
    member, address = member_of(pod, instance), (pod.get("status") or {}).get("podIP")
    leaving = terminating(pod)
    if member is None or not address or (leaving and not _serves_on(pod)):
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


def _serves_on(pod: Object) -> bool:
    metadata = pod["metadata"]
    # The time in it is that by which the Pod is to be gone: later it is on a node that is lost.
    left_s = -age_s(metadata["deletionTimestamp"])
    return SERVES_ON_ANNOTATION in (metadata.get("annotations") or {}) and server_runs(pod["status"]) and left_s > 0


def server_runs(status: Object) -> bool:
    """Whether a Pod's server container runs, by the Pod's status; that its server answers is another matter."""
    containers = status.get("containerStatuses") or []
    return any(c.get("name") == SERVER_CONTAINER and "running" in (c.get("state") or {}) for c in containers)


def server_has_run(status: Object) -> bool:
    """Whether a Pod's server container was ever started, by the Pod's status."""
    servers = (c for c in status.get("containerStatuses") or [] if c.get("name") == SERVER_CONTAINER)
    return any(c.get("restartCount") or c.get("lastState") or set(c.get("state") or {}) - {"waiting"} for c in servers)


# ----------------------------------------------------------------------------------------------------------------------
# Which Pods an instance has now, for an agent: it may read each Pod by its name, and list none.

#: How old what is known of a Pod that has an address may be: addresses change only with the Pod.
SETTLED_S = 1.0
#: How soon one that has none is looked for again.
MISSING_S = 0.25
#: Of a large instance, Pods are read no faster than that, whatever the two above say.
MOST_PER_S = 50
_AT_ONCE = 8


class NamedDirectory:
    """The declared members' Pods, each read by its name, and no more often than needed.

    Called, it is the data plane's directory. A Pod counts as soon as it has an address, whether or not Kubernetes
    has noticed that its server runs: that is found out by asking it. Errors: those of kube/errors.py. An API server
    that does not answer is an error, never an empty directory.

    With `partly` it goes on without the Pods that may not be read, as long as any other may. An `up` that takes members
    out narrows the agents' Role before it tells them so, and may refuse, or be killed, in between.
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
        self._partly, self._now = partly, now
        self._refused: dict[str, ApiForbidden] = {}
        self._pods: dict[Member, Object | None] = {}
        self._endpoints: dict[Member, Endpoint] = {}
        self._read_at: dict[Member, float] = {}

    def __call__(self) -> Mapping[Member, Endpoint]:
        """Where the members are now; one of whom nothing is known yet, or not recently, is read first."""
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
        """The members whose Pods may not be read: of them nothing is known, not even whether they have one."""
        return tuple(member for member in self.members if self._path(member) in self._refused)

    def pods(self) -> list[Object]:
        """The declared members' Pods, whatever their state, as last read."""
        self()
        return [pod for pod in self._pods.values() if pod is not None and self.member_of(pod) is not None]

    def dying(self) -> frozenset[Member]:
        """The members whose Pod is about to go, and whose server hasn't ended as far as Kubernetes knows: on a node
        that is lost it may run on.
        """
        going = (pod for pod in self.pods() if terminating(pod) and server_runs(pod.get("status") or {}))
        return frozenset(member for pod in going if (member := self.member_of(pod)) is not None)

    def workloads(self) -> list[Object]:
        """The StatefulSets of the declared shards that exist."""
        shards = sorted({member.shard for member in self.members})
        names = [workload_name(self.instance, shard) for shard in shards]
        found = self._all([path_of("apps/v1", "statefulsets", self.namespace, name) for name in names])
        return [workload for workload in found if workload is not None]

    def member_of(self, pod: Object) -> Member | None:
        """The member that a Pod is; None where only its name looks like one."""
        return member_of(pod, self.instance)

    def _read(self, members: Collection[Member]) -> None:
        found = self._all([self._path(member) for member in members])
        if self._refused and len(self.withheld) == len(self.members):
            raise next(iter(self._refused.values()))
        for member, pod in zip(members, found, strict=True):
            self._pods[member], self._read_at[member] = pod, self._now()
            place = None if pod is None else endpoint_of(pod, self.namespace, self.instance, self.port)
            if place is None:
                self._endpoints.pop(member, None)
            else:
                self._endpoints[member] = place

    def _path(self, member: Member) -> str:
        return path_of("v1", "pods", self.namespace, pod_name(self.instance, member))

    def _all(self, paths: Sequence[str]) -> list[Object | None]:
        """The objects at these paths, None for those that don't exist; a few at once."""
        if len(paths) <= 1:
            return [self._find(path) for path in paths]
        with ThreadPoolExecutor(max_workers=min(_AT_ONCE, len(paths))) as pool:
            return list(pool.map(self._find, paths))

    def _find(self, path: str) -> Object | None:
        try:
            found = self.api.find(path)
        except ApiForbidden as error:
            # Whose token isn't accepted may read nothing: that is no word on one Pod.
            if not self._partly or error.status != HTTPStatus.FORBIDDEN:
                raise
            self._refused[path] = error
            return None
        self._refused.pop(path, None)
        return found


# ----------------------------------------------------------------------------------------------------------------------
# Which Pods a set of Sentinels has now, and where they are, as the API server says.


@dataclass(frozen=True)
class SentinelDirectory:
    """The Pods of the StatefulSet `set_name`. Called, it is the data plane's directory: fresh on each call.

    Errors: those of kube/errors.py. An API server that does not answer is an error, never an empty directory.
    """

    api: Api
    namespace: str
    set_name: str
    port: int = SENTINEL_PORT

    def __call__(self) -> Mapping[Member, Endpoint]:
        """Where those Sentinels are that have a running container and an address now."""
        found = (self._endpoint(pod) for pod in self.pods())
        return {endpoint.member: endpoint for endpoint in found if endpoint is not None}

    def workload(self) -> Object | None:
        """The StatefulSet; None where there is none."""
        return self.api.find(path_of("apps/v1", "statefulsets", self.namespace, self.set_name))

    def pods(self) -> list[Object]:
        """The Pods that the StatefulSet controls, whatever their state."""
        workload = self.workload()
        labels = ((workload or {}).get("spec") or {}).get("selector", {}).get("matchLabels") or {}
        if not labels:
            return []
        wanted = ",".join(f"{name}={value}" for name, value in sorted(labels.items()))
        pods = self.api.items(path_of("v1", "pods", self.namespace), {"labelSelector": wanted})
        return [pod for pod in pods if self.member_of(pod) is not None]

    def there(self) -> tuple[Sentinel, ...]:
        """The Sentinels that exist: as the StatefulSet wants them, or as Pods that are still there."""
        workload = self.workload() or {}
        wanted = {sentinel(ordinal) for ordinal in range(int((workload.get("spec") or {}).get("replicas") or 0))}
        return tuple(sorted(wanted | {one for pod in self.pods() if (one := self.member_of(pod)) is not None}))

    def member_of(self, pod: Object) -> Sentinel | None:
        """Which Sentinel a Pod is; None where only its labels or its name look like one."""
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
    """Sentinels of which nothing is known but where they listen: `<host>:<port>`, by ordinal."""

    hosts: tuple[str, ...]

    def __call__(self) -> Mapping[Member, Endpoint]:
        """All of them, whether they run or not."""
        return {sentinel(ordinal): _at(ordinal, told) for ordinal, told in enumerate(self.hosts)}


def _at(ordinal: int, told: str) -> Endpoint:
    host, _, port = told.rpartition(":")
    return Endpoint(sentinel(ordinal), told, host, host.strip("[]"), int(port))


# ----------------------------------------------------------------------------------------------------------------------
# Who can't have anything, of the members that don't answer: where there are no volumes, data goes with the Pod.


def with_blank(spec: Spec, view: View, directory: Directory | NamedDirectory) -> View:
    """The view with its `blank` members, where they make a difference. Errors: those of kube/errors.py.

    A Pod that is about to go may be on a node that is cut off, and its server alive. One that is gone isn't: Kubernetes
    forgets none before its node has said that it ended, or is gone itself.
    """
    if spec.persistent or not view.missing or not ClusterState(spec, view).must_wait_for:
        return view
    pods = directory.pods()
    used = {directory.member_of(pod) for pod in pods if terminating(pod) or server_has_run(pod.get("status") or {})}
    return replace(view, blank=frozenset(view.missing.keys() - used))
