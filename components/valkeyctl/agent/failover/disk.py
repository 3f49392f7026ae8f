"""The switchover of a primary whose volume takes no more writes, in every topology (ADR 14).

Such a server replies MISCONF to writes, but keeps responding, so neither the cluster bus nor the Lease replaces it.
"""

import math
from typing import Protocol

from valkeyctl.agent import history
from valkeyctl.agent.env import PRESTOP_SWITCHOVER_S
from valkeyctl.agent.failover.switchover import POLL_TIMEOUT_S, SwitchoverRequest
from valkeyctl.agent.local_member import POLL_WAIT_S, LocalMember, PodEvents
from valkeyctl.agent.log import ChangeLog
from valkeyctl.agent.peers.shard import other_members, surviving_hosts
from valkeyctl.agent.server.client import info_fields
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.connection.wire import MalformedReplyError, ServerConnection
from valkeyctl.dataplane.copies import Copy, is_good
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.wait import CLOCK, Clock
from valkeyctl.kube.records.history import EntryKind

MIN_INTERVAL_S = 300.0
"""Minimum seconds between two such switchovers from one member.

A restarted server reports a healthy disk until its first write. Without this limit, the primary role would rotate
endlessly when all volumes are full.
"""
RETRY_S = 2.0
"""Seconds until the next attempt if no replica was promoted."""
API_TIMEOUT_S = 0.5
SOURCE = "disk"


class Switchover(Protocol):
    """A topology's way to reach the local server's replicas, and to promote one."""

    def connect_to_replica(self, address: Address) -> ServerConnection:
        """Return an authenticated connection to a replica that the local server lists. Raises OSError."""
        ...

    def switch_over(self, request: SwitchoverRequest) -> str:
        """Switch a primary over, and return the outcome as a log message. Never raises."""
        ...


class DiskSwitchover:
    """The loop that moves the primary role from a server with a disk error to a good copy without one."""

    def __init__(self, local: LocalMember, switchover: Switchover, clock: Clock = CLOCK) -> None:
        self._local = local
        self._switchover = switchover
        self._clock = clock
        self._changes = ChangeLog(local.log, SOURCE)
        self._due_at = -math.inf

    def run(self, worker: Worker) -> None:
        """Call `check` with each poll of the local server until the agent stops."""
        monitor = self._local.monitor
        while worker.keep_running():
            self.check(monitor.wait(after=monitor.state.number, timeout_s=POLL_WAIT_S))

    def check(self, state: ServerState) -> None:
        """Switch over if the primary in `state` rejects writes that a replica would accept. Never raises."""
        is_leaving_role = state.failing_over or self._local.in_prestop.is_set()
        if not state.is_primary or is_leaving_role or self._clock.now() < self._due_at:
            return
        error = self._local.disk_error(state)
        if not error:
            self._changes.last = ""
        elif self._switch_over(state):
            self._due_at = self._clock.now() + MIN_INTERVAL_S
            PodEvents(self._local, SOURCE).warn("DiskSwitchover", f"gave up the primary role: {error}")
            history.record(self._local, EntryKind.SWITCHOVER_REQUESTED, f"the primary rejected writes: {error}")
        else:
            self._due_at = self._clock.now() + RETRY_S

    def _switch_over(self, state: ServerState) -> bool:
        """Try to switch over, and return whether the local server has become a replica."""
        members = self._surviving_members({replica.at for replica in state.online_replicas})
        targets = {one.at for one in state.online_replicas if one.at in members and self._can_serve(one, state)}
        if not targets:
            self._changes.write("switchover skipped: no replica is a good copy with a working disk", warning=True)
            return False
        excluded = frozenset(replica.at for replica in state.online_replicas) - targets
        request = SwitchoverRequest(self._clock.now() + PRESTOP_SWITCHOVER_S, excluded, is_urgent=True)
        self._changes.write(self._switchover.switch_over(request))
        return self._local.monitor.refresh(POLL_TIMEOUT_S).is_replica

    def _can_serve(self, listed: ListedReplica, primary: ServerState) -> bool:
        """Query a replica, and return whether it has the primary's data and a working disk."""
        try:
            with self._switchover.connect_to_replica(listed.at) as link:
                replica = ServerInfo(info_fields(link.execute(("INFO", "replication", "persistence"))[0]))
        except OSError, MalformedReplyError:
            return False
        copy = Copy(has_data=replica.linked, lag_bytes=primary.offset - replica.offset, silent_s=listed.lag_s or 0)
        return is_good(copy) and not self._local.disk_error(replica)

    def _surviving_members(self, replicas: set[Address]) -> set[Address]:
        """Return the replicas that are members and whose Pods are not terminating.

        Returns all of them if the API server is unreachable. `connect_to_replica` still refuses a foreign replica.
        """
        if not replicas:
            return replicas
        env = self._local.environment
        try:
            api = self._local.api().with_timeout(API_TIMEOUT_S)
            surviving = surviving_hosts(env, api, other_members(env, api))
        except ValkeyctlError:
            return replicas
        return {address for address in replicas if address.host in surviving}
