"""`valkeyctl top`: the load of each member, the busiest slots, the slowest commands, and hints."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace

from rich.console import Console
from rich.text import Text

from valkeyctl.cli.collect import FoundInstance
from valkeyctl.cli.load.sample import SLOT_STATS_SETTING, Sample, ServerSample, SlowCommand, take_sample
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.model import Member, join_names, pod_name
from valkeyctl.dataplane.reconcile.progress import format_age
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import CLUSTER, SERVER_CONTAINER

SATURATED = 0.85
"""The share of the time from which a main thread counts as saturated."""
_COMMAND_BOUND = 0.7
"""The share of the time spent in commands above which I/O threads have too little to take over."""
_SKEWED, _SKEWED_BYTES = 1.5, 10_000_000
"""The multiple of the mean, and the size, from which a shard's data is worth a hint."""
_MAX_IO_THREADS = 8
_SHOWN = 5
_SLOW_LOG_AGE_S = 3600
_MIB = 1 << 20
_MEMBER_COLUMNS = (
    *("pod", "role", "ops/s", "CPU", "main", "memory"),
    *("hits", "evicted/s", "clients", "in MB/s", "out MB/s"),
)
_TEXT_COLUMNS = ("pod", "role", "command", "busiest slots", "slowest commands")


@dataclass(frozen=True)
class MemberLoad:
    """The load of one member. Rates are per second, sizes in bytes and CPU usage in cores. None is unknown.

    Attributes:
        main_thread: The share of the time for which the main thread was busy.
        max_memory: The server's `maxmemory`, or 0 if it has no limit.
        hit_rate: The share of key lookups that found the key, or None if there were none.
    """

    pod: str
    role: str
    operations: float | None = None
    cpu: float | None = None
    main_thread: float | None = None
    used_memory: int | None = None
    max_memory: int | None = None
    network_in: float | None = None
    network_out: float | None = None
    hit_rate: float | None = None
    evictions: float | None = None
    clients: int | None = None
    problem: str = ""


@dataclass(frozen=True)
class SlotLoad:
    """The load of one slot on its primary. `cpu` is in cores, or None without `cluster-slot-stats-enabled`."""

    slot: int
    pod: str
    keys: int
    cpu: float | None


@dataclass(frozen=True)
class Load:
    """The load of an instance between two samples, as `top --json` prints it."""

    namespace: str
    instance: str
    members: Sequence[MemberLoad]
    slots: Sequence[SlotLoad]
    slow_commands: Sequence[SlowCommand]
    hints: Sequence[str]


@dataclass
class Top:
    """A series of samples of one instance. Slow commands keep their arguments only with `arguments`."""

    found: FoundInstance
    pool: ConnectionPool
    arguments: bool
    _last: Sample = field(default_factory=lambda: Sample({}, {}))

    def refresh(self) -> Load:
        """Take a sample, and return the load since the previous one. The first has no rates. Raises KubeError."""
        before = self._last
        name = self.found.instance
        now = take_sample(self.pool, self.found.discovery())
        self._last = now
        members = [
            _member_load(pod_name(name, member), member, before, now)
            for member in sorted({*self.found.desired.members, *now.servers, *now.errors})
        ]
        slow = (
            entry if self.arguments else replace(entry, command=entry.command.partition(" ")[0])
            for server in now.servers.values()
            for entry in server.slow
            if entry.age_seconds < _SLOW_LOG_AGE_S
        )
        slowest = heapq.nlargest(_SHOWN, slow, key=lambda entry: entry.seconds)
        slots = heapq.nlargest(_SHOWN, _slot_loads(name, before, now), key=lambda slot: (slot.cpu or 0, slot.keys))
        return Load(self.found.namespace, name, members, slots, slowest, list(self._hints(before, now)))

    def _hints(self, before: Sample, now: Sample) -> Iterator[str]:
        saturated = {
            member: (earlier, server)
            for member, server in now.servers.items()
            if (earlier := before.servers.get(member)) and (_main_thread(earlier, server) or 0) >= SATURATED
        }
        discovery = self.found.discovery
        pods_by_advice = dict[str, list[str]]()
        for pod in discovery.pods() if saturated else ():
            if (member := discovery.member_of(pod)) and member in saturated:
                advice = saturation_advice(*saturated[member], _cpu_request(pod))
                pods_by_advice.setdefault(advice, []).append(pod["metadata"]["name"])
        for advice, pods in pods_by_advice.items():
            yield f"The main thread of {join_names(pods, 3)} is saturated. {advice}"
        if saturated and self.found.architecture == CLUSTER:
            yield f"If other shards are idle, run `valkeyctl rebalance {self.found.instance} --by cpu`."
        data = [server.memory.data for server in now.servers.values() if server.keys]
        if data and max(data) > max(_SKEWED_BYTES, _SKEWED * (mean := sum(data) / len(data))):
            yield f"One shard has {max(data) / mean:.1f} times the mean data. `valkeyctl rebalance` can even that out."
        if any(server.keys and not server.cpu_s for server in now.servers.values()):
            yield f"To rank slots by CPU time instead of keys, set {SLOT_STATS_SETTING}."


def _cpu_request(pod: Object) -> float:
    server: Object = next((one for one in pod["spec"].get("containers", ()) if one["name"] == SERVER_CONTAINER), {})
    return float(quantity(server.get("resources", {}).get("requests", {}).get("cpu", "0")))


def _main_thread(earlier: ServerSample, server: ServerSample) -> float | None:
    """Return the busy share of the main thread. With I/O threads it polls, which only Valkey 9.1 can subtract."""
    if server.io_threads > 1 and "used_active_time_main_thread" in server.info:
        return server.rate(earlier, "used_active_time_main_thread")
    return server.rate(earlier, "used_cpu_user_main_thread", "used_cpu_sys_main_thread")


