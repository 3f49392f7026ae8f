"""Whether migrated slots fit into the memory of their target shards. Pure.

If they do not, the result depends on `maxmemory-policy`: `noeviction` rejects writes, `volatile-*` rejects them once no
key with a TTL is left, and `allkeys-*` evicts keys, as intended for a cache.

Sizes are estimates: the key count of a slot times the average key size of its server. A small excess over `maxmemory`
therefore causes only a warning.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from valkeyctl.dataplane.cluster.shards import decide_shards
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.info import Memory
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Blocked
from valkeyctl.dataplane.progress import amount
from valkeyctl.dataplane.slots import SlotSet

LIMIT, POLICY = "maxmemory", "maxmemory-policy"
SURE = 1.03
"""The multiple of `maxmemory` above which an estimate certainly does not fit."""
NO_POLICY = "noeviction"
"""Valkey's default `maxmemory-policy`."""
_MAX_SHOWN = 4
_UNKNOWN = Memory(0, "")


@dataclass(frozen=True)
class Crowded:
    """A shard that would exceed `maxmemory` after the migration. Sizes are in bytes.

    Attributes:
        needs: The estimated memory usage after the migration.
        limit: `maxmemory`.
        stays: The part of `needs` that `policy` cannot evict.
    """

    shard: int
    needs: float
    limit: int
    stays: float
    policy: str

    @property
    def refuses_writes(self) -> bool:
        """Return whether the shard would certainly reject writes."""
        return self.stays > SURE * self.limit


def crowded(k: ClusterState, keys: Mapping[int, int], settings: Mapping[str, str]) -> tuple[Crowded, ...]:
    """Return the shards that would grow and exceed `maxmemory`.

    Args:
        keys: The key count of each slot to migrate. A missing slot counts as empty.
        settings: The `maxmemory` and `maxmemory-policy` that all servers are about to get. Missing settings default to
            each server's live value.
    """
    return _over_limit(k, *_net_bytes(k, keys), settings)


def fits_anyway(k: ClusterState, settings: Mapping[str, str]) -> bool:
    """Return whether every target could hold all the data of its sources, so that keys need not be counted.

    See `crowded` for `settings`.
    """
    incoming = defaultdict[int, float](float)
    for member, shard, _ in _transfers(k):
        incoming[shard] += (k.view.nodes[member].memory or _UNKNOWN).data
    return not _over_limit(k, incoming, defaultdict(float), settings)


def _over_limit(
    k: ClusterState, gets: Mapping[int, float], gets_expiring: Mapping[int, float], settings: Mapping[str, str]
) -> tuple[Crowded, ...]:
    primaries = {shard.index: shard.primary for shard in decide_shards(k)}
    result: list[Crowded] = []
    for shard in range(k.spec.shards):
        primary = primaries.get(shard)
        memory = (primary.memory if primary is not None else None) or _UNKNOWN
        limit, policy = int(settings.get(LIMIT, memory.limit)), settings.get(POLICY, memory.policy) or NO_POLICY
        needs = memory.used + gets[shard]
        if gets[shard] <= 0 or not 0 < limit < needs:
            continue
        expiring = memory.data * _fraction(memory.expiring, memory.keys) + gets_expiring[shard]
        evictable = needs if policy.startswith("allkeys-") else expiring if policy.startswith("volatile-") else 0.0
        result.append(Crowded(shard, needs, limit, needs - evictable, policy))
    return tuple(result)


def _transfers(k: ClusterState) -> Iterator[tuple[Member, int, SlotSet]]:
    """Yield the source member, the target shard and the slots of each pending migration."""
    for member, owned in k.owned.items():
        for shard, wanted in enumerate(k.target):
            if shard != member.shard and (slots := owned & wanted):
                yield member, shard, slots


def _net_bytes(k: ClusterState, keys: Mapping[int, int]) -> tuple[Mapping[int, float], Mapping[int, float]]:
    """Return the net bytes that each shard gains: in total, and in keys with a TTL."""
    total, expiring = defaultdict[int, float](float), defaultdict[int, float](float)
    for member, shard, slots in _transfers(k):
        memory = k.view.nodes[member].memory or _UNKNOWN
        size = memory.data * _fraction(sum(keys.get(slot, 0) for slot in slots), memory.keys)
        for index, delta in ((shard, size), (member.shard, -size)):
            total[index] += delta
            expiring[index] += delta * _fraction(memory.expiring, memory.keys)
    return total, expiring


def _fraction(some: int, of: int) -> float:
    return min(1.0, some / of) if of else 0.0


def refusal(found: Sequence[Crowded]) -> Blocked | None:
    """Return `Blocked` if a shard would certainly reject writes after the migration, otherwise None."""
    full = [entry for entry in found if entry.refuses_writes]
    if not full:
        return None
    return Blocked(
        f"the slots don't fit into the memory of the shards that are to have them: {_describe(full)}, and "
        f"`{full[0].policy}` refuses writes then",
        "Declare more memory (`resources.limits.memory`, or `config.maxmemory`), more shards, or the shards and slots "
        "as they were.",
        tuple(Member(entry.shard, 0) for entry in full),
    )


def warning(found: Sequence[Crowded]) -> str:
    """Return a warning about the effect of migrating despite the crowded shards, or "" if there are none."""
    if not found:
        return ""
    policy, over = found[0].policy, sum(entry.needs - entry.limit for entry in found)
    if found[0].stays < found[0].needs:
        return f"keys will be evicted, {amount(over)} of them, by `{policy}`: {_describe(found)}"
    return f"shards will be full, and `{policy}` refuses writes then: {_describe(found)}"


def _describe(found: Sequence[Crowded]) -> str:
    lines = [
        f"shard {entry.shard} would need {amount(entry.needs, of=entry.limit)} of `maxmemory`"
        for entry in found[:_MAX_SHOWN]
    ]
    return ", ".join(lines) + (f", and {len(found) - _MAX_SHOWN} more" if len(found) > _MAX_SHOWN else "")
