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
from valkeyctl.dataplane.plan import Blocked, Gathered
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
# Slot ownership: resolve conflicting claims and assign unowned slots. These rules move no keys.


def settle_claims(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action]) -> None:
    """Resolve conflicting claims by dropping that of a node without keys. Block if both sides hold keys."""
    for one, other, slots in k.disputes:
        if one.keys and other.keys:
            found.refuse(
                f"{one.member} and {other.member} are not connected, both claim slots {slots}, and both hold keys",
                "Inspect both nodes, and run FLUSHALL on the one whose keys you do not need.",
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
            # If the second owner holds keys, its slots are migrated to the primary instead.
            if not node.keys and not node.running_jobs and not k.disputes:
                found.do(DropSlots(node.member, k.owned[node.member]))


def assignable(k: ClusterState, shards: Sequence[Shard], shard: Shard) -> SlotSet:
    """Return the unowned slots that may be assigned to the shard's primary now."""
    if _all_disks_are_empty(k) or k.must_wait_for:
        return EMPTY
    return k.target[shard.index] & _unowned_slots(k, shards)


def assign_slots(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action], *, apart: Set[Member]) -> None:
    """Plan the assignment of unowned slots to each shard's primary, except for the members in `apart`.

    Never assigns slots that a missing member may own or that a replica of a lost owner may take over. Slots whose data
    may be permanently lost require `allowDataLoss`.
    """
    if _all_disks_are_empty(k):
        _refuse_to_form_on_empty_disks(k, found)
        return
    if k.forgotten:
        _refuse_emptied_shards(k, found)
    unowned = _unowned_slots(k, shards)
    epoch = k.newest_epoch
    for shard in shards:
        slots = k.target[shard.index] & unowned
        if shard.waits_for:
            found.wait(k.spec.shard_members(shard.index)[0], shard.waits_for)
        if shard.problem is not None:
            found.problems.append(shard.problem)
        if not slots or shard.primary is None:
            continue
        if k.must_wait_for:
            names = ", ".join(map(str, k.must_wait_for))
            late = k.spec.formed and all(k.silent_for(member, PATIENCE_S) for member in k.must_wait_for)
            hint = "; to continue without it, set `allowDataLoss: true`" if late else ""
            found.wait(shard.primary.member, f"{names} responds: it may own slots {slots}{hint}")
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


def _unowned_slots(k: ClusterState, shards: Sequence[Shard]) -> SlotSet:
    if k.strangers:
        return EMPTY  # A foreign node may own some: peers ignore its claim if they know an owner with a newer epoch.
    given_up = frozenset[str]().union(*(shard.given_up for shard in shards))
    return (k.free - k.forgotten) | union(k.lost[node_id] for node_id in given_up)


def _all_disks_are_empty(k: ClusterState) -> bool:
    return k.spec.formed and k.spec.persistent and not k.spec.accept_data_loss and k.empty_throughout


def _refuse_to_form_on_empty_disks(k: ClusterState, found: Gathered[Action]) -> None:
    """Block when all PVCs are empty. PVCs outlive Pods, so the user needs to know that something happened to them."""
    if k.view.missing:
        for member in k.view.missing:
            found.wait(member, "it responds: the volumes of all other members are empty")
        return
    found.refuse(
        "the instance was Ready before, but all its volumes are empty: its data is gone",
        "Restore the volumes, or set `allowDataLoss: true` for the instance to recreate it empty.",
    )


def _refuse_emptied_shards(k: ClusterState, found: Gathered[Action]) -> None:
    """Block when a shard came back empty and its former owner was removed with `CLUSTER FORGET`."""
    names = " and ".join(f"shard {index}" for index in k.emptied)
    found.refuse(
        f"slots {k.forgotten} have no owner, and {names} restarted without data: their keys are gone",
        f"{way_back(k)} {CONSENT}",
        *(member for index in k.emptied for member in k.spec.shard_members(index)),
    )


