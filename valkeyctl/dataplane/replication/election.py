"""`ReplicationState`, and the rules that determine which member is or becomes the primary. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from valkeyctl.dataplane.info import trouble_of_heir
from valkeyctl.dataplane.model import Address, Member
from valkeyctl.dataplane.plan import Blocked
from valkeyctl.dataplane.replication.model import Lineage, ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.view import Absent, Role, Unreachable, Why

# ----------------------------------------------------------------------------------------------------------------------
# What follows from one view, for all rules alike: who follows whom, whose data contains whose, who may have more.

MOST_LAG_BYTES = 1 << 20
"""How far a replica may be behind and still count as in sync: what is in flight under load, no more."""
NEEDS_A_PERSON = frozenset({Why.AUTH_FAILED, Why.RIGHT_MISSING})
"""A refused login or a missing right goes away only by a person's hand."""
RESTART_S = 10
"""A replica whose link broke so short a time before its primary started again followed that to its end."""
ALIVE = NEEDS_A_PERSON | {Why.ERROR_REPLY}
"""A server that answers like this runs, and may be the primary."""


@dataclass(frozen=True)
class ReplicationState:
    """A view with what follows from it. Everything is computed once, when first asked for."""

    spec: ReplicationSpec
    view: ReplicationView

    @cached_property
    def nodes(self) -> Mapping[Member, ServerView]:
        """The members that answered."""
        return self.view.nodes

    @cached_property
    def lineage(self) -> Lineage:
        """Which stream continues which."""
        return Lineage(node.history for node in self.nodes.values())

    @cached_property
    def claimants(self) -> Sequence[ServerView]:
        """The members that call themselves a primary."""
        return [node for node in self.nodes.values() if node.role is Role.PRIMARY]

    @cached_property
    def upstream_of(self) -> Mapping[Member, Member | None]:
        """Whom each replica follows, or tries to; None when that is none of ours."""
        return {m: self.view.member_at(n.upstream) for m, n in self.nodes.items() if n.role is Role.REPLICA}

    def above(self, member: Member) -> Sequence[Member]:
        """Whom a replica follows, and whom that one does, and so on."""
        chain: list[Member] = []
        above = self.upstream_of.get(member)
        while above is not None and above not in (member, *chain):
            chain.append(above)
            above = self.upstream_of.get(above)
        return chain

    def followers(self, member: Member, *, linked: bool = True) -> int:
        """How many others follow a member; with `linked` only those whose link to it stands."""
        return sum(
            1 for m, up in self.upstream_of.items() if up == member != m and (self.nodes[m].linked or not linked)
        )

    @cached_property
    def incumbent(self) -> Member | None:
        """Who was the primary last: as recorded, or else whom all replicas that name a member follow.

        So whoever starts a server that doesn't know whom to follow must have it follow nobody, and no member.
        """
        if self.spec.last_primary is not None:
            return Member(0, self.spec.last_primary)
        named = {up for member, up in self.upstream_of.items() if up is not None and up != member}
        return named.pop() if len(named) == 1 else None

    @cached_property
    def reached(self) -> frozenset[Member]:
        """The members that didn't answer us, and that others follow with their links up: they live, and may serve."""
        linked = {up for member, up in self.upstream_of.items() if up is not None and self.nodes[member].linked}
        return frozenset(linked & set(self.view.missing))

    @cached_property
    def seen_alive(self) -> frozenset[Member]:
        """The members that didn't answer us and are alive: others reach them, or they answered with an error."""
        return self.reached | {m for m, outcome in self.view.missing.items() if _answers(outcome)}

    @cached_property
    def may_hold_data(self) -> Sequence[Member]:
        """The members that didn't answer and may come back with data: a Pod without a volume that is gone doesn't."""
        return [
            member
            for member, outcome in self.view.missing.items()
            if self.spec.persistent or not isinstance(outcome, Absent)
        ]

    @cached_property
    def awaited(self) -> Sequence[Member]:
        """The members that haven't been missing for long enough to go on without them."""
        return [m for m, outcome in self.view.missing.items() if outcome.for_s < self.spec.patience_s]

    @cached_property
    def loading(self) -> Sequence[Member]:
        """The members that read their dataset: they are about to come back with that, however long it takes."""
        missing = self.view.missing.items()
        return [member for member, one in missing if isinstance(one, Unreachable) and one.why is Why.LOADING]

    def is_outdone(self, primary: ServerView) -> bool:
        """Whether a primary that nobody has followed yet took nothing by itself, and a replica has more.

        That is one which started empty, or from an old disk. The replicas of other primaries don't count: which of
        several primaries stays is another question. Nor do its own: they were asked a moment later.
        """
        if primary.established:
            return False
        claiming = {node.member for node in self.claimants}
        return any(
            self.outdoes(other, primary)
            for other in self.nodes.values()
            if other.role is Role.REPLICA and not (other.linked and self.upstream_of[other.member] in claiming)
        )

    def outdoes(self, one: ServerView, other: ServerView) -> bool:
        """Whether `one` has all that `other` has and more; whatever there is is more than nothing."""
        if not other.has_data:
            return one.has_data
        return one.placed and other.placed and self.lineage.exceeds(one.history, other.history)

    def follows_by_name(self, replica: ServerView, primary: ServerView) -> bool:
        """Whether a replica follows a primary under the name that stays when its Pod gets another address."""
        return replica.upstream == name_of(primary)

    def has_own_log(self, node: ServerView) -> bool:
        """Whether a server is the former primary, come back with the log of all that it took.

        A server that loads a log knows its keys, and not its place in the stream.
        """
        return node.has_log and self.lost_its_place(node)

    def lost_its_place(self, node: ServerView) -> bool:
        """Whether a server is the former primary, come back with data that doesn't tell its place in the stream.

        Where that is a snapshot, nobody had followed the primary when it was taken: not yet, or not since a restart.
        """
        return node.member == self.incumbent and node.keys > 0 and not node.placed and not node.was_linked

    def followed_to_the_end(self, replica: ServerView, former: ServerView) -> bool:
        """Whether a replica that never stopped had its link until the former primary ended, who has started again.

        Not where much waited to be sent over that link: it is in the log of the former primary. Nor where the replica
        has started again, too, and had no link since: its place is that of its disk, of whatever age.
        """
        if not replica.was_linked:
            return False
        lag = self.view.due.get(replica.history.replication_id, 0) - replica.history.offset
        if former.has_log and lag > MOST_LAG_BYTES:
            return False
        cut_off_s = replica.cut_off_s
        return replica.placed and cut_off_s is not None and cut_off_s <= former.uptime_s + RESTART_S

    def in_sync(self, replica: ServerView, primary: ServerView) -> bool:
        """Whether a replica follows this primary, with its link up and its offset caught up."""
        if self.upstream_of.get(replica.member) != primary.member or not replica.linked:
            return False
        return primary.history.offset - replica.history.offset <= MOST_LAG_BYTES

    def can_take_over(self, replica: ServerView, primary: ServerView) -> bool:
        """Whether a replica in sync would take writes as well as its primary: one whose disk is full refuses them."""
        return self.in_sync(replica, primary) and not trouble_of_heir(replica.disk_trouble, primary.disk_trouble)


