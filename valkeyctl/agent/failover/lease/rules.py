"""The decisions of Lease failover, as pure functions. ADR 0015 gives the safety argument."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from valkeyctl.agent.failover.lease.fencing import ALONE
from valkeyctl.agent.failover.lease.state import (
    ENOUGH_S,
    PING_S,
    RETRY_S,
    Action,
    Ask,
    Choice,
    Expect,
    Follow,
    Give,
    Hold,
    Idle,
    LeasePeerStatus,
    LeaseState,
    Promote,
    Report,
    SeekPromises,
    StopWrites,
    Switchover,
    address_of,
    choose,
)
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.primary_lease import HolderIdentity, PrimaryLease

# ----------------------------------------------------------------------------------------------------------------------
# What arbiters do where the holder reaches the API server and none of the others: the role moves to these (ADR 0015).
#
# The holder can't know whether its replicas are dead, or where they could take writes. So they say it, through the
# Lease.

UNHEARD_S = PING_S + 2.0
"""For how long a holder goes on that a replica doesn't hear, before that one looks whether it is cut off.

A holder whose node is lost renews nothing after its replicas heard it last, but for the time between two pings: so its
Lease is never written by these, and runs out in time.
"""
APART_S = 3.0
"""A replica that was heard last so long before there were too few was lost together with the others."""
TOLD = "the Lease's holder isn't reached from here, where writes could be taken"


def report(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> Action:
    """What a replica does: tell the holder, once after each renewal, where it would be the primary and take writes."""
    if s.unheard_s < UNHEARD_S or s.least_replicas == 0 or lease.holder is None or lease.yielding is not None:
        return Idle()
    if s.busy or lease.unreached_by is not None:
        return Idle(TOLD if s.busy or lease.unreached_by == s.me else "")
    if s.words is None:
        return Ask()
    others = [word for word in s.words.values() if word.is_settled_replica]
    if lease.holder.member in s.words or len(others) < s.least_replicas or not all(one.is_cut_off for one in others):
        return Idle()
    last = replace(spec, last_primary=lease.holder.member.ordinal)
    best = choose(last, {**s.words, s.me.member: s.own}, s.endpoint_of).heir
    return Report(TOLD) if best == s.me.member else Idle()


def give_to_others(s: LeaseState) -> Action | None:
    """What the holder does: give the role away, where its server refuses writes and the heir had all that it took."""
    heir, least = s.lease.unreached_by if s.lease is not None else None, s.least_replicas
    if heir is None or not s.holds or s.anew is not None or heir.member not in s.acked_at:
        return None
    if int(s.own.facts.get("min_slaves_good_slaves", "0")) >= least or len(s.acked_at) < least:
        return None
    enough_until = sorted(s.acked_at.values(), reverse=True)[least - 1]
    if s.now - enough_until < s.timing.duration_s or s.acked_at[heir.member] < enough_until - APART_S:
        return None
    return Give(heir, yielding=False, why="the own server refuses writes without replicas, and they are with that one")


# ----------------------------------------------------------------------------------------------------------------------
# What an arbiter does whose own server is a primary: keep the Lease, hand it over, or stop.

SEEK_AT, SEEK_S = 0.6, 1.0
"""At which part of its time a holder that can't renew asks for promises, and how long after it asked last."""
READY_S = 3.0
"""How long the successor in a handover has to get ready, before the Lease is taken back."""
EXPECT_S = 3.0
"""How long a server that was made the primary by the holder's may take writes before the Lease says so."""
RELIEVED_S = 300.0
"""How long a member that handed its role over because of its disk doesn't do so again.

A server that has started again says that its disk is well, until it writes. Where all are full, the role would go round
and round.
"""


def as_primary(s: LeaseState) -> Action:
    """The next thing to do."""
    lease = s.lease
    if lease is None:
        # An agent that came back and can't read the Lease goes on as the one before it, for as long as others promise.
        return keep(s)
    if s.holds:
        return keep(s)
    if lease.holder is None:
        return _adopt(s)
    return _yield(s, lease.holder) if lease.yielding == s.me else _give_way(s, lease.holder)