def _assign_in_a_cluster(
    primary: NodeView, slots: SlotSet, owners: Container[str], found: Gathered[Action], *, lost: bool
) -> None:
    """Assign the slots that the primary considers free, and drop its outdated records of live owners."""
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
# Reset empty members whose node ID may be banned, before they get their first slots.
#
# CLUSTER FORGET bans an ID for a minute, and the ban spreads by gossip: each receiver drops the node and its slots. A
# banned node looks like any other (see `shards.NewNodeTracker`), because it keeps sending MEET and is known until the
# next ping. Slots assigned in that window would vanish from the other nodes' tables and go unserved. An empty node
# loses nothing in a reset, so it gets a new ID whenever there is doubt.


def start_anew(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action]) -> Set[Member]:
    """Plan a reset for members that are about to get their first slots under an ID that may be banned.

    Returns those members. They must get no slots and no `CLUSTER MEET` before the reset.
    """
    primaries = ((shard, shard.primary) for shard in shards if shard.primary is not None)
    to_reset = {node.member for shard, node in primaries if _may_be_banned(k, node) and _takes_slots(k, shards, shard)}
    for member in sorted(to_reset):
        found.do(ResetNode(member))
    return to_reset


def _takes_slots(k: ClusterState, shards: Sequence[Shard], shard: Shard) -> bool:
    """Return whether the shard is about to get slots, by assignment or migration."""
    from_others = k.spec.may_move and not k.disputes and k.target[shard.index] & union(k.owned.values())
    return bool(from_others or assignable(k, shards, shard))


def _may_be_banned(k: ClusterState, node: NodeView) -> bool:
    """Return whether the node and its replicas are empty, and its ID was in the cluster before this run saw it."""
    if node.fresh or not node.is_empty:
        return False
    if any(other.primary_id == node.node_id and other.keys for other in k.nodes.values()):
        return False
    entries = [peer for other in k.nodes.values() if (peer := other.peers.get(node.node_id)) is not None]
    return bool(entries or node.peers) and not any(peer.slots for peer in entries)


# ----------------------------------------------------------------------------------------------------------------------
# Slot migration between live shards: as few slots as possible, directly to their target, from several sources at once.
#
# A target must be serving, be known to all nodes and, if replicas are configured, have one in sync. A new shard is
# therefore completed before it gets slots, and a leaving shard is drained before it is removed. The replica is not
# required if it cannot be scheduled until the leaving members are gone (`Spec.no_room`).
#
# No node is a source and a target at the same time. A target raises its epoch, which overrides all older claims. If it
# had just migrated slots away and not yet learned of their new owner, it would reclaim them without their keys.
#
# Shards that swap slots alternate in small parts, so that neither has to hold the data of both. In a key-by-key
# migration, a shard without slots first gets a single slot, which limits the damage if it loses its primary.
#
# A running atomic migration is never canceled, even if it is no longer wanted; it finishes, and its slots migrate back.
# A cancellation during the ownership change lets the source accept writes that are then lost.

MOST_KEYS_AT_ONCE = 500_000
"""The approximate key limit of one atomic migration. A failed job restarts from zero, and progress shows per job."""
MOST_BYTES_AT_ONCE = 1 << 30
"""The approximate byte limit of one atomic migration. Servers send large values at about 100 MB/s."""
SWAPPED_PART = 8
"""A shard that is both a target and a source receives 1/SWAPPED_PART of its slot count at a time, or what it lacks."""
MOST_OPEN, FEWEST_OPEN = 1024, 8
"""The bounds on the number of slots that one key-by-key migration opens at a time."""
MOST_OPEN_KEYS = 20_000
"""The approximate number of keys in those open slots, which keeps each slot open only briefly."""


@dataclass(frozen=True)
class Transfer:
    """Slots to migrate from the source `giver` to the target `taker`. `begun` is the subset that is already open."""

    giver: NodeView
    taker: NodeView
    slots: SlotSet
    begun: SlotSet


