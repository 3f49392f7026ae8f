"""The memory guard, which delays writes while memory that `maxmemory` does not count threatens the limit (ADR 0030).

Copy-on-write during a fork can double the dataset, and `current_cow_size` is stale while the child blocks. So the guard
reads the container's cgroup, more often the less memory is left.
"""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Mapping
from enum import StrEnum
from typing import TYPE_CHECKING

from valkeyctl.agent.counters import counters
from valkeyctl.agent.events import PodEvents
from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.memory.container import ServerContainer, Usage
from valkeyctl.agent.memory.fragmentation import FragmentationCap
from valkeyctl.agent.memory.pause import WritePause
from valkeyctl.agent.server.client import (
    KeptConnection,
    MalformedReplyError,
    info_fields,
    string_reply,
)
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.info import listed_replicas
from valkeyctl.dataplane.memory_budget import MIB, OUTPUT_BUFFER_LIMIT, MemoryBudget, buffer_limits
from valkeyctl.kube.labels import CHILD_ENDED_REASON, FAILOVER, THROTTLED_REASON

if TYPE_CHECKING:
    from valkeyctl.agent.topology.base import AgentTopology

SOURCE = "memory"
GROWTH_BYTES_PER_S = 2000 * MIB
"""Twice the rate at which one server thread can copy pages. It sets the interval between checks."""
MIN_INTERVAL_S, BUSY_INTERVAL_S, IDLE_INTERVAL_S = 0.01, 0.03, 0.5
MAX_STALL_S = 10.0
"""Seconds for which writes wait at first. It doubles with each failed attempt, so that a slow child can finish."""
REPLICA_BUFFER_SHARE = 0.5
"""The share of its output buffer limit at which writes wait for a replica that is in a full sync."""
BACKOFF_RESET_S = 600.0
"""Seconds after the last wait that ran out, from which `MAX_STALL_S` applies again."""


class Pressure(StrEnum):
    """The reasons to delay writes. Each ends by itself if they wait. The values are for display."""

    CHILD = "copy-on-write for a child process is using up the memory limit"
    AOF_BUFFER = "the AOF buffer is using up the memory limit, because the volume is slow"
    FULL_SYNC = "the output buffer of a replica in a full sync is half full"
    FRAGMENTATION = "fragmentation is using up the memory limit"


def has_syncing_replica(info: Mapping[str, str]) -> bool:
    """Return whether a replica is receiving or loading its RDB. One that is loading is online, at offset 0."""
    return any(not replica.online or not replica.offset for replica in listed_replicas(info))


def buffer_pressure(usage: Usage, info: Mapping[str, str], replicas: bytes, replica_limit: int) -> Pressure | None:
    """Return the buffer for which writes must wait, if any. Pure.

    `replicas` is the reply to `CLIENT LIST TYPE replica`. `INFO` cannot tell their buffers from a full backlog.
    `replica_limit` is the hard output buffer limit of replicas in bytes, or 0 for none. Writes never wait for a replica
    that is in sync: if it falls behind by that limit, it is probably lost, and the server disconnects it.
    """
    budget = MemoryBudget(usage.limit)
    near_limit = usage.used >= budget.throttle_at
    if near_limit and int(info.get("mem_aof_buffer", "0")) > budget.reserve // 4:
        return Pressure.AOF_BUFFER
    # `mem_clients_slaves` is the part of the shared buffer that exceeds the backlog.
    if has_syncing_replica(info) and int(info.get("mem_clients_slaves", "0")):
        buffered = max(map(int, re.findall(rb" omem=(\d+)", replicas)), default=0)
        if near_limit or 0 < replica_limit * REPLICA_BUFFER_SHARE <= buffered:
            return Pressure.FULL_SYNC
    return None


