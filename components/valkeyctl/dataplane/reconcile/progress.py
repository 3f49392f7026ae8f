"""Progress reports of a reconcile, including the keys and bytes of a slot migration."""

import time
from collections.abc import Mapping
from dataclasses import dataclass, field

from valkeyctl.dataplane.cluster.slots.layout import EMPTY, SlotSet
from valkeyctl.dataplane.operation import Operation, Progress
from valkeyctl.dataplane.reconcile.steps import CompletedStep

MB = 1_000_000
GB_FROM_MB = 10_000
"""Sizes of at least this many MB are shown in GB."""


@dataclass(frozen=True)
class SlotSizes:
    """The key count (`keys`) and estimated bytes (`sizes`) by slot. `unknown` holds the slots without a measurement."""

    keys: Mapping[int, int] = field(default_factory=dict[int, int])
    sizes: Mapping[int, float] = field(default_factory=dict[int, float])
    unknown: SlotSet = EMPTY

    def size_of(self, slots: SlotSet) -> float:
        """Return the estimated bytes in `slots`, counting an unknown slot as the mean of the known ones."""
        mean = sum(self.sizes.values()) / len(self.sizes) if self.sizes else 0.0
        return sum(self.sizes.get(slot, mean) for slot in slots)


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
MEASURE_AFTER_S = 0.5
"""A migration that takes longer than this also reports its progress in bytes."""


@dataclass
class MigrationProgress:
    """The progress of slot migration across all passes of a reconcile."""

    all: SlotSet = EMPTY
    sizes: SlotSizes | None = None
    _left: SlotSet = EMPTY
    _began: float | None = None
    _line: str = ""
    _reported_at: float = float("-inf")

    def update(self, left: SlotSet, *, moving: bool) -> None:
        """Record the slots that are `left` to migrate. `moving` is true if a migration is running."""
        if not left.issubset(self.all) and not self._left:
            self.all = EMPTY
            self.sizes = None
            self._began = None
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

    @property
    def should_measure(self) -> bool:
        """Return whether to measure the remaining slots now. Short migrations skip the measurement and its delay."""
        elapsed_s = time.monotonic() - self._began if self._began is not None else 0.0
        return self.sizes is None and bool(self._left) and elapsed_s >= MEASURE_AFTER_S

    def line(self) -> str:
        """Return the progress line, or "" if nothing is migrating. It changes once per `REPORT_INTERVAL_S`."""
        if not self._left or self._began is None:
            return ""
        now = time.monotonic()
        if now - self._reported_at >= REPORT_INTERVAL_S:
            self._line = format_migration(self.all, self._left, self.sizes, now - self._began)
            self._reported_at = now
        return self._line


def format_migration(all_slots: SlotSet, left: SlotSet, weight: SlotSizes | None, elapsed_s: float) -> str:
    """Format migration progress: migrated and total slots, bytes if known, and the estimated time left."""
    done = len(all_slots) - len(left)
    parts = [f"{done} of {len(all_slots)} slots migrated"]
    total = weight.size_of(all_slots) if weight is not None else 0.0
    remaining = weight.size_of(left) if weight is not None else 0.0
    is_large = total >= MB
    if is_large:
        parts.append(format_bytes(total - remaining, of=total))
    share = (total - remaining) / total if is_large else done / len(all_slots)
    if left and share > 0:
        parts.append(f"about {_format_duration(elapsed_s * (1 - share) / share)} left")
    return ", ".join(parts)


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


def _format_duration(seconds: float) -> str:
    if seconds < 90:
        return f"{max(1, round(seconds))} s"
    return f"{round(seconds / 60)} min" if seconds < 5400 else f"{seconds / 3600:.1f} h"


@dataclass
class ProgressEmitter:
    """A sender of progress reports that suppresses consecutive duplicates."""

    operation: Operation
    done: tuple[str, ...] = ()
    _last: str = ""

    def emit(self, text: str, *, new: tuple[CompletedStep, ...] = (), ready: bool = False) -> None:
        """Report the current state to the operation, unless nothing has changed."""
        if not new and text == self._last:
            return
        self._last = text
        self.done += tuple(step.message for step in new)
        self.operation.report(Progress(text, new, self.done, ready))
