"""The duration of operations on a running cluster, and their effect on a client.

The cluster has three shards with one replica each and is filled with keys. A client writes every 5 ms while
`pulumi up --skip-preview` scales out, scales in, rolls out, and switches over. The baseline performs the same
operations with kubectl and valkey-cli.
"""

import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from dev.bench.baseline import cluster as baseline_cluster
from dev.bench.baseline.cluster import REPLICAS, SHARDS
from dev.bench.baseline.common import Manifests, export_manifests
from dev.bench.namespaces import baseline_namespace, temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness import probe
from tests.e2e.harness.client import Client
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, small

IDLE, SCALE_OUT, SCALE_IN = "idle", "scale-out", "scale-in"
ROLLOUT, SWITCHOVER = "rollout", "switchover"
UP_TIMEOUT_S = 400
TARGET_GAP_MS = {ROLLOUT: 100.0, SWITCHOVER: 100.0}
#: As long as a rollout, because a longer observation finds longer gaps.
IDLE_S = 40.0
#: The fewest slots that must move between balanced layouts of three and four shards.
MIN_SLOTS_MOVED = probe.SLOTS // (SHARDS + 1)
RESOURCES = {"requests": {"cpu": "200m", "memory": "32Mi"}, "limits": {"memory": "512Mi"}}


@dataclass(frozen=True)
class Sample:
    """One operation, performed by the product or by the baseline.

    `lost_writes` includes the initial keys. `gap_ms` is the longest interval between two acknowledged writes.
    `net_gap_ms` is the same without the time during which the client process was not scheduled. `client_errors`
    is counted only while scaling, for a client that follows `MOVED` and `ASK` but retries nothing else by itself.
    """

    scenario: str
    baseline: bool
    seconds: float
    lost_writes: int
    gap_ms: float
    net_gap_ms: float
    slots_moved: int
    client_errors: int | None = None
    core_ms: float = field(default_factory=core_ms)


@dataclass
class Workload:
    """The client of one cluster, and the number of keys that the cluster should hold."""

    kube: Kube
    namespace: str
    client: Client
    replicas: int = REPLICAS
    expected_keys: int = 0

    def fill(self, keys: int, size: int) -> None:
        """Write the initial keys, with values of `size` bytes."""
        self.client.fill(INSTANCE, keys, size)
        self.expected_keys += keys

    def measure(
        self, scenario: str, operation: Callable[[], float], *, baseline: bool = False, shards: int = SHARDS
    ) -> Sample:
        """Run an operation under a writer. It must return its duration and leave `shards` healthy shards."""
        before = self._layout()
        scaling = scenario in (SCALE_OUT, SCALE_IN)
        with self.client.writing(INSTANCE, every_ms=5, strict=scaling) as writes:
            seconds = operation()
        # Probe only after the writer has stopped, because probing competes with it for CPU.
        if baseline:
            baseline_cluster.wait_until_healthy(self.kube, self.namespace, shards, self.replicas, time.monotonic())
        else:
            probe.assert_ready(self.kube, self.namespace, INSTANCE, shards, self.replicas)
        lost = len(self.client.lost(INSTANCE, writes.acknowledged))
        self.expected_keys += len(writes.acknowledged) - lost
        lost += max(0, self.expected_keys - self.client.count(INSTANCE))
        after = self._layout()
        moved = sum(len(slots - after.get(shard, frozenset())) for shard, slots in before.items())
        errors = sum((writes.errors or {}).values()) if scaling else None
        if errors:
            print(f"{scenario}: client errors: {writes.errors}", flush=True)
        sample = Sample(scenario, baseline, round(seconds, 2), lost, writes.gap_ms, writes.waited_ms, moved, errors)
        print_sample(sample)
        return sample

    def _layout(self) -> dict[int, frozenset[int]]:
        return probe.layout(probe.observe_reachable(self.kube, self.namespace, INSTANCE))


@dataclass
class Scenarios:
    """The scenarios of one run, which share one deployed cluster."""

    kube: Kube
    stack: Stack
    workload: Workload
    config: dict[str, Any]
    with_baseline: bool
    #: Shard count -> manifests, exported by `scale` for the baseline.
    manifests: dict[int, Manifests] = field(default_factory=dict[int, Manifests])

    def idle(self) -> Iterator[Sample]:
        """Change nothing, to measure the write gap that the machine itself causes."""

        def wait() -> float:
            time.sleep(IDLE_S)
            return IDLE_S

        yield self.workload.measure(IDLE, wait)

    def scale(self) -> Iterator[Sample]:
        """Add a fourth shard and remove it again."""
        self.manifests[SHARDS] = export_manifests(self.kube, self.stack.namespace)
        yield self.workload.measure(SCALE_OUT, lambda: self._up(shards=SHARDS + 1), shards=SHARDS + 1)
        self.manifests[SHARDS + 1] = export_manifests(self.kube, self.stack.namespace)
        yield self.workload.measure(SCALE_IN, lambda: self._up(shards=SHARDS))

    def rollout(self) -> Iterator[Sample]:
        """Replace every Pod."""
        yield self.workload.measure(ROLLOUT, lambda: self._up(restart="now"))
        if self.with_baseline:
            operation = partial(baseline_cluster.rollout, self.kube, self.stack.namespace)
            yield self.workload.measure(ROLLOUT, operation, baseline=True)

    def switchover(self) -> Iterator[Sample]:
        """Make one shard's replica its primary."""
        yield self.workload.measure(SWITCHOVER, lambda: self._up(primaries={0: self._replica_ordinal(0)}))
        if self.with_baseline:
            operation = partial(baseline_cluster.switchover, self.kube, self.stack.namespace, 1)
            yield self.workload.measure(SWITCHOVER, operation, baseline=True)

    def _up(self, **changes: Any) -> float:
        """Apply changes to the spec and return the seconds that `pulumi up` took."""
        self.config = {**self.config, **changes}
        self.stack.configure({INSTANCE: self.config})
        return self.stack.up(timeout_s=UP_TIMEOUT_S).seconds

    def _replica_ordinal(self, shard: int) -> int:
        nodes = probe.observe(self.kube, self.stack.namespace, INSTANCE)
        return int(probe.replica_of(nodes, shard).pod.rsplit("-", 1)[1])


