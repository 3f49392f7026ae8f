"""The writes that add keys to an instance whose clients write too.

Each key is tested and written in one script, so a key that a client has just created is not replaced, and no client
sees a part of a value. The scripts declare no keys, because that would need the permission to read them.
"""

import secrets
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import accumulate, count

from valkey.crc import key_slot

from valkeyctl.backup.connection import UnavailableError
from valkeyctl.backup.report import PermanentError, Throttle
from valkeyctl.backup.restore.pipeline import explaining_rejections
from valkeyctl.backup.restore.rdb import KEY_OVERHEAD
from valkeyctl.backup.restore.reader import Entry
from valkeyctl.backup.restore.target import Instance, Primary, Target
from valkeyctl.dataplane.auth.acl import STAGING_MARK
from valkeyctl.dataplane.connection.client import Command
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import parse_memory
from valkeyctl.dataplane.reconcile.progress import format_bytes

#: The arguments are whether to overwrite, and a command whose first argument is the key. Returns whether it existed.
_WRITE = """#!lua
local exists = redis.call('EXISTS', ARGV[3])
if exists == 0 or ARGV[1] == '1' then redis.call(unpack(ARGV, 2)) end
return exists"""
#: The arguments are whether to overwrite, the staged key, its real name, and its expiration time or 0.
_PUBLISH = """#!lua flags=allow-oom
if redis.call('EXISTS', ARGV[2]) == 0 then return -1 end
local exists = redis.call('EXISTS', ARGV[3])
if exists == 1 and ARGV[1] ~= '1' then
  redis.call('DEL', ARGV[2])
  return exists
end
redis.call('RENAME', ARGV[2], ARGV[3])
if ARGV[4] == '0' then redis.call('PERSIST', ARGV[3]) else redis.call('PEXPIREAT', ARGV[3], ARGV[4]) end
return exists"""
_STAGED_KEY_IS_GONE = -1
#: A batch is in the keys, and for a moment also in the buffers of the request and of the replicas.
_COPIES = 2
#: Longer than any Job runs. If a staged key expired halfway, the remaining pieces would create a wrong value.
_STAGING_TTL_MS = 25 * 3600 * 1000
_MAKE_ROOM = "Raise `maxmemory` with `valkeyctl config set`, or increase `resources.limits.memory`."
_ALLOW_EVICTION = "To evict other keys instead, pass `--allow-data-loss`."


@dataclass
class Counts:
    """What has become of the matching keys of a backup, or in a dry run, what would.

    Attributes:
        restored: The keys that were missing.
        overwritten: The keys that existed, and were replaced.
        kept: The keys that existed, and were left alone.
        expired: The keys whose TTL has ended since the backup.
        size_bytes: The size of the restored and overwritten keys in the backup.
    """

    restored: int = 0
    overwritten: int = 0
    kept: int = 0
    expired: int = 0
    size_bytes: int = 0

    @property
    def total(self) -> int:
        """The number of keys that are accounted for."""
        return self.restored + self.overwritten + self.kept + self.expired


