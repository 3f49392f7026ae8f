"""Determination of each shard's primary, and of the nodes whose ID is new."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, replace

from valkeyctl.dataplane.cluster.state import ClusterState, Kind, StaleNode
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Blocked
from valkeyctl.dataplane.view import NodeView, Outcome, Role

# ----------------------------------------------------------------------------------------------------------------------
# Whose id nobody can have forgotten: those that a run has seen before any other node knew them, or with their slots.
#
# A server that forgets a node bans it for a minute, has the others forget it too by its pings, and tells nobody whom it
# bans. Who is banned comes back nevertheless: since 8.1 a node without a link from another one introduces itself to it
# again, once in a node timeout, and a ban doesn't turn introductions away. For a moment everybody then knows it, just
# as if nothing were wrong, until the next pings have it forgotten again. One look can't tell the two apart. That an id
# was seen while nobody knew it can: whom nobody knew, nobody has forgotten. Where somebody was seen to lack a node,
# time tells: whom all know for as long as pings take to reach everybody isn't banned any more.

NODE_TIMEOUT_MS = 15000
"""The servers' own default."""
MARGIN_S = 1.0


def pings_take_s(spec: Spec) -> float:
    """Within how many seconds every node hears from every other: they ping whom they haven't for half a timeout."""
    return (spec.node_timeout_ms or NODE_TIMEOUT_MS) / 2000 + MARGIN_S


class NewNodeTracker:
    """Watches the ids of one run, over all its looks. Not for several threads.

    `pings_take_s`: see the function of that name.
    """

    def __init__(self, pings_take_s: float) -> None:
        self._pings_take_s = pings_take_s
        self._alone: set[str] = set()
        self._new: set[str] = set()
        self._settled: set[str] = set()
        self._known_to: dict[str, frozenset[str]] = {}
        self._lacked_at: dict[str, float] = {}

    def mark(self, outcomes: Mapping[Member, Outcome]) -> Mapping[Member, Outcome]:
        """The outcomes of one look, with `NodeView.fresh` and `NodeView.lacked` as all looks so far have them.

        An id isn't fresh any more when a node that knew it knows it no longer. A node that knows nobody now was reset
        itself, and has forgotten none of the others.
        """
        nodes = [outcome for outcome in outcomes.values() if isinstance(outcome, NodeView)]
        known_to = {
            node.node_id: frozenset(peer_id for peer_id, peer in node.peers.items() if not peer.handshake)
            for node in nodes
        }
        before = self._known_to
        forgotten = _union(before.get(teller, frozenset()) - known for teller, known in known_to.items() if known)
        self._new -= forgotten
        self._settled -= forgotten
        known_to_any = _union(known_to.values())
        # A reset that keeps the id keeps the epoch too, but for a node that never heard of one.
        self._new |= {
            node.node_id
            for node in nodes
            if not node.peers and not node.current_epoch and node.node_id not in known_to_any
        }
        lacked = self._lacked(known_to, forgotten)
        self._settled |= {node.node_id for node in nodes if node.slots and _all_agree(node, nodes)} - lacked
        self._known_to |= known_to
        fresh = self._new | self._settled
        return {
            member: replace(outcome, fresh=outcome.node_id in fresh, lacked=outcome.node_id in lacked)
            if isinstance(outcome, NodeView)
            else outcome
            for member, outcome in outcomes.items()
        }

    def _lacked(self, known_to: Mapping[str, frozenset[str]], forgotten: Set[str]) -> Set[str]:
        """Those that somebody didn't know a moment ago, or doesn't know now."""
        # Who knew nobody is being introduced: whom it doesn't know yet it hasn't forgotten, nor anybody who is new.
        self._alone |= {teller for teller, known in known_to.items() if not known}
        old = known_to.keys() - self._new
        unknown = _union(old - {teller} - known for teller, known in known_to.items() if teller not in self._alone)
        now = time.monotonic()
        self._lacked_at |= dict.fromkeys(forgotten | unknown, now)
        return {node_id for node_id, at in self._lacked_at.items() if now - at < self._pings_take_s}


def _all_agree(owner: NodeView, nodes: Sequence[NodeView]) -> bool:
    """Whether all others know a node as the owner of its slots."""
    told = (other.peers.get(owner.node_id) for other in nodes if other is not owner)
    return all(peer is not None and owner.slots.issubset(peer.slots) for peer in told)


def _union(ids: Iterable[Set[str]]) -> frozenset[str]:
    return frozenset[str]().union(*ids)


# ----------------------------------------------------------------------------------------------------------------------
# Who a shard's primary is, or is to be: found by asking, never by ordinal, which only breaks ties.

CONSENT = "`allowDataLoss: true` for the instance: then empty servers take over."
PING_PERIOD_S = 10.0
"""How often a primary pings its replicas (`repl-ping-replica-period`)."""


