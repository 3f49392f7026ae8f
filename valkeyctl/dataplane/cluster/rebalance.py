"""Rules for assigning unowned slots and migrating slots between shards."""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, replace

from valkeyctl.dataplane.cluster.membership import knows
from valkeyctl.dataplane.cluster.open_slots import Roles, knows_its_slots, on_the_way, one_database_only
from valkeyctl.dataplane.cluster.replicas import all_is_heard, in_sync
from valkeyctl.dataplane.cluster.shards import CONSENT, Shard, way_back
from valkeyctl.dataplane.cluster.state import PATIENCE_S, ClusterState
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.info import line_of
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Blocked, PlanBuilder
from valkeyctl.dataplane.slots import EMPTY, SlotSet, union
from valkeyctl.dataplane.steps import (
    Action,
    AssignSlots,
    DropSlots,
    MigrateSlots,
    MoveKeys,
    ResetNode,
    SetEpoch,
    Wait,
    counted,
)
from valkeyctl.dataplane.view import NodeView

# ----------------------------------------------------------------------------------------------------------------------
# Who owns which slots: settle double claims, give away what nobody owns; never move keys.


def settle_claims(k: ClusterState, shards: Sequence[Shard], found: PlanBuilder) -> None:
    """Let one of two owners go where that loses nothing: the one without any key."""
    for one, other, slots in k.disputes:
        if one.keys and other.keys:
            found.refuse(
                f"{one.member} and {other.member} don't know each other, both claim slots {slots}, and both hold keys",
                "Look at both, and empty the one (FLUSHALL) whose keys aren't wanted.",
                one.member,
                other.member,
            )
        else:
            loser = min(one, other, key=lambda n: (n.keys, k.target[n.member.shard] & slots == slots, n.config_epoch))
            found.do(DropSlots(loser.member, slots))
    for shard in shards:
        for node in shard.nodes:
            if shard.primary is None or node is shard.primary or node.member not in k.owned:
                continue
            # Where both hold keys, those of the one move to the other like any others.
            if not node.keys and not node.running_jobs and not k.disputes:
                found.do(DropSlots(node.member, k.owned[node.member]))


def assignable(k: ClusterState, shards: Sequence[Shard], shard: Shard) -> SlotSet:
    """The planned slots that nobody owns and that a shard's primary is to be given now."""
    if _all_disks_are_empty(k) or k.must_wait_for:
        return EMPTY
    return k.target[shard.index] & _ownerless(k, shards)


def assign_slots(k: ClusterState, shards: Sequence[Shard], found: PlanBuilder, *, apart: Set[Member]) -> None:
    """Give each shard's primary the planned slots that nobody owns, if it isn't `apart`.

    Never slots that a member which hasn't answered may own, nor those of a lost owner while somebody may take over from
    it, or without consent where keys may be gone for good.
    """
    if _all_disks_are_empty(k):
        _refuse_to_form_on_empty_disks(k, found)
        return
    if k.forgotten:
        _refuse_to_write_off(k, found)
    to_give = _ownerless(k, shards)
    epoch = k.newest_epoch
    for shard in shards:
        slots = k.target[shard.index] & to_give
        if shard.waits_for:
            found.wait(k.spec.shard_members(shard.index)[0], shard.waits_for)
        if shard.problem is not None:
            found.problems.append(shard.problem)
        if not slots or shard.primary is None:
            continue
        if k.must_wait_for:
            names = ", ".join(map(str, k.must_wait_for))
            late = k.spec.formed and all(k.silent_for(member, PATIENCE_S) for member in k.must_wait_for)
            way_out = "; to go on without it, set `allowDataLoss: true`" if late else ""
            found.wait(shard.primary.member, f"{names} answers: it may own slots {slots}{way_out}")
            continue
        primary = shard.primary
        if primary.member in apart:
            continue
        if not primary.peers and primary.config_epoch == 0:
            epoch += 1
            found.do(SetEpoch(primary.member, epoch))
            found.do(AssignSlots(primary.member, slots, lost=k.spec.formed))
        else:
            lost = bool(slots & union(k.lost.values()))
            _assign_in_a_cluster(primary, slots, k.view.member_of_id, found, lost=lost)


def _ownerless(k: ClusterState, shards: Sequence[Shard]) -> SlotSet:
    if k.strangers:
        return EMPTY  # One may own some: nobody believes it who remembers an owner with a newer epoch.
    given_up = frozenset[str]().union(*(shard.given_up for shard in shards))
    return (k.free - k.forgotten) | union(k.lost[node_id] for node_id in given_up)


def _all_disks_are_empty(k: ClusterState) -> bool:
    return k.spec.formed and k.spec.persistent and not k.spec.accept_data_loss and k.empty_throughout


