"""The reconcile loop of all topologies: observe, plan, apply, and repeat.

A topology supplies its observer, planner and executor as a `Reconciler`. The cluster also overrides its hooks,
because its slot migrations keep running in the background between passes.
"""

import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Plan, Steps
from valkeyctl.dataplane.reconcile.progress import ProgressEmitter
from valkeyctl.dataplane.reconcile.steps import BaseStep, CompletedStep

READY = "Ready: Valkey is in the desired state"
MIN_POLL_S = 0.02
MAX_POLL_S = 0.25
POLL_BACKOFF = 1.3
"""The backoff factor between passes while the plan is unchanged, because each observation loads every server."""
SETTLE_S = 2.0
"""How long a plan must stay blocked before the loop fails. Elections and restarts cause transient states."""
MAX_ATTEMPTS = 5
"""How often a server may reject the same step before the loop stops retrying it."""
RETRY_BACKOFF_S = 0.25
"""The delay before a rejected step is retried, multiplied by its number of failures."""
MIN_RUN_S = 1.0
"""The minimum time that a reconcile gets, even if the shared `Deadline` has already passed."""
_MAX_LISTED = 10


class Reconciler[ViewT, StepT: BaseStep](Protocol):
    """The topology-specific part of a reconcile, which holds the spec, discovery and connections.

    The methods after `summarize` are hooks for steps that keep running after they were applied. Their defaults suit
    synchronous steps.
    """

    @property
    def name(self) -> str:
        """Return the instance name, for messages."""
        ...

    def observe(self) -> ViewT:
        """Observe all members within a bounded time. Unreachable members are part of the result, not errors."""
        ...

    def plan(self, view: ViewT) -> Plan[StepT]:
        """Return the next plan, which is `Done` in the desired state. Pure."""
        ...

    def apply(self, steps: Sequence[StepT], /) -> Mapping[StepT, errors.ValkeyctlError]:
        """Apply the steps and return the failed ones with their errors. Repeating an applied step is not an error.

        A step that failed with `errors.UnreachableError` may still have taken effect; the next observation shows that.
        """
        ...

    def summarize(self, view: ViewT) -> str:
        """Return a short summary of the observed state, for display."""
        ...

    def background_failures(self, _view: ViewT, /) -> Iterable[tuple[StepT, errors.ValkeyctlError]]:
        """Return the steps that were accepted earlier and have failed since the previous observation."""
        return ()

    def after_plan(self, _plan: Plan[StepT], _view: ViewT, /) -> str:
        """Track the background work before a plan is applied. Return a message if it has just finished, or ""."""
        return ""

    def records(self, applied: Sequence[StepT], _view: ViewT, /) -> tuple[CompletedStep, ...]:
        """Return the records that report the steps applied in one pass."""
        return tuple(step.completed() for step in applied)

    def status(self, _view: ViewT, /) -> str:
        """Return a progress line to show instead of the summary of the plan, or ""."""
        return ""


def run[ViewT, StepT: BaseStep](
    work: Reconciler[ViewT, StepT],
    *,
    deadline_s: float,
    operation: Operation = SILENT,
    deadline: Deadline | None = None,
) -> ViewT:
    """Reconcile until the plan is `Done` and return the final observation.

    Idempotent and resumable: if the process is killed at any point, the next run finishes the work. Writes nothing in
    the desired state. Errors from `operation` and from observing propagate.

    Args:
        deadline_s: The maximum duration in seconds.
        operation: Receives each change, and may interrupt before each observation and before steps are applied.
        deadline: An additional, shared deadline, which may be extended while the loop runs.

    Raises:
        errors.BlockedError: The plan stayed blocked for `SETTLE_S` seconds, or all steps exhausted their retries.
        errors.DeadlineExceededError: Either deadline has passed.
    """
    return _Loop(work, operation, deadline_s, deadline).run()


class _Attempts[StepT: BaseStep]:
    """The history of the steps of one reconcile, which determines when each is applied or retried."""

    def __init__(self) -> None:
        self._planned_since: dict[StepT, float] = {}
        self._applied_at: dict[StepT, float] = {}
        self._failures: dict[StepT, int] = {}
        #: The last error of each step that was rejected `MAX_ATTEMPTS` times.
        self.exhausted: dict[StepT, errors.ValkeyctlError] = {}

    def schedule(self, planned: Sequence[StepT]) -> list[StepT]:
        """Record the steps of a plan. Return those that earlier plans have confirmed and that are due."""
        now = time.monotonic()
        self._planned_since = {step: self._planned_since.get(step, now) for step in planned}
        due: list[StepT] = []
        for step in planned:
            backoff_s = max(step.retry_after_s, RETRY_BACKOFF_S * self._failures.get(step, 0))
            if now - self._planned_since[step] < step.confirm_after_s:
                continue
            if step not in self.exhausted and now - self._applied_at.get(step, float("-inf")) >= backoff_s:
                due.append(step)
        return due

    def record_applied(self, steps: Iterable[StepT]) -> None:
        """Start the delay before the steps may be repeated. Call it afterward, so that a slow step gets all of it."""
        self._applied_at.update(dict.fromkeys(steps, time.monotonic()))

    def record_failure(self, step: StepT, error: errors.ValkeyctlError) -> None:
        """Count a rejection toward `MAX_ATTEMPTS`. Connection errors do not count; the next observation shows them."""
        if isinstance(error, errors.UnreachableError):
            return
        self._failures[step] = self._failures.get(step, 0) + 1
        if self._failures[step] >= MAX_ATTEMPTS:
            self.exhausted[step] = error


