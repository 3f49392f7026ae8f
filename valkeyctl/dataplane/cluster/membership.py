"""Rules for membership and foreign nodes: `CLUSTER MEET`, `CLUSTER RESET` and `CLUSTER FORGET`."""

from __future__ import annotations

from collections.abc import Sequence, Set
from functools import lru_cache
from ipaddress import ip_address

from valkeyctl.dataplane.cluster.shards import Shard
from valkeyctl.dataplane.cluster.state import PATIENCE_S, ClusterState, Kind, StaleNode
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Blocked, Gathered
from valkeyctl.dataplane.steps import Action, Forget, Introduce, Leave, LeaveForeignCluster, Remind, SetEpoch
from valkeyctl.dataplane.view import JobState, NodeView, Role

# ----------------------------------------------------------------------------------------------------------------------
# CLUSTER MEET: every member must know every other member at its current address.

MANY = 32
"""The member count above which each node meets only one unknown node per pass.

Gossip spreads the rest just as fast: a node connects to every node that it learns of, and handshakes from both sides
double the load. Gossip is slower to update the address of a known node, so those MEETs are not limited.
"""


def introduce_members(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action], *, apart: Set[Member]) -> None:
    """Plan a `CLUSTER MEET` for each pair of members that do not know each other, except for those in `apart`.

    Meeting a single seed would leave the rest to gossip, which takes a second or more; direct MEETs take a fifth of
    that. A MEET also repairs the entry of a node that came back with a new IP, because nodes recognize each other by
    ID.
    """
    nodes = [node for member, node in k.nodes.items() if member not in apart]
    # SET-CONFIG-EPOCH works only on a node without peers, so it comes first. Conflicting slot claims must also be
    # resolved before the nodes meet, or Valkey resolves them by deleting one side's keys.
    postponed = bool(k.disputes) or any(isinstance(step, SetEpoch) for step in found.actions)
    handshakes = {node.member: _handshake_addresses(node) for node in nodes}
    primaries = frozenset(shard.primary.member for shard in shards if shard.primary is not None)
    for i, node in enumerate(nodes):
        unknown = [other for other in (*nodes[i + 1 :], *nodes[:i]) if not knows(node, other)]
        if unknown:
            names = ", ".join(str(other.member) for other in unknown[:3])
            more = f" and {len(unknown) - 3} more" if len(unknown) > 3 else ""
            # While a conflict postpones the MEET, waiting cannot help.
            (found.symptom if k.disputes else found.wait)(node.member, f"it is connected to {names}{more}")
        # The server reconnects by itself if it has the right address.
        to_meet = [
            other
            for other in unknown
            if not has_address(node, other)
            and _address_of(other) not in handshakes[node.member]
            and _address_of(node) not in handshakes[other.member]
            and (has_address(other, node) or _initiates_meet(node.member, other.member, primaries))
        ]
        if len(nodes) > MANY:
            to_meet = [other for other in to_meet if other.node_id in node.peers] or to_meet[:1]
        if not postponed:
            for other in to_meet:
                found.do(Introduce(node.member, other.member))


def remind_of_slots(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action]) -> bool:
    """Plan for primaries to announce their slots to peers with an outdated view. Return whether all nodes agree.

    Otherwise the peer would be updated only by the next ping, which may take half the node timeout.
    """
    agreed = True
    for primary in (shard.primary for shard in shards if shard.primary is not None):
        for node in k.nodes.values():
            if agrees(k, node, primary):
                continue
            agreed = False
            found.symptom(node.member, f"it agrees about the slots of {primary.member}")
            if (
                node is not primary
                and primary.slots
                and not k.disputes
                # During a migration, ownership changes faster than it could be announced.
                and not found.to_move
                and knows(node, primary)
                and knows(primary, node)
            ):
                found.do(Remind(primary.member, node.member))
    return agreed


def agrees(k: ClusterState, node: NodeView, primary: NodeView) -> bool:
    """Return whether `node` sees `primary` as a primary with exactly the slots that it owns."""
    owned = k.owned.get(primary.member)
    bits = owned.bits if owned is not None else 0
    if node.node_id == primary.node_id:
        return node.slots.bits == bits
    peer = node.peers.get(primary.node_id)
    return peer is not None and not peer.handshake and peer.role is Role.PRIMARY and peer.slots.bits == bits


def _initiates_meet(one: Member, other: Member, primaries: Set[Member]) -> bool:
    """Return whether `one` sends the MEET when two members do not know each other.

    The sender learns the receiver's slots at once, but the receiver learns the sender's only at the next ping. Members
    without slots therefore send the MEET to primaries.
    """
    return (one in primaries, one) < (other in primaries, other)


