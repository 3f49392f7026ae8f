"""The decisions of Lease failover, as pure functions from a `LeaseState` to one `Action`.

The entry point is `decide`. The package docstring and ADR 0015 give the safety argument.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from valkeyctl.agent.failover.lease.fencing import NO_DEADLINE
from valkeyctl.agent.failover.lease.state import (
    MIN_REMAINING_S,
    RETRY_S,
    Action,
    AllowWritesUntil,
    DemoteSelf,
    Election,
    HoldLease,
    Idle,
    LeaseState,
    PromoteSelf,
    QueryPeers,
    ReplicateFrom,
    ReportPartition,
    RequestFailsafe,
    SwitchToHolder,
    TransferLease,
    elect_primary,
    upstream_address,
)
from valkeyctl.agent.server.state import ServerPhase
from valkeyctl.agent.status.member import PING_S, LeaseSection
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import Candidate, best_first
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.leases.primary import HolderIdentity, PrimaryLease

# ----------------------------------------------------------------------------------------------------------------------
# Network partition: the holder reaches the API server but none of its replicas (ADR 0015).
#
# Such a holder keeps renewing the Lease while its server rejects writes (`min-replicas-to-write`). It cannot
# distinguish dead replicas from replicas that could accept writes, so the replicas report the partition in the Lease.

PARTITION_AFTER_S = PING_S + 2.0
"""Seconds that the holder must keep renewing, unheard by a replica, before that replica checks for a partition.

If the holder's Kubernetes node is lost, its last renewal is at most `PING_S` after the last data that its replicas
received. The replicas therefore never write to that Lease, which would delay its expiry.
"""
ACK_TOLERANCE_S = 3.0
"""Seconds of tolerance for treating replicas as disconnected together.

A replica whose last acknowledgment is more than this before the primary had too few replicas may lack later writes.
"""
PARTITION_REPORTED = "reporting a partition: the Lease holder is unreachable, and this side could accept writes"


def report_partition(state: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> Action:
    """Decide whether this replica reports in the Lease that it cannot reach the holder.

    Only the best candidate reports, and only if enough other replicas are cut off with it to satisfy
    `min-replicas-to-write`. Every renewal removes the report, so a report is never stale.
    """
    if (
        state.unreachable_s < PARTITION_AFTER_S
        or state.min_replicas == 0
        or lease.holder is None
        or lease.previous_holder is not None
    ):
        return Idle()
    if state.lease_write_in_flight or lease.unreachable_from is not None:
        return Idle(PARTITION_REPORTED if state.lease_write_in_flight or lease.unreachable_from == state.me else "")
    if state.peers is None:
        return QueryPeers()
    others = [replica for replica in state.peers.values() if replica.is_settled_replica]
    if (
        lease.holder.member in state.peers
        or len(others) < state.min_replicas
        or not all(status.is_disconnected for status in others)
    ):
        return Idle()
    last_spec = replace(spec, last_primary=lease.holder.member.ordinal)
    best = elect_primary(last_spec, {**state.peers, state.me.member: state.own}, state.endpoint_of).winner
    return ReportPartition(PARTITION_REPORTED) if best == state.me.member else Idle()


def transfer_on_partition(state: LeaseState) -> Action | None:
    """Decide whether the holder transfers the Lease to the replica that reported a partition; None if it does not.

    The local server must have had too few replicas for a full Lease duration. The reporting replica must not have
    disconnected earlier than the others (`ACK_TOLERANCE_S`).
    """
    target, required = state.lease.unreachable_from if state.lease is not None else None, state.min_replicas
    if target is None or not state.holds or state.replacement is not None or target.member not in state.acked_at:
        return None
    if int(state.own.fields.get("min_slaves_good_slaves", "0")) >= required or len(state.acked_at) < required:
        return None
    enough_until = sorted(state.acked_at.values(), reverse=True)[required - 1]
    if (
        state.now - enough_until < state.timing.duration_s
        or state.acked_at[target.member] < enough_until - ACK_TOLERANCE_S
    ):
        return None
    return TransferLease(
        target,
        stay_primary=False,
        why="the local server has too few replicas to accept writes, and the target reaches enough",
    )


# ----------------------------------------------------------------------------------------------------------------------
# The local server is a primary: renew the Lease, switch over, or demote.

FAILSAFE_AT, FAILSAFE_INTERVAL_S = 0.6, 1.0
"""When a holder that cannot renew requests failsafe grants.

