"""A simulated StatefulSet controller and kubelet that recreate deleted Pods as local server processes."""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any, Self

from tests.dataplane.replication_group import ReplicationGroup
from tests.dataplane.servers import Fleet
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, waiting, workload
from valkeyctl.dataplane.model import Member


@dataclass
class StatefulSets:
    """A context manager that gives each member without a Pod a new one at the update revision.

    Attributes:
        broken: Maps a revision to the waiting reason and message of its Pods, or to `("", "")` if they start.
        sidecars: Maps a revision to the statuses of additional containers in its Pods.
        nodes: Kubernetes node overrides by member, e.g. `{"s0-0": "node1"}`.
        pod_spec: Further fields in the spec of each Pod.
        gone: Members whose Pods are not recreated.
        volumes: Whether a new Pod keeps the data of its predecessor.
        made: The members whose Pods were recreated, in order.
    """

    fake: FakeApi
    fleet: Fleet | ReplicationGroup
    broken: Callable[[str], tuple[str, str]] = lambda _revision: ("", "")
    sidecars: Callable[[str], list[dict[str, Any]]] = lambda _revision: []
    nodes: dict[str, str] = field(default_factory=dict[str, str])
    pod_spec: dict[str, Any] = field(default_factory=dict[str, Any])
    gone: set[Member] = field(default_factory=set[Member])
    volumes: bool = False
    made: list[Member] = field(default_factory=list[Member])
    _stop: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None

    def declare(self, revision: str) -> None:
        """Write the StatefulSets with `revision` as the update revision."""
        for shard in sorted({member.shard for member in self.fleet.spec.members}):
            manifest = workload(shard, revision=revision, replicas=self.fleet.spec.replicas + 1)
            manifest["metadata"] |= {"uid": f"uid-{shard}", "namespace": "valkey"}
            self.fake.put(f"{SETS}/sessions-s{shard}", manifest)

    def publish(self, member: Member, revision: str) -> None:
        """Write the Pod of `member`: running, or waiting if `revision` is broken."""
        reason, message = self.broken(revision)
        if reason:
            stuck = waiting(reason, message)
            # A Pod in CrashLoopBackOff has an IP address, but nothing listens on it.
            address = self.fleet.servers[member].address if reason == "CrashLoopBackOff" else None
            manifest = pod(member.shard, member.ordinal, revision=revision, podIP=address, containerStatuses=stuck)
        else:
            address = self.fleet.directory()[member].address
            manifest = pod(member.shard, member.ordinal, revision=revision, podIP=address)
        manifest["status"]["containerStatuses"] += self.sidecars(revision)
        manifest["spec"] |= self.pod_spec
        manifest["spec"]["nodeName"] = self.nodes.get(str(member), manifest["spec"]["nodeName"])
        self.fake.put(f"{PODS}/sessions-{member}", manifest)

    def scale(self, replicas: int) -> None:
        """Scale the first StatefulSet to `replicas` Pods, and remove the surplus Pods and their servers."""
        manifest = workload(0, replicas=replicas)
        manifest["metadata"] |= {"uid": "uid-0", "namespace": "valkey"}
        self.fake.put(f"{SETS}/sessions-s0", manifest)
        members = {member for member in self.fleet.spec.members if member.shard == 0}
        self.gone = {member for member in members if member.ordinal >= replicas}
        for member in self.gone:
            self.fleet.servers[member].kill()
            self.fake.remove(f"{PODS}/sessions-{member}")

    def revisions(self) -> dict[str, str]:
        """Return the revision of each Pod, by name."""
        pods: dict[str, Any] = {
            path.rpartition("/")[2]: manifest
            for path, manifest in list(self.fake.objects.items())
            if path.startswith(f"{PODS}/")
        }
        return {name: manifest["metadata"]["labels"]["controller-revision-hash"] for name, manifest in pods.items()}

    def __enter__(self) -> Self:
        self._thread = threading.Thread(target=self._run)
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop.set()
        if self._thread is not None:
            self._thread.join()

    def _run(self) -> None:
        while not self._stop.wait(0.02):
            self.fake.observe_workloads()
            self.fake.stop_deleted_pods()
            for member in self.fleet.spec.members:
                if member in self.gone or f"{PODS}/sessions-{member}" in self.fake.objects:
                    continue
                revision = self.fake.objects[f"{SETS}/sessions-s{member.shard}"]["status"]["updateRevision"]
                self.fleet.servers[member].kill()
                if not self.broken(revision)[0]:
                    self._start(member)
                self.made.append(member)
                self.publish(member, revision)

    def _start(self, member: Member) -> None:
        if self.volumes:
            self.fleet.servers[member].version = self.fleet.version
            self.fleet.resume(member)
        else:
            self.fleet.start(member)
