"""The time of a full sync between servers that share a `hash-seed`, without Kubernetes.

With one seed, a replica receives the keys in the order of its own hash table. The baseline has random seeds.
"""

import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import cast

from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.dataplane.replication_group import FIRST, SECOND, ReplicationGroup, spec_of
from tests.dataplane.servers import NEWEST, eventually

MAX_TIME_RATIO = 1.1
_KEYS_PER_COMMAND = 50_000
_FILL_SET = "for n = 1, ARGV[1] do server.call('SADD', KEYS[1], ARGV[2] .. ':' .. n) end"


@dataclass(frozen=True)
class Sample:
    """One full sync. `replica_cpu_s` is less noisy than `sync_s`."""

    is_shared: bool
    sync_s: float
    replica_cpu_s: float
    core_ms: float


def measure(keys: int, *, is_shared: bool) -> Sample:
    """Sync `keys` strings and a set with as many members to an empty replica."""
    options = {"repl-diskless-sync-delay": "0", "repl-timeout": "60", "rdbcompression": "no"}
    if is_shared:
        options["hash-seed"] = "seed"
    with ReplicationGroup(spec_of(1), NEWEST, options) as group:
        group.start(replicaof=None)
        for step in range(0, keys, _KEYS_PER_COMMAND):
            group.execute(FIRST, "DEBUG", "POPULATE", _KEYS_PER_COMMAND, f"user:{step}", 50)
            group.execute(FIRST, "EVAL", _FILL_SET, 1, "members", _KEYS_PER_COMMAND, step)
        started = time.monotonic()
        group.follow(SECOND, FIRST)
        eventually(lambda: group.replication_info(SECOND)["master_link_status"] == "up")
        sync_s = time.monotonic() - started
        with group.client(SECOND) as client:
            cpu = cast("Mapping[str, float]", client.info("cpu"))
    return Sample(is_shared, round(sync_s, 2), round(cpu["used_cpu_user"] + cpu["used_cpu_sys"], 2), core_ms())


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    shared = [sample for sample in samples if sample.is_shared]
    baseline = [sample for sample in samples if not sample.is_shared]
    times = ([one.sync_s for one in shared], [one.sync_s for one in baseline])
    cpu = ([one.replica_cpu_s for one in shared], [one.replica_cpu_s for one in baseline])
    return [
        Row("full sync", "s", *times, max_ratio=MAX_TIME_RATIO),
        Row("CPU time of the replica", "s", *cpu, max_ratio=MAX_TIME_RATIO),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("hash_seed", __doc__)
    parser.add_argument("--keys", type=int, default=1_000_000, help="default: %(default)s")
    arguments = parser.parse_args()
    samples = list[Sample]()
    for is_shared in (False, True) * arguments.runs:
        samples.append(measure(arguments.keys, is_shared=is_shared))
        print_sample(samples[-1])
    if arguments.keep:
        save("hash_seed", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