It starts when less than the fraction `FAILSAFE_AT` of `Timing.soft_s` remains, and repeats every `FAILSAFE_INTERVAL_S`
seconds.
"""
TARGET_READY_S = 3.0
"""Seconds that a switchover target has to arm its fence before the primary takes the Lease back."""
UNLEASED_WRITES_S = 3.0
"""Seconds that a server promoted by the holder's `FAILOVER` may accept writes before the Lease names it."""
DISK_SWITCHOVER_INTERVAL_S = 300.0
"""Minimum seconds between two switchovers that one member starts because of a disk failure.

A restarted server reports a healthy disk until its first write. Without this limit, the primary role would rotate
endlessly when all volumes are full.
"""


def as_primary(state: LeaseState) -> Action:
    """Return the next action for a member whose server is a primary."""
    lease = state.lease
    if lease is None:
        # A restarted agent that cannot read the Lease continues as the holder for as long as failsafe mode allows.
        return renew(state)
    if state.holds:
        return renew(state)
    if lease.holder is None:
        return _adopt(state)
    return (
        _continue_switchover(state, lease.holder)
        if lease.previous_holder == state.me
        else _demote_non_holder(state, lease.holder)
    )


# --- Holding the Lease -----------------------------------------------------------------------------------------------


def renew(state: LeaseState) -> Action:
    """Renew the Lease on time or start a switchover. If renewal fails, fall back to failsafe mode."""
    failing = state.tried_at > state.renewed_at
    # `replacement` counts as holding: a restarted agent may never have read the Lease before it was deleted.
    if (state.holds or state.replacement is not None) and not state.lease_write_in_flight:
        if state.writable_until is None and failing:
            return DemoteSelf(None, "primary Lease was not renewed in time")
        transfer = None if state.failover_disabled else _start_switchover(state) or transfer_on_partition(state)
        if transfer is not None:
            return transfer
        # Renew early until `last_primary` names this member: it is the only record that this server accepted writes.
        unrecorded = state.lease is not None and state.lease.last_primary != state.me.member
        if state.writable_until is None or state.is_due(RETRY_S if failing or unrecorded else state.timing.renew_s):
            return HoldLease()
    if (
        0 < state.remaining_s < FAILSAFE_AT * state.timing.soft_s
        and state.now - state.failsafe_requested_at >= FAILSAFE_INTERVAL_S
    ):
        return RequestFailsafe()
    return Idle()


def _start_switchover(state: LeaseState) -> Action | None:
    """Start a switchover if one is requested or the local disk fails, and a replica is ready. Otherwise return None."""
    if (
        state.lease is None
        or state.spec is None
        or state.writable_until is None
        or state.now < state.retry_switchover_at
    ):
        return None
    # Follow only the request in the Lease. The cached spec can be stale and would undo a switchover by `pulumi up`.
    requested = None if state.lease.switchover_target == state.me.member else state.lease.switchover_target
    any_target = state.switchover_on_stop or state.lease.switchover_to_any or state.me.member not in state.spec.members
    disk_fails = _needs_disk_switchover(state)
    if not any_target and not disk_fails and requested not in state.in_sync:
        return None
    if state.remaining_s < state.timing.soft_s / 2:
        # Renew first: this member cannot extend its deadline while the Lease names the switchover target.
        return HoldLease() if state.is_due(RETRY_S) else None
    if state.peers is None:
        return QueryPeers()
    best = next(iter(_switchover_targets(state, state.spec, state.peers, requested)), None)
    # Ignore a request that would move the role from a working disk to a failing one.
    is_requested = best is not None and best.member == requested and (best.disk_ok or not state.own.disk_ok)
    if best is None or not (any_target or is_requested or (disk_fails and best.disk_ok)):
        return None
    why = "the local server rejects writes because of a disk error" if disk_fails else "switchover requested"
    return TransferLease(best.identity, stay_primary=True, why=why)


def _needs_disk_switchover(state: LeaseState) -> bool:
    """Return whether the local server rejects writes because of its disk and should switch over to a replica."""
    return (
        not state.own.disk_ok
        and bool(state.in_sync)
        and state.now - state.disk_switchover_at >= DISK_SWITCHOVER_INTERVAL_S
    )


