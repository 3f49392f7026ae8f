"""Scale-in: remove the members of a leaving shard once it is drained.

A drained node redirects clients that have an outdated slot map. A reset node replies CLUSTERDOWN, and gives an empty
slot map, from which valkey-py never recovers. The reset therefore waits until the redirections end, and until the
Service no longer leads to the node, whose agent fails the readiness probe.
"""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace

from valkeyctl.dataplane.cluster.membership import has_handshake, has_open_slots
from valkeyctl.dataplane.cluster.shards import Shard
from valkeyctl.dataplane.cluster.stale_nodes import StaleKind, StaleNode
from valkeyctl.dataplane.cluster.state import MISSING_MEMBER_TIMEOUT_S, ClusterState
from valkeyctl.dataplane.cluster.steps import Action, Forget, Leave
from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.dataplane.reconcile.plan import PlanBuilder
from valkeyctl.dataplane.view import NodeView, Outcome, Role

CLIENT_DRAIN_TIMEOUT_S = 12.0
"""How long drained members wait for clients.

A Pod needs about 6 s to leave the Service. A client that refreshes its slot map needs a few requests. One that updates
a single slot per `MOVED` would have to use every migrated slot, so a longer wait does not help it.
"""
SERVICE_DELAY_S = 2.0
"""Seconds that kube-proxy gets to stop sending new connections to a Pod that is no longer ready."""


class ClientTracker:
    """A tracker of the clients of leaving members across the observations of one reconcile. Not thread-safe."""

    def __init__(
        self, leaving: Collection[Member], timeout_s: float, now: Callable[[], float] = time.monotonic
    ) -> None:
        """Create the tracker. `timeout_s` limits the wait for clients, and `now` is a monotonic clock in seconds."""
        self._leaving = leaving
        self._timeout_s = timeout_s
        self._now = now
        self._redirects: dict[Member, int] = {}
        self._routed_until: dict[Member, float] = {}
        self._drained_at = now()

    def mark(self, outcomes: Mapping[Member, Outcome], ready: Collection[Member]) -> Mapping[Member, Outcome]:
        """Return the outcomes with `NodeView.awaits_clients` set on the members that clients may still reach.

        Those have redirected a client since the last call, or were among the `ready` members a moment ago. No member is
        marked once the leaving members have owned no slots for `timeout_s` seconds.
        """
        now = self._now()
        nodes = [node for member in self._leaving if isinstance(node := outcomes.get(member), NodeView)]
        if any(node.slots for node in nodes):
            self._drained_at = now
        # `Leave` waits for a time without redirections before it runs. That time counts toward the delay.
        self._routed_until |= dict.fromkeys(ready, now + SERVICE_DELAY_S - Leave.confirm_after_s)
        in_use = [
            node
            for node in nodes
            if node.redirects > self._redirects.get(node.member, node.redirects)
            or now < self._routed_until.get(node.member, now)
        ]
        self._redirects |= {node.member: node.redirects for node in nodes}
        if now - self._drained_at >= self._timeout_s:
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
                f"{node.member} is being removed and owns no slots, but still holds {pluralize(node.keys, 'key')}",
                f"Back up the keys if you need them, and then run FLUSHALL on {node.endpoint.pod}.",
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
