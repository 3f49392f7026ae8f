"""`valkeyctl top --keys`: the largest and hottest keys, and the memory by prefix, from a sample with a time budget."""

import heapq
import math
import re
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from operator import attrgetter

from valkeyctl.cli.load.hot_keys import HotKey, read_hot_keys
from valkeyctl.cli.load.key_scan import UNKNOWN, Key, KeySample, display_name, sample_server
from valkeyctl.cli.load.sample import Sample, ServerSample
from valkeyctl.cli.load.slow_log import escape
from valkeyctl.dataplane.connection.pool import MAX_PARALLEL, ConnectionPool
from valkeyctl.dataplane.errors import NoPermissionError, ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member

_SHOWN = 10
_MAX_KEYS = 1_000_000
"""The limit of the sample of all servers, which bounds the memory of this process."""
_MAX_BUDGET_S = 3600.0
_REPLY_TIMEOUT_S = 20.0
_PART = re.compile(rb"[^:._/|-]*[:._/|-]")
_MAX_PARTS = 6
_SIGNIFICANT = 0.05
"""The share of a sample from which a longer prefix gets a row of its own, and a single key is not extrapolated."""


@dataclass(frozen=True)
class KeyLoad:
    """One key. `frequency` is the server's logarithmic access counter, from 0 to 255. None is unknown, or no TTL."""

    key: str
    pod: str
    database: int
    type: str
    size_bytes: int | None
    ttl_seconds: float | None
    frequency: int | None


@dataclass(frozen=True)
class PrefixLoad:
    """The estimate for all keys with a prefix, except those under a longer one. `without_ttl` is a share of `keys`."""

    prefix: str
    keys: int
    size_bytes: int
    without_ttl: float


@dataclass(frozen=True)
class KeyReport:
    """The view of the keys.

    Attributes:
        sampled: The number of keys in the sample, out of the `total` on the sampled `pods`.
        hottest: The sampled keys with the highest LFU counters, or None under another eviction policy.
        most_accessed: The result of `read_hot_keys`.
        notes: What the sample lacks.
    """

    sampled: int
    total: int
    seconds: float
    pods: Sequence[str]
    largest: Sequence[KeyLoad]
    hottest: Sequence[KeyLoad] | None
    most_accessed: Sequence[HotKey] | None
    prefixes: Sequence[PrefixLoad]
    notes: Sequence[str]


