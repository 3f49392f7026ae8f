"""Rules for replicas and switchover: `CLUSTER REPLICATE` and `CLUSTER FAILOVER`."""

from collections.abc import Sequence

from valkeyctl.dataplane.cluster.membership import knows
from valkeyctl.dataplane.cluster.shards import Shard, has_copy, starts_election
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, union
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.cluster.steps import (
    Action,
    Announce,
    ClusterReplicate,
    ClusterSwitchover,
    Detach,
    ForceFailover,
    TakeOver,
)
from valkeyctl.dataplane.copies import Copy, is_good
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.info import candidate_disk_problem
from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.dataplane.ranking import Candidate, failover_target
from valkeyctl.dataplane.reconcile.plan import PlanBuilder
from valkeyctl.dataplane.view import NodeView, Role


def attach_replicas(state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action]) -> None:
    """Plan `CLUSTER REPLICATE`, wait for synchronization, and find a primary for each shard that has none."""
    for shard in shards:
        if shard.candidates:
            _plan_failover(state, shard, builder)
        if shard.primary is None:
            if not shard.candidates and not shard.waits_for and shard.problem is None:
                _detach_a_replica(state, shard, builder)
            continue
        for node in shard.nodes:
            if node is not shard.primary and node.member not in state.owned:
                _attach(state, node, shard.primary, builder)


def lag_bytes(replica: NodeView, primary: NodeView) -> int:
    """Return the replication lag in bytes."""
    return max(0, primary.offset - replica.offset)


def copy_of(replica: NodeView, primary: NodeView) -> Copy:
    """Return the copy that `replica` has of the data of `primary`, as far as the two servers report it."""
    link = replica.link
    follows = replica.primary_id == primary.node_id and link is not None and link.up and not link.syncing
    return Copy(has_data=follows, lag_bytes=lag_bytes(replica, primary))


def in_sync(replica: NodeView, primary: NodeView) -> bool:
    """Return whether `replica` replicates `primary` closely enough to be a good copy."""
    return is_good(copy_of(replica, primary))


def _attach(state: ClusterState, node: NodeView, primary: NodeView, builder: PlanBuilder[Action]) -> None:
    if node.primary_id == primary.node_id:
        if not in_sync(node, primary):
            builder.wait(node.member, f"it is in sync with {primary.member}", WaitReason.REPLICA_SYNC)
    elif node.role is Role.PRIMARY and node.slots:
        builder.wait(node.member, f"it learns that {primary.member} has taken over its slots")
    elif node.role is Role.PRIMARY and node.keys:
        builder.block(
            f"{node.member} is a primary without slots and holds {pluralize(node.keys, 'key')}; "
            f"{primary.member} owns its shard's slots",
            f"Back up the keys if you need them, and then run FLUSHALL on {node.endpoint.pod}.",
        )
    elif node.primary_id in state.lost:
        builder.symptom(node.member, "its lost primary is replaced: it may have the only copy of the data")
    elif node.primary_id in state.stale_by_id and node.keys and not primary.keys:
        builder.block(
            f"{node.member} holds {pluralize(node.keys, 'key')} of a primary that is gone; {primary.member}, which "
            "owns the slots, "
            "holds none",
            f"Back up the keys if you need them, and then run CLUSTER RESET on {node.endpoint.pod}.",
        )
    else:
        _replicate(state, node, primary, builder)


def _replicate(state: ClusterState, node: NodeView, primary: NodeView, builder: PlanBuilder[Action]) -> None:
    peer = node.peers.get(primary.node_id)
    if peer is None or peer.handshake or peer.role is not Role.PRIMARY:
        builder.wait(node.member, f"it lists {primary.member} as a primary")
    elif primary.member not in state.owned and state.target[primary.member.shard] - union(state.owned.values()):
        # The choice of primary is not final until it owns slots, because a member with the data may still appear. If
        # other shards own all its target slots, there is no such member, and it needs a replica before they migrate.
        builder.symptom(node.member, f"{primary.member} owns slots")
    else:
        builder.add(ClusterReplicate(node.member, primary.member, primary.node_id))


