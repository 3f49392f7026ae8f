"""The result types of all planners: done, blocked, or the steps of one pass."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import ClassVar, Generic, Protocol, TypeAlias, TypeVar

from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.slots import EMPTY, SlotSet
from valkeyctl.dataplane.steps import Action, CompletedStep, Wait

# ----------------------------------------------------------------------------------------------------------------------
# What a plan says, whatever it is about: all is done, a person is needed, or one round of steps to take now.

IS_REPLACED = "its Pod is replaced, once a replica has its data"
"""What is waited for where a server's endpoint is `leaving`."""


class Planned(Protocol):
    """A step of any kind: a frozen record that knows where it is carried out and describes itself.

    `steps.AtMember` has all but the description, and says what the two times mean.
    """

    settles_in_s: ClassVar[float]
    sure_in_s: ClassVar[float]

    @property
    def member(self) -> Member:
        """Where it is carried out."""
        ...

    def describe(self) -> str:
        """One line for a person."""
        ...

    def completed(self) -> CompletedStep:
        """Return the record that reports this step as applied."""
        ...

    def __hash__(self) -> int: ...


StepT = TypeVar("StepT", bound=Planned)


@dataclass(frozen=True)
class Done:
    """The declared state is reached, on every node."""


@dataclass(frozen=True)
class Blocked:
    """Nothing is left that may be done: `reason` says why in a sentence, `remedy` what a person can do.

    `passes_in_s`: somebody else may put it right by then, without a person.
    """

    reason: str
    remedy: str
    members: tuple[Member, ...] = ()
    passes_in_s: float = 0.0


@dataclass(frozen=True)
class Round(Generic[StepT]):
    """What to do now, and what to wait for. Any part of it may be carried out and the rest left: that is safe.

    `blocked` is what will be left for a person when all else is done.
    """

    actions: tuple[StepT, ...]
    waits: tuple[Wait, ...] = ()
    blocked: Blocked | None = None

    def describe(self) -> tuple[str, ...]:
        """One line for a person per step."""
        return tuple(step.describe() for step in (*self.actions, *self.waits))


Plan: TypeAlias = Done | Blocked | Round[StepT]


@dataclass(frozen=True)
class PlanLine:
    """One line of a plan in `status` or a preview. `text` is for display only; code uses the other fields.

    `blocked` is set if the line reports why the plan cannot finish, and `wait_reason` if it reports a `Wait`.
    """

    text: str
    blocked: Blocked | None = None
    wait_reason: WaitReason | None = None


@dataclass
class Gathered(Generic[StepT]):
    """What the rules of a plan found, filled by one rule after the other.

    `actions` can be taken now. `waits` are for what comes about by itself. `symptoms` go away when all else is right,
    so they keep nobody waiting who is blocked. `problems` are for a person.
    """

    actions: list[StepT] = field(default_factory=list[StepT])
    waits: list[Wait] = field(default_factory=list[Wait])
    symptoms: list[Wait] = field(default_factory=list[Wait])
    problems: list[Blocked] = field(default_factory=list[Blocked])

    def do(self, step: StepT) -> None:
        """A step that can be taken now."""
        self.actions.append(step)

    def wait(self, member: Member, what: str, reason: WaitReason = WaitReason.OTHER) -> None:
        """Something that comes about by itself."""
        self.waits.append(Wait(member, what, reason))

    def symptom(self, member: Member, what: str, reason: WaitReason = WaitReason.OTHER) -> None:
        """Something that goes away when all else is right."""
        self.symptoms.append(Wait(member, what, reason))

    def refuse(self, reason: str, remedy: str, *members: Member) -> None:
        """Something for a person."""
        self.problems.append(Blocked(reason, remedy, members))

    def plan(self) -> Plan[StepT]:
        """What follows from all that was found: Blocked only when nothing else is left to do or to wait for."""
        blocked = together(self.problems) if self.problems else None
        if self.actions or self.waits:
            return Round(tuple(self.actions), tuple(self.waits), blocked)
        if blocked:
            return blocked
        return Round((), tuple(self.symptoms)) if self.symptoms else Done()


def together(problems: Iterable[Blocked]) -> Blocked:
    """Several problems as one, each reason, remedy and member once."""
    distinct = list(dict.fromkeys(problems))
    members = sorted({member for problem in distinct for member in problem.members})
    remedies = dict.fromkeys(problem.remedy for problem in distinct if problem.remedy)
    passes_in_s = min((problem.passes_in_s for problem in distinct), default=0.0)
    return Blocked("; ".join(problem.reason for problem in distinct), " ".join(remedies), tuple(members), passes_in_s)


# ----------------------------------------------------------------------------------------------------------------------
# What the rules of a plan found, collected.


@dataclass
class PlanBuilder(Gathered[Action]):
    """Filled by one rule after the other, in the order of the plan.

    `to_move` are the slots that are with another living shard than they are to be.
    """

    to_move: SlotSet = EMPTY