@dataclass
class Merge:
    """One run of writes. Its methods raise UnavailableError or PermanentError, and leave `counts` as a lower bound.

    The scratch server can take longer than the primaries keep an idle connection, so each step has its own.

    Attributes:
        allow_eviction: Whether a server with an `allkeys-*` policy may evict other keys to make room.
    """

    instance: Instance
    primaries: Sequence[Primary]
    throttle: Throttle
    overwrite: bool
    dry_run: bool
    allow_eviction: bool
    counts: Counts = field(default_factory=Counts)

    def add(self, database: int, *, strings: Sequence[Entry] = (), dumped: Sequence[Entry] = ()) -> None:
        """Add keys with string values or `DUMP` payloads."""
        writes = [*map(_set_command, self._unexpired(strings)), *map(_restore_command, self._unexpired(dumped))]
        by_primary = dict[Primary, list[_Write]]()
        for write in writes:
            by_primary.setdefault(self._owner(write.key), []).append(write)
        for primary, own in by_primary.items():
            with self.instance.connect([primary]) as target:
                target.select(database)
                self._write(target, primary, own)

    def needs(self, database: int, key: bytes, expires_at: int, size_bytes: int) -> bool:
        """Return whether a large key must be passed to `build`. Otherwise it has been counted."""
        if not self._unexpired([(key, expires_at, b"")]):
            return False
        with self.instance.connect([self._owner(key)]) as target:
            target.select(database)
            (exists,) = target.run([("EXISTS", key)])
        if self.dry_run or (exists and not self.overwrite):
            self._count(size_bytes, existed=bool(exists))
            return False
        return True

    def build(self, database: int, large: LargeKey, pieces: Iterable[list[bytes]]) -> None:
        """Run `pieces`, which create a key under its staging name, and then give it its real name."""
        primary = self._owner(large.key)
        try:
            with self.instance.connect([primary]) as target:
                target.select(database)
                self._require_memory(target, primary, large.memory_bytes)
                sizes = target.build(large.staged, 0, _with_ttl(pieces, large.staged), large.length)
                for sent in accumulate(sizes):
                    self.throttle.progress(f"restoring a large key: sent {format_bytes(sent)}")
                script = ("EVAL", _PUBLISH, 0, int(self.overwrite), large.staged, large.key, large.expires_at)
                (existed,) = target.run([script], writes=True)
        except BaseException:
            # Otherwise its TTL removes it.
            with suppress(ValkeyctlError), self.instance.connect([primary]) as target:
                target.select(database)
                target.run([("DEL", large.staged)])
            raise
        if existed == _STAGED_KEY_IS_GONE:
            raise UnavailableError(f"{primary.endpoint.pod} evicted or deleted a large key before it was complete")
        self._count(large.size_bytes, existed=bool(existed))

    def _write(self, target: Target, primary: Primary, writes: Sequence[_Write]) -> None:
        """Write those keys that are missing or may be replaced. The first test only saves sending the other values."""
        due = list[_Write]()
        for write, exists in zip(writes, target.run([("EXISTS", write.key) for write in writes]), strict=True):
            if self.dry_run or (exists and not self.overwrite):
                self._count(write.size_bytes, existed=bool(exists))
            else:
                due.append(write)
        if not due:
            return
        self._require_memory(target, primary, _COPIES * sum(write.size_bytes + KEY_OVERHEAD for write in due))
        with explaining_rejections("a key"):
            replies = target.run([("EVAL", _WRITE, 0, int(self.overwrite), *one.command) for one in due], writes=True)
        for write, existed in zip(due, replies, strict=True):
            self._count(write.size_bytes, existed=bool(existed))

    def _require_memory(self, target: Target, primary: Primary, needed_bytes: int) -> None:
        """Raise PermanentError if the writes would evict other keys without consent, or get clients rejected."""
        (info,) = target.info()
        free = free_bytes(info)
        is_cache = info["maxmemory_policy"].startswith("allkeys-")
        if free is None or needed_bytes <= free or (is_cache and self.allow_eviction):
            return
        raise PermanentError(
            f"{primary.endpoint.pod} has no memory for more keys",
            cause=f"the next ones need {format_bytes(needed_bytes)}, and `maxmemory` leaves {format_bytes(free)}",
            remedy=f"{_MAKE_ROOM} {_ALLOW_EVICTION}" if is_cache else _MAKE_ROOM,
        )

    def _owner(self, key: bytes) -> Primary:
        slot = key_slot(key)
        return next(primary for primary in self.primaries if slot in primary.slots)

    def _unexpired(self, entries: Sequence[Entry]) -> list[Entry]:
        now_ms = int(time.time() * 1000)
        alive = [entry for entry in entries if not 0 < entry[1] <= now_ms]
        self.counts.expired += len(entries) - len(alive)
        return alive

    def _count(self, size_bytes: int, *, existed: bool) -> None:
        counts = self.counts
        if existed and not self.overwrite:
            counts.kept += 1
            return
        counts.size_bytes += size_bytes
        if existed:
            counts.overwritten += 1
        else:
            counts.restored += 1


@dataclass(frozen=True)
class LargeKey:
    """A key that arrives in pieces, under the name `staged`. `length` is as for `Target.build`."""

    key: bytes
    staged: bytes
    expires_at: int
    size_bytes: int
    memory_bytes: int
    length: tuple[str, int]


def staging_name(key: bytes) -> bytes:
    """Return an unused name in the slot of `key`, from which `_restore` may rename."""
    slot = key_slot(key)
    tag = next(number for number in count() if key_slot(b"%d" % number) == slot)
    return f"{{{tag}}}{STAGING_MARK}{secrets.token_hex(8)}".encode()


@dataclass(frozen=True)
class _Write:
    key: bytes
    size_bytes: int
    command: Command


def _set_command(entry: Entry) -> _Write:
    key, expires_at, value = entry
    command = ("SET", key, value, "PXAT", expires_at) if expires_at else ("SET", key, value)
    return _Write(key, len(key) + len(value), command)


def _restore_command(entry: Entry) -> _Write:
    key, expires_at, payload = entry
    return _Write(key, len(key) + len(payload), ("RESTORE", key, expires_at, payload, "REPLACE", "ABSTTL"))


def _with_ttl(pieces: Iterable[list[bytes]], staged: bytes) -> Iterator[list[bytes]]:
    """Give the staged key a TTL as soon as it exists, so that a killed Job leaves nothing behind for good."""
    for number, piece in enumerate(pieces):
        yield piece
        if number == 0:
            yield [b"PEXPIREAT", staged, b"%d" % (time.time() * 1000 + _STAGING_TTL_MS)]


def free_bytes(info: Mapping[str, str]) -> int | None:
    """Return the memory that a server has left, or None if it has no limit."""
    memory = parse_memory(info)
    if memory is None or not memory.limit:
        return None
    return max(0, memory.limit - memory.counted)
