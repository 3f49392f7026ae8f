"""The duration of a rolling update of a larger cluster, with the default batch size and one shard at a time.

All rollouts replace every Pod of the same deployment through `restart`, while a client writes every 5 ms. The baseline
sets `rollout.maxParallelShards` to 1. Neither has extra copies; `extra_copy` measures those.
"""

import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from dev.bench.cluster_operations import ROLLOUT, Sample, Workload
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, save
from dev.bench.table import Row, report
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, small

TARGET_RATIO = 0.6
KEYS_PER_SHARD, VALUE_BYTES = 1000, 1024
UP_TIMEOUT_S = 900
IN_PLACE = {"extraCopy": "Disabled"}
SERIAL = {**IN_PLACE, "maxParallelShards": 1}


def measure(kube: Kube, shards: int, runs: int) -> list[Sample]:
    """Deploy a cluster with one replica per shard, and roll it out twice per run."""
    with temporary_sandbox(kube, "rollout") as sandbox:
        config = small(agent={}, shards=shards, rollout=IN_PLACE)
        stack = sandbox.stack(config=config)
        stack.up(timeout_s=UP_TIMEOUT_S)
        workload = Workload(kube, stack.namespace, sandbox.client(stack))
        workload.fill(shards * KEYS_PER_SHARD, VALUE_BYTES)

        def up(**changes: Any) -> float:
            stack.configure({INSTANCE: {**config, **changes}})
            return stack.up(timeout_s=UP_TIMEOUT_S).seconds

        samples: list[Sample] = []
        for run in range(runs):
            default = partial(up, restart=f"default-{run}")
            serial = partial(up, restart=f"serial-{run}", rollout=SERIAL)
            samples.append(workload.measure(ROLLOUT, default, shards=shards))
            samples.append(workload.measure(ROLLOUT, serial, baseline=True, shards=shards))
    return samples


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""

    def row(name: str, unit: str, value: Callable[[Sample], float], **targets: Any) -> Row:
        ours = [value(sample) for sample in samples if not sample.baseline]
        serial = [value(sample) for sample in samples if sample.baseline]
        return Row(f"parallel rollout: {name}", unit, ours, serial, **targets)

    return [
        row("time", "s", lambda sample: sample.seconds, max_ratio=TARGET_RATIO),
        row("write gap", "ms", lambda sample: sample.gap_ms),
        # The baseline is the product too, so it may not lose a write either.
        Row("parallel rollout: lost writes", "", [s.lost_writes for s in samples], at_most=0, every_run=True),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("rollout", __doc__)
    parser.add_argument("--shards", type=int, default=12, help="number of shards (default: %(default)s)")
    arguments = parser.parse_args()
    samples = measure(Kube(), arguments.shards, arguments.runs)
    if arguments.keep:
        save("rollout", samples, shards=arguments.shards)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
