"""One reading of the server container's cgroup, which `memory.sh` reports, of the server, and of its primary."""

from __future__ import annotations

import shutil
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from valkeyctl.agent.config.live import config_get
from valkeyctl.agent.ipc import exchange_line
from valkeyctl.agent.server.client import Reply, ServerConnection, info_fields, string_reply
from valkeyctl.agent.server.datadir import TEMPORARY_AOF
from valkeyctl.dataplane.auth.acl import REPLICATION
from valkeyctl.dataplane.copies import Copy, is_good
from valkeyctl.dataplane.info import Memory, parse_client_list, parse_memory, parse_subfields
from valkeyctl.dataplane.memory_budget import LOAN_DIRECTIVES, MIB, SYNC_DELAY, MemoryBudget
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.replication.model import is_relay

_LIST_REPLICAS = ("CLIENT", "LIST", "TYPE", "replica")


@dataclass(frozen=True)
class Usage:
    """The reply of `memory.sh`, which describes the fields."""

    limit: int
    used: int
    sockets: int = 0
    child: int = 0
    ended_child: int = 0


def read_usage(run: Path, *, end_child: bool = False) -> Usage | None:
    """Return the usage, or None if the container is not running or has no memory limit. Never raises."""
    with suppress(OSError, ValueError, TypeError):
        line = exchange_line(run / "memory-request", run / "memory-reply", "end-child" if end_child else "report")
        usage = Usage(*map(int, line.split()))
        return usage if usage.limit >= MIB else None
    return None


@dataclass(frozen=True, kw_only=True)
class Replica:
    """A replication connection in `CLIENT LIST`: that of a member, a standby, a backup or an outside replica.

    Attributes:
        command: Its last command. A replica sends `REPLCONF ACK` only after it has loaded the RDB.
        buffered: The bytes of the replication stream that the server has yet to send to it.
    """

    client_id: int
    user: str
    host: str
    command: str
    age_s: int = 0
    idle_s: int = 0
    buffered: int = 0

    @property
    def is_member(self) -> bool:
        """Return whether the connection belongs to a member of the instance."""
        return self.user == REPLICATION

    @property
    def is_syncing(self) -> bool:
        """Return whether the replica awaits, receives or loads an RDB."""
        return self.command in ("psync", "sync")

    @property
    def is_in_sync(self) -> bool:
        """Return whether the replica is a good copy, as far as its connection shows."""
        return is_good(Copy(has_data=not self.is_syncing, lag_bytes=self.buffered, silent_s=self.idle_s))


def _parse_replicas(reply: Reply) -> tuple[Replica, ...]:
    return tuple(
        Replica(
            client_id=int(fields["id"]),
            user=fields["user"],
            host=fields["addr"].rpartition(":")[0],
            command=fields["cmd"],
            age_s=int(fields["age"]),
            idle_s=int(fields["idle"]),
            buffered=int(fields["omem"]),
        )
        for fields in parse_client_list(string_reply(reply))
    )


def _replicates_relay(info: Mapping[str, str]) -> bool:
    return is_relay(Address(info.get("master_host", ""), int(info.get("master_port", "0"))))


@dataclass(frozen=True)
class Primary:
    """The server that a pause goes to, which may be the local one. The defaults stand for one that was not queried.

    Attributes:
        pause_calls: The number of `CLIENT PAUSE` commands that it has received from anyone.
        writes: The number of changes to its data since it last saved an RDB file.
        is_standby: It replicates a source, so a pause delays no client.
    """

    pause_calls: int | None = None
    writes: int | None = None
    is_standby: bool = False
    replicas: tuple[Replica, ...] = ()

    @classmethod
    def query(cls, link: ServerConnection) -> Primary:
        """Query the server. Raises OSError or MalformedReplyError."""
        info, replicas = link.execute(("INFO", "persistence", "replication", "commandstats"), _LIST_REPLICAS)
        fields = info_fields(info)
        pause_calls = parse_subfields(fields.get("cmdstat_client|pause", "")).get("calls", "0")
        writes = fields["rdb_changes_since_last_save"]
        return cls(int(pause_calls), int(writes), _replicates_relay(fields), _parse_replicas(replicas))


