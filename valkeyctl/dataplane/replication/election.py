"""`ReplicationState`, and the rules that determine which member is or becomes the primary. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from valkeyctl.dataplane.candidates import (
    Candidate,
    failover_target,
    initial_primary,
    least_data_loss,
)
from valkeyctl.dataplane.info import trouble_of_heir
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.plan import Blocked
from valkeyctl.dataplane.replication.model import Lineage, ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.view import Absent, Role, Unreachable, Why

# ----------------------------------------------------------------------------------------------------------------------
# Facts derived from one observation: the replication topology, whose data contains whose, and who may have more.

MOST_LAG_BYTES = 1 << 20
"""The maximum lag, in bytes, of a replica that counts as in sync. It covers only data in flight under load."""
NEEDS_A_PERSON = frozenset({Why.AUTH_FAILED, Why.RIGHT_MISSING})
"""Failures that need manual intervention: rejected authentication and missing ACL permissions."""
RESTART_S = 10
"""A replica whose link broke at most this many seconds before its primary restarted replicated it to the end."""
ALIVE = NEEDS_A_PERSON | {Why.ERROR_REPLY}
"""Failures that prove that the server is running, so it may be the primary."""


@dataclass(frozen=True)
class ReplicationState:
    """A spec and an observation, with derived facts that are computed lazily and cached."""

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
    def claimants(self) -> Sequence[ServerView]:
        """The members that report the primary role."""
        return [node for node in self.nodes.values() if node.role is Role.PRIMARY]

    @cached_property
    def upstream_of(self) -> Mapping[Member, Member | None]:
        """The member that each replica is configured to replicate, or None if that address is not a member."""
        return {m: self.view.member_at(n.upstream) for m, n in self.nodes.items() if n.role is Role.REPLICA}

    def above(self, member: Member) -> Sequence[Member]:
        """Return the replication chain above a replica: its upstream, that member's upstream, and so on."""
        chain: list[Member] = []
        upstream = self.upstream_of.get(member)
        while upstream is not None and upstream not in (member, *chain):
            chain.append(upstream)
            upstream = self.upstream_of.get(upstream)
        return chain

    def followers(self, member: Member, *, linked: bool = True) -> int:
        """Count the other members that replicate `member`. With `linked`, count only those whose link is up."""
        return sum(
            1
            for m, upstream in self.upstream_of.items()
            if upstream == member != m and (self.nodes[m].linked or not linked)
        )

    @cached_property
    def incumbent(self) -> Member | None:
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
    def reached(self) -> frozenset[Member]:
        """The unresponsive members to which a replica's link is up. They are alive and may be serving clients."""
        linked = {
            upstream
            for member, upstream in self.upstream_of.items()
            if upstream is not None and self.nodes[member].linked
        }
        return frozenset(linked & set(self.view.missing))

    @cached_property
    def seen_alive(self) -> frozenset[Member]:
        """The unresponsive members that are known to be alive: a replica is linked to them, or they sent an error."""
        return self.reached | {m for m, outcome in self.view.missing.items() if _responds_with_error(outcome)}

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
        """The members that have been unresponsive for less than `spec.patience_s`."""
        return [m for m, outcome in self.view.missing.items() if outcome.for_s < self.spec.patience_s]

    @cached_property
    def loading(self) -> Sequence[Member]:
        """The members that are loading their dataset. They will return with data, however long that takes."""
        missing = self.view.missing.items()
        return [
            member for member, outcome in missing if isinstance(outcome, Unreachable) and outcome.why is Why.LOADING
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
            was_primary=node.member == self.incumbent,
            replicas=self.followers(node.member, linked=False),
            keys=node.keys,
        )

    def is_outdone(self, primary: ServerView) -> bool:
        """Return whether a primary has had no replica since it started, and some replica has strictly more data.

        Such a primary started empty or from an old volume. Replicas that are linked to any primary do not count. For
        another primary's, the choice between primaries is a separate rule. Its own may be ahead only because they were
        queried a moment later.
        """
        if primary.established:
            return False
        primaries = {node.member for node in self.claimants}
        return any(
            self.outdoes(other, primary)
            for other in self.nodes.values()
            if other.role is Role.REPLICA and not (other.linked and self.upstream_of[other.member] in primaries)
        )

    def outdoes(self, one: ServerView, other: ServerView) -> bool:
        """Return whether `one` has all of `other`'s data and more. Any data is more than none."""
        if not other.has_data:
            return one.has_data
        return one.placed and other.placed and self.lineage.exceeds(one.history, other.history)

    def follows_by_name(self, replica: ServerView, primary: ServerView) -> bool:
        """Return whether a replica replicates the primary by its DNS name, which survives a change of Pod IP."""
        return replica.upstream == name_of(primary)

    def has_own_log(self, node: ServerView) -> bool:
        """Return whether a server is the former primary, restarted from the AOF of the writes that it accepted.

        A server that loads an AOF has its keys, but not its replication offset.
        """
        return node.has_log and self.lost_its_place(node)

    def lost_its_place(self, node: ServerView) -> bool:
        """Return whether a server is the former primary, restarted with data but without a replication offset.

        If the data came from an RDB file, the primary had had no replica between its start and that snapshot.
        """
        return node.member == self.incumbent and node.keys > 0 and not node.placed and not node.was_linked

    def followed_to_the_end(self, replica: ServerView, former: ServerView) -> bool:
        """Return whether a replica ran continuously and stayed linked until the now restarted former primary stopped.

        The result is false if the replica lagged far behind and the former primary has an AOF, which contains the
        unsent writes. It is also false if the replica restarted too and has had no link since, because its offset then
        comes from its disk and may be of any age.
        """
        if not replica.was_linked:
            return False
        lag = self.view.due.get(replica.history.replication_id, 0) - replica.history.offset
        if former.has_log and lag > MOST_LAG_BYTES:
            return False
        cut_off_s = replica.cut_off_s
        return replica.placed and cut_off_s is not None and cut_off_s <= former.uptime_s + RESTART_S

    def in_sync(self, replica: ServerView, primary: ServerView) -> bool:
        """Return whether a replica is linked to this primary and lags by at most `MOST_LAG_BYTES`."""
        if self.upstream_of.get(replica.member) != primary.member or not replica.linked:
            return False
        return primary.history.offset - replica.history.offset <= MOST_LAG_BYTES

    def can_take_over(self, replica: ServerView, primary: ServerView) -> bool:
        """Return whether a replica is in sync and has no disk problem that would make it a worse primary."""
        return self.in_sync(replica, primary) and not trouble_of_heir(replica.disk_trouble, primary.disk_trouble)


