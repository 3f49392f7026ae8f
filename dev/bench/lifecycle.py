"""The life of a cluster with default settings, compared with the same steps of release 0.9.0.

A cluster of three shards with two replicas each is created, filled, scaled out, scaled in, given a toleration, and
destroyed. It has no volumes and no exporter. A client writes every 5 ms during the three updates.

A run measures either the working tree or, with `--baseline`, the release. The other side comes from the saved results.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from dev.bench.cluster_operations import ROLLOUT, SCALE_IN, SCALE_OUT, SHARDS, Sample, Workload
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, print_sample, save, saved_samples
from dev.bench.table import Row, report
from dev.bench.timeline import chart, watching_pods
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Result, Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.releases.checkout import checkout

BASELINE_RELEASE = "0.9.0"
CREATE, DESTROY = "create", "destroy"
#: How many times as fast as the baseline each step should be.
TARGET_GAINS = {CREATE: 1.7, SCALE_OUT: 1.8, SCALE_IN: 2.0, ROLLOUT: 1.3, DESTROY: 1.1}
REPLICAS = 2
KEYS = 200_000
VALUE_BYTES = 1024
SPEC = {
    "architecture": "cluster",
    "shards": SHARDS,
    "replicas": REPLICAS,
    "persistence": False,
    "exporter": {"enabled": False},
}
#: Stack defaults that undo the test harness's short wait for new containers.
DEFAULTS: dict[str, Any] = {"rollout": {}}
#: The changes of the spec in each update. Each starts from `SPEC`.
UPDATES: dict[str, dict[str, Any]] = {
    SCALE_OUT: {"shards": SHARDS + 1},
    SCALE_IN: {},
    ROLLOUT: {"scheduling": {"tolerations": [{"key": "example.com/benchmark", "operator": "Exists"}]}},
}


def measure(kube: Kube, release: Path | None, updates: Sequence[str], charts: Path | None) -> list[Sample]:
    """Run the steps once, with the program in the folder `release`, or else with that of the working tree."""
    samples: list[Sample] = []
    with temporary_sandbox(kube, "lifecycle") as sandbox, watching_pods(sandbox.namespace) as pod_marks:
        stack = sandbox.stack(config=SPEC, defaults=DEFAULTS)
        if release:
            stack.switch_to(release)
        for sample, result in _steps(sandbox, stack, updates):
            samples.append(replace(sample, baseline=release is not None))
            if charts:
                with charts.open("a") as file:
                    print(chart(sample.scenario, result, pod_marks), end="\n\n", file=file)
    return samples


def _steps(sandbox: Sandbox, stack: Stack, updates: Sequence[str]) -> Iterator[tuple[Sample, Result]]:
    yield _without_client(CREATE, stack.up())
    probe.assert_ready(sandbox.kube, stack.namespace, INSTANCE, SHARDS, REPLICAS)
    workload = Workload(sandbox.kube, stack.namespace, sandbox.client(stack), REPLICAS)
    workload.fill(KEYS, VALUE_BYTES)
    for name in updates:
        spec: dict[str, Any] = SPEC | UPDATES[name]
        stack.change(INSTANCE, spec)
        sample = workload.measure(name, partial(_timed_up, stack), shards=spec["shards"])
        yield sample, stack.results[-1]
    workload.client.remove()
    yield _without_client(DESTROY, stack.destroy())


def _timed_up(stack: Stack) -> float:
    return stack.up().seconds


def _without_client(step: str, result: Result) -> tuple[Sample, Result]:
    seconds = round(result.seconds, 2)
    sample = Sample(step, baseline=False, seconds=seconds, lost_writes=0, gap_ms=0, net_gap_ms=0, slots_moved=0)
    print_sample(sample)
    return sample, result


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets. Each run of the working tree is compared with the same baseline."""
    table: list[Row] = []
    for step, gain in TARGET_GAINS.items():
        of_step = [sample for sample in samples if sample.scenario == step]
        ours = [sample.seconds for sample in of_step if not sample.baseline]
        baseline = [sample.seconds for sample in of_step if sample.baseline]
        if ours and baseline:
            table.append(Row(f"{step}: time", "s", ours, [median(baseline)] * len(ours), max_ratio=1 / gain))
        if of_step and step in UPDATES:
            lost = [sample.lost_writes for sample in of_step]
            table.append(Row(f"{step}: lost writes", "", lost, at_most=0, every_run=True))
    return table


def _print_gains(table: Sequence[Row]) -> None:
    for row in table:
        if row.ratio and row.max_ratio:
            print(f"{row.name}: {1 / row.ratio:.2f} times as fast as {BASELINE_RELEASE}, target {1 / row.max_ratio:g}")


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("lifecycle", __doc__)
    parser.add_argument("--baseline", action="store_true", help=f"measure release {BASELINE_RELEASE}")
    parser.add_argument("--only", default="", help=f"run the updates that contain this text: {', '.join(UPDATES)}")
    parser.add_argument("--charts", type=Path, help="append a timeline of each step to this Markdown file")
    arguments = parser.parse_args()
    updates = [name for name in UPDATES if arguments.only in name]
    kube = Kube()
    samples = [sample for sample in saved_samples("lifecycle", Sample) if sample.baseline != arguments.baseline]
    with checkout(BASELINE_RELEASE) if arguments.baseline else nullcontext() as release:
        for _ in range(arguments.runs):
            samples += measure(kube, release, updates, arguments.charts)
    if arguments.keep:
        save("lifecycle", samples)
    table = rows(samples)
    exit_code = report(table)
    _print_gains(table)
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
