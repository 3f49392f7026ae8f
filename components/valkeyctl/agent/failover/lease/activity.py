"""The use of the local server by clients, as its polls show it. Pure.

A primary gives way to replicas in one other zone only if it serves no client, and they have its last write (ADR 15).
The counters are those of https://valkey.io/commands/info/.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.server_info import ServerInfo

PING_BYTES = len(b"*1\r\n$4\r\nPING\r\n")
"""The size of a primary's ping in the replication stream. Every other command is longer."""
_CHANGES = "rdb_changes_since_last_save"
_READ_FIELDS = ("keyspace_hits", "keyspace_misses")
_EXPIRY_FIELDS = ("expired_keys", "expired_fields")


@dataclass(frozen=True)
class ClientActivity:
    """What the polls so far show of the clients. Before the first poll, the server counts as busy.

    Times are `fencing.boot_time` values, in seconds.

    Attributes:
        since: When the server process was first polled, or last polled as a linked replica. A replica that has not
            acknowledged since then may have an offset of another replication stream.
        served_at: When a poll last showed a read, a write or a published message.
        last_write_from: A replica with a lower replication offset lacks all writes between the last two polls that had
            any. A replica that has reached it can lack only those writes, as after any failover.
        last_poll: The poll with which the next one is compared.
    """

    since: float = math.inf
    served_at: float = math.inf
    last_write_from: float = math.inf
    last_poll: ServerInfo = field(default_factory=lambda: ServerInfo({}))

    def after(self, poll: ServerInfo, now: float) -> ClientActivity:
        """Return the activity including `poll`, which must be that of a serving server."""
        if poll.link_up or poll.run_id != self.last_poll.run_id:
            # It is unknown which part of the stream so far contains writes, so a successor needs all of it.
            return ClientActivity(since=now, served_at=now, last_write_from=_offset(poll), last_poll=poll)
        if _has_written(self.last_poll, poll):
            # A replica that has received only a ping since the last poll has none of these writes.
            beyond_a_ping = _offset(self.last_poll) + PING_BYTES + 1
            return replace(self, served_at=now, last_write_from=beyond_a_ping, last_poll=poll)
        if _differ(self.last_poll, poll, *_READ_FIELDS):
            return replace(self, served_at=now, last_poll=poll)
        return replace(self, last_poll=poll)


def _has_written(before: ServerInfo, after: ServerInfo) -> bool:
    """Return whether a client may have written or published between two polls.

    The count of changes misses a published message, and a write that was followed by an RDB save. The replication
    offset has both, but pings and expired keys advance it too.
    """
    if int(after.fields.get(_CHANGES, "0")) > int(before.fields.get(_CHANGES, "0")):
        return True
    has_commands = _offset(after) - _offset(before) > PING_BYTES
    has_saved = _differ(before, after, _CHANGES, "rdb_last_save_time")
    may_be_expiry = _differ(before, after, *_EXPIRY_FIELDS)
    return has_commands and (has_saved or not may_be_expiry)


def _differ(before: ServerInfo, after: ServerInfo, *names: str) -> bool:
    return any(before.fields.get(name) != after.fields.get(name) for name in names)


def _offset(server: ServerInfo) -> int:
    return int(server.fields.get("master_repl_offset", "0"))
