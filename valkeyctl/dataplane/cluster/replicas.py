"""Rules for replicas and switchover: `CLUSTER REPLICATE` and `CLUSTER FAILOVER`."""

from __future__ import annotations

from collections.abc import Sequence

from valkeyctl.dataplane.cluster.membership import knows
from valkeyctl.dataplane.cluster.shards import Shard, asks_for_votes, has_copy
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.info import trouble_of_heir
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import PlanBuilder
from valkeyctl.dataplane.slots import SlotSet, union
from valkeyctl.dataplane.steps import Detach, Promote, Remind, Replicate, Switchover, TakeOver
from valkeyctl.dataplane.view import NodeView, Role

# ----------------------------------------------------------------------------------------------------------------------
# Make every member that isn't its shard's primary a replica of it, without losing what it may hold alone.

MOST_LAG_BYTES = 1 << 20
"""How far a replica may be behind and still count as in sync: what is in flight under load, no more."""


def attach_replicas(k: ClusterState, shards: Sequence[Shard], found: PlanBuilder) -> None:
    """Attach, watch syncing, and where a shard has no primary at all, find one."""
    for shard in shards:
        if shard.heirs:
            _help_election(k, shard, found)
        if shard.primary is None:
            if not shard.heirs and not shard.waits_for and shard.problem is None:
                _free_a_replica(k, shard, found)
            continue
        for node in shard.nodes:
            if node is not shard.primary and node.member not in k.owned:
                _attach(k, node, shard.primary, found)


def lag_bytes(replica: NodeView, primary: NodeView) -> int:
    """How far a replica is behind its primary."""
    return max(0, primary.offset - replica.offset)


def in_sync(replica: NodeView, primary: NodeView) -> bool:
    """Whether a replica follows this primary, with its link up and its offset caught up."""
    link = replica.link
    follows = replica.primary_id == primary.node_id and link is not None and link.up and not link.syncing
    return follows and lag_bytes(replica, primary) <= MOST_LAG_BYTES


def _attach(k: ClusterState, node: NodeView, primary: NodeView, found: PlanBuilder) -> None:
    if node.primary_id == primary.node_id:
        if not in_sync(node, primary):
            found.wait(node.member, f"it is in sync with {primary.member}", WaitReason.REPLICA_SYNC)
    elif node.role is Role.PRIMARY and node.slots:
        found.wait(node.member, f"it notices that {primary.member} has taken over its slots")
    elif node.role is Role.PRIMARY and node.keys:
        found.refuse(
            f"{node.member} is a primary without slots and holds {node.keys} keys; "
            f"{primary.member} owns its shard's slots",
            f"See whether its keys are wanted; if not, empty it (FLUSHALL on {node.endpoint.pod}).",
            node.member,
        )
    elif node.primary_id in k.lost:
        found.symptom(node.member, "the shard of its primary is settled: it may have the only copy of it")
    elif node.primary_id in k.ghost_of_id and node.keys and not primary.keys:
        found.refuse(
            f"{node.member} holds {node.keys} keys of a primary that is gone; {primary.member}, which owns the slots, "
            "holds none",
            f"See whether its keys are wanted; if not, empty it (CLUSTER RESET on {node.endpoint.pod}).",
            node.member,
        )
    else:
        _replicate(k, node, primary, found)


def _replicate(k: ClusterState, node: NodeView, primary: NodeView, found: PlanBuilder) -> None:
    peer = node.peers.get(primary.node_id)
    if peer is None or peer.handshake or peer.role is not Role.PRIMARY:
        found.wait(node.member, f"it knows {primary.member} as a primary")
    elif primary.member not in k.owned and k.target[primary.member.shard] - union(k.owned.values()):
        # Its choice isn't final before it owns slots: a member with the data may still turn up. But where others own
        # all that it is to get, there is no such member, and it needs a copy before it gets them.
        found.symptom(node.member, f"{primary.member} owns slots")
    else:
        found.do(Replicate(node.member, primary.member, primary.node_id))


