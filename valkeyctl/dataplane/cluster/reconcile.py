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
# Until when one `up` works on a cluster: moving slots takes as long as there is data, standing still does not.


@dataclass
class Deadline:
    """`at`, by the monotonic clock; where slots come further it is put off to `still_s` seconds from then.

    Each slot counts once for each shard that comes to own it, and the keys of an open slot as long as they get fewer
    with its owner. So a member that answers now and then, or a move that is begun again and again, puts off nothing.
    """

    at: float
    still_s: float = 0.0
    _owned: dict[int, SlotSet] = field(default_factory=dict[int, SlotSet])
    _fewest_keys: dict[int, int] = field(default_factory=dict[int, int])

    def see(self, view: View) -> None:
        """Takes note of how far slots are in this observation."""
        has_come = [self._has_come_further(view), self._has_fewer_keys(view)]
        if any(has_come):
            self.at = max(self.at, time.monotonic() + self.still_s)

    def _has_come_further(self, view: View) -> bool:
        owned: dict[int, SlotSet] = {}
        for member, node in view.nodes.items():
            owned[member.shard] = owned.get(member.shard, EMPTY) | node.slots
        # A shard that is seen for the first time has what it has.
        more = any(slots - self._owned.get(shard, slots) for shard, slots in owned.items())
        self._owned |= {shard: slots | self._owned.get(shard, EMPTY) for shard, slots in owned.items()}
        return more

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
# The loop: observe → plan → steps → observe again, until the declared state is reached or nothing can be done.

AGAIN = ", again: nothing came of it before"
"""Said of what servers agree to and bring about, or give up, later: they don't tell which."""

DONE_OFTEN = MoveKeys | Introduce | Remind
"""Told once: keys are sent in many small turns, and for a minute servers drop whom they were told to forget."""

