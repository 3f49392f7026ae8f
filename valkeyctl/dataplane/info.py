"""Interpretation of `INFO` and `CONFIG GET`: memory, persistence errors, versions and directives. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

# ----------------------------------------------------------------------------------------------------------------------
# What a server tells of its memory: how much it may use, how much it does, and what its keys take of that.
#
# Pure, and light to import.

EMPTY_DATASET_BYTES = 250_000
"""What a server of a cluster that has no key calls its dataset (measured on 8.1 and 9.1: 246 to 307 KB)."""
_FOR_A_MOMENT = ("mem_clients_normal", "mem_clients_slaves", "mem_aof_buffer")
"""What clients and replicas are sent, and the disk: a moment later it is gone."""
_FULL = 0.99
"""From this part of `maxmemory` on it counts as used up: what is refused takes a little for a moment."""
_WITHOUT_KEYS = ("used_memory_startup", "mem_replication_backlog", "mem_cluster_links")


@dataclass(frozen=True)
class Memory:
    """In bytes: `limit` is `maxmemory` (0: none), `used` what counts for it and lasts, `data` what all keys take of
    that with their tables. `keys` is their number, `expiring` that of those which expire. `policy`: `maxmemory-policy`.
    `counted` is what the server itself compares with the limit now.
    """

    limit: int
    policy: str
    used: int = 0
    data: int = 0
    keys: int = 0
    expiring: int = 0
    counted: int = field(default=0, compare=False)

    @property
    def refuses_writes(self) -> bool:
        """Whether all of it is used, and the policy finds no key to delete."""
        deletes = self.policy.startswith("allkeys-") or (self.policy.startswith("volatile-") and self.expiring > 0)
        return not deletes and 0 < _FULL * self.limit <= self.counted


def memory_of(facts: Mapping[str, str], *, keys: int, expiring: int) -> Memory | None:
    """What a server's INFO, as name → value, tells of it; None where it wasn't asked for. Raises ValueError."""
    if "maxmemory" not in facts or "used_memory" not in facts:
        return None

    def total(*names: str) -> int:
        return sum(int(facts.get(name, "0")) for name in names)

    used = total("used_memory") - total(*_FOR_A_MOMENT)
    return Memory(
        limit=total("maxmemory"),
        policy=facts.get("maxmemory_policy", ""),
        used=max(0, used),
        data=max(0, used - total(*_WITHOUT_KEYS) - EMPTY_DATASET_BYTES),
        keys=keys,
        expiring=expiring,
        counted=total("used_memory") - total("mem_not_counted_for_evict"),
    )


# ----------------------------------------------------------------------------------------------------------------------
# What a server tells of its disk: one that it can't write to has it refuse clients' writes (MISCONF).
#
# Pure, and light to import.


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


# ----------------------------------------------------------------------------------------------------------------------
# Release lines of servers: within one they read each other's data. Pure.

_LINE = re.compile(r"(\d+)\.(\d+)")


def line_of(version: str) -> str:
    """The release line of a version: "9.1" of "9.1.2"; "" where it tells none."""
    match = _LINE.match(version)
    return match[0] if match else ""


def numbers_of(version: str) -> tuple[int, int] | None:
    """The release line as numbers, (9, 1), which can be compared; None where the version tells none."""
    match = _LINE.match(version)
    return (int(match[1]), int(match[2])) if match else None


# ----------------------------------------------------------------------------------------------------------------------
# Settings of a server: how its file says them, and whether a running one has them. Pure, and light to import.

#: How much may wait for clients, by their kind.
BUFFERS = "client-output-buffer-limit"
#: Settings whose value is several words in the server's file, so that it can't be put in quotes as a whole.
SEVERAL_WORDS = frozenset({"bind", "save", BUFFERS, "latency-tracking-info-percentiles"})
#: What the letter A stands for in `notify-keyspace-events`.
_ALL_EVENTS = "g$lshzxetd"


def directive(name: str, value: str) -> str:
    """The line of valkey.conf. Whatever the value is, the line is one directive with one value and nothing else."""
    if name in SEVERAL_WORDS and value:
        return f"{name} {value}"
    escaped = value.replace("\\", "\\\\").replace('"', '\\"')
    return f'{name} "{escaped}"'


def same_value(name: str, declared: str, found: str) -> bool:
    """Whether a server that tells `found` has the declared value, which is written as it would tell it.

    For the settings with a grammar of their own: whatever order and spelling the server prefers.
    """
    reading = _READINGS.get(name)
    return declared == found if reading is None else reading(declared) == reading(found)


def differing(declared: Mapping[str, str], found: Mapping[str, str]) -> dict[str, str]:
    """The declared settings, with their declared values, that a server which tells `found` doesn't have.

    One that it doesn't tell at all differs.
    """
    return {
        name: value for name, value in declared.items() if name not in found or not same_value(name, value, found[name])
    }


def pairs_of(reply: list[object]) -> dict[str, str]:
    """The answer to CONFIG GET: name → value."""
    texts = [part.decode(errors="replace") if isinstance(part, bytes) else str(part) for part in reply]
    return dict(zip(texts[::2], texts[1::2], strict=True))


def _events(value: str) -> object:
    return frozenset(value.replace("A", _ALL_EVENTS))


def _buffers(value: str) -> object:
    words = value.replace("slave", "replica").split()
    return {words[at]: words[at + 1 : at + 4] for at in range(0, len(words), 4)}


def _numbers(value: str) -> object:
    return [float(word) for word in value.split()]


_READINGS: dict[str, Callable[[str], object]] = {
    "notify-keyspace-events": _events,
    BUFFERS: _buffers,
    "latency-tracking-info-percentiles": _numbers,
    "save": str.split,
}
