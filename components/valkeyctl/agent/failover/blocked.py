"""The fencing of a blocked primary that the Sentinels or the cluster are about to replace (ADR 14).

A server that wakes up from a slow command replies to its waiting clients before it learns of a failover, and those
writes are lost. No command can prevent that, so the agent has `watchdog.sh` kill the server first. A Lease holder needs
none of this, because its write deadline expires.
"""

import time
from abc import ABC, abstractmethod

from valkeyctl.agent import history
from valkeyctl.agent.local_member import POLL_WAIT_S, LocalMember
from valkeyctl.agent.server.monitor import REPLY_TIMEOUT_S
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.records.history import EntryKind

FAST_CHECK_S, SLOW_CHECK_S = 0.1, 1.0
"""Seconds between checks of a blocked primary: at first, and once it has been blocked for `BACKOFF_AFTER_S`."""
BACKOFF_AFTER_S = 30.0
SLOWEST_QUERY_S = 1.5
"""Seconds that a check takes if a peer is unreachable. A failover that is due sooner is awaited without another."""
SOURCE = "failover"


class BlockedPrimaryFence(ABC):
    """The loop that kills an unresponsive primary just before its failover. Idle while the server responds."""

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._monitor = local.monitor

    def run(self, worker: Worker) -> None:
        """Check the server while it is a blocked primary, until the agent stops."""
        while worker.keep_running():
            state = self._monitor.state
            if self._is_blocked_primary(state):
                worker.stopping.wait(self._check(state, worker))
            else:
                self._monitor.wait(after=state.number, timeout_s=POLL_WAIT_S)

    @abstractmethod
    def _failover_in_s(self) -> float:
        """Query the failure detectors, and return the seconds until they can start a failover, or infinity."""

    @abstractmethod
    def _successor(self) -> Member | None:
        """Query the peers, and return a member that has the data and can take over, or None."""

    def _is_blocked_primary(self, state: ServerState) -> bool:
        last = self._monitor.last_response
        # A primary in a switchover has already stopped its writes.
        return state.phase is ServerPhase.UNRESPONSIVE and last.is_primary and not last.failing_over

    def _check(self, blocked: ServerState, worker: Worker) -> float:
        """Kill the server if its failover is due, and return the seconds until the next check."""
        queried_at = time.monotonic()
        remaining_s = queried_at + self._failover_in_s() - time.monotonic()
        if remaining_s > SLOWEST_QUERY_S:
            return FAST_CHECK_S if queried_at - blocked.since < BACKOFF_AFTER_S else SLOW_CHECK_S
        worker.stopping.wait(max(0.0, remaining_s))
        successor = self._successor()
        has_responded = self._monitor.state.since != blocked.since
        if has_responded:
            return 0.0
        if successor is not None:
            self._kill(blocked, successor)
        return SLOW_CHECK_S

    def _kill(self, blocked: ServerState, successor: Member) -> None:
        try:
            self._local.kill_switch.kill_server()
        except OSError as error:
            self._local.log.warning(SOURCE, f"cannot kill the blocked primary, which may be shutting down: {error}")
            return
        report_kill(self._local, blocked, f"it was being replaced, and {successor} has its data")


def report_kill(local: LocalMember, blocked: ServerState, reason: str) -> None:
    """Log and record that `watchdog.sh` has killed the primary, whose last poll was `blocked`. Does not block."""
    silent_s = time.monotonic() - blocked.since + REPLY_TIMEOUT_S
    message = (
        f"killed the primary {local.environment.pod} (exit code 137), which had not responded for {silent_s:.0f} s, "
        f"as during a slow command or script: {reason}"
    )
    local.log.warning(SOURCE, message)
    history.record(local, EntryKind.PRIMARY_BLOCKED, message)
