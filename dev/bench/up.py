"""Time from an empty stack to a Ready cluster.

Each run times `pulumi up --skip-preview` of a new stack in a new namespace, and a second `up` that changes nothing.
The baseline then starts the same Pods with `kubectl apply` and runs `valkey-cli --cluster create`. The container images
must already be present on the local cluster.
"""

import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from dev.bench.baseline import cluster as baseline_cluster
from dev.bench.baseline.common import export_manifests
from dev.bench.namespaces import baseline_namespace, temporary_sandbox
from dev.bench.record import argument_parser, core_ms, parse_shapes, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness import probe
from tests.e2e.harness.events import Mark
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Result
from tests.e2e.harness.sandbox import INSTANCE, small

#: Target for the first `up`.
MAX_RATIO = 1.2


@dataclass(frozen=True)
class Sample:
    """The durations of the first `up`, the second `up`, and the baseline."""

    shards: int
    replicas: int
    up_s: float
    noop_up_s: float
    baseline_s: float
    core_ms: float = field(default_factory=core_ms)


def measure(kube: Kube, shards: int, replicas: int, *, charts: list[str]) -> Sample:
    """Run one shape once, and append the timelines of both updates to `charts`."""
    shape = f"{shards}x{replicas}"
    with temporary_sandbox(kube, shape) as sandbox:
        stack = sandbox.stack(config=small(agent={}, shards=shards, replicas=replicas))
        first = stack.up()
        probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards, replicas)
        second = stack.up("--expect-no-changes")
        charts += [_chart(f"{shape}, first up", first), _chart(f"{shape}, no-op up", second)]
        manifests = export_manifests(kube, sandbox.namespace)
        stack.destroy()
    with baseline_namespace(kube, sandbox.namespace) as namespace:
        baseline_s = baseline_cluster.create(kube, namespace, manifests, shards=shards, replicas=replicas)
    return Sample(shards, replicas, round(first.seconds, 2), round(second.seconds, 2), round(baseline_s, 2))


def _chart(title: str, result: Result) -> str:
    return f"## {title}\n\n```\n{_timeline(result.log.marks, result.seconds)}\n```"


def _spans(marks: Sequence[Mark]) -> list[tuple[str, float, float]]:
    """Return (resource, start, end) for each resource whose operation is not `same`, ordered by start.

    Times are in seconds since the command started.
    """
    started: dict[str, float] = {}
    finished: dict[str, tuple[float, float]] = {}
    for mark in marks:
        event, _, rest = mark.text.partition(" ")
        operation, _, resource = rest.partition(" ")
        if event == "start":
            started[resource] = mark.seconds
        elif event in ("end", "failed") and operation != "same":
            finished[resource] = (started.pop(resource, mark.seconds), mark.seconds)
    return sorted(((name, start, end) for name, (start, end) in finished.items()), key=lambda span: span[1])


def _timeline(marks: Sequence[Mark], total_s: float, *, width: int = 60) -> str:
    """Draw one bar per resource of an update, followed by the progress messages of the SlotAssignment resource."""
    lines = [f"{'resource':<44} {'start':>6} {'end':>6} {'took':>6}"]
    for name, start, end in _spans(marks):
        indent = round(start / total_s * width)
        bar = " " * indent + "█" * max(1, round((end - start) / total_s * width))
        lines.append(f"{name:<44} {start:6.2f} {end:6.2f} {end - start:6.2f} |{bar:<{width}}|")
    lines.append(f"{'whole command':<44} {0:6.2f} {total_s:6.2f} {total_s:6.2f}")
    lines += [f"  {mark.seconds:6.2f}  {mark.text}" for mark in marks if mark.text.startswith("say SlotAssignment")]
    return "\n".join(lines)


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    table: list[Row] = []
    for shape in sorted({(sample.shards, sample.replicas) for sample in samples}):
        runs = [sample for sample in samples if (sample.shards, sample.replicas) == shape]
        name = f"{shape[0]}x{shape[1]}"
        ours = [run.up_s for run in runs]
        baseline = [run.baseline_s for run in runs]
        table.append(Row(f"{name}: first up", "s", ours, baseline, max_ratio=MAX_RATIO))
        table.append(Row(f"{name}: no-op up", "s", [run.noop_up_s for run in runs]))
    return table


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("up", __doc__)
    parser.add_argument("--shapes", type=parse_shapes, default="3x1,6x1", help="SHARDSxREPLICAS (default: %(default)s)")
    parser.add_argument("--charts", type=Path, help="write a timeline of each update to this Markdown file")
    arguments = parser.parse_args()
    kube = Kube()
    samples = list[Sample]()
    charts = list[str]()
    for _ in range(arguments.runs):
        for shards, replicas in arguments.shapes:
            samples.append(measure(kube, shards, replicas, charts=charts))
            print_sample(samples[-1])
            if arguments.charts:
                arguments.charts.write_text("\n\n".join(charts) + "\n")
    if arguments.keep:
        save("up", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
