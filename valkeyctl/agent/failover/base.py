"""The interface through which the rest of the agent learns which member of a replication group is the primary.

There are three modes: `manual` (the `replica` topology without automatic failover), `lease` (`replica` with automatic
failover) and `sentinel` (the `failover` topology).
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Protocol

from valkeyctl.agent.status.member import MemberStatus
from valkeyctl.dataplane.model import Member

PeerStatuses = Mapping[Member, MemberStatus]
"""The latest status of each peer that answered. No status is older than a second."""


@dataclass(frozen=True)
class StartAs:
    """Permission to start the server, and its initial role.

    Attributes:
        reason: The reason, for the log.
        replica_of: The member to replicate from. If it is None and `writable` is false, the server starts as a replica
            without a primary: it rejects writes, keeps its data, and serves no full sync.
        writable: Whether the server starts as the primary. Combining this with `replica_of` raises ValueError.
        warning: Whether starting may lose newer data.
    """

    reason: str
    replica_of: Member | None = None
    writable: bool = False
    warning: bool = False

    def __post_init__(self) -> None:
        if self.writable and self.replica_of is not None:
            raise ValueError("a server cannot start both writable and as a replica")

    def __str__(self) -> str:
        """Return a log message."""
        replica = f"a replica of {self.replica_of}" if self.replica_of else "a replica without a primary"
        role = "the primary" if self.writable else replica
        return f"starting the server as {role}: {self.reason}"


@dataclass(frozen=True)
class DelayStart:
    """A decision not to start the server yet. The wait ends at the latest when `waited_s` reaches `until_s`."""

    reason: str
    until_s: float

    def __str__(self) -> str:
        """Return a log message."""
        return f"delaying server start for up to {self.until_s:g}s: {self.reason}"


class FailoverMode(Protocol):
    """A way of determining the primary of a replication group. All methods may be called from any thread."""

    @property
    def primary(self) -> Member | None:
        """Return the primary according to the latest known decision, or None if that is uncertain.

        If this is the local member and its server is a primary, the agent routes clients to it immediately.
        """
        ...

    def confirm_primary(self, since: float) -> bool:
        """Return whether a decision made after `since` confirms the local primary.

        `since` is a `time.monotonic` value. May block on requests for up to two seconds.
        """
        ...

    def start_as(self, me: MemberStatus, peers: PeerStatuses, waited_s: float) -> StartAs | DelayStart:
        """Decide whether the stopped local server may start, and in which role.

        `waited_s` is the number of seconds since the start was requested. The server starts writable only if no other
        server can be writable and no member has newer data.
        """
        ...

    def switch_over(self, deadline: float) -> str:
        """Switch over if the local server, which is about to stop, is the primary.

        Waits at most until `deadline`, a `time.monotonic` value, and returns the result as a log message. Never raises.
        """
        ...

    def prepare_shutdown(self) -> None:
        """Prepare the local server to stop without a switchover. Never raises.

        The server does not respond while it saves its data, and fencing must not kill it during that time.
        """
        ...

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Run the mode's background loop on the calling thread until `stopping` is set, calling `beat` regularly."""
        ...
