"""Rules for membership and foreign nodes: `CLUSTER MEET`, `CLUSTER RESET` and `CLUSTER FORGET`."""

from __future__ import annotations

from collections.abc import Sequence, Set
from functools import lru_cache
from ipaddress import ip_address

from valkeyctl.dataplane.cluster.shards import Shard
from valkeyctl.dataplane.cluster.state import PATIENCE_S, ClusterState, Kind, StaleNode
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Blocked, PlanBuilder
from valkeyctl.dataplane.steps import Forget, Introduce, Leave, LeaveForeignCluster, Remind, SetEpoch
from valkeyctl.dataplane.view import JobState, NodeView, Role

# ----------------------------------------------------------------------------------------------------------------------
# Make every member know every other, at the address that it has now.

MANY = 32
"""Members of which each calls on but one stranger at a time. Gossip spreads the rest as soon: whoever hears of a
stranger calls on it, and calls from both sides cost the servers twice. A new address of somebody known isn't believed
so soon.
"""


def introduce_members(k: ClusterState, shards: Sequence[Shard], found: PlanBuilder, *, apart: Set[Member]) -> None:
    """Introduce each pair of members that doesn't know each other, directly.

    A single seed would leave the rest to gossip, which takes a second or more; directly it takes a fifth of that. Pairs
    whose entry is stale, because one came back under a new address, are introduced again in the same way; the servers
    recognise one another by id and correct the address. Nobody is introduced to who is `apart`.
    """
    nodes = [node for member, node in k.nodes.items() if member not in apart]
    # An epoch can be set only on a node that knows nobody, so that comes first; and what two strangers both claim has
    # to be settled before they meet, or the server settles it by deleting one side's keys.
    postponed = bool(k.disputes) or any(isinstance(step, SetEpoch) for step in found.actions)
    under_way = {node.member: _under_way(node) for node in nodes}
    primaries = frozenset(shard.primary.member for shard in shards if shard.primary is not None)
    for i, node in enumerate(nodes):
        unknown = [other for other in (*nodes[i + 1 :], *nodes[:i]) if not knows(node, other)]
        if unknown:
            names = ", ".join(str(other.member) for other in unknown[:3])
            more = f" and {len(unknown) - 3} more" if len(unknown) > 3 else ""
            # While a dispute keeps them apart there is nothing to wait for.
            (found.symptom if k.disputes else found.wait)(node.member, f"it knows {names}{more}")
        # A link that is down to the right address the server restores itself.
        fresh = [
            other
            for other in unknown
            if not has_address(node, other)
            and _place(other) not in under_way[node.member]
            and _place(node) not in under_way[other.member]
            and (has_address(other, node) or _goes_first(node.member, other.member, primaries))
        ]
        if len(nodes) > MANY:
            fresh = [other for other in fresh if other.node_id in node.peers] or fresh[:1]
        if not postponed:
            for other in fresh:
                found.do(Introduce(node.member, other.member))


def remind_of_slots(k: ClusterState, shards: Sequence[Shard], found: PlanBuilder) -> bool:
    """Let primaries tell their slots to members that know them and not their slots; returns whether all agree.

    Otherwise that waits for the next ping between the two, which may take half a node timeout.
    """
    agreed = True
    for primary in (shard.primary for shard in shards if shard.primary is not None):
        for node in k.nodes.values():
            if agrees(k, node, primary):
                continue
            agreed = False
            found.symptom(node.member, f"it agrees on the slots of {primary.member}")
            if (
                node is not primary
                and primary.slots
                and not k.disputes
                # While slots are moved, this changes faster than it could be told.
                and not found.to_move
                and knows(node, primary)
                and knows(primary, node)
            ):
                found.do(Remind(primary.member, node.member))
    return agreed


def agrees(k: ClusterState, node: NodeView, primary: NodeView) -> bool:
    """Whether `node` sees the shard's primary as such, with just the slots that it owns."""
    owned = k.owned.get(primary.member)
    bits = owned.bits if owned is not None else 0
    if node.node_id == primary.node_id:
        return node.slots.bits == bits
    peer = node.peers.get(primary.node_id)
    return peer is not None and not peer.handshake and peer.role is Role.PRIMARY and peer.slots.bits == bits


def _goes_first(one: Member, other: Member, primaries: Set[Member]) -> bool:
    """Whether `one` of two strangers calls on the other.

    Who calls hears the other's slots at once, and the other hears the caller's only at the next ping. So members
    without slots call on primaries.
    """
    return (one in primaries, one) < (other in primaries, other)


