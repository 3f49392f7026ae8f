"""The result types of all planners: done, blocked, or the steps of one pass."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.steps import BaseStep, Wait
from valkeyctl.dataplane.view import ACCESS_DENIED, Absent, Condition, Status, Unreachable, join_truncated

WAIT_FOR_REPLACEMENT = "a replica has its data and its Pod is replaced"
"""The text of the wait for a member whose endpoint is `terminating`."""


@dataclass(frozen=True)
class Done:
    """The plan when every node is in the desired state."""


@dataclass(frozen=True)
class Blocked:
    """The plan when no safe step is left and the user must act.

    Attributes:
        reason: Why the reconcile cannot continue.
        remedy: What the user can do.
        grace_s: Seconds within which another process may resolve the problem without the user.
    """

    reason: str
    remedy: str
    grace_s: float = field(default=0.0, kw_only=True)

    def describe(self) -> str:
        """Return the reason and the remedy as sentences, for display only."""
        return f"{self.reason}. {self.remedy}".rstrip(". ") + "."


@dataclass(frozen=True)
class Steps[StepT: BaseStep]:
    """The plan for one pass: steps to apply now and conditions to wait for. Applying any subset is safe.

    Attributes:
        blocked: The problem that will remain for the user after everything else is done.
        slots_to_migrate: The slots that must still migrate between live shards. Always empty outside a cluster.
    """

    actions: tuple[StepT, ...]
    waits: tuple[Wait, ...] = ()
    blocked: Blocked | None = None
    slots_to_migrate: SlotSet = EMPTY

    @property
    def steps(self) -> tuple[StepT | Wait, ...]:
        """Return the actions followed by the waits."""
        return (*self.actions, *self.waits)

    def describe(self) -> tuple[str, ...]:
        """Return one line per action and wait, for display only."""
        return tuple(step.describe() for step in self.steps)


type Plan[StepT: BaseStep] = Done | Blocked | Steps[StepT]


@dataclass(frozen=True)
class PlanLine:
    """One line of a plan in `status` or a preview. `text` is for display only; code uses the other fields.

    `blocked` is set if the line reports why the plan cannot finish, and `wait_reason` if it reports a `Wait`.
    """

    text: str
    blocked: Blocked | None = None
    wait_reason: WaitReason | None = None


def lines_of[StepT: BaseStep](planned: Plan[StepT]) -> tuple[PlanLine, ...]:
    """Describe a plan's steps for display, followed by what blocks it, if anything. Empty if the plan is Done."""
    if isinstance(planned, Blocked):
        return (PlanLine(f"fail: {planned.describe()}", blocked=planned),)
    if isinstance(planned, Steps):
        steps = planned.steps
        lines = (
            PlanLine(step.describe(), wait_reason=step.reason if isinstance(step, Wait) else None) for step in steps
        )
        return (*lines, *(lines_of(planned.blocked) if planned.blocked else ()))
    return ()


def ready_condition[StepT: BaseStep](planned: Plan[StepT]) -> Condition:
    """Return the Ready condition, which is true exactly if the plan is Done."""
    if isinstance(planned, Done):
        return Condition("Ready", Status.TRUE, "Reconciled")
    if isinstance(planned, Blocked):
        return Condition("Ready", Status.FALSE, "Blocked", planned.describe())
    blocked = f"{planned.blocked.describe()} " if planned.blocked else ""
    return Condition("Ready", Status.FALSE, "Reconciling", blocked + join_truncated(planned.describe()))


@dataclass
class PlanBuilder[StepT: BaseStep]:
    """A collector for the results of a planner's rules.

    Attributes:
        actions: Steps that can be applied now.
        waits: Conditions that will be reached without a command.
        symptoms: Conditions that follow once everything else is fixed. Unlike waits, they do not delay `Blocked`.
        problems: Problems that the user must resolve.
        slots_to_migrate: The slots that must still migrate between live shards.
    """

    actions: list[StepT] = field(default_factory=list[StepT])
    waits: list[Wait] = field(default_factory=list[Wait])
    symptoms: list[Wait] = field(default_factory=list[Wait])
    problems: list[Blocked] = field(default_factory=list[Blocked])
    slots_to_migrate: SlotSet = EMPTY

    def add(self, step: StepT) -> None:
        """Add a step that can be applied now."""
        self.actions.append(step)

    def wait(self, member: Member, what: str, reason: WaitReason = WaitReason.OTHER) -> None:
        """Add a condition that will be reached without a command."""
        self.waits.append(Wait(member, what, reason))

    def await_member(self, outcome: Unreachable | Absent) -> None:
        """Wait for a member that did not respond, or block if it denies access."""
        if isinstance(outcome, Absent):
            self.wait(outcome.member, "its Pod is running", WaitReason.POD_MISSING)
        elif outcome.reason in ACCESS_DENIED:
            self.block(outcome.detail, "")
        else:
            self.wait(outcome.member, f"it responds ({outcome.detail})")

    def symptom(self, member: Member, what: str, reason: WaitReason = WaitReason.OTHER) -> None:
        """Add a condition that follows once everything else is fixed."""
        self.symptoms.append(Wait(member, what, reason))

    def block(self, reason: str, remedy: str) -> None:
        """Add a problem that the user must resolve."""
        self.problems.append(Blocked(reason, remedy))

    def plan(self) -> Plan[StepT]:
        """Return the plan for the collected results. It is `Blocked` only if no action or wait is left."""
        blocked = merge_blocked(self.problems) if self.problems else None
        if self.actions or self.waits:
            return Steps(tuple(self.actions), tuple(self.waits), blocked, self.slots_to_migrate)
        if blocked:
            return blocked
        return Steps((), tuple(self.symptoms), slots_to_migrate=self.slots_to_migrate) if self.symptoms else Done()


def merge_blocked(problems: Iterable[Blocked]) -> Blocked:
    """Merge several problems into one, without duplicates."""
    distinct = list(dict.fromkeys(problems))
    remedies = dict.fromkeys(problem.remedy for problem in distinct if problem.remedy)
    grace_s = min((problem.grace_s for problem in distinct), default=0.0)
    return Blocked("; ".join(problem.reason for problem in distinct), " ".join(remedies), grace_s=grace_s)
