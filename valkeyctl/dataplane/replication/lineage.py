"""Comparison of servers' data by replication ID and offset.

A promoted replica takes a new replication ID, and remembers the old ID and the offset at which it left that stream.
IDs therefore form chains, and a server contains each ancestor stream up to the branch point. Source: Valkey's rule
for partial resynchronization (https://valkey.io/topics/replication/, "Replication ID explained").
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from valkeyctl.dataplane.replication.model import History

if TYPE_CHECKING:
    pass


class Lineage:
    """The ancestry of replication IDs, combined from the histories of all servers."""

    def __init__(self, histories: Iterable[History]) -> None:
        parents: dict[str, tuple[str, int]] = {}
        for history in histories:
            if history.second_id:
                # Servers can report different branch points. The one that left the old stream last knows most.
                previous = parents.get(history.replication_id, ("", -1))
                reported = (history.second_id, history.second_end)
                parents[history.replication_id] = max(previous, reported, key=lambda parent: parent[1])
        self._parents: Mapping[str, tuple[str, int]] = parents

    def contains(self, one: History, other: History) -> bool:
        """Return whether `one` has all of `other`'s data. Histories that contain each other have equal data."""
        own_offsets = self._offsets_by_id(one)
        return any(
            offset == other.offset <= own_offsets.get(name, -1) for name, offset in self._offsets_by_id(other).items()
        )

    def exceeds(self, one: History, other: History) -> bool:
        """Return whether `one` has all of `other`'s data and more."""
        return self.contains(one, other) and not self.contains(other, one)

    def continues(self, one: History, other: History) -> bool:
        """Return whether the stream of `one` descends, through promotions, from the stream of `other`."""
        return one.replication_id != other.replication_id and other.replication_id in self._offsets_by_id(one)

    def diverged_bytes(self, one: History, other: History) -> int | None:
        """Return the bytes of the stream that `one` has and `other` lacks, or None without a common history."""
        own_offsets, other_offsets = self._offsets_by_id(one), self._offsets_by_id(other)
        common = [min(offset, other_offsets[name]) for name, offset in own_offsets.items() if name in other_offsets]
        return max(0, one.offset - max(common)) if common else None

    def _offsets_by_id(self, history: History) -> Mapping[str, int]:
        """Return the offset up to which a history contains its own stream and each ancestor, by replication ID."""
        offsets: dict[str, int] = {}
        name, offset = history.replication_id, history.offset
        while name and name not in offsets:
            offsets[name] = offset
            name, end = self._parents.get(name, ("", 0))
            offset = min(offset, end)
        return offsets
