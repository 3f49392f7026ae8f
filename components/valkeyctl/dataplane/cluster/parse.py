"""Parsing of `CLUSTER NODES`, `INFO` and slot migration replies.

Formats: https://valkey.io/commands/cluster-nodes/, /cluster-info/ and /info/. Unknown fields are ignored. A malformed
reply raises ValueError, KeyError or IndexError, which the caller converts to `errors.InvalidReplyError`.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, cast

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet, union
from valkeyctl.dataplane.connection.client import Command
from valkeyctl.dataplane.info import (
    EMPTY_DATASET_BYTES,
    FORKLESS_FIELD,
    StillLoadingError,
    disk_problem,
    is_loading,
    is_rewriting_aof,
    key_count,
    keys_by_database,
    parse_info,
    parse_memory,
    redirect_count,
    server_version,
)
from valkeyctl.dataplane.model import Endpoint
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.settings import parse_config_get
from valkeyctl.dataplane.view import Job, JobState, NodeView, Peer, Role

CLUSTER_NODES: Command = ("CLUSTER", "NODES")
CLUSTER_INFO: Command = ("CLUSTER", "INFO")
OBSERVATION: tuple[Command, ...] = (
    CLUSTER_NODES,
    CLUSTER_INFO,
    ("INFO", "server", "replication", "persistence", "keyspace"),
)
#: `OBSERVATION` plus memory usage and redirections, for planning. The agents' frequent polls leave those out.
FULL_OBSERVATION: tuple[Command, ...] = (*OBSERVATION[:-1], (*OBSERVATION[-1], "memory", "errorstats"))
#: The key counts by database. Only Valkey 9.0 and later support `JOBS`, below.
DATABASES: Command = ("INFO", "keyspace")
JOBS: Command = ("CLUSTER", "GETSLOTMIGRATIONS")
DATASET: Command = ("INFO", "memory", "keyspace")
#: The slots in one `CLUSTER SLOT-STATS`, which blocks the server while it builds the reply.
_SLOTS_PER_STATS = 1024
#: Makes a replica send its offset to its primary at once. The client gets no reply.
REQUEST_ACK: Command = ("REPLCONF", "GETACK", "*")
SERVER_STATE: Command = ("INFO", "server", "persistence")
ROLE: Command = ("INFO", "replication")
#: A hidden directive: `CONFIG GET` returns it only by its exact name.
PING_INTERVAL = "cluster-ping-interval"
SHORTEST_PING_INTERVAL_MS = 1
SETTINGS: Command = ("CONFIG", "GET", "cluster-node-timeout", PING_INTERVAL, "cluster-announce-*")
_FINAL_JOB_STATES = {
    "success": JobState.DONE,
    "failed": JobState.FAILED,
    "cancelled": JobState.FAILED,
    "canceled": JobState.FAILED,
}
_NO_PRIMARY = "-"


def node_view(endpoint: Endpoint, replies: Sequence[bytes], settings: object = None) -> NodeView:
    """Build a `NodeView` from the replies to `OBSERVATION` and, if it was sent, `SETTINGS`.

    Raises StillLoadingError if the server is loading, and ValueError, KeyError or IndexError for a malformed reply.
    """
    nodes = node_table(replies[0].decode())
    cluster = parse_info(replies[1])
    info = parse_info(replies[2])
    myself = nodes.myself
    if is_loading(info):
        raise StillLoadingError(info, myself.node_id)
    server = ServerInfo(info)
    databases = keys_by_database(info)
    announcement = parse_config_get(cast("list[object]", settings)) if isinstance(settings, list) else {}
    node_timeout = announcement.pop("cluster-node-timeout", None)
    ping_interval_ms = int(announcement.pop(PING_INTERVAL, "0"))
    return NodeView(
        endpoint=endpoint,
        node_id=myself.node_id,
        role=myself.role,
        primary_id=myself.primary_id,
        slots=myself.slots,
        config_epoch=myself.config_epoch,
        current_epoch=int(cluster["cluster_current_epoch"]),
        state_ok=cluster["cluster_state"] == "ok",
        version=server_version(info),
        keys=sum(databases.values()),
        offset=server.offset,
        replication_id=info["master_replid"],
        link=server.link,
        peers=nodes.peers,
        migrating=nodes.migrating,
        importing=nodes.importing,
        node_timeout_ms=None if node_timeout is None else int(node_timeout),
        pings_constantly=ping_interval_ms == SHORTEST_PING_INTERVAL_MS,
        other_databases=any(name != "db0" and keys for name, keys in databases.items()),
        dataset_bytes=int(info.get("used_memory_dataset", "0")),
        disk_problem=disk_problem(info),
        rewriting_aof=is_rewriting_aof(info),
        writing_rdb=info.get("rdb_bgsave_in_progress") == "1",
        writing_rdb_in_thread=info.get(FORKLESS_FIELD) == "forkless",
        memory=parse_memory(info),
        client_address=(myself.address, myself.port),
        announcement=announcement,
        redirects=redirect_count(info),
    )


def own_host(nodes: bytes) -> str:
    """Return the server's own host name from its `CLUSTER NODES` reply, or "" if it is missing or malformed."""
    rows = (line.split(" ", 3) for line in nodes.decode(errors="replace").split("\n") if "myself" in line)
    address = next((words[1] for words in rows if len(words) > 2 and "myself" in words[2].split(",")), "")
    names = address.split(",")[1:2]
    return names[0] if names and "=" not in names[0] else ""


