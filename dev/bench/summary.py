"""Regenerate the tables of docs/performance.md and its chart from the saved results.

Run `python -m dev.bench.summary` after a benchmark with `--keep`. The text around the tables is written by hand.
"""
# ruff: noqa: RUF001 - the page writes shapes and ratios with a multiplication sign

import json
import re
import statistics
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from dev.bench.record import RESULTS
from dev.bench.table import Row

PAGE = Path(__file__).parents[2] / "docs" / "performance.md"
CHART = PAGE.with_suffix(".svg")
FASTER_COLOR, SLOWER_COLOR = "#2b7bba", "#d9730d"


@dataclass(frozen=True)
class Comparison:
    """A row of a benchmark that the page shows, with descriptions of the operation and of its baseline."""

    benchmark: str
    row: str
    operation: str
    baseline: str


_SCRIPT, _BARE = "kubectl and valkey-cli", "Bare Pulumi program"
COMPARISONS = (
    Comparison("up", "3x1: first up", "Deploy 3×1", _SCRIPT),
    Comparison("up", "6x1: first up", "Deploy 6×1", _SCRIPT),
    Comparison("replication", "replica, create: time", "Deploy the replica topology", _SCRIPT),
    Comparison("replication", "failover, create: time", "Deploy the failover topology", _SCRIPT),
    Comparison("cluster_create", "9.1: 32x1", "Form 32×1 from running servers", "valkey-cli"),
    Comparison("slot_migration", "8.1: migrate", "Migrate 4,096 slots key by key, Valkey 8.1", "valkey-cli"),
    Comparison("cluster_operations", "scale-out: time", "Scale out from 3 to 4 shards", _SCRIPT),
    Comparison("cluster_operations", "scale-in: time", "Scale in from 4 to 3 shards", _SCRIPT),
    Comparison("cluster_operations", "rollout: time", "Rolling update of 3×1", _SCRIPT),
    Comparison("rollout", "parallel rollout: time", "Rolling update of 12×1 in batches of 3", "One shard at a time"),
    Comparison("revisions", "switchover against no-op up", "Switchover, whole command", "An update without changes"),
    Comparison("cluster_operations", "scale-out: write gap", "Write gap in a scale-out", _SCRIPT),
    Comparison("cluster_operations", "scale-in: write gap", "Write gap in a scale-in", _SCRIPT),
    Comparison("cluster_operations", "rollout: write gap", "Write gap in a rolling update", _SCRIPT),
    Comparison("cluster_operations", "switchover: write gap", "Write gap in a switchover", "`CLUSTER FAILOVER`"),
    Comparison("agent", "delete a primary's Pod: write gap", "Write gap in a Pod deletion", "`CLUSTER FAILOVER`"),
    Comparison("agent", "kill a primary: write gap", "Write gap after a server crash", "Valkey without agents"),
    Comparison("replication", "failover, kill: write gap", "Write gap in a Sentinel failover", "A Sentinel client"),
    Comparison("standby", "median lag", "Median lag of a standby under load", "Plain `REPLICAOF`"),
    Comparison("standby", "99th percentile of the lag", "99th percentile of that lag", "Plain `REPLICAOF`"),
    Comparison("standby", "switchover: write gap", "Write gap in a switchover between sites", "A `REPLICAOF` script"),
    Comparison("backup", "backup", "Back up 1 GB", "`valkey-cli --rdb`"),
    Comparison("backup", "restore", "Restore 1 GB", "`valkey-cli --pipe`"),
    Comparison("backup", "import from a server", "Import 1 GB from a server", "`valkey-cli --pipe`"),
    Comparison("policy", "preview", "Preview 16×2 with the policy pack", "Without the pack"),
    Comparison("pulumi_overhead", "preview 3x2", "Preview 3×2", _BARE),
    Comparison("pulumi_overhead", "preview 32x2", "Preview 32×2", _BARE),
    Comparison("pulumi_overhead", "preview 128x2", "Preview 128×2", _BARE),
    Comparison("pulumi_overhead", "no-op up 3x1", "Update 3×1 without changes", _BARE),
    Comparison("pulumi_overhead", "no-op up 12x1", "Update 12×1 without changes", _BARE),
    Comparison("pulumi_overhead", "destroy 3x1", "Destroy 3×1", _BARE),
)


@dataclass(frozen=True)
class Result:
    """The saved result of one benchmark, with its rows by name."""

    date: str
    revision: str | None
    rows: dict[str, Row]


def load(benchmark: str) -> Result:
    """Read `results/<benchmark>.json` and evaluate it against the benchmark's current targets."""
    module = import_module(f"dev.bench.{benchmark}")
    saved = json.loads((RESULTS / f"{benchmark}.json").read_text())
    rows: list[Row] = module.rows(TypeAdapter(list[module.Sample]).validate_python(saved["samples"]))
    return Result(saved["date"], saved["revision"], {row.name: row for row in rows})


def load_all() -> dict[str, Result]:
    """Return every saved result by the name of its benchmark."""
    return {path.stem: load(path.stem) for path in sorted(RESULTS.glob("*.json"))}


