"""One reading of the server container's cgroup, which `memory.sh` reports, and of the server."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from valkeyctl.agent.config.live import config_get
from valkeyctl.agent.ipc import exchange_line
from valkeyctl.agent.server.client import ServerConnection, info_fields, string_reply
from valkeyctl.dataplane.info import Memory, parse_client_list, parse_memory
from valkeyctl.dataplane.memory_budget import LOAN_DIRECTIVES, MIB, MemoryBudget
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.replication.model import is_relay

_LIST_LINKS = ("CLIENT", "LIST", "TYPE", "replica"), ("CLIENT", "LIST", "TYPE", "master")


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


@dataclass(frozen=True)
class Reading:
    """The usage, with the server's `INFO`, its directives, and the `CLIENT LIST` of its replicas and its primary."""

    usage: Usage
    budget: MemoryBudget
    memory: Memory
    info: Mapping[str, str]
    config: Mapping[str, str]
    links: tuple[Mapping[str, str], ...]

    @classmethod
    def query(cls, link: ServerConnection, usage: Usage) -> Reading:
        """Query the server. Raises as `config_get`."""
        info, *lists = link.execute(("INFO", "memory", "persistence", "replication", "stats", "keyspace"), *_LIST_LINKS)
        links = tuple(parse_client_list(b"".join(map(string_reply, lists))))
        fields, config = info_fields(info), config_get(link, ("save", *LOAN_DIRECTIVES))
        return cls(usage, MemoryBudget(usage.limit), parse_memory(fields) or Memory(0, ""), fields, config, links)

    def __getitem__(self, field: str) -> int:
        return int(self.info.get(field, "0"))

    @property
    def fragmented(self) -> int:
        """Return the unused bytes of the allocator's pages. `allocator_frag_bytes` is 0 in some builds."""
        return self["allocator_active"] - self["allocator_allocated"]

    @property
    def syncing(self) -> list[Mapping[str, str]]:
        """Return the replicas that receive or load an RDB. One that is younger than the child waits for the next."""
        fork_s = self["rdb_current_bgsave_time_sec"]
        return [one for one in self.links if one["cmd"] in ("psync", "sync") and int(one["age"]) + 1 >= fork_s]

    @property
    def follows_source(self) -> bool:
        """Return whether the server replicates the relay in its Pod, and no full sync is replacing its data."""
        upstream = Address(self.info.get("master_host", ""), self["master_port"])
        return is_relay(upstream) and not self["master_sync_in_progress"]

    @property
    def is_held(self) -> bool:
        """Return whether a pause blocks the stream that the server replicates."""
        return any({"M", "b"} <= set(one["flags"]) for one in self.links)
