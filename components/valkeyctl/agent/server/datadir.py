"""Parsing of a stopped server's data directory: `nodes.conf`, the RDB header and the AOF."""

import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path

from valkeyctl.agent.files import read_text
from valkeyctl.agent.member_status import MemberStatus, ShardReplica, SlotOwner
from valkeyctl.agent.server.rdb import RDB_HEADER_BYTES, RdbHeader, parse_rdb_header, with_trailing_position
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind, DataState
from valkeyctl.dataplane.view import Role

NODE_TABLE = "nodes.conf"
RDB_FILE = "dump.rdb"
AOF_DIRECTORY = "appendonlydir"
AOF_MANIFEST = "appendonly.aof.manifest"
TEMPORARY_AOF = "temp-appendonly.aof.incr"
"""The temporary AOF that a server writes after a full sync. The manifest lists it only once the rewrite is done."""

MemberNamed = Callable[[str], Member | None]
"""A function that maps an announced host name to its member, or to None if the name is foreign."""


class NodeTableError(ValueError):
    """An error raised when `nodes.conf` exists but cannot be parsed, so the member's status is unknown."""


def read_disk(folder: Path, member: Member, member_of: MemberNamed, *, appendonly: bool, always: bool) -> MemberStatus:
    """Build the status of a member whose server is down from its data directory.

    Without a `nodes.conf`, the status is that of a new node. The caller must set `held`.

    Args:
        folder: The server's data directory.
        member: The member that owns the directory.
        member_of: Resolves the host names in `nodes.conf`.
        appendonly: Whether the server will load the AOF rather than the RDB file (see `loads_aof`).
        always: Whether the server runs with `appendfsync always`.

    Raises:
        NodeTableError: `nodes.conf` is malformed.
        OSError: The disk cannot be read.
    """
    table = read_text(folder / NODE_TABLE)
    if not table.strip():
        return MemberStatus(member, data=read_data(folder, Role.PRIMARY, appendonly=appendonly, always=always))
    try:
        status = replace(status_in_table(table, member, member_of), current_epoch=_current_epoch(table))
    except (ValueError, IndexError, KeyError) as error:
        raise NodeTableError(f"cannot parse {NODE_TABLE}: {error}") from error
    return replace(status, data=read_data(folder, status.role, appendonly=appendonly, always=always))


def read_data(folder: Path, role: Role = Role.REPLICA, *, appendonly: bool, always: bool) -> DataState:
    """Return the data that a server in `role` would load. See `read_disk`. Raises OSError.

    In a replication group, the disk does not record the role, so files without keys and an offset count as no data.
    """
    if not appendonly:
        return _rdb_data(folder / RDB_FILE, role)
    return _aof_data(folder / AOF_DIRECTORY, role, DataKind.COMPLETE_AOF if always else DataKind.AOF)


def status_in_table(text: str, member: Member, member_of: MemberNamed) -> MemberStatus:
    """Return the part of a status that `nodes.conf` and `CLUSTER NODES` both have. Raises ValueError or IndexError."""
    table = parse.node_table(text)
    myself = table.myself
    others = [peer for peer in table.peers.values() if not peer.handshake]
    return MemberStatus(
        member=member,
        node_id=myself.node_id,
        role=myself.role,
        primary_id=myself.primary_id,
        slots=myself.slots,
        importing=SlotSet.of(table.importing),
        config_epoch=myself.config_epoch,
        owners=tuple(
            SlotOwner(peer.node_id, member_of(peer.host), peer.config_epoch, peer.slots)
            for peer in others
            if peer.slots or peer.node_id == myself.primary_id
        ),
        shard_replicas=tuple(
            ShardReplica(peer.node_id, member_of(peer.host), peer.primary_id)
            for peer in others
            if peer.role is Role.REPLICA and peer.primary_id == (myself.primary_id or myself.node_id)
        ),
    )


