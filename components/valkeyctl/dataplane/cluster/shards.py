"""Determination of each shard's primary, and of the nodes whose ID is new."""

import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from itertools import chain

from valkeyctl.dataplane.cluster.stale_nodes import StaleKind, StaleNode
from valkeyctl.dataplane.cluster.state import MISSING_MEMBER_TIMEOUT_S, ClusterState
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Blocked
from valkeyctl.dataplane.view import NodeView, Outcome, Role

NODE_TIMEOUT_MS = 15000
"""Valkey's default `cluster-node-timeout`."""
MARGIN_S = 1.0


def ping_cycle_s(spec: ClusterSpec) -> float:
    """Return the seconds within which every node pings every other: half the node timeout, plus a margin."""
    return (spec.node_timeout_ms or NODE_TIMEOUT_MS) / 2000 + MARGIN_S


class NewNodeTracker:
    """A tracker of node IDs across the observations of one reconcile. Not thread-safe.

    `ping_cycle_s` is the result of the function of that name.

    CLUSTER FORGET bans an ID for a minute and spreads the ban by gossip, but no command lists the bans. Since Valkey
    8.1, a node without an inbound link from a peer repeats its MEET once per node timeout, and a ban does not reject a
    MEET. A banned node is therefore briefly known to all peers, until the next pings remove it again. A single
    observation cannot distinguish it from a healthy node, but several can:

    - An ID that was observed before any node knew it cannot have been forgotten.
    - An ID that all nodes know as the owner of its slots is established.
    - An ID that some node did not know is no longer banned once all nodes have known it for a full ping cycle.
    """

    def __init__(self, ping_cycle_s: float) -> None:
        self._pings_take_s = ping_cycle_s
        self._alone: set[str] = set()
        self._new: set[str] = set()
        self._settled: set[str] = set()
        self._known_to: dict[str, frozenset[str]] = {}
        self._unknown_at: dict[str, float] = {}

    def mark(self, outcomes: Mapping[Member, Outcome]) -> Mapping[Member, Outcome]:
        """Return the outcomes with `NodeView.fresh` and `NodeView.recently_unknown` set from all observations so far.

        An ID stops being fresh when a node that knew it no longer does. A node without any peers is ignored for that,
        because it was reset rather than sent a FORGET.
        """
        nodes = [outcome for outcome in outcomes.values() if isinstance(outcome, NodeView)]
        known_to = _known_ids(nodes)
        joined = {reporter: known for reporter, known in known_to.items() if len(known) > 1}
        self._alone |= known_to.keys() - joined.keys()
        changes = {(self._known_to.get(reporter, known), known) for reporter, known in joined.items()}
        forgotten = _union(before - known for before, known in changes)
        self._new -= forgotten
        self._settled -= forgotten
        known_to_any = _union(set(joined.values()))
        # A soft reset keeps both the ID and the epoch, so a nonzero epoch shows that the ID is not new.
        self._new |= {
            node.node_id
            for node in nodes
            if not node.peers and not node.current_epoch and node.node_id not in known_to_any
        }
        recently_unknown = self._recently_unknown(known_to, forgotten)
        owners = (node for node in nodes if node.slots and node.node_id not in self._settled)
        self._settled |= {node.node_id for node in owners if _all_agree(node, nodes)} - recently_unknown
        self._known_to |= known_to
        fresh = self._new | self._settled
        return {
            member: replace(
                outcome, fresh=outcome.node_id in fresh, recently_unknown=outcome.node_id in recently_unknown
            )
            if isinstance(outcome, NodeView)
            else outcome
            for member, outcome in outcomes.items()
        }

    def _recently_unknown(self, known_to: Mapping[str, frozenset[str]], forgotten: Set[str]) -> Set[str]:
        """Return the IDs that some node does not know, or did not know within the last ping cycle."""
        # A node that had no peers is still joining, so it has not forgotten the nodes that it lacks. Nor can any node
        # have forgotten a new ID.
        old = known_to.keys() - self._new
        tables = {known for reporter, known in known_to.items() if reporter not in self._alone}
        unknown = _union(old - known for known in tables)
        now = time.monotonic()
        self._unknown_at |= dict.fromkeys(forgotten | unknown, now)
        return {node_id for node_id, at in self._unknown_at.items() if now - at < self._pings_take_s}