def name_of(node: ServerView) -> Address:
    """How others are to know a server."""
    return Address(node.endpoint.host, node.endpoint.port)


def _answers(outcome: Unreachable | Absent) -> bool:
    return isinstance(outcome, Unreachable) and outcome.why in ALIVE


# ----------------------------------------------------------------------------------------------------------------------
# Who the primary is, or is to be: found by asking, never by ordinal, which only breaks ties.
#
# Where a server calls itself the primary, that is a decision somebody made, and it stays. Where none does, the one with
# the most data becomes it; where that can't be told, a person is asked. ADR 0013 has the reasons.

CONSENT = "or set `allowDataLoss: true` for the instance"


@dataclass(frozen=True)
class Choice:
    """Who the primary is, or is to be.

    `primary` is a server that is the primary and stays it. Where there is none, `heir` is to become it, `waits` tell
    what is waited for before that (by member), and `problem` what only a person can decide. `outdone` are primaries
    that somebody has more data than, and that took none by themselves: they step back for `heir`.
    """

    primary: ServerView | None = None
    heir: ServerView | None = None
    outdone: tuple[ServerView, ...] = ()
    waits: tuple[tuple[Member, str], ...] = ()
    problem: Blocked | None = None


def decide_primary(k: ReplicationState) -> Choice:
    """Find the primary, or who is to become it."""
    with_data = [node for node in k.nodes.values() if node.has_data]
    if not with_data:
        return _form(k)
    outdone = tuple(node for node in k.claimants if k.is_outdone(node))
    claimants = [node for node in k.claimants if node not in outdone and node.has_data]
    if claimants:
        return _keep(k, claimants)
    best = _most_advanced(k, with_data)
    if isinstance(best, Blocked):
        return Choice(problem=best)
    waits, problem = _what_may_be_better(k, best)
    return Choice(heir=best, outdone=outdone, waits=waits, problem=problem)


