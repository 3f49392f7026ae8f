"""The reconcile loop of a cluster, and its deadline."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Dialer
from valkeyctl.dataplane.cluster.apply import apply_all
from valkeyctl.dataplane.cluster.migrate import weigh
from valkeyctl.dataplane.cluster.observe import MAX_PARALLEL, TIMEOUT_S, observe_over
from valkeyctl.dataplane.cluster.plan import KNOWN_FOR_GOOD, Plan, Steps, plan
from valkeyctl.dataplane.cluster.shards import NewNodeTracker, pings_take_s
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import Directory, Member, Spec, so_many, where
from valkeyctl.dataplane.plan import Blocked, Done
from valkeyctl.dataplane.pool import ConnectionPool, MemberTracker
from valkeyctl.dataplane.progress import MoveClock, Progress, ProgressEmitter, told
from valkeyctl.dataplane.reconcile import READY, SETTLE_S, TRIES, Pace
from valkeyctl.dataplane.slots import EMPTY, SlotSet, union
from valkeyctl.dataplane.steps import (
    Action,
    CompletedStep,
    Introduce,
    MigrateSlots,
    MoveKeys,
    Promote,
    Remind,
    Step,
    Switchover,
    Wait,
    counted,
    summarize_steps,
)
from valkeyctl.dataplane.view import Job, JobState, NodeView, Role, View

# ----------------------------------------------------------------------------------------------------------------------
# The deadline of one `pulumi up`. It limits the time without progress, because migration time depends on the data.


@dataclass
class Deadline:
    """A monotonic deadline `at`, which each advance of a slot migration extends to `still_s` seconds from then.

    Progress means that a shard owns a slot for the first time, or that the source's key count for an open slot reaches
    a new low. A flapping member or a migration that keeps restarting therefore does not extend the deadline.
    """

    at: float
    still_s: float = 0.0
    _owned: dict[int, SlotSet] = field(default_factory=dict[int, SlotSet])
    _fewest_keys: dict[int, int] = field(default_factory=dict[int, int])

    def see(self, view: View) -> None:
        """Extend the deadline if the observation shows migration progress."""
        progressed = [self._has_gained_slots(view), self._has_fewer_keys(view)]
        if any(progressed):
            self.at = max(self.at, time.monotonic() + self.still_s)

    def _has_gained_slots(self, view: View) -> bool:
        owned: dict[int, SlotSet] = {}
        for member, node in view.nodes.items():
            owned[member.shard] = owned.get(member.shard, EMPTY) | node.slots
        # The first observation of a shard is the baseline, not progress.
        gained = any(slots - self._owned.get(shard, slots) for shard, slots in owned.items())
        self._owned |= {shard: slots | self._owned.get(shard, EMPTY) for shard, slots in owned.items()}
        return gained

    def _has_fewer_keys(self, view: View) -> bool:
        keys = {
            slot: node.open_slot_keys.get(slot, 0)
            for node in view.nodes.values()
            for slot in node.migrating
            if slot in node.slots
        }
        fewer = any(count < self._fewest_keys.get(slot, 0) for slot, count in keys.items())
        self._fewest_keys |= {slot: min(count, self._fewest_keys.get(slot, count)) for slot, count in keys.items()}
        return fewer


# ----------------------------------------------------------------------------------------------------------------------
# The loop: observe, plan and apply until the desired state is reached or the plan is blocked.

AGAIN = ", again: nothing came of it before"
"""The suffix for a repeated `CLUSTER FAILOVER`, which returns OK whether or not the failover later succeeds."""

DONE_OFTEN = MoveKeys | Introduce | Remind
"""Steps that are reported only once: `MoveKeys` runs in many passes, and MEETs repeat during a FORGET's 60 s ban."""

LEAST_S = 1.0
"""The minimum time that a reconcile gets, even if the shared deadline has already passed."""


def converge(
    spec: Spec,
    directory: Directory,
    dialer: Dialer,
    *,
    deadline_s: float,
    deadline: Deadline | None = None,
    progress: Callable[[Progress], None],
    may_go_on: Callable[[], None],
    timeout_s: float = TIMEOUT_S,
    max_parallel: int = MAX_PARALLEL,
    missing_since: Mapping[Member, float] | None = None,
    decide: Callable[[Spec, View], Plan] = plan,
) -> View:
    """Reconcile a cluster to the desired state and return the final observation.

    Idempotent and resumable: if the process is killed at any point, the next run finishes the work. Writes nothing in
    the desired state. Errors from `may_go_on` and `directory` propagate.

    Args:
        directory: Discovers the endpoints. `MemberTracker` caches the result briefly.
        deadline_s: The maximum duration in seconds.
        deadline: An additional, shared deadline that is extended while slots migrate.
        progress: Called on each change.
        may_go_on: Called before each observation and before applying steps. Stops the loop by raising.
        missing_since: See `MemberTracker`.
        decide: The planner.

    Raises:
        errors.Blocked: The plan stayed blocked, or all remaining steps exhausted their retries.
        errors.DeadlineExceeded: Either deadline has passed.
    """
    with ConnectionPool(dialer, timeout_s=timeout_s, max_parallel=max_parallel) as links:
        tracker = MemberTracker[NodeView](
            directory, lambda at: observe_over(links, spec, at).outcomes, missing_since=missing_since
        )
        limit = _Limit(time.monotonic(), deadline_s, deadline)
        run = _Run(
            spec,
            tracker,
            links,
            may_go_on,
            ProgressEmitter(progress),
            limit,
            decide,
            NewNodeTracker(pings_take_s(spec)),
        )
        return run.until_done()


