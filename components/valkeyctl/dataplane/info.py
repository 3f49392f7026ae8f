"""The parser of `INFO`: fields, memory, persistence errors and versions. Pure.

Format: https://valkey.io/commands/info/.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from valkeyctl.dataplane.model import Address

FIRST_FOREIGN_REDIS: tuple[int, int] = (7, 4)
"""The first Redis version whose RDB format (12) Valkey cannot load. Source: https://valkey.io/topics/migration/."""
FORKLESS_FIELD = "rdb_current_bgsave_type"
"""The field of `INFO persistence` that is `forkless` during such a save or sync. Servers before 9.2 lack it."""

_REPLICA_FIELD = re.compile(r"slave\d+")
_DATABASE = re.compile(r"db\d+")


class StillLoadingError(Exception):
    """The server is loading its dataset from disk or from its primary. `node_id` is its cluster node ID, or ""."""

    def __init__(self, info: Mapping[str, str], node_id: str = "") -> None:
        super().__init__(node_id)
        self.node_id = node_id
        self.loaded_bytes = int(info.get("loading_loaded_bytes", "0"))


def parse_info(reply: object) -> dict[str, str]:
    """Parse the `name:value` lines of an `INFO` or `CLUSTER INFO` reply. Raises ValueError if it is not a string."""
    text = reply.decode(errors="replace") if isinstance(reply, bytes) else reply
    if not isinstance(text, str):
        raise ValueError("the reply to INFO is not a string")  # noqa: TRY004  (malformed input, not a type error)
    pairs = (line.partition(":") for line in text.split("\n") if not line.startswith("#"))
    return {name: value.strip() for name, colon, value in pairs if colon}


def parse_subfields(value: str) -> dict[str, str]:
    """Parse a compound `INFO` value, such as `keys=1,expires=0` or `ip=10.0.0.1,port=6379,state=online`."""
    return {name: text for name, _, text in (part.partition("=") for part in value.split(","))}


def is_loading(info: Mapping[str, str]) -> bool:
    """Return whether the server is loading its dataset. Raises KeyError without the `persistence` section."""
    return info["loading"] != "0" or info.get("async_loading", "0") != "0"


def server_version(info: Mapping[str, str]) -> str:
    """Return the server's version, e.g. "9.1.2". Raises KeyError without the `server` section."""
    return info.get("valkey_version") or info["redis_version"]


def supports_atomic_migration(version: str) -> bool:
    """Return whether a server of this version supports `CLUSTER MIGRATESLOTS` (Valkey 9.0 and later)."""
    return int(version.partition(".")[0] or 0) >= 9


def is_database(name: str) -> bool:
    """Return whether an `INFO` field name is a keyspace entry (`db<n>`), which only non-empty databases have."""
    return _DATABASE.fullmatch(name) is not None


def keys_by_database(info: Mapping[str, str]) -> dict[str, int]:
    """Return the key count of each non-empty database, e.g. `{"db0": 12}`. Raises KeyError or ValueError."""
    return {name: int(parse_subfields(value)["keys"]) for name, value in info.items() if is_database(name)}


def key_count(info: Mapping[str, str]) -> int:
    """Return the number of keys in all databases. Raises KeyError or ValueError."""
    return sum(keys_by_database(info).values())


def redirect_count(info: Mapping[str, str]) -> int:
    """Return the number of `MOVED` replies that a server has sent, from `INFO errorstats`. Raises ValueError."""
    return int(parse_subfields(info.get("errorstat_MOVED", "")).get("count", "0"))


@dataclass(frozen=True)
class ListedReplica:
    """A replica as its primary lists it in `INFO replication`.

    `offset` is the acknowledged offset. `lag_s` is the seconds since the last acknowledgment, or None before the first.
    """

    at: Address
    online: bool
    offset: int
    lag_s: int | None = None


def is_replica_entry(name: str) -> bool:
    """Return whether an `INFO` field name is the entry of a connected replica (`slave<n>`)."""
    return _REPLICA_FIELD.fullmatch(name) is not None


