"""`ClusterState`: slot owners, voters and stale nodes, derived from one observation. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, Layout, SlotSet, planned_layout, slots_moved, union
from valkeyctl.dataplane.cluster.stale_nodes import StaleKind, StaleNode, find_stale_nodes
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.view import Absent, ClusterView, JobState, NodeView, Role, Unreachable, UnreachableReason

MISSING_MEMBER_TIMEOUT_S = 10.0
"""How long to wait for a missing member that no node knows before continuing without it."""


@dataclass(frozen=True)
class ClusterState:
    """The spec, one observation, and the facts derived from them. Properties are computed lazily and cached."""

    spec: ClusterSpec
    view: ClusterView

    @cached_property
    def nodes(self) -> Mapping[Member, NodeView]:
        """Return the members that responded and take part in the cluster.

        The members of a leaving shard take part while that shard is `draining`.
        """
        leaving = set(self.spec.leaving)
        return {m: n for m, n in self.view.nodes.items() if m not in leaving or m.shard in self.draining}

    @cached_property
    def draining(self) -> tuple[int, ...]:
        """Return the leaving shards that still own slots or take part in a migration."""
        owning = {member.shard for member in self.owned} | set(self.shard_of_stale.values())
        moving: set[int] = set()
        for member, node in self.view.nodes.items():
            has_migration = node.is_migrating_slots or node.migrating or node.importing
            if (node.role is Role.PRIMARY and has_migration) or self.has_first_keys(node):
                moving.add(member.shard)
        return tuple(shard for shard in self.spec.leaving_shards if shard in owning or shard in moving)

    def has_first_keys(self, node: NodeView) -> bool:
        """Return whether a replica may hold the only copy of keys imported for its shard's first slots.

        That is the case if its primary was lost during the import. Valkey elects such a replica as if the primary had
        owned slots.
        """
        return bool(node.role is Role.REPLICA and node.importing and node.keys) and node.primary_id in self.stale_by_id

    @cached_property
    def released(self) -> Mapping[Member, NodeView]:
        """Return the leaving members that responded and are not part of a draining shard."""
        return {m: n for m, n in self.view.nodes.items() if m not in self.nodes}

    @cached_property
    def stale_nodes(self) -> tuple[StaleNode, ...]:
        """Return the stale nodes, sorted by ID."""
        return find_stale_nodes(self.spec, self.view)

    @cached_property
    def stale_by_id(self) -> Mapping[str, StaleNode]:
        """Return the stale nodes, keyed by ID."""
        return {stale.node_id: stale for stale in self.stale_nodes}

    @cached_property
    def foreign_nodes(self) -> tuple[StaleNode, ...]:
        """Return the foreign nodes, which receive the members' gossip."""
        return tuple(stale for stale in self.stale_nodes if stale.kind is StaleKind.FOREIGN)

    def may_return(self, stale: StaleNode) -> bool:
        """Return whether a stale node may return with its data.

        Agents do not know which members are leaving. A failed member outside their spec may still have a PVC, which
        only `pulumi up` can determine.
        """
        unknown = (
            not self.spec.allow_migration and stale.member is not None and stale.member not in self.spec.all_members
        )
        return unknown or stale.kind in (StaleKind.AWAY, StaleKind.UNDECLARED)

    @cached_property
    def owned(self) -> Mapping[Member, SlotSet]:
        """Return the slots that each reachable primary claims. As in Valkey, the higher epoch wins a conflict."""
        claimants = [n for n in self.view.nodes.values() if n.role is Role.PRIMARY and n.slots]
        claimants.sort(key=lambda n: (n.config_epoch, n.node_id), reverse=True)
        taken = 0
        owned = dict[Member, SlotSet]()
        for node in claimants:
            slots = SlotSet(node.slots.bits & ~taken)
            taken |= slots.bits
            if slots:
                owned[node.member] = slots
        return owned

    def owned_by(self, shard: int) -> SlotSet:
        """Return the slots that the reachable primaries of a shard own."""
        return union(slots for member, slots in self.owned.items() if member.shard == shard)

    @cached_property
    def conflicts(self) -> tuple[tuple[NodeView, NodeView, SlotSet], ...]:
        """Return the pairs of primaries that claim the same slots and do not know each other, with those slots.

        Nodes that know each other resolve such a conflict themselves, by epoch.
        """
        claimants = [n for n in self.view.nodes.values() if n.role is Role.PRIMARY and n.slots]
        return tuple(
            (first, other, first.slots & other.slots)
            for i, first in enumerate(claimants)
            for other in claimants[i + 1 :]
            if first.slots.bits & other.slots.bits
            and first.node_id not in other.peers
            and other.node_id not in first.peers
        )

    @cached_property
    def lost(self) -> Mapping[str, SlotSet]:
        """Return the slots that no reachable primary owns and that are attributed to a stale node, by its ID."""
        taken = union(self.owned.values()).bits
        lost = dict[str, SlotSet]()
        for stale in sorted(self.stale_nodes, key=lambda g: (g.config_epoch, g.node_id), reverse=True):
            slots = SlotSet(stale.claims.bits & ~taken)
            taken |= slots.bits
            if slots:
                lost[stale.node_id] = slots
        return lost

    @cached_property
    def free(self) -> SlotSet:
        """Return the slots that are not owned, `lost` or `in_handoff`."""
        known = union(self.owned.values()) | union(self.lost.values()) | union(self.in_handoff.values())
        return SlotSet.all() - known

    @cached_property
    def in_handoff(self) -> Mapping[Member, SlotSet]:
        """Return the unclaimed slots whose migration finished during the observation, by target.

        The target was observed just before the ownership change and the source just after it, so neither claims them.
        Treating them as free would reassign them while the target serves them.
        """
        claimed = union(node.slots for node in self.view.nodes.values() if node.role is Role.PRIMARY)
        in_handoff: dict[Member, SlotSet] = {}
        for node in self.view.nodes.values():
            newer = EMPTY
            for job in node.jobs:
                # Servers keep old jobs, newest first. Only the latest job of each slot counts.
                last = job.slots - newer
                newer = newer | job.slots
                if job.state is JobState.FAILED:
                    continue
                source_id = node.node_id if job.is_source else job.other_id
                target_id = job.other_id if job.is_source else node.node_id
                target = self.view.member_of_id.get(target_id)
                if target is None:
                    continue
                source_entry = self.view.nodes[target].peers.get(source_id)
                if source_entry is None:
                    continue
                if slots := (last & source_entry.slots) - claimed:
                    in_handoff[target] = in_handoff.get(target, EMPTY) | slots
        return in_handoff

    @cached_property
    def shard_of_stale(self) -> Mapping[str, int]:
        """Return the shard of each stale node with lost slots, inferred from its name, its replicas or its slots."""
        return {node_id: self._shard_of(self.stale_by_id[node_id], slots) for node_id, slots in self.lost.items()}

    @cached_property
    def held(self) -> Layout:
        """Return each shard's slots: those that are owned, lost, landing, or attributed to its members by peers.

        Slots in a running atomic migration count for the target, so that no plan works against the migration.
        """
        held = [EMPTY] * self.spec.span
        for member, slots in self.owned.items():
            held[member.shard] |= slots
        for node_id, slots in self.lost.items():
            held[self.shard_of_stale[node_id]] |= slots
        for shard, slots in enumerate(self._believed_layout):
            held[shard] |= slots
        for member, slots in self.in_handoff.items():
            held[member.shard] |= slots
        for member, node in self.view.nodes.items():
            for job in node.running_jobs:
                to = self.view.member_of_id.get(job.other_id)
                in_flight = job.slots & self.owned.get(member, EMPTY)
                if to is not None and to.shard < self.spec.shards:
                    held[member.shard] -= in_flight
                    held[to.shard] |= in_flight
        return tuple(held)

    @cached_property
    def target(self) -> Layout:
        """Return the layout to reconcile toward now.

        It is the spec's layout if that is explicit or needs the fewest migrations, otherwise the nearest balanced
        layout. Leaving shards are included with no slots. With `ClusterSpec.keep_slots`, every shard keeps its slots.
        """
        final = self._final_layout
        if not self.spec.keep_slots:
            return final
        lost = union(self.lost.values())
        kept = tuple(slots - lost for slots in self.held)
        unassigned = SlotSet.all() - union(kept)
        return tuple(current | (wanted & unassigned) for current, wanted in zip(kept, final, strict=True))

    @cached_property
    def _final_layout(self) -> Layout:
        """Return the target layout without regard to `ClusterSpec.keep_slots`."""
        spec = self.spec
        padding = (EMPTY,) * (spec.span - spec.shards)
        desired = spec.layout + padding
        if spec.explicit:
            return desired
        nearest = planned_layout(spec.shards, self.held) + padding
        return desired if slots_moved(self.held, desired) <= slots_moved(self.held, nearest) else nearest

    @cached_property
    def voter_ids(self) -> frozenset[str]:
        """Return the IDs of the voters: all primaries with slots, reachable or not."""
        return frozenset({self.nodes[m].node_id for m in self.owned} | set(self.lost))

    @cached_property
    def majority_possible(self) -> bool:
        """Return whether the voters that responded or may return are a majority."""
        gone = sum(1 for node_id in self.lost if self.stale_by_id[node_id].kind is StaleKind.GONE)
        return len(self.voter_ids) - gone > len(self.voter_ids) // 2

    @cached_property
    def majority_reachable(self) -> bool:
        """Return whether the voters that responded are a majority, so that an election can succeed."""
        return len(self.owned) > len(self.voter_ids) // 2

    @cached_property
    def takeover_due(self) -> bool:
        """Return whether the user's `takeover` setting allows a failover without a majority now.

        The voters that are permanently gone or have been missing for the configured time must leave the others without
        a majority, even if all of those return.
        """
        after_s = self.spec.takeover_after_s
        if after_s is None or self.majority_reachable:
            return False
        abandoned = sum(1 for node_id in self.lost if self._is_abandoned(self.stale_by_id[node_id], after_s))
        return len(self.voter_ids) - abandoned <= len(self.voter_ids) // 2

    def missing_for(self, member: Member, at_least_s: float) -> bool:
        """Return whether the member has been absent or unreachable for at least `at_least_s` seconds.

        A loading member never counts, however long it takes, because it is about to return with its data.
        """
        outcome = self.view.missing.get(member)
        is_loading = isinstance(outcome, Unreachable) and outcome.reason is UnreachableReason.LOADING
        return outcome is not None and not is_loading and outcome.for_s >= at_least_s

    def _is_abandoned(self, stale: StaleNode, after_s: float) -> bool:
        if stale.kind is StaleKind.GONE:
            return True
        if stale.kind is not StaleKind.AWAY or stale.seen_alive:
            return False
        if stale.member is not None:
            return self.missing_for(stale.member, after_s)
        # Its host name is unknown, so it may be any of the missing members.
        return all(self.missing_for(member, after_s) for member in self.view.missing)

    @cached_property
    def all_empty(self) -> bool:
        """Return whether no reachable member owns a slot, knows a slot owner or holds a key.

        That is the case before the cluster is first formed and after all data has been lost.
        """
        return not self.owned and not self.lost and not any(node.keys for node in self.nodes.values())

    @cached_property
    def awaited(self) -> Mapping[Member, Unreachable | Absent]:
        """Return the missing members that are needed, which excludes leaving members without slots."""
        leaving = set(self.spec.leaving)
        owning = {self.stale_by_id[node_id].member for node_id in self.lost}
        return {m: outcome for m, outcome in self.view.missing.items() if m not in leaving or m in owning}

    @cached_property
    def unknown_members(self) -> tuple[Member, ...]:
        """Return the missing members that no node knows, so that their slots and data are unknown."""
        known_away = {stale.member for stale in self.stale_nodes if stale.kind is StaleKind.AWAY}
        return tuple(member for member in self.view.missing if member not in known_away)

    @cached_property
    def must_wait_for(self) -> tuple[Member, ...]:
        """Return the unknown members that block slot assignment, because they may own the slots or their data."""
        needed = (
            set(self.unknown_members) - self.view.without_data
            if self.spec.formed and not self.spec.accept_data_loss
            else set()
        )
        return tuple(
            m for m in self.unknown_members if m in needed or not self.missing_for(m, MISSING_MEMBER_TIMEOUT_S)
        )

    @cached_property
    def loss_accepted(self) -> bool:
        """Return whether slots without any remaining copy may be assigned to empty nodes.

        That requires `allowDataLoss`, unless the instance has never been Ready and so no client relied on it.
        """
        return self.spec.accept_data_loss or not self.spec.formed

    @cached_property
    def forgotten(self) -> SlotSet:
        """Return the free slots that belonged to a lost shard. They stay unassigned without `allowDataLoss`.

        No node records their former owner. But if a shard of a previously Ready instance is empty while others hold
        keys, it has lost its data. This applies only with PVCs: without them, the shard's Pods may simply have started
        last after a full restart, and nothing could be recovered.
        """
        settled = self.loss_accepted or not self.spec.persistent
        if settled or not self.free or not any(node.keys for node in self.nodes.values()):
            return EMPTY
        return self.free if self.emptied else EMPTY

    @cached_property
    def emptied(self) -> tuple[int, ...]:
        """Return the shards that should own slots and have reachable members, none of which has a slot or a key."""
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
        """Return the highest epoch that any node knows."""
        peers = (peer.config_epoch for entries in self.view.entries.values() for peer in entries)
        return max(max((n.current_epoch for n in self.nodes.values()), default=0), max(peers, default=0))

    @cached_property
    def _believed_layout(self) -> Layout:
        """Return, by shard, the free slots that peers still attribute to a reachable member."""
        free = self.free
        believed = [EMPTY] * self.spec.span
        if not free:
            return tuple(believed)
        owners = self.view.member_of_id
        for node in self.view.nodes.values():
            for node_id, peer in node.peers.items():
                if node_id in owners and peer.slots.bits & free.bits:
                    slots = peer.slots & free
                    believed[owners[node_id].shard] |= slots
                    free -= slots
        return tuple(believed)

    def _shard_of(self, stale: StaleNode, slots: SlotSet) -> int:
        known = {*range(self.spec.shards), *self.spec.leaving_shards}
        if stale.member is not None and stale.member.shard in known:
            return stale.member.shard
        replicas = [m for m, n in self.view.nodes.items() if n.primary_id == stale.node_id]
        if replicas:
            return min(replicas).shard
        return max(range(self.spec.shards), key=lambda s: len(self.spec.layout[s] & slots))
