"""Read-only samples of the load of servers and slots, in requests that each block a server for a few milliseconds.

Sources: https://valkey.io/commands/info/ and https://valkey.io/commands/cluster-slot-stats/.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import product
from typing import cast

from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.connection.client import Client, raise_errors
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import Memory, keys_by_database, parse_info, parse_memory
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.settings import parse_config_get

SLOT_STATS_SETTING = "`cluster-slot-stats-enabled: true` under `config`"
_SAMPLE_TIMEOUT_S = 20.0
"""The time for the sample of one server, which takes 17 round trips for the primary of a cluster."""
_KEYS_PER_SERVER = 50_000
_KEYS_PER_REQUEST = 500
_MIN_KEYS_PER_SLOT = 4
# A script, so that no key name leaves the server. Its arguments are a database, and pairs of a slot and a number
# of keys.
_MEASURE_SLOTS = """#!lua flags=no-writes,allow-cross-slot-keys
local result = {}
server.call('SELECT', ARGV[1])
for index = 2, #ARGV, 2 do
  local keys, total, largest = server.call('CLUSTER', 'GETKEYSINSLOT', ARGV[index], ARGV[index + 1]), 0, 0
  for _, key in ipairs(keys) do
    local size = tonumber(server.pcall('MEMORY', 'USAGE', key)) or 0
    total, largest = total + size, math.max(largest, size)
  end
  local stored = server.call('CLUSTER', 'COUNTKEYSINSLOT', ARGV[index])
  result[#result + 1] = {tonumber(ARGV[index]), stored, #keys, total, largest}
end
return result
"""


@dataclass(frozen=True)
class ServerSample:
    """The counters of a server. Only the primary of a cluster has those of slots.

    Attributes:
        info: The `INFO` fields.
        keys: The number of keys in each slot.
        cpu_s: The time spent on each slot's commands. It is empty without `cluster-slot-stats-enabled`.
    """

    info: Mapping[str, str]
    io_threads: int
    keys: Mapping[int, int] = field(default_factory=dict[int, int])
    cpu_s: Mapping[int, float] = field(default_factory=dict[int, float])

    @property
    def is_primary(self) -> bool:
        """Return whether the server is a primary."""
        return self.info["role"] == "master"

    @property
    def memory(self) -> Memory:
        """Return the memory usage."""
        return parse_memory(self.info) or Memory(0, "")

    def rate(self, earlier: ServerSample, *counters: str) -> float | None:
        """Return the growth of the sum of `INFO` counters per second, or None after a restart or a reset."""
        total = sum(float(self.info.get(name, 0)) - float(earlier.info.get(name, 0)) for name in counters)
        return self._per_second(earlier, total)

    def cores(self, earlier: ServerSample, slot: int) -> float | None:
        """Return the CPU usage of a slot in cores, or None if that is unknown."""
        if slot not in self.cpu_s or slot not in earlier.cpu_s:
            return None
        return self._per_second(earlier, self.cpu_s[slot] - earlier.cpu_s[slot])

    def _per_second(self, earlier: ServerSample, growth: float) -> float | None:
        seconds = (int(self.info["server_time_usec"]) - int(earlier.info["server_time_usec"])) / 1e6
        return growth / seconds if self.info["run_id"] == earlier.info["run_id"] and growth >= 0 < seconds else None


@dataclass(frozen=True)
class SlotSize:
    """The estimated memory of a slot's keys, and that of the largest key in the sample, in bytes."""

    total: float
    largest: int


@dataclass(frozen=True)
class Sample:
    """The state of an instance. `errors` has the members that failed."""

    servers: Mapping[Member, ServerSample]
    errors: Mapping[Member, ValkeyctlError]


def connections(found: FoundInstance, transport: str) -> ConnectionPool:
    """Return a pool for the samples of an instance. Raises ValkeyctlError if it is paused, or KubeError."""
    if found.desired.paused:
        raise ValkeyctlError(
            "a paused instance has no servers", where=found.instance, remedy="Remove `paused`, and run `pulumi up`."
        )
    return ConnectionPool(found.dialer(transport), timeout_s=_SAMPLE_TIMEOUT_S)


def take_sample(pool: ConnectionPool, endpoints: Mapping[Member, Endpoint]) -> Sample:
    """Query all members in parallel. Does not raise for a member's failure."""
    replies = pool.each(endpoints, _query_server)
    return Sample(
        {member: reply for member, reply in replies.items() if isinstance(reply, ServerSample)},
        {member: reply for member, reply in replies.items() if isinstance(reply, ValkeyctlError)},
    )


def _query_server(client: Client) -> ServerSample:
    fields, config = raise_errors(client.execute([("INFO",), ("CONFIG", "GET", "io-threads")]))
    info = parse_info(fields)
    slots = _slot_stats(client) if info["cluster_enabled"] == "1" and info["role"] == "master" else {}
    return ServerSample(
        info,
        int(parse_config_get(cast("list[object]", config))["io-threads"]),
        keys={slot: stats[b"key-count"] for slot, stats in slots.items()},
        cpu_s={slot: stats[b"cpu-usec"] / 1e6 for slot, stats in slots.items() if b"cpu-usec" in stats},
    )


def _slot_stats(client: Client) -> dict[int, dict[bytes, int]]:
    # A pipeline would block the server for all requests together.
    return parse.slot_stats(map(client.call, parse.slot_stats_commands(SlotSet.all())))


def measure_sizes(client: Client, server: ServerSample) -> dict[int, SlotSize]:
    """Estimate the memory of a primary's slots from `MEMORY USAGE` of some keys in each. Raises the server's errors.

    Each database is sampled on its own. The result omits slots without keys.
    """
    sizes: dict[int, SlotSize] = {}
    for database, batch in product(keys_by_database(server.info), _batches(server.keys)):
        command = ("EVAL_RO", _MEASURE_SLOTS, 0, database.removeprefix("db"), *batch)
        for slot, stored, count, total, largest in client.call(command):
            if count:
                # One huge key in the sample must not stand for all the keys outside it.
                typical = (total - largest) / (count - 1) if count > 1 else total
                known = sizes.get(slot, SlotSize(0, 0))
                sizes[slot] = SlotSize(known.total + total + typical * (stored - count), max(known.largest, largest))
    return sizes


def _batches(keys: Mapping[int, int]) -> Iterable[list[int]]:
    """Return the arguments of the scripts that together measure the same share of the `keys` in each slot."""
    batches = dict[int, list[int]]()
    total = 0
    share = _KEYS_PER_SERVER / (sum(keys.values()) or 1)
    for slot, stored in keys.items():
        if count := min(stored, _KEYS_PER_REQUEST, max(_MIN_KEYS_PER_SLOT, int(stored * share))):
            batches.setdefault(total // _KEYS_PER_REQUEST, []).extend((slot, count))
            total += count
    return batches.values()
