"""Rules for slot migration: as few slots as possible, directly to their target, from several sources at once.

A target must be serving, be known to all nodes and, if replicas are configured, have one in sync. A new shard is
therefore completed before it gets slots, and a leaving shard is drained before it is removed. The replica is not
required if it cannot be scheduled until the leaving members are gone (`ClusterSpec.no_spare_capacity`).

No node is a source and a target at the same time. A target raises its epoch, which overrides all older claims. If it
had just migrated slots away and not yet learned of their new owner, it would reclaim them without their keys.

Shards that swap slots alternate in small parts, so that neither has to hold the data of both. In a key-by-key
migration, a shard without slots first gets a single slot, which limits the damage if it loses its primary.

A running atomic migration is never canceled, even if it is no longer wanted; it finishes, and its slots migrate back.
A cancellation during the ownership change lets the source accept writes that are then lost.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane.cluster.membership import knows
from valkeyctl.dataplane.cluster.replicas import gossip_allows_migration, in_sync
from valkeyctl.dataplane.cluster.shards import Shard
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, union
from valkeyctl.dataplane.cluster.slots.open_slots import (
    MigrationRoles,
    knows_its_slots,
    other_databases_problem,
    slots_in_transit,
)
from valkeyctl.dataplane.cluster.state import MISSING_MEMBER_TIMEOUT_S, ClusterState
from valkeyctl.dataplane.cluster.steps import Action, MigrateKeys, MigrateSlots, format_slots
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.info import minor_version
from valkeyctl.dataplane.model import Member, join_names, pluralize
from valkeyctl.dataplane.reconcile.plan import Blocked, PlanBuilder
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.view import NodeView

MAX_KEYS_PER_JOB = 500_000
"""The approximate key limit of one atomic migration. A failed job restarts from zero, and progress shows per job."""
MAX_BYTES_PER_JOB = 1 << 30
"""The approximate byte limit of one atomic migration. Servers send large values at about 100 MB/s."""
SWAP_DIVISOR = 8
"""A shard that is both a target and a source receives 1/SWAPPED_PART of its slot count at a time, or what it lacks."""
MAX_OPEN_SLOTS, MIN_OPEN_SLOTS = 1024, 8
"""The bounds on the number of slots that one key-by-key migration opens at a time."""
MAX_OPEN_KEYS = 20_000
"""The approximate number of keys in those open slots, which keeps each slot open only briefly."""


@dataclass(frozen=True)
class Transfer:
    """Slots to migrate from `source` to `target`. `begun` is the subset that is already open."""

    source: NodeView
    target: NodeView
    slots: SlotSet
    begun: SlotSet


def migrate_slots(state: ClusterState, shards: Sequence[Shard], builder: PlanBuilder[Action]) -> None:
    """Plan the migration of slots that are on the wrong live shard, and wait for running atomic migrations."""
    if state.conflicts:
        return
    transfers = list(_transfers(state, shards))
    builder.slots_to_migrate = union(transfer.slots for transfer in transfers)
    for node in state.view.nodes.values():
        for job in node.running_jobs:
            builder.wait(
                node.member,
                f"{format_slots(job.slots)} finish migrating to {state.view.member_of_id.get(job.other_id, 'a node')}",
            )
    if not state.spec.allow_migration:
        _block_on_misplaced_slots(transfers, builder)
        return
    roles = MigrationRoles.of(state, builder)
    # Started migrations go first, then the sources with the most excess slots.
    excess = {
        transfer.source.member: len(transfer.source.slots) - len(state.target[transfer.source.member.shard])
        for transfer in transfers
    }
    for transfer in sorted(transfers, key=lambda transfer: (not transfer.begun, -excess[transfer.source.member])):
        wait = _target_not_ready(state, shards, transfer)
        if wait is not None:
            builder.symptoms.append(wait)
            continue
        if transfer.source.writing_rdb_in_thread:
            # The server postpones a migration until a child has exited, but fails it during a forkless save.
            builder.symptom(transfer.source.member, "it has finished its forkless save, before it migrates slots")
            continue
        if not gossip_allows_migration(state, transfer.source, transfer.target, transfer.slots, builder):
            continue
        if not roles.allow(transfer.source, transfer.target, state.spec.migration.max_parallel):
            builder.symptom(
                transfer.target.member,
                f"{transfer.source.member} can start migrating {pluralize(len(transfer.slots), 'slot')} to it",
            )
            continue
        step = _migration_step(
            state, _limit_swap(transfer, excess) if transfer.target.member in excess else transfer, builder
        )
        if step is not None:
            builder.add(step)


def _transfers(state: ClusterState, shards: Sequence[Shard]) -> Iterator[Transfer]:
    """Yield the required migrations. Skips slots whose target shard has no primary yet."""
    targets = {shard.index: shard.primary for shard in shards if shard.primary is not None}
    for member in sorted(state.owned):
        source = state.nodes[member]
        for shard, wanted in enumerate(state.target):
            slots = state.owned[member] & wanted
            target = targets.get(shard)
            if slots and target is not None and target is not source:
                yield Transfer(source, target, slots, slots_in_transit(state, source, target) & slots)


def _block_on_misplaced_slots(transfers: Sequence[Transfer], builder: PlanBuilder[Action]) -> None:
    if not transfers:
        return
    summary = join_names([f"{len(t.slots)} from {t.source.member} to {t.target.member}" for t in transfers], 4)
    builder.block(
        f"{pluralize(sum(len(t.slots) for t in transfers), 'slot')} must move to another shard: {summary}",
        "Run `pulumi up` to migrate them.",
    )


def _target_not_ready(state: ClusterState, shards: Sequence[Shard], transfer: Transfer) -> Wait | None:
    """Return the condition to wait for before the target primary may receive slots, or None if there is none."""
    target = transfer.target
    if not all(knows(node, target) and knows(target, node) for node in state.nodes.values() if node is not target):
        return Wait(target.member, "all nodes are connected to it, before it receives slots")
    if target.is_empty and not target.fresh:
        return Wait(target.member, "it has a node ID that cannot be banned, before it receives slots")
    if not knows_its_slots(state, target):
        return Wait(target.member, "it learns the new owners of its former slots")
    if not target.state_ok:
        return Wait(target.member, "it reports cluster_state:ok, before it receives slots")
    shard = next(shard for shard in shards if shard.primary is target)
    synced_replicas = [node for node in shard.nodes if node is not target and in_sync(node, target)]
    if state.spec.replicas and not synced_replicas and not _frees_capacity(state, transfer):
        return Wait(target.member, "it has a replica in sync, before it receives slots", WaitReason.REPLICA_SYNC)
    return None


def _frees_capacity(state: ClusterState, transfer: Transfer) -> bool:
    """Return whether the source must leave before the target's replicas, which are all missing, can be scheduled."""
    if not state.spec.no_spare_capacity or transfer.source.member.shard < state.spec.shards:
        return False
    members = state.spec.shard_members(transfer.target.member.shard)
    return all(
        state.missing_for(member, MISSING_MEMBER_TIMEOUT_S) for member in members if member != transfer.target.member
    )