@dataclass(frozen=True)
class Volume:
    """The server's data directory.

    Attributes:
        free: Its free bytes, or None if they are unknown.
        written: The size of the file that the server's child is writing.
        lacks_aof: The server has no complete AOF yet, as after a full sync.
    """

    free: int | None = None
    written: int = 0
    lacks_aof: bool = False

    @classmethod
    def read(cls, data: Path, child: int) -> Volume:
        """Read the directory `data`. `child` is the PID of the server's child. Never raises."""
        written = 0
        for name in (f"temp-rewriteaof-{child}.aof", f"temp-{child}.rdb"):
            with suppress(OSError):
                written = (data / name).lstat().st_size
        try:
            return cls(shutil.disk_usage(data).free, written, (data / "appendonlydir" / TEMPORARY_AOF).exists())
        except OSError:
            return cls(written=written)


@dataclass(frozen=True, kw_only=True)
class Reading:
    """The input of the memory guard's rules. `reading[name]` is a numeric field of `INFO`, or 0 if it is missing.

    Attributes:
        at: The monotonic time of the reading.
        unsaved_s: The seconds since the server last saved an RDB file.
        is_held: A pause blocks the stream that the server replicates.
    """

    at: float
    usage: Usage
    info: Mapping[str, str]
    config: Mapping[str, str]
    replicas: tuple[Replica, ...] = ()
    primary: Primary = Primary()
    volume: Volume = Volume()
    unsaved_s: float = 0.0
    is_held: bool = False

    @classmethod
    def query(cls, link: ServerConnection, usage: Usage, primary: Primary, data: Path) -> Reading:
        """Query the local server, whose data directory is `data`. Raises as `config_get`."""
        info, replicas, upstreams = link.execute(
            ("INFO", "memory", "persistence", "replication", "stats", "keyspace"),
            _LIST_REPLICAS,
            ("CLIENT", "LIST", "TYPE", "master"),
        )
        fields = info_fields(info)
        config = config_get(link, ("save", SYNC_DELAY, *LOAN_DIRECTIVES))
        has_files = fields["aof_enabled"] == "1" or usage.child
        volume = Volume.read(data, usage.child) if has_files else Volume()
        return cls(
            at=time.monotonic(),
            usage=usage,
            info=fields,
            config=config,
            replicas=_parse_replicas(replicas),
            primary=primary,
            volume=volume,
            unsaved_s=time.time() - int(fields["rdb_last_save_time"]),
            is_held=any("b" in upstream["flags"] for upstream in parse_client_list(string_reply(upstreams))),
        )

    def __getitem__(self, field: str) -> int:
        return int(self.info.get(field, "0"))

    @property
    def budget(self) -> MemoryBudget:
        """Return the budget of the container's current limit, which an in-place resize changes."""
        return MemoryBudget(self.usage.limit)

    @cached_property
    def memory(self) -> Memory:
        """Return the memory usage as the server reports it."""
        return parse_memory(self.info) or Memory(0, "")

    @property
    def is_primary(self) -> bool:
        """Return whether the local server is a primary."""
        return self.info.get("role") == "master"

    @property
    def is_near_limit(self) -> bool:
        """Return whether the container has begun to use its reserve."""
        return self.usage.used >= self.budget.throttle_at

    @property
    def fragmented(self) -> int:
        """Return the unused bytes of the allocator's pages. `allocator_frag_bytes` is 0 in some builds."""
        return self["allocator_active"] - self["allocator_allocated"]

    @property
    def syncing(self) -> list[Replica]:
        """Return the replicas in a full sync, except those that are younger than the child and wait for the next."""
        fork_s = self["rdb_current_bgsave_time_sec"]
        return [replica for replica in self.replicas if replica.is_syncing and replica.age_s + 1 >= fork_s]

    @property
    def has_other_good_copy(self) -> bool:
        """Return whether the shard has a good copy besides its primary and the local server."""
        if self.is_primary:
            return any(replica.is_member and replica.is_in_sync for replica in self.replicas)
        # The list does not identify the local server, so any other member that has data counts.
        return sum(replica.is_member and not replica.is_syncing for replica in self.primary.replicas) > 1

    @property
    def follows_source(self) -> bool:
        """Return whether the server replicates the relay in its Pod, and no full sync is replacing its data."""
        return _replicates_relay(self.info) and not self["master_sync_in_progress"]
