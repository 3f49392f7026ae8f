"""A temporary reduction of `maxmemory` for a primary whose memory is too fragmented to fit its limit (ADR 0030)."""

import time

from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.memory.reading import Reading
from valkeyctl.agent.server.client import ServerConnection
from valkeyctl.dataplane.memory_budget import MAXMEMORY
from valkeyctl.dataplane.settings import read_directives

CONFIRM_S = 0.25
"""Seconds until the allocator's figures, which the server samples at 10 Hz, show growth. Fast writers wait."""
STEP, REMAINING = 0.05, 0.1
"""The largest reduction per check, and the lowest result, as shares of the configured `maxmemory`."""


class FragmentationCap:
    """The reduction of the local server's `maxmemory`. It is stored, so that the config sync does not revert it.

    It is a function of the allocator's pages in use, which eviction cannot increase, so it does not feed itself.
    """

    def __init__(self, applied: AppliedConfig) -> None:
        self._applied = applied
        self.cap = self._target = applied.maxmemory_cap or 0
        """The lowered `maxmemory` in bytes, or 0."""
        self._level, self._since = 0, 0.0  # The usage and the time at the start of the current measurement.

    def adjust(self, link: ServerConnection, reading: Reading) -> bool:
        """Change `maxmemory` if needed, and return whether writes must wait. Only for a server without a child."""
        budget, memory, now = reading.budget, reading.memory, time.monotonic()
        buffers = reading["used_memory"] - memory.used
        used, pages = reading.usage.used - reading.usage.sockets - buffers, reading["allocator_active"] - buffers
        is_near_limit, is_fragmented = used > budget.throttle_at, reading.fragmented > budget.reserve // 4
        if not is_near_limit and not self.cap:
            self._since = self._target = self._level = 0
            return False
        configured = int(self._applied.fit(read_directives(self._applied.live), capped=False).get(MAXMEMORY, "0"))

        def allowed(size: int) -> int:
            """Return the `maxmemory` for this many bytes of pages. It falls over half of the reserve."""
            excess = min(max(2 * (size - budget.throttle_at) / budget.reserve + 0.5, 0), 1)
            return int(configured * (1 - (1 - REMAINING) * excess))

        if not is_near_limit or (self._since and now - self._since >= CONFIRM_S):
            self._level, self._since = used, 0.0
            if is_near_limit and is_fragmented:
                self._target = min(self._target or configured, allowed(memory.used + reading.fragmented))
        elif not self._since:
            # The server keeps the garbage of scripts until more scripts run, and freed pages for ten seconds.
            link.execute(("EVAL_RO", "collectgarbage()", 0), ("MEMORY", "PURGE"))
            self._since = now
        # A replica ignores `maxmemory`. The figures may be outdated now, so they can only raise the target.
        target = self._target if self._target and reading.info["role"] == "master" else configured
        self._target = max(target, allowed(pages))
        # Below the data that the policy cannot evict, the server would only refuse writes for longer.
        floor = min(memory.used - memory.evictable, memory.limit)
        maxmemory = min(max(self._target, floor, min(memory.used, memory.limit) - int(STEP * configured)), configured)
        if maxmemory != (self.cap or configured):
            self.cap = maxmemory if maxmemory < configured else 0
            self._applied.write_maxmemory_cap(self.cap)
            link.execute(("CONFIG", "SET", MAXMEMORY, maxmemory))
        return is_fragmented and used - max(self._level, budget.throttle_at) > budget.reserve // 6
