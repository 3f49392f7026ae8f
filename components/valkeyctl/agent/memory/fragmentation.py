"""A temporary reduction of `maxmemory` for a primary whose memory is too fragmented to fit its limit (ADR 30)."""

from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.memory.reading import Reading
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.memory_budget import MAXMEMORY, MemoryBudget
from valkeyctl.dataplane.settings import read_directives

CONFIRM_S = 0.25
"""Seconds until the allocator's figures, which the server samples at 10 Hz, show growth. Fast writers wait."""
STEP = 0.05
"""The largest reduction per check, as a share of the configured `maxmemory`."""
REMAINING = 0.1
"""The share of the configured `maxmemory` that always remains."""


class FragmentationCap:
    """The reduction of the local server's `maxmemory`. It is stored, so that the config sync does not revert it.

    It is a function of the allocator's pages in use, which eviction cannot increase, so it does not feed itself.
    """

    def __init__(self, applied: AppliedConfig) -> None:
        self._applied = applied
        self.cap = applied.maxmemory_cap or 0
        """The lowered `maxmemory` in bytes, or 0."""
        self._target = self.cap
        self._measured_usage = 0
        self._measuring_since: float | None = None

    def adjust(self, link: ServerConnection, reading: Reading) -> bool:
        """Change `maxmemory` if needed, and return whether writes must wait. Only for a server without a child."""
        budget = reading.budget
        used = _used_without_buffers(reading)
        if used <= budget.throttle_at and not self.cap:
            self._target = 0
            self._measured_usage = 0
            self._measuring_since = None
            return False
        settings = self._applied.fit(read_directives(self._applied.live), capped=False)
        configured = int(settings.get(MAXMEMORY, "0"))
        self._measure(link, reading, configured)
        self._approach_target(link, reading, configured)
        growth = used - max(self._measured_usage, budget.throttle_at)
        return _is_fragmented(reading) and growth > budget.reserve // 6

    def _measure(self, link: ServerConnection, reading: Reading, configured: int) -> None:
        """Release unused memory, and lower the target if the server is still near its limit after `CONFIRM_S`."""
        used = _used_without_buffers(reading)
        if used > reading.budget.throttle_at:
            if self._measuring_since is None:
                # The server keeps the garbage of scripts until more scripts run, and freed pages for ten seconds.
                link.execute(("EVAL_RO", "collectgarbage()", 0), ("MEMORY", "PURGE"))
                self._measuring_since = reading.at
            if reading.at - self._measuring_since < CONFIRM_S:
                return
            if _is_fragmented(reading):
                allowed = _maxmemory_for(reading.memory.used + reading.fragmented, configured, reading.budget)
                self._target = min(self._target or configured, allowed)
        self._measured_usage = used
        self._measuring_since = None

    def _approach_target(self, link: ServerConnection, reading: Reading, configured: int) -> None:
        memory = reading.memory
        if not self._target or not reading.is_primary:  # A replica ignores `maxmemory`.
            self._target = configured
        # The allocator's figures may be outdated now, so they can only raise the target.
        pages = reading["allocator_active"] - _buffers(reading)
        self._target = max(self._target, _maxmemory_for(pages, configured, reading.budget))
        # Below the data that the policy cannot evict, the server would only refuse writes for longer.
        unevictable = min(memory.used - memory.evictable, memory.limit)
        one_step_lower = min(memory.used, memory.limit) - int(STEP * configured)
        maxmemory = min(max(self._target, unevictable, one_step_lower), configured)
        if maxmemory != (self.cap or configured):
            self.cap = maxmemory if maxmemory < configured else 0
            self._applied.write_maxmemory_cap(self.cap)
            link.execute(("CONFIG", "SET", MAXMEMORY, maxmemory))


def _maxmemory_for(pages: int, configured: int, budget: MemoryBudget) -> int:
    """Return the `maxmemory` for this many bytes of pages. It falls over half of the reserve."""
    excess = 2 * (pages - budget.throttle_at) / budget.reserve + 0.5
    reduction = (1 - REMAINING) * min(max(excess, 0), 1)
    return int(configured * (1 - reduction))


def _buffers(reading: Reading) -> int:
    return reading["used_memory"] - reading.memory.used


def _used_without_buffers(reading: Reading) -> int:
    return reading.usage.used - reading.usage.sockets - _buffers(reading)


def _is_fragmented(reading: Reading) -> bool:
    return reading.fragmented > reading.budget.reserve // 4
