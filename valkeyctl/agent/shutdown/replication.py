"""The shutdown of a replication group's primary."""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING

from valkeyctl.agent.env import THROTTLE_PAUSE_MS
from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.client import MalformedReplyError, RawErrorReply, info_fields
from valkeyctl.agent.shutdown.switchover import POLL_TIMEOUT_S, SOURCE, GroupSwitchover
from valkeyctl.agent.status.reporter import StatusReporter
from valkeyctl.dataplane.cluster.parse import REQUEST_ACK
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import failover_to, switchover_result
from valkeyctl.dataplane.wait import Poll

if TYPE_CHECKING:
    from valkeyctl.agent.reconcile.routing import ClientRouter


class ReplicationShutdown:
    """The `prestop.Shutdown` of a replication group's member.

    Attributes:
        router: The routing loop, once the agent has loaded it.
    """

    def __init__(self, local: LocalMember, status: StatusReporter, mode: FailoverMode) -> None:
        self._local, self._status, self._mode = local, status, mode
        self.router: ClientRouter | None = None

    def switch_over(self, deadline: float) -> str:
        """Switch over through the failover mode, and route the clients to the new primary."""
        self._status.stopping = True
        if _writes_paused(self._local):
            self._mode.prepare_shutdown()
            outcome = "switchover skipped: CLIENT PAUSE is in effect because all members are about to stop"
        else:
            outcome = self._mode.switch_over(deadline)
        if self.router is not None:
            self.router.route_to_new_primary()
        return outcome

    def prepare_teardown(self) -> None:
        """Report the server as stopping, and keep fencing from interrupting its shutdown."""
        self._status.stopping = True
        self._mode.prepare_shutdown()


def _writes_paused(local: LocalMember) -> bool:
    """Return whether `CLIENT PAUSE` is in effect, as before an instance is paused. False on a connection error.

    The shorter pause of the memory guard does not count.
    """
    try:
        with local.connect() as link:
            info = info_fields(link.execute(("INFO", "clients"))[0])
    except (OSError, MalformedReplyError):
        return False
    return info.get("paused_reason") == "client_pause" and int(info["paused_timeout_milliseconds"]) > THROTTLE_PAUSE_MS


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
            if not state.serving or switchover_result(state.fields) is not None:
                return

    def _request_acks(self, member: Member) -> None:
        """Make the replica acknowledge its offset now. `FAILOVER` waits for that, and it happens only once a second.

        The replica sends the acknowledgment only to its primary, so no reply is read on this connection.
        """
        with suppress(OSError, MalformedReplyError), self._group.connect_to(member) as link:
            for _ in Poll("the replica's acknowledgment", self._REQUEST_ACKS_S, self._POLL_S):
                link.send(REQUEST_ACK)
