"""The possible outcomes of an agent's reconcile."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Protocol

from valkeyctl.dataplane.model import Member


class End(Enum):
    """The outcome of a reconcile attempt. The values are log messages."""

    RIGHT = "all is as declared"
    HEALED = "all is as declared again"
    HELD = "somebody else holds the Lease"
    ATTENDED = "another one has attended to it"
    NOT_DECLARED = "nothing is declared"
    SWITCHED_OFF = "healing is switched off; the next `pulumi up` heals"
    PAUSED = "the instance is paused, or about to be; the next `pulumi up` says more"
    STOPPED = "it was stopped"
    LEAVING = "this member isn't declared any more"
    OUTDATED = "this Pod isn't made for what is declared; the next `pulumi up` replaces it"
    NOT_HEALED = "it could not be healed"

    @property
    def settled(self) -> bool:
        """Return whether this agent has nothing left to report: the instance is healthy, or not its responsibility."""
        return self not in (End.HELD, End.STOPPED, End.NOT_HEALED)


@dataclass(frozen=True)
class ReconcileResult:
    """The outcome of a reconcile attempt, with an optional explanation in `why`."""

    end: End
    why: str = ""


class Declared(Protocol):
    """The fields of the desired state that decide whether an agent may reconcile."""

    @property
    def owner(self) -> str:
        """Return the identity of the stack that owns the instance."""
        ...

    @property
    def may_heal(self) -> bool:
        """Return whether agents may reconcile the instance."""
        ...

    @property
    def paused(self) -> bool:
        """Return whether the instance is paused, so that no member should run."""
        ...

    @property
    def members(self) -> tuple[Member, ...]:
        """Return all members in the spec."""
        ...


def why_not(state: Declared | None) -> End:
    """Return the outcome for a desired state that is missing or does not allow agents to reconcile."""
    if state is None:
        return End.NOT_DECLARED
    return End.PAUSED if state.paused else End.SWITCHED_OFF
