"""The ranking of candidates for the primary role, for every topology and failover mode. Pure.

Callers decide which members are eligible; this module decides which of them is best:

- `tier_of` ranks copies of the data by their origin, because an AOF has no offset to compare. `CandidateRanking`
  applies it to what agents report, even of stopped servers, and `replication.election` to what servers report.
- `best_first` orders running servers whose offsets are comparable, for a failover or a switchover.

The ranking is deterministic, so agents that have the same information choose the same candidate without coordination.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from enum import IntEnum, StrEnum
from typing import Protocol

from valkeyctl.dataplane.model import Member

IN_FLIGHT_BYTES = 1 << 16
"""The granularity of replication lag in a switchover. Servers are not all queried at the same instant, so smaller
differences are noise, and would make the choice flap between passes."""


@dataclass(frozen=True)
class Candidate:
    """The properties of a running server that decide its rank. A caller leaves out those that it does not know.

    Attributes:
        member: The server's member, or None if only its address is known.
        offset: The replication offset in bytes.
        disk_ok: The server's last write to disk succeeded.
        requested: A switchover to this member was requested. Never set it for a failover, where it would lose writes.
        was_linked: The server is a replica whose link has been up since it started.
        desired: The member is in the spec, so no scale-in is about to remove it.
        preferred: The spec names this member as the primary. Unlike `requested`, this only breaks ties.
        is_primary: The server reports the primary role.
        was_primary: The member is the last known primary.
        replicas: The number of members that replicate this server.
        keys: The number of keys.
    """

    member: Member | None
    offset: int = 0
    disk_ok: bool = True
    requested: bool = False
    was_linked: bool = False
    desired: bool = True
    preferred: bool = False
    is_primary: bool = False
    was_primary: bool = False
    replicas: int = 0
    keys: int = 0


def _rank(candidate: Candidate) -> tuple[int, ...]:
    """Return the sort key of a running server. Greater is better."""
    return (
        # A switchover waits for its target to catch up, so these two can outrank the offset without losing writes.
        candidate.disk_ok,
        candidate.requested,
        candidate.offset,
        # The rest breaks ties between servers with the same data.
        candidate.was_linked,
        candidate.desired,
        candidate.preferred,
        candidate.was_primary,
        candidate.replicas,
        candidate.keys,
        _lowest_ordinal(candidate),
    )


def _lowest_ordinal(candidate: Candidate) -> int:
    return -candidate.member.ordinal if candidate.member else 0


def best_first[Node](nodes: Iterable[Node], describe: Callable[[Node], Candidate]) -> list[Node]:
    """Sort running servers from the best candidate to the worst. Equal candidates keep their order."""
    return sorted(nodes, key=lambda node: _rank(describe(node)), reverse=True)


def failover_target[Node](nodes: Iterable[Node], describe: Callable[[Node], Candidate]) -> Node:
    """Return the best server to promote when the primary is gone. `nodes` must not be empty."""
    return best_first(nodes, describe)[0]


def switchover_target[Node](
    replicas: Iterable[Node], describe: Callable[[Node], Candidate], *, primary_offset: int
) -> Node | None:
    """Return the best replica to switch over to, or None. Lag is compared in units of `IN_FLIGHT_BYTES`."""

    def with_rounded_lag(replica: Node) -> Candidate:
        candidate = describe(replica)
        lag = max(0, primary_offset - candidate.offset)
        return replace(candidate, offset=primary_offset - lag // IN_FLIGHT_BYTES * IN_FLIGHT_BYTES)

    return next(iter(best_first(replicas, with_rounded_lag)), None)


def least_data_loss[Node](nodes: Iterable[Node], describe: Callable[[Node], Candidate]) -> Node:
    """Return the server with the most keys. Use it if offsets are not comparable and the user accepts data loss."""
    return max(best_first(nodes, describe), key=lambda node: describe(node).keys)


def initial_primary[Node](nodes: Iterable[Node], describe: Callable[[Node], Candidate]) -> Node:
    """Return the first primary among empty servers.

    A server that already has replicas outranks the preferred one, so that an interrupted bootstrap resumes.
    """

    def rank(node: Node) -> tuple[int, ...]:
        candidate = describe(node)
        return (
            candidate.desired,
            candidate.replicas > 0,
            candidate.preferred,
            candidate.is_primary,
            candidate.was_primary,
            _lowest_ordinal(candidate),
        )

    return max(nodes, key=rank)


class DataKind(StrEnum):
    """The source of a member's dataset, ordered from the least to the most that is known about it."""

    UNKNOWN = "unknown"
    """The memory of a server that has not responded or was not polled yet. It may hold the newest data."""

    NONE = "no data"
    """No data to load, or a replica that never completed a full sync."""
    RDB = "RDB"
    """An RDB file. Writes after the save are lost."""
    AOF = "AOF"
    """An AOF. It may lack up to two seconds of acknowledged writes, which the server buffers during an fsync."""
    COMPLETE_AOF = "fsynced AOF"
    """An AOF written with `appendfsync always`, which has every acknowledged write."""
    IN_MEMORY = "in memory"
    """The memory of a server that is a primary, or has synced with one since it started."""


@dataclass(frozen=True)
class DataState:
    """The dataset that a member has, or would load if its server started now.

    Attributes:
        kind: The source of the data.
        replication_id: The replication stream, or "" if unknown.
        offset: The position in that stream in bytes, or None if unknown. An AOF records no offset. For a primary's AOF,
            this is the offset that in-sync replicas had reached when the server exited, if the agent saw it run.
        written_at: The file's modification time, in Unix seconds on the member's machine. None for data in memory.
    """

    kind: DataKind = DataKind.NONE
    replication_id: str = ""
    offset: int | None = None
    written_at: float | None = None


