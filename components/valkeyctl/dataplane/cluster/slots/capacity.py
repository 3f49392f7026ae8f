"""Whether migrated slots fit into the memory of their target shards.

If they do not, the result depends on `maxmemory-policy`: `noeviction` rejects writes, `volatile-*` rejects them once no
key with a TTL is left, and `allkeys-*` evicts keys, as intended for a cache. Any other eviction needs consent.

Sizes are estimates: the key count of a slot times the average key size of its server. A small excess over `maxmemory`
therefore causes only a warning.
"""

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster.plan import ClusterPlan
from valkeyctl.dataplane.cluster.shards import decide_shards
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.cluster.slots.migrate import measure_slots, outgoing_slots
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.cluster.steps import Action, MigrateKeys, MigrateSlots
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.directives.eviction import DEFAULT_POLICY, MAXMEMORY_POLICY
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.model import MAX_SHARDS, ClusterSpec, Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.plan import Blocked, Steps, merge_blocked
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.view import ClusterView

MAXMEMORY = "maxmemory"
OVERFULL_RATIO = 1.03
"""The multiple of `maxmemory` above which an estimate certainly does not fit."""
_MAX_SHOWN = 4
_UNKNOWN = Memory(0, "")

ShardSettings = Mapping[int, Mapping[str, str]]
"""Directives by shard. They differ if the Pods of a shard have less memory than the spec requests."""


@dataclass(frozen=True)
class OverfullShard:
    """A shard that would exceed `maxmemory` after a change. Sizes are in bytes.

    Attributes:
        needed: The estimated memory usage after the change.
        limit: `maxmemory`.
        unevictable: The part of `needed` that `policy` cannot evict.
        is_cache: See `stays_cache`.
    """

    shard: int
    needed: float
    limit: int
    unevictable: float
    policy: str
    is_cache: bool = False

    @classmethod
    def of(
        cls, shard: int, needed: float, expiring: float, limit: int, policy: str, *, previous_policy: str = ""
    ) -> OverfullShard:
        """Create the record of a shard in which keys with a TTL take `expiring` of the `needed` bytes."""
        if policy.startswith("allkeys-"):
            evictable = needed
        elif policy.startswith("volatile-"):
            evictable = expiring
        else:
            evictable = 0.0
        return cls(shard, needed, limit, needed - evictable, policy, stays_cache(previous_policy, policy))

    @property
    def rejects_writes(self) -> bool:
        """Return whether the shard would certainly reject writes."""
        return self.unevictable > OVERFULL_RATIO * self.limit

    @property
    def needs_consent(self) -> bool:
        """Return whether the shard would evict keys, although the instance is no cache."""
        return self.unevictable < self.needed and not self.is_cache


def stays_cache(policy_before: str, policy_after: str) -> bool:
    """Return whether both policies declare the instance a cache. A revert may bring `allkeys-*` back to a store."""
    return policy_before.startswith("allkeys-") and policy_after.startswith("allkeys-")


def overfull_shards(state: ClusterState, keys: Mapping[int, int], settings: ShardSettings) -> tuple[OverfullShard, ...]:
    """Return the shards that would grow and exceed `maxmemory`.

    Args:
        keys: The key count of each slot to migrate. A missing slot counts as empty.
        settings: The `maxmemory` and `maxmemory-policy` that each shard is about to get. Missing settings default to
            its primary's live value.
    """
    return _over_limit(state, *_net_bytes(state, keys), settings)


def fits_without_counting(state: ClusterState, settings: ShardSettings) -> bool:
    """Return whether every target could hold all the data of its sources, so that keys need not be counted.

    See `overfull_shards` for `settings`.
    """
    incoming = defaultdict[int, float](float)
    for member, shard, _ in _transfers(state):
        incoming[shard] += (state.view.nodes[member].memory or _UNKNOWN).data
    return not _over_limit(state, incoming, defaultdict(float), settings)


def _over_limit(
    state: ClusterState,
    incoming: Mapping[int, float],
    incoming_expiring: Mapping[int, float],
    settings: ShardSettings,
) -> tuple[OverfullShard, ...]:
    primaries = {shard.index: shard.primary for shard in decide_shards(state)}
    result: list[OverfullShard] = []
    for shard in range(state.spec.shards):
        primary = primaries.get(shard)
        memory = primary.memory if primary is not None and primary.memory else _UNKNOWN
        desired = settings.get(shard, {})
        limit = int(desired.get(MAXMEMORY, memory.limit))
        policy = desired.get(MAXMEMORY_POLICY, memory.policy) or DEFAULT_POLICY
        needs = memory.used + incoming[shard]
        if incoming[shard] <= 0 or not 0 < limit < needs:
            continue
        expiring = memory.expiring_data + incoming_expiring[shard]
        # A shard that is yet to be added has no policy of its own.
        result.append(OverfullShard.of(shard, needs, expiring, limit, policy, previous_policy=memory.policy or policy))
    return tuple(result)


