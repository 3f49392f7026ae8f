"""Rules for membership: `CLUSTER MEET` for members, and `CLUSTER FORGET` for nodes that are permanently gone."""

from collections.abc import Iterable, Iterator, Sequence, Set
from functools import lru_cache
from ipaddress import ip_address
from itertools import islice

from valkeyctl.dataplane.cluster.shards import Shard
from valkeyctl.dataplane.cluster.stale_nodes import StaleKind, StaleNode
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.cluster.steps import Action, Announce, Forget, Meet, SetEpoch
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import PlanBuilder
from valkeyctl.dataplane.view import ClusterView, NodeView, Peer, Role

LARGE_CLUSTER_NODES = 32
"""The member count above which each node meets only one unknown node per pass.

Gossip spreads the rest just as fast: a node connects to every node that it learns of, and handshakes from both sides
double the load. Gossip is slower to update the address of a known node, so those MEETs are not limited.
"""


def meet_members(
    state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action], *, excluded: Set[Member]
) -> None:
    """Plan a `CLUSTER MEET` for each pair of members that do not know each other, except for those in `excluded`.

    Meeting a single seed would leave the rest to gossip, which takes a second or more; direct MEETs take a fifth of
    that. A MEET also repairs the entry of a node that came back with a new IP, because nodes recognize each other by
    ID.
    """
    nodes = [node for member, node in state.nodes.items() if member not in excluded]
    # SET-CONFIG-EPOCH works only on a node without peers, so it comes first. Conflicting slot claims must also be
    # resolved before the nodes meet, or Valkey resolves them by deleting one side's keys.
    postponed = bool(state.conflicts) or any(isinstance(step, SetEpoch) for step in builder.actions)
    handshakes = {node.member: _handshake_addresses(node) for node in nodes}
    primaries = frozenset(shard.primary.member for shard in shards if shard.primary is not None)

    def should_meet(node: NodeView, other: NodeView) -> bool:
        # The server reconnects by itself if it has the right address.
        if has_address(node, other):
            return False
        is_initiator = has_address(other, node) or _initiates_meet(node.member, other.member, primaries)
        if not is_initiator:
            return False
        in_handshake = _address_of(other) in handshakes[node.member] or _address_of(node) in handshakes[other.member]
        return not in_handshake

    for node, unknown in missing_links(state.view, nodes):
        names = ", ".join(str(other.member) for other in unknown[:3])
        more = f" and {len(unknown) - 3} more" if len(unknown) > 3 else ""
        # While a conflict postpones the MEET, waiting cannot help.
        (builder.symptom if state.conflicts else builder.wait)(node.member, f"it is connected to {names}{more}")
        if postponed:
            continue
        to_meet: Iterable[NodeView] = (other for other in unknown if should_meet(node, other))
        if len(nodes) > LARGE_CLUSTER_NODES:
            moved = [other for other in unknown if other.node_id in node.peers and should_meet(node, other)]
            to_meet = moved or islice(to_meet, 1)
        for other in to_meet:
            builder.add(Meet(node.member, other.member))


def missing_links(view: ClusterView, nodes: Sequence[NodeView]) -> Iterator[tuple[NodeView, list[NodeView]]]:
    """Yield each of `nodes` that does not know all the others (see `knows`), with those that it does not know.

    Each list starts after the node's own position and wraps around, so that the nodes meet different peers first.
    """
    in_doubt = {
        node.node_id
        for node in nodes
        if not all(_is_healthy_entry(peer, node) for peer in view.entries.get(node.node_id, ()))
    }
    for i, node in enumerate(nodes):
        unknown = [
            other
            for other in (*nodes[i + 1 :], *nodes[:i])
            if other.node_id not in node.peers or (other.node_id in in_doubt and not knows(node, other))
        ]
        if unknown:
            yield node, unknown


def announce_slots(state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action]) -> bool:
    """Plan for primaries to announce their slots to peers with an outdated view. Return whether all nodes agree.

    Otherwise the peer would be updated only by the next ping, which may take half the node timeout.
    """
    disagreeing: set[Member] = set()
    for primary in (shard.primary for shard in shards if shard.primary is not None):
        for node in state.nodes.values():
            if agrees(state, node, primary):
                continue
            if node.member not in disagreeing:
                disagreeing.add(node.member)
                builder.symptom(node.member, f"it agrees about the slots of {primary.member}")
            if node is primary or not primary.slots:
                continue
            # During a migration, ownership changes faster than it could be announced.
            is_ownership_stable = not state.conflicts and not builder.slots_to_migrate
            if is_ownership_stable and knows(node, primary) and knows(primary, node):
                builder.add(Announce(primary.member, node.member))
    return not disagreeing