def _known_ids(nodes: Iterable[NodeView]) -> dict[str, frozenset[str]]:
    """Return the IDs that each node knows, including its own, by its ID. Equal sets are one object, to save memory."""
    distinct: dict[frozenset[str], frozenset[str]] = {}
    known_to: dict[str, frozenset[str]] = {}
    for node in nodes:
        known = frozenset([node.node_id, *[peer_id for peer_id, peer in node.peers.items() if not peer.handshake]])
        known_to[node.node_id] = distinct.setdefault(known, known)
    return known_to


def _all_agree(owner: NodeView, nodes: Sequence[NodeView]) -> bool:
    """Return whether all other nodes know `owner` as the owner of its slots."""
    entries = (other.peers.get(owner.node_id) for other in nodes if other is not owner)
    return all(peer is not None and owner.slots.issubset(peer.slots) for peer in entries)


def _union(ids: Iterable[Set[str]]) -> frozenset[str]:
    return frozenset(chain.from_iterable(ids))


PING_PERIOD_S = 10.0
"""The default of `repl-ping-replica-period`: how often a primary pings its replicas."""


@dataclass(frozen=True)
class Shard:
    """The state of one shard.

    Attributes:
        nodes: The members that responded.
        primary: The node that owns the shard's slots or is to get them, or None if that is undecided.
        waits_for: The event that will decide the primary, for display.
        problem: Why the primary cannot be decided without the user.
        candidates: The failover candidates: replicas with a copy of a lost primary's data.
        takeover: A candidate is to take over without an election, as the user's `takeover` setting allows.
        abandoned_ids: The IDs of lost owners that have no candidate and whose slots may be reassigned.
    """

    index: int
    nodes: tuple[NodeView, ...]
    primary: NodeView | None = None
    waits_for: str = ""
    problem: Blocked | None = None
    candidates: tuple[NodeView, ...] = ()
    takeover: bool = False
    abandoned_ids: frozenset[str] = frozenset()


def has_copy(node: NodeView) -> bool:
    """Return whether a replica may have its primary's data: it holds keys, or its link has been up since it started."""
    return node.keys > 0 or (node.link is not None and node.link.was_up)


def starts_election(state: ClusterState, node: NodeView) -> bool:
    """Return whether a replica starts an election by itself when its primary fails.

    It does not if its link has never been up since it started, or has been down for somewhat more than ten node
    timeouts (`cluster-replica-validity-factor`).
    """
    if node.link is None:
        return True
    timeout_s = (state.spec.node_timeout_ms or NODE_TIMEOUT_MS) / 1000
    return node.link.was_up and node.link.down_s <= 11 * timeout_s + PING_PERIOD_S


def owns_nothing(state: ClusterState, shard: Shard) -> bool:
    """Return whether the shard has no slots and no migration, and every slot's owner is known.

    That applies to a shard whose layout is empty and to a drained leaving shard.
    """
    busy = any(n.member in state.owned or n.migrating or n.importing or n.is_migrating_slots for n in shard.nodes)
    return not busy and not state.held[shard.index] and not state.free


def decide_shards(state: ClusterState) -> tuple[Shard, ...]:
    """Return the state of every desired shard in order, followed by the leaving shards that are still draining."""
    return tuple(_decide(state, shard) for shard in (*range(state.spec.shards), *state.draining))


