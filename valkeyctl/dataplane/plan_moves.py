"""Move slots between shards that are alive: the fewest, straight to where they are to be, from all that give at once.

Slots go only to a primary that serves, whom everybody knows, and that has a copy of what it gets as soon as its shard
is to have one. So a shard that is new is made whole first, and one that is leaving gives all it has before it goes.
Where replicas find no room until others have left (`Spec.no_room`), these don't wait for them.

Nobody gives and takes at the same time. Who takes slots raises its epoch, and with it outweighs every older claim: if
it had given slots away just before and hadn't heard yet that they are taken, it would have them back, without their
keys.

Shards that swap slots do so in parts, in turns: neither has to hold what two have. And a shard that owns none is sent
the keys of a single one first: a loss of its primary before it owns any concerns these alone.

What a server has begun by itself is never cancelled, also where it isn't wanted any more: it is let end, and its slots
come back. A cancel that arrives while the slots change hands lets the giver go on to take writes that are then lost.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane.findings import Findings
from valkeyctl.dataplane.knowledge import PATIENCE_S, Knowledge
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan_hearing import all_is_heard
from valkeyctl.dataplane.plan_introduce import knows
from valkeyctl.dataplane.plan_open import Roles, knows_its_slots, on_the_way, one_database_only
from valkeyctl.dataplane.plan_replicas import in_sync
from valkeyctl.dataplane.rounds import Blocked
from valkeyctl.dataplane.shards import Shard
from valkeyctl.dataplane.slots import SlotSet, union
from valkeyctl.dataplane.steps import Action, MigrateSlots, MoveKeys, Wait, WaitReason, counted
from valkeyctl.dataplane.versions import line_of
from valkeyctl.dataplane.view import NodeView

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


def move_slots(k: Knowledge, shards: Sequence[Shard], found: Findings) -> None:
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


def _transfers(k: Knowledge, shards: Sequence[Shard]) -> Iterator[Transfer]:
    """Who gives what to whom. Slots whose shard has no primary to take them stay where they are for now."""
    takers = {shard.index: shard.primary for shard in shards if shard.primary is not None}
    for member in sorted(k.owned):
        giver = k.nodes[member]
        for shard, wanted in enumerate(k.target):
            slots, taker = k.owned[member] & wanted, takers.get(shard)
            if slots and taker is not None and taker is not giver:
                yield Transfer(giver, taker, slots, on_the_way(k, giver, taker) & slots)


def _leave_it(transfers: Sequence[Transfer], found: Findings) -> None:
    if not transfers:
        return
    told = ", ".join(f"{len(one.slots)} from {one.giver.member} to {one.taker.member}" for one in transfers[:4])
    more = f" and {len(transfers) - 4} more" if len(transfers) > 4 else ""
    found.refuse(
        f"{sum(len(one.slots) for one in transfers)} slots are with another shard than declared: {told}{more}",
        "The next `pulumi up` moves them.",
        *dict.fromkeys(one.giver.member for one in transfers),
    )


def _hindrance(k: Knowledge, shards: Sequence[Shard], one: Transfer) -> Wait | None:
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


def _makes_room(k: Knowledge, one: Transfer) -> bool:
    """Whether the giver's Pods are in the way of the taker's replicas, all of which are away."""
    if not k.spec.no_room or one.giver.member.shard < k.spec.shards:
        return False
    members = k.spec.shard_members(one.taker.member.shard)
    return all(k.silent_for(member, PATIENCE_S) for member in members if member != one.taker.member)


def _part_of(one: Transfer, beyond: Mapping[Member, int]) -> Transfer:
    """What is given at once to a shard that has slots to give as well; `beyond`: how many too many each giver has."""
    room = max(1, len(one.taker.slots) // SWAPPED_PART, -beyond[one.taker.member])
    return replace(one, slots=one.begun or one.slots.lowest(room))


def _step(k: Knowledge, one: Transfer, found: Findings) -> Action | None:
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


def _cant_read(k: Knowledge, one: Transfer) -> Blocked | None:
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


def _atomically(one: Transfer, found: Findings) -> Action | None:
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


def _by_keys(k: Knowledge, one: Transfer, *, begun_alone: bool) -> Action:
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