# --- holding it -------------------------------------------------------------------------------------------------------


def keep(s: LeaseState) -> Action:
    """Renew in time; where that isn't possible, go on only by the others' promises."""
    failing = s.tried_at > s.renewed_at
    # An agent that has just come back may not have read the Lease before it was deleted.
    if (s.holds or s.anew is not None) and not s.busy:
        if s.until is None and failing:
            return StopWrites(None, "the Lease can't be renewed, and the time is over")
        wanted = None if s.stands_still else _want_other(s) or give_to_others(s)
        if wanted is not None:
            return wanted
        # Until the Lease says so, nobody knows for sure that this one has taken writes.
        unnamed = s.lease is not None and s.lease.served_by != s.me.member
        if s.until is None or s.is_due(RETRY_S if failing or unnamed else s.timing.renew_s):
            return Hold()
    if 0 < s.left_s < SEEK_AT * s.timing.soft_s and s.now - s.sought_at >= SEEK_S:
        return SeekPromises()
    return Idle()


def _want_other(s: LeaseState) -> Action | None:
    """Begin to hand the role over, where that is wished for or the own disk fails, and it can be done now."""
    if s.lease is None or s.spec is None or s.until is None or s.now < s.not_again_before:
        return None
    # Only for who asks for it now: what is declared is read late, and would take back what `up` has just moved.
    wanted = None if s.lease.wish == s.me.member else s.lease.wish
    anybody = s.leave or s.lease.wishes_any or s.me.member not in s.spec.members
    fails = _needs_relief(s)
    if not anybody and not fails and wanted not in s.in_sync:
        return None
    if s.left_s < s.timing.soft_s / 2:
        # It is begun with much of the time left: the Lease isn't renewed while it names the other one.
        return Hold() if s.is_due(RETRY_S) else None
    if s.words is None:
        return Ask()
    best = next(iter(_ready(s, s.spec, s.words, wanted)), None)
    # Nobody asks for a primary that refuses writes, while there is one that takes them.
    asked = best is not None and best.member == wanted and (best.disk_works or not s.own.disk_works)
    if best is None or not (anybody or asked or (fails and best.disk_works)):
        return None
    why = "the own server refuses writes because of its disk" if fails else "the role is to be handed over"
    return Give(best.seat, yielding=True, why=why)


def _needs_relief(s: LeaseState) -> bool:
    """Whether the own server refuses writes because of its disk, and a replica may do better."""
    return not s.own.disk_works and bool(s.in_sync) and s.now - s.relieved_at >= RELIEVED_S


def _ready(
    s: LeaseState, spec: ReplicationSpec, words: Mapping[Member, LeasePeerStatus], wanted: Member | None
) -> list[LeasePeerStatus]:
    """Who could take the role over: those whose disks work, and of these first who is wished for, then by ordinal."""
    ready = [
        word
        for member, word in sorted(words.items())
        if member in s.in_sync and member in spec.members and word.in_touch and word.is_settled_replica
    ]
    return sorted(ready, key=lambda word: (not word.disk_works, word.member != wanted))


def _yield(s: LeaseState, heir: HolderIdentity) -> Action:
    """The Lease names the successor already: hand over once that is ready, or take the Lease back."""
    if s.busy or s.own.facts.get("master_failover_state", "no-failover") != "no-failover":
        return Idle()
    if s.until is None:
        return StopWrites(heir.member, "its time is over")
    if s.words is None:
        return Ask()
    failed = s.now < s.not_again_before
    theirs = s.words.get(heir.member)
    if theirs is not None and theirs.seat == heir and theirs.writable_s > 0 and not failed:
        return Switchover(heir.member)
    if (failed or s.age_s > READY_S) and s.is_due(RETRY_S):
        return Hold("the handover didn't come about")
    return Idle("the successor isn't ready yet")


# --- not holding it ---------------------------------------------------------------------------------------------------


