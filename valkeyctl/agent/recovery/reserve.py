"""A reserved connection to the local server, for when clients have used up `maxclients`.

Valkey exempts no user or socket from that limit. Without a connection that is already open, the agent could neither
raise the limit nor change the server's role.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress

from valkeyctl.agent.server.client import BorrowedConnection, MalformedReplyError, ServerConnection
from valkeyctl.agent.server.monitor import ServerPoller
from valkeyctl.agent.threads import Worker

BORROW_TIMEOUT_S = 0.5
"""Seconds to wait while another thread uses the reserved connection."""
POLL_WAIT_S = 5.0
"""Seconds to wait for the next poll. It exceeds the poll interval, so that each poll wakes the thread only once."""


class ReservedConnection:
    """The source of connections to the local server, which keeps one open in reserve. Thread-safe."""

    def __init__(self, monitor: ServerPoller, connect: Callable[[], ServerConnection]) -> None:
        """Store the dependencies. `connect` opens an authenticated connection, as `client.connect_authenticated`."""
        self._monitor, self._connect = monitor, connect
        self._lock = threading.Lock()
        self._link: ServerConnection | None = None

    def connect(self) -> ServerConnection:
        """Return a new connection, or the reserved one if the server rejects that. The caller must close it soon.

        Raises OSError or MalformedReplyError.
        """
        try:
            return self._connect()
        # A full server writes an error and closes the connection, so the reset may arrive first.
        except (PermissionError, ConnectionResetError):
            if not self._lock.acquire(timeout=BORROW_TIMEOUT_S):
                raise
            if self._link is None or self._link.is_closed():
                self._lock.release()
                raise
            return BorrowedConnection(self._link, self._lock.release)

    def run(self, worker: Worker) -> None:
        """Call `refresh` after each poll of a serving server, until the agent stops."""
        state = self._monitor.state
        while worker.keep_running():
            state = self._monitor.wait(after=state.number, timeout_s=POLL_WAIT_S)
            if state.serving:
                self.refresh()

    def refresh(self) -> None:
        """Open the reserved connection, or send `PING` so that the server's `timeout` does not close it."""
        with self._lock, suppress(OSError, MalformedReplyError):
            if self._link is not None and not self._link.is_closed():
                self._link.execute(("PING",))
                return
            if self._link is not None:
                self._link.close()
            self._link = self._connect()
