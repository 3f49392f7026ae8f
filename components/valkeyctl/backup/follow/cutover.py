"""The end of a copy: the wait for a quiet source, the count of every database, and the comparison of a sample."""

import time
from collections.abc import Iterator, Mapping, Sequence

from valkey.crc import key_slot

from valkeyctl.agent.server.rdb import read_string
from valkeyctl.backup.connection import UnavailableError, encode
from valkeyctl.backup.dataset import MORE_MEMORY
from valkeyctl.backup.follow.mirror import Batches, Mirror
from valkeyctl.backup.follow.rules import Info, count_difference, identity_of
from valkeyctl.backup.restore.copy import Restored
from valkeyctl.backup.restore.counts import Keyspace
from valkeyctl.backup.restore.field_expiry import VOLATILE_HASH, last_field_expiry
from valkeyctl.backup.restore.reader import Entry, Expiry, request_entries
from valkeyctl.backup.restore.target import Target
from valkeyctl.dataplane.info import key_count
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.replication.model import history_of

QUIET_S = 3.0
"""Seconds without a write after which the source's clients count as stopped."""
SAMPLE_KEYS = 1000
SAMPLE_S = 0.5
"""Seconds after which the sample ends early, because applications may be waiting."""

#: The part of the quiet time after which the comparison starts, so that it adds nothing to that time.
_HEAD_START = 1 / 3
#: The RDB types of hash tables and of module values, whose elements have no fixed order.
_UNORDERED_TYPES = (2, 4, 7)
#: The RDB types of small hashes and sets. They keep the order of the source's hash table, which even a read can change.
_LISTPACK_TYPES = (16, 20)
#: The RDB types that change without a write: streams with the times of their consumers, and hashes with field TTLs.
_AGING_TYPES = (15, 19, 21, VOLATILE_HASH)
_CHECKSUM_BYTES = 8


class MismatchError(UnavailableError):
    """The instance differs from a quiet source. A new pass repairs that, unless its cause persists."""


