"""The history of the new Pods during an update, and the upkeep of the record of what is proven (ADR 17)."""

import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import FAST_POLL_S, SLOW_POLL_S, Poll
from valkeyctl.kube.pods.discovery import PodDiscovery
from valkeyctl.kube.pods.proven import (
    ProvenRecord,
    completed_record,
    pods_by_workload,
    stored_record,
    write_record,
)
from valkeyctl.kube.pods.state import PodState, read_pod_states
from valkeyctl.kube.pods.workloads import is_observed, name_of
from valkeyctl.operations.observe.canaries import observe_canaries, read_evictions, read_overwrites
from valkeyctl.operations.plan.canary import CanaryState
from valkeyctl.operations.plan.canary_model import Baseline, CanaryHistory, ObservedCanaries
from valkeyctl.operations.plan.rollout_model import Finished, Hold, NewCode, Refuse


@dataclass
class Canary:
    """The new Pods of one update, for which `CanaryState` has the rules. Methods raise KubeError."""

    discovery: PodDiscovery[Any]
    deadline: Deadline
    min_ready_s: int = 0
    has_modules: bool = False
    _history: CanaryHistory = field(default_factory=CanaryHistory)

    def begin(self, pods: Sequence[PodState]) -> None:
        """Note the Pods as the update found them, and reset their workloads' records. Later calls do nothing.

        The controller must have observed the latest templates, and no Pod may have been resized or replaced yet.
        """
        if self._history.baseline.pods:
            return
        evicted_uids = {pod["metadata"]["uid"] for pod in self.discovery.evicted_pods()}
        self._history.baseline = Baseline(tuple(pods), evicted_uids)
        if outdated := {pod.workload for pod in pods if pod.outdated}:
            records = observe_canaries(self.discovery, pods).unproven.records
            started = {name: record for name, record in records.items() if name in outdated}
            self._store({name: replace(old, min_ready_s=self.min_ready_s, passed="") for name, old in started.items()})

    def state(self, observed: ObservedCanaries) -> CanaryState:
        """Return the input of the rules, with the Pods that were outdated again or evicted. Read-only."""
        successors = [pod for pod in observed.pods if pod.outdated and self._history.is_successor(pod)]
        overwrites = list(read_overwrites(self.discovery, successors))
        evictions = list(read_evictions(self.discovery))
        now_s = time.monotonic()
        return CanaryState(observed, self.min_ready_s, self.has_modules, self._history, now_s, overwrites, evictions)

    def record_replaced(self, pod: PodState) -> None:
        """Note that the update has removed this Pod. Its successor must stay up to date."""
        self._history.replaced[pod.member] = pod.uid

    def record_responses(self, pods: Iterable[PodState], responding: Collection[Member]) -> None:
        """Note which servers have responded to the latest query. One need not respond before its Pod is first Ready."""
        silent_at = self._history.silent_at
        for pod in pods:
            if pod.member not in responding and pod.uid in silent_at:
                silent_at[pod.uid] = time.monotonic()
            elif pod.ready:
                silent_at.setdefault(pod.uid, None)

    def record_hold(self, hold: Hold) -> None:
        """Note that the update waits. That extends the deadline, and `wait` completes a countdown that has begun."""
        hold.extend(self.deadline)
        if hold.subject:
            self._history.awaited_at.setdefault(hold.subject, time.monotonic())

    def record_results(self, observed: ObservedCanaries) -> None:
        """Note the subjects that have passed. Store which containers have passed or crashed, for the drains."""
        state = self.state(observed)
        passed = state.newly_passed()
        self._history.passed |= passed
        self._store(state.updated_records(passed))

    def record_completed(self, members: Collection[Member]) -> None:
        """Store that the templates of these members are proven. Call it once none of their Pods is outdated."""
        names = {pod.workload for pod in read_pod_states(self.discovery, members)}
        workloads = [workload for workload in self.discovery.workloads() if name_of(workload) in names]
        owned = pods_by_workload(workloads, self.discovery.pods())
        records = {name_of(item): completed_record(item, owned[name_of(item)]) for item in workloads}
        # The agents need the time if a drain comes between the next template and the update that rolls it out.
        self._store({name: replace(record, min_ready_s=self.min_ready_s) for name, record in records.items()})

    def wait(self, members: Collection[Member], operation: Operation, *, proves_code: bool = False) -> bool:
        """Wait until the update may succeed with the Pods of `members`. Return whether that took any time.

        With `proves_code`, one Pod must prove the code in any case. Raises BlockedError, DeadlineExceededError, or the
        errors of `operation`.
        """
        if proves_code:
            self._history.awaited_at.setdefault(NewCode(), time.monotonic())
        reason = ""
        for _ in Poll("the new Pods to keep running", self.deadline, SLOW_POLL_S):
            observed = observe_canaries(self.discovery, read_pod_states(self.discovery, members))
            self.record_results(observed)
            step = self.state(observed).plan_completion()
            if isinstance(step, Finished):
                return bool(reason)
            if isinstance(step, Refuse):
                raise step.as_error()
            self.record_hold(step)
            reason = step.reason
            operation.check_interrupted()
            operation.progress(reason)
        revert = " To revert, run `pulumi up` with the previous release." if proves_code else ""
        raise DeadlineExceededError(f"timed out {reason}", remedy=f"Find the cause with `valkeyctl status`.{revert}")

    def _store(self, records: Mapping[str, ProvenRecord]) -> None:
        """Write the records that differ, by workload.

        An annotation increments the generation of a Deployment, and `lacks_template` needs it to be observed.
        """
        workloads = [item for item in self.discovery.workloads() if name_of(item) in records] if records else []
        changed = [item for item in workloads if stored_record(item) != records[name_of(item)]]
        for workload in changed:
            write_record(self.discovery.api, self.discovery.namespace, workload, records[name_of(workload)])
        for _ in Poll("the controller to observe the record", self.deadline, FAST_POLL_S) if changed else ():
            if all(map(is_observed, self.discovery.workloads())):
                return