def name_of(node: ServerView) -> Address:
    """Return the DNS name and port by which other servers should address this one."""
    return Address(node.endpoint.host, node.endpoint.port)


def _responds_with_error(outcome: Unreachable | Absent) -> bool:
    return isinstance(outcome, Unreachable) and outcome.why in ALIVE


# ----------------------------------------------------------------------------------------------------------------------
# The choice of the primary. It is based on observed state; ordinals only break ties.
#
# A server that reports the primary role was given it deliberately, and normally keeps it. If there is none, the server
# with the most data is promoted. If that cannot be determined, the user must decide. See ADR 0013.

CONSENT = "or set `allowDataLoss: true` for the instance"


@dataclass(frozen=True)
class Choice:
    """The current primary, or the candidate for promotion.

    Attributes:
        primary: The server that is the primary and remains so.
        heir: The candidate to promote if there is no such server.
        outdone: Primaries that have no data of their own and must become replicas of `heir` first.
        waits: The (member, description) pairs to wait for before a promotion.
        problem: A decision that only the user can make.
    """

    primary: ServerView | None = None
    heir: ServerView | None = None
    outdone: tuple[ServerView, ...] = ()
    waits: tuple[tuple[Member, str], ...] = ()
    problem: Blocked | None = None


def decide_primary(k: ReplicationState) -> Choice:
    """Determine the primary or the candidate for promotion, and what must be resolved first."""
    with_data = [node for node in k.nodes.values() if node.has_data]
    if not with_data:
        return _bootstrap(k)
    outdone = tuple(node for node in k.claimants if k.is_outdone(node))
    claimants = [node for node in k.claimants if node not in outdone and node.has_data]
    if claimants:
        return _keep_primary(k, claimants)
    best = _most_advanced(k, with_data)
    if isinstance(best, Blocked):
        return Choice(problem=best)
    waits, problem = _promotion_blockers(k, best)
    return Choice(heir=best, outdone=outdone, waits=waits, problem=problem)


def settled_primary(k: ReplicationState) -> Member | None:
    """Return the primary if later observations can rely on it, else None.

    That is the recorded primary, or a successor once the recorded one is no longer awaited. Before that, the recorded
    primary may be only briefly unresponsive. Afterwards it counts as the former primary, even if it returns with the
    primary role. If the primary is elected externally, only the recorded one is settled.
    """
    primary, recorded = decide_primary(k).primary, k.spec.last_primary
    if primary is None or recorded is None:
        return None
    certain = not k.spec.decided_elsewhere and Member(0, recorded) not in k.awaited
    return primary.member if certain or primary.member.ordinal == recorded else None


