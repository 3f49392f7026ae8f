"""One session of following: a pass over all keys, and the copy of each key that the source reports as changed.

Three rules keep every write:

1. The tracking begins before the first read. A write after the read of a key is therefore always reported.
2. A key leaves the backlog before it is read, so a report that arrives during the read adds it again.
3. One thread sends each value to the instance before it reads another, over one connection per primary. An older value
   therefore never overwrites a newer one. That is why the pass does not read ahead, as a single copy does.

Any doubt ends the session: a lost connection, a failover or moved slots on either side, a flush, or `SWAPDB`. The next
session makes a new pass. It deletes only the keys that the source lacks, so the instance keeps its copy meanwhile.
"""

import time
from collections import defaultdict
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass

from valkey.crc import key_slot

from valkeyctl.backup.connection import UnavailableError
from valkeyctl.backup.follow.rules import Info, group_command_count, identity_of
from valkeyctl.backup.follow.shard import SourceShard, scan, track
from valkeyctl.backup.restore.counts import Keyspace, library_count
from valkeyctl.backup.restore.reader import BATCH_BYTES, MAX_BATCH_KEYS, payload_bytes
from valkeyctl.backup.restore.source import Source
from valkeyctl.backup.restore.target import Instance, Primary, Target
from valkeyctl.dataplane.cluster.slots.layout import SLOTS
from valkeyctl.dataplane.info import key_count
from valkeyctl.dataplane.model import pluralize

SLICE_S = 0.2
"""Seconds for which a step works on the backlog, and then on the pass. The source buffers its reports meanwhile."""
LARGE_BYTES = 64 << 10
LARGE_BYTES_PER_S = 100_000
"""The rate at which a key above `LARGE_BYTES` is read again. Its `DUMP` blocks the source, so it waits in between."""
RECENT_KEYS = 500

_FIRST_BATCH_KEYS = 16


@dataclass(frozen=True)
class Sides:
    """The source and the instance. `reader` is the instance with a user that may read keys, which `writer` may not."""

    source: Source
    writer: Instance
    reader: Instance