def _decide(state: ClusterState, index: int) -> Shard:
    nodes = tuple(state.nodes[m] for m in state.spec.shard_members(index) if m in state.nodes)
    owners = [node for node in nodes if node.member in state.owned]
    lost = [state.stale_by_id[node_id] for node_id, shard in state.shard_of_stale.items() if shard == index]
    obstacles = {stale.node_id: _reassignment_obstacle(state, index, nodes, stale) for stale in lost}
    given_up = frozenset(node_id for node_id, undecided in obstacles.items() if undecided is None)
    undecided = next((undecided for undecided in obstacles.values() if undecided is not None), None)
    if owners:
        primary = max(owners, key=lambda n: (n.keys, len(state.owned[n.member]), -n.member.ordinal))
        return replace(undecided or Shard(index, nodes), primary=primary, abandoned_ids=given_up)
    if undecided is not None:
        return undecided
    importers = tuple(node for node in nodes if state.has_first_keys(node))
    if importers:
        return _with_candidates(state, index, nodes, state.stale_by_id[importers[0].primary_id], importers)
    replica_counts = Counter(node.primary_id for node in state.nodes.values())
    primaries = [node for node in nodes if node.role is Role.PRIMARY]
    primary = max(primaries, key=lambda n: (n.keys, replica_counts[n.node_id], -n.member.ordinal), default=None)
    return Shard(index, nodes, primary, abandoned_ids=given_up)


def _reassignment_obstacle(
    state: ClusterState, index: int, nodes: tuple[NodeView, ...], stale: StaleNode
) -> Shard | None:
    """Return the shard state that prevents reassigning a lost owner's slots, or None if they may be reassigned."""
    if stale.kind is StaleKind.UNDECLARED:
        if stale.seen_alive:
            return Shard(index, nodes, problem=_slots_on_undeclared(state, stale))
        hint = f"to restore it, set {_setting_to_restore(state, stale)}"
        return Shard(index, nodes, waits_for=f"{stale} is marked as failed; {hint}")
    if stale.kind is StaleKind.AWAY and stale.seen_alive:
        return Shard(index, nodes, waits_for=f"{stale} responds; the other nodes can reach it")
    candidates = tuple(n for n in state.nodes.values() if n.primary_id == stale.node_id and has_copy(n))
    if candidates:
        return _with_candidates(state, index, nodes, stale, candidates)
    waits_for = _possible_recovery(state, stale)
    if waits_for:
        return Shard(index, nodes, waits_for=waits_for)
    return None if state.loss_accepted else Shard(index, nodes, problem=_data_gone(state, stale))


def _with_candidates(
    state: ClusterState, index: int, nodes: tuple[NodeView, ...], stale: StaleNode, heirs: tuple[NodeView, ...]
) -> Shard:
    """Return the state of a shard whose primary is lost and that has failover candidates."""
    names = " or ".join(str(n.member) for n in heirs)
    after_s = state.spec.takeover_after_s
    if state.takeover_due:
        # A member that has not been missing for the full `takeover` time may have newer data.
        recently_missing = [
            m
            for m in state.spec.shard_members(index)
            if m in state.view.missing and not state.missing_for(m, after_s or 0)
        ]
        waits_for = (
            f"{recently_missing[0]} returns; it may have newer data"
            if recently_missing
            else f"{names} takes over from {stale}"
        )
        return Shard(index, nodes, waits_for=waits_for, candidates=heirs, takeover=not recently_missing)
    if not state.majority_possible:
        return Shard(index, nodes, problem=_no_majority(state, stale), candidates=heirs)
    if state.majority_reachable:
        away = any(member in state.view.missing for member in state.spec.shard_members(index))
        if not away or any(starts_election(state, candidate) for candidate in heirs):
            return Shard(index, nodes, waits_for=f"{names} takes over from {stale}", candidates=heirs)
        # A missing member may have newer data, so a forced failover requires the user's `takeover` setting.
        too_old = f"{names} has been disconnected too long to start an election"
        waits_for = f"{stale} returns; {too_old}; {_takeover_hint(after_s)}"
        return Shard(index, nodes, waits_for=waits_for, candidates=heirs)
    elected = f"a majority of the primaries returns and elects {names} to replace {stale}"
    waits_for = f"{elected}; {_takeover_hint(after_s, ' without a majority')}"
    return Shard(index, nodes, waits_for=waits_for, candidates=heirs)