@dataclass
class _Loop[ViewT, StepT: BaseStep]:
    work: Reconciler[ViewT, StepT]
    operation: Operation
    timeout_s: float
    shared_deadline: Deadline | None

    def __post_init__(self) -> None:
        self._started_at = time.monotonic()
        self._emitter = ProgressEmitter(self.operation)
        self._attempts = _Attempts[StepT]()
        self._blocked_since: float | None = None

    @property
    def _deadline(self) -> float:
        """Return the earlier of the loop's own deadline and the shared one."""
        own = self._started_at + self.timeout_s
        if self.shared_deadline is None:
            return own
        return min(own, max(self.shared_deadline.at, self._started_at + MIN_RUN_S))

    def run(self) -> ViewT:
        previous_plan: Plan[StepT] | None = None
        poll_s = MIN_POLL_S
        while True:
            self.operation.check_interrupted()
            view = self.work.observe()
            self._report_failures(self.work.background_failures(view))
            plan = self.work.plan(view)
            if message := self.work.after_plan(plan, view):
                self._emitter.emit(message)
            if isinstance(plan, Done):
                self._emitter.emit(READY, ready=True)
                return view
            if isinstance(plan, Blocked):
                self._wait_blocked(plan, view)
            else:
                self._blocked_since = None
                self._apply(plan, view)
                self._check_retries_exhausted(plan, view)
            self._check_deadline(plan, view)
            poll_s = MIN_POLL_S if plan != previous_plan else min(MAX_POLL_S, poll_s * POLL_BACKOFF)
            time.sleep(max(0.0, min(poll_s, self._deadline - time.monotonic())))
            previous_plan = plan

    def _apply(self, plan: Steps[StepT], view: ViewT) -> None:
        due = self._attempts.schedule(plan.actions)
        failed: Mapping[StepT, errors.ValkeyctlError] = {}
        if due:
            self.operation.check_interrupted()
            failed = self.work.apply(due)
            self._attempts.record_applied(due)
        records = self.work.records([step for step in due if step not in failed], view)
        self._emitter.emit(self.work.status(view) or self._summary(plan, view), new=records)
        self._report_failures(failed.items())

    def _report_failures(self, failed: Iterable[tuple[StepT, errors.ValkeyctlError]]) -> None:
        for step, error in failed:
            self._emitter.emit(f"{step.describe()}: {error}")
            self._attempts.record_failure(step, error)

    def _check_retries_exhausted(self, plan: Steps[StepT], view: ViewT) -> None:
        """Raise `errors.BlockedError` if nothing is left but steps that have exhausted their retries."""
        exhausted = self._attempts.exhausted
        if plan.waits or not plan.actions or any(step not in exhausted for step in plan.actions):
            return
        step = plan.actions[0]
        error = exhausted[step]
        raise errors.BlockedError(
            f"{step.describe()} failed {MAX_ATTEMPTS} times",
            where=error.where,
            cause=error.problem,
            remedy=error.remedy,
            view=view,
        ) from error

    def _wait_blocked(self, plan: Blocked, view: ViewT) -> None:
        now = time.monotonic()
        self._blocked_since = self._blocked_since or now
        self._emitter.emit(f"Blocked: {plan.reason}")
        if now - self._blocked_since >= max(SETTLE_S, plan.grace_s):
            raise errors.BlockedError(plan.reason, remedy=plan.remedy, view=view)

    def _check_deadline(self, plan: Steps[StepT] | Blocked, view: ViewT) -> None:
        if time.monotonic() < self._deadline:
            return
        remaining = plan if isinstance(plan, Steps) else Steps[StepT]((), blocked=plan)
        details = [wait.describe() for wait in remaining.waits]
        details += [f"{step.describe()} failed: {error.problem}" for step, error in self._attempts.exhausted.items()]
        blocked = remaining.blocked
        parts = ["; ".join((details or remaining.describe())[:_MAX_LISTED]), blocked.reason if blocked else ""]
        pending = ". ".join(part for part in parts if part)
        shared = self.shared_deadline
        raise errors.DeadlineExceededError(
            shared.timeout_message if shared and shared.has_passed else "timed out before reaching the desired state",
            where=self.work.name,
            cause=pending,
            remedy=blocked.remedy if blocked else "",
            pending=pending,
            wait_reasons=frozenset(wait.reason for wait in remaining.waits[:_MAX_LISTED]),
            view=view,
        )

    def _summary(self, plan: Steps[StepT], view: ViewT) -> str:
        summary = self.work.summarize(view)
        if plan.actions:
            return summary
        first = plan.waits[0].describe() if plan.waits else ""
        others = len({wait.member for wait in plan.waits}) - 1
        more = f" (and {pluralize(others, 'more Pod')})" if others > 0 else ""
        return f"{summary}; {first}{more}"