def listed_replicas(info: Mapping[str, str]) -> tuple[ListedReplica, ...]:
    """Return the replicas that are connected to the server. Raises KeyError or ValueError."""
    return tuple(_listed_replica(text) for name, text in info.items() if is_replica_entry(name))


def _listed_replica(text: str) -> ListedReplica:
    """Parse `ip=<address or name>,port=6379,state=online,offset=123,lag=0,…`. A lag of -1 becomes None."""
    parts = parse_subfields(text)
    lag = int(parts.get("lag", "-1"))
    return ListedReplica(
        Address(parts["ip"], int(parts["port"])),
        online=parts["state"] == "online",
        offset=int(parts["offset"]),
        lag_s=lag if lag >= 0 else None,
    )


EMPTY_DATASET_BYTES = 250_000
"""The dataset size that a cluster node without keys reports (measured on 8.1 and 9.1: 246 to 307 KB)."""
_TRANSIENT_FIELDS = ("mem_clients_normal", "mem_clients_slaves", "mem_aof_buffer")
"""INFO fields of the client, replica and AOF buffers, which drain quickly."""
_FULL_RATIO = 0.99
"""The fraction of `maxmemory` that counts as full. Below 1, because a rejected write briefly uses memory too."""
_OVERHEAD_FIELDS = ("used_memory_startup", "mem_replication_backlog", "mem_cluster_links")


@dataclass(frozen=True)
class Memory:
    """The memory usage of a server. Sizes are in bytes.

    Attributes:
        limit: `maxmemory`; 0 means no limit.
        policy: `maxmemory-policy`.
        used: Used memory without transient buffers.
        data: The part of `used` that keys, values and their hash tables take.
        keys: The number of keys.
        expiring: The number of keys with a TTL.
        counted: The usage that the server currently compares with `maxmemory`.
        resident: The resident set size of the server process.
    """

    limit: int
    policy: str
    used: int = 0
    data: int = 0
    keys: int = 0
    expiring: int = 0
    counted: int = field(default=0, compare=False)
    resident: int = field(default=0, compare=False)

    @property
    def expiring_data(self) -> float:
        """Return the estimated part of `data` that keys with a TTL take."""
        return self.data * min(1.0, self.expiring / self.keys) if self.keys else 0.0

    @property
    def evictable(self) -> int:
        """Return the estimated part of `data` that the policy can evict."""
        return {"allkeys": self.data, "volatile": int(self.expiring_data)}.get(self.policy.partition("-")[0], 0)

    def can_evict(self, policy: str) -> bool:
        """Return whether this `maxmemory-policy` would find a key to evict."""
        return policy.startswith("allkeys-") or (policy.startswith("volatile-") and self.expiring > 0)

    @property
    def is_full(self) -> bool:
        """Return whether the usage is at `maxmemory`."""
        return 0 < _FULL_RATIO * self.limit <= self.counted

    @property
    def rejects_writes(self) -> bool:
        """Return whether memory is full and the policy has no key to evict."""
        return self.is_full and not self.can_evict(self.policy)


def parse_memory(info: Mapping[str, str]) -> Memory | None:
    """Return the memory usage from INFO fields, or None without the `memory` section. Raises ValueError."""
    if "maxmemory" not in info or "used_memory" not in info:
        return None

    def total(*names: str) -> int:
        return sum(int(info.get(name, "0")) for name in names)

    used = total("used_memory") - total(*_TRANSIENT_FIELDS)
    return Memory(
        limit=total("maxmemory"),
        policy=info.get("maxmemory_policy", ""),
        used=max(0, used),
        data=max(0, used - total(*_OVERHEAD_FIELDS) - EMPTY_DATASET_BYTES),
        keys=key_count(info),
        expiring=sum(
            int(parse_subfields(value).get("expires", 0)) for name, value in info.items() if is_database(name)
        ),
        counted=total("used_memory") - total("mem_not_counted_for_evict"),
        resident=total("used_memory_rss"),
    )


