"""The cost of running Pulumi and valkeyctl far from the API server.

Each scenario runs twice through a TCP relay: with an added round trip, and without one as the baseline. `commands` uses
a `failover` instance on the local cluster. `migration` uses Valkey 8.1 processes, and needs no Kubernetes.
"""

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import product
from pathlib import Path
from typing import Any

from dev.bench import servers
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.relay import DistantDialer, distant_api_server
from dev.bench.table import Row, report
from tests.dataplane import cluster_helpers
from tests.dataplane.scaling import meet_all, start_new_members
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.replication import FAILOVER, small, wrap_deployed
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget

CREATE = "create"
PREVIEW = "preview"
NO_CHANGES = "update without changes"
STATUS = "status"
SWITCHOVER = "switchover"
WRITE_GAP = "switchover: write gap"
MIGRATION = "8.1: migrate 4,096 slots"
#: The targets at 150 ms. That of the write gap allows for its variation between runs.
TARGETS: dict[str, dict[str, Any]] = {
    CREATE: {"max_ratio": 1.5},
    PREVIEW: {"max_ratio": 1.5},
    NO_CHANGES: {"max_ratio": 1.5},
    STATUS: {"max_extra": 3.0},
    SWITCHOVER: {"max_ratio": 2.0},
    WRITE_GAP: {"max_extra": 0.3},
    MIGRATION: {"max_ratio": 5.0},
}
#: A quarter of the keys migrates.
KEYS, VALUE_BYTES = 30_000, 16
MEMORY_LIMIT = 48 * MIB
TIMEOUT_S = 600.0


@dataclass(frozen=True)
class Sample:
    """One measurement. The baseline has a `round_trip_ms` of 0."""

    metric: str
    round_trip_ms: int
    seconds: float
    core_ms: float = field(default_factory=core_ms)


def measure_commands(round_trip_ms: int) -> Iterator[Sample]:
    """Time the commands on a new instance. Raises RuntimeError if the switchover loses a write."""

    def sample(metric: str, seconds: float) -> Sample:
        return Sample(metric, round_trip_ms, round(seconds, 2))

    kube = Kube()
    with temporary_sandbox(kube, "latency") as sandbox:
        kubeconfig = sandbox.folder / "kubeconfig"
        with distant_api_server(Path(kube.kubeconfig), kubeconfig, round_trip_ms / 1000):
            stack = sandbox.stack(config=small(FAILOVER))
            stack.env["KUBECONFIG"] = str(kubeconfig)
            yield sample(CREATE, stack.up(timeout_s=TIMEOUT_S).seconds)
            yield sample(PREVIEW, stack.run("preview", "--expect-no-changes").seconds)
            yield sample(NO_CHANGES, stack.up("--expect-no-changes").seconds)
            started = time.monotonic()
            stack.valkeyctl("status", "--namespace", stack.namespace)
            yield sample(STATUS, time.monotonic() - started)

            group = wrap_deployed(sandbox, stack, FAILOVER, replicas=2)
            with group.writing(every_ms=5) as records:
                result = group.deploy(switchover={"to": "any", "token": "latency"}, timeout_s=TIMEOUT_S)
            if lost := group.missing(records):
                raise RuntimeError(f"the switchover lost {len(lost)} writes")
            yield sample(SWITCHOVER, result.seconds)
            yield sample(WRITE_GAP, records[0].gap_ms / 1000)


def measure_migration(round_trip_ms: int) -> Iterator[Sample]:
    """Time the reconcile that fills a fourth shard, which has already joined. Raises RuntimeError if a key is lost."""
    three = servers.cluster_spec(3, 1, formed=False)
    four = servers.cluster_spec(4, 1, planned_layout(4, three.layout), formed=True)
    with servers.new_fleet(three, "8.1") as fleet:
        cluster_helpers.run_fresh(fleet)
        with servers.Probe(fleet) as probe:
            servers.fill(fleet, probe.nodes(), KEYS, VALUE_BYTES)
        meet_all(fleet, start_new_members(fleet, four))
        for member, directive in product(four.members, MemoryBudget(MEMORY_LIMIT).directives().items()):
            fleet.execute(member, "CONFIG", "SET", *directive)
        with closing(DistantDialer(fleet.dialer, round_trip_ms / 1000)) as dialer:
            started = time.monotonic()
            reconcile_cluster(four, fleet.directory, dialer, deadline_s=TIMEOUT_S)
            seconds = time.monotonic() - started
        with servers.Probe(fleet) as probe:
            if (remaining := probe.count_keys()) != KEYS:
                raise RuntimeError(f"the migration left {remaining} of {KEYS} keys")
    yield Sample(MIGRATION, round_trip_ms, round(seconds, 2))


SCENARIOS = {"commands": measure_commands, "migration": measure_migration}


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""

    def row(metric: str) -> Row:
        distant = [sample.seconds for sample in samples if sample.metric == metric and sample.round_trip_ms]
        near = [sample.seconds for sample in samples if sample.metric == metric and not sample.round_trip_ms]
        return Row(metric, "s", distant, near, **TARGETS[metric])

    return [row(metric) for metric in dict.fromkeys(sample.metric for sample in samples)]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("latency", __doc__)
    parser.add_argument("--only", choices=SCENARIOS, help="run one scenario")
    parser.add_argument("--round-trip-ms", type=int, default=150, help="the added round trip (default: %(default)s)")
    arguments = parser.parse_args()
    if arguments.round_trip_ms <= 0:
        parser.error("--round-trip-ms must be positive")
    names = [arguments.only] if arguments.only else list(SCENARIOS)
    samples = list[Sample]()
    for _, name, round_trip_ms in product(range(arguments.runs), names, (0, arguments.round_trip_ms)):
        for sample in SCENARIOS[name](round_trip_ms):
            print_sample(sample)
            samples.append(sample)
    if arguments.keep:
        save("latency", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