def move_slots(k: ClusterState, shards: Sequence[Shard], found: Gathered[Action]) -> None:
    """Plan the migration of slots that are on the wrong live shard, and wait for running atomic migrations."""
    if k.disputes:
        return
    transfers = list(_transfers(k, shards))
    found.to_move = union(one.slots for one in transfers)
    for node in k.view.nodes.values():
        for job in node.running_jobs:
            found.wait(
                node.member,
                f"{counted(job.slots)} finish migrating to {k.view.member_of_id.get(job.other_id, 'a node')}",
            )
    if not k.spec.may_move:
        _refuse_migration(transfers, found)
        return
    roles = Roles.of(k, found)
    # Started migrations go first, then the sources with the most excess slots.
    excess = {one.giver.member: len(one.giver.slots) - len(k.target[one.giver.member.shard]) for one in transfers}
    for one in sorted(transfers, key=lambda one: (not one.begun, -excess[one.giver.member])):
        wait = _target_not_ready(k, shards, one)
        if wait is not None:
            found.symptoms.append(wait)
            continue
        if not all_is_heard(k, one.giver, one.taker, one.slots, found):
            continue
        if not roles.allow(one.giver, one.taker, k.spec.migration.max_parallel):
            found.symptom(one.taker.member, f"{one.giver.member} can start migrating {len(one.slots)} slots to it")
            continue
        step = _migration_step(k, _limit_swap(one, excess) if one.taker.member in excess else one, found)
        if step is not None:
            found.do(step)


def _transfers(k: ClusterState, shards: Sequence[Shard]) -> Iterator[Transfer]:
    """Yield the required migrations. Skips slots whose target shard has no primary yet."""
    targets = {shard.index: shard.primary for shard in shards if shard.primary is not None}
    for member in sorted(k.owned):
        source = k.nodes[member]
        for shard, wanted in enumerate(k.target):
            slots, target = k.owned[member] & wanted, targets.get(shard)
            if slots and target is not None and target is not source:
                yield Transfer(source, target, slots, on_the_way(k, source, target) & slots)


def _refuse_migration(transfers: Sequence[Transfer], found: Gathered[Action]) -> None:
    if not transfers:
        return
    summary = ", ".join(f"{len(t.slots)} from {t.giver.member} to {t.taker.member}" for t in transfers[:4])
    more = f" and {len(transfers) - 4} more" if len(transfers) > 4 else ""
    found.refuse(
        f"{sum(len(t.slots) for t in transfers)} slots are not on their desired shard: {summary}{more}",
        "Run `pulumi up` to migrate them.",
        *dict.fromkeys(t.giver.member for t in transfers),
    )


def _target_not_ready(k: ClusterState, shards: Sequence[Shard], one: Transfer) -> Wait | None:
    """Return the condition to wait for before the target primary may receive slots, or None if there is none."""
    target = one.taker
    if not all(knows(node, target) and knows(target, node) for node in k.nodes.values() if node is not target):
        return Wait(target.member, "all nodes are connected to it, before it receives slots")
    if target.is_empty and not target.fresh:
        return Wait(target.member, "it has a node ID that cannot be banned, before it receives slots")
    if not knows_its_slots(k, target):
        return Wait(target.member, "it learns the new owners of its former slots")
    if not target.state_ok:
        return Wait(target.member, "it reports cluster_state:ok, before it receives slots")
    shard = next(shard for shard in shards if shard.primary is target)
    synced_replicas = [node for node in shard.nodes if node is not target and in_sync(node, target)]
    if k.spec.replicas and not synced_replicas and not _frees_capacity(k, one):
        return Wait(target.member, "it has a replica in sync, before it receives slots", WaitReason.REPLICA_SYNC)
    return None


def _frees_capacity(k: ClusterState, one: Transfer) -> bool:
    """Return whether the source must leave before the target's replicas, which are all missing, can be scheduled."""
    if not k.spec.no_room or one.giver.member.shard < k.spec.shards:
        return False
    members = k.spec.shard_members(one.taker.member.shard)
    return all(k.silent_for(member, PATIENCE_S) for member in members if member != one.taker.member)