def agrees(state: ClusterState, node: NodeView, primary: NodeView) -> bool:
    """Return whether `node` sees `primary` as a primary with exactly the slots that it owns."""
    owned = state.owned.get(primary.member)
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


def has_handshake(node: NodeView, other: NodeView) -> bool:
    """Return whether `node` has a handshake with `other` in progress."""
    return _address_of(other) in _handshake_addresses(node)


def knows(node: NodeView, other: NodeView) -> bool:
    """Return whether `node` has a healthy cluster bus link to the current address of `other`."""
    peer = node.peers.get(other.node_id)
    return peer is not None and _is_healthy_entry(peer, other)


def _is_healthy_entry(peer: Peer, node: NodeView) -> bool:
    return peer.linked and not peer.failed and not peer.suspect and _has_current_address(peer, node)


def has_address(node: NodeView, other: NodeView) -> bool:
    """Return whether `node` has the current address of `other`, whether or not the link is connected.

    If `other` announces an external address to clients, `CLUSTER NODES` hides the address that the cluster bus uses.
    That address then counts as current while the link works.
    """
    peer = node.peers.get(other.node_id)
    return peer is not None and _has_current_address(peer, other)


def _has_current_address(peer: Peer, node: NodeView) -> bool:
    if peer.handshake or peer.bus_port != node.endpoint.bus_port:
        return False
    if node.client_address not in (None, _address_of(node)) and (peer.address, peer.port) == node.client_address:
        return peer.linked and not peer.unanswered
    return (_normalize_ip(peer.address), peer.port) == _address_of(node)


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


def forget_gone_nodes(state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action]) -> None:
    """Plan a `CLUSTER FORGET` for every permanently gone node, on every member that knows it.

    A node is kept while it is the recorded owner of slots that a replica may take over, because forgetting it would
    abort the election. No node is forgotten while any election is pending, to keep the node tables stable.

    The ban after a FORGET lasts a minute, so all members forget the node in the same pass; otherwise gossip would bring
    it back. If an unreachable member does bring it back, it is forgotten again. A replica cannot forget its own primary
    and is attached to another one first.
    """
    election_due = any(shard.candidates and shard.problem is None for shard in shards)
    given_up = frozenset[str]().union(*(shard.abandoned_ids for shard in shards))
    for stale in state.stale_nodes:
        if stale.kind is StaleKind.UNDECLARED and stale.node_id not in state.lost and _is_removed_replica(state, stale):
            # Its peers detect within the node timeout that its Pod is gone. It is forgotten then.
            builder.wait(min(stale.entries), f"{stale}, which is no longer in the spec, is marked as failed")
            continue
        if stale.kind is not StaleKind.GONE or (stale.node_id in state.lost and stale.node_id not in given_up):
            continue
        if state.foreign_nodes and stale.member is None:
            continue  # It may belong to the foreign cluster, and the FORGET would spread there.
        if state.may_return(stale) and any(has_open_slots(node, stale) for node in state.view.nodes.values()):
            continue  # It may hold keys of these slots; `close_open_slots` waits for it.
        for member in sorted(stale.entries.keys() & state.nodes.keys()):
            if election_due:
                builder.symptom(member, f"it forgets {stale}")
            elif state.nodes[member].primary_id == stale.node_id:
                builder.symptom(member, f"it stops replicating {stale}")
            else:
                name = str(stale.member or stale.host or stale.address or "a node")
                builder.add(Forget(member, stale.node_id, name, stale.member))


def _is_removed_replica(state: ClusterState, stale: StaleNode) -> bool:
    """Return whether the node is a member of a remaining shard that was removed by lowering `replicas`."""
    return (
        stale.member is not None
        and stale.member.shard < state.spec.shards
        and stale.member.ordinal > state.spec.replicas
    )


def has_open_slots(node: NodeView, stale: StaleNode) -> bool:
    """Return whether `node` has slots open with the stale node. `CLUSTER FORGET` would close them."""
    return stale.node_id in (*node.migrating.values(), *node.importing.values())
