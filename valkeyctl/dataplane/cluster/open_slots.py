"""Rules for half-migrated slots: finish the migration or roll it back.

A slot is open (MIGRATING or IMPORTING) during a key-by-key migration. Each key is then on one of the two nodes, and
clients find it by following redirections. Finishing never loses a key, because ownership changes only when the source
has none left. Rolling back is safe only while the target holds no key of the slot. The source is closed first: it then
stops redirecting clients, so the target's key count is final.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane.cluster.replicas import all_is_heard
from valkeyctl.dataplane.cluster.shards import Shard
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Blocked, Gathered
from valkeyctl.dataplane.slots import SlotSet
from valkeyctl.dataplane.steps import Action, CloseSlot, MoveKeys, counted
from valkeyctl.dataplane.view import NodeView, Role


def close_open_slots(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action]) -> None:
    """Plan to finish or close every open slot on every node, including replicas.

    A slot that is migrating to its desired shard is left to `move_slots` if `Spec.may_move` is set.
    """
    openers: dict[int, list[NodeView]] = {}
    for node in k.view.nodes.values():
        for slot in (*node.migrating, *node.importing):
            openers.setdefault(slot, []).append(node)
    finish: dict[tuple[Member, Member], list[int]] = {}
    candidates = [candidate for shard in shards for candidate in shard.heirs]
    for slot in sorted(openers):
        candidate = next(
            (
                candidate
                for candidate in candidates
                if slot in candidate.importing and candidate.open_slot_keys.get(slot, 0)
            ),
            None,
        )
        if candidate is not None:
            found.symptom(candidate.member, f"it is promoted: it has keys of slot {slot}")
            continue
        pair = _resolve_slot(k, shards, slot, openers[slot], found)
        if pair is not None:
            finish.setdefault(pair, []).append(slot)
    roles = Roles.of(k, found)
    for (owner, pair), slots in finish.items():
        source, target = k.nodes[owner], k.nodes[pair]
        batch = _to_finish_first(k, source, target, SlotSet.of(slots))
        if not batch:
            found.symptom(owner, f"{pair} has freed memory for the remaining keys of {counted(SlotSet.of(slots))}")
            continue
        if not all_is_heard(k, source, target, batch, found):
            continue
        if not knows_its_slots(k, target) or not roles.allow(source, target, len(finish)):
            found.symptom(owner, f"it can finish migrating the open {counted(batch)}")
            continue
        pipeline = k.spec.migration.pipeline
        found.do(MoveKeys(owner, source.node_id, pair, target.node_id, batch, begun=batch, pipeline=pipeline))


def _to_finish_first(k: ClusterState, owner: NodeView, to: NodeView, slots: SlotSet) -> SlotSet:
    """Return the open slots to finish now: all of them, unless `to` lacks the memory for their remaining keys.

    In that case, slots whose keys have all migrated come first. The others wait while `to` has slots to migrate away: a
    node is never source and target at once, so it would otherwise stay full forever. They do not wait for atomic
    migrations, which cannot start while slots are open.
    """
    if owner.memory is None or to.memory is None:
        return slots
    left = {slot: owner.open_slot_keys.get(slot, 0) for slot in slots}
    remaining_bytes = sum(left.values()) * owner.memory.data // max(1, owner.memory.keys)
    if not replace(to.memory, counted=to.memory.counted + remaining_bytes).refuses_writes:
        return slots
    by_keys = k.spec.migration.method == "keys" or not (owner.moves_atomically and to.moves_atomically)
    has_outgoing = by_keys and k.spec.may_move and k.owned.get(to.member, SlotSet()) - k.target[to.member.shard]
    return SlotSet.of(slot for slot in slots if not left[slot]) or (SlotSet() if has_outgoing else slots)


@dataclass
class Roles:
    """The sources (`givers`) and targets (`takers`) of slot migrations. No node may be both at the same time."""

    givers: set[Member]
    takers: set[Member]

    @classmethod
    def of(cls, k: ClusterState, found: Gathered[Action]) -> Roles:
        """Return the roles in the running atomic migrations and in the `MoveKeys` steps planned so far."""
        roles = cls(set(), set())
        for node in k.view.nodes.values():
            for job in node.running_jobs:
                roles.givers.add(node.member)
                roles.takers |= {member for member in (k.view.member_of_id.get(job.other_id),) if member is not None}
        for step in found.actions:
            if isinstance(step, MoveKeys):
                roles.givers.add(step.member)
                roles.takers.add(step.to)
        return roles

    def allow(self, giver: NodeView, taker: NodeView, most_givers: int) -> bool:
        """Return whether a migration is compatible with the others and the limit on sources. If so, record it."""
        if giver.member in self.takers or taker.member in self.givers:
            return False
        if giver.member not in self.givers and len(self.givers) >= most_givers:
            return False
        self.givers.add(giver.member)
        self.takers.add(taker.member)
        return True


def one_database_only(ends: Iterable[NodeView]) -> Blocked | None:
    """Return `Blocked` if any of the nodes holds keys outside database 0, otherwise None.

    `CLUSTER COUNTKEYSINSLOT`, `CLUSTER GETKEYSINSLOT` and `MIGRATE` work on one database, but ownership changes for all
    of them, and the former owner deletes its remaining keys. Key-by-key migration would lose those keys.
    """
    holders = tuple(sorted(node.member for node in ends if node.other_databases))
    if not holders:
        return None
    return Blocked(
        f"{', '.join(map(str, holders))} {'holds' if len(holders) == 1 else 'hold'} keys outside database 0, "
        "which a key-by-key migration would lose",
        "Use atomic migration (Valkey 9.0 or later, `migration: {method: auto}`, no manually opened slots), or "
        "empty those databases (SELECT, FLUSHDB).",
        holders,
    )


def knows_its_slots(k: ClusterState, node: NodeView) -> bool:
    """Return whether the node claims no slot that another node has taken with a newer epoch."""
    return node.slots.bits == k.owned.get(node.member, SlotSet()).bits


def on_the_way(k: ClusterState, owner: NodeView, to: NodeView) -> SlotSet:
    """Return the slots of `owner` that are open for migration to `to`."""
    return SlotSet.of(
        slot
        for slot in {*owner.migrating, *to.importing}
        if owner.migrating.get(slot) == to.node_id or to.importing.get(slot) == owner.node_id
    ) & k.owned.get(owner.member, SlotSet())


def _resolve_slot(
    k: ClusterState, shards: Sequence[Shard], slot: int, openers: Sequence[NodeView], found: Gathered[Action]
) -> tuple[Member, Member] | None:
    """Plan how to resolve one open slot. Return the source and target if the caller should finish its migration."""
    owner = next((k.nodes[member] for member, slots in k.owned.items() if slot in slots), None)
    others = {other for node in openers for other in (node.migrating.get(slot), node.importing.get(slot)) if other}
    away = [k.ghost_of_id[i] for i in sorted(others) if i in k.ghost_of_id and k.may_be_back(k.ghost_of_id[i])]
    first = min(node.member for node in openers)
    if owner is None or away:
        found.wait(first, f"{away[0] if away else 'an owner'} responds: slot {slot} is open")
        return None
    strays = [
        node
        for node in k.view.nodes.values()
        if node is not owner and node.role is Role.PRIMARY and node.open_slot_keys.get(slot, 0)
    ]
    partner = _partner(k, slot, owner, openers, strays)
    ends = others | {node.node_id for node in openers}
    problem = one_database_only(
        node for node in k.nodes.values() if (strays if node is owner else node.node_id in ends)
    )
    if problem is not None:
        found.problems.append(problem)
        return None
    # If the owner has keys in other databases and no key has migrated, close the slot and migrate it atomically later.
    toward_target = partner is not None and _is_target_primary(k, shards, slot, partner) and not owner.other_databases
    if partner is not None and (strays or toward_target):
        # If migration is allowed and the slot is heading for its desired shard, `move_slots` finishes it.
        return None if k.spec.may_move and toward_target else (owner.member, partner.member)
    if strays:
        names = ", ".join(str(node.member) for node in strays)
        found.refuse(
            f"slot {slot} is partially migrated: {owner.member} owns it, but {names} holds some of its keys",
            "Back up those keys if you need them, and then delete them there (CLUSTER GETKEYSINSLOT, DEL).",
            owner.member,
            *(node.member for node in strays),
        )
        return None
    unaware = next((node for node in openers if node is not owner and slot in node.slots), None)
    if unaware is not None:
        # The former owner has not learned of the new owner yet. While the slot is open, it redirects writes there; if
        # the slot were closed, it would accept them and lose them.
        found.symptom(unaware.member, f"it learns that {owner.member} owns slot {slot}")
        return None
    closers = {_where_to_close(k.view.member_of_id, node) for node in openers}
    if slot in owner.migrating:
        closers = {owner.member}
    for member in sorted(closers):
        found.do(CloseSlot(member, slot))
    return None


def _partner(
    k: ClusterState, slot: int, owner: NodeView, openers: Sequence[NodeView], strays: Sequence[NodeView]
) -> NodeView | None:
    """Return the other node of an open slot, or None unless that is exactly one reachable primary."""
    target_id = owner.migrating.get(slot)
    ends = {node.node_id for node in openers if node is not owner and slot in node.importing}
    if target_id is not None:
        ends = {target_id}
    candidates = [k.nodes[k.view.member_of_id[i]] for i in ends if k.view.member_of_id.get(i) in k.nodes]
    if len(candidates) != 1 or candidates[0].role is not Role.PRIMARY or candidates[0] is owner:
        return None
    return None if any(node is not candidates[0] for node in strays) else candidates[0]


def _is_target_primary(k: ClusterState, shards: Sequence[Shard], slot: int, partner: NodeView) -> bool:
    home = k.home[slot]
    return any(shard.index == home and shard.primary is partner for shard in shards)


def _where_to_close(member_of_id: Mapping[str, Member], node: NodeView) -> Member:
    """Return the member to send `SETSLOT STABLE` to. A replica rejects it, but applies it from its primary."""
    return member_of_id.get(node.primary_id, node.member)
