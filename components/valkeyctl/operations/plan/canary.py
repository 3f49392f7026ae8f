"""The rules for the new Pods of an update: when they stop it, hold it up, or have proven themselves (ADR 17). Pure.

A server with a bad image, module or script can start and synchronize within seconds, and fail only later. By then, a
rollout would have replaced every copy of the data. So a new Pod is a canary until it has run for a while. A rollout for
a label, a toleration, a size or `restart` starts proven containers and has none, like a revert or a repair.

The times come from the Pods' status. So they overlap with other waits, and a resumed rollout does not start over.
"""

import math
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.deadline import Milestone
from valkeyctl.dataplane.model import join_names
from valkeyctl.kube.pods.proven import ProvenRecord
from valkeyctl.kube.pods.state import PodState
from valkeyctl.operations.plan.canary_failures import refuse_crash, refuse_eviction, refuse_overwrite, required_uptime_s
from valkeyctl.operations.plan.canary_model import CanaryHistory, Eviction, ObservedCanaries, Overwrite
from valkeyctl.operations.plan.rollout_model import Finished, Hold, NewCode, NewContainers, NewVolumes, Refuse, Subject
from valkeyctl.operations.plan.waits import Waits

RESPONSIVE_S = 15
"""Seconds for which a canary's server must respond again after it has stopped responding."""
#: The resolution of a countdown. Without a terminal, Pulumi prints a line for each change of the progress.
_COUNTDOWN_STEP_S = 10
_NO_NEW_POD = "waiting for a Pod with the new template; if an earlier rollout is unfinished, revert that one first"
_SUBJECT_ORDER = (NewContainers, NewCode, NewVolumes)


