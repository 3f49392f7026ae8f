"""The detection of writes that the local server acknowledged as a primary, and that its successor lacks (ADR 8).

A promoted server reports where it left its predecessor's replication stream, in `master_replid2` and
`second_repl_offset`. A higher offset of the predecessor proves no loss, because pings, published messages, expiry and
eviction advance it too. So a loss also needs a change that `has_changed_by_write` attributes to a client.
"""

import threading
from contextlib import suppress
from dataclasses import dataclass

from valkeyctl.agent.data_loss import report_lost_writes
from valkeyctl.agent.local_member import POLL_WAIT_S, LocalMember
from valkeyctl.agent.server.client import replication_info
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.write_pause import Upstream
from valkeyctl.dataplane.command_counts import CHANGES, has_changed_by_write
from valkeyctl.dataplane.connection.wire import MalformedReplyError
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.wait import Poll

QUERY_TIMEOUT_S = 10.0
_QUERY_RETRY_S = 1.0


@dataclass(frozen=True)
class ObservedWrite:
    """A part of the stream `replication_id`, between the offsets of two polls, that contains a client's write.

    `parent_id` is the stream that the server left when it was promoted.
    """

    replication_id: str
    start: int
    end: int
    parent_id: str | None = None

    def is_on_abandoned_branch(self, successor: ServerInfo) -> bool:
        """Return whether `successor` has remained the primary throughout, as after a `REPLICAOF NO ONE` here."""
        return successor.is_primary and _stream(successor) == self.parent_id

    def missing_bytes(self, successor: ServerInfo) -> int:
        """Return how many bytes up to `end` a later primary lacks, or 0 unless the write is certainly among them."""
        if self.is_on_abandoned_branch(successor):
            return self.end - self.start
        if not successor.is_primary or successor.fields.get("master_replid2") != self.replication_id:
            return 0
        last_shared = int(successor.fields["second_repl_offset"]) - 1
        return self.end - last_shared if last_shared <= self.start else 0


def write_between(before: ServerInfo, after: ServerInfo) -> ObservedWrite | None:
    """Return the write that two polls of one primary prove, or None. A save in between can hide it. Pure."""
    is_same_primary = before.is_primary and after.is_primary and _stream(before) == _stream(after)
    has_advanced = is_same_primary and _changes(after) > _changes(before) and after.offset > before.offset
    if has_advanced and has_changed_by_write(before.fields, after.fields):
        return ObservedWrite(_stream(after), before.offset, after.offset, after.fields.get("master_replid2"))
    return None


def _stream(server: ServerInfo) -> str:
    return server.fields.get("master_replid", "")


def _changes(server: ServerInfo) -> int:
    return int(server.fields.get(CHANGES, "0"))


class LostWriteDetector:
    """A listener of the monitor that looks for the server's last write in the history that replaces its own.

    The successor is another member after a failover, or the local server after a restart from an RDB file.
    """

    def __init__(self, local: LocalMember, upstream: Upstream) -> None:
        self._local = local
        self._upstream = upstream
        self._previous = ServerInfo({})
        self._last_write: ObservedWrite | None = None

    def on_poll(self, state: ServerState) -> None:
        """Process a poll of the local server. Does not block."""
        if not state.serving:
            return
        write = write_between(self._previous, state) or self._last_write
        self._previous = state
        self._last_write = write
        # Until it has synchronized, a demoted server still has its data, and may be promoted again.
        is_settled = state.is_primary or state.linked
        if write is not None and is_settled and _stream(state) != write.replication_id:
            self._last_write = None
            threading.Thread(target=self._check, args=(write, state), name="lost-writes", daemon=True).start()

    def _check(self, write: ObservedWrite, state: ServerState) -> None:
        if state.is_primary:
            successor = state
            event = "it restarted from a file"
        else:
            self._local.monitor.wait(state.number - 1, POLL_WAIT_S)  # The connection follows the published state.
            successor = self._query_upstream()
            was_second = successor is not None and write.is_on_abandoned_branch(successor)
            event = "it was demoted in favor of a primary" if was_second else "a failover promoted a replica"
        if successor is not None and (missing := write.missing_bytes(successor)):
            report_lost_writes(self._local, f"{event} that lacked at least {missing:,} bytes of its replication stream")

    def _query_upstream(self) -> ServerInfo | None:
        for _ in Poll("the new primary", QUERY_TIMEOUT_S, _QUERY_RETRY_S):
            with suppress(OSError, MalformedReplyError), self._upstream.connect_to_upstream() as link:
                return replication_info(link)
        return None
