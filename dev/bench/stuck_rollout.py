"""Time to repair a stuck rollout of a cluster.

A rollout of two shards with one replica each stops at an image that does not exist. Another shard's replica is then
deleted and comes back with the same image. The benchmark times the `pulumi up` of a corrected spec. That spec also
changes `restart`, so the update must repair the two stuck Pods and then replace the two healthy ones.
"""

import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from dev.bench.namespaces import pod_uids, temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, tiny

TARGET_S = 60.0
SHARDS, KEYS = 2, 500
MISSING_IMAGE = "valkey/valkey:9.1.987"
ROLLOUT_TIMEOUT_S = 400


@dataclass(frozen=True)
class Sample:
    """The duration of the repairing `pulumi up`, and the number of keys that are missing afterwards."""

    seconds: float
    lost_writes: int
    core_ms: float = field(default_factory=core_ms)


def break_rollout(kube: Kube, stack: Stack, config: dict[str, Any]) -> None:
    """Leave two replicas of different shards unable to start, and the stack configured with a missing image."""
    namespace = stack.namespace
    before = pod_uids(kube, namespace)
    stack.configure({INSTANCE: {**config, "image": MISSING_IMAGE, "rollout": {"extraCopy": "Disabled"}}})
    stack.up(expect=-1, timeout_s=ROLLOUT_TIMEOUT_S)
    after = pod_uids(kube, namespace)
    stuck = {pod for pod in after if after[pod] != before.get(pod)}
    if len(stuck) != 1:
        raise RuntimeError(f"the rollout should have stopped after one Pod, but it replaced {sorted(stuck)}")
    nodes = probe.observe_reachable(kube, namespace, INSTANCE)
    replica = next(node.pod for node in nodes.values() if not node.is_primary and node.pod not in stuck)
    kube.delete("pods", namespace, replica, grace_s=0)
    eventually(
        f"{replica} is recreated",
        lambda: pod_uids(kube, namespace).get(replica) not in (None, after[replica]),
        timeout_s=60,
    )


def measure(kube: Kube) -> Sample:
    """Deploy a cluster, break its rollout, and time the repair."""
    with temporary_sandbox(kube, "stuck-rollout") as sandbox:
        config = tiny(shards=SHARDS)
        stack = sandbox.stack(config=config)
        stack.up()
        client = sandbox.client(stack)
        written = client.write(INSTANCE, KEYS)
        break_rollout(kube, stack, config)
        stack.configure({INSTANCE: {**config, "restart": "again"}})
        seconds = stack.up(timeout_s=ROLLOUT_TIMEOUT_S).seconds
        probe.assert_ready(kube, stack.namespace, INSTANCE, shards=SHARDS)
        sample = Sample(round(seconds, 2), len(client.lost(INSTANCE, written)))
        print_sample(sample)
    return sample


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    return [
        Row("repair time", "s", [sample.seconds for sample in samples], at_most=TARGET_S, every_run=True),
        Row("lost writes", "", [sample.lost_writes for sample in samples], at_most=0, every_run=True),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    arguments = argument_parser("stuck_rollout", __doc__).parse_args()
    kube = Kube()
    samples = [measure(kube) for _ in range(arguments.runs)]
    if arguments.keep:
        save("stuck_rollout", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
