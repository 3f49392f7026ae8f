"""Parsing of a stopped server's data directory: `nodes.conf`, the RDB header and the AOF."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from valkeyctl.agent.config.files import read_shared
from valkeyctl.agent.member_status import Data, Follower, Kind, MemberStatus, Owner
from valkeyctl.dataplane.cluster import parse
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.slots import SlotSet
from valkeyctl.dataplane.view import Peer, Role

# ----------------------------------------------------------------------------------------------------------------------
# The head of a snapshot file: where in the replication stream it was made, and whether anything is in it.
#
# The format: a magic word of nine bytes, then fields, each the byte 0xFA, a name and a value; then the contents. A text
# is a length and its bytes, or a small number in a form of its own.

HEAD_BYTES = 4096
"""The fields are a few hundred bytes."""
_MAGIC = (b"REDIS", b"VALKEY")
_FIELD, _END = 0xFA, 0xFF


@dataclass(frozen=True)
class Head:
    """What a snapshot tells of itself: "" and None where it doesn't say. `empty` is only true where that is certain.

    `begun_at`: when it was begun, in whole seconds of the epoch; it has what was written before.
    """

    replication_id: str = ""
    offset: int | None = None
    empty: bool = False
    begun_at: int | None = None


def read_head(start: bytes) -> Head:
    """Read the first HEAD_BYTES of a snapshot. What isn't understood tells nothing."""
    if not start.startswith(_MAGIC):
        return Head()
    fields: dict[bytes, bytes] = {}
    try:
        at = 9
        while start[at] == _FIELD:
            name, at = _text(start, at + 1)
            fields[name], at = _text(start, at)
        follows = start[at]
        offset = int(fields[b"repl-offset"]) if b"repl-offset" in fields else None
        begun_at = int(fields[b"ctime"]) if b"ctime" in fields else None
    except (IndexError, ValueError):
        return Head()
    stream = fields.get(b"repl-id", b"").decode("ascii", "replace")
    return Head(stream, offset, empty=follows == _END, begun_at=begun_at)


def _text(start: bytes, at: int) -> tuple[bytes, int]:
    """A text, and where it ends. Raises ValueError for a form that no field has, IndexError where the bytes end."""
    first = start[at]
    form, low = first >> 6, first & 0x3F
    if form == 3:
        return _number(start, at, low)
    if form == 0:
        length, at = low, at + 1
    elif form == 1:
        length, at = low << 8 | start[at + 1], at + 2
    elif first == 0x80:
        length, at = int.from_bytes(start[at + 1 : at + 5], "big"), at + 5
    else:
        raise ValueError("a text of a form that isn't known")
    if at + length > len(start):
        raise IndexError("the text goes on beyond the head")
    return start[at : at + length], at + length


def _number(start: bytes, at: int, form: int) -> tuple[bytes, int]:
    """A number that is stored as such, in one, two or four bytes, as the text that it stands for."""
    if form > 2:
        raise ValueError("a number of a form that isn't known")
    end = at + 1 + (1 << form)
    if end > len(start):
        raise IndexError("the number goes on beyond the head")
    return str(int.from_bytes(start[at + 1 : end], "little", signed=True)).encode(), end


# ----------------------------------------------------------------------------------------------------------------------
# What a server that doesn't run has left on its disk: its place in the cluster, and the data that it would load.

NODE_TABLE, SNAPSHOT = "nodes.conf", "dump.rdb"
LOG_FOLDER, LOG_MANIFEST = "appendonlydir", "appendonly.aof.manifest"
LOG_TO_BE = "temp-appendonly.aof.incr"
"""What a server that has copied everything writes to, until all that it copied is in a log too; only then the manifest
names that."""

MemberNamed = Callable[[str], Member | None]
"""The member whose server announces this host name; None for a name that isn't the instance's."""


class Unreadable(ValueError):  # noqa: N818  (what it is, not what went wrong)
    """There is a node table, and it isn't understood, so that nothing can be told of this member."""


