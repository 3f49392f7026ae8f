"""The errors for a file that is not exactly one whole, current RDB dump. Each names what it is instead. Pure."""

from collections.abc import Mapping
from datetime import UTC, datetime

from valkeyctl.agent.server.rdb import parse_rdb_header, rdb_version
from valkeyctl.backup.report import PermanentError

IMPORT_A_CLUSTER = (
    "To import a cluster, set `bootstrap.source` to one of its nodes. See docs/how-to/restore.md#restore-an-rdb-file."
)
_DUMP_FROM_AOF = (
    "Start a server with `--appendonly yes` on a copy of the whole AOF, run `valkey-cli --rdb dump.rdb`, and restore "
    "that file. See docs/how-to/restore.md#restore-an-rdb-file."
)
#: The start of a command, of a timestamp annotation, and of the manifest of an AOF.
_AOF_STARTS = (b"*", b"#TS:", b"file ")
#: A Unix time in the year 3058. A damaged header can have one that `datetime` cannot represent.
_MAX_TIME = 1 << 35


def require_dump(name: str, start: bytes) -> None:
    """Raise PermanentError unless the first `RDB_HEADER_BYTES` of the file `name` are those of an uncompressed dump.

    A newer server may load a compressed file, but a restore could not divide it.
    """
    if start.startswith(_AOF_STARTS):
        raise aof_error(name, "it begins with a command or an AOF manifest")
    if not rdb_version(start):
        raise PermanentError(
            f"{name} is not a plain RDB file",
            cause="it does not begin with REDIS or VALKEY and a version, so it is compressed as a whole or has another "
            "format",
            remedy="Use an uncompressed file. If its server has `rdbcompression lz4` or `zstd`, set that to `yes` "
            "and save again.",
        )
    if parse_rdb_header(start).is_aof_base:
        raise aof_error(name, "it is only the base file, and later writes are in the `.incr.aof` files")


def require_current(name: str, start: bytes, aof_times: Mapping[str, float]) -> None:
    """Raise PermanentError unless the save of the dump that begins with `start` followed the last write to each AOF.

    A server with `appendonly yes` loads its AOF, and may not have saved its `dump.rdb` for months. `aof_times` is the
    result of `Storage.aof_times` for the dump's directory.
    """
    started_at = parse_rdb_header(start).started_at or 0
    newest = max(aof_times, key=aof_times.__getitem__, default="")
    if newest and aof_times[newest] >= started_at:
        raise PermanentError(
            f"{name} may lack the latest writes, because the AOF beside it is newer",
            cause=f"the dump was written at {written_at(start) or 'an unknown time'}, and {newest} at "
            f"{_format_time(aof_times[newest])}",
            remedy="If its server still runs, stop the writers and run `SAVE`. Otherwise, run `valkey-server "
            "--appendonly yes` in a copy of the directory, and then `valkey-cli --rdb dump.rdb`. To restore the older "
            "data, put the dump into a directory of its own.",
        )


def written_at(start: bytes) -> str:
    """Return when the save of a dump began, in RFC 3339 format, or "" if its header has no valid time."""
    started_at = parse_rdb_header(start).started_at or 0
    return _format_time(started_at) if 0 < started_at < _MAX_TIME else ""


def _format_time(unix_time: float) -> str:
    return datetime.fromtimestamp(unix_time, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def trailing_data(name: str, where: str, *, is_aof: bool) -> PermanentError:
    """Return the error for bytes after the end of the RDB, which a server would ignore. `where` locates them."""
    if is_aof:
        return aof_error(name, f"its latest writes are commands after an RDB preamble: {where}")
    return PermanentError(
        f"{name} continues after the end of its RDB",
        cause=f"it is corrupt, or several files were joined: {where}",
        remedy=f"Use one intact dump. {IMPORT_A_CLUSTER}",
    )


def inline_commands(name: str, at: int) -> PermanentError:
    """Return the error for a file whose commands, from the offset `at` on, change the keys before them."""
    return PermanentError(
        f"{name} is from a replica's forkless full sync, and cannot be restored in parts",
        cause=f"it has commands between its keys, from byte {at:,} on",
        remedy="Start `valkey-server` with the file, and use the dump that `valkey-cli --rdb` or `SAVE` then writes.",
    )


def truncated(name: str, size: int) -> PermanentError:
    """Return the error for a file of `size` bytes in which the end of the RDB was not found."""
    return PermanentError(
        f"{name} is truncated or corrupt",
        cause=f"its {size:,} bytes do not end as an RDB file does",
        remedy="Get the file again from its origin, or use another copy.",
    )


def aof_error(name: str, cause: str) -> PermanentError:
    """Return the error for an AOF in place of a dump."""
    return PermanentError(f"{name} is an append-only file (AOF), not an RDB dump", cause=cause, remedy=_DUMP_FROM_AOF)
