"""The memory guard, which delays writes while memory that `maxmemory` does not count threatens the limit (ADR 0030)."""

import math
import time
from dataclasses import dataclass
from enum import StrEnum

from valkeyctl.agent import counters
from valkeyctl.agent.config.live import ConfigSetError
from valkeyctl.agent.env import THROTTLE_PAUSE_MS
from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.local_member import PodEvents
from valkeyctl.agent.memory import clients
from valkeyctl.agent.memory.fragmentation import FragmentationCap
from valkeyctl.agent.memory.reading import Reading, Usage, read_usage
from valkeyctl.agent.server.client import KeptConnection, MalformedReplyError
from valkeyctl.agent.threads import Worker
from valkeyctl.agent.topology.base import AgentTopology
from valkeyctl.agent.write_pause import WritePause
from valkeyctl.dataplane.auth.acl import REPLICATION
from valkeyctl.dataplane.info import fork_duration_s
from valkeyctl.dataplane.memory_budget import MIB, OUTPUT_BUFFER_LIMIT, MemoryBudget, buffer_limits, limit_for_fork
from valkeyctl.kube.labels import MemoryEvent

GROWTH_BYTES_PER_S = 2000 * MIB
"""Twice the rate at which one server thread can copy pages. It sets the interval between checks."""
MIN_INTERVAL_S, BUSY_INTERVAL_S, IDLE_INTERVAL_S = 0.01, 0.03, 0.5
FIRST_STALL_S, SLOWEST_BYTES_PER_S, BACKOFF_RESET_S = 10.0, 5 * MIB, 600.0
"""The wait for the instance's own redundancy. It doubles with each failure, up to the time to copy the whole limit."""
GUEST_STALL_S, GUEST_PAUSE_S, GUEST_INTERVAL_S = 1.6, 1.9, 60.0
"""The wait for a guest, the time at which its pause expires even without the agent, and the time between two waits."""


class Cause(StrEnum):
    """The reasons to delay writes. The values are for display."""

    CHILD = "copy-on-write for a child process is using up the memory limit"
    AOF_BUFFER = "the AOF buffer is using up the memory limit, because the volume is slow"
    FULL_SYNC = "the output buffer of a replica in a full sync is filling up"
    FRAGMENTATION = "fragmentation is using up the memory limit"
    SOURCE = "the source has more data than `maxmemory`"


@dataclass(frozen=True)
class Pressure:
    """A reason to delay writes. A guest is a standby, a backup, an outside replica or a manual `BGSAVE`."""

    cause: Cause
    is_guest: bool = False
    guest_ids: tuple[str, ...] = ()

    @property
    def bound_s(self) -> float | None:
        """Return the longest wait, or None if it depends on earlier failures. Holding a source stalls no client."""
        return GUEST_STALL_S if self.is_guest else math.inf if self.cause is Cause.SOURCE else None


def find_pressure(reading: Reading, base: int = 0, *, waiting: bool = False, retrying: bool = False) -> Pressure | None:
    """Return why writes must wait, apart from fragmentation. They never wait for a replica that is in sync.

    `base` is the usage before the fork, and `waiting` whether writes already wait for this child.
    """
    budget, is_saving, syncing = reading.budget, reading["rdb_bgsave_in_progress"], reading.syncing
    near_limit = reading.usage.used >= budget.throttle_at
    if reading.usage.child:
        guests = tuple(one["id"] for one in syncing if is_saving and one["user"] != REPLICATION)
        points, age_s = iter(map(int, reading.config["save"].split())), time.time() - reading["rdb_last_save_time"]
        changes = reading["rdb_changes_since_last_save"]
        is_due = any(age_s >= seconds and changes >= count for seconds, count in zip(points, points, strict=True))
        is_guest = bool(guests or (is_saving and not syncing and not is_due))
        has_grown = reading.usage.used - base > budget.reserve // 8
        if waiting or (near_limit and has_grown if is_guest else near_limit or retrying):
            return Pressure(Cause.CHILD, is_guest, guests)
    if near_limit and reading["mem_aof_buffer"] > budget.reserve // 4:
        return Pressure(Cause.AOF_BUFFER)
    limit = int(buffer_limits(reading.config[OUTPUT_BUFFER_LIMIT])["replica"][0])
    # `mem_clients_slaves` is the part of the shared buffer that exceeds the backlog.
    for one in syncing if reading["mem_clients_slaves"] else ():
        is_guest = one["user"] != REPLICATION
        if int(one["omem"]) and (near_limit or 0 < limit * (0.8 if is_guest else 0.5) <= int(one["omem"])):
            return Pressure(Cause.FULL_SYNC, is_guest, (one["id"],) * is_guest)
    is_overfull = reading.follows_source and 0 < reading.memory.limit < reading.memory.used - budget.reserve // 4
    return Pressure(Cause.SOURCE) if is_overfull and near_limit else None