def _refuse_to_form_on_empty_disks(k: ClusterState, found: PlanBuilder) -> None:
    """Volumes outlive Pods: where every one is empty, something has happened to them that a person should know of."""
    if k.view.missing:
        for member in k.view.missing:
            found.wait(member, "it answers: every other member's disk came back empty")
        return
    found.refuse(
        "the instance has been Ready before, and every disk came back empty: all its data is gone",
        "Bring its volumes back, or set `allowDataLoss: true` for the instance: then it is formed anew, empty.",
    )


def _refuse_to_write_off(k: ClusterState, found: PlanBuilder) -> None:
    """A shard came back without any data, and the others were made to forget who had it (CLUSTER FORGET)."""
    names = " and ".join(f"shard {index}" for index in k.emptied)
    found.refuse(
        f"slots {k.forgotten} have no owner, and {names} came back without any data: what they held is gone",
        f"{way_back(k)} {CONSENT}",
        *(member for index in k.emptied for member in k.spec.shard_members(index)),
    )


def _assign_in_a_cluster(
    primary: NodeView, slots: SlotSet, owners: Container[str], found: PlanBuilder, *, lost: bool
) -> None:
    """Assign what the primary itself believes to be free; first let it drop beliefs that are out of date."""
    stale = {node_id: peer.slots & slots for node_id, peer in primary.peers.items() if peer.slots.bits & slots.bits}
    outdated = union(believed for node_id, believed in stale.items() if node_id in owners)
    if outdated:
        found.do(DropSlots(primary.member, outdated))
    ready = slots - union(stale.values())
    if ready:
        found.do(AssignSlots(primary.member, ready, raise_epoch=True, lost=lost))
    if stale:
        found.symptom(primary.member, f"it forgets the former owner of slots {union(stale.values())}")


# ----------------------------------------------------------------------------------------------------------------------
# Give empty members that are to take their first slots a new id, where the one that they have may be banned.
#
# A server that forgets a node bans it for a minute, and its pings tell all others to forget it too: whoever hears that
# drops the node and every slot that it believes to be the node's. A member under such an id can't be told from any
# other (see `freshness`): it introduces itself again and again, and is known to all until the next ping. Given slots in
# that moment, it would lose them in the tables of others, and nobody would serve them. Who is empty loses nothing with
# its id, so it gets another one rather than the benefit of the doubt.


def start_anew(k: ClusterState, shards: Sequence[Shard], found: PlanBuilder) -> Set[Member]:
    """Have members start anew that are to take their first slots under an id that was known before this run saw it.

    Returns them: nobody gives them anything, or introduces them, before.
    """
    primaries = ((shard, shard.primary) for shard in shards if shard.primary is not None)
    anew = {node.member for shard, node in primaries if _may_be_banned(k, node) and _takes_slots(k, shards, shard)}
    for member in sorted(anew):
        found.do(ResetNode(member))
    return anew


def _takes_slots(k: ClusterState, shards: Sequence[Shard], shard: Shard) -> bool:
    """Whether it is to be given slots, be they free or another's."""
    from_others = k.spec.may_move and not k.disputes and k.target[shard.index] & union(k.owned.values())
    return bool(from_others or assignable(k, shards, shard))


def _may_be_banned(k: ClusterState, node: NodeView) -> bool:
    """Whether it is empty, to everybody and with all its replicas, and others knew its id before this run did."""
    if node.fresh or not node.is_empty:
        return False
    if any(other.primary_id == node.node_id and other.keys for other in k.nodes.values()):
        return False
    told = [peer for other in k.nodes.values() if (peer := other.peers.get(node.node_id)) is not None]
    return bool(told or node.peers) and not any(peer.slots for peer in told)


# ----------------------------------------------------------------------------------------------------------------------
# Move slots between shards that are alive: the fewest, straight to where they are to be, from all that give at once.
#
# Slots go only to a primary that serves, whom everybody knows, and that has a copy of what it gets as soon as its shard
# is to have one. So a shard that is new is made whole first, and one that is leaving gives all it has before it goes.
# Where replicas find no room until others have left (`Spec.no_room`), these don't wait for them.
#
# Nobody gives and takes at the same time. Who takes slots raises its epoch, and with it outweighs every older claim: if
# it had given slots away just before and hadn't heard yet that they are taken, it would have them back, without their
# keys.
#
# Shards that swap slots do so in parts, in turns: neither has to hold what two have. And a shard that owns none is sent
# the keys of a single one first: a loss of its primary before it owns any concerns these alone.
#
# What a server has begun by itself is never cancelled, also where it isn't wanted any more: it is let end, and its
# slots come back. A cancel that arrives while the slots change hands lets the giver go on to take writes that are then
# lost.

