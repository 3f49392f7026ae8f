"""The sample of one server's keys, in which every key is about equally likely to be.

`SCAN` returns the keys of a hash table in a random order, but a cluster has a table for each slot, and scans them one
after the other. A hash tag puts a whole prefix into one slot. The sample therefore takes a few keys at a time from
each slot, in proportion to its size.

No command reads a value or visits all elements of a key. Sources: https://valkey.io/commands/memory-usage/,
https://valkey.io/commands/object-freq/, and `kvstoreScan` in Valkey for the slot in a cursor's lowest bits.
"""

import heapq
import random
import time
from collections import Counter, deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Any, NamedTuple, cast

from valkeyctl.cli.load.slow_log import escape
from valkeyctl.dataplane.cluster.slots.layout import SLOTS
from valkeyctl.dataplane.connection.client import Client, raise_errors
from valkeyctl.dataplane.info import keys_by_database, parse_info
from valkeyctl.dataplane.model import Member

NAME_BYTES = 128
"""The bytes that are shown of a name. The script returns one more, which reveals a longer name."""
UNKNOWN = -1
_NO_SLOT = -1
"""The slot of all keys outside a cluster."""
_KEYS_PER_REQUEST = 250
_KEYS_PER_DRAW = 10
_SLOTS_PER_REQUEST = 4096
# One short script per request, so that the server runs other clients' commands in between. `MEMORY USAGE` estimates
# a built-in type from five elements, while a module may visit the whole value. The arguments are whether to read the
# access counters, and triples of a slot, a cursor and a number of keys. At the end of a slot, `SCAN` enters the next.
_SAMPLE_KEYS = f"""#!lua flags=no-writes,allow-stale,allow-cross-slot-keys
local built_in = {{string = true, list = true, set = true, zset = true, hash = true, stream = true, pathhash = true}}
local pages = {{}}
for index = 2, #ARGV, 3 do
  local slot = tonumber(ARGV[index])
  local page = server.call('SCAN', ARGV[index + 1], 'COUNT', ARGV[index + 2])
  local result = {{}}
  for _, key in ipairs(page[2]) do
    local is_wanted = slot == {_NO_SLOT} or server.call('CLUSTER', 'KEYSLOT', key) == slot
    local kind = is_wanted and server.call('TYPE', key).ok or 'none'
    if kind ~= 'none' then
      local last = #result
      result[last + 1] = string.sub(key, 1, {NAME_BYTES + 1})
      result[last + 2] = kind
      result[last + 3] = built_in[kind] and server.call('MEMORY', 'USAGE', key) or {UNKNOWN}
      result[last + 4] = server.call('PTTL', key)
      result[last + 5] = ARGV[1] == '1' and server.call('OBJECT', 'FREQ', key) or {UNKNOWN}
    end
  end
  pages[#pages + 1] = {{page[1], result}}
end
return pages
"""
_COUNT_KEYS = """#!lua flags=no-writes,allow-stale,allow-cross-slot-keys
local counts = {}
for slot = tonumber(ARGV[1]), tonumber(ARGV[2]) do
  counts[#counts + 1] = server.call('CLUSTER', 'COUNTKEYSINSLOT', slot)
end
return counts
"""


def display_name(name: bytes) -> str:
    """Return the name of a key for display, cut after `NAME_BYTES`."""
    return escape(name[:NAME_BYTES]) + ("..." if len(name) > NAME_BYTES else "")


class Key(NamedTuple):
    """The script's result for one key. Each number is -1 if the key has no such value, or if it was not measured."""

    name: bytes
    type: bytes
    size_bytes: int
    ttl_ms: int
    frequency: int


@dataclass(frozen=True)
class KeySample:
    """Some of the `total` keys in one database of one server or, in a cluster, in its slots of a similar size."""

    pod: str
    database: int
    total: int
    keys: Sequence[Key]