def jobs(reply: object) -> tuple[Job, ...]:
    """Parse a `CLUSTER GETSLOTMIGRATIONS` reply, which lists the newest migration first.

    Skips the entries that a replica tracks for its primary, which do not name the other node. Raises ValueError,
    KeyError or IndexError for a malformed reply.
    """
    if not isinstance(reply, list):
        raise ValueError("unexpected reply type")  # noqa: TRY004  (malformed input, not a type error)
    result: list[Job] = []
    for fields in map(parse_config_get, cast("list[list[object]]", reply)):
        is_source = fields["operation"].upper() == "EXPORT"
        other = fields.get("target_node" if is_source else "source_node", "")
        if not other:
            continue
        result.append(
            Job(
                name=fields["name"],
                is_source=is_source,
                other_id=other,
                slots=union(_span(part) for part in fields["slot_ranges"].split()),
                state=_FINAL_JOB_STATES.get(fields["state"].lower(), JobState.RUNNING),
                message=fields.get("message", ""),
            )
        )
    return tuple(result)


def bytes_per_key(reply: object) -> float:
    """Return the average size of a key and its value from the reply to `DATASET`, or 0 if there are no keys.

    Raises ValueError or LookupError for a malformed reply.
    """
    info = parse_info(reply)
    dataset = int(info["used_memory_dataset"])
    keys = key_count(info)
    return max(0, dataset - EMPTY_DATASET_BYTES) / keys if keys else 0.0


def is_replica(reply: bytes) -> bool:
    """Return whether the server is a replica according to its `CLUSTER NODES` reply."""
    return node_table(reply.decode()).myself.role is Role.REPLICA


def is_primary(info: bytes) -> bool:
    """Return whether the server is a primary according to its `INFO replication` reply."""
    return ServerInfo(parse_info(info)).role is Role.PRIMARY


def is_empty_primary(nodes_reply: object, databases: object) -> bool:
    """Return whether the replies to `CLUSTER NODES` and `INFO keyspace` show a primary without slots or keys."""
    if not (isinstance(nodes_reply, bytes) and isinstance(databases, bytes)):
        return False
    myself = node_table(nodes_reply.decode()).myself
    return myself.role is Role.PRIMARY and not myself.slots and not keys_by_database(parse_info(databases))


def count_keys(slot: int) -> Command:
    """Return the command that counts a server's keys in `slot`, but only those in the selected database."""
    return ("CLUSTER", "COUNTKEYSINSLOT", slot)


def slot_stats_commands(slots: SlotSet) -> list[Command]:
    """Return the commands that report the statistics of at least `slots`. Their `key-count` covers all databases."""
    starts = sorted({slot - slot % _SLOTS_PER_STATS for slot in slots})
    return [("CLUSTER", "SLOT-STATS", "SLOTSRANGE", first, first + _SLOTS_PER_STATS - 1) for first in starts]


def slot_stats(replies: Iterable[object]) -> dict[int, dict[bytes, int]]:
    """Parse the replies to `slot_stats_commands`, which omit the slots of other shards. Raises ValueError."""
    stats: dict[int, dict[bytes, int]] = {}
    for reply in replies:
        if not isinstance(reply, list):
            raise ValueError("unexpected reply type")  # noqa: TRY004  (malformed input, not a type error)
        for slot, fields in cast("list[tuple[int, list[Any]]]", reply):
            stats[slot] = dict(zip(fields[::2], fields[1::2], strict=True))
    return stats


