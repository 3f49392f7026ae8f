"""Rules for membership and foreign nodes: `CLUSTER MEET`, `CLUSTER RESET` and `CLUSTER FORGET`."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from functools import lru_cache
from ipaddress import ip_address
from itertools import islice

from valkeyctl.dataplane.cluster.shards import Shard
from valkeyctl.dataplane.cluster.state import MISSING_MEMBER_TIMEOUT_S, ClusterState, StaleKind, StaleNode
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import Blocked, PlanBuilder
from valkeyctl.dataplane.reconcile.steps import Action, Announce, Forget, Leave, LeaveForeignCluster, Meet, SetEpoch
from valkeyctl.dataplane.view import JobState, NodeView, Outcome, Peer, Role, View

# ----------------------------------------------------------------------------------------------------------------------
# CLUSTER MEET: every member must know every other member at its current address.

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
        return (
            not has_address(node, other)
            and (has_address(other, node) or _initiates_meet(node.member, other.member, primaries))
            and _address_of(other) not in handshakes[node.member]
            and _address_of(node) not in handshakes[other.member]
        )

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


def missing_links(view: View, nodes: Sequence[NodeView]) -> Iterator[tuple[NodeView, list[NodeView]]]:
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
            if (
                node is not primary
                and primary.slots
                and not state.conflicts
                # During a migration, ownership changes faster than it could be announced.
                and not builder.slots_to_migrate
                and knows(node, primary)
                and knows(primary, node)
            ):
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


# ----------------------------------------------------------------------------------------------------------------------
# Scale-in: remove the members of a leaving shard once it is drained.
#
# A drained node redirects clients that have an outdated slot map, but a reset node replies CLUSTERDOWN. The reset
# therefore waits until the redirections end.

CLIENT_DRAIN_TIMEOUT_S = 5.0
"""How long drained members wait for clients.

