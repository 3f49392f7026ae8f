"""Slot ownership: resolve conflicting claims and assign unowned slots. These rules move no keys."""

from collections.abc import Container, Sequence, Set

from valkeyctl.dataplane.cluster.shards import Shard, recovery_hint
from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet, union
from valkeyctl.dataplane.cluster.state import MISSING_MEMBER_TIMEOUT_S, ClusterState
from valkeyctl.dataplane.cluster.steps import Action, AssignSlots, DropSlots, ResetNode, SetEpoch
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import PlanBuilder
from valkeyctl.dataplane.view import NodeView


def resolve_slot_conflicts(state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action]) -> None:
    """Resolve conflicting claims by dropping that of a node without keys. Block if both sides hold keys."""
    for first, other, slots in state.conflicts:
        if first.keys and other.keys:
            builder.block(
                f"{first.member} and {other.member} are not connected, both claim slots {slots}, and both hold keys",
                "Inspect both nodes, and run FLUSHALL on the one whose keys you do not need.",
            )
        else:
            loser = min(
                first, other, key=lambda n: (n.keys, state.target[n.member.shard] & slots == slots, n.config_epoch)
            )
            builder.add(DropSlots(loser.member, slots))
    for shard in shards:
        for node in shard.nodes:
            if shard.primary is None or node is shard.primary or node.member not in state.owned:
                continue
            # If the second owner holds keys, its slots are migrated to the primary instead.
            if not node.keys and not node.running_jobs and not state.conflicts:
                builder.add(DropSlots(node.member, state.owned[node.member]))


def assignable(state: ClusterState, shards: Sequence[Shard], shard: Shard) -> SlotSet:
    """Return the unowned slots that may be assigned to the shard's primary now."""
    if _all_volumes_are_empty(state) or state.must_wait_for:
        return EMPTY
    return state.target[shard.index] & _unowned_slots(state, shards)


def assign_slots(
    state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action], *, excluded: Set[Member]
) -> None:
    """Plan the assignment of unowned slots to each shard's primary, except for the members in `excluded`.

    Never assigns slots that a missing member may own or that a replica of a lost owner may take over. Slots whose data
    may be permanently lost require `allowDataLoss`.
    """
    if _all_volumes_are_empty(state):
        _block_on_empty_volumes(state, builder)
        return
    if state.forgotten:
        _block_on_emptied_shards(state, builder)
    unowned = _unowned_slots(state, shards)
    epoch = state.newest_epoch
    for shard in shards:
        slots = state.target[shard.index] & unowned
        if shard.waits_for:
            builder.wait(state.spec.shard_members(shard.index)[0], shard.waits_for)
        if shard.problem is not None:
            builder.problems.append(shard.problem)
        if not slots or shard.primary is None:
            continue
        if state.must_wait_for:
            names = ", ".join(map(str, state.must_wait_for))
            late = state.spec.formed and all(
                state.missing_for(member, MISSING_MEMBER_TIMEOUT_S) for member in state.must_wait_for
            )
            hint = f"; to continue without it, set {state.spec.consent_line}" if late else ""
            builder.wait(shard.primary.member, f"{names} responds: it may own slots {slots}{hint}")
            continue
        primary = shard.primary
        if primary.member in excluded:
            continue
        if not primary.peers and primary.config_epoch == 0:
            epoch += 1
            builder.add(SetEpoch(primary.member, epoch))
            builder.add(AssignSlots(primary.member, slots, lost=state.spec.formed))
        else:
            lost = bool(slots & union(state.lost.values()))
            _assign_in_a_cluster(primary, slots, state.view.member_of_id, builder, lost=lost)


def _unowned_slots(state: ClusterState, shards: Sequence[Shard]) -> SlotSet:
    if state.foreign_nodes:
        return EMPTY  # A foreign node may own some: peers ignore its claim if they know an owner with a newer epoch.
    given_up = frozenset[str]().union(*(shard.abandoned_ids for shard in shards))
    return (state.free - state.forgotten) | union(state.lost[node_id] for node_id in given_up)


def _all_volumes_are_empty(state: ClusterState) -> bool:
    return state.spec.formed and state.spec.persistent and not state.spec.accept_data_loss and state.all_empty


def _block_on_empty_volumes(state: ClusterState, builder: PlanBuilder[Action]) -> None:
    """Block when all PVCs are empty. PVCs outlive Pods, so the user needs to know that something happened to them."""
    if state.view.missing:
        for member in state.view.missing:
            builder.wait(member, "it responds: the volumes of all other members are empty")
        return
    builder.block(
        "the instance was Ready before, but all its volumes are empty: its data is gone",
        f"Restore the volumes. To recreate the instance empty instead, set {state.spec.consent_line}.",
    )


def _block_on_emptied_shards(state: ClusterState, builder: PlanBuilder[Action]) -> None:
    """Block when a shard came back empty and its former owner was removed with `CLUSTER FORGET`."""
    names = " and ".join(f"shard {index}" for index in state.emptied)
    builder.block(
        f"slots {state.forgotten} have no owner, and {names} restarted without data: their keys are gone",
        recovery_hint(state),
    )


def _assign_in_a_cluster(
    primary: NodeView, slots: SlotSet, owners: Container[str], builder: PlanBuilder[Action], *, lost: bool
) -> None:
    """Assign the slots that the primary considers free, and drop its outdated records of live owners."""
    stale = {node_id: peer.slots & slots for node_id, peer in primary.peers.items() if peer.slots.bits & slots.bits}
    outdated = union(believed for node_id, believed in stale.items() if node_id in owners)
    if outdated:
        builder.add(DropSlots(primary.member, outdated))
    ready = slots - union(stale.values())
    if ready:
        builder.add(AssignSlots(primary.member, ready, raise_epoch=True, lost=lost))
    if stale:
        builder.symptom(primary.member, f"it forgets the former owner of slots {union(stale.values())}")


def reset_banned_nodes(state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action]) -> Set[Member]:
    """Plan a reset for members that are about to get their first slots under an ID that may be banned.

    Returns those members. They must get no slots and no `CLUSTER MEET` before the reset.

    CLUSTER FORGET bans an ID for a minute, and the ban spreads by gossip: each receiver drops the node and its slots. A
    banned node looks like any other (see `shards.NewNodeTracker`), because it keeps sending MEET and is known until the
    next ping. Slots assigned in that window would vanish from the other nodes' tables and go unserved. An empty node
    loses nothing in a reset, so it gets a new ID whenever there is doubt.
    """
    primaries = ((shard, shard.primary) for shard in shards if shard.primary is not None)
    to_reset = {
        node.member for shard, node in primaries if _may_be_banned(state, node) and _takes_slots(state, shards, shard)
    }
    for member in sorted(to_reset):
        builder.add(ResetNode(member))
    return to_reset


def _takes_slots(state: ClusterState, shards: Sequence[Shard], shard: Shard) -> bool:
    """Return whether the shard is about to get slots, by assignment or migration."""
    from_others = (
        state.spec.allow_migration and not state.conflicts and state.target[shard.index] & union(state.owned.values())
    )
    return bool(from_others or assignable(state, shards, shard))


def _may_be_banned(state: ClusterState, node: NodeView) -> bool:
    """Return whether the node and its replicas are empty, and its ID was in the cluster before this run saw it."""
    if node.fresh or not node.is_empty:
        return False
    if any(other.primary_id == node.node_id and other.keys for other in state.nodes.values()):
        return False
    entries = [peer for other in state.nodes.values() if (peer := other.peers.get(node.node_id)) is not None]
    return bool(entries or node.peers) and not any(peer.slots for peer in entries)