class _DatabaseScan:
    """The scan of one database. `counts` is the number of keys in each slot that has any."""

    def __init__(self, database: int, counts: Mapping[int, int]) -> None:
        self.database = database
        self._counts = counts
        self._found = {slot: list[Key]() for slot in counts}
        self._cursors = {slot: max(slot, 0) for slot in counts}
        self._size_classes = dict[int, list[int]]()
        for slot, count in counts.items():
            self._size_classes.setdefault(count.bit_length(), []).append(slot)
        # A slot's next draw is due at the share of its keys that has been drawn. With a random start, any number of
        # draws is a fair sample. One slot of each size goes first, so that every estimate has some keys.
        due = {slot: random.random() * self._draw_size(slot) / count for slot, count in counts.items()}  # noqa: S311
        for slots in self._size_classes.values():
            due[min(slots, key=due.__getitem__)] = 0
        self._queue = sorted((share, slot) for slot, share in due.items())

    @property
    def is_complete(self) -> bool:
        """Whether every slot has been scanned to its end."""
        return not self._cursors

    def advance(self, client: Client, *, with_frequency: bool) -> int:
        """Measure the next keys with one request, and return their number. Raises the server's errors."""
        draws = self._draw()
        arguments = (value for slot, count in draws.items() for value in (slot, self._cursors[slot], count))
        script = ("EVAL_RO", _SAMPLE_KEYS, 0, int(with_frequency), *arguments)
        pages = raise_errors(client.execute([("SELECT", self.database), script]))[1]
        measured = 0
        for slot, (reply, fields) in zip(draws, cast("list[tuple[bytes, list[Any]]]", pages), strict=True):
            keys = [Key(*values) for values in batched(fields, len(Key._fields), strict=True)]
            measured += len(keys)
            self._found[slot] += keys
            cursor = int(reply)
            has_left_slot = slot != _NO_SLOT and cursor % SLOTS != slot
            if cursor == 0 or has_left_slot or len(self._found[slot]) >= self._counts[slot]:
                del self._cursors[slot]
            else:
                self._cursors[slot] = cursor
        return measured

    def samples(self, pod: str) -> Iterator[KeySample]:
        """Yield a sample for each size of slots."""
        for slots in self._size_classes.values():
            # A complete scan is exact, even if keys have expired since they were counted.
            total = sum(self._counts[slot] if slot in self._cursors else len(self._found[slot]) for slot in slots)
            yield KeySample(pod, self.database, total, [key for slot in slots for key in self._found[slot]])

    def _draw_size(self, slot: int) -> int:
        return min(_KEYS_PER_DRAW, self._counts[slot])

    def _draw(self) -> Counter[int]:
        """Return the number of keys that the next request takes from each slot."""
        draws = Counter[int]()
        remaining = _KEYS_PER_REQUEST
        while remaining > 0 and self._queue:
            share, slot = heapq.heappop(self._queue)
            if slot in self._cursors:
                size = self._draw_size(slot)
                draws[slot] += size
                remaining -= size
                heapq.heappush(self._queue, (share + size / self._counts[slot], slot))
        return draws


def sample_server(client: Client, budget_s: float, limit: int, counting: Collection[Member]) -> list[KeySample]:
    """Scan a server's databases in turns, until their end, the end of the budget, or `limit` keys.

    The access counters are read only on the members in `counting`. Raises the server's errors.
    """
    ends_at = time.monotonic() + budget_s
    info = parse_info(client.call(("INFO", "cluster", "keyspace")))
    is_cluster = info["cluster_enabled"] == "1"
    if is_cluster:
        client.call(("READONLY",))
    scans = list[_DatabaseScan]()
    for name, total in keys_by_database(info).items():
        database = int(name.removeprefix("db"))
        counts = _keys_by_slot(client, database) if is_cluster else {_NO_SLOT: total}
        scans.append(_DatabaseScan(database, {slot: count for slot, count in counts.items() if count}))
    unfinished = deque(scans)
    measured = 0
    while unfinished and measured < limit:
        scan = unfinished.popleft()
        measured += scan.advance(client, with_frequency=client.endpoint.member in counting)
        if not scan.is_complete:
            unfinished.append(scan)
        if time.monotonic() >= ends_at:
            break
    return [sample for scan in scans for sample in scan.samples(client.endpoint.pod)]


def _keys_by_slot(client: Client, database: int) -> dict[int, int]:
    counts = list[int]()
    for first in range(0, SLOTS, _SLOTS_PER_REQUEST):
        script = ("EVAL_RO", _COUNT_KEYS, 0, first, first + _SLOTS_PER_REQUEST - 1)
        counts += cast("list[int]", raise_errors(client.execute([("SELECT", database), script]))[1])
    return dict(enumerate(counts))