@dataclass(frozen=True)
class _Limit:
    """The effective deadline of one reconcile: the earlier of its own and the shared one."""

    began: float
    at_most_s: float
    shared: Deadline | None

    @property
    def at(self) -> float:
        own = self.began + self.at_most_s
        return own if self.shared is None else min(own, max(self.shared.at, self.began + LEAST_S))

    def see(self, view: View) -> None:
        if self.shared is not None:
            self.shared.see(view)


@dataclass
class _Run:
    spec: Spec
    lookout: MemberTracker[NodeView]
    links: ConnectionPool
    may_go_on: Callable[[], None]
    teller: ProgressEmitter
    limit: _Limit
    decide: Callable[[Spec, View], Plan]
    freshness: NewNodeTracker
    taken_at: dict[Step, float] = field(default_factory=dict[Step, float])
    called_for_since: dict[Step, float] = field(default_factory=dict[Step, float])
    asked: set[Step] = field(default_factory=set[Step])
    failures: dict[Step, int] = field(default_factory=dict[Step, int])
    hopeless: dict[Step, errors.ValkeyctlError] = field(default_factory=dict[Step, errors.ValkeyctlError])
    moves: MoveClock = field(default_factory=MoveClock)
    jobs_known: set[str] | None = None
    blocked_since: float | None = None
    pace: Pace = field(default_factory=Pace)

    def until_done(self) -> View:
        previous_plan: Plan | None = None
        while True:
            self.may_go_on()
            view = View(self.freshness.mark(self.lookout.look()))
            self.limit.see(view)
            self._count_failed_jobs(view)
            current_plan = self.decide(self.spec, view)
            self._track_migration(current_plan, view)
            if isinstance(current_plan, Done):
                self.teller.say(READY, (), ready=True)
                return view
            if isinstance(current_plan, Blocked):
                self._wait_blocked(current_plan, view)
            else:
                self.blocked_since = None
                self._apply(current_plan, view)
            self._check_deadline(current_plan, view)
            self.pace.pause(self.limit.at, changed=current_plan != previous_plan)
            previous_plan = current_plan

    def _apply(self, what: Steps, view: View) -> None:
        now = time.monotonic()
        self.called_for_since = {step: self.called_for_since.get(step, now) for step in what.actions}
        due = [step for step in what.actions if self._is_due(step, now)]
        if any(isinstance(step, MigrateSlots | MoveKeys) for step in due):
            self.moves.begin()
        self.may_go_on()
        failed = apply_all(self.links, due, view.endpoints)
        self.taken_at.update(dict.fromkeys(due, now))
        lines = self._completed_steps([step for step in due if step not in failed], view)
        self.teller.say(self._summary(what, view), tuple(wait.describe() for wait in what.waits), new=lines)
        for step, error in failed.items():
            self.teller.say(f"{step.describe()}: {error}", tuple(wait.describe() for wait in what.waits))
            self._count_failure(step, error)
        self._check_retries_exhausted(what, view)

    def _completed_steps(self, done: Sequence[Action], view: View) -> tuple[CompletedStep, ...]:
        """Return the records of the applied steps. A repeated failover is marked, so it does not read as a success."""
        self.asked = {step for step in self.asked if not _is_primary(step.member, view)}
        retried = [step for step in done if step in self.asked]
        self.asked |= {step for step in done if isinstance(step, Promote | Switchover)}
        repeated = summarize_steps(step for step in done if isinstance(step, DONE_OFTEN))
        return (
            *summarize_steps(step for step in done if not isinstance(step, DONE_OFTEN) and step not in retried),
            *(replace(step.completed(), message=f"{step.describe()}{AGAIN}") for step in retried),
            *(step for step in repeated if step.message not in self.teller.done),
        )

    def _track_migration(self, what: Plan, view: View) -> None:
        """Update the migration progress, and measure the remaining slots once if the migration is slow."""
        left = what.to_move if isinstance(what, Steps) else EMPTY
        if not left and self.moves.line() and self._have_arrived(self.moves.all, view):
            self.teller.say(told(self.moves.all, EMPTY, self.moves.weight, 0.0), ())
        self.moves.see(left, moving=any(node.is_moving_slots for node in view.nodes.values()))
        if self.moves.wants_weight:
            outgoing = {member: node.slots & left for member, node in view.nodes.items() if node.slots.bits & left.bits}
            self.moves.weight = weigh(self.links, outgoing, self.lookout.endpoints)

    def _have_arrived(self, slots: SlotSet, view: View) -> bool:
        """Return whether the slots are on their target shards. A plan may lack migrations for other reasons."""
        k = ClusterState(self.spec, view)
        return slots.issubset(union(owned & k.target[member.shard] for member, owned in k.owned.items()))

    def _count_failed_jobs(self, view: View) -> None:
        """Count each newly failed atomic migration as a failure of the step that started it.

        Ignores migrations that had failed before the first observation.
        """
        failed_jobs = {
            job.name: (node, job)
            for node in view.nodes.values()
            for job in node.jobs
            if job.gives and job.state is JobState.FAILED
        }
        # Accumulate the names, because a briefly unreachable node reports the same jobs again.
        known, self.jobs_known = self.jobs_known, {*(self.jobs_known or ()), *failed_jobs}
        if known is None:
            return
        for node, job in (failed_jobs[name] for name in failed_jobs if name not in known):
            job_key = (node.member, job.other_id, job.slots)
            for step in self.taken_at:
                if isinstance(step, MigrateSlots) and (step.member, step.to_id, step.slots) == job_key:
                    error = errors.ErrorReply(_describe_failure(job, view), where=where(node.endpoint))
                    self.teller.say(f"{step.describe()}: {error}", ())
                    self._count_failure(step, error)

    def _is_due(self, step: Action, now: float) -> bool:
        if step in self.hopeless:
            return False
        if now - self.called_for_since[step] < step.sure_in_s:
            return False
        backoff_s = max(step.settles_in_s, 0.25 * self.failures.get(step, 0))
        return now - self.taken_at.get(step, float("-inf")) >= backoff_s

    def _count_failure(self, step: Step, error: errors.ValkeyctlError) -> None:
        """Count a rejected step toward `TRIES`. Connection errors do not count; the next observation shows them."""
        if isinstance(error, errors.Unreachable):
            return
        self.failures[step] = self.failures.get(step, 0) + 1
        if self.failures[step] >= TRIES:
            self.hopeless[step] = error

    def _check_retries_exhausted(self, what: Steps, view: View) -> None:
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

    def _wait_blocked(self, what: Blocked, view: View) -> None:
        now = time.monotonic()
        self.blocked_since = self.blocked_since or now
        self.teller.say(f"Blocked: {what.reason}", ())
        if now - self.blocked_since >= max(SETTLE_S, what.passes_in_s):
            raise errors.Blocked(what.reason, remedy=what.remedy, view=view, done=self.teller.done)

    def _check_deadline(self, what: Plan, view: View) -> None:
        if time.monotonic() < self.limit.at:
            return
        waits = [wait.describe() for wait in what.waits] if isinstance(what, Steps) else []
        waits += [f"{step.describe()} failed: {error.problem}" for step, error in self.hopeless.items()]
        blocked = what.blocked if isinstance(what, Steps) else what
        missing = "; ".join(waits[:10]) or "; ".join(what.describe()[:10] if isinstance(what, Steps) else ())
        parts = [missing, blocked.reason if isinstance(blocked, Blocked) else ""]
        pending = ". ".join(part for part in parts if part)
        listed = what.waits[:10] if isinstance(what, Steps) else ()
        raise errors.DeadlineExceeded(
            f"the declared state wasn't reached in time. {pending}",
            pending=pending,
            wait_reasons=frozenset(wait.reason for wait in listed),
            where=self.spec.instance,
            remedy=blocked.remedy if isinstance(blocked, Blocked) else "",
            view=view,
            done=self.teller.done,
        )

    def _summary(self, what: Steps, view: View) -> str:
        present = f"{len(view.nodes)} of {len(view.outcomes)} members answer"
        moved = self.moves.line()
        if moved:
            return f"{moved}; {present}"
        lacked = [member for member, node in view.nodes.items() if node.lacked]
        if lacked:
            return f"{present}; {Wait(min(lacked), KNOWN_FOR_GOOD).describe()}"
        if what.actions:
            return f"{present}; {so_many(len(what.actions), 'step')}"
        first = what.waits[0].describe() if what.waits else ""
        more = f" and {len(what.waits) - 1} more" if len(what.waits) > 1 else ""
        return f"{present}; {first}{more}"


def _is_primary(member: Member, view: View) -> bool:
    node = view.nodes.get(member)
    return node is not None and node.role is Role.PRIMARY


def _describe_failure(job: Job, view: View) -> str:
    """Describe a failed migration with the messages of both nodes, because often only the target has the cause."""
    messages = [job.message]
    target = view.nodes.get(view.member_of_id.get(job.other_id, Member(-1, -1)))
    messages += [other.message for other in target.jobs if other.name == job.name] if target is not None else []
    reason = "; ".join(dict.fromkeys(message.rstrip(".") for message in messages if message)) or "it was cancelled"
    return f"the move of {counted(job.slots)} failed: {reason}"