def _takeover_hint(after_s: float | None, qualifier: str = "") -> str:
    """Describe how the `takeover` setting applies to a replica that cannot be elected."""
    if after_s is None:
        return f"to let it take over{qualifier}, set `takeover: {{afterSeconds: …}}`"
    return f"after {after_s:g} s it takes over{qualifier}, as `takeover` allows"


def _possible_recovery(state: ClusterState, stale: StaleNode) -> str:
    """Describe what may still bring back a lost owner or a copy of its data, or return "" if nothing can."""
    if stale.kind is StaleKind.AWAY:
        return f"{stale} returns; no replica with its data is reachable"
    away = [g for g in state.stale_nodes if g.kind is StaleKind.AWAY and _replicates(g, stale)]
    if awaited := [replica for replica in away if not _is_given_up(state, replica)]:
        hint = "" if state.spec.accept_data_loss else f"; to continue without it, set {state.spec.consent_line}"
        return f"{awaited[0]} returns; it may have the only copy of the data of {stale}{hint}"
    # The member with its name has a new ID, but the old node may be alive until its peers detect a failure.
    return f"{stale} is marked as failed" if stale.seen_alive else ""


def _is_given_up(state: ClusterState, replica: StaleNode) -> bool:
    """Return whether `allowDataLoss` covers a replica. It must stay away, and be neither loading nor seen by a node."""
    stays_away = replica.member is not None and state.missing_for(replica.member, MISSING_MEMBER_TIMEOUT_S)
    return state.spec.accept_data_loss and stays_away and not replica.seen_alive


def _replicates(replica: StaleNode, primary: StaleNode) -> bool:
    return any(peer.primary_id == primary.node_id for peer in replica.entries.values())


def _slots_on_undeclared(state: ClusterState, stale: StaleNode) -> Blocked:
    return Blocked(
        f"slots {state.lost[stale.node_id]} are on {stale}, which is not in the spec",
        "Run `pulumi up` to migrate them to the desired shards.",
    )


def _setting_to_restore(state: ClusterState, stale: StaleNode) -> str:
    """Return the setting that would bring back a lost owner with its PVC, or "" if it is already in the spec."""
    member = stale.member
    if member is None or member in state.spec.all_members:
        return ""
    return f"`shards: {member.shard + 1}`" if member.shard >= state.spec.shards else f"`replicas: {member.ordinal}`"


def _no_majority(state: ClusterState, stale: StaleNode) -> Blocked:
    gone = sum(1 for node_id in state.lost if state.stale_by_id[node_id].kind is StaleKind.GONE)
    return Blocked(
        f"{gone} of {len(state.voter_ids)} primaries are permanently gone, so no majority can elect a replacement "
        f"for {stale}",
        "Restore the Pods with their volumes, or set `takeover: {afterSeconds: …}` for the instance to promote the "
        "best replicas without an election. Unreplicated writes are then lost.",
    )


def recovery_hint(state: ClusterState) -> str:
    """Return the remedy for lost data. Only PVCs allow recovery."""
    recovery = "Restore a Pod of the shard with its volume. " if state.spec.persistent else ""
    return recovery + _consent_hint(state)


def _consent_hint(state: ClusterState) -> str:
    return f"To give up the data and assign the slots to empty nodes, set {state.spec.consent_line}."


def _data_gone(state: ClusterState, stale: StaleNode) -> Blocked:
    shard = state.shard_of_stale[stale.node_id]
    undeclared = _setting_to_restore(state, stale)
    where = "" if undeclared else f"shard {shard}: "
    restoration = f"Set {undeclared} again to restore it from its volume. {_consent_hint(state)}"
    return Blocked(
        f"{where}{stale} and every copy of its data are gone; slots {state.lost[stale.node_id]} have no owner",
        restoration if undeclared else recovery_hint(state),
    )