SCENARIOS: Mapping[str, Callable[[Scenarios], Iterator[Sample]]] = {
    IDLE: Scenarios.idle,
    "scale": Scenarios.scale,
    ROLLOUT: Scenarios.rollout,
    SWITCHOVER: Scenarios.switchover,
}


def measure(kube: Kube, names: Sequence[str], keys: int, size: int, *, with_baseline: bool) -> list[Sample]:
    """Run the named scenarios once. The baseline scales a cluster of its own, in which the agents are inactive."""
    with temporary_sandbox(kube, "operations") as sandbox:
        config = small(agent={}, shards=SHARDS, replicas=REPLICAS, resources=RESOURCES)
        stack = sandbox.stack(config=config)
        stack.up()
        workload = Workload(kube, stack.namespace, sandbox.client(stack))
        workload.fill(keys, size)
        scenarios = Scenarios(kube, stack, workload, config, with_baseline)
        samples = [sample for name in names for sample in SCENARIOS[name](scenarios)]
        if not with_baseline or not scenarios.manifests:
            return samples
        outputs = stack.outputs()[INSTANCE]
        stack.destroy()
        with baseline_namespace(kube, sandbox.namespace) as namespace:
            baseline_cluster.create(kube, namespace, scenarios.manifests[SHARDS], shards=SHARDS, replicas=REPLICAS)
            workload = Workload(kube, namespace, Client(kube, namespace, outputs))
            workload.fill(keys, size)
            scale_out = partial(baseline_cluster.scale_out, kube, namespace, scenarios.manifests[SHARDS + 1])
            scale_in = partial(baseline_cluster.scale_in, kube, namespace)
            samples.append(workload.measure(SCALE_OUT, scale_out, baseline=True, shards=SHARDS + 1))
            samples.append(workload.measure(SCALE_IN, scale_in, baseline=True))
    return samples


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    scenarios = dict.fromkeys(sample.scenario for sample in samples)
    return [row for name in scenarios for row in _scenario_rows(name, [s for s in samples if s.scenario == name])]


def _scenario_rows(scenario: str, samples: Sequence[Sample]) -> Iterator[Row]:
    def row(name: str, unit: str, value: Callable[[Sample], float], **targets: Any) -> Row:
        ours = [value(sample) for sample in samples if not sample.baseline]
        baseline = [value(sample) for sample in samples if sample.baseline]
        return Row(f"{scenario}: {name}", unit, ours, baseline, **targets)

    yield row("time", "s", lambda sample: sample.seconds)
    yield row("write gap", "ms", lambda sample: sample.gap_ms, at_most=TARGET_GAP_MS.get(scenario))
    yield row("net write gap", "ms", lambda sample: sample.net_gap_ms)
    yield row("lost writes", "", lambda sample: sample.lost_writes, at_most=0, every_run=True)
    if scenario in (SCALE_OUT, SCALE_IN):
        yield row("slots moved", "", lambda sample: sample.slots_moved, at_most=MIN_SLOTS_MOVED, every_run=True)
    if all(sample.client_errors is not None for sample in samples):
        yield row("client errors", "", lambda sample: sample.client_errors or 0, at_most=0, every_run=True)


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("cluster_operations", __doc__)
    parser.add_argument("--only", default="", help=f"run the scenarios that contain this text: {', '.join(SCENARIOS)}")
    parser.add_argument("--no-baseline", action="store_true", help="skip the operations with kubectl and valkey-cli")
    parser.add_argument("--keys", type=int, default=200_000, help="number of initial keys")
    parser.add_argument("--size", type=int, default=1024, help="bytes per value")
    arguments = parser.parse_args()
    names = [name for name in SCENARIOS if arguments.only in name]
    kube = Kube()
    samples = list[Sample]()
    for _ in range(arguments.runs):
        samples += measure(kube, names, arguments.keys, arguments.size, with_baseline=not arguments.no_baseline)
    if arguments.keep:
        save("cluster_operations", samples, keys=arguments.keys, size=arguments.size)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