def expects(node: NodeView, other: NodeView) -> bool:
    """Return whether `node` has a handshake with `other` in progress."""
    return _address_of(other) in _handshake_addresses(node)


def knows(node: NodeView, other: NodeView) -> bool:
    """Return whether `node` has a healthy cluster bus link to the current address of `other`."""
    peer = node.peers.get(other.node_id)
    if peer is None or not peer.linked or peer.failed or peer.suspect:
        return False
    return has_address(node, other)


def has_address(node: NodeView, other: NodeView) -> bool:
    """Return whether `node` has the current address of `other`, whether or not the link is connected."""
    peer = node.peers.get(other.node_id)
    if peer is None or peer.handshake:
        return False
    location = (_normalize_ip(peer.address), peer.port, peer.bus_port)
    return location == (_normalize_ip(other.endpoint.address), other.endpoint.port, other.endpoint.bus_port)


def _address_of(node: NodeView) -> tuple[str, int]:
    return _normalize_ip(node.endpoint.address), node.endpoint.port


def _handshake_addresses(node: NodeView) -> frozenset[tuple[str, int]]:
    """Return the addresses with which `node` has a handshake in progress."""
    return frozenset((_normalize_ip(peer.address), peer.port) for peer in node.peers.values() if peer.handshake)


@lru_cache(maxsize=4096)
def _normalize_ip(address: str) -> str:
    """Return the canonical form of an IP address; IPv6 addresses have several spellings."""
    try:
        return str(ip_address(address))
    except ValueError:
        return address


# ----------------------------------------------------------------------------------------------------------------------
# Scale-in: remove the members of a leaving shard once it is drained.


def release_members(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action]) -> None:
    """Plan a `CLUSTER RESET HARD` for each drained leaving member, primary or replica.

    The other nodes then forget its old ID like that of any node that is gone. The reset must come first: `CLUSTER
    FORGET` bans an ID for a minute, so a run that stopped between a FORGET and the reset would leave a live member that
    some nodes ban, although it may rejoin or be added back to the spec at any time. Afterward its memory and disk are
    empty, so it can safely return as a new node.

    Handshakes in progress must finish or time out first, or they would reconnect the node after the reset.
    """
    election_due = any(shard.heirs and shard.problem is None for shard in shards)
    for stale in k.ghosts:
        if _is_drained_and_missing(k, stale):
            _forget_drained(k, stale, found, election_due=election_due)
    for node in k.released.values():
        aware = [other for other in k.nodes.values() if node.node_id in other.peers]
        if node.role is Role.PRIMARY and node.keys:
            found.refuse(
                f"{node.member} is being removed and owns no slots, but still holds {node.keys} keys",
                f"Back up the keys if you need them, and then run FLUSHALL on {node.endpoint.pod}.",
                node.member,
            )
        elif election_due:
            found.symptom(node.member, "the election ends, so that it can leave")
        elif any(expects(other, node) or expects(node, other) for other in k.nodes.values()):
            found.wait(node.member, "its CLUSTER MEET handshakes finish")
        elif any(other.primary_id == node.node_id or _sees_as_owner(other, node) for other in aware):
            found.wait(node.member, "no node lists it as a slot owner or as its primary")
        elif aware or node.peers:
            found.do(Leave(node.member))


def _is_drained_and_missing(k: ClusterState, ghost: StaleNode) -> bool:
    """Return whether the node is a leaving member that does not respond and whose shard is drained."""
    if ghost.member is None or ghost.member not in k.spec.leaving or ghost.kind is not Kind.AWAY:
        return False
    return ghost.node_id not in k.lost and ghost.member.shard not in k.draining


def _forget_drained(k: ClusterState, ghost: StaleNode, found: Gathered[Action], *, election_due: bool) -> None:
    """Forget an unreachable leaving member, so that it cannot rejoin with old data if its PVC is reused.

    A node that its peers still reach would rejoin by itself. They get `PATIENCE_S` to detect a failure; if they do not,
    the node is forgotten after its Pod is deleted.
    """
    reporters = sorted(ghost.told_by.keys() & k.view.nodes.keys())
    if ghost.seen_alive:
        # The limit also applies to a loading node: its data is no longer needed, and loading may take an hour or fail
        # repeatedly.
        if ghost.member is not None and k.view.missing[ghost.member].for_s < PATIENCE_S:
            found.wait(reporters[0], f"the leaving member {ghost} responds or is marked as failed")
        return
    for member in reporters:
        if election_due:
            found.symptom(member, f"the election ends, so that it can forget {ghost}")
        elif ghost.told_by[member].slots:
            found.wait(member, f"it learns that {ghost} no longer owns slots")
        elif k.view.nodes[member].primary_id == ghost.node_id:
            found.symptom(member, f"it stops replicating {ghost}")
        elif has_open_slots(k.view.nodes[member], ghost):
            found.wait(member, f"{ghost} responds: slots are open between the two, and it may hold their keys")
        else:
            found.do(Forget(member, ghost.node_id, str(ghost.member), ghost.member))