def _limit_swap(one: Transfer, beyond: Mapping[Member, int]) -> Transfer:
    """Limit a transfer to a target that is also a source. `beyond` is each source's number of excess slots."""
    limit = max(1, len(one.taker.slots) // SWAPPED_PART, -beyond[one.taker.member])
    return replace(one, slots=one.begun or one.slots.lowest(limit))


def _migration_step(k: ClusterState, one: Transfer, found: Gathered[Action]) -> Action | None:
    atomic = one.giver.moves_atomically and one.taker.moves_atomically
    method = k.spec.migration.method
    if method == "atomic" and not atomic:
        found.refuse(
            f"{one.giver.member} and {one.taker.member} cannot migrate slots atomically: that requires Valkey 9.0, "
            f"but they run {one.giver.version} and {one.taker.version}",
            "Set `migration: {method: auto}`, or upgrade first.",
            one.giver.member,
            one.taker.member,
        )
        return None
    if not atomic or method == "keys" or one.begun:
        if problem := one_database_only((one.giver, one.taker)) or _version_conflict(k, one):
            found.problems.append(problem)
            return None
        return _key_by_key_step(k, one, begun_alone=atomic and method != "keys")
    return _atomic_step(one, found)


def _version_conflict(k: ClusterState, one: Transfer) -> Blocked | None:
    """Return `Blocked` if the source runs Valkey 9 or later and the older target cannot read its keys, else None.

    An upgrade migrates no slots until the rollout has finished (`Spec.slots_stay`), so this happens only if the spec
    has the older version.
    """
    source, target = one.giver, one.taker
    if not source.moves_atomically or target.moves_atomically:
        return None
    return Blocked(
        f"{source.member} runs Valkey {source.version} and {target.member} runs {target.version}, which cannot "
        "read the keys of a newer server",
        f'Run `pulumi up` with `version: "{line_of(source.version)}"` and `shards: {k.spec.shards}`. It upgrades '
        "all members first and then migrates the slots.",
        (source.member, target.member),
    )


def _atomic_step(one: Transfer, found: Gathered[Action]) -> Action | None:
    """Return the next atomic migration, or None if one to this target is running or none can start.

    The server rejects a migration while it has open slots. It also rejects slots that are part of another running
    migration, which may be to a node whose failure it has not detected yet.
    """
    source, target = one.giver, one.taker
    if any(job.other_id == target.node_id for job in source.running_jobs):
        return None
    if source.migrating or target.importing or source.importing:
        found.symptom(source.member, "its open slots are closed, before it migrates others")
        return None
    free = one.slots - union(job.slots for job in source.running_jobs)
    if not free:
        return None
    count = max(1, len(source.slots))
    limit_by_keys = MOST_KEYS_AT_ONCE * count // max(1, source.keys)
    limit_by_bytes = MOST_BYTES_AT_ONCE * count // max(1, source.dataset_bytes)
    slots = free.lowest(max(1, _floor_power_of_two(min(limit_by_keys, limit_by_bytes))))
    return MigrateSlots(
        source.member, target.member, target.node_id, slots, first=not target.slots, untouched=_is_untouched(target)
    )


def _is_untouched(taker: NodeView) -> bool:
    """Return whether the node owns no slots and is not receiving any."""
    return not (taker.slots or taker.importing or taker.is_moving_slots)


def _floor_power_of_two(count: int) -> int:
    """Round down to a power of two.

    This keeps a step identical across passes while clients write, so that its failures can be counted.
    """
    return 1 << (count.bit_length() - 1) if count else 0


def _key_by_key_step(k: ClusterState, one: Transfer, *, begun_alone: bool) -> Action:
    """Return a `MoveKeys` step for the open slots and, unless `begun_alone` is set, a limited number of new ones."""
    source, target = one.giver, one.taker
    limit_by_keys = _floor_power_of_two(MOST_OPEN_KEYS * max(1, len(source.slots)) // max(1, source.keys))
    limit = min(MOST_OPEN, max(FEWEST_OPEN, limit_by_keys)) if target.slots else 1
    more = 0 if begun_alone else max(0, limit - len(one.begun))
    slots = one.begun | (one.slots - one.begun).lowest(more)
    return MoveKeys(
        source.member,
        source.node_id,
        target.member,
        target.node_id,
        slots,
        begun=one.begun,
        first=not target.slots,
        untouched=_is_untouched(target),
        pipeline=k.spec.migration.pipeline,
    )
