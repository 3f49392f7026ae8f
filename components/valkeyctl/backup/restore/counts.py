"""The verification of key counts after a copy. Pure.

Equal totals would be the wrong test: keys expire during the copy, the instance may evict some, and clients may write to
the source. Keys without an expiration time are therefore counted exactly, and the others against a lower bound. A key
may be missing only if it can have expired or been evicted, and never in place of a key of another database.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from valkeyctl.backup.dataset import MORE_MEMORY
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.field_expiry import VOLATILE_HASH, last_field_expiry
from valkeyctl.backup.restore.reader import Entry, payload_bytes
from valkeyctl.dataplane.command_counts import has_changed_by_write, has_saved
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import is_database, parse_subfields
from valkeyctl.dataplane.model import pluralize

Info = Mapping[str, str]
_Buckets = defaultdict[int, Counter[int]]
"""For each database, the number of keys by their expiration time in units of `_BUCKET_MS`."""

_BUCKET_MS = 10_000
_HORIZON_MS = 7 * 86_400_000
"""Later expiration times share one bucket, so that memory use does not grow with the dataset."""


@dataclass
class Keyspace:
    """Key counts by database, of one or more servers.

    Attributes:
        persistent: The keys without an expiration time.
        expiring: The keys with one, including expired ones that are not deleted yet.
    """

    persistent: Counter[int] = field(default_factory=Counter[int])
    expiring: Counter[int] = field(default_factory=Counter[int])

    @classmethod
    def of(cls, *servers: Info) -> Keyspace:
        """Add up the `keyspace` sections of servers."""
        keyspace = cls()
        for name, value in (item for info in servers for item in info.items() if is_database(item[0])):
            database = int(name.removeprefix("db"))
            counts = parse_subfields(value)
            keyspace.persistent[database] += int(counts["keys"]) - int(counts["expires"])
            keyspace.expiring[database] += int(counts["expires"])
        return keyspace

    @property
    def databases(self) -> list[int]:
        """Return the numbers of the databases that have keys."""
        return sorted(self.persistent + self.expiring)


class Tally:
    """The keys that one attempt has copied.

    Attributes:
        keys: Their number.
        size_bytes: The size of their values in transit.
        expired: The number of keys in the origin's files that were omitted, because they had expired.
        changed_sources: The names of the servers that may have been written while they were read. The caller
            must then catch up with them.
    """

    def __init__(self, now_ms: int) -> None:
        self.keys = 0
        self.size_bytes = 0
        self.expired = 0
        self.changed_sources: list[str] = []
        self._horizon_ms = now_ms + _HORIZON_MS
        self._persistent = Counter[int]()
        self._persistent_before_source = Counter[int]()
        self._expiry_buckets: _Buckets = defaultdict(Counter)
        # The hashes among `_persistent` in which every field has a TTL.
        self._field_expiry_buckets: _Buckets = defaultdict(Counter)

    def add(self, database: int, batch: list[Entry]) -> None:
        """Count a batch of copied keys."""
        horizon = self._horizon_ms
        buckets = [min(expires_at, horizon) // _BUCKET_MS for _, expires_at, _ in batch if expires_at]
        self._expiry_buckets[database].update(buckets)
        self._persistent[database] += len(batch) - len(buckets)
        self.keys += len(batch)
        self.size_bytes += payload_bytes(batch)

    def note_payloads(self, database: int, dumped: list[Entry]) -> None:
        """Find the hashes that can disappear with their last field, among added keys with `DUMP` payloads."""
        for _, expires_at, payload in dumped:
            if payload[0] == VOLATILE_HASH:
                self.note_field_expiry(database, expires_at, last_field_expiry(payload))

    def note_field_expiry(self, database: int, expires_at: int, last_field_expires_at: int) -> None:
        """Record when an added key with the expiration time `expires_at` loses its last field. 0 means never."""
        if not last_field_expires_at:
            return
        bucket = min(last_field_expires_at, self._horizon_ms) // _BUCKET_MS
        if not expires_at:
            self._field_expiry_buckets[database][bucket] += 1
        elif last_field_expires_at < expires_at:
            self._expiry_buckets[database][min(expires_at, self._horizon_ms) // _BUCKET_MS] -= 1
            self._expiry_buckets[database][bucket] += 1

    def begin_source(self) -> None:
        """Mark the start of the keys that `finish_source` compares."""
        self._persistent_before_source = self._persistent.copy()

    def finish_source(self, name: str, before: Info, after: Info) -> None:
        """Compare the keys that were added since `begin_source` with their server's `INFO` before and after the copy.

        Raises ValkeyctlError if keys of an unchanged server were missed.
        """
        copied = self._persistent - self._persistent_before_source
        # Without any write, a hash disappears when its last field expires.
        lasting = Keyspace.of(before).persistent & Keyspace.of(after).persistent
        has_evicted = before.get("evicted_keys") != after.get("evicted_keys")
        if has_evicted or has_saved(before, after) or has_changed_by_write(before, after):
            self.changed_sources.append(name)
        elif missed := lasting - copied:
            database = min(missed)
            expected = pluralize(lasting[database], "key")
            raise ValkeyctlError(
                f"not all keys of {name} were read",
                cause=f"database {database} has {expected} without a TTL, and SCAN returned {copied[database]:,}",
                remedy="Connect directly to the server instead of a proxy, as a user that can read all keys.",
            )

    def verify(self, before: Sequence[Info], after: Sequence[Info]) -> list[str]:
        """Compare the copied keys with the `INFO` of the instance's primaries, and return warnings.

        Raises ValkeyctlError if the instance has lost keys, and PermanentError if it has keys that were not copied.
        """
        found = Keyspace.of(*after)
        now_ms = max(int(info["server_time_usec"]) for info in after) // 1000
        evicted = max(0, _evicted(after) - _evicted(before))
        lasting = self._persistent - _possibly_expired(self._field_expiry_buckets, now_ms)
        missing_persistent = (lasting - found.persistent).total()
        missing = missing_persistent + (_unexpired(self._expiry_buckets, now_ms) - found.expiring).total()
        evicts_persistent = any(info["maxmemory_policy"].startswith("allkeys-") for info in after)
        if missing > evicted or (missing_persistent and not evicts_persistent):
            raise ValkeyctlError(
                f"the instance lacks {missing:,} of the {pluralize(self.keys, 'key')} that were copied",
                cause="a server restarted or failed over, or an administrator deleted keys",
                remedy="Run `pulumi up` again.",
            )
        extra = (found.persistent - self._persistent).total()
        if extra and not self.changed_sources:
            raise PermanentError(
                f"the instance has {pluralize(extra, 'key')} that the origin does not have",
                cause="an administrator wrote to the instance, or the origin changed during the copy",
                remedy="Run `pulumi up` again, which deletes all keys and starts over.",
            )
        warnings: list[str] = []
        if self.expired:
            total = pluralize(self.keys + self.expired, "key")
            warnings.append(f"omitted {self.expired:,} of the origin's {total}, which had expired")
        elif not self.keys:
            warnings.append("the origin has no keys")
        if evicted:
            warnings.append(f"the instance reached `maxmemory` and evicted {pluralize(evicted, 'key')}. {MORE_MEMORY}")
        return warnings


def _unexpired(by_database: _Buckets, now_ms: int) -> Counter[int]:
    """Return for each database how many of the keys certainly expire after `now_ms`."""
    return Counter(
        {
            database: sum(keys for bucket, keys in buckets.items() if bucket * _BUCKET_MS > now_ms)
            for database, buckets in by_database.items()
        }
    )


def _possibly_expired(by_database: _Buckets, now_ms: int) -> Counter[int]:
    totals = Counter({database: buckets.total() for database, buckets in by_database.items()})
    return totals - _unexpired(by_database, now_ms)


def library_count(info: Info) -> int:
    """Return the number of function libraries. Servers before Redis 7.0 have none."""
    return int(info.get("number_of_libraries", 0))


def _evicted(servers: Sequence[Info]) -> int:
    return sum(int(info["evicted_keys"]) for info in servers)
