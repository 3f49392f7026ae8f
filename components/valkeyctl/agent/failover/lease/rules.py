"""The decisions of Lease failover, as pure functions from a `LeaseState` to one `Action`.

The entry point is `decide`. This module has the rules of a primary: renew the Lease, switch over, or demote. Those of
other members are in `replica_rules`, which replace a dead primary. ADR 15 gives the safety argument.
"""

from collections.abc import Mapping

from valkeyctl.agent.failover.lease.fencing import NO_DEADLINE
from valkeyctl.agent.failover.lease.replica_rules import as_follower, as_holder
from valkeyctl.agent.failover.lease.state import (
    RETRY_S,
    Action,
    AllowWritesUntil,
    DemoteSelf,
    HoldLease,
    Idle,
    LeaseState,
    QueryPeers,
    RequestFailsafe,
    SwitchToHolder,
    TransferLease,
)
from valkeyctl.agent.member_status import LeaseSection
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import Candidate, best_first
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.leases.primary import HolderIdentity, PrimaryLease

FAILSAFE_AT, FAILSAFE_INTERVAL_S = 0.6, 1.0
"""When a holder that cannot renew requests failsafe grants.

It starts when less than the fraction `FAILSAFE_AT` of `Timing.soft_s` remains, and repeats every `FAILSAFE_INTERVAL_S`
seconds.
"""
TARGET_READY_S = 3.0
"""Seconds that a switchover target has to arm its fence. After that, the primary takes the Lease back.

The target must write the Lease first, so the measured duration of a write is added.
"""
ACK_TOLERANCE_S = 3.0
"""Seconds of tolerance for treating replicas as disconnected together.

A replica that disconnected earlier than that may lack writes that the others have, so it does not get the Lease.
"""
TRANSFER_WINDOW_S = 20.0
"""Seconds for which a partitioned primary may transfer the Lease, starting one Lease duration into the partition.

A transfer discards every write since the partition began. After this window, the primary keeps its role instead.
"""
UNLEASED_WRITES_S = 3.0
"""Seconds that a server promoted by a user's `FAILOVER` may accept writes before the Lease names it."""


def without_automatic_failover(state: LeaseState) -> Action:
    """Return the next action for an agent whose instance has automatic failover disabled.

    This lasts until the Pod is replaced. Other agents may not have read the change, so the holder keeps renewing the
    Lease with itself as the only candidate, which removes its deadline. If the primary role moves by other means, it
    transfers the Lease to the new primary.
    """
    if state.own.is_primary:
        if state.holds or state.lease is None:
            return renew(state)
        has_deadline = state.writable_until is not None and state.writable_until < NO_DEADLINE
        return AllowWritesUntil(NO_DEADLINE) if has_deadline else Idle()
    if not state.holds or state.lease_write_in_flight or state.upstream is None or not state.own.is_settled_replica:
        return Idle()
    if state.peers is None:
        return QueryPeers()
    upstream = state.peers.get(state.upstream)
    if upstream is None or not upstream.is_primary:
        return Idle()
    return TransferLease(upstream.identity, stay_primary=False, why=f"{upstream.member} is already the primary")


def decide(state: LeaseState) -> Action:
    """Return the next action of the HA loop. Pure. ADR 15 explains why it is safe.

    An agent promotes its server only when, in this order:

    1. It wrote the Lease successfully with itself as the holder.
    2. Its fence is armed with a deadline that ends before another member may take the Lease.
    3. No failsafe grant that it gave is still in effect.
    4. No member reports newer data.

    An agent that is no longer certain to hold the Lease demotes its server before the deadline, without consulting any
    other member.
    """
    if state.has_source and not state.own.is_primary:
        why = "the instance replicates a source"
        return Idle(f"idle: {why}") if state.writable_until is None else DemoteSelf(None, why)
    if state.failover_disabled:
        return without_automatic_failover(state)
    if state.own.is_primary:
        return DemoteSelf(None, "its switchover was interrupted") if state.own.is_fenced else as_primary(state)
    return _as_replica(state)


def _as_replica(state: LeaseState) -> Action:
    if state.spec is None or state.me.member not in state.spec.all_members:
        return Idle("idle: the spec is unknown or does not include this member")
    if state.lease is None:
        return Idle("idle: the Lease has not been read yet")
    if state.peers is None and _upstream_may_have_retired(state, state.lease):
        return QueryPeers()
    return (as_holder if state.holds else as_follower)(state, state.lease, state.spec)


def _upstream_may_have_retired(state: LeaseState, lease: PrimaryLease) -> bool:
    """Return whether the link to the primary has just broken.

    The replica must then query the primary's agent, because the NetworkPolicy blocks requests from a deleted Pod.
    """
    primary = lease.previous_holder or lease.holder
    return state.own.just_lost_link and primary is not None and primary.member == state.upstream


def as_primary(state: LeaseState) -> Action:
    """Return the next action for a member whose server is a primary."""
    lease = state.lease
    if lease is None or state.holds:
        # A restarted agent that cannot read the Lease continues as the holder for as long as failsafe mode allows.
        return renew(state)
    if lease.holder is None:
        return _adopt(state)
    if lease.previous_holder == state.me:
        return _continue_switchover(state, lease.holder)
    return _demote_non_holder(state, lease.holder)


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
        interval_s = RETRY_S if failing or unrecorded else state.renew_s
        if state.writable_until is None or state.is_due(interval_s):
            return HoldLease()
    return RequestFailsafe() if _needs_failsafe(state) else Idle()