def _help_election(k: ClusterState, shard: Shard, found: PlanBuilder) -> None:
    """Bring about what doesn't come about by itself: an election that no replica asks for, or, where a person declared
    it, a takeover without one.

    A replica doesn't ask that was restarted and has never been linked since, nor one that lost its link long ago: to
    the server its data is of unknown age, or too old. Here it is the best copy there is: all members of its shard
    answer, or have been silent for as long as was declared.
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
        asks_itself = any(asks_for_votes(k, heir) for heir in shard.heirs)
    else:
        asks_itself = after_s is None or not all(k.silent_for(member, after_s) for member in missing)
    if asks_itself or not k.majority_heard or len({heir.primary_id for heir in shard.heirs}) != 1:
        return
    voters = [k.nodes[member] for member in k.owned]
    if voters and all(knows(voter, best) and knows(best, voter) for voter in voters):
        found.do(Promote(best.member))


def best_copy(heirs: Sequence[NodeView]) -> NodeView:
    """The replica that has most of what its lost primary had."""
    return max(heirs, key=lambda n: (n.offset, n.keys, -n.member.ordinal))


def _free_a_replica(k: ClusterState, shard: Shard, found: PlanBuilder) -> None:
    """Where all of a shard's members replicate nodes of other shards, make one a primary again.

    Only one whose data is a copy of a primary that answers, or that has none.
    """
    if any(member in k.view.missing for member in k.spec.shard_members(shard.index)):
        return
    for node in shard.nodes:
        upstream = k.view.member_of_id.get(node.primary_id)
        copied = upstream is not None and in_sync(node, k.nodes[upstream])
        if copied or not has_copy(node):
            found.do(Detach(node.member))
            return
    for node in shard.nodes[:1]:
        found.wait(node.member, "it is in sync with the primary that it replicates now", WaitReason.REPLICA_SYNC)


# ----------------------------------------------------------------------------------------------------------------------
# Before slots or a role change hands: those who have a say in it have heard what they need to know.
#
# Slots: who takes them has heard whose they are, and how new that claim is.
#
# To a server that hasn't heard, a slot has no owner, and it turns away keys that are sent to it, and clients. And who
# takes a slot raises its epoch above all that it knows of. It has to end up above the giver's: until the giver has
# heard that the slot is taken, it claims it too, and the newer epoch has it, the other side deleting its keys. Two
# primaries with one epoch settle that when they hear of each other, the one by raising its own; so no such one gives
# slots away.
#
# A role: a primary hands over to none but its replicas, and nobody votes for who isn't one. A server that has just
# begun to replicate is none to those whom it hasn't pinged since, which may take half a node timeout. Measured: asked
# for too early, a handover is given up after 5 s, and where just the primary has heard, it holds all writes back for as
# long.


def all_is_heard(k: ClusterState, giver: NodeView, taker: NodeView, slots: SlotSet, found: PlanBuilder) -> bool:
    """Whether these slots may go from the one to the other. Where something hasn't been heard yet, has it told."""
    peer = taker.peers.get(giver.node_id)
    if peer is None or not slots.issubset(peer.slots) or peer.config_epoch < giver.config_epoch:
        found.symptom(taker.member, f"it hears which slots {giver.member} owns")
        _tell(giver, taker, found)
        return False
    for rival in k.view.nodes.values():
        if rival is not giver and rival.role is Role.PRIMARY and rival.config_epoch == giver.config_epoch:
            found.symptom(giver.member, f"it has an epoch that {rival.member} hasn't")
            # The one with the smaller id gives way, when it hears of the other.
            smaller, larger = sorted((giver, rival), key=lambda node: node.node_id)
            _tell(larger, smaller, found)
            return False
    return True


def role_is_heard(k: ClusterState, primary: NodeView, heir: NodeView, found: PlanBuilder) -> bool:
    """Whether the primary and a majority of the voters know that `heir` is its replica. Has those told who don't."""
    deaf = [node for node in (k.nodes[member] for member in sorted(k.owned)) if not _is_replica_to(node, heir, primary)]
    for node in deaf:
        _tell(heir, node, found)
    return primary not in deaf and len(k.owned) - len(deaf) > len(k.elector_ids) // 2


def _is_replica_to(node: NodeView, heir: NodeView, primary: NodeView) -> bool:
    peer = node.peers.get(heir.node_id)
    return peer is not None and peer.role is Role.REPLICA and peer.primary_id == primary.node_id


def _tell(teller: NodeView, other: NodeView, found: PlanBuilder) -> None:
    """Otherwise it hears at the next ping between the two, which may take half a node timeout."""
    step = Remind(teller.member, other.member)
    if knows(teller, other) and knows(other, teller) and step not in found.actions:
        found.do(step)


# ----------------------------------------------------------------------------------------------------------------------
# Move the primary's role within a shard, as planned: a handover, never a takeover.
#
# The server does it without losing an acknowledged write, and without a pause that clients notice, as long as the
# replica is in sync and a majority of the primaries agrees. So it is asked for in no other state, and for one shard at
# a time: two elections at once may need a second try, for which both primaries would have to stand still.


def hand_over(k: ClusterState, shards: Sequence[Shard], found: PlanBuilder) -> None:
    """Hand the primary's role to the members that are declared to have it."""
    busy = bool(found.actions)
    for shard in shards:
        ordinal, primary = k.spec.primaries.get(shard.index), owner_of(k, shard)
        if ordinal is None or primary is None or primary.member.ordinal == ordinal:
            continue
        wanted = Member(shard.index, ordinal)
        heir = k.nodes.get(wanted)
        if not busy and heir is not None and can_hand_over(k, shards, primary, heir):
            busy = move_role(k, primary, heir, found)
        else:
            trouble = "" if heir is None else trouble_of_heir(heir.disk_trouble, primary.disk_trouble)
            why = f" ({trouble})" if trouble else ""
            found.symptom(wanted, f"it can take the primary's role over from {primary.member}{why}")


def move_role(k: ClusterState, primary: NodeView, heir: NodeView, found: PlanBuilder) -> bool:
    """Hand the role over, or first have told who has to know the heir; returns whether it is handed over now."""
    if role_is_heard(k, primary, heir, found):
        found.do(Switchover(heir.member, primary.member))
        return True
    found.symptom(heir.member, f"the primaries hear that it replicates {primary.member}")
    return False


def owner_of(k: ClusterState, shard: Shard) -> NodeView | None:
    """A shard's primary that owns slots and is the only one that does; None while that isn't settled."""
    owners = [node for node in shard.nodes if node.member in k.owned]
    return owners[0] if len(owners) == 1 and shard.primary is owners[0] else None


def is_fit(heir: NodeView, primary: NodeView) -> bool:
    """Whether a replica has all that its primary has, and wouldn't refuse writes that are taken now for its disk."""
    return in_sync(heir, primary) and not trouble_of_heir(heir.disk_trouble, primary.disk_trouble)


def can_hand_over(k: ClusterState, shards: Sequence[Shard], primary: NodeView, heir: NodeView) -> bool:
    """Whether a handover from `primary` to `heir` will go through now, and disturbs nothing that is under way.

    Not while somebody else is about to be elected anywhere (a voter has one vote in an epoch), nor while keys of the
    shard are on their way, nor before the voters know the heir.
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
