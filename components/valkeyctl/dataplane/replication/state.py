"""`ReplicationState`: the replication topology of one observation, and which members may have data. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from valkeyctl.dataplane.copies import MAX_LAG_BYTES, Copy, is_good
from valkeyctl.dataplane.info import candidate_disk_problem
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import Candidate
from valkeyctl.dataplane.replication.model import History, ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.view import ACCESS_DENIED, Absent, Role, Unreachable, UnreachableReason

RESTART_MARGIN_S = 10
"""A replica whose link broke at most this many seconds before its primary restarted replicated it to the end."""
ALIVE = ACCESS_DENIED | {UnreachableReason.ERROR_REPLY, UnreachableReason.BUSY, UnreachableReason.TOO_MANY_CLIENTS}
"""Failures that prove that the server is running, so it may be the primary."""


@dataclass(frozen=True)
class ReplicationState:
    """A spec and an observation, with derived values that are computed lazily and cached."""

    spec: ReplicationSpec
    view: ReplicationView

    @cached_property
    def nodes(self) -> Mapping[Member, ServerView]:
        """The members that responded."""
        return self.view.nodes

    @cached_property
    def lineage(self) -> Lineage:
        """The ancestry of the members' replication IDs."""
        return Lineage(node.history for node in self.nodes.values())

    @cached_property
    def upstream_of(self) -> Mapping[Member, Member | None]:
        """The member that each replica is configured to replicate, or None if that address is not a member."""
        return {m: self.view.member_at(n.upstream) for m, n in self.nodes.items() if n.role is Role.REPLICA}

    def upstream_chain(self, member: Member) -> Sequence[Member]:
        """Return the replication chain above a replica: its upstream, that member's upstream, and so on."""
        chain: list[Member] = []
        upstream = self.upstream_of.get(member)
        while upstream is not None and upstream not in (member, *chain):
            chain.append(upstream)
            upstream = self.upstream_of.get(upstream)
        return chain

    def replica_count(self, member: Member, *, linked: bool = True) -> int:
        """Count the other members that replicate `member`. With `linked`, count only those whose link is up."""
        return sum(
            1
            for m, upstream in self.upstream_of.items()
            if upstream == member != m and (self.nodes[m].linked or not linked)
        )

    @cached_property
    def last_primary(self) -> Member | None:
        """The last primary: the recorded one, or else the upstream that all replicas of a member agree on.

        A server that starts without a known primary must therefore not be configured to replicate a member, which would
        count as evidence here.
        """
        if self.spec.last_primary is not None:
            return Member(0, self.spec.last_primary)
        named = {
            upstream for member, upstream in self.upstream_of.items() if upstream is not None and upstream != member
        }
        return named.pop() if len(named) == 1 else None

    @cached_property
    def linked_to(self) -> frozenset[Member]:
        """The unresponsive members to which a replica's link is up. They are alive and may be serving clients."""
        linked = {
            upstream
            for member, upstream in self.upstream_of.items()
            if upstream is not None and self.nodes[member].linked
        }
        return frozenset(linked & set(self.view.missing))

    @cached_property
    def known_alive(self) -> frozenset[Member]:
        """The unresponsive members that are known to be alive: a replica is linked to them, or they sent an error."""
        return self.linked_to | self.rejecting

    @cached_property
    def rejecting(self) -> frozenset[Member]:
        """The members whose servers are running, but replied with an error."""
        return frozenset(member for member, outcome in self.view.missing.items() if _responds_with_error(outcome))

    @cached_property
    def may_hold_data(self) -> Sequence[Member]:
        """The unresponsive members that may return with data. An absent Pod without a volume cannot."""
        return [
            member
            for member, outcome in self.view.missing.items()
            if self.spec.persistent or not isinstance(outcome, Absent)
        ]

    @cached_property
    def awaited(self) -> Sequence[Member]:
        """The members that have been unresponsive for less than `spec.member_timeout_s`."""
        return [m for m, outcome in self.view.missing.items() if outcome.for_s < self.spec.member_timeout_s]

    @cached_property
    def loading(self) -> Sequence[Member]:
        """The members that are loading their dataset. They will return with data, however long that takes."""
        missing = self.view.missing.items()
        return [
            member
            for member, outcome in missing
            if isinstance(outcome, Unreachable) and outcome.reason is UnreachableReason.LOADING
        ]

    def candidate(self, node: ServerView) -> Candidate:
        """Describe a server for the candidate ranking."""
        return Candidate(
            node.member,
            node.history.offset,
            was_linked=node.was_linked,
            desired=node.member in self.spec.members,
            preferred=node.member.ordinal == self.spec.primary,
            is_primary=node.role is Role.PRIMARY,
            was_primary=node.member == self.last_primary,
            replicas=self.replica_count(node.member, linked=False),
            keys=node.keys,
        )

    def is_stale(self, primary: ServerView) -> bool:
        """Return whether a primary has had no replica since it started, and some replica has strictly more data.

        Such a primary started empty or from an old volume. Replicas that are linked to any primary do not count. For
        another primary's, the choice between primaries is a separate rule. Its own may be ahead only because they were
        queried a moment later.
        """
        if primary.has_backlog:
            return False
        primaries = {node.member for node in self.view.primaries}
        return any(
            self.has_more_data(other, primary)
            for other in self.nodes.values()
            if other.role is Role.REPLICA and not (other.linked and self.upstream_of[other.member] in primaries)
        )

    def has_more_data(self, one: ServerView, other: ServerView) -> bool:
        """Return whether `one` has all of `other`'s data and more. Any data is more than none."""
        if not other.has_data:
            return one.has_data
        return one.has_offset and other.has_offset and self.lineage.exceeds(one.history, other.history)

    def replicates_by_name(self, replica: ServerView, primary: ServerView) -> bool:
        """Return whether a replica replicates the primary by its stable address, rather than by its Pod IP."""
        return replica.upstream == self.view.address_of(primary)

    def restarted_from_aof(self, node: ServerView) -> bool:
        """Return whether a server is the former primary, restarted from the AOF of the writes that it accepted.

        A server that loads an AOF has its keys, but not its replication offset.
        """
        return node.aof_enabled and self.restarted_without_offset(node)

    def restarted_without_offset(self, node: ServerView) -> bool:
        """Return whether a server is the former primary, restarted with data but without a replication offset.

        If the data came from an RDB file, the primary had had no replica between its start and that snapshot.
        """
        return node.member == self.last_primary and node.keys > 0 and not node.has_offset and not node.was_linked

    def replicated_until_restart(self, replica: ServerView, old_primary: ServerView) -> bool:
        """Return whether a replica ran continuously and stayed linked until the now restarted former primary stopped.

        The result is false if the replica lagged far behind and the former primary has an AOF, which contains the
        unsent writes. It is also false if the replica restarted too and has had no link since, because its offset then
        comes from its disk and may be of any age.
        """
        if not replica.was_linked:
            return False
        lag = self.view.baseline_offsets.get(replica.history.replication_id, 0) - replica.history.offset
        if old_primary.aof_enabled and lag > MAX_LAG_BYTES:
            return False
        cut_off_s = replica.link_down_s
        return replica.has_offset and cut_off_s is not None and cut_off_s <= old_primary.uptime_s + RESTART_MARGIN_S

    def copy_of(self, replica: ServerView, primary: ServerView) -> Copy:
        """Return the copy that `replica` has of the data of `primary`, as far as the two servers report it."""
        follows = self.upstream_of.get(replica.member) == primary.member and replica.linked
        # After a partition, both servers report the link as up for a minute. Only the acknowledgments stop.
        listed = (one for one in primary.replicas if self.view.member_at(one.at) == replica.member)
        silent_s = min((one.lag_s or 0 for one in listed), default=0)
        return Copy(has_data=follows, lag_bytes=primary.history.offset - replica.history.offset, silent_s=silent_s)

    def in_sync(self, replica: ServerView, primary: ServerView) -> bool:
        """Return whether `replica` replicates `primary` closely enough to be a good copy."""
        return is_good(self.copy_of(replica, primary))

    def can_switch_over_to(self, replica: ServerView, primary: ServerView) -> bool:
        """Return whether a replica is in sync and has no disk problem that would make it a worse primary."""
        return self.in_sync(replica, primary) and not candidate_disk_problem(replica.disk_problem, primary.disk_problem)


