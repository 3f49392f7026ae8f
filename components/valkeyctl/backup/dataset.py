"""The size of the data to restore, and whether it fits into an instance. Pure, so that previews can use it."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

from valkeyctl.backup.manifest import Manifest
from valkeyctl.backup.report import PermanentError
from valkeyctl.dataplane.info import is_database, keys_by_database, parse_memory, parse_subfields, server_version
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.reconcile.progress import format_bytes

MORE_MEMORY = "Increase `resources.limits.memory` or `config.maxmemory`, or add shards."
TIGHT_RATIO = 0.9
"""The fraction of `maxmemory` above which the data may not fit, because shards are uneven and buffers count too."""
OVERFULL_RATIO = 1.5
"""The multiple of `maxmemory` above which the data cannot fit, although newer versions store it more compactly."""
OVERDRAFT_RATIO = 1.05
"""The multiple of `maxmemory` up to which a restore fills a server, so that the backup of a full one fits again."""
_ENCODING_DIRECTIVE = re.compile(
    r"(hash|list|set|zset)-max-(listpack|ziplist|intset)-(entries|value|size)"
    r"|list-compress-depth|stream-node-max-(bytes|entries)"
)


@dataclass(frozen=True, kw_only=True)
class Dataset:
    """The contents of a backup, an RDB file or a running source.

    Attributes:
        server: The product and version that wrote the data, such as "Redis 7.0.15", or "" if it is unknown.
        databases: The key count of each non-empty database.
        memory_bytes: The memory that the keys and values use, in all shards together.
        backup: The name of the backup, or None for another origin.
        creator: The instance that took the backup, or "" for another origin.
        encoding: The `encoding_settings` under which `memory_bytes` was measured, as far as they are known.
        slots: The slots of each shard, for the backup of a cluster.
        volatile_hashes: The number of hashes with expiring fields.
        written_at: When the backup or the file was begun, in RFC 3339 format, or "" if that is unknown.
    """

    server: str
    shards: int
    databases: Mapping[int, int]
    memory_bytes: int
    backup: str | None = None
    creator: str = ""
    encoding: Mapping[str, str] = field(default_factory=dict[str, str])
    slots: tuple[str, ...] = ()
    volatile_hashes: int = 0
    written_at: str = ""

    @classmethod
    def from_info(cls, primaries: Sequence[Mapping[str, str]]) -> Self:
        """Return the dataset of servers from the `INFO` fields of each. Raises KeyError or ValueError."""
        product = "Valkey" if "valkey_version" in primaries[0] else "Redis"
        return cls(
            server=f"{product} {server_version(primaries[0])}",
            shards=len(primaries),
            databases=_total(map(keys_by_database, primaries)),
            memory_bytes=sum(memory.data for memory in map(parse_memory, primaries) if memory),
            volatile_hashes=sum(map(volatile_hash_count, primaries)),
        )

    @classmethod
    def from_manifest(cls, manifest: Manifest) -> Self:
        """Return the dataset of a backup."""
        return cls(
            server=f"Valkey {manifest.version}",
            shards=len(manifest.shards),
            databases=_total(shard.databases for shard in manifest.shards),
            memory_bytes=manifest.memory_bytes,
            backup=manifest.name,
            creator=manifest.creator,
            encoding=manifest.encoding,
            slots=tuple(shard.slots for shard in manifest.shards if shard.slots),
            volatile_hashes=sum(shard.volatile_hashes for shard in manifest.shards),
            written_at=manifest.started_at,
        )

    @property
    def keys(self) -> int:
        """Return the number of keys in all databases."""
        return sum(self.databases.values())

    def describe(self) -> str:
        """Return a summary, such as "Redis 7.0.15, 3 shards, 1,000 keys, about 20 MB"."""
        parts = (
            self.server,
            pluralize(self.shards, "shard"),
            pluralize(self.keys, "key"),
            format_bytes(self.memory_bytes),
        )
        return ", ".join(filter(None, parts))


@dataclass(frozen=True, kw_only=True)
class Capacity:
    """The limits of the instance to restore into.

    Attributes:
        maxmemory: The limit of each shard in bytes; 0 means none.
        policy: `maxmemory-policy`.
        databases: The number of databases, or None to skip that check.
        encoding: The `encoding_settings` in its `config`.
    """

    shards: int
    maxmemory: int
    policy: str
    databases: int | None = None
    encoding: Mapping[str, str] = field(default_factory=dict[str, str])


def check_fit(dataset: Dataset, capacity: Capacity, max_ratio: float = OVERFULL_RATIO) -> str:
    """Return a warning if the data may not fit or keys will be evicted, otherwise "".

    Raises PermanentError if the instance lacks a database that has keys, or if it evicts no keys and the data
    exceeds `max_ratio` times its `maxmemory`.
    """
    highest = max(dataset.databases, default=0)
    if capacity.databases is not None and highest >= capacity.databases:
        raise missing_database(highest, f"it has {pluralize(capacity.databases, 'database')}")
    limit = capacity.shards * capacity.maxmemory
    if not limit or dataset.memory_bytes <= TIGHT_RATIO * limit:
        return _encoding_warning(dataset, capacity)
    usage = f"it needs {format_bytes(dataset.memory_bytes)}, and `maxmemory` allows {format_bytes(limit)} in total"
    if capacity.policy != "noeviction":
        return f"the data may not fit, and `{capacity.policy}` would evict keys: {usage}"
    if dataset.memory_bytes > max_ratio * limit:
        raise PermanentError("the data does not fit into the instance", cause=usage, remedy=MORE_MEMORY)
    return f"the data may not fit: {usage}"


def _encoding_warning(dataset: Dataset, capacity: Capacity) -> str:
    differing = (f"{name}: {value}" for name, value in dataset.encoding.items() if capacity.encoding.get(name) != value)
    settings = ", ".join(differing)
    if not settings:
        return ""
    return f"the data may need several times more memory than in the backup, unless `config` also has `{{{settings}}}`"


def encoding_settings(config: Mapping[str, str]) -> dict[str, str]:
    """Return the directives that decide how much memory the same keys need."""
    return {name: value for name, value in config.items() if _ENCODING_DIRECTIVE.fullmatch(name)}


def missing_database(database: int, cause: str) -> PermanentError:
    """Return the error for keys in a database that the instance does not have."""
    return PermanentError(
        f"the data has keys in database {database}, which the instance does not have",
        cause=cause,
        remedy=f"Set `config.databases` to at least {database + 1}. A cluster needs Valkey 9.0 or later and "
        "`config.cluster-databases` instead.",
    )


def volatile_hash_count(info: Mapping[str, str]) -> int:
    """Return the number of hashes with expiring fields from `INFO` fields. Such a key vanishes with its last field."""
    databases = (parse_subfields(value) for name, value in info.items() if is_database(name))
    # The second name is that of Redis 7.4.
    return sum(int(counts.get("keys_with_volatile_items") or counts.get("subexpiry") or 0) for counts in databases)


def _total(counts: Iterable[Mapping[Any, int]]) -> dict[int, int]:
    """Add up key counts by database. A database is given as its number, or as in `INFO`: "db0"."""
    total = Counter[int]()
    for by_database in counts:
        total.update({int(str(database).removeprefix("db")): keys for database, keys in by_database.items()})
    return dict(sorted((+total).items()))