class MemoryGuard:
    """The loop that keeps the local server below its container's memory limit."""

    def __init__(self, topology: AgentTopology) -> None:
        self._local, self._run, self._pause = (
            topology.local,
            topology.local.environment.run,
            WritePause(topology.local, topology),
        )
        self._connection, self._events = KeptConnection(self._local.open), PodEvents(self._local, "memory")
        self._cap = FragmentationCap(AppliedConfig(self._run, self._local.environment.spec_memory_limit))
        self._last: Reading | None = None
        self._waiting: Pressure | None = None
        self._queried_at = self._forked_at = self._since = self._paused_at = self._next_guest_at = 0.0
        self._stall_s, self._backoff_until = FIRST_STALL_S, 0.0
        self._child = self._ended_child = self._needed_limit = self._base = 0
        self._retrying = self._gave_up = False
        """Whether the last child of the instance's own was ended, and whether the wait for a buffer has run out."""

    def run(self, worker: Worker) -> None:
        """Check the container until the agent stops."""
        interval_s = 0.0
        while worker.keep_running(interval_s):
            usage = read_usage(self._run)
            try:
                interval_s = self._check(usage) if usage else IDLE_INTERVAL_S
            except (OSError, MalformedReplyError, ConfigSetError):
                # The monitor reports a server that is down or busy. The next query connects again.
                self._connection.close()
                interval_s = BUSY_INTERVAL_S if usage and usage.child else IDLE_INTERVAL_S
            credit = MemoryBudget(usage.limit).stream_credit(usage.used) if usage else math.inf
            is_held = usage and (self._waiting or (self._last and self._last.is_held))
            self._local.stream_credit.remaining = 0 if is_held else credit

    def _check(self, usage: Usage) -> float:
        """Act on the usage, and return the seconds until the next check."""
        counters.MEMORY_USAGE.set(usage.used)
        counters.MEMORY_LIMIT.set(usage.limit)
        budget, now, last = MemoryBudget(usage.limit), time.monotonic(), self._last
        if not usage.child:
            self._base = usage.used
        elif usage.child != self._child:
            self._child, self._forked_at = usage.child, now
        if usage.child and usage.used >= budget.critical_at:
            usage = read_usage(self._run, end_child=True) or usage  # Without a child, `memory.sh` checks less often.
        if usage.ended_child not in (0, self._ended_child) and last:
            self._report_end(last, "the container was about to be OOM-killed")
            self._child = usage.ended_child
        self._ended_child = usage.ended_child
        # Copy-on-write can at most double this much. `maxmemory` bounds neither sockets nor the data of a source.
        is_small = usage.used < usage.limit // 4 and usage.sockets < MIB and not (last and last.follows_source)
        if not is_small:
            self._pause.connect()
        is_busy = usage.child or self._waiting or self._cap.cap or (last and (last.syncing or last.is_held))
        has_moved = abs(usage.used - (last.usage.used if last else 0)) > budget.reserve // 4
        if is_busy or has_moved or usage.used >= budget.throttle_at or now >= self._queried_at + 1:
            self._queried_at = now
            self._act(Reading.query(self._connection.open(), usage), retrying=self._retrying and not is_small)
        longest_s = BUSY_INTERVAL_S if is_busy else IDLE_INTERVAL_S
        until_limit_s = max((usage.limit - usage.used) / GROWTH_BYTES_PER_S, MIN_INTERVAL_S)
        return BUSY_INTERVAL_S if self._waiting else longest_s if is_small else min(until_limit_s, longest_s)

    def _act(self, reading: Reading, *, retrying: bool) -> None:
        link, last, self._last, was_capped = self._connection.open(), self._last or reading, reading, self._cap.cap
        waiting = bool(self._waiting and self._waiting.cause is Cause.CHILD) and last.usage.child == reading.usage.child
        pressure = find_pressure(reading, self._base, waiting=waiting, retrying=retrying)
        if pressure is None and not reading.usage.child and self._cap.adjust(link, reading):
            pressure = Pressure(Cause.FRAGMENTATION)
        if pressure is None or (self._waiting and pressure.bound_s != self._waiting.bound_s):
            self._release()
        self._gave_up &= pressure is not None and not pressure.is_guest and not reading.usage.child
        if pressure and not self._gave_up:
            self._throttle(pressure, reading)
        if self._cap.cap and not was_capped:
            self._events.warn(MemoryEvent.LOWERED, f"lowering `maxmemory`: {Cause.FRAGMENTATION}")
        for cause in clients.bound_buffers(link, reading, last):
            self._events.warn(MemoryEvent.DISCONNECTED, f"disconnected clients: {cause}")

    def _throttle(self, pressure: Pressure, reading: Reading) -> None:
        now = time.monotonic()
        if self._waiting is None and (not pressure.is_guest or now >= self._next_guest_at):
            self._needed_limit = self._needed_limit if now < self._next_guest_at + GUEST_INTERVAL_S else 0
            self._next_guest_at = now + GUEST_INTERVAL_S if pressure.is_guest else self._next_guest_at
            self._stall_s = self._stall_s if now < self._backoff_until else FIRST_STALL_S
            self._waiting, self._since, self._paused_at = pressure, now, now
        waited_s = now - self._since
        if self._waiting and waited_s < (pressure.bound_s or self._stall_s):
            pause_ms = int((GUEST_PAUSE_S - waited_s) * 1000) if pressure.is_guest else THROTTLE_PAUSE_MS
            self._pause.renew(pause_ms, max_queued=reading.budget.reserve // 4)
            counters.WRITE_THROTTLE.inc(now - self._paused_at)
            self._paused_at = now
            self._waiting = pressure
            if not waited_s:
                self._events.warn(MemoryEvent.THROTTLED, f"delaying writes: {pressure.cause}")
            return
        cause = "memory ran short, and a standby, backup, outside replica or BGSAVE may delay writes only 2 s a minute"
        if pressure.guest_ids:  # The child ends with its last connection.
            self._connection.open().execute(*(("CLIENT", "KILL", "ID", one) for one in pressure.guest_ids))
            self._report_end(reading, cause)
        elif reading.usage.child not in (0, self._ended_child) and read_usage(self._run, end_child=True):
            self._report_end(reading, cause if pressure.is_guest else f"writes had waited {self._stall_s:.0f} s for it")
            self._ended_child = reading.usage.child
        if not pressure.is_guest:
            # Without a child, Valkey's own limits apply: it disconnects the replica, or blocks on the volume.
            self._gave_up, self._backoff_until = not reading.usage.child, now + BACKOFF_RESET_S
            self._stall_s = min(2 * self._stall_s, FIRST_STALL_S + reading.usage.limit / SLOWEST_BYTES_PER_S)
        self._release()

    def _release(self) -> None:
        if self._waiting:
            self._pause.end()
            self._local.log.info("memory", f"resuming writes after {time.monotonic() - self._since:.1f} s")
            self._retrying &= self._waiting.is_guest or self._child == self._ended_child
            self._waiting = None

    def _report_end(self, reading: Reading, cause: str) -> None:
        """Report that a fork or a full sync was ended, with the limit that the whole of it would have needed."""
        self._retrying |= not (find_pressure(reading, waiting=True) or Pressure(Cause.CHILD)).is_guest
        counters.CHILDREN_ENDED.inc()
        now, buffered = time.monotonic(), max((int(one["omem"]) for one in reading.syncing), default=0)
        duration_s = fork_duration_s(reading.info, now - self._forked_at)
        writing_s = max((self._since if self._waiting else now) - self._forked_at, 0.1)
        resident, maxmemory = reading["used_memory_rss"] - buffered, reading.memory.limit
        needed = limit_for_fork(resident, maxmemory, copied=resident, buffered=buffered * duration_s / writing_s)
        self._needed_limit = max(self._needed_limit, needed, reading.usage.limit + 64 * MIB)
        advice = f"a memory limit of about {self._needed_limit // MIB}Mi, with `config.maxmemory: {maxmemory // MIB}mb`"
        self._events.warn(MemoryEvent.CHILD_ENDED, f"ended a fork or full sync: {cause}. To finish, it needs {advice}")
