"""Stale nodes: entries in CLUSTER NODES that match no member that responded.

Their classification determines how every rule treats them. A node that may return is waited for, one that is
permanently gone is forgotten, and a foreign node blocks the reconcile.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, auto

from valkeyctl.dataplane.cluster.slots.layout import SlotSet, union
from valkeyctl.dataplane.model import Address, ClusterSpec, Member, is_external_host, member_of_host, service_of_host
from valkeyctl.dataplane.view import Absent, ClusterView, NodeView, Outcome, Peer, Unreachable


class StaleKind(Enum):
    """The relation of a stale node to the instance."""

    AWAY = auto()
    """A member that did not respond and may return with this ID."""
    GONE = auto()
    """A node that cannot return: its member has a new ID, or no node has an address for it."""
    UNDECLARED = auto()
    """A live member of this instance that is not in the spec."""
    FOREIGN = auto()
    """A node that does not belong to this instance."""
    UNNAMED = auto()
    """A node without slots whose host name is not known yet and that is not marked as failed."""
    SILENT = auto()
    """A slot owner whose host name is unknown and that does not respond to any member."""


@dataclass(frozen=True)
class StaleNode:
    """A node that members list in `CLUSTER NODES` but that is not a member that responded.

    `member` is the member that its host name or address points to, if any. `entries` holds its entry in the node table
    of each member that knows it.
    """

    node_id: str
    kind: StaleKind
    member: Member | None
    entries: Mapping[Member, Peer]

    @property
    def host(self) -> str:
        """Return its announced host name, or "" if no member knows one."""
        return next((peer.host for peer in self.entries.values() if peer.host), "")

    @property
    def address(self) -> str:
        """Return its last known address, for messages only."""
        return next((str(Address(peer.address, peer.port)) for peer in self.entries.values() if peer.address), "")

    @property
    def seen_alive(self) -> bool:
        """Return whether any member has a healthy link to it."""
        return any(_alive(peer) for peer in self.entries.values())

    @property
    def config_epoch(self) -> int:
        """Return the highest config epoch that any member has recorded for it."""
        return max(peer.config_epoch for peer in self.entries.values())

    @property
    def claims(self) -> SlotSet:
        """Return the slots that any member attributes to it."""
        return union(peer.slots for peer in self.entries.values())

    def __str__(self) -> str:
        """Return its host name or address and its abbreviated ID, for display."""
        return f"{self.host or self.address or 'a node without an address'} (node {self.node_id[:8]})"


def find_stale_nodes(spec: ClusterSpec, view: ClusterView) -> tuple[StaleNode, ...]:
    """Return all stale nodes, sorted by ID. Ignores the temporary entries of handshakes."""
    entries: dict[str, dict[Member, Peer]] = defaultdict(dict)
    stale_ids = view.entries.keys() - view.member_of_id.keys()
    for member, node in view.nodes.items():
        for node_id in node.peers.keys() & stale_ids:
            peer = node.peers[node_id]
            if not peer.handshake:
                entries[node_id][member] = peer
    return tuple(_classify(spec, view, node_id, entries[node_id]) for node_id in sorted(entries))


def _classify(spec: ClusterSpec, view: ClusterView, node_id: str, entries: Mapping[Member, Peer]) -> StaleNode:
    host = next((peer.host for peer in entries.values() if peer.host), "")
    member = member_of_host(spec.instance, host) if _has_own_domain(view, host, entries.values()) else None
    if member is None:
        member = _member_at_address(view, list(entries.values()))
    if member is not None and member in view.outcomes:
        kind = _kind_of_member(view.outcomes[member], node_id)
    elif member is not None:
        kind = StaleKind.GONE if _is_dead(list(entries.values())) else StaleKind.UNDECLARED
    else:
        kind = _kind_of_nameless(view, list(entries.values())) if not host else _kind_of_other(list(entries.values()))
    return StaleNode(node_id, kind, member, entries)


def _has_own_domain(view: ClusterView, host: str, peers: Iterable[Peer]) -> bool:
    """Return whether `host` is in the instance's DNS domain, or is an external name of one of its nodes.

    An external name does not show the namespace, but the cluster bus port is derived from it.
    """
    if service_of_host(host) in view.domains:
        return True
    bus_ports = {endpoint.bus_port for endpoint in view.endpoints.values()}
    return is_external_host(host) and any(peer.bus_port in bus_ports for peer in peers)


def _kind_of_member(outcome: Outcome, node_id: str) -> StaleKind:
    """Classify a node that has a member's name. It is gone if that member now reports a different ID."""
    if isinstance(outcome, NodeView):
        return StaleKind.GONE
    replaced = isinstance(outcome, Unreachable) and outcome.node_id not in ("", node_id)
    return StaleKind.GONE if replaced else StaleKind.AWAY


def _kind_of_nameless(view: ClusterView, peers: Collection[Peer]) -> StaleKind:
    """Classify a node whose host name no member knows.

    A host name arrives a few seconds after a MEET, and the slots may arrive slightly earlier. A node that matches no
    member's address, owns slots and is alive is foreign. If it owns slots and does not respond, it stays unclassified
    until it responds or is marked as failed. A failed node may be any missing member; if no member is missing, it is a
    former ID of one.
    """
    if any(peer.slots for peer in peers) and not _is_dead(peers):
        return StaleKind.FOREIGN if any(_alive(peer) for peer in peers) else StaleKind.SILENT
    if not all(peer.failed or peer.suspect or not peer.address for peer in peers):
        return StaleKind.UNNAMED
    return StaleKind.AWAY if view.missing and any(peer.address for peer in peers) else StaleKind.GONE


def _kind_of_other(peers: Collection[Peer]) -> StaleKind:
    """Classify a node with a foreign host name. If it is dead and owns no slots, it is just an old entry."""
    return StaleKind.GONE if _is_dead(peers) and not any(peer.slots for peer in peers) else StaleKind.FOREIGN


def _is_dead(peers: Collection[Peer]) -> bool:
    return all(peer.failed or not peer.address for peer in peers)


def _member_at_address(view: ClusterView, peers: Iterable[Peer]) -> Member | None:
    """Return the member that now has the address of a node without a known host name, or None.

    A repeated MEET clears the host name in the peer's entry. If the node is then reset, it has a new ID, and the old
    entry never gets its host name back.
    """
    known = {(peer.address, peer.port) for peer in peers if peer.address and not peer.host}
    for member, outcome in view.outcomes.items():
        if not isinstance(outcome, Absent) and (outcome.endpoint.address, outcome.endpoint.port) in known:
            return member
    return None


def _alive(peer: Peer) -> bool:
    return peer.linked and not peer.failed and not peer.suspect