def update_tables(page: str, results: dict[str, Result]) -> str:
    """Return `page` with new tables between its `<!-- NAME -->` and `<!-- /NAME -->` comments."""
    for name, table in (("ratios", _ratios), ("revisions", _revisions), ("missed", _missed_targets), ("runs", _runs)):
        before, _, after = re.split(rf"(?s)(?<=<!-- {name} -->\n)(.*)(?=<!-- /{name} -->)", page)
        page = before + table(results) + after
    return page


def _ratios(results: dict[str, Result]) -> str:
    lines = [
        (item.operation, _median(row.ours, row.unit), item.baseline, _median(row.baseline, row.unit), _ratio(row))
        for item, row in _compared(results)
    ]
    return _table(("Operation", "This project", "Baseline", "Its result", "Ratio"), lines)


def _revisions(results: dict[str, Result]) -> str:
    rows = results["revisions"].rows
    lines: dict[str, dict[str, str]] = {}
    for name, wall in rows.items():
        if match := re.fullmatch(r"(.+) against (.+): wall", name):
            operation, revision = match.groups()
            cpu = rows[f"{operation} against {revision}: CPU"]
            ours = f"{_median(wall.ours, 's')} ({_median(cpu.ours, 's')})"
            line = lines.setdefault(operation, {"Operation": operation, "Wall time (CPU time)": ours})
            line[f"Ratio to {revision}"] = f"{_ratio(wall)} ({_ratio(cpu)})"
    return _table(list(lines["create"]), [list(line.values()) for line in lines.values()])


def _missed_targets(results: dict[str, Result]) -> str:
    lines = [
        (f"`{name}`", row.name, _median(row.ours, row.unit), _value(max(row.ours), row.unit), _ratio(row), row.target)
        for name, result in results.items()
        for row in result.rows.values()
        if row.missed
    ]
    return _table(("Benchmark", "Metric", "Median", "Worst run", "Ratio", "Target"), lines)


def _runs(results: dict[str, Result]) -> str:
    lines: list[Sequence[str]] = []
    for name, result in results.items():
        rows = list(result.rows.values())
        runs = len(rows[0].ours)
        targets = [row for row in rows if row.target]
        met = f"{sum(not row.missed for row in targets)} of {len(targets)}"
        link = f"[`{name}`](../dev/bench/README.md#{name})"
        lines.append((link, result.date, result.revision or "not recorded", str(runs), met))
    return _table(("Benchmark", "Date", "Revision", "Runs", "Targets met"), lines)


def _compared(results: dict[str, Result]) -> list[tuple[Comparison, Row]]:
    return [(item, results[item.benchmark].rows[item.row]) for item in COMPARISONS]


def _table(header: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(cells)} |\n" for cells in (header, ["---"] * len(header), *lines))


def _median(values: Sequence[float], unit: str) -> str:
    return _value(statistics.median(values), unit)


def _value(value: float, unit: str) -> str:
    return f"{value:,.0f} {unit}".rstrip() if value >= 100 else f"{value:.3g} {unit}".rstrip()


def _ratio(row: Row) -> str:
    return "" if row.ratio is None else f"{row.ratio:#.2g}".rstrip(".") + "×"


def bars(results: dict[str, Result]) -> list[tuple[str, float, str]]:
    """Return the operation, the ratio and its label for each bar of the chart, from the bottom up."""
    found = [(item.operation, row.ratio, _ratio(row)) for item, row in _compared(results) if row.ratio]
    return sorted(found, key=lambda bar: bar[1], reverse=True)


def draw_chart(results: dict[str, Result], path: Path) -> None:
    """Write an SVG with one bar per comparison, from 1 to its ratio on a logarithmic axis."""
    # Imported here because it is slow to load, and typed as Any because its keyword arguments are untyped.
    pyplot: Any = import_module("matplotlib.pyplot")
    operations, ratios, labels = zip(*bars(results), strict=True)
    colors = [FASTER_COLOR if ratio < 1 else SLOWER_COLOR for ratio in ratios]
    # A fixed salt and no date make the file depend on the results alone.
    with pyplot.rc_context({"svg.fonttype": "none", "svg.hashsalt": "performance"}):
        figure, axes = pyplot.subplots(figsize=(9, 0.9 + 0.28 * len(ratios)), layout="constrained")
        axes.bar_label(axes.barh(operations, [ratio - 1 for ratio in ratios], left=1, color=colors), labels, padding=3)
        axes.axvline(1, color="black", linewidth=0.8)
        axes.set(xscale="log", xlim=(min(ratios) / 2.5, max(ratios) * 2))
        axes.set_xlabel("This project / baseline (left of 1× is faster)")
        axes.xaxis.set_major_formatter("{x:g}×")
        axes.margins(y=0.01)
        axes.spines[["top", "right"]].set_visible(False)
        figure.savefig(path, metadata={"Date": None})


def main() -> None:
    """Rewrite the page's tables and the chart."""
    results = load_all()
    PAGE.write_text(update_tables(PAGE.read_text(), results))
    draw_chart(results, CHART)


if __name__ == "__main__":
    main()