def sample_keys(
    pool: ConnectionPool, endpoints: Mapping[Member, Endpoint], state: Sample, budget_s: float
) -> KeyReport:
    """Sample one member of each shard for about `budget_s` seconds. Raises ValkeyctlError if none can be sampled.

    Under an LFU policy, the primaries are sampled too, because a replica does not count its primary's reads.
    """
    servers = {member: server for member, server in state.servers.items() if member in endpoints}
    sources = sample_sources(servers)
    counting = {member for member, server in servers.items() if server.is_primary and _counts_accesses(server)}
    selected = {member: endpoints[member] for member in sorted({*sources, *counting})}
    if not selected:
        raise ValkeyctlError("cannot sample the keys", cause="no member responds", remedy="Run `valkeyctl status`.")
    # Before the sample, whose own accesses the servers would count.
    most_accessed = read_hot_keys(pool, {member: endpoints[member] for member in servers}, _SHOWN)
    is_counted = bool(counting) or most_accessed is not None
    budget_s = min(budget_s, _MAX_BUDGET_S)
    turns = math.ceil(len(selected) / MAX_PARALLEL)
    query = partial(sample_server, budget_s=budget_s / turns, limit=_MAX_KEYS // len(selected), counting=counting)
    started_at = time.monotonic()
    replies = pool.slow_pool(budget_s + _REPLY_TIMEOUT_S).each(selected, query)
    seconds = time.monotonic() - started_at
    errors = [reply for reply in replies.values() if isinstance(reply, ValkeyctlError)]
    if len(errors) == len(replies):
        if isinstance(errors[0], NoPermissionError):
            errors[0].remedy = "Upgrade the instance to the release of `valkeyctl`, with `pulumi up`."
        raise errors[0]
    samples = {member: reply for member, reply in replies.items() if not isinstance(reply, ValkeyctlError)}
    sizes = [sample for member in sources for sample in samples.get(member, ())]
    accesses = [sample for member in counting for sample in samples.get(member, ())]
    return KeyReport(
        sampled=sum(len(sample.keys) for sample in sizes),
        total=sum(sample.total for sample in sizes),
        seconds=seconds,
        pods=[endpoints[member].pod for member in sources if member in samples],
        largest=_highest(sizes, "size_bytes"),
        hottest=_highest(accesses, "frequency") if counting else None,
        most_accessed=most_accessed,
        prefixes=by_prefix(sizes),
        notes=[*(f"Not sampled: {error.message}" for error in errors), *_notes(sizes, is_counted=is_counted)],
    )


def sample_sources(servers: Mapping[Member, ServerSample]) -> list[Member]:
    """Return one member of each shard: a replica whose link is up, or else the primary, or else any. Pure."""

    def preference(member: Member) -> tuple[bool, bool]:
        return servers[member].info.get("master_link_status") == "up", servers[member].is_primary

    return sorted({member.shard: member for member in sorted(servers, key=preference)}.values())


def _counts_accesses(server: ServerSample) -> bool:
    return server.info["maxmemory_policy"].endswith("-lfu")


def _highest(samples: Sequence[KeySample], attribute: str) -> list[KeyLoad]:
    """Return the keys with the highest known value of an attribute of `Key`."""
    value = attrgetter(attribute)
    # `SCAN` can return a key twice.
    best = [(key, sample) for sample in samples for key in dict.fromkeys(heapq.nlargest(_SHOWN, sample.keys, value))]
    return [
        KeyLoad(
            display_name(key.name),
            sample.pod,
            sample.database,
            key.type.decode(),
            size_bytes=None if key.size_bytes < 0 else key.size_bytes,
            ttl_seconds=None if key.ttl_ms < 0 else key.ttl_ms / 1000,
            frequency=None if key.frequency < 0 else key.frequency,
        )
        for key, sample in heapq.nlargest(_SHOWN, best, key=lambda pair: value(pair[0]))
        if value(key) != UNKNOWN
    ]


@dataclass
class _Totals:
    keys: float = 0
    size_bytes: float = 0
    without_ttl: float = 0

    def add(self, other: _Totals) -> None:
        self.keys += other.keys
        self.size_bytes += other.size_bytes
        self.without_ttl += other.without_ttl


def by_prefix(samples: Sequence[KeySample]) -> list[PrefixLoad]:
    """Return the prefixes with the most memory, extrapolated to all keys. Pure.

    A prefix ends at a separator. A key counts under its longest prefix that has a significant share of the keys or of
    the memory, so `user:17:cart` is under `user:` unless that user stands out. Otherwise its first part decides.
    """
    stems = dict[tuple[bytes, ...], _Totals]()
    sampled_bytes = Counter[tuple[str, int]]()
    for sample in samples:
        sampled_bytes[sample.pod, sample.database] += sum(max(0, key.size_bytes) for key in sample.keys)
    for sample in samples:
        for key, weight in _weighted(sample, _SIGNIFICANT * sampled_bytes[sample.pod, sample.database]):
            stem = tuple(_PART.findall(key.name)[:_MAX_PARTS])
            estimate = _Totals(weight, weight * max(0, key.size_bytes), weight if key.ttl_ms < 0 else 0)
            stems.setdefault(stem, _Totals()).add(estimate)
    below = dict[tuple[bytes, ...], _Totals]()
    for stem, totals in stems.items():
        for length in range(len(stem) + 1):
            below.setdefault(stem[:length], _Totals()).add(totals)

    def is_significant(prefix: tuple[bytes, ...]) -> bool:
        own = below[prefix]
        everything = below[()]
        return own.keys > _SIGNIFICANT * everything.keys or own.size_bytes > _SIGNIFICANT * everything.size_bytes

    groups = dict[tuple[bytes, ...], _Totals]()
    for stem, totals in stems.items():
        prefix = stem
        while len(prefix) > 1 and not is_significant(prefix):
            prefix = prefix[:-1]
        groups.setdefault(prefix, _Totals()).add(totals)
    return [
        PrefixLoad(escape(b"".join(prefix)), round(own.keys), round(own.size_bytes), own.without_ttl / own.keys)
        for prefix, own in heapq.nlargest(_SHOWN, groups.items(), key=lambda item: item[1].size_bytes)
    ]


def _weighted(sample: KeySample, huge_bytes: float) -> Iterator[tuple[Key, float]]:
    """Yield each key with the number of keys that it stands for. A huge key among smaller ones stands for itself."""
    outliers = [key for key in sample.keys if key.size_bytes > huge_bytes]
    ordinary = [key for key in sample.keys if key.size_bytes <= huge_bytes]
    if not ordinary:
        ordinary = outliers
        outliers = []
    for key in outliers:
        yield key, 1
    for key in ordinary:
        yield key, (sample.total - len(outliers)) / len(ordinary)


def _notes(samples: Sequence[KeySample], *, is_counted: bool) -> Iterator[str]:
    if any(len(sample.keys) < sample.total for sample in samples):
        yield "The prefixes are estimates, and keys outside the sample are missing. A longer `--duration` samples more."
    unmeasured = Counter(key.type for sample in samples for key in sample.keys if key.size_bytes == UNKNOWN)
    for kind, count in unmeasured.items():
        yield f"The sizes omit {count:,} sampled keys of the module type {kind.decode()}, which may be slow to measure."
    if not is_counted:
        yield (
            "To see the hottest keys, use Valkey 9.2 with `hotkeys-top-k` above 0, or set `maxmemory-policy` to "
            "`allkeys-lfu` or `volatile-lfu` under `config`. Both let a full server evict keys, so they suit "
            "only a cache."
        )
