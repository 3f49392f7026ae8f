"""Rules for half-migrated slots: finish the migration or roll it back.

A slot is open (MIGRATING or IMPORTING) during a key-by-key migration. Each key is then on one of the two nodes, and
clients find it by following redirections. Finishing never loses a key, because ownership changes only when the source
has none left. Rolling back is safe only while the target holds no key of the slot. The source is closed first: it then
stops redirecting clients, so the target's key count is final.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane.cluster.replicas import gossip_allows_migration
from valkeyctl.dataplane.cluster.shards import Shard
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.cluster.steps import Action, CloseSlot, MigrateKeys, format_slots
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.plan import Blocked, PlanBuilder
from valkeyctl.dataplane.view import NodeView, Role


def close_open_slots(state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action]) -> None:
    """Plan to finish or close every open slot on every node, including replicas.

    A slot that is migrating to its desired shard is left to `migrate_slots` if `ClusterSpec.allow_migration` is set.
    """
    openers: dict[int, list[NodeView]] = {}
    for node in state.view.nodes.values():
        for slot in (*node.migrating, *node.importing):
            openers.setdefault(slot, []).append(node)
    finish: dict[tuple[Member, Member], list[int]] = {}
    candidates = [candidate for shard in shards for candidate in shard.candidates]
    for slot in sorted(openers):
        holders = (one for one in candidates if slot in one.importing and one.open_slot_keys.get(slot, 0))
        if (candidate := next(holders, None)) is not None:
            builder.symptom(candidate.member, f"it is promoted: it has keys of slot {slot}")
            continue
        pair = _resolve_slot(state, shards, slot, openers[slot], builder)
        if pair is not None:
            finish.setdefault(pair, []).append(slot)
    roles = MigrationRoles.of(state, builder)
    for (owner, pair), slots in finish.items():
        source = state.nodes[owner]
        target = state.nodes[pair]
        batch = _to_finish_first(state, source, target, SlotSet.of(slots))
        if not batch:
            builder.symptom(
                owner, f"{pair} has freed memory for the remaining keys of {format_slots(SlotSet.of(slots))}"
            )
            continue
        if not gossip_allows_migration(state, source, target, batch, builder):
            continue
        if not knows_its_slots(state, target) or not roles.allow(source, target, len(finish)):
            builder.symptom(owner, f"it can finish migrating the open {format_slots(batch)}")
            continue
        pipeline = state.spec.migration.pipeline
        builder.add(MigrateKeys(owner, source.node_id, pair, target.node_id, batch, begun=batch, pipeline=pipeline))


def _to_finish_first(state: ClusterState, owner: NodeView, to: NodeView, slots: SlotSet) -> SlotSet:
    """Return the open slots to finish now: all of them, unless `to` lacks the memory for their remaining keys.

    In that case, slots whose keys have all migrated come first. The others wait while `to` has slots to migrate away: a
    node is never source and target at once, so it would otherwise stay full forever. They do not wait for atomic
    migrations, which cannot start while slots are open.
    """
    if owner.memory is None or to.memory is None:
        return slots
    left = {slot: owner.open_slot_keys.get(slot, 0) for slot in slots}
    remaining_bytes = sum(left.values()) * owner.memory.data // max(1, owner.memory.keys)
    if not replace(to.memory, counted=to.memory.counted + remaining_bytes).rejects_writes:
        return slots
    by_keys = state.spec.migration.method == "keys" or not (
        owner.supports_atomic_migration and to.supports_atomic_migration
    )
    has_outgoing = (
        by_keys and state.spec.allow_migration and state.owned.get(to.member, SlotSet()) - state.target[to.member.shard]
    )
    if drained := SlotSet.of(slot for slot in slots if not left[slot]):
        return drained
    return SlotSet() if has_outgoing else slots


@dataclass
class MigrationRoles:
    """The sources and targets of slot migrations. No node may be both at the same time."""

    sources: set[Member]
    targets: set[Member]

    @classmethod
    def of(cls, state: ClusterState, builder: PlanBuilder[Action]) -> MigrationRoles:
        """Return the roles in the running atomic migrations and in the `MigrateKeys` steps planned so far."""
        roles = cls(set(), set())
        for node in state.view.nodes.values():
            for job in node.running_jobs:
                roles.sources.add(node.member)
                if (target := state.view.member_of_id.get(job.other_id)) is not None:
                    roles.targets.add(target)
        for step in builder.actions:
            if isinstance(step, MigrateKeys):
                roles.sources.add(step.member)
                roles.targets.add(step.to)
        return roles

    def allow(self, source: NodeView, target: NodeView, max_sources: int) -> bool:
        """Return whether a migration is compatible with the others and the limit on sources. If so, record it."""
        if source.member in self.targets or target.member in self.sources:
            return False
        if source.member not in self.sources and len(self.sources) >= max_sources:
            return False
        self.sources.add(source.member)
        self.targets.add(target.member)
        return True


def other_databases_problem(ends: Iterable[NodeView]) -> Blocked | None:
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
    )


def knows_its_slots(state: ClusterState, node: NodeView) -> bool:
    """Return whether the node claims no slot that another node has taken with a newer epoch."""
    return node.slots.bits == state.owned.get(node.member, SlotSet()).bits


def slots_in_transit(state: ClusterState, owner: NodeView, to: NodeView) -> SlotSet:
    """Return the slots of `owner` that are open for migration to `to`."""
    return SlotSet.of(
        slot
        for slot in {*owner.migrating, *to.importing}
        if owner.migrating.get(slot) == to.node_id or to.importing.get(slot) == owner.node_id
    ) & state.owned.get(owner.member, SlotSet())


def _resolve_slot(
    state: ClusterState, shards: Sequence[Shard], slot: int, openers: Sequence[NodeView], builder: PlanBuilder[Action]
) -> tuple[Member, Member] | None:
    """Plan how to resolve one open slot. Return the source and target if the caller should finish its migration."""
    owner = next((state.nodes[member] for member, slots in state.owned.items() if slot in slots), None)
    others = {other for node in openers for other in (node.migrating.get(slot), node.importing.get(slot)) if other}
    away = [
        state.stale_by_id[i]
        for i in sorted(others)
        if i in state.stale_by_id and state.may_return(state.stale_by_id[i])
    ]
    first = min(node.member for node in openers)
    if owner is None or away:
        builder.wait(first, f"{away[0] if away else 'an owner'} responds: slot {slot} is open")
        return None
    key_holders = [
        node
        for node in state.view.nodes.values()
        if node is not owner and node.role is Role.PRIMARY and node.open_slot_keys.get(slot, 0)
    ]
    partner = _partner(state, slot, owner, openers, key_holders)
    ends = others | {node.node_id for node in openers}
    problem = other_databases_problem(
        node for node in state.nodes.values() if (key_holders if node is owner else node.node_id in ends)
    )
    if problem is not None:
        builder.problems.append(problem)
        return None
    # If the owner has keys in other databases and no key has migrated, close the slot and migrate it atomically later.
    toward_target = not owner.other_databases and any(
        shard.primary is partner and slot in state.target[shard.index] for shard in shards
    )
    if partner is not None and (key_holders or toward_target):
        # If migration is allowed and the slot is heading for its desired shard, `migrate_slots` finishes it.
        return None if state.spec.allow_migration and toward_target else (owner.member, partner.member)
    if key_holders:
        names = ", ".join(str(node.member) for node in key_holders)
        builder.block(
            f"slot {slot} is partially migrated: {owner.member} owns it, but {names} holds some of its keys",
            "Back up those keys if you need them, and then delete them there (CLUSTER GETKEYSINSLOT, DEL).",
        )
        return None
    unaware = next((node for node in openers if node is not owner and slot in node.slots), None)
    if unaware is not None:
        # The former owner has not learned of the new owner yet. While the slot is open, it redirects writes there; if
        # the slot were closed, it would accept them and lose them.
        builder.symptom(unaware.member, f"it learns that {owner.member} owns slot {slot}")
        return None
    closers = {_where_to_close(state.view.member_of_id, node) for node in openers}
    if slot in owner.migrating:
        closers = {owner.member}
    for member in sorted(closers):
        builder.add(CloseSlot(member, slot))
    return None


def _partner(
    state: ClusterState, slot: int, owner: NodeView, openers: Sequence[NodeView], key_holders: Sequence[NodeView]
) -> NodeView | None:
    """Return the other node of an open slot, or None unless that is exactly one reachable primary."""
    target_id = owner.migrating.get(slot)
    ends = {node.node_id for node in openers if node is not owner and slot in node.importing}
    if target_id is not None:
        ends = {target_id}
    candidates = [
        state.nodes[state.view.member_of_id[i]] for i in ends if state.view.member_of_id.get(i) in state.nodes
    ]
    if len(candidates) != 1 or candidates[0].role is not Role.PRIMARY or candidates[0] is owner:
        return None
    return None if any(node is not candidates[0] for node in key_holders) else candidates[0]


def _where_to_close(member_of_id: Mapping[str, Member], node: NodeView) -> Member:
    """Return the member to send `SETSLOT STABLE` to. A replica rejects it, but applies it from its primary."""
    return member_of_id.get(node.primary_id, node.member)