# --- A primary with data exists ---------------------------------------------------------------------------------------


def _keep_primary(k: ReplicationState, claimants: Sequence[ServerView]) -> Choice:
    """Choose which primary with data remains, or defer to the user or to the external election.

    Until that is decided, all of them keep accepting writes, because demoting one would discard its writes.
    """
    survivor = _surviving_primary(k, claimants)
    if survivor is not None and k.reached and survivor.member.ordinal != k.spec.last_primary:
        # The unresponsive member may be the real primary and this one a stray, so leave its replicas attached.
        reason = "it answers; others follow it, so it may be the primary"
        return Choice(waits=tuple((member, f"{reason} ({_detail(k, member)})") for member in sorted(k.reached)))
    if survivor is not None:
        return Choice(primary=survivor)
    names = " and ".join(str(node.member) for node in claimants)
    if k.spec.decided_elsewhere:
        return Choice(waits=tuple((node.member, f"it is decided who of {names} is the primary") for node in claimants))
    return Choice(
        problem=Blocked(
            f"{names} are primaries, each with writes that the other has not, and nothing tells which one counts",
            "Make the one whose writes aren't wanted a replica of the other (REPLICAOF), "
            f"{CONSENT}: then the one with most keys stays.",
            tuple(node.member for node in claimants),
        )
    )


def _surviving_primary(k: ReplicationState, claimants: Sequence[ServerView]) -> ServerView | None:
    """Return the primary that remains, or None if that cannot be determined.

    Prefer the recorded primary, then the one with the most replicas, then one that has all the others' data. The order
    of promotion is no evidence, because a replica that was promoted by hand is also the more recent primary.
    """
    recorded = [node for node in claimants if node.member.ordinal == k.spec.last_primary]
    if len(claimants) == 1 or recorded:
        return (recorded or claimants)[0]
    if k.spec.decided_elsewhere:
        return None
    most = max(k.followers(node.member) for node in claimants)
    followed = [node for node in claimants if k.followers(node.member) == most]
    if len(followed) == 1:
        return followed[0]
    containing = [node for node in claimants if all(_contains(k, node, other) for other in claimants)]
    if containing:
        return failover_target(containing, k.candidate)
    return least_data_loss(claimants, k.candidate) if k.spec.accept_data_loss else None


def _contains(k: ReplicationState, one: ServerView, other: ServerView) -> bool:
    return one is other or (one.placed and other.placed and k.lineage.contains(one.history, other.history))


# --- No primary with data exists --------------------------------------------------------------------------------------


def _most_advanced(k: ReplicationState, with_data: Sequence[ServerView]) -> ServerView | Blocked:
    """Return the server with the most data, or Blocked if that cannot be determined.

    The former primary's AOF may lack its last two seconds of writes. The order of preference is therefore:

    1. The former primary with a complete AOF (`appendfsync always`). No replica can have more.
    2. A replica that ran continuously and replicated the former primary to the end.
    3. The former primary with its AOF. A replica that was disconnected earlier may have much less.
    4. Servers with a replication offset, compared by it.
    5. Servers that have only data from their disk.

    If the former primary loaded an RDB file without an offset, its data may be older or newer than that of group 4, so
    the two cannot be ranked.
    """
    placed = [node for node in with_data if node.placed]
    former = [node for node in with_data if k.lost_its_place(node)]
    if former:
        if k.spec.full_log and k.has_own_log(former[0]):
            return former[0]
        placed = [node for node in placed if k.followed_to_the_end(node, former[0])]
        if not placed and k.has_own_log(former[0]):
            return former[0]
    leading = [node for node in placed if not any(k.outdoes(other, node) for other in placed)]
    candidates = leading or with_data
    if len(candidates) == 1 or (leading and all(_contains(k, a, b) for a in leading for b in leading)):
        return failover_target(candidates, k.candidate)
    if leading and (chosen := _newest_history(k, leading)) is not None:
        return chosen
    if k.spec.accept_data_loss:
        return least_data_loss(candidates, k.candidate)
    key_counts = ", ".join(f"{node.member} ({node.keys} keys)" for node in candidates)
    missing = " and ".join(map(str, k.may_hold_data))
    # The missing member is often the former primary, which starts last. Promoting another would lose its writes.
    advice = f"Wait for {missing}, which may come back with the newest. Otherwise make" if missing else "Make"
    return Blocked(
        f"there is no primary, and nothing tells whose data is newest: {key_counts}",
        f"{advice} the one that counts the primary (REPLICAOF NO ONE), {CONSENT}: then it is the one with most keys.",
        tuple(node.member for node in candidates),
    )


