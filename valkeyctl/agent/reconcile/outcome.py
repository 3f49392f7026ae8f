"""The possible outcomes of an agent's reconcile."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Protocol

from valkeyctl.dataplane.model import Member


class End(Enum):
    """How a turn ended."""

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
        """Whether there is nothing more to tell: all is well, or it is for others to say what is not."""
        return self not in (End.HELD, End.STOPPED, End.NOT_HEALED)


@dataclass(frozen=True)
class ReconcileResult:
    """How a turn ended, and why in a sentence ("" where the end says it all)."""

    end: End
    why: str = ""


class Declared(Protocol):
    """What is declared of an instance, as far as a turn goes by it."""

    @property
    def owner(self) -> str:
        """Whose instance it is."""
        ...

    @property
    def may_heal(self) -> bool:
        """Whether agents may do anything about what differs from it."""
        ...

    @property
    def paused(self) -> bool:
        """Whether no member is to run."""
        ...

    @property
    def members(self) -> tuple[Member, ...]:
        """Every declared member."""
        ...


def why_not(state: Declared | None) -> End:
    """How a turn ends at once where agents may not heal."""
    if state is None:
        return End.NOT_DECLARED
    return End.PAUSED if state.paused else End.SWITCHED_OFF
