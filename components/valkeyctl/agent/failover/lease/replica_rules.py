"""The rules for a member whose server is not a primary: promote it, transfer the Lease, or replicate. Pure.

Replacing a dead primary takes at least two passes of the HA loop. In the first, `as_follower` returns `HoldLease` for
the expired Lease. Once that write has succeeded, `as_holder` returns `PromoteSelf`, which `LeaseController` executes
with `FencedServer.promote`.
"""

from collections.abc import Mapping
from dataclasses import replace

from valkeyctl.agent.failover.lease.fencing import MIN_REMAINING_S, NO_DEADLINE
from valkeyctl.agent.failover.lease.state import (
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
    TransferLease,
    elect_primary,
)
from valkeyctl.agent.member_status import PING_S, LeaseSection
from valkeyctl.agent.server.state import ServerPhase
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.tolerance import DomainKind
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.leases.primary import HolderIdentity, PrimaryLease

PeerStatuses = Mapping[Member, LeaseSection]

PARTITION_AFTER_S = PING_S + 2.0
"""Seconds for which a replica must observe renewals, but no data from the primary, before it suspects a partition.

The value exceeds `PING_S`, so that the loss of the holder's Kubernetes node never looks like a partition. In that case,
the renewals end at most `PING_S` after the last data. A report would change the Lease, and so delay its expiry.
"""
PARTITION_REPORTED = "reporting a partition: the Lease holder is unreachable, and this side could accept writes"
MAX_MISSED_S = 60.0
"""Seconds of missed writes beyond which a replica does not take over, but waits for the primary's volume to return."""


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
        renewal_due = state.is_due(RETRY_S if state.tried_at > state.renewed_at else state.renew_s)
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
    """Act as a switchover target: arm the fence and wait for the previous holder to promote the local server.

    This agent must not promote its server while the old primary can accept writes. So it keeps `previous_holder` in the
    Lease until that holder's deadline has passed, or it has retired, or it reports a replica with a disarmed fence.
    """
    previous_has_expired = (
        state.observed is not None
        and state.switchover_since is not None
        and state.now - state.switchover_since >= state.observed.expiry_s
    )
    if previous == state.retired or previous_has_expired:
        return HoldLease("the previous holder can no longer write") if state.is_due(RETRY_S) else Idle()
    if state.writable_until is not None and not state.is_due(state.renew_s):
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
        return _promote(state, peers)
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


def _promote(state: LeaseState, peers: PeerStatuses) -> Action:
    """Promote the local server, first extending its deadline if less than `MIN_REMAINING_S` remains.

    A peer can still be a writable primary if etcd was restored before this agent started.
    """
    for peer in peers.values():
        if peer.is_primary and peer.writable_s > 0:
            return Idle(f"not promoting: {peer.member} may still accept writes")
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
        if lease.holder == replacement:
            return Idle()
        return TransferLease(replacement, stay_primary=False, why="this Pod is terminating")
    ready = {member: status for member, status in peers.items() if member in state.in_sync and status.api_reachable}
    choice = _choose(state, spec, ready, last=state.me.member)
    if choice.winner is None:
        return Idle(f"not transferring the Lease: no replica can take over now: {choice.why}")
    return TransferLease(ready[choice.winner].identity, stay_primary=False, why="the local server exited")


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

    The retirement of its holder counts as an expiry.

    A deleted Lease may not be taken, because its last holder may differ from the one that this member last read.
    """
    expired = (state.expired or state.holder_retired) and not state.rolled_back and state.now >= state.no_takeover_until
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
    reason = "it expired" if state.expired else "its holder retired"
    return HoldLease(reason) if state.is_due(RETRY_S) else Idle()


def _with_api_access(peers: PeerStatuses) -> PeerStatuses:
    """Drop the replicas that cannot reach the API server, however recent their data is.

    Such a replica cannot take the Lease, so waiting for it would block the failover. Its newest writes may be lost, so
    call this only after it has had a full Lease duration to reach the API server.
    """
    return {member: status for member, status in peers.items() if status.api_reachable or status.is_primary}


def _silent_live_primary(state: LeaseState, peers: PeerStatuses) -> Member | None:
    """Return a primary that still sends data to a replica but did not answer the status request, if there is one.

    This can happen during a change of the failover mode. The primary's agent does not use the Lease, so nothing fences
    its server, and that server may be too busy to reply. A primary in Lease mode would have stopped by now.
    """
    upstreams = (
        state.member_at(status.upstream) for status in (state.own, *peers.values()) if status.receives_from_primary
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
    """Return the member whose data counts as the last primary's.

    That is normally the holder. But a new holder may have exited before its promotion, or before it could record the
    promotion in the Lease. `last_primary` then still names its predecessor. If both have only their AOFs, the one that
    was modified later wins, because the holder's AOF is newer only if the holder has accepted writes. The predecessor
    also wins if it is ahead in the holder's replication stream, because a promotion would have started a new one.
    """
    recorded = lease.last_primary if lease is not None else None
    if recorded is None or recorded == holder or not {recorded, holder} <= set(peers):
        return holder
    has_newer_aof = peers[recorded].aof_written_at > peers[holder].aof_written_at > 0
    return recorded if has_newer_aof or peers[recorded].is_ahead_of(peers[holder]) else holder


def report_partition(state: LeaseState, lease: PrimaryLease, spec: ReplicationSpec) -> Action:
    """Decide whether this replica reports in the Lease that it cannot reach the holder.

    A holder that reaches the API server but none of its replicas keeps renewing the Lease, although clients may not
    reach it either. To the holder, this looks the same as dead replicas. So the replicas must report it (ADR 15).

    A replica reports only if `replicas_for_role` other replicas are cut off with it. Every renewal removes the report,
    so a report is never stale.
    """
    if state.unreachable_s < PARTITION_AFTER_S or lease.holder is None or lease.previous_holder is not None:
        return Idle()
    if state.lease_write_in_flight or lease.unreachable_from is not None:
        return Idle(PARTITION_REPORTED if state.lease_write_in_flight or lease.unreachable_from == state.me else "")
    if state.peers is None:
        return QueryPeers()
    others = [replica for replica in state.peers.values() if replica.is_settled_replica]
    reaches_holder = lease.holder.member in state.peers
    others_agree = len(others) >= state.replicas_for_role and all(status.is_disconnected for status in others)
    if reaches_holder or not others_agree:
        return Idle()
    witnesses = [replica.member for replica in (state.own, *others)]
    domain = state.placement.single_witness(witnesses, lease.holder.member)
    if domain is not None and domain.kind is DomainKind.NODE:
        return Idle("not reporting a partition: the fault may be in the replicas' own Kubernetes node")
    return _report_if_best(state, spec, state.peers, lease.holder.member, from_one_zone=domain is not None)


def _report_if_best(
    state: LeaseState, spec: ReplicationSpec, peers: PeerStatuses, holder: Member, *, from_one_zone: bool
) -> Action:
    """Report the partition if this replica is the best candidate. Only an idle holder acts on one `from_one_zone`."""
    last_spec = replace(spec, last_primary=holder.ordinal)
    best = elect_primary(last_spec, {**peers, state.me.member: state.own}, state.endpoint_of).winner
    if best != state.me.member:
        return Idle()
    if from_one_zone and state.lease is not None and state.lease.zone_report is not None:
        return Idle(PARTITION_REPORTED)
    return ReportPartition(PARTITION_REPORTED, from_one_zone)