@dataclass(frozen=True)
class NodeTable:
    """A server's own entry, its peers by ID, and the other node's ID of each open slot."""

    myself: Peer
    peers: Mapping[str, Peer]
    migrating: Mapping[int, str]
    importing: Mapping[int, str]


def node_table(text: str) -> NodeTable:
    """Parse `CLUSTER NODES` or nodes.conf. Raises ValueError or IndexError for malformed text.

    Each line is `<id> <ip:port@bus[,hostname]> <flags> <primary id or -> <ping sent> <pong received> <epoch> <link>
    <slots...>`. The `myself` line also lists open slots, as `[slot->-id]` and `[slot-<-id]`.
    """
    myself: Peer | None = None
    peers: dict[str, Peer] = {}
    migrating: dict[int, str] = {}
    importing: dict[int, str] = {}
    for line in (line for line in text.split("\n") if line and not line.startswith("vars ")):
        node_id, address, flags, primary, ping, _pong, rest = line.split(" ", 6)
        if "myself" not in flags:
            peer = _peer(node_id, address, flags, primary, rest, "fail" in flags and ping != "0")
            peers[peer.node_id] = peer
            continue
        stable = [part for part in rest.split() if not part.startswith("[")]
        myself = _peer(node_id, address, flags, primary, " ".join(stable), unanswered=False)
        for part in rest.split():
            if part.startswith("["):
                arrow = "->-" if "->-" in part else "-<-"
                slot, _, other = part.strip("[]").partition(arrow)
                if len(other) != len(node_id):
                    raise ValueError("an open slot has no valid node ID")
                (migrating if arrow == "->-" else importing)[int(slot)] = other
    if myself is None:
        raise ValueError("CLUSTER NODES has no `myself` entry")
    return NodeTable(myself, peers, migrating, importing)


def peers_owing_reply(text: str) -> set[str]:
    """Return the IDs in `CLUSTER NODES` to which the server has sent a ping that has had no reply yet."""
    rows = (line.split(" ", 5) for line in text.splitlines())
    return {node_id for node_id, _, _, _, ping_sent, _ in rows if ping_sent != "0"}


_TLS_PORT = "tls-port="


# Most entries are identical across nodes and observations, so they are cached. The cache is bounded because entries
# change constantly during a migration: each takes about 3 KB, which counts against the agent's memory limit.
@lru_cache(maxsize=1 << 12)
def _peer(node_id: str, address: str, flags: str, primary: str, rest: str, unanswered: bool) -> Peer:  # noqa: FBT001
    epoch, link, *slots = rest.split()
    if len(node_id) != 40:
        raise ValueError("a node ID must have 40 characters")
    socket_address, *names = address.split(",")
    ip_and_port, _, bus = socket_address.partition("@")
    ip, _, port = ip_and_port.rpartition(":")
    flag_set = set(flags.split(","))
    if not flag_set & {"master", "slave", "handshake", "noflags"}:
        raise ValueError("a node has no role flag")
    return Peer(
        node_id=node_id,
        role=Role.REPLICA if "slave" in flag_set else Role.PRIMARY,
        primary_id="" if primary == _NO_PRIMARY else primary,
        address="" if "noaddr" in flag_set else ip,
        # With TLS, nodes.conf has the plaintext port here, which is 0.
        port=int(port) or int(next((field[len(_TLS_PORT) :] for field in names if field.startswith(_TLS_PORT)), 0)),
        bus_port=int(bus or 0),
        host=names[0] if names and "=" not in names[0] else "",
        config_epoch=int(epoch),
        slots=union(_span(part) for part in slots) if slots else EMPTY,
        linked=link == "connected",
        failed="fail" in flag_set,
        suspect="fail?" in flag_set,
        handshake="handshake" in flag_set,
        unanswered=unanswered and not flag_set.isdisjoint(("fail", "fail?")),
    )


@lru_cache(maxsize=1 << 12)
def _span(text: str) -> SlotSet:
    first, dash, last = text.partition("-")
    return SlotSet.span(int(first), int(last if dash else first))
