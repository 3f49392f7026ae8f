"""The decisions of Lease failover, as pure functions from a `LeaseState` to one `Action`.

The entry point is `decide`. The package docstring and ADR 0015 give the safety argument.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from valkeyctl.agent.failover.lease.fencing import ALONE
from valkeyctl.agent.failover.lease.state import (
    ENOUGH_S,
    RETRY_S,
    Action,
    Ask,
    Choice,
    Expect,
    Follow,
    Give,
    Hold,
    Idle,
    LeaseState,
    Promote,
    Report,
    SeekPromises,
    StopWrites,
    Switchover,
    address_of,
    choose,
)
from valkeyctl.agent.member_status import PING_S, LeasePeerStatus
from valkeyctl.dataplane.candidates import (
    Candidate,
    best_first,
)
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.primary_lease import HolderIdentity, PrimaryLease

# ----------------------------------------------------------------------------------------------------------------------
# Network partition: the holder reaches the API server but none of its replicas (ADR 0015).
#
# Such a holder keeps renewing the Lease while its server rejects writes (`min-replicas-to-write`). It cannot
# distinguish dead replicas from replicas that could accept writes, so the replicas report the partition in the Lease.

UNHEARD_S = PING_S + 2.0
"""Seconds that the holder must keep renewing, unheard by a replica, before that replica checks for a partition.

If the holder's Kubernetes node is lost, its last renewal is at most `PING_S` after the last data that its replicas
received. The replicas therefore never write to that Lease, which would delay its expiry.
"""
APART_S = 3.0
"""Seconds of tolerance for treating replicas as disconnected together.

A replica whose last acknowledgment is more than this before the primary had too few replicas may lack later writes.
"""
TOLD = "the Lease's holder isn't reached from here, where writes could be taken"


def report(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> Action:
    """Decide whether this replica reports in the Lease that it cannot reach the holder.

    Only the best candidate reports, and only if enough other replicas are cut off with it to satisfy
    `min-replicas-to-write`. Every renewal removes the report, so a report is never stale.
    """
    if s.unheard_s < UNHEARD_S or s.least_replicas == 0 or lease.holder is None or lease.yielding is not None:
        return Idle()
    if s.busy or lease.unreached_by is not None:
        return Idle(TOLD if s.busy or lease.unreached_by == s.me else "")
    if s.words is None:
        return Ask()
    others = [replica for replica in s.words.values() if replica.is_settled_replica]
    if (
        lease.holder.member in s.words
        or len(others) < s.least_replicas
        or not all(status.is_cut_off for status in others)
    ):
        return Idle()
    last_spec = replace(spec, last_primary=lease.holder.member.ordinal)
    best = choose(last_spec, {**s.words, s.me.member: s.own}, s.endpoint_of).heir
    return Report(TOLD) if best == s.me.member else Idle()


def give_to_others(s: LeaseState) -> Action | None:
    """Decide whether the holder transfers the Lease to the replica that reported a partition; None if it does not.

    The local server must have had too few replicas for a full Lease duration. The reporting replica must not have
    disconnected earlier than the others (`APART_S`).
    """
    target, least = s.lease.unreached_by if s.lease is not None else None, s.least_replicas
    if target is None or not s.holds or s.anew is not None or target.member not in s.acked_at:
        return None
    if int(s.own.facts.get("min_slaves_good_slaves", "0")) >= least or len(s.acked_at) < least:
        return None
    enough_until = sorted(s.acked_at.values(), reverse=True)[least - 1]
    if s.now - enough_until < s.timing.duration_s or s.acked_at[target.member] < enough_until - APART_S:
        return None
    return Give(
        target, yielding=False, why="the own server refuses writes without replicas, and they are with that one"
    )


# ----------------------------------------------------------------------------------------------------------------------
# The local server is a primary: renew the Lease, switch over, or demote.

SEEK_AT, SEEK_S = 0.6, 1.0
"""When a holder that cannot renew requests failsafe promises.

It starts when less than the fraction `SEEK_AT` of `Timing.soft_s` remains, and repeats every `SEEK_S` seconds.
"""
READY_S = 3.0
"""Seconds that a switchover target has to arm its fence before the primary takes the Lease back."""
EXPECT_S = 3.0
"""Seconds that a server promoted by the holder's `FAILOVER` may accept writes before the Lease names it."""
RELIEVED_S = 300.0
"""Minimum seconds between two switchovers that one member starts because of a disk failure.

A restarted server reports a healthy disk until its first write. Without this limit, the primary role would rotate
endlessly when all volumes are full.
"""


