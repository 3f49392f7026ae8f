"""`valkeyctl top`: the load of each member, the busiest slots, the slowest commands, the clients, and hints."""

import heapq
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from valkeyctl.cli.load.clients import ClientGroup, PodNames, largest_groups
from valkeyctl.cli.load.keys import KeyReport, sample_keys
from valkeyctl.cli.load.sample import SLOT_STATS_SETTING, Sample, ServerSample, take_sample
from valkeyctl.cli.load.slow_log import Activity, SlowCommand, application_entries, read_activity, slowest_commands
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.model import Endpoint, Member, join_names, pod_name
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
_ACTIVITY_INTERVAL_S = 10.0
"""The minimum time between two reads of the clients, because the cost of `CLIENT LIST` grows with their number."""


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
    """The load of an instance between two samples, as `top --json` prints it. `keys` needs `--keys`."""

    namespace: str
    instance: str
    members: Sequence[MemberLoad]
    slots: Sequence[SlotLoad]
    slow_commands: Sequence[SlowCommand]
    clients: Sequence[ClientGroup]
    hints: Sequence[str]
    keys: KeyReport | None = None


@dataclass
class Top:
    """A series of samples of one instance. Slow commands keep their arguments only with `arguments`."""

    found: FoundInstance
    pool: ConnectionPool
    arguments: bool
    _last: Sample = field(default_factory=lambda: Sample({}, {}))
    _slow: Sequence[SlowCommand] = ()
    _clients: Sequence[ClientGroup] = ()
    _activity_due_at: float = 0.0

    def refresh(self) -> Load:
        """Take a sample, and return the load since the previous one. The first has no rates. Raises KubeError."""
        before = self._last
        name = self.found.instance
        endpoints = self.found.discovery()
        now = take_sample(self.pool, endpoints)
        self._last = now
        members = [
            _member_load(pod_name(name, member), member, before, now)
            for member in sorted({*self.found.desired.members, *now.servers, *now.errors})
        ]
        slots = heapq.nlargest(_SHOWN, _slot_loads(name, before, now), key=lambda slot: (slot.cpu or 0, slot.keys))
        if time.monotonic() >= self._activity_due_at:
            self._read_activity({member: endpoints[member] for member in now.servers})
        return Load(
            self.found.namespace, name, members, slots, self._slow, self._clients, list(self._hints(before, now))
        )

    def keys(self, budget_s: float) -> KeyReport:
        """Sample the keys of the members that responded to the last refresh. Raises ValkeyctlError."""
        return sample_keys(self.pool, self.found.discovery(), self._last, budget_s)

    def _read_activity(self, endpoints: Mapping[Member, Endpoint]) -> None:
        servers = [reply for reply in self.pool.each(endpoints, read_activity).values() if isinstance(reply, Activity)]
        pods = PodNames(self.found.api, self.found.namespace)
        self._slow = slowest_commands(application_entries(servers), pods, arguments=self.arguments)
        self._clients = largest_groups((one for server in servers for one in server.connections), pods)
        self._activity_due_at = time.monotonic() + _ACTIVITY_INTERVAL_S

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
            yield f"If other shards are idle, run `{self.found.command('rebalance', '--by cpu')}`."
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
        "primary" if server.is_primary else "replica",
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
