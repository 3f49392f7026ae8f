"""Recovery of a server that is stuck in a script or function, and replies BUSY to every command.

Nothing else ends that state. The server ignores SIGTERM, rejects `REPLICAOF`, passes the liveness probe, and keeps
responding on the cluster bus. Source: https://valkey.io/topics/programmability/, "Maximum execution time".
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress

from valkeyctl.agent.client import MalformedReplyError, RawErrorReply, ServerConnection
from valkeyctl.agent.env import Log
from valkeyctl.agent.failover.cluster_startup import is_replica_of
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.monitor import ServerPhase, ServerPoller, ServerState
from valkeyctl.dataplane.candidates import DataKind
from valkeyctl.dataplane.model import Member

BUSY_LIMIT_S = 20.0
"""Seconds for which a script may block the server. It is shorter than `repl-timeout`, so replicas are still in sync."""
CHECK_INTERVAL_S = 1.0
"""Seconds between checks while the server is unresponsive."""
HEARTBEAT_INTERVAL_S = 10.0
"""Seconds between heartbeats while the server responds. The loop does nothing else then."""
SOURCE = "busy"


def cluster_copy(me: MemberStatus, peers: Mapping[Member, MemberStatus]) -> Member | None:
    """Return a member that can serve the data of the cluster node `me` in its place, or None. Pure.

    That is another primary of its shard, or an in-sync replica, which takes over once the node has stopped.
    """
    for member, peer in sorted(peers.items()):
        if peer.server is not ProcessState.UP or member.shard != me.member.shard:
            continue
        serves = peer.is_primary and peer.may_hold_keys and me.slots.issubset(peer.slots)
        if serves or (is_replica_of(peer, me.node_id) and peer.synced and peer.data.kind is DataKind.IN_MEMORY):
            return member
    return None


def has_group_copy(me: MemberStatus, primary: MemberStatus, *, was_replica: bool) -> bool:
    """Return whether a replication group's elected `primary` serves the data of the member `me`. Pure.

    The successor of a primary must continue its replication history, because the Sentinels eventually promote even an
    empty replica.
    """
    history = (primary.data.replication_id, primary.second_id)
    continues = bool(me.data.replication_id) and me.data.replication_id in history
    return primary.is_primary and (was_replica or continues)


class BusyServerGuard:
    """The loop that ends a script after `BUSY_LIMIT_S`, unless the local server has the only copy of the data."""

    def __init__(
        self,
        monitor: ServerPoller,
        connect: Callable[[], ServerConnection],
        other_copy: Callable[[], Member | None],
        log: Log,
    ) -> None:
        """Store the dependencies.

        Args:
            connect: Returns an authenticated connection to the local server, or raises OSError or MalformedReplyError.
            other_copy: Queries the peers, and returns a member that can serve the data instead, or None.
        """
        self._monitor, self._connect, self._other_copy, self._log = monitor, connect, other_copy, log
        self._unresponsive = threading.Event()

    def on_poll(self, state: ServerState) -> None:
        """Wake the loop while the server is unresponsive. Call this after every poll."""
        if state.phase is ServerPhase.UNRESPONSIVE:
            self._unresponsive.set()
        else:
            self._unresponsive.clear()

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Call `check` periodically while the server is unresponsive, until `stopping` is set."""
        while not stopping.is_set():
            beat()
            if self._unresponsive.wait(HEARTBEAT_INTERVAL_S) and not stopping.wait(CHECK_INTERVAL_S):
                self.check()

    def check(self) -> None:
        """Kill a script that has exceeded the limit, or shut the server down if the script has written. Idempotent."""
        state = self._monitor.state
        if state.phase is not ServerPhase.UNRESPONSIVE or time.monotonic() - state.since < BUSY_LIMIT_S:
            return
        copy = self._other_copy()
        # A server that shuts down closes the connection. One that does not reply at all fails the liveness probe.
        with suppress(OSError, MalformedReplyError), self._connect() as link:
            if not _is_busy(link):
                return
            if copy is None:
                self._log.warning(SOURCE, "not stopping the busy server: no other member can serve its data")
            elif b"OK" in link.execute(("SCRIPT", "KILL"), ("FUNCTION", "KILL")):
                self._log.warning(SOURCE, f"killed a read-only script that blocked the server for {BUSY_LIMIT_S:g}s")
            elif _is_busy(link):
                self._log.warning(SOURCE, f"restarting the busy server (SHUTDOWN NOSAVE): {copy} has its data")
                link.execute(("SHUTDOWN", "NOSAVE", "NOW", "FORCE"))


def _is_busy(link: ServerConnection) -> bool:
    reply = link.execute(("PING",))[0]
    return isinstance(reply, RawErrorReply) and reply.code == "BUSY"
