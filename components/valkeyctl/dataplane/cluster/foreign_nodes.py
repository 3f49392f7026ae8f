"""Foreign nodes: never modify them, and separate from them only if no data is lost.

FORGET cannot remove a live foreign node: it sends MEET again, and the FORGET spreads to the foreign nodes, which then
forget each other. Instead, our empty members leave the foreign cluster, and members with data stay (ADR 9).
"""

from collections.abc import Sequence, Set

from valkeyctl.dataplane.cluster.membership import has_open_slots
from valkeyctl.dataplane.cluster.stale_nodes import StaleKind, StaleNode
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.cluster.steps import Action, LeaveForeignCluster
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import Blocked, PlanBuilder
from valkeyctl.dataplane.view import JobState, NodeView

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
    "owns slots. To leave that cluster and start empty, set {}."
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
    if not holds_data:
        remedy = _REMEDY_RESET
    elif state.owned or state.loss_accepted:
        remedy = _REMEDY_SEPARATE
    else:
        remedy = _REMEDY_CHECK_DATA.format(state.spec.consent_line)
    grace_s = 0.0 if holds_data else FOREIGN_GRACE_S
    for stale in state.foreign_nodes:
        if reporters := sorted(stale.entries.keys() - leaving):
            builder.problems.append(Blocked(_describe_foreign(stale, reporters), remedy, grace_s=grace_s))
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
        )
    return bool(duplicates)


def _describe_foreign(stale: StaleNode, reporters: Sequence[Member]) -> str:
    owns = f", which owns slots {stale.claims}" if stale.claims else ""
    return (
        f"{', '.join(map(str, reporters))} {'is' if len(reporters) == 1 else 'are'} in the same cluster as "
        f"{stale}{owns}; that node does not belong to this instance"
    )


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
