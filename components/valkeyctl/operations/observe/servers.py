"""The memory usage and AOF state of the servers of any topology, from one `INFO` each."""

from collections.abc import Mapping
from dataclasses import dataclass

from valkeyctl.dataplane.connection.client import Client, raise_errors
from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.info import Memory, parse_info, parse_memory
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.server_info import ServerInfo


@dataclass(frozen=True)
class ServerMemory:
    """One server that has a current copy of its shard's data.

    Attributes:
        aof_busy: Whether an AOF rewrite is running or scheduled.
        aof_failed: Whether the last AOF rewrite failed.
        saved_keys: The number of keys that the running fork has written.
        is_saving: Whether the server writes an RDB, to a file or to a replica.
    """

    memory: Memory
    is_primary: bool
    has_aof: bool = False
    aof_busy: bool = False
    aof_failed: bool = False
    saved_keys: int = 0
    is_saving: bool = False


def read_servers(pool: ConnectionPool, endpoints: Mapping[Member, Endpoint]) -> dict[Member, ServerMemory]:
    """Query the servers. Omit those that do not respond or are loading, and replicas whose link is down. Read-only."""
    replies = pool.each(endpoints, _query)
    return {member: reply for member, reply in sorted(replies.items()) if isinstance(reply, ServerMemory)}


def _query(client: Client) -> ServerMemory | None:
    (reply,) = raise_errors(client.execute([("INFO", "memory", "keyspace", "persistence", "replication")]))
    info = parse_info(reply)
    memory = parse_memory(info)
    if memory is None or info["loading"] == "1" or ServerInfo(info).link_status == "down":
        return None
    return ServerMemory(
        memory,
        is_primary=info["role"] == "master",
        has_aof=info["aof_enabled"] == "1",
        aof_busy="1" in (info["aof_rewrite_in_progress"], info.get("aof_rewrite_scheduled")),
        aof_failed=info["aof_last_bgrewrite_status"] != "ok",
        saved_keys=int(info.get("current_save_keys_processed", "0")),
        is_saving=info.get("rdb_bgsave_in_progress") == "1",
    )
