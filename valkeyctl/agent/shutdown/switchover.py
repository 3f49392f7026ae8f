"""The switchover before a primary stops. A subclass per topology supplies the command that moves the primary role."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable

from valkeyctl.agent.log import Log
from valkeyctl.agent.server.monitor import ServerPoller
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.ranking import Candidate, best_first

POLL_TIMEOUT_S = 1.0
"""Seconds to wait for a new poll of the local server."""


class ShutdownSwitchover(ABC):
    """A switchover from the local server to the best replica that accepts it."""

    _MEMBERS_ONLY = True
    """Whether to skip replicas that are not members. Any server can attach itself with `REPLICAOF`."""
    _MIN_ATTEMPT_S = 0.0
    """Seconds that must remain until the deadline to start another attempt."""

    def __init__(
        self, monitor: ServerPoller, log: Log, member_at: Callable[[str], Member | None] = lambda _host: None
    ) -> None:
        """Create the switchover. `member_at` maps the address under which a replica is listed to its member."""
        self._monitor = monitor
        self._member_at = member_at
        self._log = log

    def to_best_replica(self, deadline: float) -> str:
        """Try the online replicas, best candidate first, until one is promoted. Return the outcome for the log.

        `deadline` is a monotonic time. Never raises.
        """
        tried: set[Address] = set()
        while (state := self._monitor.refresh(POLL_TIMEOUT_S)).serving:
            if state.is_replica:
                return (
                    "switchover complete: the server is a replica now"
                    if tried
                    else "no switchover needed: the server is a replica"
                )
            best = next((replica for replica in self.candidates(state) if replica.at not in tried), None)
            if best is None or time.monotonic() > deadline - self._MIN_ATTEMPT_S:
                return (
                    "switchover failed: no replica was promoted"
                    if tried
                    else "switchover skipped: no replica is in sync"
                )
            tried.add(best.at)
            self._switch_to(best, deadline)
        return f"switchover skipped: the server is {state.phase}"

    def candidates(self, state: ServerState) -> list[ListedReplica]:
        """Return the online replicas of the local server, best candidate first."""
        eligible = (
            replica for replica in state.online_replicas if not self._MEMBERS_ONLY or self._member_at(replica.at.host)
        )
        return best_first(eligible, lambda replica: Candidate(self._member_at(replica.at.host), replica.offset))

    @abstractmethod
    def _switch_to(self, replica: ListedReplica, deadline: float) -> None:
        """Start a switchover to one replica, and wait until it ends or `deadline` passes. Errors are logged."""