def saturation_advice(earlier: ServerSample, server: ServerSample, cpu_request: float) -> str:
    """Return what would relieve a saturated main thread. `cpu_request` is in cores.

    `io-threads` includes the main thread, and valkey.conf recommends leaving one core spare.
    """
    if (server.rate(earlier, "eventloop_duration_cmd_sum") or 0) / 1e6 > _COMMAND_BOUND:
        return "It spends its time in commands, so `io-threads` would not help."
    threads = min(int(cpu_request) - 1, _MAX_IO_THREADS)
    if threads > server.io_threads:
        return f"The CPU request leaves room for `io-threads: {threads}` under `config`."
    if server.io_threads >= _MAX_IO_THREADS:
        return "More `io-threads` are unlikely to help."
    return f"`io-threads: {server.io_threads + 1}` would need a `resources.requests.cpu` of {server.io_threads + 2}."


def _member_load(pod: str, member: Member, before: Sample, now: Sample) -> MemberLoad:
    server = now.servers.get(member)
    error = now.errors.get(member)
    if server is None:
        return MemberLoad(pod, "unreachable", problem=error.problem if error else "its server is not running")
    earlier = before.servers.get(member, server)
    hits = server.rate(earlier, "keyspace_hits")
    lookups = server.rate(earlier, "keyspace_hits", "keyspace_misses")
    return MemberLoad(
        pod,
        "primary" if server.info["role"] == "master" else "replica",
        operations=server.rate(earlier, "total_commands_processed"),
        cpu=server.rate(earlier, "used_cpu_user", "used_cpu_sys"),
        main_thread=_main_thread(earlier, server),
        used_memory=server.memory.counted,
        max_memory=server.memory.limit,
        network_in=server.rate(earlier, "total_net_input_bytes"),
        network_out=server.rate(earlier, "total_net_output_bytes"),
        hit_rate=(hits or 0) / lookups if lookups else None,
        evictions=server.rate(earlier, "evicted_keys"),
        clients=int(server.info["connected_clients"]),
    )


def _slot_loads(instance: str, before: Sample, now: Sample) -> Iterator[SlotLoad]:
    for member, server in now.servers.items():
        pod = pod_name(instance, member)
        earlier = before.servers.get(member, server)
        for slot, keys in server.keys.items():
            if (cores := server.cores(earlier, slot)) or keys:
                yield SlotLoad(slot, pod, keys, cores)


def print_load(load: Load, *, clear: bool) -> None:
    """Print the load to standard output. With `clear`, replace the screen, and show the busiest members that fit."""
    console = Console(soft_wrap=True)
    if not console.is_terminal:
        console.width = 1000
    slots = [
        (str(slot.slot), slot.pod, f"{slot.keys:,}", "" if slot.cpu is None else f"{slot.cpu:.2%}")
        for slot in load.slots
    ]
    slow = [
        (one.pod, f"{one.seconds * 1000:,.0f} ms", f"{format_age(one.age_seconds)} ago", one.command)
        for one in load.slow_commands
    ]
    problems = [f"{one.pod}: {one.problem}" for one in load.members if one.problem]
    notes = [*problems[:_SHOWN], *load.hints]
    members = load.members
    other_lines = 9 + len(slots) + len(slow) + sum(len(note) // console.width + 1 for note in notes)
    if clear and len(members) > (fitting := max(_SHOWN, console.height - other_lines)):
        members = heapq.nlargest(fitting, members, key=lambda one: (bool(one.problem), one.cpu or 0))
        notes.append(f"These are the {fitting} busiest of {len(load.members)} members. `--once` lists all.")
    with console:  # One write, so that the screen does not flicker.
        if clear:
            console.clear()
        console.print(Text(f"{load.namespace}/{load.instance}", "bold"))
        _print_table(console, _MEMBER_COLUMNS, [_member_cells(one) for one in members])
        _print_table(console, ("busiest slots", "pod", "keys", "CPU"), slots)
        _print_table(console, ("slowest commands", "took", "when", "command"), slow)
        for note in notes:
            console.print(Text(note, "yellow"))


def _member_cells(one: MemberLoad) -> Sequence[str]:
    def cell(value: float | None, style: str, unit: float = 1) -> str:
        return "" if value is None else format(value / unit, style)

    share = f" ({one.used_memory / one.max_memory:.0%})" if one.used_memory and one.max_memory else ""
    return (
        *(one.pod, one.role, cell(one.operations, ",.0f"), cell(one.cpu, ".0%"), cell(one.main_thread, ".0%")),
        "" if one.used_memory is None else f"{one.used_memory / _MIB:,.0f} MiB{share}",
        *(cell(one.hit_rate, ".0%"), cell(one.evictions, ",.0f"), cell(one.clients, ",.0f")),
        *(cell(one.network_in, ",.1f", 1e6), cell(one.network_out, ",.1f", 1e6)),
    )


def _print_table(console: Console, columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table, unless it is empty. A narrow terminal loses the last columns, and never part of a number."""
    if not rows:
        return
    lines = [""] * (1 + len(rows))
    for name, *cells in zip(columns, *rows, strict=False):
        width = max(map(len, (name, *cells)))
        if len(lines[0]) + width > console.width and name != "command":
            break
        align = str.ljust if name in _TEXT_COLUMNS else str.rjust
        lines = [f"{line}{align(cell, width)}  " for line, cell in zip(lines, (name, *cells), strict=True)]
    for index, line in enumerate(lines):
        console.print(Text(line.rstrip()[: console.width], "" if index else "bold"))
    console.print()