def _switchover_targets(
    state: LeaseState, spec: ReplicationSpec, peers: Mapping[Member, LeaseSection], wanted: Member | None
) -> list[LeaseSection]:
    """Return the possible switchover targets, best first. `wanted` is the requested member."""
    ready = [
        status
        for member, status in peers.items()
        if member in state.in_sync and member in spec.members and status.api_reachable and status.is_settled_replica
    ]
    return best_first(
        ready, lambda status: Candidate(status.member, disk_ok=status.disk_ok, requested=status.member == wanted)
    )


def _continue_switchover(state: LeaseState, target: HolderIdentity) -> Action:
    """Continue a switchover whose target already holds the Lease.

    Run `FAILOVER TO` once the target has armed its fence. Take the Lease back if the target is not ready in time or the
    switchover failed.
    """
    if state.lease_write_in_flight or state.own.fields.get("master_failover_state", "no-failover") != "no-failover":
        return Idle()
    if state.writable_until is None:
        return DemoteSelf(target.member, "the write deadline passed during the switchover")
    if state.peers is None:
        return QueryPeers()
    failed = state.now < state.retry_switchover_at
    peer = state.peers.get(target.member)
    if peer is not None and peer.identity == target and peer.writable_s > 0 and not failed:
        return SwitchToHolder(target.member)
    if (failed or state.age_s > TARGET_READY_S) and state.is_due(RETRY_S):
        return HoldLease("the switchover did not complete")
    return Idle("delaying switchover: the target is not ready yet")


# --- Not holding the Lease -------------------------------------------------------------------------------------------


def _adopt(state: LeaseState) -> Action:
    """Acquire a Lease without a holder for the existing primary, unless another member also reports being a primary."""
    if state.spec is None or state.lease_write_in_flight or state.me.member not in state.spec.all_members:
        return Idle()
    if state.peers is None:
        return QueryPeers()
    if any(status.is_primary for status in state.peers.values()):
        return Idle("not acquiring the Lease: another member is also a primary")
    return HoldLease("it has no holder, and the local server is the primary") if state.is_due(RETRY_S) else Idle()


def _demote_non_holder(state: LeaseState, holder: HolderIdentity) -> Action:
    """Demote a primary whose Lease another member holds, unless the holder's server just switched over to it."""
    if state.peers is None:
        return QueryPeers()
    peer = state.peers.get(holder.member)
    follows = (
        peer is not None and peer.is_settled_replica and state.member_at(upstream_address(peer)) == state.me.member
    )
    if peer is not None and peer.identity == holder and follows:
        return (
            Idle("waiting for the Lease: its holder switched over to this member")
            if state.writable_until is not None
            else AllowWritesUntil(state.now + UNLEASED_WRITES_S)
        )
    return DemoteSelf(holder.member, f"{holder.member} holds the Lease")


# ----------------------------------------------------------------------------------------------------------------------
# The local server is not a primary: promote it, transfer the Lease to a better candidate, or replicate.

PeerStatuses = Mapping[Member, LeaseSection]

MAX_MISSED_S = 60.0
"""Maximum seconds of writes that a replica may have missed and still replace a primary whose volume may return."""


# --- Holding the Lease -----------------------------------------------------------------------------------------------


