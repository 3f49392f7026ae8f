"""The activity of the applications on the local server, as its polls count their commands. Pure.

A primary gives way to replicas in one other zone only if it serves no client, and they have its last write (ADR 15).
"""

import math
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.command_counts import PING_BYTES, CommandCounts
from valkeyctl.dataplane.server_info import ServerInfo


@dataclass(frozen=True)
class ClientActivity:
    """What the polls so far show of the clients. Before the first poll, the server counts as busy.

    Times are `fencing.boot_time` values, in seconds.

    Attributes:
        since: When the server process was first polled, or last polled as a linked replica. A replica that has not
            acknowledged since then may have an offset of another replication stream.
        served_at: When a poll last showed a new command of an application.
        last_write_from: A replica with a lower replication offset lacks all writes between the last two polls that had
            any. A replica that has reached it can lack only those writes, as after any failover.
        run_id: The server process of the last poll.
        counts: The counts of the last poll.
    """

    since: float = math.inf
    served_at: float = math.inf
    last_write_from: float = math.inf
    run_id: str | None = None
    counts: CommandCounts = field(default_factory=CommandCounts)

    def after(self, poll: ServerInfo, now: float) -> ClientActivity:
        """Return the activity including `poll`, which must be that of a serving server. It may repeat the last one."""
        counts = CommandCounts.of(poll)
        if poll.link_up or poll.run_id != self.run_id:
            # It is unknown which part of the stream so far contains writes, so a successor needs all of it.
            return ClientActivity(now, served_at=now, last_write_from=counts.offset, run_id=poll.run_id, counts=counts)
        if counts == self.counts or not counts.may_have_received_any_since(self.counts):
            return replace(self, counts=counts)
        if not counts.may_have_written_since(self.counts):
            return replace(self, served_at=now, counts=counts)
        # A replica that has received only a ping since the last poll has none of these writes.
        beyond_a_ping = self.counts.offset + PING_BYTES + 1
        return replace(self, served_at=now, last_write_from=beyond_a_ping, counts=counts)

    def is_unchanged_in(self, demoted: ServerInfo) -> bool:
        """Return whether the server is known to have finished no command of an application since the last poll.

        The demotion has closed the blocked clients, so their number shows nothing.
        """
        return demoted.run_id == self.run_id and not CommandCounts.of(demoted).may_have_finished_any_since(self.counts)
