"""The extra copy: a temporary third member of each shard whose data is only in memory (ADR 32).

With it, two processes have the data while a rollout replaces the Pod of a third. Its Pods start before the desired
state names them, so Pods that cannot start are removed without a trace. Functions that send requests raise KubeError.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.deadline import Deadline, Milestone, describe_failing_syncs
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Member, join_names, pod_name
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.wait import CLOCK, Clock, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import age_s
from valkeyctl.kube.labels import WorkloadKind
from valkeyctl.kube.pods.diagnosis import describe_pod_problems
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import NO_CAPACITY_REASONS, PodState, VolumeChange, read_pod_states
from valkeyctl.kube.pods.volumes import claim_name, read_claims
from valkeyctl.kube.pods.workloads import name_of, scale, shard_of
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL
from valkeyctl.operations.pods.watch import PodStartDeadline
from valkeyctl.operations.props import AssignmentInputs, ExtraCopyMode
from valkeyctl.operations.rollout.interim import certificate_obstacle, create_temporary_claims, is_due, with_extra_copy
from valkeyctl.operations.rollout.model import ObservedInstance, Pods, copy_flaw

NO_ROOM_TIMEOUT_S = 15.0
"""Seconds for which the scheduler or admission may reject a Pod before the rollout gives up the extra copies."""
NO_POD_TIMEOUT_S = 60.0
"""The same for an extra copy whose Pod is missing or terminating, without a reported cause."""
_HELD_START_S = 20.0
"""Seconds after which a running container proves the template, although the agent still holds its server's start."""
_POLL_S = 0.3
_RISK = "while a Pod is replaced, a crash of its shard's primary loses all data of that shard"


class NoRoomError(BlockedError):
    """The extra copies cannot run beside the members."""

    @classmethod
    def because(cls, cause: str) -> NoRoomError:
        """Return the error. A user sees it only with `extraCopy: Required`."""
        return cls(
            "cannot add the extra copy that `rollout.extraCopy` requires",
            cause=cause,
            remedy="Remove the cause, set `replicas: 2`, or accept the risk with `rollout.extraCopy: Preferred`.",
        )


def fallback_warning(cause: str) -> str:
    """Return the warning for a rollout that continues without its extra copies."""
    return (
        f"rolling out without an extra copy ({cause}): {_RISK}. "
        "Set `rollout.extraCopy` to `Required` to stop instead, or to `Disabled` to accept this"
    )


def needs_extra_copy(desired: AssignmentInputs, pods: Collection[PodState]) -> bool:
    """Return whether a rollout of `pods` would leave data in one process's memory, and the spec objects. Pure."""
    has_one_replica = desired.replicas == 1 or (desired.replicas == 0 and desired.may_add_replica)
    is_on_volumes = desired.persistent and not any(pod.volume_change is VolumeChange.ADD for pod in pods)
    is_only_in_memory = not is_on_volumes and desired.source is None
    stops_a_server = any(is_due(pod) and pod.server_running and not pod.terminating for pod in pods)
    is_enabled = desired.extra_copy is not ExtraCopyMode.DISABLED
    return is_enabled and has_one_replica and is_only_in_memory and stops_a_server


def find_obstacle(desired: AssignmentInputs, api: Api, pods: Collection[PodState]) -> str:
    """Return why the instance cannot have extra copies, however much room there is, or "". Read-only."""
    if any(pod.workload_kind is WorkloadKind.DEPLOYMENT for pod in pods):
        return "`workloadType: Deployment` has no temporary Pods"
    if desired.access is not None and str(Member(0, 0)) in desired.access.services:
        return "outside clients could not reach a temporary Pod"
    names = [pod_name(desired.instance, member) for member in with_extra_copy(desired).extra_members]
    if any(pod.has_claim or pod.volume_change for pod in pods):
        claims = read_claims(api, desired.namespace)
        if retained := [name for name in map(claim_name, names) if name in claims and not claims[name].temporary]:
            return f"it would overwrite the retained PVC {join_names(retained)}"
    return certificate_obstacle(desired, api, names)


@dataclass(frozen=True)
class ExtraCopyPreview:
    """The preview lines about the extra copies, and whether the rollout is expected to have them."""

    lines: tuple[str, ...] = ()
    is_added: bool = False


def preview_extra_copy(
    desired: AssignmentInputs, api: Api, pods: Collection[PodState], *, formed: bool
) -> ExtraCopyPreview:
    """Return what an update would do about the extra copies. `pods` are the result of `rollout_pods`. Read-only."""
    # Their `outdated` refers to the desired template, which the workloads may not have yet.
    pods = [replace(pod, template_revision=pod.revision) for pod in pods]
    if not (formed and needs_extra_copy(desired, pods)):
        return ExtraCopyPreview()
    is_required = desired.extra_copy is ExtraCopyMode.REQUIRED
    if obstacle := find_obstacle(desired, api, pods):
        if is_required:
            return ExtraCopyPreview((f"stop before the rollout, because `rollout.extraCopy` is Required: {obstacle}",))
        return ExtraCopyPreview((f"roll out without an extra copy ({obstacle}): {_RISK}",))
    condition = "" if is_required else ", if there is room"
    line = f"add {_describe(with_extra_copy(desired).extra_members)} for the rollout (full sync){condition}"
    return ExtraCopyPreview((line,), is_added=True)