@dataclass(frozen=True)
class Shard:
    """One shard as it stands.

    `nodes` are its members that answered. `primary` is the one that owns slots, or the one that is to get them; None
    while that can't be said: then `waits_for` tells what decides it, or `problem` why nothing will. `heirs` are
    replicas with a copy of a primary that is gone, and `without_vote` says that one of them is to take over without an
    election, as a person declared for this case. `given_up` are the ids of lost owners that nobody can take over
    from and whose slots may go to others.
    """

    index: int
    nodes: tuple[NodeView, ...]
    primary: NodeView | None = None
    waits_for: str = ""
    problem: Blocked | None = None
    heirs: tuple[NodeView, ...] = ()
    without_vote: bool = False
    given_up: frozenset[str] = frozenset()


def has_copy(node: NodeView) -> bool:
    """Whether a replica has, or may have, data of its primary: it has been in sync since it started, or holds keys."""
    return node.keys > 0 or (node.link is not None and node.link.was_up)


def asks_for_votes(k: ClusterState, node: NodeView) -> bool:
    """Whether a replica wants to be elected by itself when its primary is lost.

    It doesn't where its data is too old to its server: it was without its primary for ten node timeouts and a little
    more (`cluster-replica-validity-factor`), or hasn't been linked since it started.
    """
    if node.link is None:
        return True
    timeout_s = (k.spec.node_timeout_ms or NODE_TIMEOUT_MS) / 1000
    return node.link.was_up and node.link.down_s <= 11 * timeout_s + PING_PERIOD_S


def owns_nothing(k: ClusterState, shard: Shard) -> bool:
    """Whether a shard has no slots, nor is giving or taking any, and each slot's owner is known: nobody misses it.

    So is one that is declared without slots, and one that has given all it had before it leaves.
    """
    busy = any(n.member in k.owned or n.migrating or n.importing or n.is_moving_slots for n in shard.nodes)
    return not busy and not k.held[shard.index] and not k.free


def decide_shards(k: ClusterState) -> tuple[Shard, ...]:
    """Every declared shard as it stands, in order, and after them those that are leaving and not empty yet."""
    return tuple(_decide(k, shard) for shard in (*range(k.spec.shards), *k.draining))


def _decide(k: ClusterState, index: int) -> Shard:
    nodes = tuple(k.nodes[m] for m in k.spec.shard_members(index) if m in k.nodes)
    owners = [node for node in nodes if node.member in k.owned]
    lost = [k.ghost_of_id[node_id] for node_id, shard in k.shard_of_ghost.items() if shard == index]
    ways = {ghost.node_id: _stands_in_the_way(k, index, nodes, ghost) for ghost in lost}
    given_up = frozenset(node_id for node_id, undecided in ways.items() if undecided is None)
    undecided = next((undecided for undecided in ways.values() if undecided is not None), None)
    if owners:
        primary = max(owners, key=lambda n: (n.keys, len(k.owned[n.member]), -n.member.ordinal))
        return replace(undecided or Shard(index, nodes), primary=primary, given_up=given_up)
    if undecided is not None:
        return undecided
    heirs = tuple(node for node in nodes if k.has_first_keys(node))
    if heirs:
        return _with_heirs(k, index, nodes, k.ghost_of_id[heirs[0].primary_id], heirs)
    followers = _followers(k)
    candidates = [node for node in nodes if node.role is Role.PRIMARY]
    primary = max(candidates, key=lambda n: (n.keys, followers.get(n.node_id, 0), -n.member.ordinal), default=None)
    return Shard(index, nodes, primary, given_up=given_up)


def _stands_in_the_way(k: ClusterState, index: int, nodes: tuple[NodeView, ...], ghost: StaleNode) -> Shard | None:
    """Why the slots of a lost owner can't be given to another node now; None when they can."""
    if ghost.kind is Kind.UNDECLARED:
        if ghost.seen_alive:
            return Shard(index, nodes, problem=_on_undeclared(k, ghost))
        to_have_it_back = f"to have it back, declare {_undeclared(k, ghost)}"
        return Shard(index, nodes, waits_for=f"the others notice that {ghost} is gone; {to_have_it_back}")
    if ghost.kind is Kind.AWAY and ghost.seen_alive:
        return Shard(index, nodes, waits_for=f"{ghost} answers; the others reach it")
    heirs = tuple(n for n in k.nodes.values() if n.primary_id == ghost.node_id and has_copy(n))
    if heirs:
        return _with_heirs(k, index, nodes, ghost, heirs)
    waits_for = _may_still_come(k, ghost)
    if waits_for:
        return Shard(index, nodes, waits_for=waits_for)
    return None if k.loss_accepted else Shard(index, nodes, problem=_data_gone(k, ghost))


