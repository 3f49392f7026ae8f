"""Recovery of a server that is blocked by a script or a slow command, unless it has the only copy of the data.

During a script or function, the server replies BUSY to every command, and nothing else ends that state. It ignores
SIGTERM, rejects `REPLICAOF`, passes the liveness probe, and keeps responding on the cluster bus. Source:
https://valkey.io/topics/programmability/, "Maximum execution time".

During any other command, the server does not reply at all, and the liveness probe restarts it. A client that retries
the command after the failover blocks the promoted replica too, so the only copy is exempt from that probe.
"""

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import suppress

from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.failover.cluster.startup_rules import is_replica_of
from valkeyctl.agent.files import replace_file
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.peers.client import PEER_TIMEOUT_S, Peers
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.connection.wire import MalformedReplyError, RawErrorReply, ServerConnection
from valkeyctl.dataplane.copies import Copy, is_good
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind

BUSY_LIMIT_S = 20.0
"""Seconds for which a script may block the server. It is shorter than `repl-timeout`, so replicas are still in sync."""
CHECK_INTERVAL_S = 1.0
"""Seconds between checks while the server is unresponsive."""
HEARTBEAT_INTERVAL_S = 10.0
"""Seconds between heartbeats while the server responds. The loop does nothing else then."""
ONLY_COPY_FILE = "only-copy"
"""The file on the shared memory volume that makes `probe.sh` succeed without a reply from the server."""
SOURCE = "busy"


def cluster_copy(me: MemberStatus, peers: Mapping[Member, MemberStatus]) -> Member | None:
    """Return a member that can serve the data of the cluster node `me` in its place, or None. Pure.

    That is another primary of its shard, or an in-sync replica, which takes over once the node has stopped.
    """
    for member, peer in sorted(peers.items()):
        if peer.server is not ProcessState.UP or member.shard != me.member.shard:
            continue
        serves = peer.is_primary and peer.may_hold_keys and me.slots.issubset(peer.slots)
        replicates = is_replica_of(peer, me.node_id) and bool(peer.synced) and peer.data.kind is DataKind.IN_MEMORY
        if serves or is_good(Copy(has_data=replicates, lag_bytes=me.history.offset - peer.history.offset)):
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


class BusyServerGuard(ABC):
    """The loop that ends a script after `BUSY_LIMIT_S`, and keeps an unresponsive only copy from being restarted."""

    def __init__(self, local: LocalMember, status: StatusReporter, peers: Peers) -> None:
        self._local = local
        self._log = local.log
        self._status = status
        self._peers = peers
        self._unresponsive = threading.Event()
        self._only_copy_file = local.environment.run / ONLY_COPY_FILE
        self._restart_loses_data = False

    def on_poll(self, state: ServerState) -> None:
        """Wake the loop while the server is unresponsive. Call this after every poll."""
        if state.phase is ServerPhase.UNRESPONSIVE:
            self._unresponsive.set()
        else:
            self._unresponsive.clear()
            self._restart_loses_data = state.serving and state.fields.get("aof_enabled") != "1"

    def run(self, worker: Worker) -> None:
        """Call `check` periodically while the server is unresponsive, until the agent stops."""
        while worker.keep_running():
            if not self._unresponsive.wait(HEARTBEAT_INTERVAL_S):
                self._set_probe_exemption(exempt=False)
            elif not worker.stopping.wait(CHECK_INTERVAL_S):
                self.check()

    def check(self) -> None:
        """Exempt an only copy from the liveness probe, and end a script that has exceeded the limit. Idempotent."""
        state = self._local.monitor.state
        if state.phase is not ServerPhase.UNRESPONSIVE:
            self._set_probe_exemption(exempt=False)
            return
        is_overdue = time.monotonic() - state.since >= BUSY_LIMIT_S
        if not is_overdue and not self._restart_loses_data:
            return
        copy = self._other_copy()
        self._set_probe_exemption(exempt=copy is None and self._restart_loses_data)
        if is_overdue:
            self._end_script(copy)

    @abstractmethod
    def _other_copy(self) -> Member | None:
        """Query the peers, and return a member that can serve the data instead, or None."""

    def _set_probe_exemption(self, *, exempt: bool) -> None:
        try:
            if not exempt:
                self._only_copy_file.unlink(missing_ok=True)
            elif not self._only_copy_file.exists():
                replace_file(self._only_copy_file, b"")
                self._log.info(SOURCE, "suspending the liveness probe until another member can serve the data")
        except OSError as error:
            self._log.error(SOURCE, f"cannot suspend or resume the liveness probe: {error}")

    def _end_script(self, copy: Member | None) -> None:
        """Kill the running script, or shut the server down if the script has written. `copy` has the data too."""
        # A server that shuts down closes the connection, and one in a slow command does not reply at all.
        with suppress(OSError, MalformedReplyError), self._local.connect() as link:
            if not _is_busy(link):
                return
            if copy is None:
                self._log.warning(SOURCE, "not stopping the busy server: no other member can serve its data")
            elif b"OK" in link.execute(("SCRIPT", "KILL"), ("FUNCTION", "KILL")):
                self._log.warning(SOURCE, f"killed a read-only script that blocked the server for {BUSY_LIMIT_S:g}s")
            elif _is_busy(link):
                self._log.warning(SOURCE, f"restarting the busy server (SHUTDOWN NOSAVE): {copy} has its data")
                link.execute(("SHUTDOWN", "NOSAVE", "NOW", "FORCE"))


class ClusterBusyGuard(BusyServerGuard):
    """The `BusyServerGuard` of a cluster member, which relies on the other members of its shard."""

    def _other_copy(self) -> Member | None:
        me = self._status.current_or_placeholder()
        members = (node.member for node in (*me.owners, *me.shard_replicas) if node.member is not None)
        in_shard = [member for member in members if member.shard == me.member.shard]
        return cluster_copy(me, self._peers.query(in_shard, PEER_TIMEOUT_S))


class ReplicationBusyGuard(BusyServerGuard):
    """The `BusyServerGuard` of a replication group's member, which relies on the failover mode's primary."""

    def __init__(self, local: LocalMember, status: StatusReporter, group: ReplicationGroup, mode: FailoverMode) -> None:
        super().__init__(local, status, group.peers)
        self._group = group
        self._mode = mode

    def _other_copy(self) -> Member | None:
        was_replica = self._group.last_upstream is not None
        statuses = self._peers.query(self._mode.possible_primaries(), PEER_TIMEOUT_S)
        me = self._status.current_or_placeholder()
        return next((m for m, peer in statuses.items() if has_group_copy(me, peer, was_replica=was_replica)), None)


def _is_busy(link: ServerConnection) -> bool:
    reply = link.execute(("PING",))[0]
    return isinstance(reply, RawErrorReply) and reply.code == "BUSY"