def settled_primary(k: ReplicationState) -> Member | None:
    """The primary, where later looks are to go by it: the recorded one, or the one that has taken over from it.

    None while that isn't sure: where somebody else decides, it is theirs to say, and the recorded one may be silent for
    a moment only. After the time in which another one is promoted it is the former primary, though it may come back and
    call itself the primary still.
    """
    primary, recorded = decide_primary(k).primary, k.spec.last_primary
    if primary is None or recorded is None:
        return None
    sure = not k.spec.decided_elsewhere and Member(0, recorded) not in k.awaited
    return primary.member if sure or primary.member.ordinal == recorded else None


# --- where a server is the primary ------------------------------------------------------------------------------------


def _keep(k: ReplicationState, claimants: Sequence[ServerView]) -> Choice:
    """Of primaries with data, the one that stays; of several a person, or whoever decides, may have to say.

    Until then all of them take writes: to have one step back would drop what it took.
    """
    stays = _stays(k, claimants)
    if stays is not None and k.reached and stays.member.ordinal != k.spec.last_primary:
        # Theirs may be the true primary, and this one a stray: nobody is taken away from it.
        why = "it answers; others follow it, so it may be the primary"
        return Choice(waits=tuple((member, f"{why} ({_detail(k, member)})") for member in sorted(k.reached)))
    if stays is not None:
        return Choice(primary=stays)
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


def _stays(k: ReplicationState, claimants: Sequence[ServerView]) -> ServerView | None:
    """The recorded one; where that isn't among them, the one that most others follow, or else the one that has all that
    the others have. Which one was promoted later tells nothing: a replica that was made a primary by hand was.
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
        return max(containing, key=lambda node: _among_equals(k, node))
    return max(claimants, key=lambda node: _by_consent(k, node)) if k.spec.accept_data_loss else None


def _contains(k: ReplicationState, one: ServerView, other: ServerView) -> bool:
    return one is other or (one.placed and other.placed and k.lineage.contains(one.history, other.history))


# --- where none is ----------------------------------------------------------------------------------------------------


def _most_advanced(k: ReplicationState, with_data: Sequence[ServerView]) -> ServerView | Blocked:
    """Who has the most data.

    The log of the former primary lacks what it took in the last two seconds, which it may not have written yet. So a
    replica comes first that never stopped and followed it to its end; but one that was cut off before that may have
    much less, and comes after it. Where the log lacks nothing (`appendfsync always`) no replica has more. Those with a
    place in the stream are compared by it; last is what others have on their disks. A snapshot of the former primary
    without a place may be older or newer than what has one.
    """
    placed = [node for node in with_data if node.placed]
    former = [node for node in with_data if k.lost_its_place(node)]
    if former:
        if k.spec.full_log and k.has_own_log(former[0]):
            return former[0]
        placed = [node for node in placed if k.followed_to_the_end(node, former[0])]
        if not placed and k.has_own_log(former[0]):
            return former[0]
    foremost = [node for node in placed if not any(k.outdoes(other, node) for other in placed)]
    candidates = foremost or with_data
    if len(candidates) == 1 or (foremost and all(_contains(k, a, b) for a in foremost for b in foremost)):
        return max(candidates, key=lambda node: _among_equals(k, node))
    if foremost and (chosen := _newest(k, foremost)) is not None:
        return chosen
    if k.spec.accept_data_loss:
        return max(candidates, key=lambda node: _by_consent(k, node))
    held = ", ".join(f"{node.member} ({node.keys} keys)" for node in candidates)
    away = " and ".join(map(str, k.may_hold_data))
    # Often it is the former primary, which starts last: whoever promotes another one meanwhile loses its writes.
    first = f"Wait for {away}, which may come back with the newest. Otherwise make" if away else "Make"
    return Blocked(
        f"there is no primary, and nothing tells whose data is newest: {held}",
        f"{first} the one that counts the primary (REPLICAOF NO ONE), {CONSENT}: then it is the one with most keys.",
        tuple(node.member for node in candidates),
    )


def _newest(k: ReplicationState, foremost: Sequence[ServerView]) -> ServerView | None:
    """Of several histories that parted, the one of the recorded primary, or the one that goes on from all others.

    Whoever was promoted from the others' stream was made the primary when that had ended: what the former one took
    after it was never copied, and has been given up by that decision.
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
            return max(group, key=lambda node: (node.history.offset, _among_equals(k, node)))
    return None