def _newest_history(k: ReplicationState, foremost: Sequence[ServerView]) -> ServerView | None:
    """Choose among diverged histories: the recorded primary's, or else the one that continues all the others.

    A server that was promoted from the others' stream became the primary after that stream ended. Writes that the
    former primary accepted later were never replicated, and that promotion already gave them up.
    """
    recorded = [node for node in foremost if k.spec.last_primary == node.member.ordinal]
    copies = [node for r in recorded for node in foremost if node.history.replication_id == r.history.replication_id]
    groups = [copies] if copies else []
    groups.append(
        [
            node
            for node in foremost
            if all(
                k.lineage.continues(node.history, other.history)
                or node.history.replication_id == other.history.replication_id
                for other in foremost
            )
        ]
    )
    for group in groups:
        if group:
            return failover_target(group, k.candidate)
    return None


def _promotion_blockers(k: ReplicationState, heir: ServerView) -> tuple[tuple[tuple[Member, str], ...], Blocked | None]:
    """Return the waits and the problem that prevent promoting `heir`, the best of the responding servers.

    An unresponsive member may have more data, or may be the primary. If the candidate replicated the primary until that
    was gone, or is the former primary with its AOF, it has the primary's data, and unresponsive members get only
    `spec.patience_s` to return.

    Any other candidate was restored from its disk and has data of unknown age. Members that may return with data are
    then awaited indefinitely, unless the user accepts data loss. That consent covers members that stay away, but not
    members that are still loading their dataset.
    """
    alive = sorted(k.seen_alive)
    refused = [member for member in alive if _needs_intervention(k, member)]
    if refused:
        details = "; ".join(_detail(k, member) for member in refused)
        return (), Blocked(
            f"there is no primary among those that answer, and one that doesn't may be it: {details}", ""
        )
    if alive:
        reason = "it answers; others reach it, so it may be the primary"
        return tuple((member, f"{reason} ({_detail(k, member)})") for member in alive), None
    if heir.linked and k.upstream_of.get(heir.member, heir.member) is None:
        return (), Blocked(
            f"there is no primary, and {heir.member}, which has the most data, replicates {heir.upstream}, which is "
            "nobody of this instance",
            f"Make it the primary (REPLICAOF NO ONE on {heir.endpoint.pod}) when it is to leave that one.",
            (heir.member,),
        )
    has_most = heir.was_linked or k.has_own_log(heir)
    certain = has_most or k.spec.accept_data_loss or not k.spec.formed
    others = () if has_most else k.loading if certain else k.may_hold_data
    awaited = sorted({*k.awaited, *others})
    reason = "it answers, or stays away" if certain else "it answers: its data may be newer than what is there"
    return tuple((member, f"{reason} ({_detail(k, member)})") for member in awaited), None


def _needs_intervention(k: ReplicationState, member: Member) -> bool:
    outcome = k.view.missing[member]
    return isinstance(outcome, Unreachable) and outcome.why in NEEDS_A_PERSON


def _detail(k: ReplicationState, member: Member) -> str:
    outcome = k.view.missing[member]
    return "it has no running Pod" if isinstance(outcome, Absent) else outcome.detail


# --- No server has data -----------------------------------------------------------------------------------------------


def _bootstrap(k: ReplicationState) -> Choice:
    """Choose the first primary among empty servers, and wait for the unresponsive members that may have data."""
    if not k.nodes:
        return Choice()
    spec = k.spec
    blocking = {*k.awaited, *k.seen_alive, *k.loading}
    if spec.formed and not spec.accept_data_loss:
        blocking |= set(k.may_hold_data)
    waits = tuple((member, f"it answers: it may hold data ({_detail(k, member)})") for member in sorted(blocking))
    if not waits and spec.formed and spec.persistent and not spec.empty and not spec.accept_data_loss:
        return Choice(
            problem=Blocked(
                "the instance has been Ready before, and every disk came back empty: all its data is gone",
                "Bring its volumes back, or set `allowDataLoss: true` for the instance: then it begins anew, empty.",
            )
        )
    candidate = initial_primary(
        k.nodes.values(), lambda node: replace(k.candidate(node), replicas=k.followers(node.member))
    )
    if candidate in k.claimants and not waits:
        return Choice(primary=candidate)
    return Choice(heir=candidate, outdone=() if waits else tuple(k.claimants), waits=waits)
