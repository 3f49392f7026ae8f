"""The check that stops an update once a core container of a new Pod has crashed (ADR 17).

A server can start, synchronize and crash later, for example under traffic. The kubelet restarts it, so its Pod looks
healthy whenever the rollout plans a step. Only the last exit in the Pod's status shows the crash.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from valkeyctl.dataplane.deadline import Deadline, Milestone
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import SLOW_POLL_S, Poll
from valkeyctl.kube.api.objects import age_s
from valkeyctl.kube.pods.discovery import PodDiscovery
from valkeyctl.kube.pods.state import Crash, PodState, read_pod_states

#: The bounds in seconds for `required_uptime_s`.
MIN_UPTIME_S = 60
MAX_UPTIME_S = 300


def required_uptime_s(crash: Crash) -> int:
    """Return the seconds for which a restarted container must run: twice as long as before its crash, within bounds."""
    return min(max(2 * crash.uptime_s, MIN_UPTIME_S), MAX_UPTIME_S)


@dataclass
class CrashWatch:
    """The check of the new Pods during one update. It never waits unless a new Pod has crashed.

    A crash during the update fails it. A crash before the update delays it until the container has run for
    `required_uptime_s`. A repeated `pulumi up` thus fails again if the template is broken, and continues if it is not.

    Attributes:
        previous_revision: The template revision of the last successful update, or "" if there was none.
    """

    deadline: Deadline
    previous_revision: str = ""
    _has_begun: bool = False
    _old_uids: frozenset[str] = frozenset()
    _old_pods_created_until: str | None = None
    _earlier_exits: set[tuple[str, str, str]] = field(default_factory=set[tuple[str, str, str]])

    def begin(self, pods: Sequence[PodState]) -> None:
        """Record the Pods as the update found them. Later calls do nothing.

        The controller must have observed the latest templates, and no Pod may have been resized or replaced yet.
        """
        if self._has_begun:
            return
        self._has_begun = True
        self._earlier_exits = {_exit_id(pod, crash) for pod in pods for crash in pod.crashes}
        self._old_uids = frozenset(pod.uid for pod in pods if pod.outdated)
        if any(pod.needs_replacement for pod in pods):
            # If only a volume or an edited image must be replaced, no existing Pod is the result of this rollout.
            with_old_template = [pod for pod in pods if pod.outdated and not pod.changed_images]
            self._old_pods_created_until = max(pod.created_at for pod in with_old_template or pods)

    def new_pods(self, pods: Iterable[PodState]) -> list[PodState]:
        """Return the Pods that this rollout has created, also in an earlier update that did not finish."""
        return [pod for pod in pods if self._is_new(pod)]

    def check(self, pods: Iterable[PodState]) -> None:
        """Raise BlockedError if a core container of one of these Pods has crashed since the update began."""
        for pod in pods:
            for crash in pod.crashes:
                if _exit_id(pod, crash) not in self._earlier_exits:
                    raise _crash_error(pod, crash)

    def pending(self, pods: Iterable[PodState]) -> str:
        """Return what to wait for before the update may stop another Pod or succeed, or "".

        Raises BlockedError if a new Pod has crashed since the update began.
        """
        new_pods = self.new_pods(pods)
        self.check(new_pods)
        for pod in new_pods:
            for crash in pod.crashes:
                uptime_s = int(age_s(crash.running_since))
                required_s = required_uptime_s(crash)
                if uptime_s < required_s:
                    self.deadline.record((pod.uid, crash.container), Milestone.STAYED_READY, uptime_s)
                    return (
                        f"waiting for container {crash.container} of Pod {pod.pod} to run for {required_s} s, "
                        f"because it {crash.description}"
                    )
        return ""

    def wait(self, discovery: PodDiscovery[Any], members: Collection[Member], operation: Operation) -> bool:
        """Wait until nothing is `pending` for the Pods of `members`. Return whether that took any time. Read-only.

        Raises as `pending`, DeadlineExceededError, KubeError, or the errors of `operation`.
        """
        reason = ""
        for attempt, _ in enumerate(Poll("the new Pods to keep running", self.deadline, SLOW_POLL_S)):
            if not (reason := self.pending(read_pod_states(discovery, members))):
                return attempt > 0
            operation.check_interrupted()
            operation.progress(reason)
        raise DeadlineExceededError(f"timed out {reason}", remedy="Find the cause with `valkeyctl status`.")

    def _is_new(self, pod: PodState) -> bool:
        # A Pod that was resized in place is up to date, but not new.
        if not pod.exists or pod.outdated or pod.uid in self._old_uids:
            return False
        has_untried_template = self.previous_revision not in ("", pod.revision)
        # The revision covers neither a Pulumi transform nor a volume. The Pods that a revert keeps are the older ones.
        follows_old_pods = self._old_pods_created_until is not None and pod.created_at > self._old_pods_created_until
        return has_untried_template or follows_old_pods


def _exit_id(pod: PodState, crash: Crash) -> tuple[str, str, str]:
    return pod.uid, crash.container, crash.finished_at


def _crash_error(pod: PodState, crash: Crash) -> BlockedError:
    logs = f"kubectl -n {pod.namespace} logs {pod.pod} -c {crash.container} --previous"
    return BlockedError(
        f"the new Pod {pod.pod} has crashed",
        cause=f"after {crash.uptime_s} s, at {crash.finished_at}, its container {crash.container} {crash.description}",
        remedy=f"Find the cause with `{logs}`. Revert or correct the change, and run `pulumi up`. If the crash was "
        f"unrelated, just run `pulumi up` again: it continues once the container has run for "
        f"{required_uptime_s(crash)} s.",
    )
