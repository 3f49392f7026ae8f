"""The shutdown of a replication group's primary."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from valkeyctl.agent.env import THROTTLE_PAUSE_MS
from valkeyctl.agent.log import Log
from valkeyctl.agent.server.client import MalformedReplyError, RawErrorReply, ServerConnection, info_fields
from valkeyctl.agent.server.monitor import ServerPoller
from valkeyctl.agent.shutdown.switchover import POLL_TIMEOUT_S, ShutdownSwitchover
from valkeyctl.agent.shutdown.teardown import SOURCE
from valkeyctl.dataplane.cluster.parse import REQUEST_ACK
from valkeyctl.dataplane.info import ListedReplica
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import failover_to, switchover_result


def writes_paused(connect_local: Callable[[], ServerConnection]) -> bool:
    """Return whether `CLIENT PAUSE` is in effect, as before an instance is paused. False on a connection error.

    The shorter pause of the memory guard does not count.
    """
    try:
        with connect_local() as link:
            info = info_fields(link.execute(("INFO", "clients"))[0])
    except (OSError, MalformedReplyError):
        return False
    return info.get("paused_reason") == "client_pause" and int(info["paused_timeout_milliseconds"]) > THROTTLE_PAUSE_MS


class ReplicationShutdown(ShutdownSwitchover):
    """A switchover by `FAILOVER TO`, in a replication group without Sentinels."""

    _CATCH_UP_MS = 4000
    """Milliseconds for a replica to catch up while writes are paused. After that, the primary keeps its role."""
    _POLL_S = 0.02
    _REQUEST_ACKS_S = 1.0

    def __init__(
        self,
        monitor: ServerPoller,
        connect_local: Callable[[], ServerConnection],
        server_of: Callable[[Member], ServerConnection],
        member_at: Callable[[str], Member | None],
        log: Log,
    ) -> None:
        """Create the switchover. `connect_local` and `server_of` return authenticated connections, or raise OSError."""
        super().__init__(monitor, log, member_at)
        self._connect_local = connect_local
        self._server_of = server_of

    def _switch_to(self, replica: ListedReplica, deadline: float) -> None:
        member = self._member_at(replica.at.host)
        if member is None:
            return
        try:
            with self._connect_local() as link:
                reply = link.execute(failover_to(replica.at, self._CATCH_UP_MS))[0]
        except (OSError, MalformedReplyError) as error:
            self._log.warning(SOURCE, f"cannot send FAILOVER TO {member} to the local server: {error}")
            return
        if isinstance(reply, RawErrorReply):
            self._log.warning(SOURCE, f"the local server rejected FAILOVER TO {member}: {reply.text}")
            return
        threading.Thread(target=self._request_acks, args=(member,), name="request-acks", daemon=True).start()
        deadline = min(deadline, time.monotonic() + self._CATCH_UP_MS / 1000 + 1.0)
        while time.monotonic() < deadline:
            state = self._monitor.refresh(POLL_TIMEOUT_S)
            if not state.serving or switchover_result(state.fields) is not None:
                return
            time.sleep(self._POLL_S)

    def _request_acks(self, member: Member) -> None:
        """Make the replica acknowledge its offset now. `FAILOVER` waits for that, and it happens only once a second.

        The replica sends the acknowledgment only to its primary, so no reply is read on this connection.
        """
        deadline = time.monotonic() + self._REQUEST_ACKS_S
        try:
            with self._server_of(member) as link:
                while time.monotonic() < deadline:
                    link.send(REQUEST_ACK)
                    time.sleep(self._POLL_S)
        except (OSError, MalformedReplyError):
            pass