@dataclass(frozen=True)
class CanaryState:
    """The new Pods at the monotonic time `now_s`. A preview has no `history`, `overwrites` or `evictions`.

    Attributes:
        min_ready_s: The seconds for which changed containers must run before a shard loses its last old Pod.
        has_modules: Whether the servers load modules, whose data an old server may be unable to read.
        overwrites: The Pods that the update has created, and that are outdated again.
    """

    observed: ObservedCanaries
    min_ready_s: int
    has_modules: bool = False
    history: CanaryHistory = field(default_factory=CanaryHistory)
    now_s: float = 0.0
    overwrites: Sequence[Overwrite] = ()
    evictions: Sequence[Eviction] = ()

    def failure(self) -> Refuse | None:
        """Return the refusal if, during the update, a new Pod was outdated again, was evicted, or has restarted.

        Replacing a Pod that is outdated again might never end. A Pod that is not Ready after a crash is left to
        `PodStartDeadline`, which knows why it cannot start.
        """
        if self.overwrites:
            return refuse_overwrite(self.overwrites[0])
        for eviction in self.evictions:
            is_earlier = eviction.pod.uid in self.history.baseline.evicted_uids
            if not is_earlier and self._is_new(eviction.pod, is_unrecorded=eviction.is_unrecorded):
                return refuse_eviction(eviction)
        return self._refuse_crashes(pod for pod in self._new_pods() if pod.ready)

    def waits(self) -> Waits:
        """Return the waits for the new Pods."""
        subjects = self.observed.subjects if self.min_ready_s else {}
        holds = {subject: self.countdown(subject) for subject in set(subjects.values())}
        return Waits(
            failure=self.failure(),
            crash=self._after_crash(),
            code=self.countdown(NewCode()) if self._is_code_mixed() else None,
            silent=next(filter(None, map(self._await_responses, self.observed.pods)), None),
            countdowns={member: hold for member, subject in subjects.items() if (hold := holds[subject])},
            cannot_follow=frozenset(subjects) if self.has_modules else self.observed.cannot_follow,
        )

    def plan_completion(self) -> Finished | Hold | Refuse:
        """Return Finished if the update may succeed with these Pods. While new code is awaited, any crash counts."""
        awaited = sorted(self.history.awaited_at, key=lambda subject: _SUBJECT_ORDER.index(type(subject)))
        step = self.failure() or self._after_crash() or next(filter(None, map(self.countdown, awaited)), Finished())
        if isinstance(step, Hold) and step.subject == NewCode():
            return self._refuse_crashes(self.observed.pods) or step
        return step

    def countdown(self, subject: Subject) -> Hold | None:
        """Return the wait until one canary has proven the `subject`, or None if one has."""
        if subject in self.history.passed:
            return None
        holds = [self._countdown_of(pod, subject) for pod in self._canaries(subject)]
        if None in holds:
            hold = self._repeated_countdown(subject)
        else:
            hold = max(filter(None, holds), key=_elapsed_s, default=Hold(_NO_NEW_POD))
        return replace(hold, subject=subject) if hold else None

    def newly_passed(self) -> frozenset[Subject]:
        """Return the subjects that a canary has proven, and that the history lacks. None passes after a crash."""
        if self._after_crash():
            return frozenset()
        subjects = {*self.observed.subjects.values(), *self.history.awaited_at}
        if self._is_code_mixed():
            subjects.add(NewCode())
        return frozenset(subject for subject in subjects - self.history.passed if self.countdown(subject) is None)

    def updated_records(self, passed: Collection[Subject]) -> dict[str, ProvenRecord]:
        """Return the record of each workload whose outdated Pods are due to get containers that crashed or `passed`."""
        unproven = self.observed.unproven
        crashed = {unproven.templates.get(pod.workload) for pod in self._new_pods() if self._refuse_crashes([pod])}
        records: dict[str, ProvenRecord] = {}
        for name in self.observed.outdated_workloads & unproven.templates.keys():
            digest = unproven.templates[name]
            if digest in crashed:
                records[name] = replace(unproven.records[name], crashed=digest)
            elif NewContainers(digest) in passed:
                records[name] = replace(unproven.records[name], passed=digest, crashed="")
        return records

    def _canaries(self, subject: Subject) -> list[PodState]:
        pods = [pod for pod in self.observed.pods if pod.uid in self.observed.uptimes]
        match subject:
            case NewCode():  # A Pod that only awaits another volume has the new code.
                return [pod for pod in pods if not pod.outdated]
            case NewVolumes():
                return [pod for pod in pods if not pod.needs_replacement]
            case NewContainers():
                unproven = (pod for pod in pods if pod.unproven and not pod.needs_replacement)
                return [pod for pod in unproven if self.observed.subjects.get(pod.member) == subject]

    def _countdown_of(self, pod: PodState, subject: Subject) -> Hold | None:
        uptime = self.observed.uptimes[pod.uid]
        if subject == NewCode():
            goal = f"Pod {pod.pod} to stay Ready for {uptime.liveness_timeout_s} s with the new code"
            return count_down(goal, uptime.ready_s, uptime.liveness_timeout_s, uptime.restarted_containers)
        # Readiness does not count, because a replica that lags under load loses it without any fault of its template.
        goal = f"the new Pod {pod.pod} to run for {self.min_ready_s} s (`rollout.minReadySeconds`)"
        return count_down(goal, uptime.running_s, self.min_ready_s, uptime.restarted_containers)

    def _repeated_countdown(self, subject: Subject) -> Hold | None:
        """Return the wait for containers whose crash has failed an update, and that may since have run as replicas.

        For them, only the time counts for which this update has kept the last old Pod.
        """
        records = (self.observed.unproven.records.get(name) for name in self.observed.outdated_workloads)
        if subject not in {NewContainers(record.crashed) for record in records if record}:
            return None
        required_s = self.min_ready_s
        goal = f"the new containers to run for another {required_s} s (`rollout.minReadySeconds`) after their crash"
        return count_down(goal, self.now_s - self.history.awaited_at.get(subject, self.now_s), required_s)

    def _after_crash(self) -> Hold | Refuse | None:
        """Return the refusal for a crash during the update, or the wait for a new Pod that crashed before it.

        A repeated `pulumi up` thus fails again if the template is broken, and continues if it is not.
        """
        new_pods = self._new_pods()
        if refusal := self._refuse_crashes(new_pods):
            return refusal
        for pod in new_pods:
            for crash in pod.crashes:
                required_s = required_uptime_s(crash)
                goal = (
                    f"container {crash.container} of Pod {pod.pod} to run for {required_s} s, "
                    f"because it {crash.description}"
                )
                if hold := count_down(goal, self.observed.recovered_s[crash], required_s):
                    return hold
        return None

    def _refuse_crashes(self, pods: Iterable[PodState]) -> Refuse | None:
        for pod in pods:
            for crash in pod.crashes:
                if not self.history.baseline.has_crash(pod, crash):
                    return refuse_crash(pod, crash)
        return None

    def _await_responses(self, pod: PodState) -> Hold | None:
        if not pod.unproven or pod.needs_replacement:
            return None
        if not pod.ready:
            return Hold(f"waiting for the new Pod {pod.pod} to be Ready")
        if (silent_at := self.history.silent_at.get(pod.uid)) is None:
            return None
        goal = f"the new Pod {pod.pod} to respond for {RESPONSIVE_S} s, because it had stopped responding"
        return count_down(goal, self.now_s - silent_at, RESPONSIVE_S)

    def _new_pods(self) -> list[PodState]:
        unrecorded = self.observed.unproven.new_pods
        return [pod for pod in self.observed.pods if self._is_new(pod, is_unrecorded=pod.pod in unrecorded)]

    def _is_new(self, pod: PodState, *, is_unrecorded: bool) -> bool:
        """Return whether this rollout has created the Pod, also in an earlier update that did not finish."""
        if not pod.exists or pod.outdated or pod.uid in self.history.baseline.outdated_uids:
            return False
        return is_unrecorded or self.history.is_successor(pod)

    def _is_code_mixed(self) -> bool:
        """Return whether an up-to-date Pod has another agent or other scripts than an outdated one."""
        updated = {pod.code for pod in self.observed.pods if pod.uid and not pod.outdated}
        return bool(updated) and any(pod.outdated and pod.code not in updated for pod in self.observed.pods)


def count_down(goal: str, elapsed_s: float, required_s: int, restarted: Sequence[str] = ()) -> Hold | None:
    """Return the wait for a `goal`, which completes "waiting for", or None if it has passed.

    `restarted` names the containers whose exits have made the time start over. Only a longer run counts as progress.
    """
    remaining_s = required_s - elapsed_s
    if remaining_s <= 0:
        return None
    rounded_s = math.ceil(remaining_s / _COUNTDOWN_STEP_S) * _COUNTDOWN_STEP_S
    line = f"waiting for {goal}: {min(rounded_s, required_s)} s left"
    if restarted:
        line += f", counted from the last restart of its container {join_names(restarted)}"
    return Hold(line, progress=(goal, Milestone.STAYED_READY, int(elapsed_s)))


def _elapsed_s(hold: Hold) -> int:
    return hold.progress[-1] if hold.progress else 0
