"""The wait for one Pod with new code, before a rollout continues or an instance records a release (ADR 17).

A server with broken code can start and synchronize within seconds, and fail only later: a liveness probe takes a minute
or two to restart it. By then, a rollout would have replaced every copy of the data.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any

from valkeyctl.dataplane.deadline import Deadline, Milestone
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import SLOW_POLL_S, Poll
from valkeyctl.kube.api.objects import Object, age_s
from valkeyctl.kube.labels import CORE_CONTAINERS
from valkeyctl.kube.pods.discovery import PodDiscovery
from valkeyctl.kube.pods.state import PodState, read_pod_states
from valkeyctl.operations.inputs.session import ClusterSession
from valkeyctl.operations.plan.rollout_model import Replace, RolloutStep, SwitchPrimaries
from valkeyctl.operations.steps.rollout.crashes import CrashWatch

#: Seconds for the container to stop after its last liveness probe, and for the kubelet to report that.
_MARGIN_S = 10
_REVERT = "To revert, run `pulumi up` with the previous release."


@dataclass
class Canary:
    """A check that one Pod has run the new code for longer than its liveness probes need to fail.

    The time comes from the Pod's status, so neither a resumed rollout nor a revert waits again.
    """

    discovery: PodDiscovery[Any]
    deadline: Deadline
    crashes: CrashWatch

    def pending(self, step: RolloutStep, pods: Sequence[PodState]) -> str:
        """Return what to wait for before `step`, or "" if it may proceed. Read-only.

        Raises BlockedError if a container with the new code has crashed during the update, or KubeError.
        """
        updated = {pod.code for pod in pods if pod.uid and not pod.outdated}
        changes_code = any(pod.outdated and pod.code not in updated for pod in pods)
        if not (updated and changes_code and _disrupts_ready_pod(step, pods)):
            return ""
        return self._unproven(pods)

    def wait(self, members: Collection[Member], operation: Operation) -> bool:
        """Wait until the Pod of one of the `members` passes the check. Return whether that took any time. Read-only.

        Raises as `pending`, DeadlineExceededError, or the errors of `operation`.
        """
        reason = ""
        for attempt, _ in enumerate(Poll("a Pod with the new code", self.deadline, SLOW_POLL_S)):
            if not (reason := self._unproven(read_pod_states(self.discovery, members))):
                return attempt > 0
            operation.check_interrupted()
            operation.progress(reason)
        raise DeadlineExceededError(f"timed out {reason}", remedy=f"Find the cause with `valkeyctl status`. {_REVERT}")

    def _unproven(self, pods: Sequence[PodState]) -> str:
        updated = {pod.uid for pod in pods if not pod.outdated}
        candidates = [pod for pod in self.discovery.pods() if pod["metadata"]["uid"] in updated]
        if (canary := max(candidates, key=_stable_s, default=None)) is None:
            return "waiting for a Pod with the new code"
        name = canary["metadata"]["name"]
        stable_s = _stable_s(canary)
        required_s = _required_s(canary)
        if stable_s >= required_s:
            return ""
        self.crashes.check(pod for pod in pods if not pod.outdated)
        self.deadline.record(name, Milestone.STAYED_READY, int(stable_s))
        return f"waiting for Pod {name} to stay Ready for {required_s} s with the new code"


def migration_waits_for_code(session: ClusterSession, pods: Sequence[PodState]) -> bool:
    """Return whether slots migrate only after the rollout, because it changes the agent or the scripts. Pure.

    Every Pod of an added shard has the new code, which could restart them all. A scale-in fills only old shards.
    """
    changes_code = any(pod.uid and pod.code != session.desired.code_version for pod in pods)
    return changes_code and not session.spec.leaving_shards


def _disrupts_ready_pod(step: RolloutStep, pods: Sequence[PodState]) -> bool:
    """Return whether the step puts a working Pod at risk. Replacing another Pod may be what the canary needs."""
    if isinstance(step, Replace):
        return any(pod.ready for pod in pods if pod.member in step.members)
    return isinstance(step, SwitchPrimaries) and any(pod.ready for pod in pods if pod.outdated)


def _stable_s(pod: Object) -> float:
    """Return the seconds for which the Pod has been Ready without a restart of a core container."""
    ready: Object = next((item for item in pod["status"].get("conditions") or () if item["type"] == "Ready"), {})
    if ready.get("status") != "True":
        return 0.0
    statuses = _core(pod["status"], "initContainerStatuses", "containerStatuses")
    started_at = [status["state"].get("running", {}).get("startedAt") for status in statuses]
    return min(map(age_s, (ready.get("lastTransitionTime"), *started_at)))


def _required_s(pod: Object) -> int:
    """Return the seconds within which a liveness probe that always fails has visibly restarted its container."""
    containers = _core(pod["spec"], "initContainers", "containers")
    probes = [container["livenessProbe"] for container in containers if "livenessProbe" in container]
    return _MARGIN_S + max(map(_time_to_fail_s, probes), default=0)


def _time_to_fail_s(probe: Object) -> int:
    last_start_s = probe.get("initialDelaySeconds", 0) + probe["periodSeconds"] * probe["failureThreshold"]
    return last_start_s + probe["timeoutSeconds"]


def _core(parent: Object, *lists: str) -> list[Object]:
    return [item for name in lists for item in parent.get(name) or () if item["name"] in CORE_CONTAINERS]
