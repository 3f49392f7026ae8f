"""The removal of Pods. Each plan makes one attempt, and then the rollout plans again."""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.wait import FAST_POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import path_of, terminating
from valkeyctl.kube.pods.eviction import delete_pod, evict
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.pods.workloads import set_paused
from valkeyctl.operations.plan.rollout_model import Replace

EVICTION_TIMEOUT_S = 120.0
"""Seconds for which a PodDisruptionBudget may refuse an eviction while all members are healthy."""
EVICTION_RETRY_S = 0.1
"""Minimum seconds between attempts to evict the same Pod."""
REPORT_REFUSAL_AFTER_S = 3.0
"""Seconds before a refused eviction is reported. Short refusals are normal, because readiness lags replica sync."""
CONTROLLER_TIMEOUT_S = 30.0
"""Seconds to wait for the controller of a workload to act on its latest generation."""
_REFUSAL_RESET_S = 5.0
"""Seconds between two refusals after which the timer restarts: other work ran in between, and may have caused them."""


@dataclass
class Evictor:
    """The remover of Pods, which times and reports refused evictions. `where` names the instance or Sentinel set."""

    api: Api
    namespace: str
    where: str
    operation: Operation
    deadline: Deadline
    _first_and_last_refusal: dict[str, tuple[float, float]] = field(default_factory=dict[str, tuple[float, float]])
    _force_deleted_uids: set[str] = field(default_factory=set[str])

    def is_backing_off(self, pod: PodState) -> bool:
        """Return whether this Pod's eviction was refused too recently to retry."""
        times = self._first_and_last_refusal.get(pod.uid)
        return times is not None and time.monotonic() - times[1] < EVICTION_RETRY_S

    def remove(self, pod: PodState, step: Replace, may_bypass: Callable[[str], bool]) -> bool:
        """Evict one Pod of `step`, or delete it if it runs no server. Return whether it was removed.

        A paused Deployment would recreate an evicted Pod from the old template. It is resumed instead, after a dry run
        of the eviction has consulted the PodDisruptionBudgets.

        `may_bypass` receives the API server's reason for a refusal, and returns whether to delete the Pod anyway.
        Raises KubeError, or BlockedError after `EVICTION_TIMEOUT_S` seconds of refusals or at the deadline.
        """
        if not step.not_running:
            reason = evict(self.api, self.namespace, pod.pod, uid=pod.uid, dry_run=bool(pod.held_by))
            if reason and not may_bypass(reason):
                self._record_refusal(pod, reason)
                return False
            if not reason and not pod.held_by:
                return True
        if pod.held_by:
            self._resume_deployment(pod)
        else:
            delete_pod(self.api, self.namespace, pod.pod, uid=pod.uid)
        return True

    def force_delete(self, pods: Iterable[PodState]) -> list[CompletedStep]:
        """Force-delete each stranded Pod once, although a finalizer may keep it. Return the steps. Raises KubeError."""
        steps: list[CompletedStep] = []
        for pod in pods:
            if pod.uid in self._force_deleted_uids:
                continue
            self.operation.check_interrupted()
            delete_pod(self.api, pod.namespace, pod.pod, uid=pod.uid, force=True)
            self._force_deleted_uids.add(pod.uid)
            steps.append(CompletedStep(f"force-deleted Pod {pod.pod}: {pod.message}", frozenset({pod.member.shard})))
        return steps

    def _resume_deployment(self, pod: PodState) -> None:
        """Resume the Pod's Deployment, and wait until the Pod is terminating, as it would be after an eviction."""
        set_paused(self.api, self.namespace, pod.held_by, paused=False)
        for _ in Poll(f"Pod {pod.pod} to terminate", CONTROLLER_TIMEOUT_S, FAST_POLL_S):
            current = self.api.find(path_of("v1", "pods", self.namespace, pod.pod))
            if current is None or terminating(current):
                return
        # Otherwise the controller would replace the Pod later, when that may no longer be safe.
        set_paused(self.api, self.namespace, pod.held_by, paused=True)
        raise BlockedError(
            f"Deployment {pod.held_by} did not replace Pod {pod.pod} within {CONTROLLER_TIMEOUT_S:.0f} s",
            where=self.where,
            remedy=f"Find the cause with `kubectl -n {self.namespace} describe deployment {pod.held_by}`, and "
            "run `pulumi up` again.",
        )

    def _record_refusal(self, pod: PodState, reason: str) -> None:
        now = time.monotonic()
        first, last = self._first_and_last_refusal.get(pod.uid, (now, now))
        if now - last >= _REFUSAL_RESET_S:
            first = now
        self._first_and_last_refusal[pod.uid] = first, now
        until = min(first + EVICTION_TIMEOUT_S, self.deadline.at)
        if now >= until:
            raise BlockedError(
                f"eviction of Pod {pod.pod} was refused for {max(0.0, until - first):.0f} s",
                where=self.where,
                cause=reason,
                remedy="Fix the Pods that are not Ready, or relax the PodDisruptionBudget if all are "
                f"(`kubectl -n {self.namespace} get pods,pdb`). Then run `pulumi up` again.",
            )
        if now - first >= REPORT_REFUSAL_AFTER_S:
            self.operation.progress(f"waiting to evict Pod {pod.pod}: {reason}")


def describe_replacement(pod: PodState, step: Replace) -> str:
    """Return the log line for a Pod that `step` has removed."""
    if not step.not_running:
        return f"{pod.member}: replaced Pod"
    # A Pod keeps the phase Running while its container is down.
    reason = pod.reason or ("its container was down" if pod.phase == "Running" else pod.phase)
    return f"{pod.member}: replaced Pod that was not running ({reason})"