class Cutover:
    """The attempts of one session to verify its copy. `quiet_s` is 0 for a source that cannot accept writes."""

    def __init__(self, mirror: Mirror, quiet_s: float) -> None:
        self._mirror = mirror
        self._quiet_s = quiet_s
        self._compared_after: float | None = None
        self._warnings: list[str] = []

    def attempt(self) -> Restored | None:
        """Return the verified copy, or None unless the source has been quiet for long enough. Call it after each step.

        Raises MismatchError, or like `Mirror`.
        """
        mirror = self._mirror
        written_at = mirror.written_at
        quiet_s = time.monotonic() - written_at
        if not mirror.has_passed or quiet_s < _HEAD_START * self._quiet_s:
            return None
        if self._compared_after != written_at:
            mirror.drain()
            difference = self._count() or self._sample()
            mirror.observe()
            if mirror.written_at != written_at:
                return None
            if difference:
                raise MismatchError(
                    "the copy differs from the source",
                    cause=difference,
                    remedy="Check that nothing else writes to the instance, and that `bootstrap.source` is no proxy.",
                )
            self._compared_after = written_at
        if quiet_s < self._quiet_s:
            return None
        self._require_same_servers()
        mirror.observe()
        return self._result() if mirror.written_at == written_at else None

    def _result(self) -> Restored:
        info = self._mirror.copy_info
        keys = sum(map(key_count, info))
        warnings = [] if keys else ["the origin has no keys"]
        if evicted := self._evicted:
            warnings.append(f"the instance reached `maxmemory` and evicted {pluralize(evicted, 'key')}. {MORE_MEMORY}")
        return Restored(keys, warnings, tuple(map(history_of, info)))

    @property
    def _evicted(self) -> int:
        return _increase("evicted_keys", self._mirror.first_copy_info, self._mirror.copy_info)

    def _count(self) -> str:
        mirror = self._mirror
        before = [*(shard.first_info for shard in mirror.shards), *mirror.first_copy_info]
        expired = _increase("expired_keys", before, [*mirror.source_info, *mirror.copy_info])
        return count_difference(mirror.source_info, mirror.copy_info, expired=expired, evicted=self._evicted)

    def _sample(self) -> str:
        """Return how a sampled key differs from the source's, or "".

        Payloads of different versions or encodings do not compare. So the key is copied again, and the instance's own
        payloads before and after that are compared. The result never names a key, because names can be confidential.
        """
        mirror = self._mirror
        ends_at = time.monotonic() + SAMPLE_S
        with mirror.sides.reader.connect(mirror.primaries) as reader:
            for database, keys in self._sampled_keys():
                reader.select(database)
                batches = Batches(1)
                for batch in batches.of(keys):
                    before = self._read_copy(reader, batch)
                    batches.adapt(batch, mirror.copy(database, batch))
                    mirror.target.finish()
                    if difference := self._compare(before, self._read_copy(reader, batch)):
                        return f"a sampled key of database {database} {difference}"
                    if time.monotonic() > ends_at:
                        break
        return ""

    def _compare(self, before: Mapping[bytes, Entry], after: Mapping[bytes, Entry]) -> str:
        """Return how a key differs from its second copy, or ""."""
        mirror = self._mirror
        is_exact = all(shard.expiry is Expiry.ABSOLUTE for shard in mirror.shards)
        differences: dict[bytes, str] = {}
        for key, entry in after.items():
            if key not in before and not self._evicted and not _has_only_expired_fields(entry):
                differences[key] = "was missing"
            if key in before and not _is_same(before[key], entry, is_exact=is_exact):
                differences[key] = "had another value or TTL"
        if differences:
            mirror.observe()  # Fields keep expiring in a quiet source, which reports their keys.
        return next((difference for key, difference in differences.items() if not mirror.has_changed(key)), "")

    def _sampled_keys(self) -> Iterator[tuple[int, list[bytes]]]:
        """Yield random keys of each database, and those that changed last, which are the most likely to differ."""
        mirror = self._mirror
        databases = Keyspace.of(*mirror.source_info).databases
        for database in databases:
            keys = set(mirror.recent)
            count = max(1, SAMPLE_KEYS // len(databases) // len(mirror.shards))
            for shard in (shard for shard in mirror.shards if database in shard.databases):
                shard.select(database)
                shard.server.send(encode(("RANDOMKEY",)) * count)
                keys.update(key for key in shard.server.read_many(count) if key is not None)
            yield database, list(keys)

    def _read_copy(self, reader: Target, keys: Sequence[bytes]) -> dict[bytes, Entry]:
        entries: list[Entry] = []
        slots = list(map(key_slot, keys))
        for primary, server in zip(self._mirror.primaries, reader.connections, strict=True):
            own = [key for key, slot in zip(keys, slots, strict=True) if slot in primary.slots]
            entries += request_entries(server, own, Expiry.ABSOLUTE)
        return {entry[0]: entry for entry in entries}

    def _require_same_servers(self) -> None:
        """Raise UnavailableError if new connections lead elsewhere. A replaced primary is quiet too."""
        mirror = self._mirror
        source = mirror.sides.source
        found: set[object] = set()
        for address in source.discover():
            with source.connect(address) as server:
                found.add(identity_of(server.info()))
        if found != set(map(identity_of, mirror.source_info)):
            raise UnavailableError(f"the source {source} has another primary", remedy="Run `pulumi up` again.")


def _is_same(before: Entry, after: Entry, *, is_exact: bool) -> bool:
    """Return whether two entries of one server are equal. Without `is_exact`, only the presence of a TTL counts."""
    (_, expired_at, old) = before
    (_, expires_at, new) = after
    if (expired_at != expires_at) if is_exact else (bool(expired_at) != bool(expires_at)):
        return False
    if old == new or old[0] in _AGING_TYPES or new[0] == VOLATILE_HASH:
        return True
    if old[0] != new[0]:
        return False
    if old[0] in _LISTPACK_TYPES:
        return sorted(read_string(old, 1)[0]) == sorted(read_string(new, 1)[0])
    return old[0] in _UNORDERED_TYPES and sorted(old[:-_CHECKSUM_BYTES]) == sorted(new[:-_CHECKSUM_BYTES])


def _has_only_expired_fields(entry: Entry) -> bool:
    """Return whether an entry is a hash that the instance may have deleted before the source has."""
    (_, _, payload) = entry
    return 0 < last_field_expiry(payload) <= time.time() * 1000


def _increase(field: str, before: Sequence[Info], after: Sequence[Info]) -> int:
    return max(0, sum(int(info.get(field, 0)) for info in after) - sum(int(info.get(field, 0)) for info in before))