class MemoryGuard:
    """The loop that keeps the local server below its container's memory limit."""

    def __init__(self, topology: AgentTopology) -> None:
        environment, log = topology.local.environment, topology.local.log
        self._local, self._log = topology.local, log
        self._container = ServerContainer(environment.run)
        self._pause = WritePause(topology, has_sentinels=environment.architecture == FAILOVER)
        self._cap = FragmentationCap(AppliedConfig(environment.run, environment.spec_memory_limit), log)
        self._events = PodEvents(topology.local, SOURCE)
        self._connection = KeptConnection(self._local.open)
        self._throttled_since: float | None = None
        self._paused_at = self._backoff_until = 0.0
        self._max_stall_s = MAX_STALL_S
        self._last_child = self._ended_child = 0
        self._retrying = False
        """Whether a child was ended, and no other has finished since."""
        self._gave_up = False
        """Whether writes have waited too long for the current pressure."""

    def run(self, worker: Worker) -> None:
        """Check the container until the agent stops."""
        interval_s = 0.0
        while worker.keep_running(interval_s):
            usage, interval_s = self._container.usage(), IDLE_INTERVAL_S
            if usage is None:
                continue
            counters.memory_usage_bytes = usage.used
            counters.memory_limit_bytes = usage.limit
            try:
                interval_s = self._check(usage)
            except (OSError, MalformedReplyError) as error:
                # The monitor reports a server that is down or busy. The next check connects again.
                self._connection.close()
                interval_s = IDLE_INTERVAL_S if isinstance(error, ConnectionRefusedError) else BUSY_INTERVAL_S

    def _check(self, usage: Usage) -> float:
        """Act on one reading, and return the seconds until the next one."""
        budget, self._last_child = MemoryBudget(usage.limit), usage.child or self._last_child
        if usage.child and usage.used >= budget.critical_at:
            usage = self._container.end_child() or usage  # Without a child, `memory.sh` checks less often.
        self._note_ended_child(usage.ended_child, "the container was about to be OOM-killed")
        syncing = has_syncing_replica(self._local.monitor.state.fields)
        # Copy-on-write can at most double this much, even if the dataset grows until the next check.
        is_small = usage.used < usage.limit // 4
        if not is_small:
            self._pause.connect()
        # Writes wait until the child ends. After one had to be ended, they wait for the whole of the next attempt.
        must_wait = usage.used >= budget.throttle_at or self._throttled_since or (self._retrying and not is_small)
        if usage.child and must_wait:
            pressure = Pressure.CHILD
        elif usage.child or syncing or self._throttled_since or usage.used >= budget.throttle_at or self._cap.active:
            pressure = self._query_server(usage)
        else:
            pressure = None
        if pressure is None:
            self._gave_up = False
            self._release()
        elif not self._gave_up:
            self._throttle(pressure, usage)
        if self._throttled_since:
            return BUSY_INTERVAL_S
        longest_s = BUSY_INTERVAL_S if usage.child or syncing else IDLE_INTERVAL_S
        until_limit_s = (usage.limit - usage.used) / GROWTH_BYTES_PER_S
        return longest_s if is_small else min(max(until_limit_s, MIN_INTERVAL_S), longest_s)

    def _query_server(self, usage: Usage) -> Pressure | None:
        """Return the pressure from the server's buffers. Without one or a child, only fragmentation can remain."""
        link = self._connection.open()
        sections = ("server", "persistence", "memory", "replication")
        info_reply, limits, replicas = link.execute(
            ("INFO", *sections), ("CONFIG", "GET", OUTPUT_BUFFER_LIMIT), ("CLIENT", "LIST", "TYPE", "replica")
        )
        if not isinstance(limits, list):
            raise MalformedReplyError("expected a list in the reply to CONFIG GET")
        info = info_fields(info_reply)
        replica_limit = int(buffer_limits(string_reply(limits[1]).decode())["replica"][0])
        pressure = buffer_pressure(usage, info, string_reply(replicas), replica_limit)
        if pressure is None and not usage.child and self._cap.adjust(link, usage, info):
            return Pressure.FRAGMENTATION
        return pressure

    def _throttle(self, pressure: Pressure, usage: Usage) -> None:
        now, max_queued = time.monotonic(), MemoryBudget(usage.limit).reserve // 4
        if self._throttled_since is None:
            self._pause.renew(max_queued)
            self._throttled_since = self._paused_at = now
            self._max_stall_s = self._max_stall_s if now < self._backoff_until else MAX_STALL_S
            self._warn(THROTTLED_REASON, f"delaying writes: {pressure}")
        elif now - self._throttled_since <= self._max_stall_s:
            self._pause.renew(max_queued)
        else:
            if usage.child and (after := self._container.end_child()):
                self._note_ended_child(after.ended_child, f"writes had waited {self._max_stall_s:g} s for it")
            # Without a child, Valkey's own limits apply: it disconnects the replica, or blocks on the volume.
            self._gave_up = not usage.child
            self._max_stall_s, self._backoff_until = 2 * self._max_stall_s, now + BACKOFF_RESET_S
            self._release()
        counters.write_throttle_s += now - self._paused_at
        self._paused_at = now

    def _release(self) -> None:
        if self._throttled_since is None:
            return
        self._pause.end()
        self._log.info(SOURCE, f"resuming writes after {time.monotonic() - self._throttled_since:.1f} s")
        self._throttled_since = None
        self._retrying &= self._last_child == self._ended_child

    def _note_ended_child(self, pid: int, cause: str) -> None:
        """Report a newly ended child. The server, a replica or the backup Job then starts another attempt."""
        if pid not in (0, self._ended_child):
            self._last_child, self._retrying = pid, True
            counters.children_ended += 1
            self._warn(CHILD_ENDED_REASON, f"ended the server's child process: {cause}")
        self._ended_child = pid

    def _warn(self, reason: str, line: str) -> None:
        """Log and record a warning in another thread, because the guard must not wait for the API server."""
        threading.Thread(target=self._events.warn, args=(reason, line), name="memory-event", daemon=True).start()