MOST_KEYS_AT_ONCE = 500_000
"""How many keys a server is asked to move in one piece: what fails is begun again from its start, and between two
pieces the progress is seen.
"""
MOST_BYTES_AT_ONCE = 1 << 30
"""The same for large values, which servers send some 100 MB of in a second."""
SWAPPED_PART = 8
"""By what part of its slots a shard goes beyond its share, where it gives slots to the shard that it gets them from."""
MOST_OPEN, FEWEST_OPEN = 1024, 8
"""How many slots one primary has open at a time, where keys are sent in batches."""
MOST_OPEN_KEYS = 20_000
"""So many keys they hold, about: a slot is open no longer than it has to be."""


@dataclass(frozen=True)
class Transfer:
    """Slots that one primary is to give to another. `begun` are those on the way already."""

    giver: NodeView
    taker: NodeView
    slots: SlotSet
    begun: SlotSet


def move_slots(k: ClusterState, shards: Sequence[Shard], found: PlanBuilder) -> None:
    """Move what is with another living shard than it is to be, and wait for what servers move by themselves."""
    if k.disputes:
        return
    transfers = list(_transfers(k, shards))
    found.to_move = union(one.slots for one in transfers)
    for node in k.view.nodes.values():
        for job in node.running_jobs:
            found.wait(
                node.member, f"{counted(job.slots)} are moved to {k.view.member_of_id.get(job.other_id, 'a node')}"
            )
    if not k.spec.may_move:
        _leave_it(transfers, found)
        return
    roles = Roles.of(k, found)
    # Who has most beyond its share gives first.
    beyond = {one.giver.member: len(one.giver.slots) - len(k.target[one.giver.member.shard]) for one in transfers}
    for one in sorted(transfers, key=lambda one: (not one.begun, -beyond[one.giver.member])):
        hindrance = _hindrance(k, shards, one)
        if hindrance is not None:
            found.symptoms.append(hindrance)
            continue
        if not all_is_heard(k, one.giver, one.taker, one.slots, found):
            continue
        if not roles.allow(one.giver, one.taker, k.spec.migration.max_parallel):
            found.symptom(one.taker.member, f"{one.giver.member} has its turn to give it {len(one.slots)} slots")
            continue
        step = _step(k, _part_of(one, beyond) if one.taker.member in beyond else one, found)
        if step is not None:
            found.do(step)


def _transfers(k: ClusterState, shards: Sequence[Shard]) -> Iterator[Transfer]:
    """Who gives what to whom. Slots whose shard has no primary to take them stay where they are for now."""
    takers = {shard.index: shard.primary for shard in shards if shard.primary is not None}
    for member in sorted(k.owned):
        giver = k.nodes[member]
        for shard, wanted in enumerate(k.target):
            slots, taker = k.owned[member] & wanted, takers.get(shard)
            if slots and taker is not None and taker is not giver:
                yield Transfer(giver, taker, slots, on_the_way(k, giver, taker) & slots)


def _leave_it(transfers: Sequence[Transfer], found: PlanBuilder) -> None:
    if not transfers:
        return
    told = ", ".join(f"{len(one.slots)} from {one.giver.member} to {one.taker.member}" for one in transfers[:4])
    more = f" and {len(transfers) - 4} more" if len(transfers) > 4 else ""
    found.refuse(
        f"{sum(len(one.slots) for one in transfers)} slots are with another shard than declared: {told}{more}",
        "The next `pulumi up` moves them.",
        *dict.fromkeys(one.giver.member for one in transfers),
    )


def _hindrance(k: ClusterState, shards: Sequence[Shard], one: Transfer) -> Wait | None:
    """Return the condition to wait for before the target primary may receive slots, or None if there is none."""
    taker = one.taker
    if not all(knows(node, taker) and knows(taker, node) for node in k.nodes.values() if node is not taker):
        return Wait(taker.member, f"all others know {taker.member} before it takes slots")
    if taker.is_empty and not taker.fresh:
        return Wait(taker.member, "it takes its first slots under an id that nobody can have forgotten")
    if not knows_its_slots(k, taker):
        return Wait(taker.member, f"{taker.member} hears which slots it has given away")
    if not taker.state_ok:
        return Wait(taker.member, "it serves before it takes slots")
    shard = next(shard for shard in shards if shard.primary is taker)
    copies = [node for node in shard.nodes if node is not taker and in_sync(node, taker)]
    if k.spec.replicas and not copies and not _makes_room(k, one):
        return Wait(taker.member, "a replica is in sync with it before it takes slots", WaitReason.REPLICA_SYNC)
    return None