def loads_aof(folder: Path, settings: Mapping[str, str]) -> bool:
    """Return whether a server with these directives should load the AOF rather than the RDB file.

    Valkey loads only the file that `appendonly` selects. After that setting changes, the server would start empty or
    with stale data. So it is started with the newer file, and gets the configured `appendonly` once it runs. If both
    kinds of persistence are disabled, a leftover AOF is ignored. Raises OSError.
    """
    appendonly = settings.get("appendonly") == "yes"
    saves_rdb = bool(settings.get("save"))
    aof_written_at = _aof_data(folder / AOF_DIRECTORY, Role.PRIMARY, DataKind.AOF).written_at
    try:
        header, written_at = _read_rdb_header(folder / RDB_FILE)
    except FileNotFoundError:
        return appendonly or (aof_written_at is not None and saves_rdb)
    if aof_written_at is None:
        return appendonly and header.empty
    # The RDB file covers the AOF only if the save began after the AOF's last write. A file received from a primary
    # carries that machine's time, so the local modification time must be later too.
    # If the header is unreadable, as in a compressed file, a leftover AOF must not outrank the configured RDB file.
    assumed_start = 0 if appendonly else written_at
    started_at = header.started_at or assumed_start
    newer = min(started_at, written_at) > aof_written_at
    return not newer and (appendonly or saves_rdb)


def node_table_as_replica(folder: Path, successor_id: str) -> str:
    """Return `nodes.conf` rewritten so that the server starts as a replica of node `successor_id`, without slots.

    With the unchanged file, stale slot claims could win over newer ones. A takeover without a majority can give two
    primaries the same config epoch, and the one with the smaller ID then raises its epoch above all others. If the file
    does not list `successor_id`, the server starts as a primary without slots. Raises OSError.
    """
    lines = [line.split(" ") for line in read_text(folder / NODE_TABLE).splitlines()]
    known = any(line[0] == successor_id for line in lines)
    for line in lines:
        # Id, address, flags, primary, ping, pong, epoch, link, slots: https://valkey.io/commands/cluster-nodes/
        if line[0] == successor_id:
            line[2:4] = [line[2].replace("slave", "master"), "-"]
        elif "myself" in line[2]:
            line[8:] = []
            if known:
                line[2:4] = [line[2].replace("master", "slave"), successor_id]
    return "".join(" ".join(line) + "\n" for line in lines)


def _rdb_data(file: Path, role: Role) -> DataState:
    try:
        header, written_at = _read_rdb_header(file)
    except FileNotFoundError:
        return DataState()
    if role is Role.REPLICA and header.empty and header.offset is None:
        return DataState()  # The server never synced.
    return DataState(DataKind.RDB, header.replication_id, header.offset, written_at)


def _read_rdb_header(snapshot: Path) -> tuple[RdbHeader, float]:
    """Return the header and the modification time of an RDB file."""
    with snapshot.open("rb") as file:
        header = parse_rdb_header(file.read(RDB_HEADER_BYTES))
        status = os.fstat(file.fileno())
        file.seek(max(0, status.st_size - RDB_HEADER_BYTES))
        return with_trailing_position(header, file.read()), status.st_mtime


def _aof_data(folder: Path, role: Role, kind: DataKind) -> DataState:
    """Describe the AOF, whose manifest lists a base file and incremental files."""
    entries = [line.split() for line in read_text(folder / AOF_MANIFEST).splitlines()]
    names = [entry[1] for entry in entries if len(entry) >= 6 and entry[0] == "file" and entry[5] != "h"]
    parts = [folder / name for name in names if (folder / name).exists()]
    if not parts:
        return DataState()
    written_at = max(part.stat().st_mtime for part in parts)
    # A primary's empty AOF is valid data, unless the primary was promoted before its full sync reached the AOF, or
    # `appendonly` had only just been enabled.
    behind = _is_behind(folder, written_at)
    if (role is Role.REPLICA or behind) and all(_is_empty_part(part) for part in parts):
        return DataState()
    # An incomplete AOF does not reach the server's last offset, so report offset 0.
    return (
        DataState(DataKind.AOF, offset=0, written_at=written_at) if behind else DataState(kind, written_at=written_at)
    )


def _is_behind(folder: Path, written_at: float) -> bool:
    """Return whether the last server exited before the data of its full sync reached the AOF.

    A temporary file that is older than the AOF's last write was left by an earlier server, and is ignored.
    """
    try:
        return (folder / TEMPORARY_AOF).stat().st_mtime >= written_at
    except FileNotFoundError:
        return False


def _is_empty_part(part: Path) -> bool:
    with part.open("rb") as file:
        start = file.read(RDB_HEADER_BYTES)
    return not start or parse_rdb_header(start).empty


def _current_epoch(table: str) -> int:
    words = next(line for line in [*table.splitlines(), "vars"] if line.startswith("vars")).split()
    pairs = dict(zip(words[1::2], words[2::2], strict=True))
    return int(pairs["currentEpoch"])
