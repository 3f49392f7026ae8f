"""The decisions of Lease failover, as pure functions from a `LeaseState` to one `Action`.

The entry point is `decide`. The package docstring and ADR 0015 give the safety argument.
"""

from __future__ import annotations

from valkeyctl.agent.failover.lease.fencing import NO_DEADLINE
from valkeyctl.agent.failover.lease.primary_rules import as_primary, renew
from valkeyctl.agent.failover.lease.replica_rules import as_follower, as_holder
from valkeyctl.agent.failover.lease.state import (
    Action,
    AllowWritesUntil,
    DemoteSelf,
    Idle,
    LeaseState,
    QueryPeers,
    TransferLease,
)
from valkeyctl.kube.leases.primary import PrimaryLease


def without_automatic_failover(state: LeaseState) -> Action:
    """Return the next action for an agent whose instance has automatic failover disabled.

    This lasts until the Pod is replaced. Other agents may not have read the change, so the holder keeps renewing the
    Lease with itself as the only candidate, which removes its deadline. If the primary role moves by other means, it
    transfers the Lease to the new primary.
    """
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
    if state.has_source and not state.own.is_primary:
        why = "the instance replicates a source"
        return Idle(f"idle: {why}") if state.writable_until is None else DemoteSelf(None, why)
    if state.failover_disabled:
        return without_automatic_failover(state)
    if state.own.is_primary:
        return as_primary(state)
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