def _needs_failsafe(state: LeaseState) -> bool:
    """Return whether the holder should request failsafe grants now."""
    if state.remaining_s <= 0 or state.now - state.failsafe_requested_at < FAILSAFE_INTERVAL_S:
        return False
    is_deadline_near = state.remaining_s < FAILSAFE_AT * state.timing.soft_s
    # If the transfer is slow, the target's renewal and the write of `-rw` will be slow too. Extend the deadline now,
    # because the peers refuse grants to this member once the Lease names the target.
    is_transfer_slow = state.is_starting_switchover and state.now - state.tried_at >= FAILSAFE_INTERVAL_S
    return is_deadline_near or is_transfer_slow


def _start_switchover(state: LeaseState) -> Action | None:
    """Start a switchover if one is requested and a replica is ready. Otherwise return None."""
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
    if not any_target and requested not in state.in_sync:
        return None
    if state.remaining_s < state.timing.soft_s / 2:
        # Renew first: the transfer must end before the deadline.
        return HoldLease() if state.is_due(RETRY_S) else None
    if state.peers is None:
        return QueryPeers()
    best = next(iter(_switchover_targets(state, state.spec, state.peers, requested)), None)
    # Ignore a request that would move the role from a working disk to a failing one.
    is_requested = best is not None and best.member == requested and (best.disk_ok or not state.own.disk_ok)
    if best is None or not (any_target or is_requested):
        return None
    return TransferLease(best.identity, stay_primary=True, why="switchover requested")


def _switchover_targets(
    state: LeaseState, spec: ReplicationSpec, peers: Mapping[Member, LeaseSection], wanted: Member | None
) -> list[LeaseSection]:
    """Return the possible switchover targets, best first. `wanted` is the requested member."""
    eligible = state.in_sync - state.excluded_targets
    ready = [
        status
        for member, status in peers.items()
        if member in eligible and member in spec.members and status.api_reachable and status.is_settled_replica
    ]
    return best_first(
        ready, lambda status: Candidate(status.member, disk_ok=status.disk_ok, requested=status.member == wanted)
    )


def _continue_switchover(state: LeaseState, target: HolderIdentity) -> Action:
    """Continue a switchover whose target already holds the Lease.

    Switch the servers over once the target has armed its fence. Take the Lease back if the target is not ready in time
    or was certainly not promoted.
    """
    if state.lease_write_in_flight or state.own.failing_over:
        return Idle()
    if state.writable_until is None:
        return DemoteSelf(target.member, "the write deadline passed during the switchover")
    if state.peers is None:
        return QueryPeers()
    failed = state.now < state.retry_switchover_at
    peer = state.peers.get(target.member)
    if peer is not None and peer.identity == target and peer.writable_s > 0 and not failed:
        return SwitchToHolder(target.member)
    if (failed or state.age_s > TARGET_READY_S + state.write_s) and state.is_due(RETRY_S):
        return HoldLease("the switchover did not complete")
    return Idle("delaying switchover: the target is not ready yet")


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
    follows = peer is not None and peer.is_settled_replica and state.member_at(peer.upstream) == state.me.member
    if peer is not None and peer.identity == holder and follows:
        if state.writable_until is not None:
            return Idle("waiting for the Lease: its holder switched over to this member")
        return AllowWritesUntil(state.now + UNLEASED_WRITES_S)
    return DemoteSelf(holder.member, f"{holder.member} holds the Lease")


def transfer_on_partition(state: LeaseState) -> Action | None:
    """Decide whether the holder transfers the Lease to the replica that reported a partition; None if it does not.

    The local server must have had too few replicas for a full Lease duration. The reporting replica must not have
    disconnected earlier than the others (`ACK_TOLERANCE_S`). If its requests still arrive, the link is broken for
    another reason than a partition, such as a bulk load that has overrun the replication buffer.
    """
    if state.lease is None:
        return None
    target = state.lease.unreachable_from or _successor_of_idle_primary(state, state.lease)
    required = state.replicas_for_role
    if target is None or not state.holds or state.replacement is not None or target.member not in state.acked_at:
        return None
    if int(state.own.fields.get("min_slaves_good_slaves", "0")) >= required or len(state.acked_at) < required:
        return None
    enough_until = sorted(state.acked_at.values(), reverse=True)[required - 1]
    duration_s = state.timing.duration_s
    cut_off_s = state.now - enough_until
    target_left_earlier = state.acked_at[target.member] < enough_until - ACK_TOLERANCE_S
    target_reaches_agent = state.now - state.queried_by_at.get(target.member, float("-inf")) < duration_s / 2
    discards_too_much = state.min_replicas == 0 and cut_off_s > duration_s + TRANSFER_WINDOW_S
    if cut_off_s < duration_s or target_left_earlier or target_reaches_agent or discards_too_much:
        return None
    why = "the local server reaches too few replicas, and the target reaches enough"
    return TransferLease(target, stay_primary=False, why=why, only_if_idle=state.lease.unreachable_from is None)


def _successor_of_idle_primary(state: LeaseState, lease: PrimaryLease) -> HolderIdentity | None:
    """Return the replica that reported a partition from one other zone, if a transfer would harm no client.

    That zone may be the side that is cut off. The primary therefore stays if it has served a client within the Lease
    duration, or if the replica lacks its last write.
    """
    report = lease.zone_report
    if report is None:
        return None
    is_idle = state.now - state.activity.served_at >= state.timing.duration_s
    has_same_stream = state.acked_at.get(report.replica.member, float("-inf")) > state.activity.since
    has_last_write = has_same_stream and report.offset >= state.activity.last_write_from
    return report.replica if is_idle and has_last_write else None
