"""The transfer of the keys of open slots with `MIGRATE`, for many slots per round trip (ADR 10).

One `MIGRATE` takes keys of only one slot, and blocks the source until the target replies or its timeout passes. In a
plain pipeline these timeouts would add up, and a stalled target would get the source failed over. So every `MIGRATE`
but the first follows a `CLIENT KILL ID <own> MAXAGE <seconds>`: once the pipeline is overdue, the source closes the
connection and discards the remaining commands. That also works after this process was killed.
"""

import math
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import cast

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.cluster.steps import MigrateKeys
from valkeyctl.dataplane.connection.client import Client, Command, Reply, raise_errors
from valkeyctl.dataplane.connection.pool import parsing_replies
from valkeyctl.dataplane.info import parse_client_list, parse_info
from valkeyctl.dataplane.model import describe_endpoint
from valkeyctl.dataplane.reconcile.progress import format_bytes

MIN_SEND_S, MAX_SEND_S = 1.0, 15.0
"""The bounds on how long a source sends keys before the cluster is observed again."""
SEND_ROUND_TRIPS = 40
"""The round trips for which a source sends keys, within those bounds. The rest of a pass takes about ten."""
FAST_PIPELINE_S, SLOW_PIPELINE_S = 0.05, 0.2
"""Pipelines grow if one blocks the source for less than the first duration, and halve above the second."""
MAX_GROWTH = 8
"""The largest factor between the key counts of consecutive pipelines."""
OVERDUE_S = 0.5
"""The seconds after which the source may discard a pipeline. It does within another second, the unit of `MAXAGE`."""
SLOTS_PER_QUERY = 256
MEASURE_KEY = """#!lua flags=no-writes,allow-cross-slot-keys
local function measure(key)
  return tonumber(server.pcall('MEMORY', 'USAGE', key, 'SAMPLES', '1000')) or 0
end"""
"""The start of a script that measures keys. A key of an open slot that has just expired yields an error, and size 0."""
_LIST_KEYS = (
    MEASURE_KEY
    + """
local keys, largest = server.call('CLUSTER', 'GETKEYSINSLOT', ARGV[1], ARGV[2]), 0
for _, key in ipairs(keys) do largest = math.max(largest, measure(key)) end
return {keys, largest}
"""
)


class SourceConnection:
    """A connection to the source of migrations. Its methods raise error replies, and the errors of `Client.execute`.

    Attributes:
        round_trip_s: The duration of the fastest pipeline so far, which approximates the network's latency.
    """

    def __init__(self, session: Client) -> None:
        """Query the connection's ID and age."""
        self.endpoint = session.endpoint
        self.round_trip_s = math.inf
        self._session = session
        with parsing_replies(session, "cannot parse the ID and the age of the connection"):
            # Unlike `CLIENT ID`, `HELLO` needs no ACL rule.
            hello = cast("list[object]", self.execute([("HELLO",)])[0])
            self._id = cast("int", hello[hello.index(b"id") + 1])
            listed, info = self.execute([("CLIENT", "LIST", "ID", self._id), ("INFO", "server")])
            (client,) = parse_client_list(cast("bytes", listed))
            # The age increases at each full second of the server's clock.
            age_s = int(client["age"]) + int(parse_info(info)["server_time_usec"]) / 1e6 % 1
        self._opened_at = time.monotonic() - age_s

    @property
    def send_duration_s(self) -> float:
        """Return the seconds for which the source should send keys in one pass."""
        return min(MAX_SEND_S, max(MIN_SEND_S, SEND_ROUND_TRIPS * self.round_trip_s))

    def execute(self, commands: Sequence[Command]) -> list[Reply]:
        """Send one pipeline, and return its replies."""
        started_at = time.monotonic()
        replies = self._session.execute(commands)
        self.round_trip_s = min(self.round_trip_s, time.monotonic() - started_at)
        return raise_errors(replies)

    def execute_until_overdue(self, commands: Sequence[Command]) -> float:
        """Send blocking commands, and return for how many seconds they blocked the server.

        The first command always runs. Raises `errors.ConnectFailedError` if the server has discarded any other.
        """
        started_at = time.monotonic()
        age_on_arrival_s = started_at - self._opened_at + self.round_trip_s
        max_age_s = math.ceil(age_on_arrival_s + OVERDUE_S)
        close_if_overdue: Command = ("CLIENT", "KILL", "ID", self._id, "MAXAGE", max_age_s, "SKIPME", "no")
        pipeline = [commands[0]]
        for command in commands[1:]:
            pipeline += [close_if_overdue, command]
        self.execute(pipeline)
        return time.monotonic() - started_at - self.round_trip_s


