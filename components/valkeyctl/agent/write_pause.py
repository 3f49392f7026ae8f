"""The `CLIENT PAUSE WRITE` with which the memory guard (ADR 30) and the preStop hook delay the writes of a shard.

It goes to the primary, or in a standby to the member with the relay, which then stops reading from the source.
"""

import time
from contextlib import suppress
from typing import Protocol

from valkeyctl.agent.config.live import ConfigSetError, config_get
from valkeyctl.agent.env import THROTTLE_PAUSE_MS
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.server.client import KeptConnection, info_fields
from valkeyctl.dataplane.auth.acl import SENTINEL
from valkeyctl.dataplane.connection.wire import MalformedReplyError, Reply, ServerConnection
from valkeyctl.dataplane.memory_budget import MAXMEMORY_CLIENTS as _CLIENTS
from valkeyctl.dataplane.replication.model import NO_PRIMARY
from valkeyctl.kube.labels import FAILOVER

RELEASE_MS = 100
"""What remains of a pause that is ended early. It leaves the time to restore a longer pause of another caller."""
SENTINEL_RESET_S = 0.5
"""Seconds between closing the Sentinels' connections during a pause."""
RECONNECT_S = 1.0
"""Seconds between attempts to connect."""


class Upstream(Protocol):
    """The way to the member that the local server replicates."""

    def connect_to_upstream(self) -> ServerConnection:
        """Return an authenticated connection to that member. Raises OSError."""
        ...


class WritePause:
    """The connection to the local server's primary, or to that server if it is the primary. Never raises."""

    def __init__(self, local: LocalMember, upstream: Upstream | None = None) -> None:
        """Create the pause, without starting it. Without an `upstream`, it goes only to the local server."""
        self._local = local
        self._upstream = upstream
        self._connection = KeptConnection(self._open)
        self._primary: str | None = None
        self._is_paused = False
        self._max_buffers = 0
        self._connected_at = float("-inf")
        self._sentinels_reset_at = float("-inf")

    def _open(self) -> ServerConnection:
        if self._primary and self._upstream is not None:
            return self._upstream.connect_to_upstream()
        return self._local.open()

    def connect(self) -> None:
        """Connect to the current primary, if there is one. Connecting to a busy server takes too long to put it off."""
        state = self._local.monitor.state
        if not state.serving:
            return  # A busy server keeps its role.
        host = state.fields.get("master_host", NO_PRIMARY.host)
        if state.is_replica and not state.link_up:
            primary = None  # No writes reach a replica whose link is down.
        elif host == NO_PRIMARY.host:
            primary = ""
        else:
            primary = host
        link = self._connection.link
        if primary != self._primary or (link is not None and link.is_closed()):
            self.end()
            self._connection.close()
            self._primary = primary
            self._connected_at = float("-inf")
        if not self._connection.link and primary is not None and time.monotonic() >= self._connected_at + RECONNECT_S:
            with suppress(OSError, MalformedReplyError):
                self._connection.open()
            self._connected_at = time.monotonic()

    def renew(self, pause_ms: int, *, max_queued: int) -> None:
        """Pause writes for `pause_ms` from now. Clients may queue `max_queued` bytes during the pause."""
        self.connect()
        if (link := self._connection.link) is None:
            return
        is_first = not self._is_paused
        self._is_paused = True
        try:
            memory = link.execute(("CLIENT", "PAUSE", pause_ms, "WRITE"), ("INFO", "memory"))[1]
            buffers = int(info_fields(memory)["mem_clients_normal"])
            if is_first:
                self._max_buffers = buffers + max_queued
            elif buffers > self._max_buffers and (old := config_get(link, [_CLIENTS])[_CLIENTS]) != "0":
                # Queued writes run at once when the pause ends. The server evicts clients before each command.
                link.execute(*(("CONFIG", "SET", _CLIENTS, value) for value in (self._max_buffers, old)))
            has_sentinels = self._local.environment.architecture == FAILOVER
            if has_sentinels and time.monotonic() - self._sentinels_reset_at >= SENTINEL_RESET_S:
                # A Sentinel's PUBLISH waits like a write, and its PINGs wait behind that, so it would start a
                # failover. On a new connection, it sends PING first.
                link.execute(("CLIENT", "KILL", "USER", SENTINEL, "TYPE", "normal"))
                self._sentinels_reset_at = time.monotonic()
        except OSError, MalformedReplyError, ConfigSetError:
            self._connection.close()

    def end(self) -> None:
        """End the pause, unless another caller has a longer one. Valkey 8.0 does not report that, so it expires."""
        link = self._connection.link
        was_paused = self._is_paused
        self._is_paused = False
        if link is None or not was_paused:
            return
        query = ("INFO", "clients")
        shorten = (("CLIENT", "UNPAUSE"), ("CLIENT", "PAUSE", RELEASE_MS, "WRITE"))
        try:
            if RELEASE_MS < _remaining_ms(link.execute(query)[0]) <= THROTTLE_PAUSE_MS:
                # The transaction shows whether a longer pause has begun since the query.
                replies = link.execute(("MULTI",), query, *shorten, ("EXEC",))[-1]
                if isinstance(replies, list) and (other_ms := _remaining_ms(replies[0])) > THROTTLE_PAUSE_MS:
                    link.execute(("CLIENT", "PAUSE", other_ms, "WRITE"))
        except OSError, MalformedReplyError:
            self._connection.close()


def _remaining_ms(reply: Reply) -> int:
    return int(info_fields(reply).get("paused_timeout_milliseconds", "0"))