def _makes_room(k: ClusterState, one: Transfer) -> bool:
    """Whether the giver's Pods are in the way of the taker's replicas, all of which are away."""
    if not k.spec.no_room or one.giver.member.shard < k.spec.shards:
        return False
    members = k.spec.shard_members(one.taker.member.shard)
    return all(k.silent_for(member, PATIENCE_S) for member in members if member != one.taker.member)


def _part_of(one: Transfer, beyond: Mapping[Member, int]) -> Transfer:
    """What is given at once to a shard that has slots to give as well; `beyond`: how many too many each giver has."""
    room = max(1, len(one.taker.slots) // SWAPPED_PART, -beyond[one.taker.member])
    return replace(one, slots=one.begun or one.slots.lowest(room))


def _step(k: ClusterState, one: Transfer, found: PlanBuilder) -> Action | None:
    atomic = one.giver.moves_atomically and one.taker.moves_atomically
    method = k.spec.migration.method
    if method == "atomic" and not atomic:
        found.refuse(
            f"{one.giver.member} and {one.taker.member} can't move slots atomically: that takes Valkey 9.0, and they "
            f"run {one.giver.version} and {one.taker.version}",
            "Declare `migration: {method: auto}`, or upgrade first.",
            one.giver.member,
            one.taker.member,
        )
        return None
    if not atomic or method == "keys" or one.begun:
        if hinders := one_database_only((one.giver, one.taker)) or _cant_read(k, one):
            found.problems.append(hinders)
            return None
        return _by_keys(k, one, begun_alone=atomic and method != "keys")
    return _atomically(one, found)


def _cant_read(k: ClusterState, one: Transfer) -> Blocked | None:
    """Why a taker of an older line can't be sent a giver's keys: its servers don't know their format.

    An `up` that brings members to the newer line moves nothing before that (`Spec.slots_stay`). Who gets here has
    declared the older one.
    """
    giver, taker = one.giver, one.taker
    if not giver.moves_atomically or taker.moves_atomically:
        return None
    return Blocked(
        f"{giver.member} runs Valkey {giver.version} and {taker.member} {taker.version}, which can't read keys "
        "of a newer server",
        f'Run `pulumi up` with `version: "{line_of(giver.version)}"` and `shards: {k.spec.shards}`: it brings all '
        "members to that version first, and moves the slots after that.",
        (giver.member, taker.member),
    )


def _atomically(one: Transfer, found: PlanBuilder) -> Action | None:
    """The next piece, unless one is on its way. A server doesn't begin while slots are open in it, or to be closed.

    Nor does it with slots that it is still giving to somebody else: one that is gone, until it notices that.
    """
    giver, taker = one.giver, one.taker
    if any(job.other_id == taker.node_id for job in giver.running_jobs):
        return None
    if giver.migrating or taker.importing or giver.importing:
        found.symptom(giver.member, "its open slots are closed before it gives others away")
        return None
    free = one.slots - union(job.slots for job in giver.running_jobs)
    if not free:
        return None
    count = max(1, len(giver.slots))
    few_keys = MOST_KEYS_AT_ONCE * count // max(1, giver.keys)
    few_bytes = MOST_BYTES_AT_ONCE * count // max(1, giver.dataset_bytes)
    slots = free.lowest(max(1, _steady(min(few_keys, few_bytes))))
    return MigrateSlots(
        giver.member, taker.member, taker.node_id, slots, first=not taker.slots, untouched=_is_untouched(taker)
    )


def _is_untouched(taker: NodeView) -> bool:
    """Whether it owns no slot, and none is on its way to it."""
    return not (taker.slots or taker.importing or taker.is_moving_slots)


def _steady(count: int) -> int:
    """The power of two below it: while clients write, the same piece is asked for again and again, so that it can be
    counted how often it failed.
    """
    return 1 << (count.bit_length() - 1) if count else 0


def _by_keys(k: ClusterState, one: Transfer, *, begun_alone: bool) -> Action:
    """Some slots at a time, those first that are open already; no others where servers can do it by themselves."""
    giver, taker = one.giver, one.taker
    few_keys = _steady(MOST_OPEN_KEYS * max(1, len(giver.slots)) // max(1, giver.keys))
    room = min(MOST_OPEN, max(FEWEST_OPEN, few_keys)) if taker.slots else 1
    more = 0 if begun_alone else max(0, room - len(one.begun))
    slots = one.begun | (one.slots - one.begun).lowest(more)
    return MoveKeys(
        giver.member,
        giver.node_id,
        taker.member,
        taker.node_id,
        slots,
        begun=one.begun,
        first=not taker.slots,
        untouched=_is_untouched(taker),
        pipeline=k.spec.migration.pipeline,
    )
