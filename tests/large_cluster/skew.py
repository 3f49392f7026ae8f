"""Measurements of simulated clusters, as the input of `valkeyctl rebalance`."""

from collections.abc import Sequence
from random import Random

from valkeyctl.cli.load.balance import totals
from valkeyctl.cli.load.rebalance import Measurement
from valkeyctl.cli.load.sample import SlotSize
from valkeyctl.dataplane.cluster.slots.layout import SLOTS, Layout, equal_layout
from valkeyctl.dataplane.info import Memory

MAXMEMORY = 10**9


def cluster(
    shards: int | Layout, sizes: Sequence[float], cores: Sequence[float], policy: str = "noeviction"
) -> Measurement:
    """Return a cluster with the given bytes and CPU usage in each slot, and keys of 100 bytes."""
    layout = equal_layout(shards) if isinstance(shards, int) else shards
    memory = [Memory(MAXMEMORY, policy, used=int(data), data=int(data)) for data in totals(layout, sizes)]
    samples = {slot: SlotSize(size, 100) for slot, size in enumerate(sizes)}
    return Measurement(layout, memory, [int(size / 100) for size in sizes], cores, samples)


def skewed(shards: int, random: Random) -> Measurement:
    """Return a cluster in which hash tags add half of the load, all in the first third of the slots."""
    sizes, cores = ([random.uniform(0.5, 1.5) * total / SLOTS for _ in range(SLOTS)] for total in (shards * 5e7, 1))
    for by_slot in (sizes, cores):
        weight = sum(by_slot) / (8 * shards)
        for slot in random.sample(range(SLOTS // 3), 8 * shards):
            by_slot[slot] += random.uniform(0, 2) * weight
    return cluster(shards, sizes, cores)
