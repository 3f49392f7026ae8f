"""Rules for replicas and switchover: `CLUSTER REPLICATE` and `CLUSTER FAILOVER`."""

from __future__ import annotations

from collections.abc import Sequence

from valkeyctl.dataplane.candidates import (
    Candidate,
    failover_target,
)
from valkeyctl.dataplane.cluster.membership import knows
from valkeyctl.dataplane.cluster.shards import Shard, asks_for_votes, has_copy
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.info import trouble_of_heir
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Gathered
from valkeyctl.dataplane.slots import SlotSet, union
from valkeyctl.dataplane.steps import Action, Detach, Promote, Remind, Replicate, Switchover, TakeOver
from valkeyctl.dataplane.view import NodeView, Role

# ----------------------------------------------------------------------------------------------------------------------
# Replication: attach every other member to its shard's primary, without discarding data that only it may hold.

MOST_LAG_BYTES = 1 << 20
"""The maximum lag of a replica that counts as in sync. It allows for the writes in flight under load."""


def attach_replicas(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action]) -> None:
    """Plan `CLUSTER REPLICATE`, wait for synchronization, and find a primary for each shard that has none."""
    for shard in shards:
        if shard.heirs:
            _plan_failover(k, shard, found)
        if shard.primary is None:
            if not shard.heirs and not shard.waits_for and shard.problem is None:
                _detach_a_replica(k, shard, found)
            continue
        for node in shard.nodes:
            if node is not shard.primary and node.member not in k.owned:
                _attach(k, node, shard.primary, found)


def lag_bytes(replica: NodeView, primary: NodeView) -> int:
    """Return the replication lag in bytes."""
    return max(0, primary.offset - replica.offset)


def in_sync(replica: NodeView, primary: NodeView) -> bool:
    """Return whether `replica` replicates `primary` with its link up and a lag of at most `MOST_LAG_BYTES`."""
    link = replica.link
    follows = replica.primary_id == primary.node_id and link is not None and link.up and not link.syncing
    return follows and lag_bytes(replica, primary) <= MOST_LAG_BYTES


def _attach(k: ClusterState, node: NodeView, primary: NodeView, found: Gathered[Action]) -> None:
    if node.primary_id == primary.node_id:
        if not in_sync(node, primary):
            found.wait(node.member, f"it is in sync with {primary.member}", WaitReason.REPLICA_SYNC)
    elif node.role is Role.PRIMARY and node.slots:
        found.wait(node.member, f"it learns that {primary.member} has taken over its slots")
    elif node.role is Role.PRIMARY and node.keys:
        found.refuse(
            f"{node.member} is a primary without slots and holds {node.keys} keys; "
            f"{primary.member} owns its shard's slots",
            f"Back up the keys if you need them, and then run FLUSHALL on {node.endpoint.pod}.",
            node.member,
        )
    elif node.primary_id in k.lost:
        found.symptom(node.member, "its lost primary is replaced: it may have the only copy of the data")
    elif node.primary_id in k.ghost_of_id and node.keys and not primary.keys:
        found.refuse(
            f"{node.member} holds {node.keys} keys of a primary that is gone; {primary.member}, which owns the slots, "
            "holds none",
            f"Back up the keys if you need them, and then run CLUSTER RESET on {node.endpoint.pod}.",
            node.member,
        )
    else:
        _replicate(k, node, primary, found)


def _replicate(k: ClusterState, node: NodeView, primary: NodeView, found: Gathered[Action]) -> None:
    peer = node.peers.get(primary.node_id)
    if peer is None or peer.handshake or peer.role is not Role.PRIMARY:
        found.wait(node.member, f"it lists {primary.member} as a primary")
    elif primary.member not in k.owned and k.target[primary.member.shard] - union(k.owned.values()):
        # The choice of primary is not final until it owns slots, because a member with the data may still appear. If
        # other shards own all its target slots, there is no such member, and it needs a replica before they migrate.
        found.symptom(node.member, f"{primary.member} owns slots")
    else:
        found.do(Replicate(node.member, primary.member, primary.node_id))


