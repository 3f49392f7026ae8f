"""The progress line of a slot migration, and the formats of sizes and durations."""

from __future__ import annotations

import time
from dataclasses import dataclass

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet

MB = 1_000_000
GB_FROM_MB = 10_000
"""Sizes of at least this many MB are shown in GB."""


def format_bytes(size: float, *, of: float | None = None) -> str:
    """Format bytes: "less than 1 MB", "about 12 MB", "about 15.0 GB" or, with `of`, "about 3 of 12 MB"."""
    total = (size if of is None else of) / MB
    if total < 1:
        return "less than 1 MB"
    in_gb = total >= GB_FROM_MB
    unit, factor, digits = ("GB", MB * 1000, 1) if in_gb else ("MB", MB, 0)
    parts = [f"{value / factor:.{digits}f}" for value in ((size,) if of is None else (size, of))]
    return f"about {' of '.join(parts)} {unit}"


REPORT_INTERVAL_S = 0.5
"""The minimum interval between updates of the migration progress line."""


@dataclass
class MigrationProgress:
    """The progress of slot migration across all passes of a reconcile."""

    all: SlotSet = EMPTY
    _left: SlotSet = EMPTY
    _began: float | None = None
    _line: str = ""
    _reported_at: float = float("-inf")

    def update(self, left: SlotSet, *, moving: bool) -> None:
        """Record the slots that are `left` to migrate. `moving` is true if a migration is running."""
        if not left.issubset(self.all) and not self._left:
            self.all, self._began = EMPTY, None
        self.all |= left
        if not left or not self._left:
            self._reported_at = float("-inf")
        self._left = left
        if moving:
            self.begin()

    def begin(self) -> None:
        """Start the clock if it is not running. Earlier time does not count toward the migration rate."""
        if self._began is None:
            self._began = time.monotonic()

    def line(self) -> str:
        """Return the progress line, or "" if nothing is migrating. It changes once per `REPORT_INTERVAL_S`."""
        if not self._left or self._began is None:
            return ""
        now = time.monotonic()
        if now - self._reported_at >= REPORT_INTERVAL_S:
            self._line, self._reported_at = format_migration(self.all, self._left, now - self._began), now
        return self._line


def format_migration(all_slots: SlotSet, left: SlotSet, elapsed_s: float) -> str:
    """Format migration progress: migrated and total slots, and the estimated time left."""
    done = len(all_slots) - len(left)
    text = f"{done} of {len(all_slots)} slots migrated"
    return f"{text}, about {format_age(max(1, elapsed_s * len(left) / done))} left" if left and done else text


def format_age(seconds: float) -> str:
    """Format an age in its largest units, as kubectl does: `42s`, `7m`, `3h12m` or `2d5h`."""
    minutes, seconds = divmod(max(0, int(seconds)), 60)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    if days:
        return f"{days}d{hours}h"
    if hours:
        return f"{hours}h{minutes}m"
    return f"{minutes}m" if minutes else f"{seconds}s"
