"""What a look at an instance finds, whatever its architecture."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeVar

from valkeyctl.dataplane import Condition, Phase, Status
from valkeyctl.dataplane.observe import PATIENT_TIMEOUT_S
from valkeyctl.dataplane.rounds import Blocked, Done, PlanLine


@dataclass(frozen=True)
class Sight:
    """`right`: the servers, their Pods and whoever watches them are as declared. `todo`: what an `up` would do first,
    for people; `rolling`: which roles it would move, and which Pods replace, in its order.

    `at_stake`: what data is lost, where `up` goes on only by a person's consent to that. Members that `up` would wait
    for without it, and gives up with it, aren't in it.

    `told_to_agents`: the agents in the Pods have been told the same declaration. `problem` says why nothing could be
    seen, where that is so. `outputs`: what a resource says of it.
    """

    right: bool
    todo: tuple[PlanLine, ...] = ()
    told_to_agents: bool = False
    problem: str = ""
    rolling: tuple[str, ...] = ()
    at_stake: Blocked | None = None
    outputs: Mapping[str, Any] = field(default_factory=dict[str, Any])

    def loss(self, *, consent: bool) -> str:
        """What a person has to know of lost data before `up` goes on without it, or stops; "" where none is."""
        if self.at_stake is None:
            return ""
        if consent:
            return f"go on without what is lost, since `allowDataLoss` is set: {self.at_stake.reason}"
        return f"stop before all is done: {self.at_stake.reason}. {self.at_stake.remedy}"

    @property
    def steps(self) -> tuple[str, ...]:
        """`todo` without what `loss` tells."""
        return tuple(line.text for line in self.todo if self.at_stake is None or line.blocked != self.at_stake)

    def needs_nothing(self, outputs: Mapping[str, Any]) -> bool:
        """Whether an `up` has nothing to bring about, nor to correct in these outputs of a resource: what a refresh
        found wrong a moment ago, an agent may have healed since.
        """
        return self.right and self.told_to_agents and outputs.get("phase") == self.outputs.get("phase")


class Partial(Protocol):
    """A plan with something to do, of whichever planner."""

    @property
    def blocked(self) -> Blocked | None:
        """What is left for a person when all else is done."""
        ...


def what_is_at_stake(plan: Callable[[bool], Done | Blocked | Partial]) -> Blocked | None:
    """See `Sight.at_stake`. `plan(consent)` is what the planner says with a person's consent, or without it."""
    refused, consented = (_refusal(plan(consent)) for consent in (False, True))
    return None if refused == consented else refused


def _refusal(what: Done | Blocked | Partial) -> Blocked | None:
    return None if isinstance(what, Done) else what if isinstance(what, Blocked) else what.blocked


AnySight = TypeVar("AnySight", bound=Sight)

#: How long a look waits for answers; the second one of `settled` waits longer.
ANSWER_TIMEOUT_S = 2.0
#: From the first look to the second.
PAUSE_S = 1.0


def settled(look: Callable[[float], AnySight], outputs: Mapping[str, Any]) -> AnySight:
    """What `look(timeout_s)` finds; a second one, where these outputs of a resource call Ready what the first finds
    otherwise. A person is to be told of what has changed, and not of a machine that was busy for a moment: a drift
    check would be red over nothing.
    """
    seen = look(ANSWER_TIMEOUT_S)
    if seen.right or outputs.get("phase") != Phase.READY:
        return seen
    time.sleep(PAUSE_S)
    return look(PATIENT_TIMEOUT_S)


def unreachable(problem: str) -> dict[str, Any]:
    """The outputs that change when nothing could be asked; all others keep what was last known."""
    condition = Condition("Reachable", Status.FALSE, "Unreachable", problem)
    return {"phase": str(Phase.UNREACHABLE), "conditions": [short(condition)]}


def short(condition: Condition) -> dict[str, str]:
    """A condition without its message, which may hold times and offsets."""
    return {"type": condition.type, "status": str(condition.status), "reason": condition.reason}
