"""The spec of a replication group, the records of an observation, and replication ID lineage."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from typing import TypeAlias

from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.model import MAX_REPLICAS, Address, Endpoint, Member, member_of_host
from valkeyctl.dataplane.view import Absent, ReplicaLink, Role, Unreachable

# ----------------------------------------------------------------------------------------------------------------------
# What is declared of one dataset.

PATIENCE_S = 10.0
"""How long members that don't answer are waited for, before the best of those that do is made the primary."""


@dataclass(frozen=True)
class ReplicationSpec:
    """The declared state of one dataset: a primary and `replicas` replicas, the members of shard 0.

    `primary` is a person's wish which ordinal is to be the primary: the role is handed over to that member as soon as
    it is in sync. A wish says nothing about whose data is newer, so it never decides that.

    `last_primary` is the ordinal of the member that was last made the primary by a decision (the holder of the Lease,
    what the Sentinels agree on, what the status says); None when that isn't known. It tells a primary from a stray, and
    whose disk counts where servers have forgotten their place in the stream.

    `formed` says that the dataset has been Ready before; `persistent` that the members have volumes, so that who comes
    back may bring data; `empty` that there was no key when it was last seen, as far as that is known. `full_log` says
    that `last_primary` has loaded a log with every write that it had acknowledged (`appendfsync always`).
    `accept_data_loss` is a person's consent to go on with less data than there may be elsewhere.

    `patience_s` is how long members that don't answer are waited for before the best of the others is promoted. Who
    knows that the former primary can't take writes any more (its Lease ran out) may say 0.

    `decided_elsewhere` says that somebody else decides who the primary is (Sentinel). Then nobody is promoted here and
    no role handed over once the dataset is formed, and of two primaries only `last_primary` counts.

    `leaving` are members that exist and aren't declared any more. None of them keeps the primary's role, and nobody
    goes on following them.
    """

    instance: str
    replicas: int
    primary: int | None = None
    last_primary: int | None = None
    formed: bool = False
    accept_data_loss: bool = False
    persistent: bool = False
    empty: bool = False
    full_log: bool = False
    patience_s: float = PATIENCE_S
    decided_elsewhere: bool = False
    leaving: tuple[Member, ...] = ()

    def __post_init__(self) -> None:
        if not 0 <= self.replicas <= MAX_REPLICAS:
            raise ValueError(f"replicas must be 0 to {MAX_REPLICAS}, got {self.replicas}")
        if self.primary is not None and not 0 <= self.primary <= self.replicas:
            raise ValueError(f"there is no member {Member(0, self.primary)} to be the primary")
        for member in self.leaving:
            if member.shard != 0 or member in self.members:
                raise ValueError(f"{member} can't be leaving: it is declared, or of another shard")

    @cached_property
    def members(self) -> tuple[Member, ...]:
        """Every declared member, by ordinal."""
        return tuple(Member(0, ordinal) for ordinal in range(self.replicas + 1))

    @cached_property
    def everybody(self) -> tuple[Member, ...]:
        """The declared members, and those that are leaving."""
        return self.members + self.leaving


# ----------------------------------------------------------------------------------------------------------------------
# What was seen of one dataset: one record per member, as that member told it itself.


class SwitchoverState(StrEnum):
    """How a planned handover stands at the primary that gives its role away.

    WAITING: its writes are paused until the other has all of them. RUNNING: it has stepped back, and asks the other to
    take over.
    """

    NONE = "none"
    WAITING = "waiting"
    RUNNING = "running"


@dataclass(frozen=True)
class History:
    """Where a server's data is in the streams of writes, which primaries number in bytes.

    `offset` is how far it has the stream `replication_id`, 0 where it has no place in any (it loaded a log, or never
    replicated). Up to `second_end` that stream is the same as the stream `second_id` ("" where it doesn't remember
    one): a replica that is promoted gives its stream a new name and goes on counting.
    """

    replication_id: str
    offset: int
    second_id: str = ""
    second_end: int = 0


@dataclass(frozen=True)
class ListedReplica:
    """A replica in the words of the server that it is connected to: `offset` is what it has acknowledged.

    `lag_s` are the seconds since it last did, None before the first time.
    """

    at: Address
    online: bool
    offset: int
    lag_s: int | None = None


