"""A temporary reduction of `maxmemory` for a primary whose memory is too fragmented to fit its limit (ADR 0030).

`maxmemory` counts allocations, not pages. When the sizes of the values change, the container can reach its limit while
the server is below `maxmemory`, and its replicas follow. Delaying writes would not help, so `maxmemory-policy` has to
apply earlier.
"""

from __future__ import annotations

import time
from collections.abc import Mapping

from valkeyctl.agent.config.live import read_directives
from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.log import Log
from valkeyctl.agent.memory.container import Usage
from valkeyctl.agent.server.client import ServerConnection
from valkeyctl.dataplane.memory_budget import MAXMEMORY, MIB, MemoryBudget

SOURCE = "memory"
INTERVAL_S = 1.0
"""Seconds between two increases of a lowered `maxmemory`."""
CONFIRM_S = 0.3
"""Seconds for which growth must last before anything is evicted. The server samples its resident memory at 10 Hz."""
REMAINING = 0.1
"""The share of the dataset that remains if the usage grows from `throttle_at` to `critical_at`.

A page is freed only when all of its values are gone, so a cache may have to evict most of its old keys.
"""
MIN_GROWTH = 0.05
"""The share of that range by which the usage must grow before `maxmemory` is lowered again."""
RECOVERY = 0.02
"""The share of the configured `maxmemory` that is restored per interval, in the lower half of that range and below."""


class FragmentationCap:
    """The reduction of the local server's `maxmemory`. It is stored, so that the config sync does not revert it.

    Only growth of the usage lowers `maxmemory`, not its level: eviction may free no page, and must not feed itself.
    """

    def __init__(self, applied: AppliedConfig, log: Log) -> None:
        """Continue from the reduction that a previous agent process left, if any."""
        self._applied, self._log = applied, log
        self._cap = applied.maxmemory_cap
        self._run_id = ""
        self._level = 0
        """The lowest usage in bytes since the last growth was handled."""
        self._raised_at = float("-inf")
        self._growing_since: float | None = None

    @property
    def active(self) -> bool:
        """Return whether `maxmemory` is lowered."""
        return self._cap is not None

    def adjust(self, link: ServerConnection, usage: Usage, info: Mapping[str, str]) -> bool:
        """Lower or raise `maxmemory`, and return whether writes must wait while growth is being confirmed.

        `info` has the sections `server`, `persistence`, `memory` and `replication`. Call it only while the server has
        no child process. Raises as `ServerConnection.execute`.
        """
        budget, now = MemoryBudget(usage.limit), time.monotonic()
        span = budget.critical_at - budget.throttle_at
        # Buffers have their own limits, and are no reason to evict.
        uncounted = int(info["mem_not_counted_for_evict"])
        buffers = uncounted + int(info["mem_clients_normal"])
        used = usage.used - buffers
        if info["run_id"] != self._run_id or info["loading"] != "0":
            if self._cap and self._run_id:
                self._set(link, self._configured())
            self._run_id, self._level = info["run_id"], used
        self._level = max(min(self._level, used), budget.throttle_at)
        if (used - self._level) / span >= MIN_GROWTH:
            if self._growing_since is None:
                # The allocator keeps freed pages for ten seconds, such as those of a large reply.
                link.execute(("MEMORY", "PURGE"))
                self._growing_since = now
            if now - self._growing_since < CONFIRM_S:
                return True
            # Other processes do not count, such as a child that is still releasing its pages.
            growth = (min(used, int(info["used_memory_rss"]) - buffers) - self._level) / span
            self._level, self._raised_at = used, now
            # A replica ignores `maxmemory`, and 0 means that the spec wants no limit.
            if growth > 0 and info["role"] == "master" and info[MAXMEMORY] != "0":
                dataset = min(int(info["used_memory"]) - uncounted, int(info[MAXMEMORY]))
                self._set(link, max(MIB, int(dataset * REMAINING ** min(growth, 1))))
        elif self._cap and used < budget.throttle_at + span / 2 and now - self._raised_at >= INTERVAL_S:
            self._raised_at = now
            self._set(link, self._cap + int(self._configured() * RECOVERY))
        self._growing_since = None
        return False

    def _configured(self) -> int:
        return int(self._applied.fit(read_directives(self._applied.live), capped=False).get(MAXMEMORY, "0"))

    def _set(self, link: ServerConnection, maxmemory: int) -> None:
        """Set `maxmemory`, but not above the configured value."""
        configured = self._configured()
        cap = maxmemory if maxmemory < configured else None
        if cap and not self._cap:
            self._log.warning(SOURCE, "lowering maxmemory: fragmentation is using up the memory limit")
        elif self._cap and not cap:
            self._log.info(SOURCE, "restored maxmemory")
        self._applied.write_maxmemory_cap(cap)
        link.execute(("CONFIG", "SET", MAXMEMORY, cap or configured))
        self._cap = cap