def expects(node: NodeView, other: NodeView) -> bool:
    """Whether `node` is being introduced to `other`."""
    return _place(other) in _under_way(node)


def knows(node: NodeView, other: NodeView) -> bool:
    """Whether `node` has a standing link to `other`, at the address that `other` has now."""
    peer = node.peers.get(other.node_id)
    if peer is None or not peer.linked or peer.failed or peer.suspect:
        return False
    return has_address(node, other)


def has_address(node: NodeView, other: NodeView) -> bool:
    """Whether `node` knows `other` at the address that it has now, linked or not."""
    peer = node.peers.get(other.node_id)
    if peer is None or peer.handshake:
        return False
    place = (_plain(peer.address), peer.port, peer.bus_port)
    return place == (_plain(other.endpoint.address), other.endpoint.port, other.endpoint.bus_port)


def _place(node: NodeView) -> tuple[str, int]:
    return _plain(node.endpoint.address), node.endpoint.port


def _under_way(node: NodeView) -> frozenset[tuple[str, int]]:
    """Where an introduction that `node` has begun leads to."""
    return frozenset((_plain(peer.address), peer.port) for peer in node.peers.values() if peer.handshake)


@lru_cache(maxsize=4096)
def _plain(address: str) -> str:
    """The usual spelling of an address: IPv6 has several."""
    try:
        return str(ip_address(address))
    except ValueError:
        return address


# ----------------------------------------------------------------------------------------------------------------------
# Let go of the members of a shard that is leaving, once it has given away all it had.


def release_members(k: ClusterState, shards: Sequence[Shard], found: PlanBuilder) -> None:
    """Make what is empty and leaves forget all others, under a new id. Its former one, which is nobody's from then on,
    the others forget like that of any node that is gone.

    In that order: whoever is forgotten is banned, and may be taken back at any time, or introduce itself. Where the
    others forgot it first, a run that stopped in between would leave a member that some ban for a minute. At the end it
    is as empty as a new one, and so is its disk: should it come back, nothing has to be disbelieved. Replicas go like
    their primaries; nothing attaches them elsewhere. An introduction that is under way is let end before, or time out:
    reset in the middle of it, the two would know each other at its end.
    """
    election_due = any(shard.heirs and shard.problem is None for shard in shards)
    for ghost in k.ghosts:
        if _has_left_unseen(k, ghost):
            _forget_unseen(k, ghost, found, election_due=election_due)
    for node in k.released.values():
        knowing = [other for other in k.nodes.values() if node.node_id in other.peers]
        if node.role is Role.PRIMARY and node.keys:
            found.refuse(
                f"{node.member} is leaving and owns no slots, and holds {node.keys} keys",
                f"See whether they are wanted; if not, empty it (FLUSHALL on {node.endpoint.pod}).",
                node.member,
            )
        elif election_due:
            found.symptom(node.member, "it leaves when an election is over")
        elif any(expects(other, node) or expects(node, other) for other in k.nodes.values()):
            found.wait(node.member, "nobody is being introduced to it any more")
        elif any(other.primary_id == node.node_id or _believes(other, node) for other in knowing):
            found.wait(node.member, "nobody believes any more that it owns something")
        elif knowing or node.peers:
            found.do(Leave(node.member))


def _has_left_unseen(k: ClusterState, ghost: StaleNode) -> bool:
    """Whether a node is a leaving member that doesn't answer, of a shard that has nothing to give any more."""
    if ghost.member is None or ghost.member not in k.spec.leaving or ghost.kind is not Kind.AWAY:
        return False
    return ghost.node_id not in k.lost and ghost.member.shard not in k.draining


def _forget_unseen(k: ClusterState, ghost: StaleNode, found: PlanBuilder, *, election_due: bool) -> None:
    """Forget such a node: remembered, it would be one of the cluster again, with old data, should its disk come back.

    One that the others still reach would come back by itself. They are given the time to miss it; where they don't, it
    is left to be forgotten when its Pod has gone.
    """
    tellers = sorted(ghost.told_by.keys() & k.view.nodes.keys())
    if ghost.seen_alive:
        # One that loads a dataset, too: nobody needs that any more, and it may take an hour, or end each time.
        if ghost.member is not None and k.view.missing[ghost.member].for_s < PATIENCE_S:
            found.wait(tellers[0], f"{ghost}, which leaves, answers, or the others miss it too")
        return
    for member in tellers:
        if election_due:
            found.symptom(member, f"it forgets {ghost} when an election is over")
        elif ghost.told_by[member].slots:
            found.wait(member, f"it hears that {ghost} owns nothing any more")
        elif k.view.nodes[member].primary_id == ghost.node_id:
            found.symptom(member, f"it replicates another node than {ghost}")
        elif has_open_slots(k.view.nodes[member], ghost):
            found.wait(member, f"{ghost} answers: slots are open between the two, and it may hold keys of them")
        else:
            found.do(Forget(member, ghost.node_id, str(ghost.member), ghost.member))


