"""Ranking of a shard's members by how recent their data is."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from dataclasses import replace
from typing import Protocol, TypeAlias

from valkeyctl.agent.member_status import Data, Kind
from valkeyctl.agent.monitor import ServerState

# ----------------------------------------------------------------------------------------------------------------------
# Whose data is newer: the members of a shard ranked by what they have, in the same way by everyone who asks.

Worth: TypeAlias = tuple[int, float]
"""The greater, the newer; comparable between the members of one shard, measured by the same Scale."""

NONE: Worth = (0, 0.0)
_OTHER_LOG, _ELSEWHERE, _LOG_OF_THE_END, _ON_STREAM, _COMPLETE = range(1, 6)

CLOCKS_S = 1.0
"""A replica's log is taken for newer than its primary's file if it was written to so much later: what the clocks of two
machines differ and what a write needs to get there is less."""


class RankedMember(Protocol):
    """What a member told of its data; a `Tale` does."""

    @property
    def data(self) -> Data:
        """The dataset that it has, or would have if its server started now."""
        ...

    @property
    def synced(self) -> bool | None:
        """Whether a replica was in sync when its primary was last heard."""
        ...


class CandidateRanking:
    """Measures the data of a primary and of its replicas, which `copies` are.

    The streams that a replica was in sync with when the primary was last heard are those of the primary's last run.
    Whatever has a place in them is newer than what only has one in another stream, and the higher offset is newer.
    Elsewhere the offset decides too: offsets go on from one replication id to the next, since a promoted replica and a
    primary that loads a snapshot go on counting.

    A log tells no offset. That of a primary, or of a replica that was in sync to the end, reaches to when it was last
    written to; that may be two seconds before its server died, so a living copy that was in sync comes before it. Not
    one that had fallen behind though its link stood: what still waited to be sent to it is in the log.
    """

    def __init__(self, copies: Iterable[RankedMember]) -> None:
        self._streams = {tale.data.replication_id for tale in copies if tale.synced and tale.data.kind is Kind.LIVE}

    def is_ahead(self, replica: RankedMember, primary: RankedMember) -> bool:
        """Whether a replica has newer data than its primary would load if that started now."""
        kinds = (replica.data.kind, primary.data.kind)
        if kinds[0] in (Kind.LOG, Kind.FULL_LOG) and kinds[1] is Kind.SNAPSHOT:
            # Only while the instance goes over from snapshots to logs, or back.
            return _is_later(replica, primary)
        if kinds == (Kind.SNAPSHOT, Kind.SNAPSHOT) and primary.data.offset is None and _is_later(primary, replica):
            # Taken by one that nobody had followed since it was promoted, while this replica was away.
            return False
        if kinds == (Kind.LIVE, Kind.LOG) and _fell_behind(replica.data, primary.data):
            return False
        return self.replica(replica) > self.primary(primary)

    def primary(self, tale: RankedMember) -> Worth:
        """What a primary's data is worth."""
        data = tale.data
        match data.kind:
            case Kind.NOTHING:
                return NONE
            case Kind.SNAPSHOT:
                return self._at_offset(data)
            case Kind.LOG:
                return (_LOG_OF_THE_END, (data.written_at or 0.0) + CLOCKS_S)
            case Kind.FULL_LOG | Kind.LIVE | Kind.UNKNOWN:
                return (_COMPLETE, 0.0)

    def replica(self, tale: RankedMember) -> Worth:
        """What a replica's copy is worth."""
        data = tale.data
        match data.kind:
            case Kind.NOTHING:
                return NONE
            case Kind.UNKNOWN:
                # As much as a copy can be worth.
                return (_ON_STREAM, float("inf"))
            case Kind.SNAPSHOT | Kind.LIVE:
                return self._at_offset(data)
            case Kind.LOG | Kind.FULL_LOG:
                return (_LOG_OF_THE_END if tale.synced else _OTHER_LOG, data.written_at or 0.0)

    def _at_offset(self, data: Data) -> Worth:
        # A snapshot without a place is of a server that nobody had followed since it started, or was promoted.
        at = float(-1 if data.offset is None else data.offset)
        return (_ON_STREAM if data.replication_id in self._streams else _ELSEWHERE, at)


def _fell_behind(copy: Data, log: Data) -> bool:
    """Whether a living copy hasn't even come as far as those that kept up with the log's server."""
    return copy.replication_id == log.replication_id and (copy.offset or 0) < (log.offset or 0)


def _is_later(one: RankedMember, other: RankedMember) -> bool:
    """Whether the file of `one` was surely written to after that of `other`."""
    return (one.data.written_at or 0.0) > (other.data.written_at or 0.0) + CLOCKS_S


# ----------------------------------------------------------------------------------------------------------------------
# How far replicas that keep up must have come, by their own last word.

ACK_S = 1.5
"""So lately a replica that keeps up has said how far it is: by itself it does so once a second."""

LOGS = frozenset({Kind.LOG, Kind.FULL_LOG})


class ReplicaOffsets:
    """How far the stream of the own server, a primary, was at each look since its replicas can have said that last.

    Under heavy writes megabytes were written since then: that is no lag. What its log has reaches as far, so that it
    counts also after its server's end, until one leads again or is linked to another.

    `place` is that stream's id and the offset that they must have reached; ("", 0) where there is none.
    """

    def __init__(self) -> None:
        self._looks: deque[tuple[float, int]] = deque()
        self.place = ("", 0)

    def note(self, state: ServerState) -> None:
        """Takes note of a look at the own server, which serves."""
        if state.is_replica:
            self.place = ("", 0) if state.link_up else self.place
            return
        stream = state.facts.get("master_replid", "")
        if stream != self.place[0]:
            self._looks.clear()
        if not self._looks or state.at > self._looks[-1][0]:
            self._looks.append((state.at, int(state.facts.get("master_repl_offset", "0"))))
        while len(self._looks) > 1 and self._looks[1][0] <= state.at - ACK_S:
            self._looks.popleft()
        self.place = (stream, self._looks[0][1])

    def placed(self, left: Data) -> Data:
        """What the server has left. A log tells no place itself, but has all that copies which kept up had by then."""
        stream, due = self.place
        if left.kind in LOGS and left.offset is None and due:
            return replace(left, replication_id=stream, offset=due)
        return left