def read_disk(
    folder: Path, member: Member, member_named: MemberNamed, *, appendonly: bool, always: bool
) -> MemberStatus:
    """The tale of `member` while its server is down, out of the server's folder; the tale of a new node if it is empty.

    `appendonly` and `always` are what the server will be started with: one with `appendonly yes` loads its log and
    nothing else, any other its snapshot (see `loads_log`); `always` says that `appendfsync` is so. `held` is the
    caller's to add.

    Raises Unreadable, and OSError where the disk fails.
    """
    table = read_text(folder / NODE_TABLE)
    if not table.strip():
        return MemberStatus(member, data=_data(folder, Role.PRIMARY, appendonly=appendonly, always=always))
    try:
        epoch = _current_epoch(table)
        me, others = node_table(table)
    except (ValueError, IndexError, KeyError) as error:
        raise Unreadable(f"{NODE_TABLE} isn't understood: {error}") from error
    return MemberStatus(
        member=member,
        node_id=me.node_id,
        role=me.role,
        primary_id=me.primary_id,
        slots=me.slots,
        importing=SlotSet.of(parse.importing(_nodes(table))),
        config_epoch=me.config_epoch,
        current_epoch=epoch,
        data=_data(folder, me.role, appendonly=appendonly, always=always),
        owners=owners(me.primary_id, others.values(), member_named),
        followers=followers(me.primary_id or me.node_id, others.values(), member_named),
    )


def read_data(folder: Path, *, appendonly: bool, always: bool) -> Data:
    """What the server of a dataset's member would load; see `read_disk`. Raises OSError where the disk fails.

    A disk doesn't tell whether its server was a primary: one without a key and without a place counts as nothing.
    """
    return _data(folder, Role.REPLICA, appendonly=appendonly, always=always)


def owners(primary_id: str, others: Iterable[Peer], member_named: MemberNamed) -> tuple[Owner, ...]:
    """Those of the other nodes that own slots, and the own primary ("" for none) whatever it owns."""
    return tuple(
        Owner(peer.node_id, member_named(peer.host), peer.config_epoch, peer.slots)
        for peer in others
        if peer.slots or peer.node_id == primary_id
    )


def followers(shard_id: str, others: Iterable[Peer], member_named: MemberNamed) -> tuple[Follower, ...]:
    """Those of the other nodes that are replicas in a shard, which its primary's id names."""
    return tuple(
        Follower(peer.node_id, member_named(peer.host), peer.primary_id)
        for peer in others
        if peer.role is Role.REPLICA and peer.primary_id == shard_id
    )


def persistence(*files: str) -> tuple[bool, bool]:
    """What texts of valkey.conf say of `appendonly` and `appendfsync always`; of several entries the last one holds."""
    said = {"appendonly": "no", "appendfsync": "everysec"}
    for line in (line for text in files for line in text.splitlines()):
        name, _, value = line.strip().partition(" ")
        if name.lower() in said:
            said[name.lower()] = value.strip().strip("\"'").lower()
    return said["appendonly"] == "yes", said["appendfsync"] == "always"


def saves(*files: str) -> bool:
    """Whether texts of valkey.conf have a server take snapshots by itself."""
    said = [line for text in files for line in text.splitlines()]
    return any(line.startswith("save ") and line.removeprefix("save ").strip("\"' ") for line in said)


def loads_log(folder: Path, *files: str) -> bool:
    """Whether a server with these texts of valkey.conf is to load its log; else it loads its snapshot.

    By itself it loads the one that `appendonly` names and nothing else: after a change from one to the other it would
    be empty, or as it was when the other one was last written. So it loads the newer one, and is told `appendonly` when
    it runs. Where neither is written any more nothing is kept, and an old log is none of its data. Raises OSError.
    """
    declared, _ = persistence(*files)
    log = _log(folder / LOG_FOLDER, Role.PRIMARY, Kind.LOG).written_at
    try:
        head, written_at = _head_of(folder / SNAPSHOT)
    except FileNotFoundError:
        return declared or (log is not None and saves(*files))
    if log is None:
        return declared and head.empty
    # It has what the log has only if it was begun after the log's last write; a copied one has the time of another.
    newer = head.begun_at is not None and min(head.begun_at, written_at) > log
    return not newer and (declared or saves(*files))


def node_table(text: str) -> tuple[Peer, Mapping[str, Peer]]:
    """The server itself and the other nodes, by id, out of the text of a node table. Raises as `wire.node_table`."""
    return parse.node_table(_nodes(text))