def as_primary(s: LeaseState) -> Action:
    """Return the next action for a member whose server is a primary."""
    lease = s.lease
    if lease is None:
        # A restarted agent that cannot read the Lease continues as the holder for as long as failsafe mode allows.
        return keep(s)
    if s.holds:
        return keep(s)
    if lease.holder is None:
        return _adopt(s)
    return _continue_switchover(s, lease.holder) if lease.yielding == s.me else _demote_non_holder(s, lease.holder)


# --- Holding the Lease -----------------------------------------------------------------------------------------------


def keep(s: LeaseState) -> Action:
    """Renew the Lease on time or start a switchover. If renewal fails, fall back to failsafe mode."""
    failing = s.tried_at > s.renewed_at
    # `anew` counts as holding: a restarted agent may never have read the Lease before it was deleted.
    if (s.holds or s.anew is not None) and not s.busy:
        if s.until is None and failing:
            return StopWrites(None, "the Lease can't be renewed, and the time is over")
        transfer = None if s.stands_still else _start_switchover(s) or give_to_others(s)
        if transfer is not None:
            return transfer
        # Renew early until `served_by` names this member: it is the only record that this server accepted writes.
        unrecorded = s.lease is not None and s.lease.served_by != s.me.member
        if s.until is None or s.is_due(RETRY_S if failing or unrecorded else s.timing.renew_s):
            return Hold()
    if 0 < s.left_s < SEEK_AT * s.timing.soft_s and s.now - s.sought_at >= SEEK_S:
        return SeekPromises()
    return Idle()


def _start_switchover(s: LeaseState) -> Action | None:
    """Start a switchover if one is requested or the local disk fails, and a replica is ready. Otherwise return None."""
    if s.lease is None or s.spec is None or s.until is None or s.now < s.not_again_before:
        return None
    # Follow only the request in the Lease. The cached spec can be stale and would undo a switchover by `pulumi up`.
    requested = None if s.lease.wish == s.me.member else s.lease.wish
    any_target = s.leave or s.lease.wishes_any or s.me.member not in s.spec.members
    disk_fails = _needs_disk_switchover(s)
    if not any_target and not disk_fails and requested not in s.in_sync:
        return None
    if s.left_s < s.timing.soft_s / 2:
        # Renew first: this member cannot extend its deadline while the Lease names the switchover target.
        return Hold() if s.is_due(RETRY_S) else None
    if s.words is None:
        return Ask()
    best = next(iter(_switchover_targets(s, s.spec, s.words, requested)), None)
    # Ignore a request that would move the role from a working disk to a failing one.
    is_requested = best is not None and best.member == requested and (best.disk_works or not s.own.disk_works)
    if best is None or not (any_target or is_requested or (disk_fails and best.disk_works)):
        return None
    why = "the own server refuses writes because of its disk" if disk_fails else "the role is to be handed over"
    return Give(best.seat, yielding=True, why=why)


def _needs_disk_switchover(s: LeaseState) -> bool:
    """Return whether the local server rejects writes because of its disk and should switch over to a replica."""
    return not s.own.disk_works and bool(s.in_sync) and s.now - s.relieved_at >= RELIEVED_S


def _switchover_targets(
    s: LeaseState, spec: ReplicationSpec, words: Mapping[Member, LeasePeerStatus], wanted: Member | None
) -> list[LeasePeerStatus]:
    """Return the possible switchover targets, best first. `wanted` is the requested member."""
    ready = [
        status
        for member, status in words.items()
        if member in s.in_sync and member in spec.members and status.in_touch and status.is_settled_replica
    ]
    return best_first(
        ready, lambda status: Candidate(status.member, disk_ok=status.disk_works, requested=status.member == wanted)
    )


def _continue_switchover(s: LeaseState, heir: HolderIdentity) -> Action:
    """Continue a switchover whose target already holds the Lease.

    Run `FAILOVER TO` once the target has armed its fence. Take the Lease back if the target is not ready in time or the
    switchover failed.
    """
    if s.busy or s.own.facts.get("master_failover_state", "no-failover") != "no-failover":
        return Idle()
    if s.until is None:
        return StopWrites(heir.member, "its time is over")
    if s.words is None:
        return Ask()
    failed = s.now < s.not_again_before
    peer = s.words.get(heir.member)
    if peer is not None and peer.seat == heir and peer.writable_s > 0 and not failed:
        return Switchover(heir.member)
    if (failed or s.age_s > READY_S) and s.is_due(RETRY_S):
        return Hold("the handover didn't come about")
    return Idle("the successor isn't ready yet")


