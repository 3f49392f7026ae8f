"""The summary table of a benchmark: minimum, median and maximum of the product and the baseline, and the targets."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Row:
    """One metric, with one value per run.

    `baseline` holds the baseline's values from the same runs, or nothing if there is no baseline. `at_most` is the
    target for the median of `ours`, or for its maximum if `every_run` is set. `max_ratio` is the target for `ratio`.
    `max_extra` is the amount, in `unit`, by which the median may exceed that of the baseline.
    """

    name: str
    unit: str
    ours: Sequence[float]
    baseline: Sequence[float] = ()
    at_most: float | None = None
    every_run: bool = False
    max_ratio: float | None = None
    max_extra: float | None = None

    @property
    def ratio(self) -> float | None:
        """The median over all runs of ours / baseline. None if there is no baseline or one of its values is zero."""
        if not self.baseline or not all(self.baseline):
            return None
        return statistics.median(ours / baseline for ours, baseline in zip(self.ours, self.baseline, strict=True))

    @property
    def target(self) -> str:
        """The targets as text, or an empty string if there are none."""
        parts: list[str] = []
        if self.at_most is not None:
            parts.append(f"≤ {self.at_most:g} {self.unit}".rstrip() + (" in every run" if self.every_run else ""))
        if self.max_ratio is not None:
            parts.append(f"ratio ≤ {self.max_ratio:.3g}")
        if self.max_extra is not None:
            parts.append(f"≤ baseline + {self.max_extra:g} {self.unit}")
        return ", ".join(parts)

    @property
    def missed(self) -> bool:
        """Whether a target is missed."""
        value = max(self.ours) if self.every_run else statistics.median(self.ours)
        if self.max_extra is not None and value > statistics.median(self.baseline) + self.max_extra:
            return True
        too_slow = self.max_ratio is not None and (self.ratio is None or self.ratio > self.max_ratio)
        return too_slow or (self.at_most is not None and value > self.at_most)


def report(rows: Sequence[Row]) -> int:
    """Print the table and return the benchmark's exit code: 1 if a target is missed, otherwise 0."""
    width = max(len(row.name) for row in rows) + 2
    print(f"{'':<{width}}{'ours':>32}{'baseline':>32}{'ours / baseline':>17}  target")
    for row in rows:
        ratio = f"{row.ratio:.2f}" if row.ratio is not None else ""
        target = f"{row.target}: MISSED" if row.missed else row.target
        columns = f"{_spread(row.ours, row.unit):>32}{_spread(row.baseline, row.unit):>32}{ratio:>17}"
        print(f"{row.name:<{width}}{columns}  {target}".rstrip())
    return int(any(row.missed for row in rows))


def _spread(values: Sequence[float], unit: str) -> str:
    """Format the values as `minimum / median / maximum unit`."""
    if not values:
        return ""
    if all(value == int(value) for value in values):
        digits = 0
    elif max(values) < 10:
        digits = 2
    else:
        digits = 1
    shown = (f"{value:.{digits}f}" for value in (min(values), statistics.median(values), max(values)))
    return f"{' / '.join(shown)} {unit}".rstrip()