def _transfers(state: ClusterState) -> Iterator[tuple[Member, int, SlotSet]]:
    """Yield the source member, the target shard and the slots of each pending migration."""
    for member, owned in state.owned.items():
        for shard, wanted in enumerate(state.target):
            if shard != member.shard and (slots := owned & wanted):
                yield member, shard, slots


def _net_bytes(state: ClusterState, keys: Mapping[int, int]) -> tuple[Mapping[int, float], Mapping[int, float]]:
    """Return the net bytes that each shard gains: in total, and in keys with a TTL."""
    total = defaultdict[int, float](float)
    expiring = defaultdict[int, float](float)
    for member, shard, slots in _transfers(state):
        memory = state.view.nodes[member].memory or _UNKNOWN
        size = memory.data * _fraction(sum(keys.get(slot, 0) for slot in slots), memory.keys)
        for index, delta in ((shard, size), (member.shard, -size)):
            total[index] += delta
            expiring[index] += delta * _fraction(memory.expiring, memory.keys)
    return total, expiring


def _fraction(part: int, of: int) -> float:
    return min(1.0, part / of) if of else 0.0


def capacity_blocked(shards: Sequence[OverfullShard]) -> Blocked | None:
    """Return `Blocked` if a shard would certainly reject writes after the migration, otherwise None."""
    full = [entry for entry in shards if entry.rejects_writes]
    if not full:
        return None
    return Blocked(
        f"the slots do not fit into the memory of their target shards: {describe_overfull(full)}, and "
        f"`{full[0].policy}` would reject writes",
        "Increase `resources.limits.memory` or `config.maxmemory`, add shards, or revert the change to `shards` or "
        "the slot layout.",
    )


def eviction_blocked(shards: Sequence[OverfullShard], consent_line: str) -> Blocked | None:
    """Return `Blocked` if the migration would evict keys without consent. `consent_line` is "" if it has consent."""
    evicting = [entry for entry in shards if entry.needs_consent]
    if not evicting or not consent_line:
        return None
    return Blocked(
        f"the slots fit into their target shards only after an eviction: {capacity_warning(evicting)}",
        f"Increase `resources.limits.memory` or `config.maxmemory`, or keep the previous shards and slots. To evict "
        f"those keys, set {consent_line}.",
    )


def capacity_warning(shards: Sequence[OverfullShard]) -> str:
    """Return a warning about the effect of migrating despite the crowded shards, or "" if there are none."""
    if not shards:
        return ""
    policy = shards[0].policy
    over = sum(entry.needed - entry.limit for entry in shards)
    if shards[0].unevictable < shards[0].needed:
        return f"`{policy}` will evict {format_bytes(over)} of keys: {describe_overfull(shards)}"
    return f"shards will be full, and `{policy}` will reject writes: {describe_overfull(shards)}"


def describe_overfull(shards: Sequence[OverfullShard]) -> str:
    """Return the usage and the `maxmemory` of the first few shards."""
    lines = [
        f"shard {entry.shard} would need {format_bytes(entry.needed)} (`maxmemory` is {format_bytes(entry.limit)})"
        for entry in shards[:_MAX_SHOWN]
    ]
    return ", ".join(lines) + (f", and {len(shards) - _MAX_SHOWN} more" if len(shards) > _MAX_SHOWN else "")


SETTINGS_TIMEOUT_S = 20.0
"""How long to wait for the servers to get the desired `maxmemory`. Agents apply it within a second or two."""
COUNT_TIMEOUT_S = 4.0
"""The timeout for counting keys. The slots of a server that does not reply count as empty."""