def _believes(other: NodeView, node: NodeView) -> bool:
    return bool(other.peers[node.node_id].slots)


def has_open_slots(node: NodeView, ghost: StaleNode) -> bool:
    """Whether slots are open between the two. Who forgets a node closes them."""
    return ghost.node_id in (*node.migrating.values(), *node.importing.values())


# ----------------------------------------------------------------------------------------------------------------------
# Forget nodes that exist no more, on all members in one round; never one whose data may be saved.


def forget_the_gone(k: ClusterState, shards: Sequence[Shard], found: PlanBuilder) -> None:
    """Forget every node that is gone for good, wherever it is known.

    Not while it is remembered as the owner of slots that somebody may take over: an election for it would end. Nor any
    other while an election is due anywhere: what members believe of one another is best left alone in the middle of it.

    A member bans a forgotten node for a minute; all members forget it in the same round, so that none can bring it back
    by gossip after that. One that didn't answer may do so, and it is forgotten again. A member that still replicates it
    can't forget it; it is attached elsewhere first.
    """
    election_due = any(shard.heirs and shard.problem is None for shard in shards)
    given_up = frozenset[str]().union(*(shard.given_up for shard in shards))
    for ghost in k.ghosts:
        if ghost.kind is Kind.UNDECLARED and ghost.node_id not in k.lost and _was_taken_out(k, ghost):
            # The others notice within the node timeout that its Pod has gone, and forget it then.
            found.wait(min(ghost.told_by), f"{ghost}, which isn't declared any more, has gone")
            continue
        if ghost.kind is not Kind.GONE or (ghost.node_id in k.lost and ghost.node_id not in given_up):
            continue
        if k.strangers and ghost.member is None:
            continue  # It may be one of theirs, and they would forget it too.
        if k.may_be_back(ghost) and any(has_open_slots(node, ghost) for node in k.view.nodes.values()):
            continue  # It may hold keys of them; `close_open_slots` waits for it.
        for member in sorted(ghost.told_by.keys() & k.nodes.keys()):
            if election_due:
                found.symptom(member, f"it forgets {ghost}")
            elif k.nodes[member].primary_id == ghost.node_id:
                found.symptom(member, f"it replicates another node than {ghost}")
            else:
                name = str(ghost.member or ghost.host or ghost.address or "a node")
                found.do(Forget(member, ghost.node_id, name, ghost.member))


def _was_taken_out(k: ClusterState, ghost: StaleNode) -> bool:
    """Whether it was a member of a declared shard that has fewer replicas now."""
    return ghost.member is not None and ghost.member.shard < k.spec.shards and ghost.member.ordinal > k.spec.replicas


# ----------------------------------------------------------------------------------------------------------------------
# Touch nothing that belongs to somebody else, and part from it where nobody loses anything by that.
#
# Members can't shake off a stranger that lives: it introduces itself again, and a FORGET spreads to the strangers, who
# then forget one another. So whoever of ours has nothing leaves them instead, and what has something stays (ADR 0009).

PART = (
    "Nobody can tell whose slots count. First keep the two sides from each other's cluster bus (a NetworkPolicy, a "
    "firewall), then run CLUSTER FORGET on every node of each side for every node of the other. Not before: while they "
    "are in touch, each FORGET spreads to all, and takes both clusters apart. Or give one side up: FLUSHALL and "
    "CLUSTER RESET HARD on each of its nodes."
)
RESET_IT = (
    "It owns nothing: run CLUSTER RESET HARD on it, or stop it; the others forget it then. CLUSTER FORGET doesn't help "
    "while it lives: it introduces itself again."
)
MAY_BE_THERE = (
    "This instance was Ready before, and none of its members that answer owns slots: what it had may be there. If that "
    "isn't wanted, set `allowDataLoss: true` for the instance: then they leave that cluster, and begin anew, empty."
)


