"""Read-only samples of the load of servers and slots, in requests that each block a server for a few milliseconds.

Sources: https://valkey.io/commands/info/, https://valkey.io/commands/cluster-slot-stats/ and
https://valkey.io/commands/slowlog-get/.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, cast

from valkeyctl.dataplane.cluster.slots.layout import SLOTS
from valkeyctl.dataplane.connection.client import Client, raise_errors
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import Memory, parse_info, parse_memory
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.settings import parse_config_get

SLOT_STATS_SETTING = "`cluster-slot-stats-enabled: true` under `config`"
_SLOTS_TIMEOUT_S = 20.0
_SLOTS_PER_REQUEST, _SLOW_COMMANDS = 1024, 32
_KEYS_PER_SERVER, _KEYS_PER_REQUEST, _MIN_KEYS_PER_SLOT = 50_000, 500, 4
# A script, so that no key name leaves the server. Its arguments are pairs of a slot and a number of keys.
_MEASURE_SLOTS = """#!lua flags=no-writes,allow-cross-slot-keys
local result = {}
for index = 1, #ARGV, 2 do
  local keys, total, largest = server.call('CLUSTER', 'GETKEYSINSLOT', ARGV[index], ARGV[index + 1]), 0, 0
  for _, key in ipairs(keys) do
    local size = tonumber(server.pcall('MEMORY', 'USAGE', key)) or 0
    total, largest = total + size, math.max(largest, size)
  end
  result[#result + 1] = {tonumber(ARGV[index]), #keys, total, largest}
end
return result
"""


@dataclass(frozen=True)
class SlowCommand:
    """An entry of a server's slow log. `words` are the command and its arguments, with unprintable bytes escaped."""

    at: int
    duration_s: float
    words: Sequence[str]


@dataclass(frozen=True)
class ServerSample:
    """The `INFO` fields of a server, its `io-threads`, and its latest slow commands, or None if ACL rules deny them."""

    info: Mapping[str, str]
    io_threads: int
    slow: Sequence[SlowCommand] | None

    @property
    def is_primary(self) -> bool:
        """Return whether the server is a primary."""
        return self.info.get("role") == "master"

    @property
    def memory(self) -> Memory:
        """Return the memory usage."""
        return parse_memory(self.info) or Memory(0, "")

    def rate(self, earlier: ServerSample, *counters: str) -> float | None:
        """Return the growth of the sum of `INFO` counters per second, or None after a restart or a reset."""

        def growth(name: str) -> float:
            return float(self.info.get(name, 0)) - float(earlier.info.get(name, 0))

        total, seconds = sum(map(growth, counters)), growth("server_time_usec") / 1e6
        return total / seconds if self.info["run_id"] == earlier.info["run_id"] and total >= 0 < seconds else None

    def command_cores(self, earlier: ServerSample) -> float:
        """Return the share of the time for which the main thread ran commands, or 0 if that is unknown."""
        return (self.rate(earlier, "eventloop_duration_cmd_sum") or 0) / 1e6


@dataclass(frozen=True)
class SlotSample:
    """The counters of a primary's slots at the monotonic time `at`.

    `cpu_s` is the time spent on each slot's commands. It is empty without `cluster-slot-stats-enabled`.
    """

    at: float
    keys: Mapping[int, int]
    cpu_s: Mapping[int, float]

    def cores(self, earlier: SlotSample) -> dict[int, float]:
        """Return the CPU usage of each slot that both samples have, in cores."""
        return {
            slot: max(0.0, used - earlier.cpu_s[slot]) / (self.at - earlier.at)
            for slot, used in self.cpu_s.items()
            if slot in earlier.cpu_s
        }


@dataclass(frozen=True)
class SlotSize:
    """The estimated memory of a slot's keys, and that of the largest key in the sample, in bytes."""

    total: float
    largest: int


@dataclass(frozen=True)
class Sample:
    """The state of an instance. `slots` has the primaries of a cluster, and `errors` the members that failed."""

    servers: Mapping[Member, ServerSample]
    slots: Mapping[Member, SlotSample]
    errors: Mapping[Member, ValkeyctlError]


def take_sample(pool: ConnectionPool, endpoints: Mapping[Member, Endpoint], *, cluster: bool) -> Sample:
    """Query all members in parallel. Does not raise for a member's failure."""
    replies = pool.each(endpoints, _query_server)
    servers = {member: reply for member, reply in replies.items() if isinstance(reply, ServerSample)}
    primaries = {member: endpoints[member] for member, server in servers.items() if cluster and server.is_primary}
    counted = pool.slow_pool(_SLOTS_TIMEOUT_S).each(primaries, _query_slots)
    return Sample(
        servers,
        {member: reply for member, reply in counted.items() if isinstance(reply, SlotSample)},
        {member: reply for member, reply in {**replies, **counted}.items() if isinstance(reply, ValkeyctlError)},
    )


def _query_server(client: Client) -> ServerSample:
    *replies, log = client.execute([("INFO",), ("CONFIG", "GET", "io-threads"), ("SLOWLOG", "GET", _SLOW_COMMANDS)])
    info, config = raise_errors(replies)
    slow = None
    if isinstance(log, list):  # The ACL rules of release 0.2 deny the command.
        entries = cast("list[list[Any]]", log)
        slow = [SlowCommand(at, used / 1e6, [repr(word)[2:-1] for word in words]) for _, at, used, words, *_ in entries]
    return ServerSample(parse_info(info), int(parse_config_get(cast("list[object]", config))["io-threads"]), slow)


def _query_slots(client: Client) -> SlotSample:
    # A reply omits the slots of other shards. A pipeline would block the server for all requests together.
    started, keys, cpu_s = time.monotonic(), dict[int, int](), dict[int, float]()
    for first in range(0, SLOTS, _SLOTS_PER_REQUEST):
        command = ("CLUSTER", "SLOT-STATS", "SLOTSRANGE", first, first + _SLOTS_PER_REQUEST - 1)
        for slot, fields in cast("list[list[Any]]", raise_errors(client.execute([command]))[0]):
            stats = dict(zip(fields[::2], fields[1::2], strict=True))
            keys[slot] = stats[b"key-count"]
            if b"cpu-usec" in stats:
                cpu_s[slot] = stats[b"cpu-usec"] / 1e6
    return SlotSample(started, keys, cpu_s)


def measure_sizes(client: Client, keys: Mapping[int, int]) -> dict[int, SlotSize]:
    """Estimate the memory of a primary's slots from `MEMORY USAGE` of some keys in each. Raises the server's errors.

    `keys` has the key count of each slot. The result omits slots without keys in database 0.
    """
    share = _KEYS_PER_SERVER / (sum(keys.values()) or 1)
    wanted = {
        slot: min(count, _KEYS_PER_REQUEST, max(_MIN_KEYS_PER_SLOT, int(count * share))) for slot, count in keys.items()
    }
    sizes: dict[int, SlotSize] = {}
    for batch in _batches(wanted):
        (reply,) = raise_errors(client.execute([("EVAL_RO", _MEASURE_SLOTS, 0, *batch)]))
        for slot, count, total, largest in cast("list[list[int]]", reply):
            if count:
                # One huge key in the sample must not stand for all the keys outside it.
                typical = (total - largest) / (count - 1) if count > 1 else total
                sizes[slot] = SlotSize(total + typical * (keys[slot] - count), largest)
    return sizes


def _batches(wanted: Mapping[int, int]) -> Iterable[list[int]]:
    """Return the arguments of the scripts that together measure the `wanted` number of keys in each slot."""
    batches, total = dict[int, list[int]](), 0
    for slot, count in wanted.items():
        if count:
            batches.setdefault(total // _KEYS_PER_REQUEST, []).extend((slot, count))
            total += count
    return batches.values()