def _adopt(s: LeaseState) -> Action:
    """A primary from before there was a holder: it takes the Lease, if nobody else says to be the primary."""
    if s.spec is None or s.busy or s.me.member not in s.spec.everybody:
        return Idle()
    if s.words is None:
        return Ask()
    if any(word.is_primary for word in s.words.values()):
        return Idle("there is another primary")
    return Hold("it is the primary") if s.is_due(RETRY_S) else Idle()


def _give_way(s: LeaseState, holder: HolderIdentity) -> Action:
    """Somebody else holds it: stop, unless that one's own server has just made this one the primary."""
    if s.words is None:
        return Ask()
    theirs = s.words.get(holder.member)
    follows = theirs is not None and theirs.is_settled_replica and s.member_at(address_of(theirs)) == s.me.member
    if theirs is not None and theirs.seat == holder and follows:
        return Idle("the Lease is about to follow") if s.until is not None else Expect(s.now + EXPECT_S)
    return StopWrites(holder.member, f"{holder.member} holds the Lease")


# ----------------------------------------------------------------------------------------------------------------------
# What an arbiter does whose server takes no writes: become the primary, give the Lease to who should, or follow.

Words = Mapping[Member, LeasePeerStatus]

MOST_MISSED_S = 60.0
"""A replica that the primary went on without for longer doesn't take over while that one's disk may come back."""


# --- holding the Lease ------------------------------------------------------------------------------------------------