def _sees_as_owner(other: NodeView, node: NodeView) -> bool:
    return bool(other.peers[node.node_id].slots)


def has_open_slots(node: NodeView, ghost: StaleNode) -> bool:
    """Return whether `node` has slots open with the stale node. `CLUSTER FORGET` would close them."""
    return ghost.node_id in (*node.migrating.values(), *node.importing.values())


# ----------------------------------------------------------------------------------------------------------------------
# CLUSTER FORGET: remove nodes that are permanently gone, but never one whose data may still be recovered.


def forget_the_gone(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action]) -> None:
    """Plan a `CLUSTER FORGET` for every permanently gone node, on every member that knows it.

    A node is kept while it is the recorded owner of slots that a replica may take over, because forgetting it would
    abort the election. No node is forgotten while any election is pending, to keep the node tables stable.

    The ban after a FORGET lasts a minute, so all members forget the node in the same pass; otherwise gossip would bring
    it back. If an unreachable member does bring it back, it is forgotten again. A replica cannot forget its own primary
    and is attached to another one first.
    """
    election_due = any(shard.heirs and shard.problem is None for shard in shards)
    given_up = frozenset[str]().union(*(shard.given_up for shard in shards))
    for stale in k.ghosts:
        if stale.kind is Kind.UNDECLARED and stale.node_id not in k.lost and _is_removed_replica(k, stale):
            # Its peers detect within the node timeout that its Pod is gone. It is forgotten then.
            found.wait(min(stale.told_by), f"{stale}, which is no longer in the spec, is marked as failed")
            continue
        if stale.kind is not Kind.GONE or (stale.node_id in k.lost and stale.node_id not in given_up):
            continue
        if k.strangers and stale.member is None:
            continue  # It may belong to the foreign cluster, and the FORGET would spread there.
        if k.may_be_back(stale) and any(has_open_slots(node, stale) for node in k.view.nodes.values()):
            continue  # It may hold keys of these slots; `close_open_slots` waits for it.
        for member in sorted(stale.told_by.keys() & k.nodes.keys()):
            if election_due:
                found.symptom(member, f"it forgets {stale}")
            elif k.nodes[member].primary_id == stale.node_id:
                found.symptom(member, f"it stops replicating {stale}")
            else:
                name = str(stale.member or stale.host or stale.address or "a node")
                found.do(Forget(member, stale.node_id, name, stale.member))


def _is_removed_replica(k: ClusterState, ghost: StaleNode) -> bool:
    """Return whether the node is a member of a remaining shard that was removed by lowering `replicas`."""
    return ghost.member is not None and ghost.member.shard < k.spec.shards and ghost.member.ordinal > k.spec.replicas


# ----------------------------------------------------------------------------------------------------------------------
# Foreign nodes: never modify them, and separate from them only if no data is lost.
#
# FORGET cannot remove a live foreign node: it sends MEET again, and the FORGET spreads to the foreign nodes, which then
# forget each other. Instead, our empty members leave the foreign cluster, and members with data stay (ADR 0009).

PART = (
    "Separate the two clusters manually, because slot ownership is ambiguous. First block the cluster bus between "
    "them with a NetworkPolicy or a firewall. Only then run CLUSTER FORGET on every node of each side for every node "
    "of the other; while they are connected, each FORGET spreads and breaks up both clusters. Or discard one side: "
    "run FLUSHALL and CLUSTER RESET HARD on each of its nodes."
)
RESET_IT = (
    "Run CLUSTER RESET HARD on that node or stop it; it owns no slots, and the members then forget it. CLUSTER FORGET "
    "has no effect while it runs, because it rejoins."
)
MAY_BE_THERE = (
    "Check whether that cluster holds this instance's data: the instance was Ready before, and no reachable member "
    "owns slots. To leave that cluster and start empty, set `allowDataLoss: true` for the instance."
)


