"""`ClusterState`: slot owners, voters and stale nodes, derived from one observation. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum
from functools import cached_property

from valkeyctl.dataplane.model import Member, Spec, member_of_host
from valkeyctl.dataplane.slots import EMPTY, Layout, SlotSet, planned_layout, slots_moved, union
from valkeyctl.dataplane.view import Absent, JobState, NodeView, Outcome, Peer, Role, Unreachable, View, Why

# ----------------------------------------------------------------------------------------------------------------------
# Nodes that members tell of and that aren't members who answered: where each of them belongs.
#
# What is done about such a node depends on this alone, so it is decided in one place: a node that may come back is
# waited for, one that is gone for good is forgotten, and one that belongs to somebody else stops everything.


class Kind(Enum):
    """What such a node is to the instance."""

    AWAY = "a declared member that didn't answer, and may come back as it was"
    GONE = "it can't come back: its place is taken by another node, or nobody has an address for it"
    UNDECLARED = "a member of this instance that isn't declared (any more), and alive"
    FOREIGN = "somebody else's"
    UNNAMED = "nobody has heard its name yet, nor misses it, and it owns nothing"
    SILENT = "it owns slots, nobody has heard its name, and nobody has an answer from it now"


@dataclass(frozen=True)
class StaleNode:
    """One such node. `told_by` is how each member that knows it sees it; `member` the place that its name points to."""

    node_id: str
    kind: Kind
    member: Member | None
    told_by: Mapping[Member, Peer]

    @property
    def host(self) -> str:
        """The name that it announces, as far as anybody knows one."""
        return next((peer.host for peer in self.told_by.values() if peer.host), "")

    @property
    def address(self) -> str:
        """Its last known address, for messages only."""
        return next((f"{peer.address}:{peer.port}" for peer in self.told_by.values() if peer.address), "")

    @property
    def seen_alive(self) -> bool:
        """Whether some member has an answer from it."""
        return any(_alive(peer) for peer in self.told_by.values())

    @property
    def config_epoch(self) -> int:
        """The newest epoch that anybody knows of it."""
        return max(peer.config_epoch for peer in self.told_by.values())

    @property
    def claims(self) -> SlotSet:
        """The slots that anybody believes to be its."""
        bits = 0
        for peer in self.told_by.values():
            bits |= peer.slots.bits
        return SlotSet(bits) if bits else EMPTY

    def __str__(self) -> str:
        """For people: its name, or its address, and the start of its id."""
        return f"{self.host or self.address or 'a node without an address'} (node {self.node_id[:8]})"


def find_ghosts(spec: Spec, view: View) -> tuple[StaleNode, ...]:
    """All such nodes, by id. Temporary entries of an introduction under way are none."""
    told: dict[str, dict[Member, Peer]] = defaultdict(dict)
    for member, node in view.nodes.items():
        for node_id, peer in node.peers.items():
            if node_id not in view.member_of_id and not peer.handshake:
                told[node_id][member] = peer
    return tuple(_ghost(spec, view, node_id, told[node_id]) for node_id in sorted(told))


def _ghost(spec: Spec, view: View, node_id: str, told_by: Mapping[Member, Peer]) -> StaleNode:
    host = next((peer.host for peer in told_by.values() if peer.host), "")
    member = member_of_host(spec.instance, host) if host.partition(".")[2] in view.domains else None
    if member is None:
        member = _at_address(view, list(told_by.values()))
    if member is not None and member in view.outcomes:
        kind = _kind_of_declared(view.outcomes[member], node_id)
    elif member is not None:
        kind = Kind.GONE if _dead(list(told_by.values())) else Kind.UNDECLARED
    else:
        kind = _kind_of_nameless(view, list(told_by.values())) if not host else _kind_of_other(list(told_by.values()))
    return StaleNode(node_id, kind, member, told_by)


def _kind_of_declared(outcome: Outcome, node_id: str) -> Kind:
    """Of a node with a declared member's name: gone when that member has, or tells, another id now."""
    if isinstance(outcome, NodeView):
        return Kind.GONE
    replaced = isinstance(outcome, Unreachable) and outcome.node_id not in ("", node_id)
    return Kind.GONE if replaced else Kind.AWAY


