"""Progress reports of a reconcile, including the keys and bytes of a slot migration."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from valkeyctl.dataplane.slots import EMPTY, SlotSet
from valkeyctl.dataplane.steps import CompletedStep

# ----------------------------------------------------------------------------------------------------------------------
# What slots hold, in keys and bytes, and how that is told. Pure.

MB = 1_000_000
GB_FROM_MB = 10_000
"""From so many MB on, sizes are told in GB."""


@dataclass(frozen=True)
class Weight:
    """What slots hold: `keys`, and about how many bytes (`sizes`), by slot. `unknown` are slots that nobody told of."""

    keys: Mapping[int, int] = field(default_factory=dict[int, int])
    sizes: Mapping[int, float] = field(default_factory=dict[int, float])
    unknown: SlotSet = EMPTY

    def size_of(self, slots: SlotSet) -> float:
        """About how many bytes these slots hold; one that isn't known counts like the mean of the others."""
        mean = sum(self.sizes.values()) / len(self.sizes) if self.sizes else 0.0
        return sum(self.sizes.get(slot, mean) for slot in slots)

    def describe(self) -> str:
        """For a person, after a line that names the slots."""
        if not self.sizes:
            return "what they hold isn't known: their owners don't answer" if self.unknown else ""
        keys = sum(self.keys.values())
        size = amount(sum(self.sizes.values()))
        held = f"{keys:,} {'key' if keys == 1 else 'keys'}, {size}" if keys else "no keys"
        if not self.unknown:
            return f"they hold {held}"
        return f"{len(self.sizes)} of them hold {held}; the owners of the other {len(self.unknown)} don't answer"


def amount(size: float, *, of: float | None = None) -> str:
    """Bytes for people: "less than 1 MB", "about 12 MB", "about 15.0 GB"; with `of`, "about 3 of 12 MB"."""
    whole = (size if of is None else of) / MB
    if whole < 1:
        return "less than 1 MB"
    in_gb = whole >= GB_FROM_MB
    unit, factor, digits = ("GB", MB * 1000, 1) if in_gb else ("MB", MB, 0)
    parts = [f"{one / factor:.{digits}f}" for one in ((size,) if of is None else (size, of))]
    return f"about {' of '.join(parts)} {unit}"


# ----------------------------------------------------------------------------------------------------------------------
# What a converge tells while it runs.

TOLD_EVERY_S = 0.5
"""The line of progress changes no more often."""
WEIGH_AFTER_S = 0.5
"""Moves that take longer than that are told in megabytes, too."""


@dataclass(frozen=True)
class Progress:
    """A change worth telling.

    `text` is one line of where it stands; `new` are the steps done since the last report, `done` all steps so far, in
    order, one line each; `waiting` says what is waited for. `ready` is true in the last report of a reconcile that
    reached its goal.
    """

    text: str
    new: tuple[CompletedStep, ...] = ()
    done: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()
    ready: bool = False


@dataclass
class MoveClock:
    """How far the moves of slots are, over all observations of a run."""

    all: SlotSet = EMPTY
    weight: Weight | None = None
    _left: SlotSet = EMPTY
    _began: float | None = None
    _line: str = ""
    _told_at: float = float("-inf")

    def see(self, left: SlotSet, *, moving: bool) -> None:
        """These slots have yet to be moved now; `moving` says that somebody is at it."""
        if not left.issubset(self.all) and not self._left:
            self.all, self.weight, self._began = EMPTY, None, None
        self.all |= left
        if not left or not self._left:
            self._told_at = float("-inf")
        self._left = left
        if moving:
            self.begin()

    def begin(self) -> None:
        """Slots are moved from now on: what came before is no measure of the pace."""
        if self._began is None:
            self._began = time.monotonic()

    @property
    def wants_weight(self) -> bool:
        """Whether it is time to ask what the slots that are left hold. A move that is over soon isn't held up by it."""
        since = time.monotonic() - self._began if self._began is not None else 0.0
        return self.weight is None and bool(self._left) and since >= WEIGH_AFTER_S

    def line(self) -> str:
        """For a person; "" while nothing is moved. Stays the same for `TOLD_EVERY_S`, so that it can be read."""
        if not self._left or self._began is None:
            return ""
        now = time.monotonic()
        if now - self._told_at >= TOLD_EVERY_S:
            self._line, self._told_at = told(self.all, self._left, self.weight, now - self._began), now
        return self._line


def told(every: SlotSet, left: SlotSet, weight: Weight | None, elapsed_s: float) -> str:
    """Slots done of all, megabytes where they are known, and the time left once there is a pace. Pure."""
    done = len(every) - len(left)
    parts = [f"{done} of {len(every)} slots moved"]
    whole, rest = (weight.size_of(every), weight.size_of(left)) if weight is not None else (0.0, 0.0)
    is_large = whole >= MB
    if is_large:
        parts.append(amount(whole - rest, of=whole))
    share = (whole - rest) / whole if is_large else done / len(every)
    if left and share > 0:
        parts.append(f"about {_spoken(elapsed_s * (1 - share) / share)} left")
    return ", ".join(parts)


def _spoken(seconds: float) -> str:
    if seconds < 90:
        return f"{max(1, round(seconds))} s"
    return f"{round(seconds / 60)} min" if seconds < 5400 else f"{seconds / 3600:.1f} h"


@dataclass
class ProgressEmitter:
    """Passes changes on, and nothing that was told just before."""

    listener: Callable[[Progress], None]
    done: tuple[str, ...] = ()
    _last: tuple[str, tuple[str, ...]] = ("", ())

    def say(
        self, text: str, waiting: tuple[str, ...], *, new: tuple[CompletedStep, ...] = (), ready: bool = False
    ) -> None:
        """Tell where things stand; silent when nothing is new."""
        if not new and (text, waiting) == self._last:
            return
        self._last = (text, waiting)
        self.done += tuple(step.message for step in new)
        self.listener(Progress(text, new, self.done, waiting, ready))
