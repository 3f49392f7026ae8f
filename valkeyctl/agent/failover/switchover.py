"""The switchover before a primary stops. A subclass per topology supplies the command that moves the primary role."""

from __future__ import annotations

import threading
import time
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import TYPE_CHECKING

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.client import MalformedReplyError, RawErrorReply
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.cluster.parse import REQUEST_ACK
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.ranking import Candidate, best_first
from valkeyctl.dataplane.replication.model import failover_to
from valkeyctl.dataplane.wait import Poll

if TYPE_CHECKING:
    from valkeyctl.agent.peers.group import ReplicationGroup

SOURCE = "prestop"
POLL_TIMEOUT_S = 1.0
"""Seconds to wait for a new poll of the local server."""


class ShutdownSwitchover(ABC):
    """A switchover from the local server to the best replica that accepts it."""

    _MIN_ATTEMPT_S = 0.0
    """Seconds that must remain until the deadline to start another attempt."""

    def __init__(self, local: LocalMember) -> None:
        self._local, self._monitor, self._log = local, local.monitor, local.log

    def switch_over(self, deadline: float) -> str:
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
        return best_first(state.online_replicas, lambda replica: Candidate(None, replica.offset))

    @abstractmethod
    def _switch_to(self, replica: ListedReplica, deadline: float) -> None:
        """Start a switchover to one replica, and wait until it ends or `deadline` passes. Errors are logged."""


class GroupSwitchover(ShutdownSwitchover, ABC):
    """A switchover within a replication group."""

    def __init__(self, local: LocalMember, group: ReplicationGroup) -> None:
        super().__init__(local)
        self._group = group

    def candidates(self, state: ServerState) -> list[ListedReplica]:
        """Return only the replicas that are members, best first. Any server can attach itself with `REPLICAOF`."""
        member_at = self._group.desired.member_at
        members = (replica for replica in state.online_replicas if member_at(replica.at.host))
        return best_first(members, lambda replica: Candidate(member_at(replica.at.host), replica.offset))


class ReplicationSwitchover(GroupSwitchover):
    """A switchover by `FAILOVER TO`, in a replication group without Sentinels."""

    _CATCH_UP_MS = 4000
    """Milliseconds for a replica to catch up while writes are paused. After that, the primary keeps its role."""
    _POLL_S = 0.02
    _REQUEST_ACKS_S = 1.0

    def _switch_to(self, replica: ListedReplica, deadline: float) -> None:
        member = self._group.desired.member_at(replica.at.host)
        if member is None:
            return
        try:
            with self._local.connect() as link:
                reply = link.execute(failover_to(replica.at, self._CATCH_UP_MS))[0]
        except (OSError, MalformedReplyError) as error:
            self._log.warning(SOURCE, f"cannot send FAILOVER TO {member} to the local server: {error}")
            return
        if isinstance(reply, RawErrorReply):
            self._log.warning(SOURCE, f"the local server rejected FAILOVER TO {member}: {reply.text}")
            return
        threading.Thread(target=self._request_acks, args=(member,), name="request-acks", daemon=True).start()
        timeout_s = min(deadline - time.monotonic(), self._CATCH_UP_MS / 1000 + 1.0)
        for _ in Poll("the switchover", timeout_s, self._POLL_S):
            state = self._monitor.refresh(POLL_TIMEOUT_S)
            if not state.serving or state.switched_over is not None:
                return

    def _request_acks(self, member: Member) -> None:
        """Make the replica acknowledge its offset now. `FAILOVER` waits for that, and it happens only once a second.

        The replica sends the acknowledgment only to its primary, so no reply is read on this connection.
        """
        with suppress(OSError, MalformedReplyError), self._group.connect_to(member) as link:
            for _ in Poll("the replica's acknowledgment", self._REQUEST_ACKS_S, self._POLL_S):
                link.send(REQUEST_ACK)