def _kind_of_nameless(view: View, told: Collection[Peer]) -> Kind:
    """Of a node whose name nobody has heard.

    A member is nameless to another for some seconds after they have met, and its slots may be heard of a moment before
    its name. So one that owns slots, and answers, has no name of ours; of one that doesn't, nothing can be said until
    it answers or is called failed. One that is gone may be any member that is missing; if none is missing, or another
    node answers where it was, then it is the former self of one.
    """
    if any(peer.slots for peer in told) and not _dead(told):
        return Kind.FOREIGN if any(_alive(peer) for peer in told) else Kind.SILENT
    if not all(peer.failed or peer.suspect or not peer.address for peer in told):
        return Kind.UNNAMED
    return Kind.AWAY if view.missing and any(peer.address for peer in told) else Kind.GONE


def _kind_of_other(told: Collection[Peer]) -> Kind:
    """Of a node with a name that isn't ours: a dead one that owns nothing is an old entry, not a neighbour."""
    return Kind.GONE if _dead(told) and not any(peer.slots for peer in told) else Kind.FOREIGN


def _dead(told: Collection[Peer]) -> bool:
    return all(peer.failed or not peer.address for peer in told)


def _at_address(view: View, told: Iterable[Peer]) -> Member | None:
    """The member that has this node's address now: for a node whose name nobody has heard yet, or knows any more.

    Servers forget a node's name when they are introduced to it once more. One that has left the cluster since has
    another id, so that nobody hears it again.
    """
    known = {(peer.address, peer.port) for peer in told if peer.address and not peer.host}
    for member, outcome in view.outcomes.items():
        if not isinstance(outcome, Absent) and (outcome.endpoint.address, outcome.endpoint.port) in known:
            return member
    return None


def _alive(peer: Peer) -> bool:
    return peer.linked and not peer.failed and not peer.suspect


# ----------------------------------------------------------------------------------------------------------------------
# What follows from one view, for all rules alike: who owns which slots, who is gone, who may vote, what to aim at.

PATIENCE_S = 10.0
"""How long a member that nobody knows is waited for before the others go on without it."""