def _nodes(text: str) -> str:
    return "\n".join(line for line in text.splitlines() if not line.startswith("vars "))


def ceded(folder: Path, heir_id: str) -> str:
    """The node table of a server's folder, changed so that it starts as a replica of `heir_id` and claims no slots.

    Believed as it is, its claims may win over newer ones: where its epoch is also that of another primary, which a
    takeover without a majority can bring about, the one with the smaller id raises its own above all others. Where the
    table doesn't know the heir, the server starts as a primary without slots. Raises OSError.
    """
    lines = [line.split(" ") for line in read_text(folder / NODE_TABLE).splitlines()]
    known = any(line[0] == heir_id for line in lines)
    for line in lines:
        # Id, address, flags, primary, ping, pong, epoch, link, slots: https://valkey.io/commands/cluster-nodes/
        if line[0] == heir_id:
            line[2:4] = [line[2].replace("slave", "master"), "-"]
        elif "myself" in line[2]:
            line[8:] = []
            if known:
                line[2:4] = [line[2].replace("master", "slave"), heir_id]
    return "".join(" ".join(line) + "\n" for line in lines)


def _data(folder: Path, role: Role, *, appendonly: bool, always: bool) -> Data:
    if not appendonly:
        return _snapshot(folder / SNAPSHOT, role)
    return _log(folder / LOG_FOLDER, role, Kind.FULL_LOG if always else Kind.LOG)


def _snapshot(file: Path, role: Role) -> Data:
    try:
        head, written_at = _head_of(file)
    except FileNotFoundError:
        return Data()
    if role is Role.REPLICA and _is_no_copy(head):
        return Data()
    return Data(Kind.SNAPSHOT, head.replication_id, head.offset, written_at)


def _head_of(snapshot: Path) -> tuple[Head, float]:
    """What a snapshot tells of itself, and when it was last written to."""
    with snapshot.open("rb") as opened:
        return read_head(opened.read(HEAD_BYTES)), os.fstat(opened.fileno()).st_mtime


def _log(folder: Path, role: Role, kind: Kind) -> Data:
    """The parts of a log are named in its manifest: a snapshot to begin with, and files that it grew by since."""
    words = [line.split() for line in read_text(folder / LOG_MANIFEST).splitlines()]
    names = [word[1] for word in words if len(word) >= 6 and word[0] == "file" and word[5] != "h"]
    parts = [folder / name for name in names if (folder / name).exists()]
    if not parts:
        return Data()
    written_at = max(part.stat().st_mtime for part in parts)
    # That of a primary may be all that it ever had, unless it was promoted while its copy was still to be logged, or
    # `appendonly` was switched on a moment before.
    behind = _is_behind(folder, written_at)
    if (role is Role.REPLICA or behind) and all(_has_nothing(part) for part in parts):
        return Data()
    # Nor does such a log reach as far as its server had come.
    return Data(Kind.LOG, offset=0, written_at=written_at) if behind else Data(kind, written_at=written_at)


def _is_behind(folder: Path, written_at: float) -> bool:
    """Whether the last server ended before its log had what it had copied. Where another one has written to its log
    since, what the one before had begun tells nothing.
    """
    try:
        return (folder / LOG_TO_BE).stat().st_mtime >= written_at
    except FileNotFoundError:
        return False


def _has_nothing(part: Path) -> bool:
    with part.open("rb") as opened:
        start = opened.read(HEAD_BYTES)
    return not start or read_head(start).empty


def _is_no_copy(head: Head) -> bool:
    """Whether a replica's snapshot is that of a server that never followed anybody: empty, and without a place."""
    return head.empty and head.offset is None


def _current_epoch(table: str) -> int:
    words = next(line for line in [*table.splitlines(), "vars"] if line.startswith("vars")).split()
    pairs = dict(zip(words[1::2], words[2::2], strict=True))
    return int(pairs["currentEpoch"])


def read_text(file: Path) -> str:
    """The text of a file, "" when there is none."""
    try:
        return read_shared(file).decode("utf-8", "replace")
    except FileNotFoundError:
        return ""