A client that refreshes its slot map needs a few requests. One that updates a single slot per `MOVED` would have to use
every migrated slot, so a longer wait does not help it.
"""


class RedirectTracker:
    """A tracker of the `MOVED` replies of leaving members across the observations of one reconcile. Not thread-safe."""

    def __init__(
        self, leaving: Collection[Member], timeout_s: float, now: Callable[[], float] = time.monotonic
    ) -> None:
        """Create the tracker. `timeout_s` limits the wait for clients, and `now` is a monotonic clock in seconds."""
        self._leaving = leaving
        self._timeout_s = timeout_s
        self._now = now
        self._redirects: dict[Member, int] = {}
        self._drained_at = now()

    def mark(self, outcomes: Mapping[Member, Outcome]) -> Mapping[Member, Outcome]:
        """Return the outcomes with `NodeView.awaits_clients` set where the redirections grew since the last call.

        No member is marked once the leaving members have owned no slots for `timeout_s` seconds.
        """
        nodes = [node for member in self._leaving if isinstance(node := outcomes.get(member), NodeView)]
        if any(node.slots for node in nodes):
            self._drained_at = self._now()
        in_use = [node for node in nodes if node.redirects > self._redirects.get(node.member, node.redirects)]
        self._redirects |= {node.member: node.redirects for node in nodes}
        if self._now() - self._drained_at >= self._timeout_s:
            return outcomes
        return {**outcomes, **{node.member: replace(node, awaits_clients=True) for node in in_use}}


def remove_drained_members(state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action]) -> None:
    """Plan a `CLUSTER RESET HARD` for each drained leaving member, primary or replica.

    The other nodes then forget its old ID like that of any node that is gone. The reset must come first: `CLUSTER
    FORGET` bans an ID for a minute, so a run that stopped between a FORGET and the reset would leave a live member that
    some nodes ban, although it may rejoin or be added back to the spec at any time. Afterward its memory and disk are
    empty, so it can safely return as a new node.

    Handshakes in progress must finish or time out first, or they would reconnect the node after the reset.
    """
    election_due = any(shard.candidates and shard.problem is None for shard in shards)
    for stale in state.stale_nodes:
        if _is_drained_and_missing(state, stale):
            _forget_drained(state, stale, builder, election_due=election_due)
    in_use = {member.shard for member, node in state.released.items() if node.awaits_clients}
    for node in state.released.values():
        aware = [other for other in state.nodes.values() if node.node_id in other.peers]
        if node.role is Role.PRIMARY and node.keys:
            builder.block(
                f"{node.member} is being removed and owns no slots, but still holds {node.keys} keys",
                f"Back up the keys if you need them, and then run FLUSHALL on {node.endpoint.pod}.",
                node.member,
            )
        elif election_due:
            builder.symptom(node.member, "the election ends, so that it can leave")
        elif any(has_handshake(other, node) or has_handshake(node, other) for other in state.nodes.values()):
            builder.wait(node.member, "its CLUSTER MEET handshakes finish")
        elif any(other.primary_id == node.node_id or _sees_as_owner(other, node) for other in aware):
            builder.wait(node.member, "no node lists it as a slot owner or as its primary")
        elif node.member.shard in in_use:
            builder.wait(node.member, "clients stop sending requests to its shard")
        elif aware or node.peers:
            builder.add(Leave(node.member))


def _is_drained_and_missing(state: ClusterState, stale: StaleNode) -> bool:
    """Return whether the node is a leaving member that does not respond and whose shard is drained."""
    if stale.member is None or stale.member not in state.spec.leaving or stale.kind is not StaleKind.AWAY:
        return False
    return stale.node_id not in state.lost and stale.member.shard not in state.draining


def _forget_drained(state: ClusterState, stale: StaleNode, builder: PlanBuilder[Action], *, election_due: bool) -> None:
    """Forget an unreachable leaving member, so that it cannot rejoin with old data if its PVC is reused.

    A node that its peers still reach would rejoin by itself. They get `MISSING_MEMBER_TIMEOUT_S` to detect a failure;
    if they do not, the node is forgotten after its Pod is deleted.
    """
    reporters = sorted(stale.entries.keys() & state.view.nodes.keys())
    if stale.seen_alive:
        # The limit also applies to a loading node: its data is no longer needed, and loading may take an hour or fail
        # repeatedly.
        if stale.member is not None and state.view.missing[stale.member].for_s < MISSING_MEMBER_TIMEOUT_S:
            builder.wait(reporters[0], f"the leaving member {stale} responds or is marked as failed")
        return
    for member in reporters:
        if election_due:
            builder.symptom(member, f"the election ends, so that it can forget {stale}")
        elif stale.entries[member].slots:
            builder.wait(member, f"it learns that {stale} no longer owns slots")
        elif state.view.nodes[member].primary_id == stale.node_id:
            builder.symptom(member, f"it stops replicating {stale}")
        elif has_open_slots(state.view.nodes[member], stale):
            builder.wait(member, f"{stale} responds: slots are open between the two, and it may hold their keys")
        else:
            builder.add(Forget(member, stale.node_id, str(stale.member), stale.member))


def _sees_as_owner(other: NodeView, node: NodeView) -> bool:
    return bool(other.peers[node.node_id].slots)


def has_open_slots(node: NodeView, stale: StaleNode) -> bool:
    """Return whether `node` has slots open with the stale node. `CLUSTER FORGET` would close them."""
    return stale.node_id in (*node.migrating.values(), *node.importing.values())


# ----------------------------------------------------------------------------------------------------------------------
# CLUSTER FORGET: remove nodes that are permanently gone, but never one whose data may still be recovered.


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


# ----------------------------------------------------------------------------------------------------------------------
# Foreign nodes: never modify them, and separate from them only if no data is lost.
#
# FORGET cannot remove a live foreign node: it sends MEET again, and the FORGET spreads to the foreign nodes, which then
# forget each other. Instead, our empty members leave the foreign cluster, and members with data stay (ADR 0009).

_REMEDY_SEPARATE = (
    "Separate the two clusters manually, because slot ownership is ambiguous. First block the cluster bus between "
    "them with a NetworkPolicy or a firewall. Only then run CLUSTER FORGET on every node of each side for every node "
    "of the other; while they are connected, each FORGET spreads and breaks up both clusters. Or discard one side: "
    "run FLUSHALL and CLUSTER RESET HARD on each of its nodes."
)
_REMEDY_RESET = (
    "Run CLUSTER RESET HARD on that node or stop it; it owns no slots, and the members then forget it. CLUSTER FORGET "
    "has no effect while it runs, because it rejoins."
)
_REMEDY_CHECK_DATA = (
    "Check whether that cluster holds this instance's data: the instance was Ready before, and no reachable member "
    "owns slots. To leave that cluster and start empty, set `allowDataLoss: true` for the instance."
)


FOREIGN_GRACE_S = 20.0
"""How long to wait for a foreign node to be reclaimed by its own agents or by a `pulumi up` of the same stack."""


def separate_from_foreign(state: ClusterState, builder: PlanBuilder[Action]) -> bool:
    """Plan the separation from foreign nodes, and return whether the other rules may run.

    They may not if a step could affect a foreign cluster or two members have the same node ID. They may if the foreign
    nodes own no slots, but unowned slots are then not assigned, because their ownership is uncertain. Such a node is
    reported to the user, because this program never sends commands to it.
    """
    if _block_on_duplicate_ids(state, builder):
        return False
    leaving = _members_to_reset(state)
    for member in sorted(leaving):
        if any(peer.handshake and peer.linked for peer in state.view.nodes[member].peers.values()):
            # A handshake in progress would reconnect the node after the reset.
            builder.wait(member, "its CLUSTER MEET handshakes finish")
        else:
            builder.add(LeaveForeignCluster(member))
    holds_data = any(_may_hold_data(state, stale) for stale in state.foreign_nodes)
    remedy = (
        _REMEDY_RESET
        if not holds_data
        else _REMEDY_SEPARATE
        if state.owned or state.loss_accepted
        else _REMEDY_CHECK_DATA
    )
    grace_s = 0.0 if holds_data else FOREIGN_GRACE_S
    for stale in state.foreign_nodes:
        _block_on_foreign(stale, sorted(stale.entries.keys() - leaving), remedy, grace_s, builder)
    for stale in state.stale_nodes:
        if stale.kind is StaleKind.SILENT:
            builder.wait(
                min(stale.entries), f"{stale}, which owns slots {stale.claims}, responds or is marked as failed"
            )
        elif stale.kind is StaleKind.UNNAMED:
            builder.wait(min(stale.entries), f"it learns the host name of {stale} or marks it as failed")
    silent = any(stale.kind is StaleKind.SILENT for stale in state.stale_nodes)
    return not (leaving or holds_data or silent)


def _block_on_duplicate_ids(state: ClusterState, builder: PlanBuilder[Action]) -> bool:
    """Add a problem for members that share a node ID, and return whether there are any."""
    duplicates = [m for m, node in state.nodes.items() if state.view.member_of_id[node.node_id] != m]
    for member in duplicates:
        other = state.view.member_of_id[state.nodes[member].node_id]
        builder.block(
            f"{member} and {other} have the same node ID",
            "Remove nodes.conf from the volume that is a copy of the other.",
            member,
            other,
        )
    return bool(duplicates)


def _block_on_foreign(
    stale: StaleNode, reporters: Sequence[Member], remedy: str, grace_s: float, builder: PlanBuilder[Action]
) -> None:
    if reporters:
        owns = f", which owns slots {stale.claims}" if stale.claims else ""
        reason = (
            f"{', '.join(map(str, reporters))} {'is' if len(reporters) == 1 else 'are'} in the same cluster as "
            f"{stale}{owns}; that node does not belong to this instance"
        )
        builder.problems.append(Blocked(reason, remedy, tuple(reporters), grace_s))


def _may_hold_data(state: ClusterState, stale: StaleNode) -> bool:
    """Return whether a foreign node owns slots or takes part in a migration, so that it may hold needed keys."""
    return bool(stale.claims) or any(
        has_open_slots(node, stale)
        or any(job.other_id == stale.node_id and job.state is JobState.RUNNING for job in node.jobs)
        for node in state.view.nodes.values()
    )


def _members_to_reset(state: ClusterState) -> Set[Member]:
    """Return the members that know foreign nodes and can be reset without any data loss.

    Excludes members that would learn of the same foreign nodes again from a member that stays. If a previously Ready
    instance owns no slots and the foreign nodes do, they may hold its data, so no member leaves without
    `allowDataLoss`.
    """
    if any(stale.claims for stale in state.foreign_nodes) and not (state.owned or state.loss_accepted):
        return frozenset()
    ids = frozenset(stale.node_id for stale in state.foreign_nodes)
    known_foreign = {member: ids & node.peers.keys() for member, node in state.view.nodes.items()}
    removable = {
        member for member, node in state.view.nodes.items() if known_foreign[member] and _is_safe_to_reset(node, ids)
    }
    still_known = frozenset[str]().union(*(known for member, known in known_foreign.items() if member not in removable))
    return frozenset(member for member in removable if not known_foreign[member] & still_known)


def _is_safe_to_reset(node: NodeView, foreign_nodes: Set[str]) -> bool:
    """Return whether the node is empty, has no replicas, and knows no slot owners other than the foreign nodes."""
    return node.is_empty and not any(
        peer.primary_id == node.node_id or (peer.slots and node_id not in foreign_nodes)
        for node_id, peer in node.peers.items()
    )