def _plan_failover(state: ClusterState, shard: Shard, builder: PlanBuilder[Action]) -> None:
    """Plan a forced failover if no replica will start an election, or a takeover if the user's setting allows it.

    A replica starts no election if it has not connected to its primary since it restarted, or lost the link too long
    ago, because Valkey considers its data too old. It is still the best available copy once all members of its shard
    have responded or have been missing for the configured `takeover` time.
    """
    if shard.problem is not None:
        return
    best = failover_target(shard.candidates, lambda node: Candidate(node.member, node.offset, keys=node.keys))
    if shard.takeover:
        builder.add(TakeOver(best.member))
        return
    after_s = state.spec.takeover_after_s
    missing = [member for member in state.spec.shard_members(shard.index) if member in state.view.missing]
    if not missing:
        leave_to_server = any(starts_election(state, candidate) for candidate in shard.candidates)
    else:
        leave_to_server = after_s is None or not all(state.missing_for(member, after_s) for member in missing)
    if (
        leave_to_server
        or not state.majority_reachable
        or len({candidate.primary_id for candidate in shard.candidates}) != 1
    ):
        return
    voters = [state.nodes[member] for member in state.owned]
    if voters and all(knows(voter, best) and knows(best, voter) for voter in voters):
        builder.add(ForceFailover(best.member))


def _detach_a_replica(state: ClusterState, shard: Shard, builder: PlanBuilder[Action]) -> None:
    """Detach one member of a shard whose members all replicate nodes of other shards, so that it becomes a primary.

    Only a member that has no data or is in sync with a reachable primary is detached.
    """
    if any(member in state.view.missing for member in state.spec.shard_members(shard.index)):
        return
    for node in shard.nodes:
        upstream = state.view.member_of_id.get(node.primary_id)
        copied = upstream is not None and in_sync(node, state.view.nodes[upstream])
        if copied or not has_copy(node):
            builder.add(Detach(node.member))
            return
    for node in shard.nodes[:1]:
        builder.wait(node.member, "it is in sync with its current primary", WaitReason.REPLICA_SYNC)


def gossip_allows_migration(
    state: ClusterState, source: NodeView, target: NodeView, slots: SlotSet, builder: PlanBuilder[Action]
) -> bool:
    """Return whether gossip has converged enough to migrate `slots`. If not, plan the missing announcement.

    The target must know the source's slots and config epoch. Otherwise it considers the slots unowned and rejects both
    migrated keys and clients. The target also raises its epoch only above those that it knows, and must end up above
    the source's: both claim the slot for a moment, and the node with the lower epoch deletes its keys. A source that
    shares its epoch with another primary must wait, because resolving that collision may raise its epoch.
    """
    peer = target.peers.get(source.node_id)
    if peer is None or not slots.issubset(peer.slots) or peer.config_epoch < source.config_epoch:
        builder.symptom(target.member, f"it learns which slots {source.member} owns")
        _announce(source, target, builder)
        return False
    for other in state.view.nodes.values():
        if other is not source and other.role is Role.PRIMARY and other.config_epoch == source.config_epoch:
            builder.symptom(source.member, f"its config epoch differs from that of {other.member}")
            # The node with the smaller ID raises its epoch when it receives a packet from the other.
            smaller, larger = sorted((source, other), key=lambda node: node.node_id)
            _announce(larger, smaller, builder)
            return False
    return True


def gossip_allows_switchover(
    state: ClusterState, primary: NodeView, candidate: NodeView, builder: PlanBuilder[Action]
) -> bool:
    """Return whether the primary and a majority of the voters know `candidate` as its replica.

    Plans an announcement to each voter that does not.

    The primary and the voters must know the candidate as a replica. They learn of a new replica at its next ping, which
    may take half the node timeout. A switchover that starts earlier times out after 5 s (measured), and pauses writes
    for that long if only the primary knows the replica.
    """
    unaware = [
        node
        for node in (state.nodes[member] for member in sorted(state.owned))
        if not _sees_as_replica(node, candidate, primary)
    ]
    for node in unaware:
        _announce(candidate, node, builder)
    return primary not in unaware and len(state.owned) - len(unaware) > len(state.voter_ids) // 2