# --- Not holding the Lease -------------------------------------------------------------------------------------------


def _adopt(s: LeaseState) -> Action:
    """Acquire a Lease without a holder for the existing primary, unless another member also reports being a primary."""
    if s.spec is None or s.busy or s.me.member not in s.spec.everybody:
        return Idle()
    if s.words is None:
        return Ask()
    if any(status.is_primary for status in s.words.values()):
        return Idle("there is another primary")
    return Hold("it is the primary") if s.is_due(RETRY_S) else Idle()


def _demote_non_holder(s: LeaseState, holder: HolderIdentity) -> Action:
    """Demote a primary whose Lease another member holds, unless the holder's server just switched over to it."""
    if s.words is None:
        return Ask()
    peer = s.words.get(holder.member)
    follows = peer is not None and peer.is_settled_replica and s.member_at(address_of(peer)) == s.me.member
    if peer is not None and peer.seat == holder and follows:
        return Idle("the Lease is about to follow") if s.until is not None else Expect(s.now + EXPECT_S)
    return StopWrites(holder.member, f"{holder.member} holds the Lease")


# ----------------------------------------------------------------------------------------------------------------------
# The local server is not a primary: promote it, transfer the Lease to a better candidate, or replicate.

Words = Mapping[Member, LeasePeerStatus]

MOST_MISSED_S = 60.0
"""Maximum seconds of writes that a replica may have missed and still replace a primary whose volume may return."""


# --- Holding the Lease -----------------------------------------------------------------------------------------------


