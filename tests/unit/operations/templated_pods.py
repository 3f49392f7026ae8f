"""A shard whose Pods come from rendered templates, for tests of what a rollout waits for."""

from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import Mock

from tests.unit.components.recording import declare_once
from tests.unit.kube.pod_builders import in_seconds, pod, workload
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.model import CLIENT_PORT, Member
from valkeyctl.kube.labels import CONTROLLER_REVISION_LABEL
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import PodState, read_pod_states
from valkeyctl.kube.pods.workloads import revision_of
from valkeyctl.operations.inputs.templates import template_digest
from valkeyctl.operations.steps.rollout.canary import Canary

Object = dict[str, Any]
DAY_S = 86_400
VARIABLE: Object = {"containers": [{"name": "server", "env": [{"name": "GREETING", "value": "hello"}]}]}


def template(**spec: Any) -> Object:
    """Return the Pod template of a `replica` instance with these spec keys."""
    return declare_once("replica", **spec).template()


class Shard(MemberDiscovery):
    """The Pods and the StatefulSet of one shard, which begins with `size` old Pods of the default template."""

    def __init__(self, size: int = 3) -> None:
        super().__init__(Mock(), "valkey", "sessions", CLIENT_PORT)
        self.members = [Member(0, ordinal) for ordinal in range(size)]
        self.statefulset = workload(0, replicas=size)
        self.manifests: dict[int, Object] = {}
        self.evicted: list[Object] = []
        self._created = 0
        self.declare(template())
        self.previous_revision = revision_of(template())
        for ordinal in range(size):
            self.create(ordinal, DAY_S)

    def declare(self, declared: Object) -> None:
        self.statefulset["spec"]["template"] = declared
        self.statefulset["status"]["updateRevision"] = template_digest(declared)

    def create(self, ordinal: int, age_s: int) -> Object:
        """Give a member a Ready Pod of the current template, and return it."""
        declared = deepcopy(self.statefulset["spec"]["template"])
        since = in_seconds(-age_s)
        running = {"state": {"running": {"startedAt": since}}, "started": True, "ready": True}
        created = pod(
            0,
            ordinal,
            conditions=[{"type": "Ready", "status": "True", "lastTransitionTime": since}],
            containerStatuses=[{"name": "server", **deepcopy(running)}],
            initContainerStatuses=[{"name": "agent", **deepcopy(running)}],
        )
        self._created += 1
        metadata = created["metadata"]
        metadata |= {"uid": str(self._created), "creationTimestamp": since}
        metadata["annotations"] = declared["metadata"]["annotations"]
        metadata["labels"][CONTROLLER_REVISION_LABEL] = self.statefulset["status"]["updateRevision"]
        created["spec"] = {**declared["spec"], "nodeName": "node1", "hostname": metadata["name"]}
        self.manifests[ordinal] = created
        return created

    def pods(self) -> list[Object]:
        return list(self.manifests.values())

    def workloads(self) -> list[Object]:
        return [self.statefulset]

    def evicted_pods(self) -> list[Object]:
        return self.evicted

    def states(self) -> list[PodState]:
        return read_pod_states(self, self.members)

    def begin(self, min_ready_s: int = 60, *, has_modules: bool = False) -> Canary:
        """Return the canary of an update that begins now."""
        canary = Canary(self, Deadline(0, 30), self.previous_revision, min_ready_s, has_modules)
        canary.begin(self.states())
        return canary


@dataclass
class Servers:
    """The part of an `ObservedInstance` that the canary reads: the primary, and each server's version."""

    versions: tuple[str, ...] = ("9.1.2", "9.1.5", "9.1.5")
    primary: int = 0
    shards: dict[int, Any] = field(init=False)

    def __post_init__(self) -> None:
        servers = {Member(0, ordinal): Mock(version=version) for ordinal, version in enumerate(self.versions)}
        self.shards = {0: Mock(primary=Member(0, self.primary), servers=servers)}

    def switchover_candidate(self, shard: int, preferred: int) -> Member:
        return Member(shard, preferred)
