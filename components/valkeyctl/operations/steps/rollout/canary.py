"""The observation of the new Pods during an update: a rollout waits for them, and stops if one fails (ADR 17).

A server with a bad image, module or script can start and synchronize within seconds, and fail only later. By then, a
rollout would have replaced every copy of the data. The kubelet restarts such a server, so its Pod looks healthy
whenever the rollout plans a step. Only the Pod's status shows how long it has run, and its last exit.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

from valkeyctl.dataplane.deadline import Deadline, Milestone
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.model import Member, join_names
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import SLOW_POLL_S, Poll
from valkeyctl.kube.api.objects import Object, age_s
from valkeyctl.kube.pods.discovery import PodDiscovery
from valkeyctl.kube.pods.state import Crash, PodState, pod_state_of, read_pod_states, server_has_run
from valkeyctl.kube.pods.uptime import liveness_timeout_s, ready_s, restarted_containers, running_s
from valkeyctl.kube.pods.workloads import identity_of, is_observed, name_of
from valkeyctl.operations.observe.containers import ContainerChanges
from valkeyctl.operations.observe.pending import PendingWrites
from valkeyctl.operations.plan.canary import (
    disrupts_ready_pod,
    has_one_minor_version,
    last_old_pods,
    may_switch_back,
    promotions_of_new_pods,
)
from valkeyctl.operations.plan.rollout_model import (
    ObservedInstance,
    Replace,
    RolloutStep,
    SwitchPrimaries,
    rollout_pods,
)
from valkeyctl.operations.steps.rollout.failures import (
    crash_error,
    eviction_error,
    outdated_again_error,
    required_uptime_s,
)

#: The resolution of the countdown. Without a terminal, Pulumi prints a line for each change of the progress.
_COUNTDOWN_STEP_S = 10


class _Subject(Enum):
    """What one Pod proves for the whole update."""

    CODE = auto()
    CONTAINERS = auto()


@dataclass(frozen=True)
class _Trial:
    """The seconds for which a Pod has met a `goal`, and must meet it. The goal completes "waiting for".

    `restarted` names the containers whose exits have made the time start over.
    """

    pod: str
    goal: str
    elapsed_s: float
    required_s: int
    restarted: Sequence[str] = ()


@dataclass
class Canary:
    """The new Pods of one update. Methods are read-only, and raise KubeError if a request fails.

    The times come from the Pods' status. So they overlap with other waits, and a resumed rollout does not start over.

    Attributes:
        previous_revision: The template revision of the last successful update, or "" if there was none.
        min_ready_s: The seconds for which changed containers must run before a shard loses its last old Pod.
        has_modules: Whether the servers load modules, whose data an old server may be unable to read.
    """

    discovery: PodDiscovery[Any]
    deadline: Deadline
    previous_revision: str = ""
    min_ready_s: int = 0
    has_modules: bool = False
    _has_begun: bool = False
    _old_uids: frozenset[str] = frozenset()
    _old_pods_created_until: str | None = None
    _earlier_exits: set[tuple[str, str, str]] = field(default_factory=set[tuple[str, str, str]])
    _earlier_evictions: frozenset[str] = frozenset()
    _replaced_uids: dict[Member, str] = field(default_factory=dict[Member, str])
    _awaited: set[_Subject] = field(default_factory=set[_Subject])
    _proven: set[_Subject] = field(default_factory=set[_Subject])

    def begin(self, pods: Sequence[PodState]) -> None:
        """Record the Pods as the update found them. Later calls do nothing.

        The controller must have observed the latest templates, and no Pod may have been resized or replaced yet.
        """
        if self._has_begun:
            return
        self._has_begun = True
        self._earlier_exits = {_exit_id(pod, crash) for pod in pods for crash in pod.crashes}
        self._earlier_evictions = frozenset(pod["metadata"]["uid"] for pod in self.discovery.evicted_pods())
        self._old_uids = frozenset(pod.uid for pod in pods if pod.outdated)
        if any(pod.needs_replacement for pod in pods):
            # If only a volume or an edited image must be replaced, no existing Pod is the result of this rollout.
            with_old_template = [pod for pod in pods if pod.outdated and not pod.changed_images]
            self._old_pods_created_until = max(pod.created_at for pod in with_old_template or pods)

    def record_replaced(self, pod: PodState) -> None:
        """Record that the update has removed this Pod. Its successor must stay up to date."""
        self._replaced_uids[pod.member] = pod.uid

    def check(self, pods: Sequence[PodState]) -> None:
        """Raise BlockedError if, during the update, a new Pod was evicted, was outdated again, or has restarted.

        A Pod that is not Ready after a crash is left to `PodStartDeadline`, which knows why it cannot start.
        """
        self._check_successors(pods)
        self._check_evictions()
        self._check_exits(pod for pod in pods if pod.ready and self._is_new(pod))

    def switch_back(
        self, step: RolloutStep, pods: Sequence[PodState], instance: ObservedInstance
    ) -> RolloutStep | None:
        """Return a switchover to take instead of `step`, if an unfinished rollout has demoted the Pod that must stay.

        The planner replaces replicas first. It would begin with that Pod, before any new one could prove anything.
        """
        if not isinstance(step, Replace) or step.not_running or not self._needs_proof:
            return None
        changes = self._changes(pods)
        by_member = rollout_pods(pods)
        untried = _untried_members(step, changes, instance)
        for old in last_old_pods(step, by_member, untried):
            if may_switch_back(old, by_member, instance, untried) and changes.changes_containers(old):
                return SwitchPrimaries({old.member.shard: old.member.ordinal})
        return None

    def pending(self, step: RolloutStep, pods: Sequence[PodState], instance: ObservedInstance | None = None) -> str:
        """Return what to wait for before `step` stops a server, switches over or ends the rollout, or "".

        Sentinels have no `instance`. They hold no data, so `min_ready_s` does not apply to them.

        Raises BlockedError like `check`, and for any other crash of a new Pod during the update.
        """
        if reason := self._await_restarted(pods):
            return reason
        if _is_code_mixed(pods) and disrupts_ready_pod(step, pods) and (reason := self._await(_Subject.CODE, pods)):
            return reason
        if instance is not None and self._gives_up_old_copy(step, pods, instance):
            return self._await(_Subject.CONTAINERS, pods)
        return ""

    def wait(self, members: Collection[Member], operation: Operation, *, tries_code: bool = False) -> bool:
        """Wait until the update may succeed with the Pods of `members`. Return whether that took any time.

        A wait that has begun continues, even if a drain has taken the last old Pod. With `tries_code`, one Pod must
        prove the code in any case. Raises like `pending`, DeadlineExceededError, or the errors of `operation`.
        """
        if tries_code:
            self._awaited.add(_Subject.CODE)
        reason = ""
        for attempt, _ in enumerate(Poll("the new Pods to keep running", self.deadline, SLOW_POLL_S)):
            pods = read_pod_states(self.discovery, members)
            reason = self._await_restarted(pods)
            for subject in self._awaited:
                reason = reason or self._await(subject, pods)
            if not reason:
                return attempt > 0
            operation.check_interrupted()
            operation.progress(reason)
        revert = " To revert, run `pulumi up` with the previous release." if tries_code else ""
        raise DeadlineExceededError(f"timed out {reason}", remedy=f"Find the cause with `valkeyctl status`.{revert}")

    @property
    def _needs_proof(self) -> bool:
        return self.min_ready_s > 0 and _Subject.CONTAINERS not in self._proven

    def _changes(self, pods: Sequence[PodState]) -> ContainerChanges:
        return ContainerChanges(self.discovery, pods, PendingWrites(), self.previous_revision)

    def _gives_up_old_copy(self, step: RolloutStep, pods: Sequence[PodState], instance: ObservedInstance) -> bool:
        """Return whether a shard's data would depend on untried containers alone after the step.

        The copy that a rollout keeps is normally the former primary, so that a new Pod also serves clients meanwhile.
        If that server could not follow the new primary, the switchover waits instead.
        """
        if not self._needs_proof:
            return False
        changes = self._changes(pods)
        given_up: list[PodState] = []
        if isinstance(step, Replace):
            given_up = last_old_pods(step, rollout_pods(pods), _untried_members(step, changes, instance))
        elif isinstance(step, SwitchPrimaries):
            for old, new in promotions_of_new_pods(step, rollout_pods(pods), instance):
                has_same_format = has_one_minor_version(instance, old.member.shard) and not self.has_modules
                if not (has_same_format and changes.can_follow(old, new)):
                    given_up.append(old)
        return any(map(changes.changes_containers, given_up))

    def _await(self, subject: _Subject, pods: Sequence[PodState]) -> str:
        """Return what to wait for until one up-to-date Pod has proven the `subject`, or ""."""
        if subject in self._proven:
            return ""
        self._awaited.add(subject)
        # A Pod that only awaits another volume has the new code.
        candidates = [pod for pod in pods if not (pod.outdated if subject is _Subject.CODE else pod.needs_replacement)]
        uids = {pod.uid for pod in candidates}
        trials = [self._trial(subject, pod) for pod in self.discovery.pods() if pod["metadata"]["uid"] in uids]
        if (longest := max(trials, key=lambda trial: trial.elapsed_s, default=None)) is None:
            return "waiting for a Pod with the new template; if an earlier rollout is unfinished, revert that one first"
        if reason := self._count_down(longest):
            self._check_exits(candidates)
        else:
            self._proven.add(subject)
        return reason

    def _trial(self, subject: _Subject, pod: Object) -> _Trial:
        name = name_of(pod)
        if subject is _Subject.CODE:
            required_s = liveness_timeout_s(pod)
            goal = f"Pod {name} to stay Ready for {required_s} s with the new code"
            return _Trial(name, goal, ready_s(pod), required_s, restarted_containers(pod))
        # Readiness does not count, because a replica that lags under load loses it without any fault of its template.
        goal = f"the new Pod {name} to run for {self.min_ready_s} s (`rollout.minReadySeconds`)"
        return _Trial(name, goal, running_s(pod), self.min_ready_s, restarted_containers(pod))

    def _await_restarted(self, pods: Sequence[PodState]) -> str:
        """Return what to wait for in the new Pods that crashed before the update, or "".

        A repeated `pulumi up` thus fails again if the template is broken, and continues if it is not.
        """
        self.check(pods)
        new_pods = [pod for pod in pods if self._is_new(pod)]
        self._check_exits(new_pods)
        for trial in _restart_trials(new_pods):
            if reason := self._count_down(trial):
                return reason
        return ""

    def _count_down(self, trial: _Trial) -> str:
        """Return the progress line of a trial, or "" if it has passed. A longer run extends the deadline."""
        remaining_s = trial.required_s - trial.elapsed_s
        if remaining_s <= 0:
            return ""
        self.deadline.record((trial.pod, trial.goal), Milestone.STAYED_READY, int(trial.elapsed_s))
        rounded_s = math.ceil(remaining_s / _COUNTDOWN_STEP_S) * _COUNTDOWN_STEP_S
        line = f"waiting for {trial.goal}: {min(rounded_s, trial.required_s)} s left"
        if trial.restarted:
            return f"{line}, counted from the last restart of its container {join_names(trial.restarted)}"
        return line

    def _check_exits(self, pods: Iterable[PodState]) -> None:
        for pod in pods:
            for crash in pod.crashes:
                if _exit_id(pod, crash) not in self._earlier_exits:
                    raise crash_error(pod, crash)

    def _check_evictions(self) -> None:
        """Raise for an evicted Pod, whose successor has no last exit. A Pod that a full node rejects has never run."""
        for evicted in self.discovery.evicted_pods():
            member = self.discovery.member_of(evicted)
            is_earlier = evicted["metadata"]["uid"] in self._earlier_evictions
            if member is None or is_earlier or not server_has_run(evicted["status"]):
                continue
            pod = pod_state_of(member, evicted, self._workload_of(evicted))
            if self._is_new(pod):
                raise eviction_error(pod, evicted["status"].get("message") or "")

    def _check_successors(self, pods: Sequence[PodState]) -> None:
        """Raise if the successor of a replaced Pod is outdated, because replacing it again might never end."""
        outdated = {
            pod.uid: pod for pod in pods if pod.outdated and self._replaced_uids.get(pod.member, pod.uid) != pod.uid
        }
        for manifest in self.discovery.pods() if outdated else ():
            pod = outdated.get(manifest["metadata"]["uid"])
            workload = self._workload_of(manifest) if pod else None
            # Until the controller has observed a template, even a Pod that it has created from it seems outdated.
            if pod and workload and is_observed(workload) and pod_state_of(pod.member, manifest, workload).outdated:
                raise outdated_again_error(pod, manifest, workload)

    def _workload_of(self, pod: Object) -> Object | None:
        identity = identity_of(pod)
        return next(
            (item for item in self.discovery.workloads() if identity and name_of(item) == identity.workload), None
        )

    def _is_new(self, pod: PodState) -> bool:
        """Return whether this rollout has created the Pod, also in an earlier update that did not finish."""
        # A Pod that was resized in place is up to date, but not new.
        if not pod.exists or pod.outdated or pod.uid in self._old_uids:
            return False
        has_untried_template = self.previous_revision not in ("", pod.revision)
        # The revision covers neither a Pulumi transform nor a volume. The Pods that a revert keeps are the older ones.
        follows_old_pods = self._old_pods_created_until is not None and pod.created_at > self._old_pods_created_until
        return has_untried_template or follows_old_pods


def _untried_members(step: Replace, changes: ContainerChanges, instance: ObservedInstance) -> set[Member]:
    """Return the members that an unfinished rollout has left in the shards of `step`.

    They count as old beside a server that does not respond or has another minor version, because it may lack the data.
    """
    untried: set[Member] = set()
    for member in step.members:
        if member in instance.shards[member.shard].servers and has_one_minor_version(instance, member.shard):
            untried |= changes.left_by_unfinished_rollout(member.shard)
    return untried


def _is_code_mixed(pods: Sequence[PodState]) -> bool:
    """Return whether an up-to-date Pod has another agent or other scripts than an outdated one."""
    updated = {pod.code for pod in pods if pod.uid and not pod.outdated}
    return bool(updated) and any(pod.outdated and pod.code not in updated for pod in pods)


def _restart_trials(pods: Iterable[PodState]) -> Iterator[_Trial]:
    for pod in pods:
        for crash in pod.crashes:
            required_s = required_uptime_s(crash)
            goal = (
                f"container {crash.container} of Pod {pod.pod} to run for {required_s} s, "
                f"because it {crash.description}"
            )
            yield _Trial(pod.pod, goal, age_s(crash.running_since), required_s)


def _exit_id(pod: PodState, crash: Crash) -> tuple[str, str, str]:
    return pod.uid, crash.container, crash.finished_at