AOF_KINDS = frozenset({DataKind.AOF, DataKind.COMPLETE_AOF})


class Tier(IntEnum):
    """How new a copy of the data is, judged by its origin. A copy in a greater tier is newer, whatever its offset."""

    NO_DATA = 0
    STALE_AOF = 1
    """The AOF of a replica that is not known to have been in sync."""
    OTHER_STREAM = 2
    """Live data or an RDB that is not known to be from the primary's last run."""
    RECENT_AOF = 3
    """The AOF of the primary or of a replica that was in sync. It can lack the last two seconds of writes."""
    CURRENT_STREAM = 4
    """Live data or an RDB from the primary's last run. A replica's data of unknown kind may be that."""
    COMPLETE = 5
    """The primary's live data, its `appendfsync always` AOF, or its data of unknown kind. No replica has more."""


def tier_of(kind: DataKind, *, of_primary: bool = False, current: bool = False) -> Tier:
    """Rank a copy of the data. `of_primary` marks the last primary's own copy, and `current` one from its last run."""
    if kind is DataKind.NONE:
        return Tier.NO_DATA
    if of_primary and kind in (DataKind.IN_MEMORY, DataKind.COMPLETE_AOF, DataKind.UNKNOWN):
        return Tier.COMPLETE
    if kind in AOF_KINDS:
        return Tier.RECENT_AOF if of_primary or current else Tier.STALE_AOF
    return Tier.CURRENT_STREAM if current or kind is DataKind.UNKNOWN else Tier.OTHER_STREAM


type DataRank = tuple[Tier, float]
"""A sort key for data: (tier, offset or modification time). Greater is newer.

Two keys are comparable only if the same `CandidateRanking` produced them.
"""

NO_DATA_RANK: DataRank = (Tier.NO_DATA, 0.0)

CLOCK_SKEW_S = 1.0
"""Seconds by which one member's file must be more recent than another's to count as newer.

This covers the clock skew between two machines plus the replication delay.
"""


class RankedMember(Protocol):
    """The part of a member's status that the ranking uses. `MemberStatus` implements it."""

    @property
    def member(self) -> Member:
        """Return the member that the status describes."""
        ...

    @property
    def data(self) -> DataState:
        """Return the data that the member has, or would load if its server started now."""
        ...

    @property
    def synced(self) -> bool | None:
        """Return whether the replica was in sync when its primary was last reachable; None if unknown."""
        ...


class CandidateRanking:
    """The ranking of the data of a primary and its replicas, which are given as `members`.

    Data is from the primary's last run if it has the replication ID of an in-sync replica. Within a `Tier`, the later
    AOF or the higher offset wins. Offsets continue across IDs when a replica is promoted or a primary loads an RDB.

    `is_ahead` makes exceptions. In particular, a replica that lagged while its link was up is not ahead of the
    primary's AOF, which contains the writes that were still waiting to be sent.
    """

    def __init__(self, members: Iterable[RankedMember]) -> None:
        self._streams = {
            status.data.replication_id for status in members if status.synced and status.data.kind is DataKind.IN_MEMORY
        }

    def is_ahead(self, replica: RankedMember, primary: RankedMember) -> bool:
        """Return whether `replica` has newer data than `primary` would load if it started now."""
        kinds = (replica.data.kind, primary.data.kind)
        if kinds[0] in AOF_KINDS and kinds[1] is DataKind.RDB:
            # This occurs only while the instance changes between RDB and AOF persistence.
            return _is_later(replica, primary)
        if kinds == (DataKind.RDB, DataKind.RDB) and primary.data.offset is None and _is_later(primary, replica):
            # The primary saved this RDB after its promotion, with no replica attached, while this replica was down.
            return False
        if kinds == (DataKind.IN_MEMORY, DataKind.AOF) and _fell_behind(replica.data, primary.data):
            return False
        return self.replica(replica) > self.primary(primary)

    def position(self, replica: RankedMember) -> tuple[float, ...]:
        """Return a replica's place in the failover order. Lower goes first: newest data, then lowest ordinal."""
        tier, recency = self.replica(replica)
        return (-tier, -recency, replica.member.shard, replica.member.ordinal)

    def primary(self, status: RankedMember) -> DataRank:
        """Return the sort key of a primary's data."""
        return self._rank(status, of_primary=True)

    def replica(self, status: RankedMember) -> DataRank:
        """Return the sort key of a replica's data."""
        return self._rank(status, of_primary=False)

    def _rank(self, status: RankedMember, *, of_primary: bool) -> DataRank:
        data = status.data
        current = bool(status.synced) if data.kind in AOF_KINDS else data.replication_id in self._streams
        tier = tier_of(data.kind, of_primary=of_primary, current=current)
        if tier in (Tier.NO_DATA, Tier.COMPLETE):
            return (tier, 0.0)
        if data.kind is DataKind.UNKNOWN:
            return (tier, float("inf"))
        if data.kind in AOF_KINDS:
            return (tier, (data.written_at or 0.0) + (CLOCK_SKEW_S if of_primary else 0.0))
        # An RDB has no offset if no replica attached to its server since that started or was promoted.
        return (tier, float(-1 if data.offset is None else data.offset))


def _fell_behind(replica: DataState, aof: DataState) -> bool:
    """Return whether a live replica is behind the offset that the primary's AOF is known to contain."""
    return replica.replication_id == aof.replication_id and (replica.offset or 0) < (aof.offset or 0)


def _is_later(one: RankedMember, other: RankedMember) -> bool:
    """Return whether the file of `one` was modified after that of `other`, allowing for clock skew."""
    return (one.data.written_at or 0.0) > (other.data.written_at or 0.0) + CLOCK_SKEW_S
