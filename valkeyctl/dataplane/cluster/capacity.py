"""Whether migrated slots fit into the memory of their target shards. Pure."""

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

# Whether slots fit into the memory of the shards that are to have them. Pure.
#
# Where they don't, the server's policy decides what comes of it: `noeviction` refuses writes, `volatile-*` does so when
# no key is left that expires, and `allkeys-*` deletes keys, as is meant of a cache.
#
# Keys are counted by slot, and each counts as large as its server's are on average. So what exceeds `maxmemory` by
# little is told, and nothing is refused for it.

LIMIT, POLICY = "maxmemory", "maxmemory-policy"
SURE = 1.03
"""From this part of `maxmemory` on it is sure that it doesn't fit."""
NO_POLICY = "noeviction"
"""The servers' own default."""
_SHOWN = 4
_UNKNOWN = Memory(0, "")


@dataclass(frozen=True)
class Crowded:
    """A shard that is to have more than its `limit` (`maxmemory`), in bytes.

    `needs` is all that it would hold, and `stays` what of that its policy never deletes.
    """

    shard: int
    needs: float
    limit: int
    stays: float
    policy: str

    @property
    def refuses_writes(self) -> bool:
        """Whether it is sure that clients couldn't write there any more."""
        return self.stays > SURE * self.limit


def crowded(k: ClusterState, keys: Mapping[int, int], settings: Mapping[str, str]) -> tuple[Crowded, ...]:
    """The shards that get more than they give, and more than fits.

    `keys` counts those of the slots that are to move; one that isn't in it counts as empty. `settings`: the `maxmemory`
    and `maxmemory-policy` that all servers are about to have; what isn't in it is as they tell it.
    """
    return _too_full(k, *_moving(k, keys), settings)


def fits_anyway(k: ClusterState, settings: Mapping[str, str]) -> bool:
    """Whether no shard would be `crowded`, in whichever slots the keys are: each has room for all that its givers hold.

    Then nobody has to count them. `settings` as there.
    """
    gets = defaultdict[int, float](float)
    for member, shard, _ in _gifts(k):
        gets[shard] += (k.view.nodes[member].memory or _UNKNOWN).data
    return not _too_full(k, gets, defaultdict(float), settings)


def _too_full(
    k: ClusterState, gets: Mapping[int, float], gets_expiring: Mapping[int, float], settings: Mapping[str, str]
) -> tuple[Crowded, ...]:
    primaries = {shard.index: shard.primary for shard in decide_shards(k)}
    found: list[Crowded] = []
    for shard in range(k.spec.shards):
        primary = primaries.get(shard)
        memory = (primary.memory if primary is not None else None) or _UNKNOWN
        limit, policy = int(settings.get(LIMIT, memory.limit)), settings.get(POLICY, memory.policy) or NO_POLICY
        needs = memory.used + gets[shard]
        if gets[shard] <= 0 or not 0 < limit < needs:
            continue
        expiring = memory.data * _part(memory.expiring, memory.keys) + gets_expiring[shard]
        deletes = needs if policy.startswith("allkeys-") else expiring if policy.startswith("volatile-") else 0.0
        found.append(Crowded(shard, needs, limit, needs - deletes, policy))
    return tuple(found)


def _gifts(k: ClusterState) -> Iterator[tuple[Member, int, SlotSet]]:
    """Who gives which shard which slots."""
    for member, owned in k.owned.items():
        for shard, wanted in enumerate(k.target):
            if shard != member.shard and (slots := owned & wanted):
                yield member, shard, slots


def _moving(k: ClusterState, keys: Mapping[int, int]) -> tuple[Mapping[int, float], Mapping[int, float]]:
    """How many bytes each shard gets, less what it gives; and of that, those of keys that expire."""
    every, expiring = defaultdict[int, float](float), defaultdict[int, float](float)
    for member, shard, slots in _gifts(k):
        memory = k.view.nodes[member].memory or _UNKNOWN
        size = memory.data * _part(sum(keys.get(slot, 0) for slot in slots), memory.keys)
        for one, part in ((shard, size), (member.shard, -size)):
            every[one] += part
            expiring[one] += part * _part(memory.expiring, memory.keys)
    return every, expiring


def _part(some: int, of: int) -> float:
    return min(1.0, some / of) if of else 0.0


def refusal(found: Sequence[Crowded]) -> Blocked | None:
    """Why slots must not move: shards would refuse writes. None where none surely would."""
    full = [one for one in found if one.refuses_writes]
    if not full:
        return None
    return Blocked(
        f"the slots don't fit into the memory of the shards that are to have them: {_told(full)}, and "
        f"`{full[0].policy}` refuses writes then",
        "Declare more memory (`resources.limits.memory`, or `config.maxmemory`), more shards, or the shards and slots "
        "as they were.",
        tuple(Member(one.shard, 0) for one in full),
    )


def warning(found: Sequence[Crowded]) -> str:
    """What comes of it where slots move all the same; "" where all fits."""
    if not found:
        return ""
    policy, over = found[0].policy, sum(one.needs - one.limit for one in found)
    if found[0].stays < found[0].needs:
        return f"keys will be evicted, {amount(over)} of them, by `{policy}`: {_told(found)}"
    return f"shards will be full, and `{policy}` refuses writes then: {_told(found)}"


def _told(found: Sequence[Crowded]) -> str:
    some = [f"shard {one.shard} would need {amount(one.needs, of=one.limit)} of `maxmemory`" for one in found[:_SHOWN]]
    return ", ".join(some) + (f", and {len(found) - _SHOWN} more" if len(found) > _SHOWN else "")