def _responds_with_error(outcome: Unreachable | Absent) -> bool:
    return isinstance(outcome, Unreachable) and outcome.reason in ALIVE


class Lineage:
    """The ancestry of replication IDs, combined from the histories of all servers.

    A promoted replica takes a new replication ID, and remembers the old ID and the offset at which it left that stream.
    IDs therefore form chains, and a server contains each ancestor stream up to the branch point. Source: Valkey's rule
    for partial resynchronization (https://valkey.io/topics/replication/, "Replication ID explained").
    """

    def __init__(self, histories: Iterable[History]) -> None:
        parents: dict[str, tuple[str, int]] = {}
        for history in histories:
            if history.second_id:
                # Servers can report different branch points. The one that left the old stream last knows most.
                previous = parents.get(history.replication_id, ("", -1))
                reported = (history.second_id, history.second_end)
                parents[history.replication_id] = max(previous, reported, key=lambda parent: parent[1])
        self._parents: Mapping[str, tuple[str, int]] = parents

    def contains(self, one: History, other: History) -> bool:
        """Return whether `one` has all of `other`'s data. Histories that contain each other have equal data."""
        own_offsets = self._offsets_by_id(one)
        return any(
            offset == other.offset <= own_offsets.get(name, -1) for name, offset in self._offsets_by_id(other).items()
        )

    def exceeds(self, one: History, other: History) -> bool:
        """Return whether `one` has all of `other`'s data and more."""
        return self.contains(one, other) and not self.contains(other, one)

    def continues(self, one: History, other: History) -> bool:
        """Return whether the stream of `one` descends, through promotions, from the stream of `other`."""
        return one.replication_id != other.replication_id and other.replication_id in self._offsets_by_id(one)

    def diverged_bytes(self, one: History, other: History) -> int | None:
        """Return the bytes of the stream that `one` has and `other` lacks, or None without a common history."""
        own_offsets = self._offsets_by_id(one)
        other_offsets = self._offsets_by_id(other)
        common = [min(offset, other_offsets[name]) for name, offset in own_offsets.items() if name in other_offsets]
        return max(0, one.offset - max(common)) if common else None

    def _offsets_by_id(self, history: History) -> Mapping[str, int]:
        """Return the offset up to which a history contains its own stream and each ancestor, by replication ID."""
        offsets: dict[str, int] = {}
        name = history.replication_id
        offset = history.offset
        while name and name not in offsets:
            offsets[name] = offset
            name, end = self._parents.get(name, ("", 0))
            offset = min(offset, end)
        return offsets
