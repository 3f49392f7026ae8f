"""Detection of stuck Pods, failing sidecars and overloaded servers while an update waits for them to start or stop.

A server responds even if a sidecar fails, but its Pod is not Ready and leaves the Services. A rollout must therefore
stop at the first such Pod, and an update must not report success.
"""

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from valkeyctl.dataplane.deadline import Deadline, Milestone
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError
from valkeyctl.dataplane.model import MAX_SHARDS, Member, join_names, pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.view import Absent, Unreachable
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.pods.diagnosis import (
    Rejection,
    as_remedy,
    describe_pod_problems,
    overload_advice,
    rejection_of,
    suggest_fixes,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery, PodDiscovery
from valkeyctl.kube.pods.state import (
    DATA_DAMAGED,
    NO_CAPACITY_REASONS,
    NO_WORKLOAD_REASONS,
    NOT_SELECTED,
    SCALED_DOWN,
    START_HELD,
    TERMINATING,
    PodState,
    read_pod_states,
)
from valkeyctl.operations.plan.rollout_model import Hold
from valkeyctl.operations.steps.progress import UpdateFailedError

#: Seconds for which a Pod may report each reason, while its server does not respond, before the update fails.
#: Problems that only a user can fix fail quickly. So does a workload that is missing, is scaled down or no longer
#: selects its Pod, because the update has already tried to repair that. The other timeouts allow for a second image
#: pull, for a server that crashes because of another server, and for someone to raise a quota.
STUCK_POD_TIMEOUT_S: dict[str, float] = {
    **dict.fromkeys(NO_WORKLOAD_REASONS, 4.0),
    SCALED_DOWN: 4.0,
    NOT_SELECTED: 4.0,
    "InvalidImageName": 4.0,
    "ErrImageNeverPull": 4.0,
    "ErrImagePull": 20.0,
    "ImagePullBackOff": 20.0,
    "CreateContainerConfigError": 20.0,
    "CreateContainerError": 20.0,
    "RunContainerError": 20.0,
    "CrashLoopBackOff": 25.0,
    # Long enough for another member to take over after `MAX_FAILED_STARTS`, and for `repair.sh` to become usable.
    DATA_DAMAGED: 100.0,
    START_HELD: 60.0,
    "FailedCreate": 120.0,
}
#: Registry messages for an image that does not exist. Retrying such a pull does not help.
_IMAGE_NOT_FOUND = ("not found", "manifest unknown", "does not exist", "name unknown")
#: Rejections of a Pod that persist until the spec or the namespace changes.
_LASTING_REJECTIONS = (Rejection.QUOTA_REQUIREMENT, Rejection.POD_SECURITY, Rejection.NO_PRIORITY_CLASS)
#: The timeout for these two cases. It is not 0, because a FailedCreate Event may remain from an earlier template.
_LASTING_TIMEOUT_S = 4.0


@dataclass
class PodStartDeadline:
    """A timer per member that measures how long its Pod has been unable to start.

    A crash-looping container runs from time to time, so a running container does not reset the timer. A response from
    the server does.
    """

    _since: dict[Member, float] = field(default_factory=dict[Member, float])

    def reset(self, members: Collection[Member]) -> None:
        """Reset the timers of members whose servers responded, or whose Pods were replaced."""
        for member in members:
            self._since.pop(member, None)

    def check(self, pods: Sequence[PodState]) -> None:
        """Raise BlockedError if a Pod has been stuck beyond its timeout.

        Ignore outdated Pods: the rollout replaces them.
        """
        now = time.monotonic()
        expired: list[PodState] = []
        for pod in pods:
            if not pod.stuck or pod.outdated:
                continue
            since = self._since.setdefault(pod.member, now)
            if now - since >= stuck_timeout_s(pod):
                expired.append(pod)
        if expired:
            raise _stuck_error(expired)


def stuck_timeout_s(pod: PodState) -> float:
    """Return the number of seconds to wait for this Pod's problem to clear."""
    timeout_s = STUCK_POD_TIMEOUT_S.get(pod.reason, 120.0)
    if pod.reason in ("ErrImagePull", "ImagePullBackOff") and any(word in pod.message for word in _IMAGE_NOT_FOUND):
        return _LASTING_TIMEOUT_S
    if pod.reason == "FailedCreate" and rejection_of(pod.message) in _LASTING_REJECTIONS:
        return _LASTING_TIMEOUT_S
    return timeout_s


def _stuck_error(pods: Sequence[PodState]) -> BlockedError:
    """Return the error for Pods that cannot start, with a remedy."""
    names = join_names([pod.pod for pod in pods], 4)
    remedy = as_remedy(suggest_fixes(pods) or ["check the Pods with `kubectl describe pod`"])
    if any(pod.reason not in (*NO_WORKLOAD_REASONS, SCALED_DOWN, NOT_SELECTED, DATA_DAMAGED) for pod in pods):
        remedy += " If a config change caused this, revert it. Then run `pulumi up` again, which replaces these Pods."
    # Pods that only lack their selector labels are running, but discovery cannot find them.
    summary = (
        "Pods do not match their StatefulSet's selector"
        if all(pod.reason == NOT_SELECTED for pod in pods)
        else "Pods cannot start"
    )
    return BlockedError(f"{summary}: {names}", remedy=remedy)


@dataclass
class SidecarWatch:
    """A check that the sidecars of all up-to-date Pods are ready."""

    _start_deadline: PodStartDeadline = field(default_factory=PodStartDeadline)

    def pending(self, pods: Sequence[PodState]) -> str:
        """Return what to wait for, or "" if the sidecars are ready. Raises BlockedError if one is stuck."""
        unready = [pod for pod in pods if pod.unready_sidecars and not pod.outdated and not pod.terminating]
        self._start_deadline.check(unready)
        if not unready:
            return ""
        return f"waiting for container {unready[0].unready_sidecars[0]} of Pod {unready[0].pod} to become ready"

    def hold(self, pods: Sequence[PodState], responding: Collection[Member]) -> Hold | None:
        """Return `pending` for the Pods whose server responds, as a wait of a rollout."""
        reason = self.pending([pod for pod in pods if pod.member in responding])
        return Hold(reason, POLL_S) if reason else None


def wait_for_sidecars(pods: PodWatch, members: Collection[Member], deadline: Deadline, operation: Operation) -> None:
    """Wait until the sidecars of all up-to-date Pods are ready. Read-only.

    Raises BlockedError if a sidecar is stuck, DeadlineExceededError, or the errors of `operation`.
    """
    sidecars = SidecarWatch()
    reason = ""
    for _ in Poll("the sidecars", deadline, POLL_S):
        if not (reason := sidecars.pending(pods.read_pods(members))):
            return
        operation.check_interrupted()
        operation.progress(reason)
    raise DeadlineExceededError(
        f"timed out {reason}",
        remedy="Check the container's log and readiness probe with `kubectl describe pod`, then run `pulumi up` again.",
    )


#: Seconds for which a member must be unreachable before its Pod is checked, and the interval between checks.
POD_CHECK_INTERVAL_S = 2.0


@dataclass
class PodWatch:
    """A rate-limited check of the Pods that one update waits for."""

    discovery: MemberDiscovery
    operation: Operation
    start_deadline: PodStartDeadline = field(default_factory=PodStartDeadline)
    _checked_at: float = 0.0

    def check(
        self,
        missing_for_s: Iterable[float],
        all_members: Collection[Member],
        awaited: Callable[[], Collection[Member]],
        leaving: Collection[Member] = (),
    ) -> bool:
        """Report the problems of the awaited Pods, and return whether one of them lacks cluster capacity.

        Returns False without a request if no check is due. Raises BlockedError if a Pod is stuck beyond its timeout.

        Args:
            missing_for_s: Seconds for which each unreachable member has been unreachable.
            all_members: All members, including those being removed.
            awaited: Returns the members that the update is waiting for.
            leaving: The members being removed, whose workload may already be gone or scaled down.
        """
        now = time.monotonic()
        if now - self._checked_at < POD_CHECK_INTERVAL_S or not any(
            for_s >= POD_CHECK_INTERVAL_S for for_s in missing_for_s
        ):
            return False
        self._checked_at = now
        awaited_members = awaited()
        all_pods = self.read_pods(all_members)
        removed = {pod.member for pod in all_pods if pod.reason in (SCALED_DOWN, *NO_WORKLOAD_REASONS)} & set(leaving)
        pods = [pod for pod in all_pods if pod.member in awaited_members and pod.member not in removed]
        lines = describe_pod_problems(pods)
        if lines:
            self.operation.progress(f"waiting for Pods: {'; '.join(lines[:3])}{' …' if len(lines) > 3 else ''}")
        # Pods that are being removed may still free capacity, so do not time out on capacity while any exist.
        tolerated_reasons = (
            NO_CAPACITY_REASONS if any(pod.member in leaving and pod.phase != "Absent" for pod in all_pods) else ()
        )
        self.start_deadline.check([pod for pod in pods if pod.reason not in tolerated_reasons])
        return any(pod.reason in NO_CAPACITY_REASONS for pod in pods)

    def read_pods(self, members: Collection[Member]) -> list[PodState]:
        """Return the state of these members' Pods, or an empty list if the Kubernetes request fails."""
        try:
            return read_pod_states(self.discovery, members)
        except KubeError:
            return []


#: Seconds for which a server may reply BUSY or reject connections before the update fails. Its agent needs less to
#: restart it, or to apply a higher `maxclients`.
OVERLOAD_TIMEOUT_S = 45.0


def check_overloaded(namespace: str, missing: Iterable[Unreachable | Absent]) -> None:
    """Raise BlockedError if a server has been blocked by a script, or at `maxclients`, for `OVERLOAD_TIMEOUT_S`."""
    for outcome in missing:
        advice = overload_advice(namespace, [outcome]) if outcome.for_s >= OVERLOAD_TIMEOUT_S else []
        if advice and isinstance(outcome, Unreachable):
            raise BlockedError(
                f"cannot query {outcome.endpoint.pod}", cause=outcome.cause or outcome.detail, remedy=as_remedy(advice)
            )


def pods_left_after(
    deadline: Deadline, discovery: PodDiscovery[Any], operation: Operation, shards: int = MAX_SHARDS
) -> dict[Member, str]:
    """Wait for the Pods of the first `shards` to stop, and return the names of those that remain at the `deadline`.

    Each Pod that stops extends it. Raises KubeError, or the errors of `operation`.
    """
    left: dict[Member, str] = {}
    poll = Poll("the Pods to stop", deadline, POLL_S, operation)
    for _ in poll:
        pods = ((discovery.member_of(pod), pod["metadata"]["name"]) for pod in discovery.pods())
        left = {member: name for member, name in pods if member and member.shard < shards}
        if not left:
            break
        deadline.record(discovery, Milestone.PODS_STOPPED, -len(left))
        # No total is shown, because some Pods may have stopped before the first poll.
        poll.description = f"{pluralize(len(left), 'Pod')} to stop"
    return left


def await_pods_gone(
    instance: str, discovery: PodDiscovery[Any], shards: int, deadline: Deadline, operation: Operation
) -> None:
    """Wait for the Pods of the desired shards. Pulumi deletes leftover Pods of removed shards only after this step."""
    if left := pods_left_after(deadline, discovery, operation, shards):
        names = sorted(left.values())
        states = read_pod_states(discovery, sorted(left))
        problems = describe_pod_problems([pod for pod in states if pod.reason != TERMINATING])
        raise UpdateFailedError(
            f"{instance} is not paused",
            cause="; ".join((f"{join_names(names, 4)} did not stop in time", *problems)),
            remedy=f"Find the cause with `kubectl -n {discovery.namespace} describe pod {names[0]}`, then run "
            "`pulumi up` again; it resumes where it stopped.",
        )
