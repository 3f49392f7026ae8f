"""What a server tells of its disk: one that it can't write to has it refuse clients' writes (MISCONF).

Pure, and light to import.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum


class DiskProblem(StrEnum):
    """A persistence problem that `INFO persistence` reports. The values are for display; compare with the members."""

    AOF_WRITE_FAILED = "the append-only file couldn't be written to"
    AOF_DISABLED = "it writes no append-only file yet"
    AOF_REWRITING = "its append-only file is still being written"
    RDB_SAVE_FAILED = "the last snapshot couldn't be written"


def disk_trouble(facts: Mapping[str, str], *, snapshots: bool = True) -> str:
    """What a server's INFO, as name → value, tells of its last write to its disk where that went wrong; else "".

    `snapshots`: whether one that couldn't be written is a fault, also beside an append-only file. It is none where the
    server isn't told to take any: then nothing is refused because of it.
    """
    if facts.get("aof_enabled", "0") == "1" and facts.get("aof_last_write_status", "ok") != "ok":
        return DiskProblem.AOF_WRITE_FAILED
    return DiskProblem.RDB_SAVE_FAILED if snapshots and facts.get("rdb_last_bgsave_status", "ok") != "ok" else ""


def trouble_of_heir(heir: str, primary: str) -> str:
    """Why who would take over refuses writes that the primary takes now; "" where it refuses no more than that one.

    Both as told by `disk_trouble`.
    """
    return "" if primary else heir


def kept_trouble(facts: Mapping[str, str]) -> str:
    """The same of the file alone that a server starts from again: its append-only file where it has one."""
    return disk_trouble(facts, snapshots=facts.get("aof_enabled", "0") != "1")


def log_trouble(facts: Mapping[str, str]) -> str:
    """Why a server's append-only file, by its INFO, may not have all that it holds yet; "" where it has.

    One that is told to have such a file while it runs first writes all it holds into it, in a child: until that is done
    there is none to start with.
    """
    if facts.get("aof_enabled", "0") != "1":
        return DiskProblem.AOF_DISABLED
    return DiskProblem.AOF_REWRITING if writes_log(facts) else ""


def writes_log(facts: Mapping[str, str]) -> bool:
    """Whether a server, by its INFO, writes all it holds into an append-only file just now, or is about to.

    It may be its first one, without which it would have nothing to start with. It doesn't tell: its word on the size of
    the former file stays when that was given up.
    """
    rewrites = "1" in (facts.get("aof_rewrite_in_progress"), facts.get("aof_rewrite_scheduled"))
    return facts.get("aof_enabled", "0") == "1" and rewrites