@dataclass
class Batches:
    """The division of keys of unknown size into batches of about `BATCH_BYTES`. The next one has `count` keys."""

    count: int

    def of(self, keys: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
        """Yield all keys in batches."""
        start = 0
        while batch := keys[start : start + self.count]:
            start += len(batch)
            yield batch

    def adapt(self, batch: Sequence[bytes], size: int) -> None:
        """Choose the next `count`, given that the payloads of `batch` had `size` bytes."""
        self.count = max(1, min(BATCH_BYTES * len(batch) // max(size, 1), 2 * self.count, MAX_BATCH_KEYS))


class Mirror:
    """An open session. The methods raise UnavailableError or PermanentError, which ends it.

    Attributes:
        copy_info: The `INFO` fields of the instance's primaries at the last observation.
        first_copy_info: Those at the start of the session.
        backlog: The number of changed keys that were waiting at the last observation.
        swept_keys: The number of the instance's keys that the pass has looked up in the source.
        passed_keys: The number of keys that the pass has copied.
        written_at: The monotonic time of the last observation that has found a write, or of the start of the session.
        current_at: The Unix time up to which the instance has all writes, apart from waiting large keys. It is 0
            during the pass.
        recent: Some keys that have changed last.
    """

    def __init__(
        self, sides: Sides, shards: Sequence[SourceShard], primaries: Sequence[Primary], target: Target
    ) -> None:
        self.sides = sides
        self.shards = shards
        self.primaries = primaries
        self.target = target
        self.copy_info: Sequence[Info] = target.info()
        self.first_copy_info = self.copy_info
        self.backlog = 0
        self.swept_keys = 0
        self.passed_keys = 0
        self.written_at = time.monotonic()
        self.current_at = 0.0
        self.recent: list[bytes] = []
        self._shard_of_slot = list(shards[:1]) * SLOTS
        for shard in shards:
            for first, last in shard.slots.ranges:
                self._shard_of_slot[first : last + 1] = [shard] * (last + 1 - first)
        self._observed_at = time.time()
        self._changed = set[bytes]()
        self._taken = 0
        self._waiting_large = set[bytes]()
        self._readable_at: dict[bytes, float] = {}
        self._group_commands = [group_command_count(shard.info) for shard in shards]
        self._round: Iterator[None] | None = None
        self._pass: Generator[None] | None = self._make_pass()

    @property
    def source_info(self) -> list[Info]:
        """The `INFO` fields of the source's servers at the last observation."""
        return [shard.info for shard in self.shards]

    @property
    def has_passed(self) -> bool:
        """Whether the pass over all keys is complete."""
        return self._pass is None

    @property
    def is_busy(self) -> bool:
        """Whether the last step has left work undone."""
        return self._pass is not None or self._round is not None

    @property
    def databases(self) -> list[int]:
        """The databases in which either side may have keys."""
        return sorted(set(Keyspace.of(*self.first_copy_info).databases).union(*(one.databases for one in self.shards)))

    @property
    def unpassed_keys(self) -> int:
        """About how many keys the pass has yet to copy."""
        return 0 if self.has_passed else max(0, sum(map(key_count, self.source_info)) - self.passed_keys)

    def describe(self) -> str:
        """Return the progress of the pass. It stays the same while the session does not advance."""
        if self.swept_keys and not self.passed_keys:
            return f"compared {pluralize(self.swept_keys, 'key')} of the instance with the source"
        return f"copied {self.passed_keys:,} of about {pluralize(self.passed_keys + self.unpassed_keys, 'key')}"

    def step(self) -> None:
        """Observe both sides, and work for a moment on the backlog and on the pass."""
        self.observe()
        self._round = _advance(self._round or self._make_round())
        if self._pass is not None and _advance(self._pass) is None:
            self._pass = None

    def observe(self) -> None:
        """Confirm the writes to the instance, and add the source's changes up to now to the backlog."""
        self.target.finish()
        self.copy_info = self.target.info()
        if list(map(identity_of, self.copy_info)) != list(map(identity_of, self.first_copy_info)):
            raise UnavailableError("a primary of the instance has failed over", remedy="Run `pulumi up` again.")
        self._observed_at = time.time()
        for shard in self.shards:
            if shard.observe(self._changed):
                self.written_at = time.monotonic()
        self.backlog = len(self._changed) + self._taken + len(self._waiting_large)

    def has_changed(self, key: bytes) -> bool:
        """Return whether the source has reported a key since the latest round began."""
        return key in self._changed

    def release_large_keys(self) -> None:
        """Let the next round copy the large keys that wait."""
        self._readable_at.clear()

    def drain(self) -> None:
        """Copy all changes up to now, including large keys and what the source does not report."""
        self.observe()
        for _ in self._round or ():
            pass
        self.release_large_keys()
        for _ in self._make_round():
            pass
        self._round = None
        self._copy_functions()
        for index, shard in enumerate(self.shards):
            if (count := group_command_count(shard.info)) != self._group_commands[index]:
                self._group_commands[index] = count
                for _ in self._copy_scanned(shard, streams_only=True):
                    pass
        self.observe()

    def copy(self, database: int, keys: Sequence[bytes]) -> int:
        """Make keys equal to the source's, in one batch. Return the size of their payloads."""
        size = 0
        self.target.select(database)
        for shard, own in self._by_shard(keys):
            entries = shard.read(database, own)
            self.target.write(dumped=entries)
            if len(entries) < len(own):
                self.target.delete(set(own).difference(key for key, _, _ in entries))
            size += payload_bytes(entries)
            for key, _, payload in entries if size > LARGE_BYTES else ():
                if len(payload) > LARGE_BYTES:
                    self._readable_at[key] = time.monotonic() + len(payload) / LARGE_BYTES_PER_S
        return size

    def close(self) -> None:
        """Close the connections of an unfinished pass."""
        if self._pass is not None:
            self._pass.close()

    def _make_round(self) -> Iterator[None]:
        """Copy the present backlog, and yield after each batch. Later changes belong to the next round."""
        # Only a round that begins after the pass shows that every key is current.
        current_at = self._observed_at if self.has_passed else 0.0
        now = time.monotonic()
        self._waiting_large |= self._changed.intersection(self._readable_at)
        keys = list(self._changed - self._waiting_large)
        self._changed = set()
        self._readable_at = {key: at for key, at in self._readable_at.items() if at > now}
        large = self._waiting_large.difference(self._readable_at)
        self._waiting_large -= large
        self._taken = len(keys) + len(large)
        self.recent = (keys[:RECENT_KEYS] + self.recent)[:RECENT_KEYS]
        databases = self.databases
        batches = Batches(_FIRST_BATCH_KEYS)
        for batch in batches.of(keys):
            batches.adapt(batch, sum(self.copy(database, batch) for database in databases))
            self._taken -= len(batch)
            yield
        for key in large:
            for database in databases:
                self.copy(database, [key])
            self._taken -= 1
            yield
        self.current_at = current_at

    def _make_pass(self) -> Generator[None]:
        """Delete the keys that the source lacks, and then copy all of its keys. Yields after each batch."""
        self._copy_functions()
        for primary, info in zip(self.primaries, self.first_copy_info, strict=True):
            for database in Keyspace.of(info).databases:
                yield from self._sweep(primary, database)
        for shard in self.shards:
            for count in self._copy_scanned(shard, streams_only=False):
                self.passed_keys += count
                yield

    def _sweep(self, primary: Primary, database: int) -> Iterator[None]:
        with self.sides.reader.connect([primary]) as reader:
            reader.select(database)
            cursor = b"0"
            while cursor:
                cursor, keys = scan(reader.connections[0], cursor, MAX_BATCH_KEYS)
                self.target.select(database)
                for shard, own in self._by_shard(keys):
                    self.target.delete(shard.missing(database, own))
                self.swept_keys += len(keys)
                yield

    def _copy_scanned(self, shard: SourceShard, *, streams_only: bool) -> Iterator[int]:
        """Copy the keys of a server, and yield their number after each batch."""
        options = ("TYPE", "stream") if streams_only else ()
        for database in sorted(shard.databases):
            cursor = b"0"
            batches = Batches(1)
            while cursor:
                shard.select(database)
                cursor, keys = scan(shard.server, cursor, MAX_BATCH_KEYS, *options)
                for batch in batches.of(keys):
                    batches.adapt(batch, self.copy(database, batch))
                    yield len(batch)
                yield 0

    def _copy_functions(self) -> None:
        dumps = [shard.server.call(("FUNCTION", "DUMP")) for shard in self.shards if library_count(shard.info)]
        self.target.replace_functions(dumps)

    def _by_shard(self, keys: Sequence[bytes]) -> Iterable[tuple[SourceShard, list[bytes]]]:
        if len(self.shards) == 1:
            return [(self.shards[0], list(keys))]
        grouped = defaultdict[SourceShard, list[bytes]](list)
        for key in keys:
            grouped[self._shard_of_slot[key_slot(key)]].append(key)
        return grouped.items()


def _advance(work: Iterator[None]) -> Iterator[None] | None:
    """Run `work` for `SLICE_S`, and return it, or None if it has ended."""
    ends_at = time.monotonic() + SLICE_S
    for _ in work:
        if time.monotonic() >= ends_at:
            return work
    return None


@contextmanager
def open_mirror(sides: Sides) -> Generator[Mirror]:
    """Yield a new session, which has written nothing yet. Raises UnavailableError or PermanentError."""
    with ExitStack() as stack:
        shards = [stack.enter_context(track(sides.source, *server)) for server in sides.source.discover().items()]
        primaries = sides.writer.discover()
        target = stack.enter_context(sides.writer.connect(primaries))
        yield stack.enter_context(closing(Mirror(sides, shards, primaries, target)))
