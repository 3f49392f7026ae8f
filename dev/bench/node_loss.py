"""The write gap of a cluster after a Kubernetes node loses power.

A client writes to three shards with one replica each, while a Kubernetes node that runs one of the primaries is powered
off. The agents on that Kubernetes node die with it, so Valkey fails over by itself after `cluster-node-timeout` (5 s).

This benchmark disrupts every workload on the local cluster. It starts the Kubernetes node again at the end of each run.
"""

import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness import probe
from tests.e2e.harness.client import NAME as CLIENT_POD
from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, SPREAD_PRIMARIES, small

TARGET_GAP_MS = 20_000.0
#: Replication is asynchronous, so the last few writes that the primary acknowledged may be lost with it.
MAX_LOST_WRITES = 5
#: How long the client writes before and after the power loss. AFTER_S is far above the target to quantify a miss.
BEFORE_S, AFTER_S = 2.0, 60.0
KEYS = 1000


@dataclass(frozen=True)
class Sample:
    """One power loss.

    `gap_ms` is the longest interval between two acknowledged writes. `client_errors` counts the client's exceptions by
    class name.
    """

    gap_ms: float
    lost_writes: int
    client_errors: dict[str, int]
    core_ms: float = field(default_factory=core_ms)


def measure(kube: Kube) -> Sample:
    """Deploy a cluster, power off a Kubernetes node under a writer, and start that Kubernetes node again."""
    with temporary_sandbox(kube, "node-loss") as sandbox:
        # The scheduler spreads Pods but not roles. A failover needs a majority of the primaries to survive.
        stack = sandbox.stack(config=small(scheduling=SPREAD_PRIMARIES))
        stack.up()
        client = sandbox.client(stack)
        written = client.write(INSTANCE, KEYS)
        number = _choose_kubernetes_node(kube, stack.namespace).removeprefix("node")
        try:
            with client.writing(INSTANCE, max_gap_ms=None) as writes:
                time.sleep(BEFORE_S)
                _local("node", "kill", number)
                time.sleep(AFTER_S)
            lost = client.lost(INSTANCE, [*written, *writes.acknowledged])
            sample = Sample(writes.gap_ms, len(lost), writes.errors or {})
            print_sample(sample)
        finally:
            _local("node", "start", number)
    return sample


def _choose_kubernetes_node(kube: Kube, namespace: str) -> str:
    """Return a Kubernetes node that runs exactly one primary, but neither that primary's replica nor the client."""
    placement = {pod["metadata"]["name"]: pod["spec"]["nodeName"] for pod in kube.items("pods", namespace)}
    nodes = probe.assert_ready(kube, namespace, INSTANCE)
    primaries = [node for node in nodes.values() if node.is_primary]
    for primary in primaries:
        must_survive = [CLIENT_POD, probe.replica_of(nodes, primary.shard).pod]
        must_survive += [other.pod for other in primaries if other is not primary]
        if all(placement[pod] != placement[primary.pod] for pod in must_survive):
            return placement[primary.pod]
    raise RuntimeError(f"no Kubernetes node runs a single primary without its replica or the client: {placement}")


def _local(*arguments: str) -> None:
    """Run a command of the local cluster's CLI. Raises CalledProcessError if it fails."""
    subprocess.run([sys.executable, "-m", "dev.local", *arguments], cwd=CHECKOUT, check=True, timeout=240)


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    return [
        Row("write gap", "ms", [sample.gap_ms for sample in samples], at_most=TARGET_GAP_MS, every_run=True),
        Row("lost writes", "", [sample.lost_writes for sample in samples], at_most=MAX_LOST_WRITES, every_run=True),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    arguments = argument_parser("node_loss", __doc__).parse_args()
    kube = Kube()
    samples = [measure(kube) for _ in range(arguments.runs)]
    if arguments.keep:
        save("node_loss", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
