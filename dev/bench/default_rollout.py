"""The rolling update of a `cluster` and of a `failover` instance with default settings, against release 0.5.0.

Each revision deploys each instance once, fills it, and replaces its Pods through `restart` while a client writes.
"""

import re
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from dev.bench.checkout import checkout
from dev.bench.extra_copy import count_waits
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness.client import service
from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.journeys.commands import status

BASELINE = "0.5.0"
SHARDS = {"cluster": 3, "failover": 1}
MAX_RATIOS = {"cluster": 0.75}
KEYS_PER_SHARD = 66_667
VALUE_BYTES = 1024
UP_TIMEOUT_S = 900
SWITCHOVER = re.compile(r"s\d+-\d+: switch over")


@dataclass(frozen=True)
class Sample:
    """One rollout. `baseline` marks that of the release."""

    architecture: str
    baseline: bool
    seconds: float
    waves: int
    switchovers: int
    fault_tolerant: bool
    lost_writes: int
    core_ms: float = field(default_factory=core_ms)


def measure(sandbox: Sandbox, architecture: str, runs: int) -> Iterator[Sample]:
    """Deploy an instance, and roll it out `runs` times."""
    stack = sandbox.stack(config={"architecture": architecture})
    stack.up(timeout_s=UP_TIMEOUT_S)
    client = sandbox.client(stack)
    host = INSTANCE if architecture == "cluster" else service(f"{INSTANCE}-rw")
    client.fill(host, SHARDS[architecture] * KEYS_PER_SHARD, VALUE_BYTES)
    for run in range(runs):
        earlier = {event["metadata"]["uid"] for event in sandbox.kube.items("events", stack.namespace)}
        stack.merge(INSTANCE, restart=f"run-{run}")
        with client.writing(host, every_ms=20, max_gap_ms=None) as writes:
            update = stack.up(timeout_s=UP_TIMEOUT_S)
        listed = sandbox.kube.items("events", stack.namespace)
        events = [event for event in listed if event["metadata"]["uid"] not in earlier]
        conditions = {item["type"]: item["status"] for item in status(stack, INSTANCE)["conditions"]}
        sample = Sample(
            architecture=architecture,
            baseline=sandbox.checkout != CHECKOUT,
            seconds=round(update.seconds, 2),
            waves=count_waits(events),
            switchovers=len(set(SWITCHOVER.findall(update.output))),
            fault_tolerant=conditions.get("FaultTolerant") == "True",
            lost_writes=len(client.lost(host, writes.acknowledged)),
        )
        print_sample(sample)
        yield sample


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Compare the working tree with the release."""
    table: list[Row] = []
    for name, shards in SHARDS.items():
        ours = [sample for sample in samples if sample.architecture == name and not sample.baseline]
        theirs = [sample for sample in samples if sample.architecture == name and sample.baseline]
        ratio = MAX_RATIOS.get(name)
        table += [
            Row(f"{name}: time", "s", [s.seconds for s in ours], [s.seconds for s in theirs], max_ratio=ratio),
            Row(f"{name}: waves", "", [s.waves for s in ours], [s.waves for s in theirs]),
            Row(
                f"{name}: switchovers",
                "",
                [s.switchovers for s in ours],
                [s.switchovers for s in theirs],
                at_most=shards,
            ),
            Row(
                f"{name}: not fault tolerant", "", [int(not s.fault_tolerant) for s in ours], at_most=0, every_run=True
            ),
            Row(f"{name}: lost writes", "", [s.lost_writes for s in ours], at_most=0, every_run=True),
        ]
    return table


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    arguments = argument_parser("default_rollout", __doc__).parse_args()
    samples: list[Sample] = []
    with checkout(BASELINE) as release:
        for architecture in SHARDS:
            for folder in (CHECKOUT, release):
                with temporary_sandbox(Kube(), "default-rollout", folder) as sandbox:
                    samples += measure(sandbox, architecture, arguments.runs)
    if arguments.keep:
        save("default_rollout", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
