"""Time from an empty stack to a Ready cluster.

Each run times `pulumi up --skip-preview` of a new stack in a new namespace, and a second `up` that changes nothing.
The cluster must be Ready when the first exits, and the second includes its refresh.

The baseline starts the same Pods with `kubectl apply` in an existing namespace, runs `kubectl wait` and
`valkey-cli --cluster create`, and ends when the cluster is healthy. The container images must already be present on the
local cluster.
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
from dev.bench.timeline import chart
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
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
        charts += [chart(f"{shape}, first up", first), chart(f"{shape}, no-op up", second)]
        manifests = export_manifests(kube, sandbox.namespace)
        stack.destroy()
    with baseline_namespace(kube, sandbox.namespace) as namespace:
        baseline_s = baseline_cluster.create(kube, namespace, manifests, shards=shards, replicas=replicas)
    return Sample(shards, replicas, round(first.seconds, 2), round(second.seconds, 2), round(baseline_s, 2))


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
