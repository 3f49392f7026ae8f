"""Instances of each topology under simulated StatefulSets that follow `spec.replicas`, with a limit on their Pods."""

import base64
import threading
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import valkey

from tests.dataplane.replication_group import ReplicationGroup, spec_of
from tests.dataplane.servers import Fleet
from tests.integration.operations.rollout_env import GOOD, RolloutEnv
from tests.integration.operations.stateful_sets import StatefulSets
from tests.integration.providers.replication_env import PASSWORD, SECRET, AssignmentEnv, GroupEnv, named_by_address
from tests.integration.providers.sentinel_env import monitored_by_sentinels
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, unschedulable, workload
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.kube.api.objects import timestamp

MAX_SIZE = 3
#: Seconds for which a crashed primary waits for a successor, as the agent's startup gate makes it.
HOLD_TIMEOUT_S = 20.0


@dataclass
class ElasticSets(StatefulSets):
    """StatefulSets that also add and remove Pods.

    Attributes:
        room: The number of Pods that the scheduler can place.
        quota: The number of Pods that admission accepts. While it rejects one, the controller removes no other.
        removal_delay_s: The seconds after which the controller deletes a surplus Pod.
        lock: Stops the controller while it is held.
    """

    room: int = 100
    quota: int = 100
    removal_delay_s: float = 0.0
    _surplus_since: dict[Member, float] = field(default_factory=dict[Member, float])
    _rejected: set[Member] = field(default_factory=set[Member])
    lock: threading.RLock = field(default_factory=threading.RLock)
    _pending: set[Member] = field(default_factory=set[Member])
    _held_until: dict[Member, float] = field(default_factory=dict[Member, float])

    @property
    def shards(self) -> list[int]:
        return sorted({member.shard for member in self.fleet.spec.members})

    def size(self, shard: int) -> int:
        return self.fake.objects[f"{SETS}/sessions-s{shard}"]["spec"]["replicas"]

    def change_template(self, revision: str) -> None:
        """Change the Pod templates, and keep the sizes."""
        for shard in self.shards:
            path = f"{SETS}/sessions-s{shard}"
            manifest = workload(shard, revision=revision, replicas=self.size(shard))
            self.fake.put(path, manifest | {"metadata": self.fake.objects[path]["metadata"]})

    def primary(self) -> Member | None:
        """Return the primary of shard 0 that has keys."""
        with self.lock:
            for member in self.fleet.directory():
                with self.fleet.client(member) as client:
                    if member.shard == 0 and client.info("replication")["role"] == "master" and client.dbsize():
                        return member
        return None

    def crash(self, member: Member) -> None:
        """Kill a server. It restarts empty."""
        with self.lock:
            self.fleet.servers[member].kill()
            self._held_until[member] = time.monotonic() + HOLD_TIMEOUT_S

    def stop_deleted(self) -> None:
        """Remove the surplus Pods, and kill the servers that have no Pod."""
        with self.lock:
            self.fake.stop_deleted_pods()
            for member in (Member(shard, ordinal) for shard in self.shards for ordinal in range(MAX_SIZE)):
                path = f"{PODS}/sessions-{member}"
                if self._is_due_for_removal(member) and path in self.fake.objects and not self._rejected:
                    self.fake.remove(path)
                if path not in self.fake.objects:
                    self._pending.discard(member)
                    self._held_until.pop(member, None)
                    if member in self.fleet.directory():
                        self.fleet.servers[member].kill()

    def _is_due_for_removal(self, member: Member) -> bool:
        if member.ordinal < self.size(member.shard):
            self._surplus_since.pop(member, None)
            return False
        since = self._surplus_since.setdefault(member, time.monotonic())
        return time.monotonic() - since >= self.removal_delay_s

    def _run(self) -> None:
        while not self._stop.wait(0.05):
            # A Sentinel disconnects the clients of a server that it reconfigures.
            with self.lock, suppress(valkey.ConnectionError):
                self.fake.observe_workloads()
                self.stop_deleted()
                for shard in self.shards:
                    for ordinal in range(self.size(shard)):
                        self._sync(Member(shard, ordinal))

    def _sync(self, member: Member) -> None:
        path = f"{PODS}/sessions-{member}"
        if member in self._held_until:
            if self.primary() or time.monotonic() > self._held_until[member]:
                self._restart(member)
            return
        # A server whose Pod was deleted a moment ago stops in the next pass.
        if member in self.fleet.directory() or (path in self.fake.objects and member not in self._pending):
            return
        revision = self.fake.objects[f"{SETS}/sessions-s{member.shard}"]["status"]["updateRevision"]
        if len(self.fleet.directory()) >= self.quota:
            self._reject(member)
            return
        self._rejected.discard(member)
        if len(self.fleet.directory()) >= self.room:
            self._pending.add(member)
            metadata = pod(member.shard, member.ordinal, revision=revision)["metadata"]
            self.fake.put(path, unschedulable(member.shard, member.ordinal, "Too many pods") | {"metadata": metadata})
            return
        self._pending.discard(member)
        if not self.broken(revision)[0]:
            self._start(member)
        self.made.append(member)
        self.publish(member, revision)

    def _reject(self, member: Member) -> None:
        self._rejected.add(member)
        event = {
            "reason": "FailedCreate",
            "message": f"create Pod sessions-{member} failed: exceeded quota",
            "involvedObject": {"kind": "StatefulSet", "name": f"sessions-s{member.shard}"},
            "lastTimestamp": timestamp(),
        }
        self.fake.put("/api/v1/namespaces/valkey/events/rejected", event)

    def _restart(self, member: Member) -> None:
        del self._held_until[member]
        self._start(member)
        patch = {"status": {"podIP": self.fleet.servers[member].address}}
        self.fake.serve("PATCH", f"{PODS}/sessions-{member}/status", patch)


@contextmanager
def elastic_env(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, folder: Path, architecture: str, replicas: int
) -> Generator[tuple[AssignmentEnv, ElasticSets]]:
    """Provide a formed instance without volumes. No agent runs, so in `replica` the update promotes a replica."""
    fake.put(SECRET, {"data": {"password": base64.b64encode(PASSWORD.encode()).decode()}})
    with ExitStack() as stack:
        if architecture == "cluster":
            spec = ClusterSpec("sessions", 3, replicas, planned_layout(3))
            fleet = stack.enter_context(Fleet(spec, "9.1", password=PASSWORD, namespace="valkey"))
            sets = ElasticSets(fake, fleet)
            env = RolloutEnv(fake, sets, fleet)
        else:
            group = stack.enter_context(ReplicationGroup(spec_of(replicas), "9.1", password=PASSWORD))
            named_by_address(monkeypatch, group)
            # The address stands for the host name, which a member has before it exists.
            future = [Member(0, ordinal) for ordinal in range(replicas + 1, MAX_SIZE)]
            group.start(*future)
            group.kill(*future)
            sets = ElasticSets(fake, group)
            env = GroupEnv(fake, sets, group)
            if architecture == "failover":
                stack.enter_context(monitored_by_sentinels(fake, env, folder))
        sets.fleet.start()
        sets.declare(GOOD)
        for member in sets.fleet.spec.members:
            sets.publish(member, GOOD)
        stack.enter_context(sets)
        env.create()
        yield env, sets