def _plan_failover(k: ClusterState, shard: Shard, found: Gathered[Action]) -> None:
    """Plan a forced failover if no replica will start an election, or a takeover if the user's setting allows it.

    A replica starts no election if it has not connected to its primary since it restarted, or lost the link too long
    ago, because Valkey considers its data too old. It is still the best available copy once all members of its shard
    have responded or have been missing for the configured `takeover` time.
    """
    if shard.problem is not None:
        return
    best = best_copy(shard.heirs)
    if shard.without_vote:
        found.do(TakeOver(best.member))
        return
    after_s = k.spec.takeover_after_s
    missing = [member for member in k.spec.shard_members(shard.index) if member in k.view.missing]
    if not missing:
        leave_to_server = any(asks_for_votes(k, candidate) for candidate in shard.heirs)
    else:
        leave_to_server = after_s is None or not all(k.silent_for(member, after_s) for member in missing)
    if leave_to_server or not k.majority_heard or len({candidate.primary_id for candidate in shard.heirs}) != 1:
        return
    voters = [k.nodes[member] for member in k.owned]
    if voters and all(knows(voter, best) and knows(best, voter) for voter in voters):
        found.do(Promote(best.member))


def best_copy(heirs: Sequence[NodeView]) -> NodeView:
    """Return the best failover candidate among the replicas of a lost primary."""
    return failover_target(heirs, lambda node: Candidate(node.member, node.offset, keys=node.keys))


def _detach_a_replica(k: ClusterState, shard: Shard, found: Gathered[Action]) -> None:
    """Detach one member of a shard whose members all replicate nodes of other shards, so that it becomes a primary.

    Only a member that has no data or is in sync with a reachable primary is detached.
    """
    if any(member in k.view.missing for member in k.spec.shard_members(shard.index)):
        return
    for node in shard.nodes:
        upstream = k.view.member_of_id.get(node.primary_id)
        copied = upstream is not None and in_sync(node, k.view.nodes[upstream])
        if copied or not has_copy(node):
            found.do(Detach(node.member))
            return
    for node in shard.nodes[:1]:
        found.wait(node.member, "it is in sync with its current primary", WaitReason.REPLICA_SYNC)


# ----------------------------------------------------------------------------------------------------------------------
# Gossip preconditions for slot migration and switchover.
#
# Migration: the target must know the source's slots and config epoch. Otherwise it considers the slots unowned and
# rejects both migrated keys and clients. The target also raises its epoch only above those that it knows, and must end
# up above the source's: both claim the slot for a moment, and the node with the lower epoch deletes its keys. A source
# that shares its epoch with another primary must wait, because resolving that collision may raise its epoch.
#
# Switchover: the primary and the voters must know the candidate as a replica. They learn of a new replica at its next
# ping, which may take half the node timeout. A switchover that starts earlier times out after 5 s (measured), and
# pauses writes for that long if only the primary knows the replica.


def all_is_heard(k: ClusterState, giver: NodeView, taker: NodeView, slots: SlotSet, found: Gathered[Action]) -> bool:
    """Return whether gossip has converged enough to migrate `slots`. If not, plan the missing announcement."""
    peer = taker.peers.get(giver.node_id)
    if peer is None or not slots.issubset(peer.slots) or peer.config_epoch < giver.config_epoch:
        found.symptom(taker.member, f"it learns which slots {giver.member} owns")
        _tell(giver, taker, found)
        return False
    for other in k.view.nodes.values():
        if other is not giver and other.role is Role.PRIMARY and other.config_epoch == giver.config_epoch:
            found.symptom(giver.member, f"its config epoch differs from that of {other.member}")
            # The node with the smaller ID raises its epoch when it receives a packet from the other.
            smaller, larger = sorted((giver, other), key=lambda node: node.node_id)
            _tell(larger, smaller, found)
            return False
    return True