LEAST_S = 1.0
"""So long a converge may take in any case, also where its deadline is over when it begins."""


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
    """Bring the instance into the declared state; returns the observation that shows it.

    Idempotent and resumable: killed at any point, the next run finishes. Writes nothing when all is right already.
    `may_go_on` is called before every observation and before the steps of every round, and raises to stop there.
    `directory` is asked before every observation, and `missing_since` is as for a `MemberTracker`. `progress` is called
    on each change, never more than once a round. `decide` is the planner. Raises `errors.Blocked`,
    `errors.DeadlineExceeded` after `deadline_s` seconds or at `deadline`, which is put off while slots move, or what
    `may_go_on` and `directory` raise; all that could be done was done before.
    """
    with ConnectionPool(dialer, timeout_s=timeout_s, max_parallel=max_parallel) as links:
        lookout = MemberTracker[NodeView](
            directory, lambda at: observe_over(links, spec, at).outcomes, missing_since=missing_since
        )
        limit = _Limit(time.monotonic(), deadline_s, deadline)
        run = _Run(
            spec,
            lookout,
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
    """When this converge ends at the latest."""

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
        last: Plan | None = None
        while True:
            self.may_go_on()
            view = View(self.freshness.mark(self.lookout.look()))
            self.limit.see(view)
            self._note_failed_moves(view)
            what = self.decide(self.spec, view)
            self._follow_moves(what, view)
            if isinstance(what, Done):
                self.teller.say(READY, (), ready=True)
                return view
            if isinstance(what, Blocked):
                self._wait_blocked(what, view)
            else:
                self.blocked_since = None
                self._take(what, view)
            self._give_up_when_late(what, view)
            self.pace.pause(self.limit.at, changed=what != last)
            last = what

    def _take(self, what: Steps, view: View) -> None:
        now = time.monotonic()
        self.called_for_since = {step: self.called_for_since.get(step, now) for step in what.actions}
        due = [step for step in what.actions if self._is_due(step, now)]
        if any(isinstance(step, MigrateSlots | MoveKeys) for step in due):
            self.moves.begin()
        self.may_go_on()
        failed = apply_all(self.links, due, view.endpoints)
        self.taken_at.update(dict.fromkeys(due, now))
        lines = self._told_as_done([step for step in due if step not in failed], view)
        self.teller.say(self._summary(what, view), tuple(wait.describe() for wait in what.waits), new=lines)
        for step, error in failed.items():
            self.teller.say(f"{step.describe()}: {error}", tuple(wait.describe() for wait in what.waits))
            self._count_failure(step, error)
        self._give_up_when_hopeless(what, view)

    def _told_as_done(self, done: Sequence[Action], view: View) -> tuple[CompletedStep, ...]:
        """What was done, line by line, so that nothing that came to nothing reads as a success."""
        self.asked = {step for step in self.asked if not _is_primary(step.member, view)}
        again = [step for step in done if step in self.asked]
        self.asked |= {step for step in done if isinstance(step, Promote | Switchover)}
        often = summarize_steps(step for step in done if isinstance(step, DONE_OFTEN))
        return (
            *summarize_steps(step for step in done if not isinstance(step, DONE_OFTEN) and step not in again),
            *(replace(step.completed(), message=f"{step.describe()}{AGAIN}") for step in again),
            *(step for step in often if step.message not in self.teller.done),
        )

    def _follow_moves(self, what: Plan, view: View) -> None:
        """See how far moves of slots are, and ask once what the slots hold, where it takes its time."""
        left = what.to_move if isinstance(what, Steps) else EMPTY
        if not left and self.moves.line() and self._have_arrived(self.moves.all, view):
            self.teller.say(told(self.moves.all, EMPTY, self.moves.weight, 0.0), ())
        self.moves.see(left, moving=any(node.is_moving_slots for node in view.nodes.values()))
        if self.moves.wants_weight:
            given = {member: node.slots & left for member, node in view.nodes.items() if node.slots.bits & left.bits}
            self.moves.weight = weigh(self.links, given, self.lookout.endpoints)

    def _have_arrived(self, slots: SlotSet, view: View) -> bool:
        """Whether these slots are where they are to be: a plan may have nothing to move for other reasons."""
        k = ClusterState(self.spec, view)
        return slots.issubset(union(owned & k.target[member.shard] for member, owned in k.owned.items()))

    def _note_failed_moves(self, view: View) -> None:
        """Servers move slots by themselves and tell afterwards that they failed: count that like a failed step.

        What had failed before the first look isn't this run's.
        """
        ended = {
            job.name: (node, job)
            for node in view.nodes.values()
            for job in node.jobs
            if job.gives and job.state is JobState.FAILED
        }
        # Kept, since who doesn't answer for a moment tells of the same ones again.
        known, self.jobs_known = self.jobs_known, {*(self.jobs_known or ()), *ended}
        if known is None:
            return
        for node, job in (ended[name] for name in ended if name not in known):
            begun_by = (node.member, job.other_id, job.slots)
            for step in self.taken_at:
                if isinstance(step, MigrateSlots) and (step.member, step.to_id, step.slots) == begun_by:
                    error = errors.ErrorReply(_told_of(job, view), where=where(node.endpoint))
                    self.teller.say(f"{step.describe()}: {error}", ())
                    self._count_failure(step, error)

    def _is_due(self, step: Action, now: float) -> bool:
        if step in self.hopeless:
            return False
        if now - self.called_for_since[step] < step.sure_in_s:
            return False
        rest_s = max(step.settles_in_s, 0.25 * self.failures.get(step, 0))
        return now - self.taken_at.get(step, float("-inf")) >= rest_s

    def _count_failure(self, step: Step, error: errors.ValkeyctlError) -> None:
        """Remember what a server refuses again and again. One that couldn't be reached shows at the next look."""
        if isinstance(error, errors.Unreachable):
            return
        self.failures[step] = self.failures.get(step, 0) + 1
        if self.failures[step] >= TRIES:
            self.hopeless[step] = error

    def _give_up_when_hopeless(self, what: Steps, view: View) -> None:
        """When only steps are left that servers keep refusing, a person is needed; the rest has been done before."""
        if not self.hopeless or what.waits or any(step not in self.hopeless for step in what.actions):
            return
        step = next(step for step in what.actions if step in self.hopeless)
        error = self.hopeless[step]
        raise errors.Blocked(
            f"{step.describe()} failed {TRIES} times: {error.what}",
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

    def _give_up_when_late(self, what: Plan, view: View) -> None:
        if time.monotonic() < self.limit.at:
            return
        waits = [wait.describe() for wait in what.waits] if isinstance(what, Steps) else []
        waits += [f"{step.describe()} failed: {error.what}" for step, error in self.hopeless.items()]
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


def _told_of(job: Job, view: View) -> str:
    """Why a move failed, in the words of both servers: often only the one at the other end knows."""
    words = [job.message]
    to = view.nodes.get(view.member_of_id.get(job.other_id, Member(-1, -1)))
    words += [other.message for other in to.jobs if other.name == job.name] if to is not None else []
    told = "; ".join(dict.fromkeys(word.rstrip(".") for word in words if word)) or "it was cancelled"
    return f"the move of {counted(job.slots)} failed: {told}"