def as_holder(state: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> Action:
    """Return the next action for a member that holds the Lease while its server is not a primary.

    The Lease is renewed only as a step toward promotion, or to protect the only copy of the data. Any other holder that
    cannot become the primary lets it expire.
    """
    if state.lease_write_in_flight or (state.shutting_down and state.own.is_settled_replica):
        return Idle("not promoting: the local server is shutting down" if state.shutting_down else "")
    if lease.previous_holder is not None and not state.rolled_back:
        return _await_switchover(state, lease.previous_holder)
    if state.now < state.no_takeover_until:
        return Idle("not promoting: a failsafe grant to the previous holder is still in effect")
    if state.peers is None:
        return QueryPeers()
    if state.own.is_settled_replica:
        return _promote_or_transfer(state, spec, state.peers)
    return _without_serving(state, lease, spec, state.peers)


def _without_serving(state: LeaseState, lease: PrimaryLease, spec: ReplicationSpec, peers: PeerStatuses) -> Action:
    """Decide for a holder whose server is neither a primary nor a settled replica, as when it is down or blocked."""
    if _is_blocked_only_copy(state, peers):
        renewal_due = state.is_due(RETRY_S if state.tried_at > state.renewed_at else state.timing.renew_s)
        return HoldLease() if renewal_due else Idle("keeping the Lease: the unresponsive server has the only copy")
    if state.own.held and not state.rolled_back:
        return _transfer_after_exit(state, lease, spec, peers)
    return Idle(f"not promoting: the local server is {state.own.phase}")


def _is_blocked_only_copy(state: LeaseState, peers: PeerStatuses) -> bool:
    """Return whether the local primary does not respond, as during a long script, and no peer could replace it.

    Without renewals, watchdog.sh would kill the server and with it the only current copy of the data.
    """
    return (
        state.own.phase == ServerPhase.UNRESPONSIVE
        and state.writable_until is not None
        and not state.rolled_back
        and not any(status.has_current_data or status.is_primary for status in peers.values())
    )


def _await_switchover(state: LeaseState, previous: HolderIdentity) -> Action:
    """Act as a switchover target: arm the fence and wait for the former holder's `FAILOVER TO`.

    This agent must not promote its server while the former holder can accept writes. It clears `stay_primary` only
    after the former holder's deadline has passed, or after the former holder reports a replica with a disarmed fence.
    """
    if (
        state.observed is not None
        and state.switchover_since is not None
        and state.now - state.switchover_since >= state.observed.expiry_s
    ):
        return HoldLease("the previous holder's write deadline has passed") if state.is_due(RETRY_S) else Idle()
    if state.writable_until is not None and not state.is_due(state.timing.renew_s):
        return Idle()
    if state.peers is None:
        return QueryPeers()
    peer = state.peers.get(previous.member)
    if peer is not None and peer.identity == previous and peer.is_settled_replica and peer.writable_s <= 0:
        return HoldLease("the previous holder no longer accepts writes")
    return HoldLease("preparing for a switchover to this member", previous_holder=previous)


def _promote_or_transfer(state: LeaseState, spec: ReplicationSpec, peers: PeerStatuses) -> Action:
    """Promote the local replica if it is the best candidate; otherwise transfer the Lease to the better one or wait."""
    upstream = peers.get(state.upstream) if state.upstream is not None else None
    if upstream is not None and upstream.is_primary:
        return TransferLease(upstream.identity, stay_primary=False, why=f"{upstream.member} is already the primary")
    if why := _why_another_may_write(state, peers):
        return Idle(f"not promoting: {why}")
    if (
        state.observed is not None
        and state.now - max(state.in_sync_at, state.api_reachable_since) > state.observed.expiry_s
    ):
        peers = _with_api_access(peers)
    choice = _choose(state, spec, {**peers, state.me.member: state.own}, last=state.me.member)
    if choice.winner == state.me.member:
        return _promote(state)
    if choice.winner is None:
        return Idle(f"not promoting: {choice.why}")
    target = peers[choice.winner]
    if not target.api_reachable:
        return Idle(f"not promoting: {target.member} has newer data but cannot reach the API server")
    return TransferLease(target.identity, stay_primary=False, why=f"{target.member} has newer data")


def _why_another_may_write(state: LeaseState, peers: PeerStatuses) -> str:
    """Return why another server may accept writes although this member holds the Lease, or ""."""
    if silent_primary := _silent_live_primary(state, peers):
        return f"{silent_primary} does not respond but is still replicating writes"
    return "the Lease was rolled back, and a later holder may still accept writes" if state.rolled_back else ""


def _promote(state: LeaseState) -> Action:
    """Promote the local server, first extending its deadline if less than `MIN_REMAINING_S` remains."""
    if state.remaining_s >= MIN_REMAINING_S:
        return PromoteSelf("this member holds the Lease, and no reachable member has newer data")
    if state.candidates == frozenset({state.me.member}):
        # No other member may take the Lease, so no renewal is needed.
        return AllowWritesUntil(NO_DEADLINE)
    return HoldLease() if state.is_due(RETRY_S) else Idle()


def _transfer_after_exit(state: LeaseState, lease: PrimaryLease, spec: ReplicationSpec, peers: PeerStatuses) -> Action:
    """Transfer the Lease to an in-sync replica, because the local server has exited and the startup gate is closed.

    A single member whose Pod is terminating transfers the Lease to its own Pod name without a token, as `pulumi up`
    does for the first holder. Its replacement has a new token and would otherwise wait for the Lease to expire,
    although no other server can accept writes.
    """
    if state.switchover_on_stop and not state.other_candidates and spec.members == (state.me.member,):
        replacement = HolderIdentity(state.me.member)
        return (
            Idle()
            if lease.holder == replacement
            else TransferLease(replacement, stay_primary=False, why="this Pod is terminating")
        )
    ready = {member: status for member, status in peers.items() if member in state.in_sync and status.api_reachable}
    choice = _choose(state, spec, ready, last=state.me.member)
    if choice.winner is None:
        return Idle(f"not transferring the Lease: no replica can take over now: {choice.why}")
    return TransferLease(ready[choice.winner].identity, stay_primary=False, why="the local server exited")


# --- Not holding the Lease -------------------------------------------------------------------------------------------


def as_follower(state: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> Action:
    """Return the next action for a member that is not a primary and does not hold the Lease."""
    if lease.holder is None:
        return Idle("waiting for a primary: the Lease has no holder")
    if not state.own.is_settled_replica:
        return Idle()
    holder = lease.holder.member
    if state.writable_until is not None:
        return DemoteSelf(holder, f"{holder} holds the Lease")
    if _may_acquire(state, lease, spec):
        if state.peers is None:
            return QueryPeers()
        action = _acquire(state, lease, spec, {**state.peers, state.me.member: state.own})
        if action is not None:
            return action
    # During a switchover, keep replicating from the old primary until the switchover is complete.
    other = holder not in (state.upstream, state.me.member) and lease.previous_holder is None
    return ReplicateFrom(holder) if other and holder in spec.all_members else report_partition(state, lease, spec)


def _may_acquire(state: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> bool:
    """Return whether this member may take the Lease: it has expired, lists this member, and no grant forbids it.

    A deleted Lease may not be taken, because its last holder may differ from the one that this member last read.
    """
    expired = state.expired and not state.rolled_back and state.now >= state.no_takeover_until
    return (
        state.replacement is None
        and expired
        and not state.lease_write_in_flight
        and state.me.member in _candidates(lease, spec)
    )


def _candidates(lease: PrimaryLease, spec: ReplicationSpec) -> frozenset[Member]:
    return lease.candidates & frozenset(spec.members)


def _acquire(state: LeaseState, lease: PrimaryLease, spec: ReplicationSpec, peers: PeerStatuses) -> Action | None:
    """Take the expired Lease unless a reachable candidate is better.

    Return None if the Lease has no holder or any member reports that it may still accept writes.

    If the best member is not a candidate, this member takes the Lease in order to transfer it. That happens when the
    holder became the only candidate while automatic failover was disabled, and then returned without its data.
    """
    if lease.holder is None or any(status.writable_s > 0 for status in peers.values()):
        return None
    holder = lease.holder.member
    if silent_primary := _silent_live_primary(state, peers):
        return Idle(f"not acquiring the Lease: {silent_primary} does not respond but is still replicating writes")
    if state.observed is not None and state.age_s > 2 * state.observed.expiry_s:
        peers = {**_with_api_access(peers), state.me.member: state.own}
    choice = _choose(state, spec, peers, last=holder)
    if choice.winner is None:
        return Idle(f"not acquiring the Lease: {choice.why}")
    if choice.winner != state.me.member and choice.winner in _candidates(lease, spec):
        return Idle(f"not acquiring the Lease: {choice.winner} is a better candidate")
    if _holder_may_return(lease, spec, peers, holder) and (why := _why_wait(state, peers)):
        return Idle(f"waiting for {holder} to return: {why}")
    return HoldLease("the Lease expired") if state.is_due(RETRY_S) else Idle()


def _with_api_access(peers: PeerStatuses) -> PeerStatuses:
    """Drop the replicas that cannot reach the API server, however recent their data is.

    Call this only after they have had enough time to act.
    """
    return {member: status for member, status in peers.items() if status.api_reachable or status.is_primary}


def _silent_live_primary(state: LeaseState, peers: PeerStatuses) -> Member | None:
    """Return a primary that still sends data to a replica but did not answer the status request, if there is one.

    Such a primary has a busy server and an agent in another failover mode, so the Lease does not fence it. A primary in
    Lease mode would have stopped before the Lease could be taken.
    """
    upstreams = (
        state.member_at(upstream_address(status))
        for status in (state.own, *peers.values())
        if status.receives_from_primary
    )
    return next((member for member in upstreams if member not in (None, state.me.member, *peers)), None)


def _holder_may_return(lease: PrimaryLease, spec: ReplicationSpec, peers: PeerStatuses, holder: Member) -> bool:
    """Return whether the last holder's volume may return with newer writes whose loss the user has not accepted."""
    serves = holder in peers and peers[holder].info is not None
    return spec.persistent and holder in spec.all_members and not serves and lease.data_loss_accepted_for != holder


def _why_wait(state: LeaseState, peers: PeerStatuses) -> str:
    """Return the reason to wait for the last holder's volume, or "" if there is none."""
    if state.unreplicated_s > MAX_MISSED_S:
        return f"its volume has {state.unreplicated_s:.0f}s of writes that were not replicated"
    # A replica with a failing disk would reject writes. After a restart, its old AOF would count as the last primary's.
    works = any(status.disk_ok and status.is_settled_replica for status in peers.values())
    return "" if works else "no replica has a working disk"


def _choose(state: LeaseState, spec: ReplicationSpec, peers: PeerStatuses, *, last: Member) -> Election:
    """Choose the next primary, accepting data loss if the Lease records the user's consent."""
    consent = state.lease is not None and state.lease.data_loss_accepted_for is not None
    last = _last_primary(state.lease, peers, last)
    aof_is_complete = (
        state.lease is not None and state.lease.last_primary == last and last in peers and peers[last].aof_is_complete
    )
    spec = replace(
        spec,
        last_primary=last.ordinal,
        aof_is_complete=aof_is_complete,
        accept_data_loss=spec.accept_data_loss or consent,
    )
    return elect_primary(spec, peers, state.endpoint_of)


def _last_primary(lease: PrimaryLease | None, peers: PeerStatuses, holder: Member) -> Member:
    """Return the member whose AOF counts as the last primary's.

    That is normally the holder, but the holder may have exited before it accepted a write. If `last_primary` names
    another member and both have only their AOFs, the later modification time decides: a promoted replica appended to
    its own AOF, whereas one that was never promoted stopped writing first.
    """
    recorded = lease.last_primary if lease is not None else None
    if recorded is None or recorded == holder or not {recorded, holder} <= set(peers):
        return holder
    return recorded if peers[recorded].aof_written_at > peers[holder].aof_written_at > 0 else holder


# ----------------------------------------------------------------------------------------------------------------------
# Automatic failover is disabled in the spec, but this Pod has not been replaced yet.
#
# Other agents may not have read that change. The holder therefore keeps renewing the Lease with itself as the only
# candidate, which removes its deadline. If the primary role moves by other means, it transfers the Lease to the new
# primary.


def without_automatic_failover(state: LeaseState) -> Action:
    """Return the next action for an agent whose instance has automatic failover disabled."""
    if state.own.is_primary:
        if state.holds or state.lease is None:
            return renew(state)
        return (
            AllowWritesUntil(NO_DEADLINE)
            if state.writable_until is not None and state.writable_until < NO_DEADLINE
            else Idle()
        )
    if not state.holds or state.lease_write_in_flight or state.upstream is None or not state.own.is_settled_replica:
        return Idle()
    if state.peers is None:
        return QueryPeers()
    upstream = state.peers.get(state.upstream)
    if upstream is None or not upstream.is_primary:
        return Idle()
    return TransferLease(upstream.identity, stay_primary=False, why=f"{upstream.member} is already the primary")


# ----------------------------------------------------------------------------------------------------------------------
# Entry point.


def decide(state: LeaseState) -> Action:
    """Return the next action of the HA loop. Pure. ADR 0015 explains why it is safe.

    An agent promotes its server only when, in this order:

    1. It wrote the Lease successfully with itself as the holder.
    2. Its fence is armed with a deadline that ends before another member may take the Lease.
    3. No failsafe grant that it gave is still in effect.
    4. No member reports newer data.

    An agent that is no longer certain to hold the Lease demotes its server before the deadline, without consulting any
    other member.
    """
    if state.failover_disabled:
        return without_automatic_failover(state)
    if state.own.is_primary:
        return as_primary(state)
    if state.spec is None or state.me.member not in state.spec.all_members:
        return Idle("idle: the spec is unknown or does not include this member")
    if state.lease is None:
        return Idle("idle: the Lease has not been read yet")
    return (as_holder if state.holds else as_follower)(state, state.lease, state.spec)