def as_holder(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> Action:
    """Return the next action for a member that holds the Lease while its server is not a primary.

    The Lease is renewed only as a step toward promotion. A holder that cannot become the primary lets it expire.
    """
    if s.busy or (s.rests and s.own.is_settled_replica):
        return Idle("the own server is about to stop" if s.rests else "")
    if lease.yielding is not None and not s.doubtful:
        return _await_switchover(s, lease.yielding)
    if s.now < s.promised_until:
        return Idle("a promise not to take over is still kept")
    if s.words is None:
        return Ask()
    if s.own.is_settled_replica:
        return _promote_or_transfer(s, spec, s.words)
    may_give = s.own.held and not s.doubtful
    return _transfer_after_exit(s, lease, spec, s.words) if may_give else Idle(f"the own server is {s.own.phase}")


def _await_switchover(s: LeaseState, former: HolderIdentity) -> Action:
    """Act as a switchover target: arm the fence and wait for the former holder's `FAILOVER TO`.

    This agent must not promote its server while the former holder can accept writes. It clears `yielding` only after
    the former holder's deadline has passed, or after the former holder reports a replica with a disarmed fence.
    """
    if s.seen is not None and s.handed_since is not None and s.now - s.handed_since >= s.seen.take_s:
        return Hold("the former holder's time is over") if s.is_due(RETRY_S) else Idle()
    if s.until is not None and not s.is_due(s.timing.renew_s):
        return Idle()
    if s.words is None:
        return Ask()
    peer = s.words.get(former.member)
    if peer is not None and peer.seat == former and peer.is_settled_replica and peer.writable_s <= 0:
        return Hold("the former holder takes no more writes")
    return Hold("getting ready", after=former)


def _promote_or_transfer(s: LeaseState, spec: ReplicationSpec, words: Words) -> Action:
    """Promote the local replica if it is the best candidate; otherwise transfer the Lease to the better one or wait."""
    upstream = words.get(s.upstream) if s.upstream is not None else None
    if upstream is not None and upstream.is_primary:
        return Give(upstream.seat, yielding=False, why=f"{upstream.member} has been made the primary")
    silent_primary = _silent_live_primary(s, words)
    if silent_primary or s.doubtful:
        reason = f"{silent_primary} still sends what is written, though it doesn't answer"
        return Idle(reason if silent_primary else "another one may have held the Lease since, and take writes still")
    if s.seen is not None and s.now - max(s.abreast_at, s.in_touch_since) > s.seen.take_s:
        words = _with_api_access(words)
    choice = _choose(s, spec, {**words, s.me.member: s.own}, last=s.me.member)
    if choice.heir == s.me.member:
        return _promote(s)
    if choice.heir is None:
        return Idle(choice.why)
    target = words[choice.heir]
    if not target.in_touch:
        return Idle(f"{target.member} has more, and isn't in touch with the API server")
    return Give(target.seat, yielding=False, why=f"{target.member} has more")


def _promote(s: LeaseState) -> Action:
    """Promote the local server, first extending its deadline if less than `ENOUGH_S` remains."""
    if s.left_s >= ENOUGH_S:
        return Promote("it holds the Lease, and nobody who answers has more")
    if s.candidates == frozenset({s.me.member}):
        # No other member may take the Lease, so no renewal is needed.
        return Expect(ALONE)
    return Hold() if s.is_due(RETRY_S) else Idle()


def _transfer_after_exit(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec, words: Words) -> Action:
    """Transfer the Lease to an in-sync replica, because the local server has exited and the startup gate is closed.

    A single member whose Pod is terminating transfers the Lease to its own Pod name without a token, as `pulumi up`
    does for the first holder. Its replacement has a new token and would otherwise wait for the Lease to expire,
    although no other server can accept writes.
    """
    if s.leave and not s.others and spec.members == (s.me.member,):
        replacement = HolderIdentity(s.me.member)
        return (
            Idle() if lease.holder == replacement else Give(replacement, yielding=False, why="its Pod is about to go")
        )
    ready = {member: status for member, status in words.items() if member in s.in_sync and status.in_touch}
    choice = _choose(s, spec, ready, last=s.me.member)
    if choice.heir is None:
        return Idle(f"nobody can take over at once: {choice.why}")
    return Give(ready[choice.heir].seat, yielding=False, why="the own server has ended")


# --- Not holding the Lease -------------------------------------------------------------------------------------------


def as_other(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> Action:
    """Return the next action for a member that is not a primary and does not hold the Lease."""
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
        action = _take(s, lease, spec, {**s.words, s.me.member: s.own})
        if action is not None:
            return action
    # During a switchover, keep replicating from the old primary until the switchover is complete.
    other = holder not in (s.upstream, s.me.member) and lease.yielding is None
    return Follow(holder) if other and holder in spec.everybody else report(s, lease, spec)


def _may_take(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> bool:
    """Return whether this member may take the Lease: it has expired, lists this member, and no promise forbids it.

    A deleted Lease may not be taken, because its last holder may differ from the one that this member last read.
    """
    expired = s.expired and not s.doubtful and s.now >= s.promised_until
    return s.anew is None and expired and not s.busy and s.me.member in _candidates(lease, spec)


def _candidates(lease: PrimaryLease, spec: ReplicationSpec) -> frozenset[Member]:
    return lease.candidates & frozenset(spec.members)


def _take(s: LeaseState, lease: PrimaryLease, spec: ReplicationSpec, words: Words) -> Action | None:
    """Take the expired Lease unless a reachable candidate is better.

    Return None if the Lease has no holder or any member reports that it may still accept writes.

    If the best member is not a candidate, this member takes the Lease in order to transfer it. That happens when the
    holder became the only candidate while automatic failover was disabled, and then returned without its data.
    """
    if lease.holder is None or any(status.writable_s > 0 for status in words.values()):
        return None
    holder = lease.holder.member
    if silent_primary := _silent_live_primary(s, words):
        return Idle(f"{silent_primary} still sends what is written, though it doesn't answer")
    if s.seen is not None and s.age_s > 2 * s.seen.take_s:
        words = {**_with_api_access(words), s.me.member: s.own}
    choice = _choose(s, spec, words, last=holder)
    if choice.heir is None:
        return Idle(choice.why)
    if choice.heir != s.me.member and choice.heir in _candidates(lease, spec):
        return Idle(f"{choice.heir} is to take over")
    if _holder_may_return(lease, spec, words, holder) and (why := _why_wait(s, words)):
        return Idle(f"{holder} is waited for: {why}")
    return Hold("the Lease has run out") if s.is_due(RETRY_S) else Idle()


def _with_api_access(words: Words) -> Words:
    """Drop the replicas that cannot reach the API server, however recent their data is.

    Call this only after they have had enough time to act.
    """
    return {member: status for member, status in words.items() if status.in_touch or status.is_primary}


def _silent_live_primary(s: LeaseState, words: Words) -> Member | None:
    """Return a primary that still sends data to a replica but did not answer the status request, if there is one.

    Such a primary has a busy server and an agent in another failover mode, so the Lease does not fence it. A primary in
    Lease mode would have stopped before the Lease could be taken.
    """
    upstreams = (s.member_at(address_of(status)) for status in (s.own, *words.values()) if status.hears_primary)
    return next((member for member in upstreams if member not in (None, s.me.member, *words)), None)


def _holder_may_return(lease: PrimaryLease, spec: ReplicationSpec, words: Words, holder: Member) -> bool:
    """Return whether the last holder's volume may return with newer writes whose loss the user has not accepted."""
    serves = holder in words and words[holder].info is not None
    return spec.persistent and holder in spec.everybody and not serves and lease.given_up != holder


def _why_wait(s: LeaseState, words: Words) -> str:
    """Return the reason to wait for the last holder's volume, or "" if there is none."""
    if s.missed_s > MOST_MISSED_S:
        return f"its disk has the writes of {s.missed_s:.0f} s that nobody else has"
    # A replica with a failing disk would reject writes. After a restart, its old AOF would count as the last primary's.
    works = any(status.disk_works and status.is_settled_replica for status in words.values())
    return "" if works else "nobody else has a disk that works"


def _choose(s: LeaseState, spec: ReplicationSpec, words: Words, *, last: Member) -> Choice:
    """Choose the next primary, accepting data loss if the Lease records the user's consent."""
    consent = s.lease is not None and s.lease.given_up is not None
    last = _last_primary(s.lease, words, last)
    full_log = s.lease is not None and s.lease.served_by == last and last in words and words[last].full_log
    spec = replace(
        spec, last_primary=last.ordinal, full_log=full_log, accept_data_loss=spec.accept_data_loss or consent
    )
    return choose(spec, words, s.endpoint_of)


def _last_primary(lease: PrimaryLease | None, words: Words, holder: Member) -> Member:
    """Return the member whose AOF counts as the last primary's.

    That is normally the holder, but the holder may have exited before it accepted a write. If `served_by` names another
    member and both have only their AOFs, the later modification time decides: a promoted replica appended to its own
    AOF, whereas one that was never promoted stopped writing first.
    """
    served_by = lease.served_by if lease is not None else None
    if served_by is None or served_by == holder or not {served_by, holder} <= set(words):
        return holder
    return served_by if words[served_by].logged_at > words[holder].logged_at > 0 else holder


# ----------------------------------------------------------------------------------------------------------------------
# Automatic failover is disabled in the spec, but this Pod has not been replaced yet.
#
# Other agents may not have read that change. The holder therefore keeps renewing the Lease with itself as the only
# candidate, which removes its deadline. If the primary role moves by other means, it transfers the Lease to the new
# primary.


def stand_still(s: LeaseState) -> Action:
    """Return the next action for an agent whose instance has automatic failover disabled."""
    if s.own.is_primary:
        if s.holds or s.lease is None:
            return keep(s)
        return Expect(ALONE) if s.until is not None and s.until < ALONE else Idle()
    if not s.holds or s.busy or s.upstream is None or not s.own.is_settled_replica:
        return Idle()
    if s.words is None:
        return Ask()
    upstream = s.words.get(s.upstream)
    if upstream is None or not upstream.is_primary:
        return Idle()
    return Give(upstream.seat, yielding=False, why=f"{upstream.member} has been made the primary")


# ----------------------------------------------------------------------------------------------------------------------
# Entry point.


def decide(s: LeaseState) -> Action:
    """Return the next action of the HA loop. Pure. ADR 0015 explains why it is safe.

    An agent promotes its server only when, in this order:

    1. It wrote the Lease successfully with itself as the holder.
    2. Its fence is armed with a deadline that ends before another member may take the Lease.
    3. No failsafe promise that it gave is still in effect.
    4. No member reports newer data.

    An agent that is no longer certain to hold the Lease demotes its server before the deadline, without consulting any
    other member.
    """
    if s.stands_still:
        return stand_still(s)
    if s.own.is_primary:
        return as_primary(s)
    if s.spec is None or s.me.member not in s.spec.everybody:
        return Idle("nothing is declared for this member")
    if s.lease is None:
        return Idle("the Lease hasn't been read yet")
    return (as_holder if s.holds else as_other)(s, s.lease, s.spec)
