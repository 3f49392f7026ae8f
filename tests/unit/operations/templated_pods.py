"""A shard whose Pods come from rendered templates, for tests of what a rollout waits for."""

from copy import deepcopy
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any
from unittest.mock import Mock

from tests.unit.components.recording import declare_once
from tests.unit.kube.pod_builders import in_seconds, pod, workload
from valkeyctl.dataplane.copies import Copy
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.model import CLIENT_PORT, Member
from valkeyctl.kube.labels import CONTROLLER_REVISION_LABEL
from valkeyctl.kube.pods.digests import template_digest
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import PodState, read_pod_states
from valkeyctl.operations.observe.canaries import observe_canaries
from valkeyctl.operations.plan.canary_model import ObservedCanaries
from valkeyctl.operations.plan.rollout_model import ObservedShard, PendingWork
from valkeyctl.operations.steps.rollout.canary import Canary

Object = dict[str, Any]
DAY_S = 86_400
VARIABLE: Object = {"containers": [{"name": "server", "env": [{"name": "GREETING", "value": "hello"}]}]}


def template(**spec: Any) -> Object:
    """Return the Pod template of a `replica` instance with these spec keys."""
    return declare_once("replica", **spec).template()


class Shard(MemberDiscovery):
    """The Pods and the StatefulSet of one shard, which begins with `size` old Pods of the default template.

    An update has recorded them as proven, unless `is_recorded` is false, as before release 0.9.
    """

    def __init__(self, size: int = 3, index: int = 0, *, is_recorded: bool = True) -> None:
        api = Mock(merge=Mock(side_effect=self._patch), now=lambda: datetime.now(tz=UTC), items=lambda *_: [])
        super().__init__(api, "valkey", "sessions", CLIENT_PORT)
        self.index = index
        self.members = [Member(index, ordinal) for ordinal in range(size)]
        self.statefulset = workload(index, replicas=size)
        self.manifests: dict[int, Object] = {}
        self.evicted: list[Object] = []
        self.others: list[Shard] = []
        self._created = 0
        self.declare(template())
        for ordinal in range(size):
            self.create(ordinal, DAY_S)
        if is_recorded:
            self.begin().record_completed(self.members)

    def _patch(self, path: str, patch: Object) -> None:
        (patched,) = (item for item in self.workloads() if path.endswith(item["metadata"]["name"]))
        patched["metadata"]["annotations"] = patch["metadata"]["annotations"]

    def declare(self, declared: Object) -> None:
        self.statefulset["spec"]["template"] = declared
        self.statefulset["status"]["updateRevision"] = template_digest(declared)

    def create(self, ordinal: int, age_s: int) -> Object:
        """Give a member a Ready Pod of the current template, and return it."""
        declared = deepcopy(self.statefulset["spec"]["template"])
        since = in_seconds(-age_s)
        running = {"state": {"running": {"startedAt": since}}, "started": True, "ready": True}
        created = pod(
            self.index,
            ordinal,
            conditions=[{"type": "Ready", "status": "True", "lastTransitionTime": since}],
            containerStatuses=[{"name": "server", **deepcopy(running)}],
            initContainerStatuses=[{"name": "agent", **deepcopy(running)}],
        )
        self._created += 1
        metadata = created["metadata"]
        metadata |= {"uid": f"{self.index}-{self._created}", "creationTimestamp": since}
        metadata["annotations"] = declared["metadata"]["annotations"]
        metadata["labels"][CONTROLLER_REVISION_LABEL] = self.statefulset["status"]["updateRevision"]
        created["spec"] = {**declared["spec"], "nodeName": "node1", "hostname": metadata["name"]}
        self.manifests[ordinal] = created
        return created

    def pods(self) -> list[Object]:
        return [pod for shard in (self, *self.others) for pod in shard.manifests.values()]

    def workloads(self) -> list[Object]:
        return [shard.statefulset for shard in (self, *self.others)]

    def evicted_pods(self) -> list[Object]:
        return self.evicted

    def states(self) -> list[PodState]:
        return read_pod_states(self, [member for shard in (self, *self.others) for member in shard.members])

    def observe(self) -> ObservedCanaries:
        return observe_canaries(self, self.states())

    def crash(self, ordinal: int, container: Object) -> None:
        """Replace the status of a member's server or agent container."""
        statuses = "initContainerStatuses" if container["name"] == "agent" else "containerStatuses"
        self.manifests[ordinal]["status"][statuses] = [container]

    def begin(self, min_ready_s: int = 60, *, has_modules: bool = False) -> Canary:
        """Return the canary of an update that begins now."""
        canary = Canary(self, Deadline(0, 30), min_ready_s, has_modules)
        canary.begin(self.states())
        return canary


def check(canary: Canary, observed: ObservedCanaries) -> None:
    """Raise the failure of a new Pod, as each pass of an update does."""
    if failure := canary.state(observed).failure():
        raise failure.as_error()


@dataclass
class Servers:
    """An `ObservedInstance` whose servers are all in sync. Each of its shards has this primary and these versions."""

    versions: tuple[str, ...] = ("9.1.2", "9.1.5", "9.1.5")
    primary: int = 0
    shard_count: int = 1
    extra_copies = ()
    has_lost_slots = False

    def __post_init__(self) -> None:
        self.shards = {
            index: ObservedShard(
                index,
                {Member(index, ordinal): Mock(version=version) for ordinal, version in enumerate(self.versions)},
                Member(index, self.primary),
                None,
            )
            for index in range(self.shard_count)
        }
        members = [member for shard in self.shards.values() for member in shard.servers]
        self.spec = Mock(replicas=len(self.versions) - 1, members=members)

    def pending_work(self) -> PendingWork:
        return PendingWork()

    def switchover_candidate(self, shard: int, preferred: int) -> Member:
        return Member(shard, preferred)

    def replica_copy(self, _member: Member) -> Copy:
        return Copy()


def restarted(name: str = "server", *, ago_s: int = 5, ran_s: int = 40, code: int = 1, reason: str = "Error") -> Object:
    """Return the status of a container that has been running since it exited `ago_s` seconds ago."""
    times = {"startedAt": in_seconds(-ago_s - ran_s), "finishedAt": in_seconds(-ago_s)}
    return {
        "name": name,
        "restartCount": 1,
        "state": {"running": {"startedAt": in_seconds(-ago_s)}},
        "lastState": {"terminated": {"exitCode": code, "reason": reason, "message": "bad module", **times}},
    }


def rolled_out_to_replicas(declared: Object, age_s: int = 5, *, is_recorded: bool = True) -> Shard:
    """Return a shard in which only the first member still has its old Pod."""
    shard = Shard(is_recorded=is_recorded)
    shard.declare(declared)
    shard.create(2, age_s)
    shard.create(1, 1)
    return shard