def role_is_heard(k: ClusterState, primary: NodeView, heir: NodeView, found: Gathered[Action]) -> bool:
    """Return whether the primary and a majority of the voters know the candidate `heir` as its replica.

    Plans an announcement to each voter that does not.
    """
    unaware = [
        node for node in (k.nodes[member] for member in sorted(k.owned)) if not _sees_as_replica(node, heir, primary)
    ]
    for node in unaware:
        _tell(heir, node, found)
    return primary not in unaware and len(k.owned) - len(unaware) > len(k.elector_ids) // 2


def _sees_as_replica(node: NodeView, heir: NodeView, primary: NodeView) -> bool:
    peer = node.peers.get(heir.node_id)
    return peer is not None and peer.role is Role.REPLICA and peer.primary_id == primary.node_id


def _tell(teller: NodeView, other: NodeView, found: Gathered[Action]) -> None:
    """Plan a `Remind` from `teller` to `other`, since the next regular ping may take half the node timeout."""
    step = Remind(teller.member, other.member)
    if knows(teller, other) and knows(other, teller) and step not in found.actions:
        found.do(step)


# ----------------------------------------------------------------------------------------------------------------------
# Switchover: a planned change of a shard's primary, never a takeover.
#
# CLUSTER FAILOVER loses no acknowledged write and pauses writes only briefly, provided that the replica is in sync and
# a majority of the primaries votes for it. It is planned only in that state, and for one shard at a time: concurrent
# elections may need a retry, during which both primaries pause writes.


def hand_over(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action]) -> None:
    """Plan a switchover to the members in `Spec.primaries`, one per pass and only if no other action is planned."""
    busy = bool(found.actions)
    for shard in shards:
        ordinal, primary = k.spec.primaries.get(shard.index), owner_of(k, shard)
        if ordinal is None or primary is None or primary.member.ordinal == ordinal:
            continue
        wanted = Member(shard.index, ordinal)
        candidate = k.nodes.get(wanted)
        if not busy and candidate is not None and can_hand_over(k, shards, primary, candidate):
            busy = move_role(k, primary, candidate, found)
        else:
            disk_problem = "" if candidate is None else trouble_of_heir(candidate.disk_trouble, primary.disk_trouble)
            why = f" ({disk_problem})" if disk_problem else ""
            found.symptom(wanted, f"it is ready for a switchover from {primary.member}{why}")


def move_role(k: ClusterState, primary: NodeView, heir: NodeView, found: Gathered[Action]) -> bool:
    """Plan a switchover to `heir` and return True, or plan the announcements that it needs first and return False."""
    if role_is_heard(k, primary, heir, found):
        found.do(Switchover(heir.member, primary.member))
        return True
    found.symptom(heir.member, f"the primaries learn that it replicates {primary.member}")
    return False


def owner_of(k: ClusterState, shard: Shard) -> NodeView | None:
    """Return the shard's primary if it is the shard's only reachable slot owner, otherwise None."""
    owners = [node for node in shard.nodes if node.member in k.owned]
    return owners[0] if len(owners) == 1 and shard.primary is owners[0] else None


def is_fit(heir: NodeView, primary: NodeView) -> bool:
    """Return whether the candidate `heir` is in sync and has no disk problem, unless the primary has one too."""
    return in_sync(heir, primary) and not trouble_of_heir(heir.disk_trouble, primary.disk_trouble)


def can_hand_over(k: ClusterState, shards: Sequence[Shard], primary: NodeView, heir: NodeView) -> bool:
    """Return whether a switchover from `primary` to `heir` can succeed now without disturbing other operations.

    It cannot while any failover is pending (a voter has one vote per epoch), while the shard is migrating slots, or
    before a majority of the voters has a link to the candidate.
    """
    if any(shard.heirs for shard in shards) or not k.majority_heard:
        return False
    if not is_fit(heir, primary) or not (knows(heir, primary) and knows(primary, heir)):
        return False
    if primary.is_moving_slots or any(node.migrating or node.importing for node in (primary, heir)):
        return False
    voters = [k.nodes[member] for member in k.owned]
    ready = sum(1 for voter in voters if knows(voter, heir) and knows(heir, voter))
    return ready > len(k.elector_ids) // 2
