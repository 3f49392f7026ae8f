"""The StatefulSets' controller and the kubelet, for servers that are processes: a Pod that has gone is made anew."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any, Self

from tests.dataplane.datasets import Dataset
from tests.dataplane.servers import Fleet
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, waiting, workload
from valkeyctl.dataplane.model import Member


@dataclass
class StatefulSets:
    """A context manager: while it lasts, each member without a Pod gets one of the newest revision.

    `broken`: of a revision, the reason and message with which its Pods never start; ("", "") where they do. `nodes`:
    where members' Pods are put, `{"s0-0": "node1"}`, of those that it names. `gone`: the members that are not to be.
    `volumes`: a new Pod finds the files of the former one.
    """

    fake: FakeApi
    fleet: Fleet | Dataset
    broken: Callable[[str], tuple[str, str]] = lambda _revision: ("", "")
    nodes: dict[str, str] = field(default_factory=dict[str, str])
    gone: set[Member] = field(default_factory=set[Member])
    volumes: bool = False
    made: list[Member] = field(default_factory=list[Member])
    _stop: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None

    def declare(self, revision: str) -> None:
        """Writes the StatefulSets with a template of this revision."""
        for shard in sorted({member.shard for member in self.fleet.spec.members}):
            one = workload(shard, revision=revision, replicas=self.fleet.spec.replicas + 1)
            one["metadata"] |= {"uid": f"uid-{shard}", "namespace": "valkey"}
            self.fake.put(f"{SETS}/sessions-s{shard}", one)

    def publish(self, member: Member, revision: str) -> None:
        """The Pod of a server that runs, or of one that can't start."""
        reason, message = self.broken(revision)
        if reason:
            stuck = waiting(reason, message)
            # Who crashes has an address, at which nobody listens.
            address = self.fleet.servers[member].address if reason == "CrashLoopBackOff" else None
            made = pod(member.shard, member.ordinal, revision=revision, podIP=address, containerStatuses=stuck)
        else:
            address = self.fleet.directory()[member].address
            made = pod(member.shard, member.ordinal, revision=revision, podIP=address)
        made["spec"]["nodeName"] = self.nodes.get(str(member), made["spec"]["nodeName"])
        self.fake.put(f"{PODS}/sessions-{member}", made)

    def scale(self, replicas: int) -> None:
        """Has the first StatefulSet ask for so many members; those beyond go, with their servers."""
        one = workload(0, replicas=replicas)
        one["metadata"] |= {"uid": "uid-0", "namespace": "valkey"}
        self.fake.put(f"{SETS}/sessions-s0", one)
        members = {member for member in self.fleet.spec.members if member.shard == 0}
        self.gone = {member for member in members if member.ordinal >= replicas}
        for member in self.gone:
            self.fleet.servers[member].kill()
            self.fake.remove(f"{PODS}/sessions-{member}")

    def revisions(self) -> dict[str, str]:
        """The revision of each Pod."""
        pods: dict[str, Any] = {
            path.rpartition("/")[2]: one for path, one in list(self.fake.objects.items()) if path.startswith(f"{PODS}/")
        }
        return {name: one["metadata"]["labels"]["controller-revision-hash"] for name, one in pods.items()}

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
            self.fleet.servers[member].line = self.fleet.line
            self.fleet.resume(member)
        else:
            self.fleet.start(member)