def _limit_swap(transfer: Transfer, excess: Mapping[Member, int]) -> Transfer:
    """Limit a transfer to a target that is also a source. `excess` is each source's number of excess slots."""
    limit = max(1, len(transfer.target.slots) // SWAP_DIVISOR, -excess[transfer.target.member])
    return replace(transfer, slots=transfer.begun or transfer.slots.lowest(limit))


def _migration_step(state: ClusterState, transfer: Transfer, builder: PlanBuilder[Action]) -> Action | None:
    atomic = transfer.source.supports_atomic_migration and transfer.target.supports_atomic_migration
    method = state.spec.migration.method
    if method == "atomic" and not atomic:
        builder.block(
            f"{transfer.source.member} and {transfer.target.member} cannot migrate slots atomically: that requires "
            f"Valkey 9.0, but they run {transfer.source.version} and {transfer.target.version}",
            "Set `migration: {method: auto}`, or upgrade first.",
        )
        return None
    if not atomic or method == "keys" or transfer.begun:
        if problem := other_databases_problem((transfer.source, transfer.target)) or _version_conflict(state, transfer):
            builder.problems.append(problem)
            return None
        return _key_by_key_step(state, transfer, open_only=atomic and method != "keys")
    return _atomic_step(transfer, builder)


def _version_conflict(state: ClusterState, transfer: Transfer) -> Blocked | None:
    """Return `Blocked` if the source runs Valkey 9 or later and the older target cannot read its keys, else None.

    An upgrade migrates no slots until the rollout has finished (`ClusterSpec.keep_slots`), so this happens only if the
    spec has the older version.
    """
    source = transfer.source
    target = transfer.target
    if not source.supports_atomic_migration or target.supports_atomic_migration:
        return None
    return Blocked(
        f"{source.member} runs Valkey {source.version} and {target.member} runs {target.version}, which cannot "
        "read the keys of a newer server",
        f'Run `pulumi up` with `version: "{minor_version(source.version)}"` and `shards: {state.spec.shards}`. '
        "It upgrades "
        "all members first and then migrates the slots.",
    )


def _atomic_step(transfer: Transfer, builder: PlanBuilder[Action]) -> Action | None:
    """Return the next atomic migration, or None if one to this target is running or none can start.

    The server rejects a migration while it has open slots. It also rejects slots that are part of another running
    migration, which may be to a node whose failure it has not detected yet.
    """
    source = transfer.source
    target = transfer.target
    if any(job.other_id == target.node_id for job in source.running_jobs):
        return None
    if source.migrating or target.importing or source.importing:
        builder.symptom(source.member, "its open slots are closed, before it migrates others")
        return None
    free = transfer.slots - union(job.slots for job in source.running_jobs)
    if not free:
        return None
    count = max(1, len(source.slots))
    limit_by_keys = MAX_KEYS_PER_JOB * count // max(1, source.keys)
    limit_by_bytes = MAX_BYTES_PER_JOB * count // max(1, source.dataset_bytes)
    slots = free.lowest(max(1, _floor_power_of_two(min(limit_by_keys, limit_by_bytes))))
    return MigrateSlots(
        source.member, target.member, target.node_id, slots, first=not target.slots, untouched=_is_untouched(target)
    )


def _is_untouched(target: NodeView) -> bool:
    """Return whether the node owns no slots and is not receiving any."""
    return not (target.slots or target.importing or target.is_migrating_slots)


def _floor_power_of_two(count: int) -> int:
    """Round down to a power of two.

    This keeps a step identical across passes while clients write, so that its failures can be counted.
    """
    return 1 << (count.bit_length() - 1) if count else 0


def _key_by_key_step(state: ClusterState, transfer: Transfer, *, open_only: bool) -> Action:
    """Return a `MigrateKeys` step for the open slots and, unless `open_only` is set, a limited number of new ones."""
    source = transfer.source
    target = transfer.target
    limit_by_keys = _floor_power_of_two(MAX_OPEN_KEYS * max(1, len(source.slots)) // max(1, source.keys))
    limit = min(MAX_OPEN_SLOTS, max(MIN_OPEN_SLOTS, limit_by_keys)) if target.slots else 1
    more = 0 if open_only else max(0, limit - len(transfer.begun))
    slots = transfer.begun | (transfer.slots - transfer.begun).lowest(more)
    return MigrateKeys(
        source.member,
        source.node_id,
        target.member,
        target.node_id,
        slots,
        begun=transfer.begun,
        first=not target.slots,
        untouched=_is_untouched(target),
        pipeline=state.spec.migration.pipeline,
    )
