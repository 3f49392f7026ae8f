"""One reading of the server container's cgroup, which `memory.sh` reports, and of the server."""

import shutil
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from valkeyctl.agent.config.live import config_get
from valkeyctl.agent.ipc import exchange_line
from valkeyctl.agent.memory.sockets import has_silent_peer
from valkeyctl.agent.server.client import info_fields, string_reply
from valkeyctl.dataplane.auth.acl import REPLICATION
from valkeyctl.dataplane.connection.wire import Reply, ServerConnection
from valkeyctl.dataplane.copies import Copy, is_good
from valkeyctl.dataplane.info import FORKLESS_FIELD, Memory, parse_client_list, parse_memory
from valkeyctl.dataplane.memory_budget import LOAN_DIRECTIVES, MIB, SYNC_DELAY, MemoryBudget
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.replication.model import is_relay

STALL_MS = 2000
"""The time after which a forkless sync that sends nothing is stalled. Writes to its queued keys wait that long."""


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
        line = _request(run, "end-child" if end_child else "report")
        usage = Usage(*map(int, line.split()))
        return usage if usage.limit >= MIB else None
    return None


def interrupt_sync(run: Path) -> None:
    """Interrupt the blocked write of a forkless sync, which no command can. Never raises.

    It would otherwise keep its keys locked for twice `repl-timeout`. The write fails only if it has sent nothing yet,
    so repeat this until the sync has ended.
    """
    with suppress(OSError):
        _request(run, "interrupt-sync")


def _request(run: Path, request: str) -> bytes:
    return exchange_line(run / "memory-request", run / "memory-reply", request)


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


def _is_forkless_saving(info: Mapping[str, str]) -> bool:
    return info.get(FORKLESS_FIELD) == "forkless"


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


@dataclass(frozen=True)
class Volume:
    """The server's data directory.

    Attributes:
        free: Its free bytes, or None if they are unknown.
        written: The size of the file that the server's child is writing.
    """

    free: int | None = None
    written: int = 0

    @classmethod
    def read(cls, data: Path, child: int) -> Volume:
        """Read the directory `data`. `child` is the PID of the server's child. Never raises."""
        written = 0
        for name in (f"temp-rewriteaof-{child}.aof", f"temp-{child}.rdb"):
            with suppress(OSError):
                written = (data / name).lstat().st_size
        try:
            return cls(shutil.disk_usage(data).free, written)
        except OSError:
            return cls(written=written)


@dataclass(frozen=True, kw_only=True)
class Reading:
    """The input of the memory guard's rules. `reading[name]` is a numeric field of `INFO`, or 0 if it is missing.

    Attributes:
        at: The monotonic time of the reading.
        is_held: A pause blocks the stream that the server replicates.
        is_stalled: The thread of a forkless sync has been stuck for `STALL_MS`, because a receiver accepts nothing.
    """

    at: float
    usage: Usage
    info: Mapping[str, str]
    config: Mapping[str, str]
    replicas: tuple[Replica, ...] = ()
    volume: Volume = Volume()
    is_held: bool = False
    is_stalled: bool = False

    @classmethod
    def query(cls, link: ServerConnection, usage: Usage, data: Path) -> Reading:
        """Query the local server, whose data directory is `data`. Raises as `config_get`."""
        info, replicas, upstreams = link.execute(
            ("INFO", "memory", "persistence", "replication", "stats", "keyspace"),
            ("CLIENT", "LIST", "TYPE", "replica"),
            ("CLIENT", "LIST", "TYPE", "master"),
        )
        fields = info_fields(info)
        config = config_get(link, (SYNC_DELAY, *LOAN_DIRECTIVES))
        is_stalled = False
        if _is_forkless_saving(fields):
            fields |= info_fields(link.execute(("INFO", "clients", "debug"))[0])
            # A large key also takes long, but its receiver keeps reading.
            is_stalled = int(fields["forkless_current_item_ms"]) >= STALL_MS and has_silent_peer()
        has_files = fields["aof_enabled"] == "1" or usage.child
        volume = Volume.read(data, usage.child) if has_files else Volume()
        return cls(
            at=time.monotonic(),
            usage=usage,
            info=fields,
            config=config,
            replicas=_parse_replicas(replicas),
            volume=volume,
            is_held=any("b" in upstream["flags"] for upstream in parse_client_list(string_reply(upstreams))),
            is_stalled=is_stalled,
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
    def is_forkless_saving(self) -> bool:
        """Return whether a thread of the server writes an RDB, to a file or to replicas."""
        return _is_forkless_saving(self.info)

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
    def follows_source(self) -> bool:
        """Return whether the server replicates the relay in its Pod, and no full sync is replacing its data."""
        upstream = Address(self.info.get("master_host", ""), self["master_port"])
        return is_relay(upstream) and not self["master_sync_in_progress"]