@dataclass
class CapacityCheck:
    """The state of the capacity check during one `pulumi up`.

    It passes once per `pulumi up` and is not repeated during the migration, because a half-finished rebalance is worse
    than a full shard. Migrations that have already started always continue.

    Attributes:
        settings: The desired settings that are applied to running servers.
        operation: Receives a warning if keys will be evicted or shards will be full.
        keys: The key count of each slot to migrate, or None until it has been queried.
        consent_line: The line of the spec that an eviction needs, or "" if the spec has it.
        allows_full_shards: Whether only an eviction blocks the migration, and rejected writes do not.
    """

    dialer: Dialer
    settings: ShardSettings
    operation: Operation
    keys: Mapping[int, int] | None = None
    consent_line: str = ""
    allows_full_shards: bool = False
    _until: float | None = None
    _passed: bool = False

    def needs_more_memory(self, spec: ClusterSpec, view: ClusterView) -> bool:
        """Return whether the slots exceed the servers' current memory limits, so that migration must wait. Read-only.

        Raises `errors.BlockedError` if they do not fit with the desired settings either, before anything has been
        changed.
        """
        state = ClusterState(spec, view)
        if fits_without_counting(state, self.settings) and fits_without_counting(state, {}):
            return False
        keys = self._count_keys(state, view)
        blocked = self._blocked(overfull_shards(state, keys, self.settings))
        if blocked is not None:
            raise errors.BlockedError(blocked.reason, remedy=blocked.remedy, view=view)
        return bool(overfull_shards(state, keys, {}))

    def filter_plan(self, spec: ClusterSpec, view: ClusterView, next_plan: ClusterPlan) -> ClusterPlan:
        """Return the plan, without new slot migrations if memory settings are pending or the slots do not fit.

        Read-only. Counts the keys on the source nodes once.
        """
        if (
            self._passed
            or not isinstance(next_plan, Steps)
            or all(_without_new_slots(step) == step for step in next_plan.actions)
        ):
            return next_plan
        state = ClusterState(spec, view)
        now = time.monotonic()
        self._until = self._until or now + SETTINGS_TIMEOUT_S
        keys = self._count_keys(state, view)
        crowded_shards = overfull_shards(state, keys, {})
        pending = self._pending_setting(state)
        # If the slots fit with both the live and the desired settings, do not wait: those may need new Pods.
        may_wait = now < self._until
        if pending is not None and may_wait and (crowded_shards or overfull_shards(state, keys, self.settings)):
            return _without_moves(next_plan, pending)
        blocked = self._blocked(crowded_shards)
        if blocked is not None:
            return _without_moves(next_plan, blocked)
        if crowded_shards:
            self.operation.warn(capacity_warning(crowded_shards))
        self._passed = True
        return next_plan

    def _blocked(self, shards: Sequence[OverfullShard]) -> Blocked | None:
        full = None if self.allows_full_shards else capacity_blocked(shards)
        return full or eviction_blocked(shards, self.consent_line)

    def _count_keys(self, state: ClusterState, view: ClusterView) -> Mapping[int, int]:
        """Return the key count of each slot to migrate. The servers are queried only once."""
        if self.keys is None:
            with ConnectionPool(self.dialer, timeout_s=COUNT_TIMEOUT_S, max_parallel=MAX_SHARDS) as pool:
                self.keys = measure_slots(pool, outgoing_slots(state), view.endpoints).keys
        return self.keys

    def _pending_setting(self, state: ClusterState) -> Wait | None:
        """Return a wait for the first primary whose memory settings differ from the desired ones, or None."""
        for shard in decide_shards(state):
            memory = shard.primary.memory if shard.primary is not None and shard.index < state.spec.shards else None
            live = {MAXMEMORY: str(memory.limit), MAXMEMORY_POLICY: memory.policy} if memory is not None else {}
            for name, value in live.items():
                if shard.primary is not None and self.settings.get(shard.index, {}).get(name, value) != value:
                    return Wait(shard.primary.member, f"it has the desired {name}, before slots migrate")
        return None


def _without_new_slots(step: Action) -> Action | None:
    """Return the step without the slots whose migration has not started, or None if nothing remains."""
    if isinstance(step, MigrateSlots):
        return None
    if isinstance(step, MigrateKeys) and step.slots != step.begun:
        return replace(step, slots=step.begun) if step.begun else None
    return step


def _without_moves(next_plan: Steps[Action], reason: Wait | Blocked) -> ClusterPlan:
    actions = tuple(remainder for step in next_plan.actions if (remainder := _without_new_slots(step)) is not None)
    if isinstance(reason, Wait):
        return replace(next_plan, actions=actions, waits=(*next_plan.waits, reason))
    blocked = merge_blocked([reason, *([next_plan.blocked] if next_plan.blocked else [])])
    return replace(next_plan, actions=actions, blocked=blocked) if actions or next_plan.waits else blocked
