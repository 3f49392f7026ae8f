"""Ranking of a shard's members by how recent their data is.

All agents use the same ranking, so they choose the same failover candidate from the same statuses.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import replace
from typing import Protocol, TypeAlias

from valkeyctl.agent.member_status import Data, Kind
from valkeyctl.agent.monitor import ServerState

# ----------------------------------------------------------------------------------------------------------------------
# Candidate ranking.

Worth: TypeAlias = tuple[int, float]
"""A sort key for data: (tier, offset or modification time). Greater is newer.

Two keys are comparable only if the same `CandidateRanking` produced them.
"""

NONE: Worth = (0, 0.0)
_STALE_AOF, _OTHER_STREAM, _RECENT_AOF, _CURRENT_STREAM, _COMPLETE = range(1, 6)

CLOCKS_S = 1.0
"""Seconds by which one member's file must be more recent than another's to count as newer.

This covers the clock skew between two machines plus the replication delay.
"""


class RankedMember(Protocol):
    """The part of a member's status that the ranking uses. `MemberStatus` implements it."""

    @property
    def data(self) -> Data:
        """Return the data that the member has, or would load if its server started now."""
        ...

    @property
    def synced(self) -> bool | None:
        """Return whether the replica was in sync when its primary was last reachable; None if unknown."""
        ...


class CandidateRanking:
    """The ranking of the data of a primary and its replicas, which are given as `copies`.

    From newest to oldest:

    1. A primary's live data, its `appendfsync always` AOF, or its data of unknown kind.
    2. Live data or an RDB from the primary's last run, that is, with the replication ID of an in-sync replica. The
       higher offset wins. A replica's data of unknown kind ranks at the top of this tier.
    3. The AOF of the primary or of a replica that was in sync. An AOF has no offset, so the later modification time
       wins. It ranks below an in-sync replica because it can lack the last two seconds of writes.
    4. Live data or an RDB with another replication ID. The higher offset wins here too, because offsets continue across
       IDs when a replica is promoted or a primary loads an RDB.
    5. The AOF of any other replica.

    `is_ahead` makes exceptions. In particular, a replica that lagged while its link was up is not ahead of the
    primary's AOF, which contains the writes that were still waiting to be sent.
    """

    def __init__(self, copies: Iterable[RankedMember]) -> None:
        self._streams = {
            status.data.replication_id for status in copies if status.synced and status.data.kind is Kind.LIVE
        }

    def is_ahead(self, replica: RankedMember, primary: RankedMember) -> bool:
        """Return whether `replica` has newer data than `primary` would load if it started now."""
        kinds = (replica.data.kind, primary.data.kind)
        if kinds[0] in (Kind.LOG, Kind.FULL_LOG) and kinds[1] is Kind.SNAPSHOT:
            # This occurs only while the instance changes between RDB and AOF persistence.
            return _is_later(replica, primary)
        if kinds == (Kind.SNAPSHOT, Kind.SNAPSHOT) and primary.data.offset is None and _is_later(primary, replica):
            # The primary saved this RDB after its promotion, with no replica attached, while this replica was down.
            return False
        if kinds == (Kind.LIVE, Kind.LOG) and _fell_behind(replica.data, primary.data):
            return False
        return self.replica(replica) > self.primary(primary)

    def primary(self, tale: RankedMember) -> Worth:
        """Return the sort key of a primary's data."""
        data = tale.data
        match data.kind:
            case Kind.NOTHING:
                return NONE
            case Kind.SNAPSHOT:
                return self._at_offset(data)
            case Kind.LOG:
                return (_RECENT_AOF, (data.written_at or 0.0) + CLOCKS_S)
            case Kind.FULL_LOG | Kind.LIVE | Kind.UNKNOWN:
                return (_COMPLETE, 0.0)

    def replica(self, tale: RankedMember) -> Worth:
        """Return the sort key of a replica's data."""
        data = tale.data
        match data.kind:
            case Kind.NOTHING:
                return NONE
            case Kind.UNKNOWN:
                # Unknown data may be the newest, so give it the highest rank that a replica can have.
                return (_CURRENT_STREAM, float("inf"))
            case Kind.SNAPSHOT | Kind.LIVE:
                return self._at_offset(data)
            case Kind.LOG | Kind.FULL_LOG:
                return (_RECENT_AOF if tale.synced else _STALE_AOF, data.written_at or 0.0)

    def _at_offset(self, data: Data) -> Worth:
        # An RDB has no offset if no replica attached to its server since that started or was promoted.
        offset = float(-1 if data.offset is None else data.offset)
        return (_CURRENT_STREAM if data.replication_id in self._streams else _OTHER_STREAM, offset)


def _fell_behind(copy: Data, log: Data) -> bool:
    """Return whether a live replica is behind the offset that the primary's AOF is known to contain."""
    return copy.replication_id == log.replication_id and (copy.offset or 0) < (log.offset or 0)


def _is_later(one: RankedMember, other: RankedMember) -> bool:
    """Return whether the file of `one` was modified after that of `other`, allowing for clock skew."""
    return (one.data.written_at or 0.0) > (other.data.written_at or 0.0) + CLOCKS_S


# ----------------------------------------------------------------------------------------------------------------------
# The offset that a replica without lag must have acknowledged.

ACK_S = 1.5
"""Maximum age, in seconds, of a healthy replica's last acknowledgment. Replicas acknowledge once a second."""

LOGS = frozenset({Kind.LOG, Kind.FULL_LOG})


class ReplicaOffsets:
    """The local primary's replication offset as of about `ACK_S` ago, which is the baseline for replica lag.

    The current offset would overstate the lag: under heavy load, megabytes are written between two acknowledgments. The
    primary's AOF reaches at least the baseline, so the baseline stays valid after the server exits, until a server in
    this Pod is a primary again or is linked to one.

    Attributes:
        place: The replication ID and the baseline offset; ("", 0) if there is none.
    """

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque()
        self.place = ("", 0)

    def note(self, state: ServerState) -> None:
        """Update the baseline from a poll of the local server, which must be serving."""
        if state.is_replica:
            self.place = ("", 0) if state.link_up else self.place
            return
        stream = state.facts.get("master_replid", "")
        if stream != self.place[0]:
            self._samples.clear()
        if not self._samples or state.at > self._samples[-1][0]:
            self._samples.append((state.at, int(state.facts.get("master_repl_offset", "0"))))
        while len(self._samples) > 1 and self._samples[1][0] <= state.at - ACK_S:
            self._samples.popleft()
        self.place = (stream, self._samples[0][1])

    def placed(self, left: Data) -> Data:
        """Add the baseline to `left`, the data on disk, if that is an AOF without an offset of its own."""
        stream, due = self.place
        if left.kind in LOGS and left.offset is None and due:
            return replace(left, replication_id=stream, offset=due)
        return left
