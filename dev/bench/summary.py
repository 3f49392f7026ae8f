"""Regenerate the chart and the tables of docs/performance.md.

Run `python -m dev.bench.summary` after a benchmark with `--keep`. The text around the tables is not generated.
"""
# ruff: noqa: RUF001 - the page writes shapes and ratios with a multiplication sign

import json
import re
import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Any

from pydantic import TypeAdapter

from dev.bench import headroom, lifecycle
from dev.bench.record import RESULTS
from dev.bench.table import Row

PAGE = Path(__file__).parents[2] / "docs" / "performance.md"
CHART = PAGE.with_suffix(".svg")
FASTER_COLOR = "#2b7bba"
SLOWER_COLOR = "#d9730d"


@dataclass(frozen=True)
class Comparison:
    """A row of a benchmark with descriptions of the operation and of its baseline."""

    benchmark: str
    row: str
    operation: str
    baseline: str


_SCRIPT = "kubectl and valkey-cli"
_COPY = "A Pod and `kubectl cp`"
_BARE = "Bare Pulumi program"
#: The comparisons in the chart and in its table.
OPERATIONS = (
    Comparison("up", "3x1: first up", "Deploy 3×1", _SCRIPT),
    Comparison("replication", "replica, create: time", "Deploy the replica topology", _SCRIPT),
    Comparison("cluster_operations", "scale-out: time", "Scale out from 3 to 4 shards", _SCRIPT),
    Comparison("cluster_operations", "scale-in: time", "Scale in from 4 to 3 shards", _SCRIPT),
    Comparison("cluster_operations", "rollout: time", "Rolling update of 3×1", _SCRIPT),
    Comparison("cluster_operations", "scale-out: write gap", "Write gap in a scale-out", _SCRIPT),
    Comparison("agent", "kill a primary: write gap", "Write gap after a crash in a cluster", "Valkey without agents"),
    Comparison("standby", "switchover: write gap", "Write gap in a switchover between sites", "A `REPLICAOF` script"),
    Comparison("backup", "backup", "Back up 1 GB", "`valkey-cli --rdb`"),
    Comparison("backup", "restore", "Restore 1 GB", "`valkey-cli --pipe`"),
    Comparison("download", "100 MB, against a Pod and cp", "Download a backup of 100 MB", _COPY),
    Comparison("download", "1,000 MB, against a Pod and cp", "Download a backup of 1 GB", _COPY),
    Comparison("hash_seed", "full sync", "Full sync of a million keys with the shared `hash-seed`", "Random seeds"),
    Comparison("pulumi_overhead", "preview 3x2", "Preview 3×2", _BARE),
    Comparison("pulumi_overhead", "preview 128x2", "Preview 128×2", _BARE),
    Comparison("pulumi_overhead", "no-op preview 3x1", "Preview 3×1 without changes", _BARE),
    Comparison("pulumi_overhead", "no-op up 3x1", "Update 3×1 without changes", _BARE),
    Comparison("many_instances", "30 new: time", "Preview 30 new instances", _BARE),
    Comparison("many_instances", "30 new: CPU time of the program", "The program's CPU time in that preview", _BARE),
    Comparison("many_instances", "30 unchanged: CPU time of the program", "The same without changes", _BARE),
)
#: Commands at ten times a usual size, which is their baseline.
GROWTH = (
    Comparison("maintenance", "backup list", "`backup list` of 70 backups in a bucket", "7 backups"),
    Comparison("maintenance", "backup verify", "`backup verify` of 300 MB", "30 MB"),
    Comparison("maintenance", "backup upload", "`backup upload` of 300 MB", "30 MB"),
    Comparison("maintenance", "rotation of the CA", "`rotateCa` with 10 members and 30 client certificates", "1 and 3"),
    Comparison("maintenance", "preview with certificates", "Preview of that cluster", "1 and 3"),
    Comparison("commands", "status", "`status` of 30 instances", "3 instances"),
    Comparison("commands", "top", "`top` of 30 shards", "3 shards"),
    Comparison("top_keys", "2,000,000 keys: command", "`top --keys` of two million keys", "200,000 keys"),
    Comparison("top_keys", "2,000,000 keys: slowest read", "A client's slowest read meanwhile", "Without the command"),
    Comparison("commands", "preview", "Preview of 30 instances", "3 instances"),
    Comparison("commands", "preview with the policy pack", "The same with the policy pack", "3 instances"),
)
#: The commands of the benchmark `on_call` that the page shows.
ON_CALL = ("history", "hold", "config set", "switchover", "replace", "backup restore-keys")
#: The description of each row of the benchmark `latency`.
DISTANT = {
    "create": "Deploy",
    "preview": "Preview",
    "status": "`valkeyctl status`",
    "switchover": "Switchover with `pulumi up`",
    "switchover: write gap": "Write gap in that switchover",
}
#: The benchmark, the row and the description of each cost of an agent.
AGENT_COSTS = (
    ("agent", "idle agent: memory", "Memory when idle (PSS)"),
    ("agent", "idle agent: CPU", "Share of a core when idle"),
    ("agent_start", "CPU time until the server may start", "CPU time until the server may start"),
    ("agent_start", "the same without bytecode", "The same without bytecode"),
    ("agent_start", "CPU time of a Job's start", "CPU time of a Job's start"),
)
SIMULATED_SHAPES = ("8x5", "32x5", "128x5")
#: Descriptions of rows of the benchmark `large_cluster`, which has each row once per shape.
SIMULATED_METRICS = {
    "reconcile pass, scale-in": "CPU time to observe the cluster and plan a scale-in",
    "valkeyctl status": "CPU time of `valkeyctl status`",
    "rollout: API requests of all agents": "API requests of all agents at the peak of a rolling update",
    "leading agent: API requests per repair": "API requests for one repair",
    "leading agent: peak memory": "Peak memory of the agent that leads a repair",
}