@dataclass(frozen=True)
class ServerView:
    """One server, told by itself.

    `upstream` is what a replica is told to replicate, whether it is reached or not, and `link` how that goes; both are
    None for a primary. `run_id` is new at every start. `keys` counts the keys of all databases. `announces` is the name
    under which it tells others to know it ("" for its address). `uptime_s` is how long it has run, and `cut_off_s`
    since when a replica's link is down, None while it is up or when it never was. `established` tells of a primary that
    somebody has followed since it started, even if nothing was written yet. `has_log` tells that it writes an
    append-only file, and `cluster_mode` that it isn't one of ours. `in_touch` is how many replicas have answered
    lately, None where it takes writes without any. `disk_trouble` is what went wrong when it last wrote to its disk (""
    where nothing did). `memory` is None where nobody asked. `writes_log`: it writes a whole append-only file just
    now.
    """

    endpoint: Endpoint
    role: Role
    run_id: str
    version: str
    keys: int
    history: History
    upstream: Address | None = None
    link: ReplicaLink | None = None
    replicas: tuple[ListedReplica, ...] = ()
    handover: SwitchoverState = SwitchoverState.NONE
    announces: str = ""
    uptime_s: int = 0
    cut_off_s: int | None = None
    established: bool = False
    has_log: bool = False
    cluster_mode: bool = False
    disk_trouble: str = ""
    writes_log: bool = False
    in_touch: int | None = None
    memory: Memory | None = None

    @property
    def member(self) -> Member:
        """The place in the instance that this server has."""
        return self.endpoint.member

    @property
    def placed(self) -> bool:
        """Whether it knows its place in a stream, so that it can be compared."""
        return self.history.offset > 0

    @property
    def has_data(self) -> bool:
        """Whether it holds keys, or is the outcome of a stream of writes, which may have deleted them all.

        A primary that is followed has none other than this, however little: nobody who is missing has more.
        """
        return self.keys > 0 or self.placed or self.established

    @property
    def linked(self) -> bool:
        """Whether it is a replica whose link stands, and that isn't copying everything."""
        return self.link is not None and self.link.up and not self.link.syncing

    @property
    def was_linked(self) -> bool:
        """Whether it has followed somebody since it started."""
        return self.link is not None and self.link.was_up


Outcome: TypeAlias = ServerView | Unreachable | Absent


@dataclass(frozen=True)
class ReplicationView:
    """One observation: an outcome for every declared member, and for those that are leaving.

    `due` is what agents know besides: for the stream of who was the primary last, how far replicas that kept up with it
    must have come.
    """

    instance: str
    outcomes: Mapping[Member, Outcome]
    due: Mapping[str, int] = field(default_factory=dict[str, int])

    @cached_property
    def nodes(self) -> Mapping[Member, ServerView]:
        """The members that answered."""
        return {m: o for m, o in self.outcomes.items() if isinstance(o, ServerView)}

    @cached_property
    def missing(self) -> Mapping[Member, Unreachable | Absent]:
        """The members that didn't."""
        return {m: o for m, o in self.outcomes.items() if not isinstance(o, ServerView)}

    def member_at(self, at: Address | None) -> Member | None:
        """The member that is known under a name or an address; None when it is none of this dataset's.

        A member that has no Pod now is known by the name that its Pod will have.
        """
        if at is None:
            return None
        for member, endpoint in self._endpoints.items():
            if at.host in (endpoint.host, endpoint.address) and at.port == endpoint.port:
                return member
        named = member_of_host(self.instance, at.host)
        domains = {endpoint.host.partition(".")[2] for endpoint in self._endpoints.values()}
        return named if named in self.outcomes and at.host.partition(".")[2] in domains else None

    @cached_property
    def _endpoints(self) -> Mapping[Member, Endpoint]:
        return {m: o.endpoint for m, o in self.outcomes.items() if not isinstance(o, Absent)}


# ----------------------------------------------------------------------------------------------------------------------
# Whose data contains whose: servers compared by their places in streams of writes.
#
# A promoted replica gives its stream a new id and remembers the old one and where it left it. So ids are chained, and
# whoever continues a stream contains all that others have of it up to there. Source: the server's own rule for when a
# replica may go on without a full copy (https://valkey.io/topics/replication/, "Replication ID explained").


class Lineage:
    """What all servers together remember of which stream continues which."""

    def __init__(self, histories: Iterable[History]) -> None:
        parents: dict[str, tuple[str, int]] = {}
        for history in histories:
            if history.second_id:
                # Each teller is right as far as it knows: the one who left the old stream last knows most.
                known = parents.get(history.replication_id, ("", -1))
                told = (history.second_id, history.second_end)
                parents[history.replication_id] = max(known, told, key=lambda parent: parent[1])
        self._parents: Mapping[str, tuple[str, int]] = parents

    def contains(self, one: History, other: History) -> bool:
        """Whether `one` has all that `other` has. Two can contain each other: then they have the same."""
        mine = self._reach(one)
        return any(offset == other.offset <= mine.get(name, -1) for name, offset in self._reach(other).items())

    def exceeds(self, one: History, other: History) -> bool:
        """Whether `one` has all that `other` has, and more."""
        return self.contains(one, other) and not self.contains(other, one)

    def continues(self, one: History, other: History) -> bool:
        """Whether the stream of `one` was begun by someone promoted from the stream of `other`."""
        return one.replication_id != other.replication_id and other.replication_id in self._reach(one)

    def own_bytes(self, one: History, other: History) -> int | None:
        """How much `one` has that `other` hasn't; None when the two have nothing in common."""
        mine, theirs = self._reach(one), self._reach(other)
        common = [min(offset, theirs[name]) for name, offset in mine.items() if name in theirs]
        return max(0, one.offset - max(common)) if common else None

    def _reach(self, history: History) -> Mapping[str, int]:
        """How far a server has each of the streams that led to where it is."""
        reach: dict[str, int] = {}
        name, offset = history.replication_id, history.offset
        while name and name not in reach:
            reach[name] = offset
            name, end = self._parents.get(name, ("", 0))
            offset = min(offset, end)
        return reach
