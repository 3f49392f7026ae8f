"""The input of the rules for new Pods: what Kubernetes shows now, and what the update has seen earlier. Pure."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property

from valkeyctl.dataplane.model import Member
from valkeyctl.kube.pods.proven import Unproven
from valkeyctl.kube.pods.state import Crash, PodState, VolumeChange
from valkeyctl.operations.plan.rollout_model import NewContainers, NewVolumes, Subject


@dataclass(frozen=True)
class Uptime:
    """The results of the functions in `kube.pods.uptime` for one Pod."""

    running_s: float
    ready_s: float
    liveness_timeout_s: int
    restarted_containers: Sequence[str]


@dataclass(frozen=True)
class Eviction:
    """A Pod whose server ran until its kubelet evicted it. `is_unrecorded` is whether it is in `Unproven.new_pods`."""

    pod: PodState
    message: str
    is_unrecorded: bool


@dataclass(frozen=True)
class Overwrite:
    """An outdated Pod, and the field managers that have last written its image or its template."""

    pod: PodState
    writers: Sequence[str]


@dataclass(frozen=True)
class ObservedCanaries:
    """One observation of the Pods and their workloads' records.

    Attributes:
        pods: The members' Pods, with their attribute `unproven`.
        now: The API server's time.
        uptimes: By UID, the uptime of each Pod that exists.
        recovered_s: The seconds for which each crashed container has run since then.
        code: By workload, the digest of the agent and the scripts in its template.
        cannot_follow: The outdated members whose server may be unable to stay a replica of a new one.
    """

    pods: Sequence[PodState]
    now: datetime
    unproven: Unproven
    uptimes: Mapping[str, Uptime]
    recovered_s: Mapping[Crash, float]
    code: Mapping[str, str]
    cannot_follow: frozenset[Member]

    @cached_property
    def subjects(self) -> Mapping[Member, Subject]:
        """What is unproven about each member's template: its containers, or else its volume.

        The record has no volume, because a Pod does not name its StorageClass. A deleted PVC is only repaired.
        """
        changes_volumes = any(
            pod.volume_change is VolumeChange.REPLACE and not pod.volume_terminating for pod in self.pods
        )
        subjects: dict[Member, Subject] = {}
        for pod in self.pods:
            if digest := self.unproven.templates.get(pod.workload):
                subjects[pod.member] = NewContainers(digest)
            elif changes_volumes:
                subjects[pod.member] = NewVolumes()
        return subjects

    @property
    def needs_canary(self) -> bool:
        """Whether a running Pod will get unproven containers or another volume."""
        return any(pod.needs_replacement and pod.server_running and pod.member in self.subjects for pod in self.pods)

    @property
    def outdated_workloads(self) -> set[str]:
        """The names of the workloads that have an outdated Pod."""
        return {pod.workload for pod in self.pods if pod.outdated}


@dataclass(frozen=True)
class Baseline:
    """The Pods as an update found them. Their earlier crashes and evictions do not fail it."""

    pods: Sequence[PodState] = ()
    evicted_uids: Collection[str] = ()

    @cached_property
    def outdated_uids(self) -> set[str]:
        """The Pods that were outdated. One that is resized in place becomes up to date, but not new."""
        return {pod.uid for pod in self.pods if pod.outdated}

    def has_crash(self, pod: PodState, crash: Crash) -> bool:
        """Return whether this exit of a container preceded the update."""
        earlier = (one for found in self.pods if found.uid == pod.uid for one in found.crashes)
        return any((one.container, one.finished_at) == (crash.container, crash.finished_at) for one in earlier)


@dataclass
class CanaryHistory:
    """What one update has seen, and no object shows. Times are monotonic.

    Attributes:
        replaced: By member, the UID of the Pod that the update has removed.
        silent_at: By UID, when the server of a Pod that has been Ready last failed to respond, or None if never.
        awaited_at: When the update first waited for each subject. It completes that wait, even if no old Pod is left.
        passed: The subjects that a canary has proven, even if its Pod is gone by now.
    """

    baseline: Baseline = field(default_factory=Baseline)
    replaced: dict[Member, str] = field(default_factory=dict[Member, str])
    silent_at: dict[str, float | None] = field(default_factory=dict[str, float | None])
    awaited_at: dict[Subject, float] = field(default_factory=dict[Subject, float])
    passed: frozenset[Subject] = frozenset()

    def is_successor(self, pod: PodState) -> bool:
        """Return whether the update has removed an earlier Pod of this member."""
        return self.replaced.get(pod.member, pod.uid) != pod.uid