@dataclass(frozen=True)
class Result:
    """The saved result of one benchmark, with its rows by name."""

    samples: list[Any]
    rows: dict[str, Row]


def load(benchmark: str, folder: str = "") -> Result:
    """Read `results/<folder>/<benchmark>.json` and evaluate it against the benchmark's current targets."""
    module = import_module(f"dev.bench.{benchmark}")
    saved = json.loads((RESULTS / folder / f"{benchmark}.json").read_text())
    samples = TypeAdapter(list[module.Sample]).validate_python(saved["samples"])
    rows: list[Row] = module.rows(samples)
    return Result(samples, {row.name: row for row in rows})


def load_all() -> dict[str, Result]:
    """Return every saved result by the name of its benchmark."""
    return {path.stem: load(path.stem) for path in sorted(RESULTS.glob("*.json"))}


def tables(results: dict[str, Result]) -> dict[str, str]:
    """Return the tables of the page by name."""
    return {
        "operations": _ratios(OPERATIONS, results),
        "growth": _ratios(GROWTH, results),
        "lifecycle": _lifecycle(results["lifecycle"]),
        "on-call": _on_call(results["on_call"]),
        "distant": _distant(results["latency"]),
        "agent": _agent_costs(results),
        "memory": _headroom({"9.1": results["headroom"], "9.2": load("headroom", folder="9.2")}),
        "largest": _simulation(results["large_cluster"]),
        "targets": _missed_targets(results),
    }


def with_tables(page: str, by_name: Mapping[str, str]) -> str:
    """Return `page` with new tables between its `<!-- NAME -->` and `<!-- /NAME -->` comments."""
    for name, table in by_name.items():
        before, _, after = re.split(rf"(?s)(?<=<!-- {name} -->\n)(.*)(?=<!-- /{name} -->)", page)
        page = before + table + after
    return page


def _ratios(comparisons: Iterable[Comparison], results: dict[str, Result]) -> str:
    lines: list[Sequence[str]] = []
    for item in comparisons:
        row = results[item.benchmark].rows[item.row]
        ours = _median(row.ours, row.unit)
        theirs = _median(row.baseline, row.unit)
        lines.append((item.operation, ours, item.baseline, theirs, _ratio(row)))
    return _table(("Operation", "This project", "Baseline", "Its result", "Ratio"), lines)


def _lifecycle(result: Result) -> str:
    lines: list[Sequence[str]] = []
    for step, target in lifecycle.TARGET_GAINS.items():
        before = [sample.seconds for sample in result.samples if sample.scenario == step and sample.baseline]
        row = result.rows.get(f"{step}: time")
        now = _median(row.ours, row.unit) if row else "Not measured"
        gain = f"{1 / row.ratio:.2f}×" if row and row.ratio else ""
        lines.append((step.capitalize(), now, _median(before, "s"), gain, f"{target:g}×"))
    return _table(("Step", "This release", "Baseline", "Gain", "Target"), lines)


def _on_call(result: Result) -> str:
    def cell(row: Row) -> str:
        work = f" ({_median(row.baseline, row.unit)})" if statistics.median(row.baseline) else ""
        return _median(row.ours, row.unit) + work

    lines = [(f"`{name}`", cell(result.rows[f"{name}: 1x"]), cell(result.rows[f"{name}: 10x"])) for name in ON_CALL]
    return _table(("Command", "Usual", "Large"), lines)


