"""The estimate of how long writes would wait in a full sync, and the remedy for one that keeps failing (ADR 30)."""

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import cast

from valkeyctl.dataplane.connection.client import Client, Dialer, raise_errors
from valkeyctl.dataplane.connection.pool import STATUS_TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import Memory, parse_info, parse_memory
from valkeyctl.dataplane.memory_budget import (
    LOAN_DIRECTIVES,
    MIB,
    OUTPUT_BUFFER_LIMIT,
    MemoryBudget,
    buffer_limits,
    limit_for_fork,
    without_loan,
)
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.dataplane.settings import FORKLESS_POLICY, PREFER_FORKLESS, parse_config_get
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.observe.limits import format_limit, maxmemory_of, read_limits
from valkeyctl.operations.observe.live_instance import find_instance

TOLERATED_STALL_S = 5.0
SAMPLE_S = 0.5
SYNC_BYTES_PER_S = 50_000_000
"""The assumed speed of a full sync. A full cache under heavy writes reaches about this on two busy cores."""
COPIED_PER_WRITE = 6144
"""The copy-on-write of one write to a random key. 13,000 writes of 1 kB to a full cache copied about this much each."""
SMALL_BYTES = TOLERATED_STALL_S * SYNC_BYTES_PER_S
"""The size of a dataset whose whole sync is short enough."""
FAILING_SYNC_REMEDY = (
    "If the primary's Pod has the Event `ChildProcessEnded`, set `resources.limits.memory` and `config.maxmemory` as "
    "in its message, or reduce the writes. Otherwise see the replica's log. Then run `pulumi up` again."
)


@dataclass(frozen=True)
class WriteLoad:
    """A primary's memory, its write rate, and the output buffer limit of its replicas in bytes, or 0 for none."""

    memory: Memory
    writes_per_s: float
    bytes_per_s: float
    replica_buffer: int

    def stall_s(self, limit: int) -> float:
        """Return the seconds for which writes would wait: from when the memory or the buffer is full, to the end."""
        duration_s = self.memory.data / SYNC_BYTES_PER_S
        (copied, buffered) = self._growth
        room = max(0, MemoryBudget(limit).throttle_at - self.memory.resident)
        # Copy-on-write ends when every page has been copied.
        rate = self.bytes_per_s + self.writes_per_s * COPIED_PER_WRITE
        memory_s = (
            max(room / rate, (room - copied) / (self.bytes_per_s or 1)) if copied + buffered > room else duration_s
        )
        buffer_s = self.replica_buffer / 2 / self.bytes_per_s if self.replica_buffer and buffered else duration_s
        return max(0.0, duration_s - min(memory_s, buffer_s))

    @property
    def sufficient_limit(self) -> int:
        """Return the limit with which no write waits, if `maxmemory` is kept."""
        copied, buffered = self._growth
        return limit_for_fork(self.memory.resident, self.memory.limit, copied=copied, buffered=buffered)

    @property
    def _growth(self) -> tuple[float, float]:
        duration_s = self.memory.data / SYNC_BYTES_PER_S
        copied = min(self.memory.resident, self.writes_per_s * COPIED_PER_WRITE * duration_s)
        return copied, self.bytes_per_s * duration_s


def describe_stall(loads: Mapping[Member, WriteLoad], limits: Mapping[Member, int | None]) -> str:
    """Return a warning about the longest stall if it exceeds `TOLERATED_STALL_S`, and otherwise "". Pure."""
    stalls = [(load.stall_s(limit), member) for member, load in loads.items() if (limit := limits.get(member))]
    long = sorted(one for one in stalls if one[0] > TOLERATED_STALL_S)
    if not long:
        return ""
    stall_s, member = long[-1]
    load = loads[member]
    needed = max(loads[one].sufficient_limit for _, one in long)
    return (
        f"a full sync from {member} would stall its writes for about {stall_s:.0f} s, at "
        f"{format_bytes(load.memory.data)} and {load.writes_per_s:,.0f} writes a second, or fail if they may not wait "
        "that long. To avoid that, set "
        f"`resources.limits.memory` to {format_limit(needed)} and `config.maxmemory` to {load.memory.limit // MIB}mb"
    )


def stall_warning(discovery: MemberDiscovery, dialer: Dialer) -> str:
    """Measure the primaries for `SAMPLE_S`, and return `describe_stall` for those that respond. Raises KubeError."""
    with ConnectionPool(dialer, timeout_s=STATUS_TIMEOUT_S) as pool:
        loads = {member: one for member, one in pool.each(discovery(), _measure).items() if isinstance(one, WriteLoad)}
    return describe_stall(loads, {member: limits.actual for member, limits in read_limits(discovery).items()})


def preview_stall(running: AssignmentInputs) -> str:
    """Return `stall_warning` for the running instance of an assignment, or "" if it is small or unreachable."""
    with suppress(ValkeyctlError):  # Preflight reports it.
        if not 0 < (maxmemory_of(running.live_settings) or 0) < SMALL_BYTES:
            live = find_instance(running.ref)
            return stall_warning(live.discovery, live.dialer) if live else ""
    return ""


def _syncs_without_fork(info: Mapping[str, str], settings: Mapping[str, str]) -> bool:
    """Return whether a sync is forkless, and so neither copies pages nor buffers the writes until its end."""
    has_fallen_back = any(info.get(f"forkless_fallbacks_{cause}", "0") != "0" for cause in ("module", "compression"))
    return settings.get(FORKLESS_POLICY) == PREFER_FORKLESS and not has_fallen_back


def _measure(client: Client) -> WriteLoad | None:
    query = ("INFO", "server", "memory", "keyspace", "persistence", "replication", "debug")
    reply, config = raise_errors(client.execute([query, ("CONFIG", "GET", FORKLESS_POLICY, *LOAN_DIRECTIVES)]))
    first = parse_info(reply)
    settings = parse_config_get(cast("list[object]", config))
    if first["role"] != "master" or _syncs_without_fork(first, settings):
        return None
    memory = parse_memory(first)
    if memory is None or memory.data < SMALL_BYTES:
        return None
    time.sleep(SAMPLE_S)
    second = parse_info(raise_errors(client.execute([query]))[0])
    micros, writes, written = (
        max(0, int(second[name]) - int(first[name]))
        for name in ("server_time_usec", "rdb_changes_since_last_save", "master_repl_offset")
    )
    output = without_loan(settings)[OUTPUT_BUFFER_LIMIT]
    seconds = max(micros / 1e6, SAMPLE_S)
    return WriteLoad(memory, writes / seconds, written / seconds, int(buffer_limits(output)["replica"][0]))