@dataclass(frozen=True)
class ClusterState:
    """A view with what follows from it. Everything is computed once, when first asked for."""

    spec: Spec
    view: View

    @cached_property
    def nodes(self) -> Mapping[Member, NodeView]:
        """The members that answered and take part.

        A shard that is leaving takes part as long as it owns slots, or a move of slots that it has begun isn't over.
        """
        leaving = set(self.spec.leaving)
        return {m: n for m, n in self.view.nodes.items() if m not in leaving or m.shard in self.draining}

    @cached_property
    def draining(self) -> tuple[int, ...]:
        """The shards that are leaving and still have something to give."""
        owning = {member.shard for member in self.owned} | set(self.shard_of_ghost.values())
        moving = {
            member.shard
            for member, node in self.view.nodes.items()
            if (node.role is Role.PRIMARY and (node.is_moving_slots or node.migrating or node.importing))
            or self.has_first_keys(node)
        }
        return tuple(shard for shard in self.spec.leaving_shards if shard in owning or shard in moving)

    def has_first_keys(self, node: NodeView) -> bool:
        """Whether a replica may alone have keys of the first slots of its shard: its primary is lost, and was being
        sent them. Servers elect it as they do where a primary owned slots.
        """
        return bool(node.role is Role.REPLICA and node.importing and node.keys) and node.primary_id in self.ghost_of_id

    @cached_property
    def released(self) -> Mapping[Member, NodeView]:
        """The leaving members that answered and have nothing to give any more."""
        return {m: n for m, n in self.view.nodes.items() if m not in self.nodes}

    @cached_property
    def ghosts(self) -> tuple[StaleNode, ...]:
        """Nodes that members tell of and that aren't members who answered."""
        return find_ghosts(self.spec, self.view)

    @cached_property
    def ghost_of_id(self) -> Mapping[str, StaleNode]:
        """The ghosts by id."""
        return {ghost.node_id: ghost for ghost in self.ghosts}

    @cached_property
    def strangers(self) -> tuple[StaleNode, ...]:
        """Those that are somebody else's, and hear what members tell one another."""
        return tuple(ghost for ghost in self.ghosts if ghost.kind is Kind.FOREIGN)

    def may_be_back(self, ghost: StaleNode) -> bool:
        """Whether a node that didn't answer may still have what it had.

        Agents don't know which members are leaving: one that isn't declared and fails may have a volume, and `up`
        alone can tell.
        """
        unknown = not self.spec.may_move and ghost.member is not None and ghost.member not in self.spec.everybody
        return unknown or ghost.kind in (Kind.AWAY, Kind.UNDECLARED)

    @cached_property
    def owned(self) -> Mapping[Member, SlotSet]:
        """The slots of each answering primary, as it says itself; where two claim a slot, the newer epoch has it.

        That is how the servers themselves decide, once they hear of each other.
        """
        claimants = [n for n in self.view.nodes.values() if n.role is Role.PRIMARY and n.slots]
        claimants.sort(key=lambda n: (n.config_epoch, n.node_id), reverse=True)
        taken, owned = 0, dict[Member, SlotSet]()
        for node in claimants:
            mine = SlotSet(node.slots.bits & ~taken)
            taken |= mine.bits
            if mine:
                owned[node.member] = mine
        return owned

    @cached_property
    def disputes(self) -> tuple[tuple[NodeView, NodeView, SlotSet], ...]:
        """Pairs of primaries, neither of which knows the other, that both claim some slots: those slots, by pair.

        Among nodes that know each other there is no dispute: the newer epoch wins, and they settle it by themselves.
        """
        claimants = [n for n in self.view.nodes.values() if n.role is Role.PRIMARY and n.slots]
        return tuple(
            (one, other, one.slots & other.slots)
            for i, one in enumerate(claimants)
            for other in claimants[i + 1 :]
            if one.slots.bits & other.slots.bits and one.node_id not in other.peers and other.node_id not in one.peers
        )

    @cached_property
    def lost(self) -> Mapping[str, SlotSet]:
        """Slots that no answering primary owns and that are remembered to be a ghost's, by its id."""
        taken, lost = union(self.owned.values()).bits, dict[str, SlotSet]()
        for ghost in sorted(self.ghosts, key=lambda g: (g.config_epoch, g.node_id), reverse=True):
            mine = SlotSet(ghost.claims.bits & ~taken)
            taken |= mine.bits
            if mine:
                lost[ghost.node_id] = mine
        return lost

    @cached_property
    def free(self) -> SlotSet:
        """Slots that nobody owns, nor is remembered to have owned, nor is about to."""
        known = union(self.owned.values()) | union(self.lost.values()) | union(self.landing.values())
        return SlotSet.all() - known

    @cached_property
    def landing(self) -> Mapping[Member, SlotSet]:
        """Slots that nobody claims because they changed hands while everybody was asked, by who takes them.

        The taker was asked a moment before, and the giver a moment after: the one doesn't claim them yet, and the other
        not any more. Taken for free, they would be dropped and given away while the taker serves them.
        """
        claimed = union(node.slots for node in self.view.nodes.values() if node.role is Role.PRIMARY)
        landing: dict[Member, SlotSet] = {}
        for node in self.view.nodes.values():
            newer = EMPTY
            for job in node.jobs:
                # Servers remember long; what a slot's last move was is what counts. They tell the newest first.
                last, newer = job.slots - newer, newer | job.slots
                if job.state is JobState.FAILED:
                    continue
                giver_id, taker_id = (node.node_id, job.other_id) if job.gives else (job.other_id, node.node_id)
                taker = self.view.member_of_id.get(taker_id)
                believed = self.view.nodes[taker].peers.get(giver_id) if taker is not None else None
                if taker is not None and believed is not None and (slots := (last & believed.slots) - claimed):
                    landing[taker] = landing.get(taker, EMPTY) | slots
        return landing

    @cached_property
    def shard_of_ghost(self) -> Mapping[str, int]:
        """The shard that each ghost with lost slots belongs to: by its name, its followers, or its slots."""
        return {node_id: self._shard_of(self.ghost_of_id[node_id], slots) for node_id, slots in self.lost.items()}

    @cached_property
    def held(self) -> Layout:
        """The slots of each shard: those its members own, those a lost member owned, those others believe it owns.

        What servers are moving by themselves counts where it goes, so that nothing is planned against it.
        """
        held = [EMPTY] * self.spec.span
        for member, slots in self.owned.items():
            held[member.shard] |= slots
        for node_id, slots in self.lost.items():
            held[self.shard_of_ghost[node_id]] |= slots
        for shard, slots in enumerate(self._believed):
            held[shard] |= slots
        for member, slots in self.landing.items():
            held[member.shard] |= slots
        for member, node in self.view.nodes.items():
            for job in node.running_jobs:
                to = self.view.member_of_id.get(job.other_id)
                on_their_way = job.slots & self.owned.get(member, EMPTY)
                if to is not None and to.shard < self.spec.shards:
                    held[member.shard] -= on_their_way
                    held[to.shard] |= on_their_way
        return tuple(held)

    @cached_property
    def target(self) -> Layout:
        """The layout to aim at: as declared where that is meant to the slot, or where no other moves fewer slots.

        Shards that are leaving are in it, and get nothing; but while slots are to stay, they keep what they have.
        """
        aim = self._aim
        if not self.spec.slots_stay:
            return aim
        lost = union(self.lost.values())
        kept = tuple(slots - lost for slots in self.held)
        to_give = SlotSet.all() - union(kept)
        return tuple(mine | (wanted & to_give) for mine, wanted in zip(kept, aim, strict=True))

    @cached_property
    def _aim(self) -> Layout:
        """Where slots are to be in the end."""
        spec = self.spec
        nothing = (EMPTY,) * (spec.span - spec.shards)
        declared = spec.layout + nothing
        if spec.explicit:
            return declared
        nearest = planned_layout(spec.shards, self.held) + nothing
        return declared if slots_moved(self.held, declared) <= slots_moved(self.held, nearest) else nearest

    @cached_property
    def home(self) -> Mapping[int, int]:
        """The shard that each slot is to belong to."""
        return {slot: shard for shard, slots in enumerate(self.target) for slot in slots}

    @cached_property
    def elector_ids(self) -> frozenset[str]:
        """All primaries with slots, present or not: they vote."""
        return frozenset({self.nodes[m].node_id for m in self.owned} | set(self.lost))

    @cached_property
    def majority_possible(self) -> bool:
        """Whether those that answer, or may come back, are a majority of the voters."""
        gone = sum(1 for node_id in self.lost if self.ghost_of_id[node_id].kind is Kind.GONE)
        return len(self.elector_ids) - gone > len(self.elector_ids) // 2

    @cached_property
    def majority_heard(self) -> bool:
        """Whether the voters that answer are a majority: then elections end, whoever else stays away."""
        return len(self.owned) > len(self.elector_ids) // 2

    @cached_property
    def takeover_due(self) -> bool:
        """Whether a person's consent to go on without a majority holds now.

        The voters that are gone for good, or have been silent for as long as was declared, must leave the others in a
        minority, whoever of these still comes back.
        """
        after_s = self.spec.takeover_after_s
        if after_s is None or self.majority_heard:
            return False
        given_up = sum(1 for node_id in self.lost if self._is_given_up(self.ghost_of_id[node_id], after_s))
        return len(self.elector_ids) - given_up <= len(self.elector_ids) // 2

    def silent_for(self, member: Member, at_least_s: float) -> bool:
        """Whether a member has been absent or unreachable for so long.

        Not one that still reads its dataset: it is about to come back with that, however long it takes.
        """
        outcome = self.view.missing.get(member)
        loads = isinstance(outcome, Unreachable) and outcome.why is Why.LOADING
        return outcome is not None and not loads and outcome.for_s >= at_least_s

    def _is_given_up(self, ghost: StaleNode, after_s: float) -> bool:
        if ghost.kind is Kind.GONE:
            return True
        if ghost.kind is not Kind.AWAY or ghost.seen_alive:
            return False
        if ghost.member is not None:
            return self.silent_for(ghost.member, after_s)
        # Nobody has heard its name: it may be any of those that are missing.
        return all(self.silent_for(member, after_s) for member in self.view.missing)

    @cached_property
    def empty_throughout(self) -> bool:
        """Whether no member that answers owns a slot, remembers an owner of one, or holds a key.

        So it is before an instance is first formed, and when every copy of everything is gone.
        """
        return not self.owned and not self.lost and not any(node.keys for node in self.nodes.values())

    @cached_property
    def awaited(self) -> Mapping[Member, Unreachable | Absent]:
        """The members that didn't answer and are needed: not those that are leaving and own nothing."""
        leaving = set(self.spec.leaving)
        owning = {self.ghost_of_id[node_id].member for node_id in self.lost}
        return {m: outcome for m, outcome in self.view.missing.items() if m not in leaving or m in owning}

    @cached_property
    def unheard(self) -> tuple[Member, ...]:
        """Members that didn't answer and that nobody tells of: what they hold is unknown."""
        told = {ghost.member for ghost in self.ghosts if ghost.kind is Kind.AWAY}
        return tuple(member for member in self.view.missing if member not in told)

    @cached_property
    def must_wait_for(self) -> tuple[Member, ...]:
        """Of those, the ones without which no slot may be given away: they may own it, or hold its data."""
        needed = set(self.unheard) - self.view.blank if self.spec.formed and not self.spec.accept_data_loss else set()
        return tuple(m for m in self.unheard if m in needed or not self.silent_for(m, PATIENCE_S))

    @cached_property
    def loss_accepted(self) -> bool:
        """Whether slots whose every copy is gone may be given to nodes without their data.

        A person said so, or the instance was never Ready, so that nobody was told to rely on it.
        """
        return self.spec.accept_data_loss or not self.spec.formed

    @cached_property
    def forgotten(self) -> SlotSet:
        """Slots that were some lost shard's, and that nobody remembers: without consent they stay without an owner.

        Whose they were can't be told any more. But while others hold keys, a shard of an instance that was Ready has
        come back with nothing at all: it has lost what it had. Not so without volumes: there a shard whose Pods start
        after the others, when everything was lost, never had any, and nothing could be brought back.
        """
        settled = self.loss_accepted or not self.spec.persistent
        if settled or not self.free or not any(node.keys for node in self.nodes.values()):
            return EMPTY
        return self.free if self.emptied else EMPTY

    @cached_property
    def emptied(self) -> tuple[int, ...]:
        """The shards that are to own slots, and of which some members answer, none of them with a slot or a key."""
        by_shard = {
            index: [self.nodes.get(m) for m in self.spec.shard_members(index)] for index in range(self.spec.shards)
        }
        return tuple(
            index
            for index, members in by_shard.items()
            if self.target[index]
            and any(members)
            and not any(node is not None and (node.keys or node.member in self.owned) for node in members)
        )

    @cached_property
    def newest_epoch(self) -> int:
        """The newest epoch that anybody knows of."""
        peers = (peer.config_epoch for node in self.nodes.values() for peer in node.peers.values())
        return max(max((n.current_epoch for n in self.nodes.values()), default=0), max(peers, default=0))

    @cached_property
    def _believed(self) -> Layout:
        """Slots that nobody owns any more and that others still believe to be an answering primary's, by its shard."""
        free = self.free
        believed = [EMPTY] * self.spec.span
        if not free:
            return tuple(believed)
        owners = self.view.member_of_id
        for node in self.view.nodes.values():
            for node_id, peer in node.peers.items():
                if node_id in owners and peer.slots.bits & free.bits:
                    mine = peer.slots & free
                    believed[owners[node_id].shard] |= mine
                    free -= mine
        return tuple(believed)

    def _shard_of(self, ghost: StaleNode, slots: SlotSet) -> int:
        known = {*range(self.spec.shards), *self.spec.leaving_shards}
        if ghost.member is not None and ghost.member.shard in known:
            return ghost.member.shard
        followers = [m for m, n in self.view.nodes.items() if n.primary_id == ghost.node_id]
        if followers:
            return min(followers).shard
        return max(range(self.spec.shards), key=lambda s: len(self.spec.layout[s] & slots))
