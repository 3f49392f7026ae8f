"""The `CLIENT PAUSE WRITE` with which the memory guard delays the writes of its shard (ADR 0030).

It always goes to the primary. A paused replica would keep buffering its primary's stream, and would discard that
buffer in a failover.

All callers of `CLIENT PAUSE` share one deadline, the latest. The guard renews a pause that expires if the agent dies,
and ends it early only if neither `pulumi up` nor a Sentinel has set a longer one.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

from valkeyctl.agent.env import THROTTLE_PAUSE_MS
from valkeyctl.agent.server.client import (
    KeptConnection,
    MalformedReplyError,
    Reply,
    ServerConnection,
    info_fields,
    string_reply,
)
from valkeyctl.dataplane.auth.acl import SENTINEL
from valkeyctl.dataplane.memory_budget import MAXMEMORY_CLIENTS

if TYPE_CHECKING:
    from valkeyctl.agent.topology.base import AgentTopology

RELEASE_MS = 100
"""What remains of a pause that is ended early. It leaves the time to restore a longer pause of another caller."""
SENTINEL_RESET_S = 0.5
"""Seconds between closing the Sentinels' connections during a pause."""
RECONNECT_S = 1.0


class WritePause:
    """The connection to the local server's primary, or to that server if it is the primary. Never raises."""

    def __init__(self, topology: AgentTopology, *, has_sentinels: bool) -> None:
        self._topology, self._has_sentinels = topology, has_sentinels
        self._connection = KeptConnection(self._open)
        self._primary: str | None = None
        self._is_paused = False
        self._max_buffers = 0
        self._connected_at = self._sentinels_reset_at = float("-inf")

    def connect(self) -> None:
        """Connect to the current primary, if there is one. Connecting to a busy server takes too long to put it off."""
        state = self._topology.local.monitor.state
        if not state.serving:
            return  # A busy server keeps its role.
        # No writes reach a replica whose link is down.
        primary = state.fields["master_host"] if state.link_up else None if state.is_replica else ""
        if primary != self._primary or (self._connection.link is not None and self._connection.link.is_closed()):
            self.end()
            self._connection.close()
            self._primary, self._connected_at = primary, float("-inf")
        if (
            self._connection.link is None
            and primary is not None
            and time.monotonic() - self._connected_at >= RECONNECT_S
        ):
            with suppress(OSError, MalformedReplyError):
                self._connection.open()
            self._connected_at = time.monotonic()

    def renew(self, max_queued: int) -> None:
        """Pause writes for `THROTTLE_PAUSE_MS` from now. Clients may queue `max_queued` bytes during the pause."""
        self.connect()
        if (link := self._connection.link) is None:
            return
        is_first, self._is_paused = not self._is_paused, True
        try:
            memory = link.execute(("CLIENT", "PAUSE", THROTTLE_PAUSE_MS, "WRITE"), ("INFO", "memory"))[1]
            buffers = int(info_fields(memory)["mem_clients_normal"])
            if is_first:
                self._max_buffers = buffers + max_queued
            elif buffers > self._max_buffers:
                _evict_clients(link, self._max_buffers)
            if self._has_sentinels and time.monotonic() - self._sentinels_reset_at >= SENTINEL_RESET_S:
                # A Sentinel's PUBLISH waits like a write, and its PINGs wait behind that, so it would start a
                # failover. On a new connection, it sends PING first.
                link.execute(("CLIENT", "KILL", "USER", SENTINEL, "TYPE", "normal"))
                self._sentinels_reset_at = time.monotonic()
        except (OSError, MalformedReplyError):
            self._connection.close()

    def end(self) -> None:
        """End the pause, unless another caller has a longer one. Valkey 8.0 does not report that, so it expires."""
        link, was_paused, self._is_paused = self._connection.link, self._is_paused, False
        if link is None or not was_paused:
            return
        query, shorten = ("INFO", "clients"), (("CLIENT", "UNPAUSE"), ("CLIENT", "PAUSE", RELEASE_MS, "WRITE"))
        try:
            if 0 < _remaining_ms(link.execute(query)[0]) <= THROTTLE_PAUSE_MS:
                # The transaction shows whether a longer pause has begun since the query.
                replies = link.execute(("MULTI",), query, *shorten, ("EXEC",))[-1]
                if isinstance(replies, list) and (other_ms := _remaining_ms(replies[0])) > THROTTLE_PAUSE_MS:
                    link.execute(("CLIENT", "PAUSE", other_ms, "WRITE"))
        except (OSError, MalformedReplyError):
            self._connection.close()

    def _open(self) -> ServerConnection:
        return self._topology.connect_to_upstream() if self._primary else self._topology.local.open()


def _evict_clients(link: ServerConnection, max_buffers: int) -> None:
    """Disconnect the clients with the largest buffers until at most `max_buffers` bytes remain.

    The server runs all queued writes at once when a pause ends, and copies them into the AOF and replication buffers.
    It applies `maxmemory-clients` before each command, so the lower value is needed only for the next one.
    """
    setting = link.execute(("CONFIG", "GET", MAXMEMORY_CLIENTS))[0]
    if isinstance(setting, list) and (configured := string_reply(setting[1])) != b"0":
        link.execute(*(("CONFIG", "SET", MAXMEMORY_CLIENTS, value) for value in (max_buffers, configured)))


def _remaining_ms(reply: Reply) -> int:
    return int(info_fields(reply).get("paused_timeout_milliseconds", "0"))