def as_holder(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> Action:
    """The next thing to do, where the Lease names this member.

    It isn't renewed for its own sake: whoever can't become the primary lets it run out.
    """
    if s.busy or (s.rests and s.own.is_settled_replica):
        return Idle("the own server is about to stop" if s.rests else "")
    if lease.yielding is not None and not s.doubtful:
        return _succeed(s, lease.yielding)
    if s.now < s.promised_until:
        return Idle("a promise not to take over is still kept")
    if s.words is None:
        return Ask()
    if s.own.is_settled_replica:
        return _begin(s, spec, s.words)
    may_give = s.own.held and not s.doubtful
    return _give_away(s, lease, spec, s.words) if may_give else Idle(f"the own server is {s.own.phase}")


def _succeed(s: LeaseState, former: HolderIdentity) -> Action:
    """The former holder is about to hand over: be ready for it, and act only once that can't take writes any more."""
    if s.seen is not None and s.handed_since is not None and s.now - s.handed_since >= s.seen.take_s:
        return Hold("the former holder's time is over") if s.is_due(RETRY_S) else Idle()
    if s.until is not None and not s.is_due(s.timing.renew_s):
        return Idle()
    if s.words is None:
        return Ask()
    told = s.words.get(former.member)
    if told is not None and told.seat == former and told.is_settled_replica and told.writable_s <= 0:
        return Hold("the former holder takes no more writes")
    return Hold("getting ready", after=former)


def _begin(s: LeaseState, spec: ReplicationSpec, words: Words) -> Action:
    """The own server is a replica, and could be made the primary."""
    above = words.get(s.upstream) if s.upstream is not None else None
    if above is not None and above.is_primary:
        return Give(above.seat, yielding=False, why=f"{above.member} has been made the primary")
    unheard = _unheard_primary(s, words)
    if unheard or s.doubtful:
        still = f"{unheard} still sends what is written, though it doesn't answer"
        return Idle(still if unheard else "another one may have held the Lease since, and take writes still")
    if s.seen is not None and s.now - max(s.abreast_at, s.in_touch_since) > s.seen.take_s:
        words = _in_touch(words)
    choice = _choose(s, spec, {**words, s.me.member: s.own}, last=s.me.member)
    if choice.heir == s.me.member:
        return _rise(s)
    if choice.heir is None:
        return Idle(choice.why)
    heir = words[choice.heir]
    if not heir.in_touch:
        return Idle(f"{heir.member} has more, and isn't in touch with the API server")
    return Give(heir.seat, yielding=False, why=f"{heir.member} has more")


def _rise(s: LeaseState) -> Action:
    """The own server is the one: have it take writes, as soon as there is enough time for that."""
    if s.left_s >= ENOUGH_S:
        return Promote("it holds the Lease, and nobody who answers has more")
    if s.candidates == frozenset({s.me.member}):
        # Nobody else may take the Lease, whether it can be renewed now or not.
        return Expect(ALONE)
    return Hold() if s.is_due(RETRY_S) else Idle()


def _give_away(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec, words: Words) -> Action:
    """The own server has ended, and none starts: a replica that was in sync with it goes on at once.

    The only member gives the Lease to whichever Pod takes this one's place: by the name alone, as `up` appoints one.
    That Pod is another seat, and would wait until the time is over, though nobody else may take writes.
    """
    if s.leave and not s.others and spec.members == (s.me.member,):
        next_one = HolderIdentity(s.me.member)
        return Idle() if lease.holder == next_one else Give(next_one, yielding=False, why="its Pod is about to go")
    ready = {member: word for member, word in words.items() if member in s.in_sync and word.in_touch}
    choice = _choose(s, spec, ready, last=s.me.member)
    if choice.heir is None:
        return Idle(f"nobody can take over at once: {choice.why}")
    return Give(ready[choice.heir].seat, yielding=False, why="the own server has ended")


# --- not holding it ---------------------------------------------------------------------------------------------------


def as_other(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> Action:
    """The next thing to do, where the Lease names somebody else, or nobody."""
    if lease.holder is None:
        return Idle("nobody has been appointed")
    if not s.own.is_settled_replica:
        return Idle()
    holder = lease.holder.member
    if s.until is not None:
        return StopWrites(holder, f"{holder} holds the Lease")
    if _may_take(s, lease, spec):
        if s.words is None:
            return Ask()
        found = _take(s, lease, spec, {**s.words, s.me.member: s.own})
        if found is not None:
            return found
    # Who is about to hand over is followed until it has.
    other = holder not in (s.upstream, s.me.member) and lease.yielding is None
    return Follow(holder) if other and holder in spec.everybody else report(s, lease, spec)


def _may_take(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> bool:
    """Whether the Lease has run out, and this member is one of those that its holder reckoned with.

    Not where it was deleted: whoever held it last may be another one than this member has read of.
    """
    over = s.expired and not s.doubtful and s.now >= s.promised_until
    return s.anew is None and over and not s.busy and s.me.member in _candidates(lease, spec)


def _candidates(lease: PrimaryLease, spec: ReplicationSpec) -> frozenset[Member]:
    return lease.candidates & frozenset(spec.members)


def _take(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec, words: Words) -> Action | None:
    """Take the Lease, if nobody who answers is to take it rather; None where that isn't known.

    Who has more and may not take it is given it by who may: so it is where the holder was the only candidate, as agents
    were to stand still, and comes back without its data.
    """
    if lease.holder is None or any(word.writable_s > 0 for word in words.values()):
        return None
    holder = lease.holder.member
    if unheard := _unheard_primary(s, words):
        return Idle(f"{unheard} still sends what is written, though it doesn't answer")
    if s.seen is not None and s.age_s > 2 * s.seen.take_s:
        words = {**_in_touch(words), s.me.member: s.own}
    choice = _choose(s, spec, words, last=holder)
    if choice.heir is None:
        return Idle(choice.why)
    if choice.heir != s.me.member and choice.heir in _candidates(lease, spec):
        return Idle(f"{choice.heir} is to take over")
    if _may_bring_more(lease, spec, words, holder) and (why := _why_wait(s, words)):
        return Idle(f"{holder} is waited for: {why}")
    return Hold("the Lease has run out") if s.is_due(RETRY_S) else Idle()


def _in_touch(words: Words) -> Words:
    """Without those that can't act, however much they have: for when they had the time to."""
    return {member: word for member, word in words.items() if word.in_touch or word.is_primary}


def _unheard_primary(s: LeaseState, words: Words) -> Member | None:
    """One that lives, as its replicas tell, and didn't answer: its agent goes by another way than the Lease, and its
    server is busy. One that goes by the Lease would have stopped before anybody may take it.
    """
    above = (s.member_at(address_of(word)) for word in (s.own, *words.values()) if word.hears_primary)
    return next((one for one in above if one not in (None, s.me.member, *words)), None)


def _may_bring_more(lease: PrimaryLease, spec: ReplicationSpec, words: Words, holder: Member) -> bool:
    """Whether the last holder's disk may come back with what it took, and nobody has given that up."""
    serves = holder in words and words[holder].info is not None
    return spec.persistent and holder in spec.everybody and not serves and lease.given_up != holder


def _why_wait(s: LeaseState, words: Words) -> str:
    """What speaks for waiting for the last holder's disk; "" where nothing does."""
    if s.missed_s > MOST_MISSED_S:
        return f"its disk has the writes of {s.missed_s:.0f} s that nobody else has"
    # Who takes over without one refuses writes; and started again it has its old log, and counts as the last primary.
    works = any(word.disk_works and word.is_settled_replica for word in words.values())
    return "" if works else "nobody else has a disk that works"


def _choose(s: LeaseState, spec: ReplicationSpec, words: Words, *, last: Member) -> Choice:
    """Who is to be the primary; where a person does without what a lost holder has, the best that there is."""
    consent = s.lease is not None and s.lease.given_up is not None
    last = _led_last(s.lease, words, last)
    full_log = s.lease is not None and s.lease.served_by == last and last in words and words[last].full_log
    spec = replace(
        spec, last_primary=last.ordinal, full_log=full_log, accept_data_loss=spec.accept_data_loss or consent
    )
    return choose(spec, words, s.endpoint_of)


def _led_last(lease: PrimaryLease | None, words: Words, holder: Member) -> Member:
    """Whose log counts as that of the last primary: the holder's; but that may have ended before it took a write.

    So where both have only their logs, it is whose log was written to last: a replica that was made the primary went on
    with its own, and one that wasn't had ended before.
    """
    before = lease.served_by if lease is not None else None
    if before is None or before == holder or not {before, holder} <= set(words):
        return holder
    return before if words[before].logged_at > words[holder].logged_at > 0 else holder


# ----------------------------------------------------------------------------------------------------------------------
# What an arbiter does where agents aren't to fail over any more: somebody else decides now, and it is in nobody's way.
#
# Others may not know of that yet. So the holder goes on renewing the Lease, as the only one that may take it, which
# needs no end; and where its role is moved without it, it gives the Lease to whoever has that.


def stand_still(s: LeaseState) -> Action:
    """The next thing to do."""
    if s.own.is_primary:
        if s.holds or s.lease is None:
            return keep(s)
        return Expect(ALONE) if s.until is not None and s.until < ALONE else Idle()
    if not s.holds or s.busy or s.upstream is None or not s.own.is_settled_replica:
        return Idle()
    if s.words is None:
        return Ask()
    above = s.words.get(s.upstream)
    if above is None or not above.is_primary:
        return Idle()
    return Give(above.seat, yielding=False, why=f"{above.member} has been made the primary")


# ----------------------------------------------------------------------------------------------------------------------
# What an arbiter does next: a pure function of what it knows. ADR 0015 says why it is safe.
#
# Whoever wants to have its server take writes needs, in this order: the Lease in its own name by a write that went
# well, the fence armed for less than others will wait from then on, no promise that it gave, and the word of nobody who
# has more data. Whoever isn't sure of the Lease any more stops its server in time, without asking anybody.


def decide(s: LeaseState) -> Action:
    """The next thing to do."""
    if s.stands_still:
        return stand_still(s)
    if s.own.is_primary:
        return as_primary(s)
    if s.spec is None or s.me.member not in s.spec.everybody:
        return Idle("nothing is declared for this member")
    if s.lease is None:
        return Idle("the Lease hasn't been read yet")
    return (as_holder if s.holds else as_other)(s, s.lease, s.spec)