def _distant(result: Result) -> str:
    lines: list[Sequence[str]] = []
    for name, description in DISTANT.items():
        row = result.rows[name]
        counts = [sample.round_trips for sample in result.samples if sample.metric == name and sample.round_trips]
        round_trips = f"{statistics.median(counts):.0f}" if counts else "None"
        times = (_median(row.ours, row.unit), _median(row.baseline, row.unit))
        lines.append((description, *times, round_trips))
    return _table(("Operation", "At 150 ms", "Without the delay", "Round trips"), lines)


def _headroom(by_version: Mapping[str, Result]) -> str:
    """Return a line for each version of Valkey and each memory limit that was measured."""
    by_limit: dict[tuple[str, int], list[headroom.Sample]] = {}
    for version, result in by_version.items():
        for sample in result.samples:
            by_limit.setdefault((version, headroom.CASES[sample.case].limit_mib), []).append(sample)
    lines: list[Sequence[str]] = []
    for (version, limit_mib), samples in sorted(by_limit.items()):
        ordinary = [sample for sample in samples if sample.event != headroom.Event.OVERLOAD]
        gap = _value(max(sample.gap_s for sample in ordinary), "s") if ordinary else "Not measured"
        rates = [sample.rate for sample in samples if sample.pausing or sample.ending]
        first = _value(min(rates), "writes/s") if rates else f"Not up to {max(one.rate for one in samples):,} writes/s"
        lines.append((version, f"{limit_mib}Mi", str(len(ordinary)), gap, first))
    return _table(("Valkey", "Memory limit", "Events", "Longest write gap", "The guard acts at"), lines)


def _missed_targets(results: dict[str, Result]) -> str:
    lines: list[Sequence[str]] = []
    for name, result in results.items():
        missed: dict[str, list[str]] = {}
        for row in result.rows.values():
            if row.missed:
                missed.setdefault(row.target, []).append(row.name)
        lines += [(f"`{name}`", "; ".join(names), target) for target, names in missed.items()]
    return _table(("Benchmark", "Metric", "Missed target"), lines)


def _agent_costs(results: dict[str, Result]) -> str:
    lines: list[Sequence[str]] = []
    for benchmark, name, description in AGENT_COSTS:
        row = results[benchmark].rows[name]
        lines.append((description, _median(row.ours, row.unit)))
    return _table(("Cost", "Median"), lines)


def _simulation(result: Result) -> str:
    lines: list[Sequence[str]] = []
    for name, description in SIMULATED_METRICS.items():
        rows = [result.rows[f"{name}: {shape}"] for shape in SIMULATED_SHAPES]
        values = [_median(row.ours, row.unit) for row in rows]
        lines.append((description, *values))
    shapes = [shape.replace("x", "×") for shape in SIMULATED_SHAPES]
    return _table(("Metric", *shapes), lines)


def _table(header: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(cells)} |\n" for cells in (header, ["---"] * len(header), *lines))


def _median(values: Sequence[float], unit: str) -> str:
    return _value(statistics.median(values), unit)


def _value(value: float, unit: str) -> str:
    return f"{value:,.0f} {unit}".rstrip() if value >= 100 else f"{value:.3g} {unit}".rstrip()


def _ratio(row: Row) -> str:
    if row.ratio is None:
        return ""
    if row.ratio >= 10:
        return f"{row.ratio:,.0f}×"
    return f"{row.ratio:#.2g}".rstrip(".") + "×"


def bars(results: dict[str, Result]) -> list[tuple[str, float, str]]:
    """Return the operation, the ratio and its label for each bar of the chart, from the bottom up."""
    rows = {item.operation: results[item.benchmark].rows[item.row] for item in OPERATIONS}
    found = [(operation, row.ratio, _ratio(row)) for operation, row in rows.items() if row.ratio]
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
        axes.set(xscale="log", xlim=(min(ratios) / 4, max(ratios) * 3))
        axes.set_xlabel("Time relative to the baseline (left of 1× is faster; logarithmic)")
        axes.xaxis.set_major_formatter("{x:g}×")
        axes.margins(y=0.01)
        axes.spines[["top", "right"]].set_visible(False)
        figure.savefig(path, metadata={"Date": None})


def main() -> None:
    """Rewrite the tables and the chart."""
    results = load_all()
    PAGE.write_text(with_tables(PAGE.read_text(), tables(results)))
    draw_chart(results, CHART)


if __name__ == "__main__":
    main()
