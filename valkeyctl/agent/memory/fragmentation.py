"""A temporary reduction of `maxmemory` for a primary whose memory is too fragmented to fit its limit (ADR 0030).

`maxmemory` counts allocations, not pages. When the sizes of the values change, the container can reach its limit while
the server is below `maxmemory`, and its replicas follow. Delaying writes would not help, so `maxmemory-policy` has to
apply earlier.
"""

from __future__ import annotations

import time
from collections.abc import Mapping

from valkeyctl.agent.client import ServerConnection
from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.config.live import read_directives
from valkeyctl.agent.env import Log
from valkeyctl.agent.memory.container import Usage
from valkeyctl.dataplane.memory_budget import MAXMEMORY, MIB, MemoryBudget

SOURCE = "memory"
PURGE_INTERVAL_S = 1.0
MAX_REDUCTION = 0.5
"""The share of the dataset by which `maxmemory` is lowered when the container reaches `MemoryBudget.critical_at`."""


def capped_maxmemory(budget: MemoryBudget, used: int, dataset: int) -> int:
    """Return `maxmemory` for a container that uses `used` bytes, and held `dataset` bytes at `throttle_at`. Pure.

    It depends on the usage alone, not on the last value: eviction may free no page, and must not feed itself.
    """
    excess = (used - budget.throttle_at) / (budget.critical_at - budget.throttle_at)
    return max(MIB, int(dataset * (1 - MAX_REDUCTION * min(excess, 1))) // MIB * MIB)


class FragmentationCap:
    """The reduction of the local server's `maxmemory`. It is stored, so that the config sync does not revert it."""

    def __init__(self, applied: AppliedConfig, log: Log) -> None:
        """Continue from the reduction that a previous agent process left, if any."""
        self._applied, self._log = applied, log
        self._dataset = applied.maxmemory_cap
        self._purged_at = float("-inf")

    @property
    def active(self) -> bool:
        """Return whether `maxmemory` is lowered."""
        return self._dataset is not None

    def adjust(self, link: ServerConnection, usage: Usage, info: Mapping[str, str]) -> None:
        """Lower or restore `maxmemory`. `info` has the sections `memory` and `replication`.

        Call it only while the server has no child process. Raises as `ServerConnection.execute`.
        """
        budget = MemoryBudget(usage.limit)
        # Buffers have their own limits, and are no reason to evict.
        uncounted, clients = int(info["mem_not_counted_for_evict"]), int(info["mem_clients_normal"])
        used = usage.used - uncounted - clients
        if used < budget.throttle_at and not self.active:
            return
        if used >= budget.throttle_at and time.monotonic() - self._purged_at >= PURGE_INTERVAL_S:
            # The allocator keeps freed pages for ten seconds. The next reading shows what is really in use.
            link.execute(("MEMORY", "PURGE"))
            self._purged_at = time.monotonic()
            return
        configured = int(self._applied.fit(read_directives(self._applied.live), capped=False).get(MAXMEMORY, "0"))
        dataset = self._dataset or int(info["used_memory"]) - uncounted
        maxmemory = capped_maxmemory(budget, used, dataset)
        # A replica ignores `maxmemory`.
        is_needed = maxmemory < configured and info["role"] == "master"
        if is_needed and maxmemory != int(info[MAXMEMORY]):
            self._applied.write_maxmemory_cap(maxmemory)
            link.execute(("CONFIG", "SET", MAXMEMORY, maxmemory))
        if is_needed and not self.active:
            self._log.warning(SOURCE, "lowering maxmemory: fragmentation is using up the memory limit")
        elif self.active and not is_needed:
            self._applied.write_maxmemory_cap(None)
            link.execute(("CONFIG", "SET", MAXMEMORY, configured))
            self._log.info(SOURCE, "restored maxmemory")
        self._dataset = dataset if is_needed else None
