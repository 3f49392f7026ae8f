"""The time to double the memory of a full, busy 3x1 cluster, against an update without changes under the same load."""

import sys
from collections.abc import Sequence
from dataclasses import dataclass, field

from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness import probe
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import Sandbox, small

TARGET_RATIO = 2.0
LIMIT_MIB = 64
SHARDS = 3
VALUE_BYTES = 16 * 1024
WRITES_PER_S = 1000


@dataclass(frozen=True)
class Sample:
    """The durations of both updates, and the errors of the clients during them."""

    unchanged_s: float
    resize_s: float
    client_errors: int
    core_ms: float = field(default_factory=core_ms)


def resources(limit_mib: int, cpu: str = "50m") -> dict[str, dict[str, str]]:
    """Return the `resources` of a server."""
    return {"requests": {"cpu": cpu, "memory": f"{limit_mib}Mi"}, "limits": {"memory": f"{limit_mib}Mi"}}


def deploy_full_cluster(sandbox: Sandbox) -> Cluster:
    """Deploy a cache, and write until every shard evicts keys."""
    spec = small(shards=SHARDS, resources=resources(LIMIT_MIB), config={"maxmemory-policy": "allkeys-lru"})
    stack = sandbox.stack(config=spec)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    cluster = Cluster(sandbox.kube, stack, sandbox.client(stack))
    cluster.client.fill(cluster.name, SHARDS * (LIMIT_MIB << 20) * 3 // 4 // VALUE_BYTES, VALUE_BYTES)
    for pod, node in cluster.healed().items():
        info = probe.parse_info(probe.command(sandbox.kube, stack.namespace, pod, "INFO stats"))
        if node.is_primary and not int(info["evicted_keys"]):
            raise RuntimeError(f"{pod} is not full")
    return cluster


def measure(cluster: Cluster) -> Sample:
    """Run both updates, while one client floods a shard and another one writes to all shards."""
    stack = cluster.stack
    with (
        cluster.client.flooding(cluster.name, WRITES_PER_S) as flood,
        cluster.client.writing(cluster.name, strict=True) as writes,
    ):
        unchanged_s = stack.up(timeout_s=ROLLOUT_TIMEOUT_S).seconds
        stack.merge(cluster.name, resources=resources(2 * LIMIT_MIB))
        resize_s = stack.up(timeout_s=ROLLOUT_TIMEOUT_S).seconds
    errors = sum(flood.errors.values()) + sum((writes.errors or {}).values())
    sample = Sample(round(unchanged_s, 2), round(resize_s, 2), errors)
    print_sample(sample)
    return sample


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    resizes = [sample.resize_s for sample in samples]
    return [
        Row("double the memory", "s", resizes, [sample.unchanged_s for sample in samples], max_ratio=TARGET_RATIO),
        Row("client errors", "", [sample.client_errors for sample in samples], at_most=0, every_run=True),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    arguments = argument_parser("resize", __doc__).parse_args()
    samples: list[Sample] = []
    for _ in range(arguments.runs):
        with temporary_sandbox(Kube(), "resize") as sandbox:
            samples.append(measure(deploy_full_cluster(sandbox)))
    if arguments.keep:
        save("resize", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
