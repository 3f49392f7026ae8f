"""The measurement of the local replica's lag.

A replica's own `INFO` shows a link that is up, however far behind it is. Only the primary's offset reveals the lag.
"""

import time

from valkeyctl.agent.local_member import POLL_WAIT_S, LocalMember
from valkeyctl.agent.member_status import PING_S
from valkeyctl.agent.server.client import KeptConnection, replication_info
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.agent.write_pause import Upstream
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.copies import Copy
from valkeyctl.dataplane.replication.model import is_relay
from valkeyctl.dataplane.server_info import ServerInfo

INTERVAL_S = 0.9
"""Minimum seconds between two queries to the primary. It is just below the interval of the local polls."""
NO_COPY = Copy(has_data=False)


class LagMeter:
    """The loop that compares the local replica's offset with its primary's.

    Attributes:
        copy: The result of the latest measurement. Any thread may read it.
    """

    def __init__(self, local: LocalMember, upstream: Upstream) -> None:
        self._monitor = local.monitor
        self._connection = KeptConnection(upstream.connect_to_upstream)
        self._previous: ServerState | None = None
        self._primary: ServerInfo | None = None
        self._contact_at = float("-inf")
        self.copy = NO_COPY

    def run(self, worker: Worker) -> None:
        """Call `measure` right after each poll, so that the local offset is current, until the agent stops."""
        while worker.keep_running():
            self.measure(self._monitor.wait(after=self._monitor.state.number, timeout_s=POLL_WAIT_S))

    def measure(self, state: ServerState) -> None:
        """Update `copy` from a poll of the local server and, for a linked replica, from its primary. Never raises."""
        # The lag behind a source outside the instance is the same for all members, so it is no flaw of this one.
        if not state.linked or is_relay(state.upstream):
            self._connection.close()
            self._previous = None
            self.copy = self._without_query(state)
            return
        previous = self._previous
        bytes_per_s = 0.0
        if previous is None or previous.upstream != state.upstream:
            self._connection.close()
        elif state.at - previous.at < INTERVAL_S:
            return
        else:
            bytes_per_s = max(0, state.offset - previous.offset) / (state.at - previous.at)
        self._previous = state
        if self._query_primary(state):
            self._contact_at = time.monotonic()
        silent_s = time.monotonic() - self._contact_at
        self.copy = Copy(lag_bytes=self._lag_bytes(state), bytes_per_s=bytes_per_s, silent_s=silent_s)

    def _without_query(self, state: ServerState) -> Copy:
        if state.is_primary or state.linked:
            return Copy()
        if state.link_down_s is None or not state.outside_full_sync:
            return NO_COPY
        return Copy(lag_bytes=self._lag_bytes(state), silent_s=state.link_down_s)

    def _query_primary(self, state: ServerState) -> bool:
        """Read the primary's offset, and return whether the replica is in contact with it."""
        try:
            self._primary = replication_info(self._connection.open())
        except TimeoutError:
            self._connection.close()
            return False
        except OSError, MalformedReplyError:
            # A primary that rejects the agent, as at `maxclients`, may still serve its replica well.
            self._connection.close()
            return state.link_idle_s <= PING_S
        return True

    def _lag_bytes(self, state: ServerState) -> int:
        """Return the distance to the last known offset of the primary, or 0 if that belongs to another stream."""
        primary = self._primary
        if primary is None or primary.fields.get("master_replid") != state.fields.get("master_replid"):
            return 0
        return max(0, primary.offset - state.offset)