@dataclass(frozen=True)
class _SlotKeys:
    """Keys of one slot, none of which is larger than `largest_bytes`."""

    slot: int
    keys: list[bytes]
    largest_bytes: int


class KeySender:
    """The sender of one step's keys, in pipelines that are bounded in keys, in bytes and in time."""

    def __init__(self, source: SourceConnection, migrate: Command, move: MigrateKeys) -> None:
        """Store the arguments. `migrate` is the `MIGRATE` command without its keys."""
        self._source = source
        self._migrate = migrate
        self._move = move
        # A single key goes first, so that an unreachable target yields the server's error, not a closed connection.
        self._max_keys = 1

    def send(self, until: float) -> SlotSet:
        """Migrate keys until none is left or the monotonic time `until` has passed. Return the emptied slots.

        Raises `errors.ReplyError` for an error reply or a key above `max_key_bytes`, and `errors.UnreachableError` if
        the connection fails.
        """
        empty: list[int] = []
        slots = list(self._move.slots)
        for start in range(0, len(slots), SLOTS_PER_QUERY):
            empty += self._send_slots(slots[start : start + SLOTS_PER_QUERY], until)
            if time.monotonic() >= until:
                break
        return SlotSet.of(empty)

    def _send_slots(self, slots: list[int], until: float) -> list[int]:
        pending = slots
        while listed := self._list_keys(pending):
            pending = [one.slot for one in listed]
            while listed:
                self._send_pipeline(self._take_batches(listed))
                if time.monotonic() >= until:
                    counts = self._source.execute([parse.count_keys(slot) for slot in slots])
                    return [slot for slot, count in zip(slots, counts, strict=True) if count == 0]
        return slots

    def _list_keys(self, slots: Sequence[int]) -> deque[_SlotKeys]:
        """Return some keys of each of the slots that has any."""
        replies = self._source.execute([("EVAL_RO", _LIST_KEYS, 0, slot, self._move.pipeline) for slot in slots])
        listed = deque[_SlotKeys]()
        for slot, (keys, largest_bytes) in zip(slots, cast("list[tuple[list[bytes], int]]", replies), strict=True):
            if largest_bytes > self._move.max_key_bytes:
                raise errors.ReplyError(
                    f"a key has grown to {format_bytes(largest_bytes)} since its slot was measured",
                    where=describe_endpoint(self._source.endpoint),
                )
            if keys:
                listed.append(_SlotKeys(slot, keys, max(1, largest_bytes)))
        return listed

    def _take_batches(self, listed: deque[_SlotKeys]) -> list[list[bytes]]:
        """Remove the keys of the next pipeline from `listed`, and return them by slot. A large key goes alone."""
        batches: list[list[bytes]] = []
        free_keys = self._max_keys
        free_bytes = max(self._move.batch_bytes, listed[0].largest_bytes)
        while listed and free_keys and listed[0].largest_bytes <= free_bytes:
            first = listed.popleft()
            count = min(len(first.keys), free_keys, free_bytes // first.largest_bytes)
            batches.append(first.keys[:count])
            free_keys -= count
            free_bytes -= count * first.largest_bytes
            if rest := first.keys[count:]:
                listed.appendleft(replace(first, keys=rest))
        return batches

    def _send_pipeline(self, batches: Sequence[list[bytes]]) -> None:
        """Send the batches, and size the next pipeline by how long this one has blocked the source."""
        busy_s = self._source.execute_until_overdue([(*self._migrate, "KEYS", *keys) for keys in batches])
        sent = sum(map(len, batches))
        if busy_s > SLOW_PIPELINE_S:
            self._max_keys = max(1, sent // 2)
        elif busy_s < FAST_PIPELINE_S:
            growth = min(MAX_GROWTH, int(2 * FAST_PIPELINE_S / max(busy_s, 0.001)))
            self._max_keys = min(self._move.pipeline, max(self._max_keys, sent * growth))