def _describe(members: Sequence[Member]) -> str:
    names = join_names([str(member) for member in members])
    if len(members) == 1:
        return f"temporary replica {names} as an extra copy"
    return f"temporary replicas {names} as extra copies"


@dataclass
class RoomWatch:
    """A timer for each Pod that lacks room while the instance has optional extra copies.

    It also covers the permanent members: an extra copy may occupy the room that a larger Pod needs.
    """

    desired: AssignmentInputs
    clock: Clock = CLOCK
    _since: dict[Member, float] = field(default_factory=dict[Member, float])

    def check(self, pods: Sequence[PodState]) -> None:
        """Raise NoRoomError if one of the instance's `pods` has lacked room for too long."""
        if not self._has_optional_copies:
            return
        now = self.clock.now()
        waiting = list(_waiting_for_room(pods))
        self._since = {pod.member: self._since.get(pod.member, now) for pod, _ in waiting}
        for pod, timeout_s in waiting:
            if now - self._since[pod.member] >= timeout_s:
                raise NoRoomError.because(_cause([pod]))

    def check_syncs(self, failing: Sequence[Member], instance: ObservedInstance, pods: Pods) -> None:
        """Raise NoRoomError for the `failing` full syncs, unless an extra copy may be a shard's last good one.

        The memory guard lets writes wait long only for a shard's only replica (ADR 30). An extra copy that is in sync
        can therefore also be the reason why a permanent member fails.
        """
        if not failing or not self._has_optional_copies:
            return
        remaining = (member for member in pods if member.ordinal != EXTRA_ORDINAL)
        covered = {member.shard for member in remaining if copy_flaw(instance, pods, member) is None}
        shards = (instance.shards[member.shard] for member in self.desired.extra_members)
        if all(shard.index in covered or shard.takes_no_writes for shard in shards):
            raise NoRoomError.because(describe_failing_syncs(failing))

    @property
    def _has_optional_copies(self) -> bool:
        return self.desired.has_extra_copy and self.desired.extra_copy is not ExtraCopyMode.REQUIRED


def _waiting_for_room(pods: Sequence[PodState]) -> Iterator[tuple[PodState, float]]:
    """Yield each Pod that may lack room, and its timeout. The rollout replaces an outdated Pod anyway."""
    for pod in pods:
        if pod.reason in NO_CAPACITY_REASONS and not pod.outdated:
            yield pod, NO_ROOM_TIMEOUT_S
        elif pod.member.ordinal == EXTRA_ORDINAL and (pod.terminating or not pod.exists):
            yield pod, NO_POD_TIMEOUT_S


def _cause(pods: Sequence[PodState]) -> str:
    return next(iter(describe_pod_problems(pods)), f"Pod {pods[0].pod} has not started")


@dataclass
class ExtraPods:
    """The starter of the extra copies' Pods. `desired` includes them. The caller must hold the instance's Lease."""

    desired: AssignmentInputs
    discovery: MemberDiscovery
    deadline: Deadline
    operation: Operation

    def start(self) -> None:
        """Start one Pod, and then all others, so that a broken template reaches only one. Idempotent.

        Raises NoRoomError, BlockedError if a Pod cannot start, or the errors of the operation. The Pods then remain.
        """
        try:
            create_temporary_claims(self.desired, self.discovery)
        except ApiForbiddenError as error:
            raise NoRoomError.because(error.cause) from error
        members = self.desired.extra_members
        for batch in filter(None, (members[:1], members[1:])):
            self._scale_up({member.shard for member in batch})
            self._await_start(batch)
        shards = frozenset(member.shard for member in members)
        self.operation.record_step(CompletedStep(f"added {_describe(members)}", shards))

    def _scale_up(self, shards: Collection[int]) -> None:
        for workload in self.discovery.workloads():
            if shard_of(name_of(workload), self.desired.instance) in shards:
                scale(self.discovery.api, self.desired.namespace, workload, 1 + EXTRA_ORDINAL)

    def _await_start(self, members: Sequence[Member]) -> None:
        room = RoomWatch(self.desired)
        start_deadline = PodStartDeadline()
        pending: list[PodState] = []
        poll = Poll("the extra copies", self.deadline, _POLL_S, self.operation)
        for _ in poll:
            pending = [pod for pod in read_pod_states(self.discovery, members) if not _has_started(pod)]
            self.deadline.record(members[0], Milestone.PODS_STARTED, -len(pending))
            if not pending:
                return
            room.check(pending)
            try:
                start_deadline.check(pending)
            except BlockedError as error:
                raise BlockedError(
                    f"the temporary Pod {pending[0].pod} cannot start, so no Pod was replaced",
                    cause=_cause(pending),
                    remedy=f"{error.remedy} Until then, any Pod that is recreated may fail in the same way.",
                ) from error
            poll.description = f"an extra copy: {_cause(pending)}"
        raise NoRoomError.because(_cause(pending))


def _has_started(pod: PodState) -> bool:
    """Return whether the wait for this Pod is over. The rollout replaces one that remains from an earlier template."""
    if pod.terminating:
        return False
    has_run = not pod.awaits_startup_probe or age_s(pod.started_at) >= _HELD_START_S
    return pod.outdated or (pod.started and has_run)