def _sees_as_replica(node: NodeView, candidate: NodeView, primary: NodeView) -> bool:
    peer = node.peers.get(candidate.node_id)
    return peer is not None and peer.role is Role.REPLICA and peer.primary_id == primary.node_id


def _announce(sender: NodeView, other: NodeView, builder: PlanBuilder[Action]) -> None:
    """Plan an `Announce` from `sender` to `other`, since the next regular ping may take half the node timeout."""
    step = Announce(sender.member, other.member)
    if knows(sender, other) and knows(other, sender) and step not in builder.actions:
        builder.add(step)


def plan_switchovers(state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action]) -> None:
    """Plan a switchover to the members in `ClusterSpec.primaries`, one per pass and only if no other action is planned.

    CLUSTER FAILOVER loses no acknowledged write and pauses writes only briefly, provided that the replica is in sync
    and a majority of the primaries votes for it. It is planned only in that state, and for one shard at a time:
    concurrent elections may need a retry, during which both primaries pause writes.
    """
    busy = bool(builder.actions)
    for shard in shards:
        ordinal = state.spec.primaries.get(shard.index)
        primary = owner_of(state, shard)
        if ordinal is None or primary is None or primary.member.ordinal == ordinal:
            continue
        wanted = Member(shard.index, ordinal)
        candidate = state.nodes.get(wanted)
        if not busy and candidate is not None and can_switch_over(state, shards, primary, candidate):
            busy = start_switchover(state, primary, candidate, builder)
        else:
            disk_problem = (
                "" if candidate is None else candidate_disk_problem(candidate.disk_problem, primary.disk_problem)
            )
            why = f" ({disk_problem})" if disk_problem else ""
            builder.symptom(wanted, f"it is ready for a switchover from {primary.member}{why}")


def start_switchover(state: ClusterState, primary: NodeView, candidate: NodeView, builder: PlanBuilder[Action]) -> bool:
    """Plan a switchover to `candidate` and return True, or plan the announcements that it needs and return False."""
    if gossip_allows_switchover(state, primary, candidate, builder):
        builder.add(ClusterSwitchover(candidate.member, primary.member, primary.version))
        return True
    builder.symptom(candidate.member, f"the primaries learn that it replicates {primary.member}")
    return False


def owner_of(state: ClusterState, shard: Shard) -> NodeView | None:
    """Return the shard's primary if it is the shard's only reachable slot owner, otherwise None."""
    owners = [node for node in shard.nodes if node.member in state.owned]
    return owners[0] if len(owners) == 1 and shard.primary is owners[0] else None


def is_switchover_candidate(candidate: NodeView, primary: NodeView) -> bool:
    """Return whether `candidate` is in sync and has no disk problem, unless the primary has one too."""
    return in_sync(candidate, primary) and not candidate_disk_problem(candidate.disk_problem, primary.disk_problem)


def can_switch_over(state: ClusterState, shards: Sequence[Shard], primary: NodeView, candidate: NodeView) -> bool:
    """Return whether a switchover from `primary` to `candidate` can succeed now without disturbing other operations.

    It cannot while any failover is pending (a voter has one vote per epoch), while the shard is migrating slots, or
    before a majority of the voters has a link to the candidate.
    """
    if any(shard.candidates for shard in shards) or not state.majority_reachable:
        return False
    if not is_switchover_candidate(candidate, primary) or not (knows(candidate, primary) and knows(primary, candidate)):
        return False
    if primary.is_migrating_slots or any(node.migrating or node.importing for node in (primary, candidate)):
        return False
    voters = [state.nodes[member] for member in state.owned]
    ready = sum(1 for voter in voters if knows(voter, candidate) and knows(candidate, voter))
    return ready > len(state.voter_ids) // 2