def _with_heirs(
    k: ClusterState, index: int, nodes: tuple[NodeView, ...], ghost: StaleNode, heirs: tuple[NodeView, ...]
) -> Shard:
    """A shard whose owner is lost, and of whose data others have a copy."""
    names = " or ".join(str(n.member) for n in heirs)
    after_s = k.spec.takeover_after_s
    if k.takeover_due:
        # A better copy may be on a member that hasn't been silent for as long.
        young = [m for m in k.spec.shard_members(index) if m in k.view.missing and not k.silent_for(m, after_s or 0)]
        waits_for = f"{young[0]} comes back; it may have a better copy" if young else f"{names} takes over from {ghost}"
        return Shard(index, nodes, waits_for=waits_for, heirs=heirs, without_vote=not young)
    if not k.majority_possible:
        return Shard(index, nodes, problem=_no_majority(k, ghost), heirs=heirs)
    if k.majority_heard:
        away = any(member in k.view.missing for member in k.spec.shard_members(index))
        if not away or any(asks_for_votes(k, heir) for heir in heirs):
            return Shard(index, nodes, waits_for=f"{names} takes over from {ghost}", heirs=heirs)
        # A better copy may be away, so that nobody has it elected without a person's word.
        too_old = f"{names} was without it for too long to ask for votes"
        waits_for = f"{ghost} comes back; {too_old}; {_way_out(after_s)}"
        return Shard(index, nodes, waits_for=waits_for, heirs=heirs)
    elected = f"a majority of the primaries comes back and elects {names} in the place of {ghost}"
    waits_for = f"{elected}; {_way_out(after_s, ' without one')}"
    return Shard(index, nodes, waits_for=waits_for, heirs=heirs)


def _way_out(after_s: float | None, without: str = "") -> str:
    """What a person's word does for a replica that nobody elects."""
    if after_s is None:
        return f"to have it take over{without}, declare `takeover: {{afterSeconds: …}}`"
    return f"after {after_s:g} s it takes over{without}, as declared"


def _may_still_come(k: ClusterState, ghost: StaleNode) -> str:
    """What may still bring back a lost owner, or a copy of it; "" when nothing can."""
    if ghost.kind is Kind.AWAY:
        return f"{ghost} comes back; no copy of its data answers"
    away = [g for g in k.ghosts if g.kind is Kind.AWAY and _follows(g, ghost)]
    if away:
        return f"{away[0]} comes back; it may have the only copy of the data of {ghost}"
    # It is remembered under the name of a member that has another id now. Until the others miss it too, it may live.
    return f"the others notice that {ghost} is gone" if ghost.seen_alive else ""


def _follows(replica: StaleNode, primary: StaleNode) -> bool:
    return any(peer.primary_id == primary.node_id for peer in replica.told_by.values())


def _followers(k: ClusterState) -> Mapping[str, int]:
    counts: dict[str, int] = {}
    for node in k.nodes.values():
        if node.primary_id:
            counts[node.primary_id] = counts.get(node.primary_id, 0) + 1
    return counts


def _on_undeclared(k: ClusterState, ghost: StaleNode) -> Blocked:
    return Blocked(
        f"slots {k.lost[ghost.node_id]} are on {ghost}, which isn't declared",
        "The next `pulumi up` moves them to the declared shards.",
    )


def _undeclared(k: ClusterState, ghost: StaleNode) -> str:
    """What would have to be declared for a lost owner to come back with its volume; "" where it is declared."""
    member = ghost.member
    if member is None or member in k.spec.everybody:
        return ""
    return f"`shards: {member.shard + 1}`" if member.shard >= k.spec.shards else f"`replicas: {member.ordinal}`"


def _no_majority(k: ClusterState, ghost: StaleNode) -> Blocked:
    gone = sum(1 for node_id in k.lost if k.ghost_of_id[node_id].kind is Kind.GONE)
    return Blocked(
        f"{gone} of {len(k.elector_ids)} primaries are gone for good, so that no majority can elect a new one "
        f"for {ghost}",
        "Bring the Pods back with their volumes, or declare `takeover: {afterSeconds: …}` for the instance: then the "
        "best copies take over, and what only the lost primaries had is lost.",
    )


def way_back(k: ClusterState) -> str:
    """What a person can do beside consenting where the data of slots is gone: without volumes nothing."""
    return "Bring a Pod of the shard back with its volume, or set" if k.spec.persistent else "Set"


def _data_gone(k: ClusterState, ghost: StaleNode) -> Blocked:
    shard, undeclared = k.shard_of_ghost[ghost.node_id], _undeclared(k, ghost)
    where = "" if undeclared else f"shard {shard}: "
    again = f"Declare {undeclared} again, to have it back with its volume, or set" if undeclared else way_back(k)
    return Blocked(
        f"{where}{ghost} is gone and so is every copy of its data; slots {k.lost[ghost.node_id]} have no owner",
        f"{again} {CONSENT}",
        k.spec.shard_members(shard),
    )
