"""The cost of the memory budget and the memory guard, for a full cache with the default limit of 256Mi.

The baseline has the same `maxmemory`, Valkey's own buffer limits, and a limit of 4Gi, at which the guard never acts.
With 256Mi and no guard, it would be OOM-killed in the full sync.
"""

import csv
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness import direct
from tests.e2e.harness.full_cache import AMPLE_MEMORY, FullCache, deploy_full_cache
from tests.e2e.harness.kube import Kube, eventually
from valkeyctl.dataplane.memory_budget import MIB

LIMIT = 256 * MIB
MIN_THROUGHPUT_RATIO, MIN_DATA_PERCENT = 0.95, 40
REQUESTS = 500_000
SYNC_TIMEOUT_S = 300


@dataclass(frozen=True)
class Measurement:
    """One server. Rates are requests per second, and `stall_ms` is the longest write gap during the full sync."""

    data_bytes: int
    set_rate: float
    get_rate: float
    sync_write_rate: float
    stall_ms: float


@dataclass(frozen=True)
class Sample:
    """One run."""

    ours: Measurement
    baseline: Measurement
    core_ms: float = field(default_factory=core_ms)


def measure(cache: FullCache) -> Measurement:
    """Run valkey-benchmark against the primary, and then a full sync under as many writes as one client can send."""
    instance = cache.instance
    (primary, replica) = cache.roles()
    data_bytes = int(cache.info(primary)["used_memory_dataset"])
    address = instance.pods()[primary]["status"]["podIP"]
    script = (
        f'valkey-benchmark -h {address} --user _admin -a "$(cat /run/valkey/_admin.password)" --csv '
        f"-t set,get -n {REQUESTS} -r 200000 -d 1000 -P 8"
    )
    output = instance.kube.execute(instance.stack.namespace, replica, ["sh", "-c", script], timeout_s=600).out
    rates = {row["test"]: float(row["rps"]) for row in csv.DictReader(output.splitlines())}

    with cache.under_load(rate=0) as flood:
        before = cache.info(primary)
        upstream = cache.info(replica)
        started = time.monotonic()
        with direct.connect(instance.pods()[replica]) as server:
            # A new replication history rules out a partial sync.
            follow = f"REPLICAOF {upstream['master_host']} {upstream['master_port']}"
            for command in ("MULTI", "REPLICAOF NO ONE", follow, "EXEC"):
                server.execute(*command.split())
        eventually(
            "the replica is in sync",
            lambda: cache.info(replica)["master_link_status"] == "up",
            timeout_s=SYNC_TIMEOUT_S,
            pause_s=0.1,
        )
        writes = int(cache.info(primary)["total_commands_processed"]) - int(before["total_commands_processed"])
        sync_write_rate = writes / (time.monotonic() - started)
    return Measurement(data_bytes, rates["SET"], rates["GET"], sync_write_rate, flood.gap_s * 1000)


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples. Throughput is shown as the time per request, so that a lower ratio is better."""
    ours = [sample.ours for sample in samples]
    baseline = [sample.baseline for sample in samples]

    def time_per_request(name: str, rate: str, max_ratio: float | None = None) -> Row:
        times = ([1e6 / getattr(each, rate) for each in side] for side in (ours, baseline))
        return Row(name, "µs", *times, max_ratio=max_ratio)

    return [
        time_per_request("SET without a child", "set_rate", 1 / MIN_THROUGHPUT_RATIO),
        time_per_request("GET without a child", "get_rate", 1 / MIN_THROUGHPUT_RATIO),
        time_per_request("SET in a full sync", "sync_write_rate"),
        Row("full sync: write gap", "ms", [each.stall_ms for each in ours], [each.stall_ms for each in baseline]),
        Row(
            "share of the limit without data",
            "%",
            [100 - 100 * each.data_bytes / LIMIT for each in ours],
            at_most=100 - MIN_DATA_PERCENT,
        ),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    arguments = argument_parser("memory", __doc__).parse_args()
    kube = Kube()
    samples = list[Sample]()
    with temporary_sandbox(kube, "memory") as first, temporary_sandbox(kube, "memory-base") as second:
        ours = deploy_full_cache(first, "replica")
        baseline = deploy_full_cache(second, "replica", **AMPLE_MEMORY)
        for _ in range(arguments.runs):
            samples.append(Sample(measure(ours), measure(baseline)))
            print_sample(samples[-1])
    if arguments.keep:
        save("memory", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
