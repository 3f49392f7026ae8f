"""The generic reconcile loop: observe, plan, apply, and repeat.

A topology supplies its own behavior as a `Work`. The cluster topology has a separate loop in `cluster.reconcile`,
because its slot migrations run asynchronously across passes.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Generic, Protocol, TypeVar

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.model import so_many
from valkeyctl.dataplane.plan import Blocked, Done, Plan, Round, StepT
from valkeyctl.dataplane.progress import Progress, ProgressEmitter

READY = "Ready: Valkey is in the declared state"
FASTEST_S = 0.02
SLOWEST_S = 0.25
SLOWER = 1.3
"""The backoff factor between passes while the plan is unchanged, because each observation loads every server."""
SETTLE_S = 2.0
"""How long a plan must stay blocked before the loop fails. Elections and restarts cause transient states."""
TRIES = 5
"""How often a server may reject the same step before the loop stops retrying it."""

ViewT = TypeVar("ViewT")


@dataclass
class Pace:
    """The polling interval of a loop: short after a change, with exponential backoff while nothing changes."""

    pause_s: float = FASTEST_S

    def pause(self, deadline: float, *, changed: bool) -> None:
        """Sleep until the next pass is due, but not beyond the monotonic time `deadline`."""
        self.pause_s = FASTEST_S if changed else min(SLOWEST_S, self.pause_s * SLOWER)
        time.sleep(max(0.0, min(self.pause_s, deadline - time.monotonic())))


class Work(Protocol[ViewT, StepT]):
    """The topology-specific part of a reconcile, which holds the spec, discovery and connections."""

    @property
    def name(self) -> str:
        """Return the instance name, for messages."""
        ...

    def look(self) -> ViewT:
        """Observe all members within a bounded time. Unreachable members are part of the result, not errors."""
        ...

    def decide(self, view: ViewT) -> Plan[StepT]:
        """Return the next plan, which is `Done` in the desired state. Pure."""
        ...

    def carry_out(self, todo: Sequence[StepT]) -> Mapping[StepT, errors.ValkeyctlError]:
        """Apply the steps and return the failed ones with their errors. Repeating an applied step is not an error.

        A step that failed with `errors.Unreachable` may still have taken effect; the next observation shows that.
        """
        ...

    def summarize(self, view: ViewT) -> str:
        """Return a short summary of the observed state, for display."""
        ...


def run(
    work: Work[ViewT, StepT],
    *,
    deadline_s: float,
    progress: Callable[[Progress], None],
    may_go_on: Callable[[], None],
    settle_s: float = SETTLE_S,
) -> ViewT:
    """Reconcile until the plan is `Done` and return the final observation.

    Idempotent and resumable: if the process is killed at any point, the next run finishes the work. Writes nothing in
    the desired state. `progress` is called on each change. `may_go_on` is called before each observation and before
    applying steps, and stops the loop by raising. Errors from it and from `work.look` propagate.

    Raises:
        errors.Blocked: The plan stayed blocked for `settle_s` seconds, or all remaining steps exhausted their retries.
        errors.DeadlineExceeded: `deadline_s` seconds have passed.
    """
    return _Run(work, may_go_on, ProgressEmitter(progress), time.monotonic() + deadline_s, settle_s).until_done()


@dataclass
class _Run(Generic[ViewT, StepT]):
    work: Work[ViewT, StepT]
    may_go_on: Callable[[], None]
    teller: ProgressEmitter
    deadline: float
    settle_s: float
    taken_at: dict[StepT, float] = field(default_factory=dict[StepT, float])
    called_for_since: dict[StepT, float] = field(default_factory=dict[StepT, float])
    failures: dict[StepT, int] = field(default_factory=dict[StepT, int])
    hopeless: dict[StepT, errors.ValkeyctlError] = field(default_factory=dict[StepT, errors.ValkeyctlError])
    blocked_since: float | None = None
    pace: Pace = field(default_factory=Pace)

    def until_done(self) -> ViewT:
        previous_plan: Plan[StepT] | None = None
        while True:
            self.may_go_on()
            view = self.work.look()
            current_plan = self.work.decide(view)
            if isinstance(current_plan, Done):
                self.teller.say(READY, (), ready=True)
                return view
            if isinstance(current_plan, Blocked):
                self._wait_blocked(current_plan, view)
            else:
                self.blocked_since = None
                self._apply(current_plan, view)
            self._check_deadline(current_plan, view)
            self.pace.pause(self.deadline, changed=current_plan != previous_plan)
            previous_plan = current_plan

    def _apply(self, what: Round[StepT], view: ViewT) -> None:
        now = time.monotonic()
        self.called_for_since = {step: self.called_for_since.get(step, now) for step in what.actions}
        due = [step for step in what.actions if self._is_due(step, now)]
        # Announce steps that are still waiting for their `sure_in_s` to pass.
        unconfirmed = [step for step in what.actions if now - self.called_for_since[step] < step.sure_in_s]
        waiting = (*(f"about to: {step.describe()}" for step in unconfirmed), *(wait.describe() for wait in what.waits))
        failed: Mapping[StepT, errors.ValkeyctlError] = {}
        if due:
            self.may_go_on()
            failed = self.work.carry_out(due)
            # Record the end time, so that a slow step still gets its full `settles_in_s`.
            self.taken_at.update(dict.fromkeys(due, time.monotonic()))
        done = tuple(step.completed() for step in due if step not in failed)
        self.teller.say(self._summary(what, view), waiting, new=done)
        for step, error in failed.items():
            self.teller.say(f"{step.describe()}: {error}", waiting)
            self._count_failure(step, error)
        self._check_retries_exhausted(what, view)

    def _is_due(self, step: StepT, now: float) -> bool:
        if step in self.hopeless or now - self.called_for_since[step] < step.sure_in_s:
            return False
        backoff_s = max(step.settles_in_s, 0.25 * self.failures.get(step, 0))
        return now - self.taken_at.get(step, float("-inf")) >= backoff_s

    def _count_failure(self, step: StepT, error: errors.ValkeyctlError) -> None:
        """Count a rejected step toward `TRIES`. Connection errors do not count; the next observation shows them."""
        if isinstance(error, errors.Unreachable):
            return
        self.failures[step] = self.failures.get(step, 0) + 1
        if self.failures[step] >= TRIES:
            self.hopeless[step] = error

    def _check_retries_exhausted(self, what: Round[StepT], view: ViewT) -> None:
        """Raise `errors.Blocked` if nothing is left but steps that have exhausted their retries."""
        if not self.hopeless or what.waits or any(step not in self.hopeless for step in what.actions):
            return
        step = next(step for step in what.actions if step in self.hopeless)
        error = self.hopeless[step]
        raise errors.Blocked(
            f"{step.describe()} failed {TRIES} times: {error.problem}",
            where=error.where,
            remedy=error.remedy,
            view=view,
            done=self.teller.done,
        ) from error

    def _wait_blocked(self, what: Blocked, view: ViewT) -> None:
        now = time.monotonic()
        self.blocked_since = self.blocked_since or now
        self.teller.say(f"Blocked: {what.reason}", ())
        if now - self.blocked_since >= max(self.settle_s, what.passes_in_s):
            raise errors.Blocked(what.reason, remedy=what.remedy, view=view, done=self.teller.done)

    def _check_deadline(self, what: Round[StepT] | Blocked, view: ViewT) -> None:
        if time.monotonic() < self.deadline:
            return
        blocked = what if isinstance(what, Blocked) else what.blocked
        details = [wait.describe() for wait in what.waits] if isinstance(what, Round) else []
        details += [f"{step.describe()} failed: {error.problem}" for step, error in self.hopeless.items()]
        missing = "; ".join(details[:10]) or "; ".join(what.describe()[:10] if isinstance(what, Round) else ())
        parts = [missing, blocked.reason if blocked else ""]
        pending = ". ".join(part for part in parts if part)
        listed = what.waits[:10] if isinstance(what, Round) else ()
        raise errors.DeadlineExceeded(
            f"the declared state wasn't reached in time. {pending}",
            pending=pending,
            wait_reasons=frozenset(wait.reason for wait in listed),
            where=self.work.name,
            remedy=blocked.remedy if blocked else "",
            view=view,
            done=self.teller.done,
        )

    def _summary(self, what: Round[StepT], view: ViewT) -> str:
        summary = self.work.summarize(view)
        if what.actions:
            return f"{summary}; {so_many(len(what.actions), 'step')}"
        first = what.waits[0].describe() if what.waits else ""
        more = f" and {len(what.waits) - 1} more" if len(what.waits) > 1 else ""
        return f"{summary}; {first}{more}"