def _among_equals(k: ReplicationState, node: ServerView) -> tuple[int | bool, ...]:
    """Of servers with the same data: whose age is known, then who stays and is wished for, then who had the role."""
    return (
        node.was_linked,
        node.member in k.spec.members,
        node.member.ordinal == k.spec.primary,
        node.member == k.incumbent,
        k.followers(node.member, linked=False),
        -node.member.ordinal,
    )


def _by_consent(k: ReplicationState, node: ServerView) -> tuple[int | bool, ...]:
    """Of servers whose data can't be compared, where a person agreed that some is lost."""
    return (node.keys, node.history.offset, *_among_equals(k, node))


def _what_may_be_better(k: ReplicationState, heir: ServerView) -> tuple[tuple[tuple[Member, str], ...], Blocked | None]:
    """What stands in the way of promoting the best of those that answer: others may have more data, or be the primary.

    Whoever followed the primary until that was gone has what it had; then the others only have a while to come back.
    So has the log of the former primary itself. A server that came back from its disk otherwise, and has followed
    nobody since, has data of unknown age: where others may come back with theirs, they are waited for, and only a
    person can say that they don't. That person gives up who stays away, and not who still reads its data.
    """
    alive = sorted(k.seen_alive)
    refused = [member for member in alive if _needs_a_person(k, member)]
    if refused:
        told = "; ".join(_detail(k, member) for member in refused)
        return (), Blocked(f"there is no primary among those that answer, and one that doesn't may be it: {told}", "")
    if alive:
        why = "it answers; others reach it, so it may be the primary"
        return tuple((member, f"{why} ({_detail(k, member)})") for member in alive), None
    if heir.linked and k.upstream_of.get(heir.member, heir.member) is None:
        return (), Blocked(
            f"there is no primary, and {heir.member}, which has the most data, replicates {heir.upstream}, which is "
            "nobody of this instance",
            f"Make it the primary (REPLICAOF NO ONE on {heir.endpoint.pod}) when it is to leave that one.",
            (heir.member,),
        )
    has_most = heir.was_linked or k.has_own_log(heir)
    sure = has_most or k.spec.accept_data_loss or not k.spec.formed
    others = () if has_most else k.loading if sure else k.may_hold_data
    awaited = sorted({*k.awaited, *others})
    why = "it answers, or stays away" if sure else "it answers: its data may be newer than what is there"
    return tuple((member, f"{why} ({_detail(k, member)})") for member in awaited), None


def _needs_a_person(k: ReplicationState, member: Member) -> bool:
    outcome = k.view.missing[member]
    return isinstance(outcome, Unreachable) and outcome.why in NEEDS_A_PERSON


def _detail(k: ReplicationState, member: Member) -> str:
    outcome = k.view.missing[member]
    return "it has no running Pod" if isinstance(outcome, Absent) else outcome.detail


# --- where nobody has data --------------------------------------------------------------------------------------------


def _form(k: ReplicationState) -> Choice:
    """Nobody who answers has data: who is to begin, as soon as it is sure that nobody else has any."""
    if not k.nodes:
        return Choice()
    spec = k.spec
    bound = {*k.awaited, *k.seen_alive, *k.loading}
    if spec.formed and not spec.accept_data_loss:
        bound |= set(k.may_hold_data)
    waits = tuple((member, f"it answers: it may hold data ({_detail(k, member)})") for member in sorted(bound))
    if not waits and spec.formed and spec.persistent and not spec.empty and not spec.accept_data_loss:
        return Choice(
            problem=Blocked(
                "the instance has been Ready before, and every disk came back empty: all its data is gone",
                "Bring its volumes back, or set `allowDataLoss: true` for the instance: then it begins anew, empty.",
            )
        )
    first = max(k.nodes.values(), key=lambda node: _first(k, node))
    if first in k.claimants and not waits:
        return Choice(primary=first)
    return Choice(heir=first, outdone=() if waits else tuple(k.claimants), waits=waits)


def _first(k: ReplicationState, node: ServerView) -> tuple[int | bool, ...]:
    """Who begins: a run that was interrupted is gone on with, but for a person's wish."""
    return (
        node.member in k.spec.members,
        k.followers(node.member) > 0,
        node.member.ordinal == k.spec.primary,
        node in k.claimants,
        node.member == k.incumbent,
        -node.member.ordinal,
    )
