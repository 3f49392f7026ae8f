"""The output of `valkeyctl history`, and the last promotion that `valkeyctl status` shows."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from rich.console import Console
from rich.text import Text

from valkeyctl.dataplane.model import one_line
from valkeyctl.kube.records.history import EntryKind, HistoryEntry
lazy from valkeyctl.cli.members import MemberOverview

_STYLES = {
    EntryKind.FAILOVER: "yellow",
    EntryKind.DEMOTION: "yellow",
    EntryKind.PRIMARY_BLOCKED: "yellow",
    EntryKind.WRITES_LOST: "red",
}


@dataclass(frozen=True)
class LastPromotion:
    """The latest failover or switchover of an instance. `old_primary` is "" if it is unknown."""

    time: str
    kind: str
    shard: int
    old_primary: str
    new_primary: str
    cause: str

    def __str__(self) -> str:
        change = f"{self.old_primary or 'unknown'} -> {self.new_primary}"
        return _printable(f"last {self.kind.lower()}: {self.time}, {change} ({self.cause})")


def last_promotion(history: Sequence[HistoryEntry], members: Sequence[MemberOverview]) -> LastPromotion | None:
    """Return the latest promotion, or None if there is none or `members` shows that it has been superseded. Pure.

    The entry for the current primary may still be on its way, and agents before release 0.10 write none.
    """
    entry = next((entry for entry in reversed(history) if entry.promotion), None)
    if entry is None or (change := entry.promotion) is None:
        return None
    primaries = [member.pod for member in members if member.shard == change.shard and member.role == "primary"]
    # The name of a Deployment's Pod continues after that of its member.
    if primaries and not any(f"{pod}-".startswith(f"{change.new_primary}-") for pod in primaries):
        return None
    return LastPromotion(
        _time_of(entry), entry.kind.value, change.shard, change.old_primary, change.new_primary, entry.message
    )


def print_history(history: Sequence[HistoryEntry], instance: str) -> None:
    """Print one line per entry, oldest first."""
    console = Console(soft_wrap=True)
    if not history:
        console.print(Text(f"The history of {instance} is empty."))
    width = max((len(entry.kind) for entry in history), default=0)
    for entry in history:
        line = Text(f"{_time_of(entry)}  ")
        line.append(entry.kind.ljust(width), style=_STYLES.get(entry.kind, ""))
        line.append(f"  {_printable(entry.description)}")
        if entry.author:
            line.append(f"  [{_printable(one_line(entry.author))}]", style="dim")
        console.print(line)


def history_as_json(history: Sequence[HistoryEntry]) -> list[dict[str, Any]]:
    """Return the entries as `history --json` prints them. The keys of a promotion are null in other entries."""
    return [
        {
            "time": entry.time,
            "kind": entry.kind.value,
            "message": entry.message,
            "author": entry.author,
            "shard": entry.promotion.shard if entry.promotion else None,
            "oldPrimary": entry.promotion.old_primary if entry.promotion else None,
            "newPrimary": entry.promotion.new_primary if entry.promotion else None,
        }
        for entry in history
    ]


def _printable(text: str) -> str:
    """Replace the characters with which an entry could control the terminal. Any agent can write an entry."""
    return "".join(character if character.isprintable() else " " for character in text)


def _time_of(entry: HistoryEntry) -> str:
    return f"{entry.at:%Y-%m-%dT%H:%M:%SZ}"
