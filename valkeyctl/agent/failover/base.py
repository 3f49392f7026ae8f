"""The `FailoverMode` protocol of replication groups, and the manual mode."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Protocol

from valkeyctl.agent.member_status import Kind
from valkeyctl.agent.replication.member_status import ReplicationMemberStatus
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.desired_state import DeclaredDataset

# ----------------------------------------------------------------------------------------------------------------------
# Who decides which member is the primary, as all other parts of a dataset's agent see it.
#
# Three do: `up` and the leading agent (a `replica` without automatic failover), the Lease (with it), the Sentinels
# (`failover`).

Told = Mapping[Member, ReplicationMemberStatus]
"""The other members that have told of themselves, each by its newest tale, none older than a second."""


@dataclass(frozen=True)
class StartAs:
    """The server may start: as a replica of `follow` (None: of nobody), or as the primary where it is `writable`.

    A replica of nobody takes no writes, keeps what it has, and gives no copy to anybody. `warning` says that newer data
    may be lost by it.
    """

    why: str
    follow: Member | None = None
    writable: bool = False
    warning: bool = False

    def __post_init__(self) -> None:
        if self.writable and self.follow is not None:
            raise ValueError("a primary follows nobody")

    def __str__(self) -> str:
        """One line for a log."""
        role = "the primary" if self.writable else f"a replica of {self.follow or 'nobody yet'}"
        return f"the server may start as {role}: {self.why}"


@dataclass(frozen=True)
class Wait:
    """The server must not start yet. The wait ends at `until_s` whatever happens, counted as `waited_s` is."""

    why: str
    until_s: float

    def __str__(self) -> str:
        """One line for a log."""
        return f"the server waits, for {self.until_s:g} s at most: {self.why}"


class FailoverMode(Protocol):
    """One who decides, or knows who was decided for. All methods may be called from any thread and return soon."""

    @property
    def primary(self) -> Member | None:
        """Who is the primary by the newest decision that is known here; None where that isn't known for sure.

        When this is the own member, and the own server is a primary, its agent has clients come to it at once.
        """
        ...

    def confirms(self, since: float) -> bool:
        """Whether the own member, whose server is a primary, is that by right, by what was decided after `since` (of
        the monotonic clock). May ask, for two seconds at most.
        """
        ...

    def start_as(self, me: ReplicationMemberStatus, told: Told, waited_s: float) -> StartAs | Wait:
        """How the own server, which is down, may start. `waited_s` counts from when the start was asked for.

        Never writable, but where nobody else can be, and nobody has newer data.
        """
        ...

    def hand_over(self, deadline: float) -> str:
        """The own server is about to be stopped: where it is the primary, have another take the role over, and wait
        for that until `deadline` (monotonic clock). What became of it, for people. Never raises.
        """
        ...

    def rest(self) -> None:
        """The own server is about to stop, and keeps its role. Whatever ends a primary that may take writes no more is
        to leave it the time to save its data, in which it answers nobody. Never raises.
        """
        ...

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Do what is to be done while the server runs, until `stopping` is set. Its thread."""
        ...


# ----------------------------------------------------------------------------------------------------------------------
# A dataset whose members don't fail over by themselves: who is the primary is for `up`, and for the leading agent.
#
# So no server starts writable but the only one there is: whoever heals promotes one, when all have been asked.

HEARD_S = 1.0
"""How long the others' word is waited for: whom to follow is told later as well."""


def start_as(  # noqa: PLR0911  (one case after the other)
    declared: DeclaredDataset | None, me: ReplicationMemberStatus, told: Told, waited_s: float, *, followed: bool
) -> StartAs | Wait:
    """How a server may start. Pure. `followed`: this Pod's server was a replica when it was last seen."""
    primaries = sorted(member for member, tale in told.items() if tale.is_primary)
    if primaries:
        names = " and ".join(map(str, primaries))
        if len(primaries) > 1:
            return StartAs(f"{names} are primaries; who counts is to be decided")
        return StartAs(f"{names} is the primary", primaries[0])
    if declared is None or not declared.formed:
        return StartAs("who is the first primary is to be decided")
    if declared.members == (me.member,) and not followed:
        return _alone(declared, me)
    above = {tale.upstream for tale in told.values() if tale.linked and tale.upstream is not None} - {me.member}
    if len(above) == 1:
        return StartAs("others follow it", above.pop())
    silent = [str(member) for member in declared.members if member != me.member and member not in told]
    if silent and waited_s < HEARD_S:
        return Wait(f"not heard yet: {', '.join(silent)}", HEARD_S)
    return StartAs("nobody tells of a primary")


def _alone(declared: DeclaredDataset, me: ReplicationMemberStatus) -> StartAs:
    """The only member there is: it needs nobody's word, but where its disk has lost what it had."""
    if declared.persistent and me.data.kind is Kind.NOTHING:
        return StartAs("its disk is empty, and it has had data")
    return StartAs("it is the only member", writable=True)


class ManualMode:
    """See the module; a `Decider`."""

    def __init__(
        self,
        declared: Callable[[], DeclaredDataset | None],
        followed: Callable[[], bool],
        hand_over: Callable[[float], str],
    ) -> None:
        """`declared` is what is known to be declared, `followed` whether this Pod's server was last a replica.

        `hand_over` has the own server hand its role to the best replica.
        """
        self._declared = declared
        self._followed = followed
        self._hand_over = hand_over

    @property
    def primary(self) -> Member | None:
        """Nobody keeps it between two runs."""
        return None

    def confirms(self, since: float) -> bool:
        """Nor does anybody confirm it."""
        del since
        return False

    def start_as(self, me: ReplicationMemberStatus, told: Told, waited_s: float) -> StartAs | Wait:
        """See `start_as`."""
        return start_as(self._declared(), me, told, waited_s, followed=self._followed())

    def hand_over(self, deadline: float) -> str:
        """See `Decider.hand_over`."""
        return self._hand_over(deadline)

    def rest(self) -> None:
        """See `Decider.rest`. Nothing ends a primary here."""

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Nothing is to be done here."""
        while not stopping.wait(1.0):
            beat()
