"""The duration of a rolling update without volumes, and its waits for new Pods, against the last release.

Each revision deploys a cluster of each shape once, and replaces its Pods through `restart` while a client writes.
"""

import sys
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from dev.bench.checkout import checkout
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, core_ms, parse_shapes, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube, Object
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

TARGET_RATIO = 1.3
KEYS_PER_SHARD = 1000
VALUE_BYTES = 1024
UP_TIMEOUT_S = 900


@dataclass(frozen=True)
class Sample:
    """One rollout. `baseline` marks that of the release."""

    shape: str
    baseline: bool
    seconds: float
    waits: int
    lost_writes: int
    core_ms: float = field(default_factory=core_ms)


def measure(sandbox: Sandbox, shards: int, replicas: int, runs: int) -> Iterator[Sample]:
    """Deploy a cluster, and roll it out `runs` times."""
    stack = sandbox.stack(config=small(shards=shards, replicas=replicas))
    stack.up(timeout_s=UP_TIMEOUT_S)
    client = sandbox.client(stack)
    client.fill(INSTANCE, shards * KEYS_PER_SHARD, VALUE_BYTES)
    for run in range(runs):
        earlier = {event["metadata"]["uid"] for event in sandbox.kube.items("events", stack.namespace)}
        stack.merge(INSTANCE, restart=f"run-{run}")
        with client.writing(INSTANCE, every_ms=50, max_gap_ms=None) as writes:
            seconds = stack.up(timeout_s=UP_TIMEOUT_S).seconds
        events = sandbox.kube.items("events", stack.namespace)
        sample = Sample(
            shape=f"{shards}x{replicas}",
            baseline=sandbox.checkout != CHECKOUT,
            seconds=round(seconds, 2),
            waits=count_waits(event for event in events if event["metadata"]["uid"] not in earlier),
            lost_writes=len(client.lost(INSTANCE, writes.acknowledged)),
        )
        print_sample(sample)
        yield sample


def count_waits(events: Iterable[Object]) -> int:
    """Return the longest series of Pods in which each was requested only after the previous one's server started.

    A Pod counts as requested when the kubelet stops its predecessor, or else when it is scheduled.
    """
    requested_at: dict[str, str] = {}
    waits = 0
    last_start = ""
    for event in sorted(events, key=lambda event: event["metadata"]["creationTimestamp"]):
        subject = event["involvedObject"]
        at = event["metadata"]["creationTimestamp"]
        starts_server = event["reason"] == "Started" and subject.get("fieldPath") == "spec.containers{server}"
        if event["reason"] in ("Killing", "Scheduled"):
            requested_at.setdefault(subject["name"], at)
        elif starts_server and requested_at.get(subject["name"], "") >= last_start:
            waits += 1
            last_start = at
    return waits


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Compare the working tree with the release."""
    table: list[Row] = []
    for shape in dict.fromkeys(sample.shape for sample in samples):
        ours = [sample for sample in samples if sample.shape == shape and not sample.baseline]
        theirs = [sample for sample in samples if sample.shape == shape and sample.baseline]
        name = f"rollout of {shape}"
        table += [
            Row(f"{name}: time", "s", [s.seconds for s in ours], [s.seconds for s in theirs], max_ratio=TARGET_RATIO),
            Row(f"{name}: waits for a new Pod", "", [s.waits for s in ours], [s.waits for s in theirs]),
            Row(f"{name}: lost writes", "", [s.lost_writes for s in ours], at_most=0, every_run=True),
        ]
    return table


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("extra_copy", __doc__)
    parser.add_argument("--shapes", default="3x1,12x1", help="shards x replicas (default: %(default)s)")
    arguments = parser.parse_args()
    samples: list[Sample] = []
    with checkout("0.3.0") as release:
        for shards, replicas in parse_shapes(arguments.shapes):
            for folder in (CHECKOUT, release):
                with temporary_sandbox(Kube(), "extra-copy", folder) as sandbox:
                    samples += measure(sandbox, shards, replicas, arguments.runs)
    if arguments.keep:
        save("extra_copy", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