class DiskProblem(StrEnum):
    """A persistence problem that `INFO persistence` reports. The values are for display; compare with the members."""

    AOF_WRITE_FAILED = "the last AOF write failed"
    AOF_DISABLED = "AOF is not enabled yet"
    AOF_REWRITING = "an AOF rewrite is in progress"
    RDB_SAVE_FAILED = "the last RDB save failed"


def disk_problem(info: Mapping[str, str], *, include_rdb: bool = True) -> str:
    """Return the `DiskProblem` if the INFO fields report a failed AOF write or RDB save, otherwise "".

    `include_rdb` selects whether a failed RDB save counts, with or without AOF. Pass False for a server that is not
    configured to save, because it rejects no writes for that reason.
    """
    if info.get("aof_enabled", "0") == "1" and info.get("aof_last_write_status", "ok") != "ok":
        return DiskProblem.AOF_WRITE_FAILED
    return DiskProblem.RDB_SAVE_FAILED if include_rdb and info.get("rdb_last_bgsave_status", "ok") != "ok" else ""


def candidate_disk_problem(candidate: str, primary: str) -> str:
    """Return the disk problem of a switchover `candidate`, or "" if the primary has one too.

    Both arguments are results of `disk_problem`. A non-empty result means that the candidate would reject writes that
    the primary accepts now.
    """
    return "" if primary else candidate


def persistence_problem(info: Mapping[str, str]) -> str:
    """Return `disk_problem` for only the file that a restart loads: the AOF if it is enabled, otherwise the RDB."""
    return disk_problem(info, include_rdb=info.get("aof_enabled", "0") != "1")


def aof_problem(info: Mapping[str, str]) -> str:
    """Return why the AOF may not contain the whole dataset yet, or "" if it does.

    After AOF is enabled at runtime, a child process first writes the whole dataset. Until it finishes, there is no AOF
    to restart from.
    """
    if info.get("aof_enabled", "0") != "1":
        return DiskProblem.AOF_DISABLED
    return DiskProblem.AOF_REWRITING if is_rewriting_aof(info) else ""


def is_rewriting_aof(info: Mapping[str, str]) -> bool:
    """Return whether AOF is enabled and a rewrite is running or scheduled.

    The rewrite may be creating the first AOF, without which a restart has nothing to load. INFO cannot distinguish that
    case, because it keeps reporting the size of an earlier, abandoned AOF.
    """
    rewrites = "1" in (info.get("aof_rewrite_in_progress"), info.get("aof_rewrite_scheduled"))
    return info.get("aof_enabled", "0") == "1" and rewrites


_MINOR_VERSION = re.compile(r"(\d+)\.(\d+)")


def minor_version(version: str) -> str:
    """Return the minor version, e.g. "9.1" for "9.1.2", or "" if `version` does not start with one."""
    match = _MINOR_VERSION.match(version)
    return match[0] if match else ""


def minor_version_tuple(version: str) -> tuple[int, int] | None:
    """Return the minor version as a comparable tuple, e.g. (9, 1), or None if `version` does not start with one."""
    match = _MINOR_VERSION.match(version)
    return (int(match[1]), int(match[2])) if match else None


def has_newer_rdb_format(writer: tuple[int, int], reader: tuple[int, int]) -> bool:
    """Return whether the minor version `writer` of Valkey has a newer RDB format than `reader`.

    Before 9.2, Valkey changed the format only in major versions. Any later minor version is assumed to change it.
    """
    return writer[0] > reader[0] or writer > max(reader, (9, 1))


def parse_client_list(reply: bytes) -> list[dict[str, str]]:
    """Return the fields of each client in a reply to `CLIENT LIST`."""
    return [dict(re.findall(r"([\w-]+)=(\S*)", line)) for line in reply.decode(errors="replace").splitlines()]