TAKEN_BACK_S = 20.0
"""How long whose it is may take to have it back: its own agents do that, or an `up` of the same stack."""


def keep_to_ours(k: ClusterState, found: PlanBuilder) -> bool:
    """Whether the other rules may go on: not where a step could reach what isn't ours, or two nodes pass for one.

    Beside a stranger that owns nothing they may, and give nobody slots that have no owner, since they can't be sure. It
    is left for a person, who alone can write to it.
    """
    if _refuse_twins(k, found):
        return False
    leaving = _who_leaves(k)
    for member in sorted(leaving):
        if any(peer.handshake and peer.linked for peer in k.view.nodes[member].peers.values()):
            # Reset in the middle of an introduction, the two would know each other at its end.
            found.wait(member, "nobody is being introduced to it any more")
        else:
            found.do(LeaveForeignCluster(member))
    entangled = any(_has_part(k, ghost) for ghost in k.strangers)
    remedy = RESET_IT if not entangled else PART if k.owned or k.loss_accepted else MAY_BE_THERE
    passes_in_s = 0.0 if entangled else TAKEN_BACK_S
    for ghost in k.strangers:
        _refuse(ghost, sorted(ghost.told_by.keys() - leaving), remedy, passes_in_s, found)
    for ghost in k.ghosts:
        if ghost.kind is Kind.SILENT:
            found.wait(min(ghost.told_by), f"{ghost}, which owns slots {ghost.claims}, answers or is missed by all")
        elif ghost.kind is Kind.UNNAMED:
            found.wait(min(ghost.told_by), f"it hears the name of {ghost}, or misses it")
    silent = any(ghost.kind is Kind.SILENT for ghost in k.ghosts)
    return not (leaving or entangled or silent)


def _refuse_twins(k: ClusterState, found: PlanBuilder) -> bool:
    """Whether there are any."""
    twins = [m for m, node in k.nodes.items() if k.view.member_of_id[node.node_id] != m]
    for member in twins:
        other = k.view.member_of_id[k.nodes[member].node_id]
        found.refuse(
            f"{member} and {other} are one node to the cluster: they have the same node id",
            "One of their volumes is a copy of the other's; remove nodes.conf from the copy.",
            member,
            other,
        )
    return bool(twins)


def _refuse(ghost: StaleNode, tellers: Sequence[Member], remedy: str, passes_in_s: float, found: PlanBuilder) -> None:
    if tellers:
        owns = f", which owns slots {ghost.claims}" if ghost.claims else ""
        what = (
            f"{', '.join(map(str, tellers))} {'is' if len(tellers) == 1 else 'are'} in one cluster with {ghost}{owns}; "
            "that node belongs to somebody else"
        )
        found.problems.append(Blocked(what, remedy, tuple(tellers), passes_in_s))


def _has_part(k: ClusterState, ghost: StaleNode) -> bool:
    """Whether a stranger owns slots, or is given some or gives them: keys may be there that count."""
    return bool(ghost.claims) or any(
        has_open_slots(node, ghost)
        or any(job.other_id == ghost.node_id and job.state is JobState.RUNNING for job in node.jobs)
        for node in k.view.nodes.values()
    )


def _who_leaves(k: ClusterState) -> Set[Member]:
    """The members that know strangers, and lose nothing by leaving them, nor does anybody else.

    Not those that would meet the same strangers again among ours. And where an instance that was Ready has no slots
    any more, and strangers have some, they may be what it had: then nobody leaves without a person's consent.
    """
    if any(ghost.claims for ghost in k.strangers) and not (k.owned or k.loss_accepted):
        return frozenset()
    ids = frozenset(ghost.node_id for ghost in k.strangers)
    met = {member: ids & node.peers.keys() for member, node in k.view.nodes.items()}
    free = {member for member, node in k.view.nodes.items() if met[member] and _has_nothing(node, ids)}
    stay = frozenset[str]().union(*(known for member, known in met.items() if member not in free))
    return frozenset(member for member in free if not met[member] & stay)


def _has_nothing(node: NodeView, strangers: Set[str]) -> bool:
    """Whether a member is empty, nobody follows it, and it remembers nobody's slots but the strangers'."""
    return node.is_empty and not any(
        peer.primary_id == node.node_id or (peer.slots and node_id not in strangers)
        for node_id, peer in node.peers.items()
    )