TAKEN_BACK_S = 20.0
"""How long to wait for a foreign node to be reclaimed by its own agents or by a `pulumi up` of the same stack."""


def keep_to_ours(k: ClusterState, found: Gathered[Action]) -> bool:
    """Plan the separation from foreign nodes, and return whether the other rules may run.

    They may not if a step could affect a foreign cluster or two members have the same node ID. They may if the foreign
    nodes own no slots, but unowned slots are then not assigned, because their ownership is uncertain. Such a node is
    reported to the user, because this program never sends commands to it.
    """
    if _refuse_duplicate_ids(k, found):
        return False
    leaving = _members_to_reset(k)
    for member in sorted(leaving):
        if any(peer.handshake and peer.linked for peer in k.view.nodes[member].peers.values()):
            # A handshake in progress would reconnect the node after the reset.
            found.wait(member, "its CLUSTER MEET handshakes finish")
        else:
            found.do(LeaveForeignCluster(member))
    entangled = any(_may_hold_data(k, stale) for stale in k.strangers)
    remedy = RESET_IT if not entangled else PART if k.owned or k.loss_accepted else MAY_BE_THERE
    passes_in_s = 0.0 if entangled else TAKEN_BACK_S
    for stale in k.strangers:
        _refuse_foreign(stale, sorted(stale.told_by.keys() - leaving), remedy, passes_in_s, found)
    for stale in k.ghosts:
        if stale.kind is Kind.SILENT:
            found.wait(min(stale.told_by), f"{stale}, which owns slots {stale.claims}, responds or is marked as failed")
        elif stale.kind is Kind.UNNAMED:
            found.wait(min(stale.told_by), f"it learns the host name of {stale} or marks it as failed")
    silent = any(stale.kind is Kind.SILENT for stale in k.ghosts)
    return not (leaving or entangled or silent)


def _refuse_duplicate_ids(k: ClusterState, found: Gathered[Action]) -> bool:
    """Add a problem for members that share a node ID, and return whether there are any."""
    duplicates = [m for m, node in k.nodes.items() if k.view.member_of_id[node.node_id] != m]
    for member in duplicates:
        other = k.view.member_of_id[k.nodes[member].node_id]
        found.refuse(
            f"{member} and {other} have the same node ID",
            "Remove nodes.conf from the volume that is a copy of the other.",
            member,
            other,
        )
    return bool(duplicates)


def _refuse_foreign(
    ghost: StaleNode, tellers: Sequence[Member], remedy: str, passes_in_s: float, found: Gathered[Action]
) -> None:
    if tellers:
        owns = f", which owns slots {ghost.claims}" if ghost.claims else ""
        reason = (
            f"{', '.join(map(str, tellers))} {'is' if len(tellers) == 1 else 'are'} in the same cluster as "
            f"{ghost}{owns}; that node does not belong to this instance"
        )
        found.problems.append(Blocked(reason, remedy, tuple(tellers), passes_in_s))


def _may_hold_data(k: ClusterState, ghost: StaleNode) -> bool:
    """Return whether a foreign node owns slots or takes part in a migration, so that it may hold needed keys."""
    return bool(ghost.claims) or any(
        has_open_slots(node, ghost)
        or any(job.other_id == ghost.node_id and job.state is JobState.RUNNING for job in node.jobs)
        for node in k.view.nodes.values()
    )


def _members_to_reset(k: ClusterState) -> Set[Member]:
    """Return the members that know foreign nodes and can be reset without any data loss.

    Excludes members that would learn of the same foreign nodes again from a member that stays. If a previously Ready
    instance owns no slots and the foreign nodes do, they may hold its data, so no member leaves without
    `allowDataLoss`.
    """
    if any(stale.claims for stale in k.strangers) and not (k.owned or k.loss_accepted):
        return frozenset()
    ids = frozenset(stale.node_id for stale in k.strangers)
    known_foreign = {member: ids & node.peers.keys() for member, node in k.view.nodes.items()}
    removable = {
        member for member, node in k.view.nodes.items() if known_foreign[member] and _is_safe_to_reset(node, ids)
    }
    still_known = frozenset[str]().union(*(known for member, known in known_foreign.items() if member not in removable))
    return frozenset(member for member in removable if not known_foreign[member] & still_known)


def _is_safe_to_reset(node: NodeView, strangers: Set[str]) -> bool:
    """Return whether the node is empty, has no replicas, and knows no slot owners other than the foreign nodes."""
    return node.is_empty and not any(
        peer.primary_id == node.node_id or (peer.slots and node_id not in strangers)
        for node_id, peer in node.peers.items()
    )
