"""The wall time and the CPU time of each command, against other revisions of the project.

Each revision in turn deploys a 3x1 cluster on the same Kubernetes cluster, fills it, changes it under a writer, and
destroys it. The CPU time is that of the whole machine, so it includes the Pods and Kubernetes itself.
"""

import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from dev.bench.baseline.cluster import REPLICAS, SHARDS
from dev.bench.checkout import MAX_EXTRA_S, RELEASE, checkout
from dev.bench.cluster_operations import RESOURCES
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.environment import CHECKOUT
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.journeys.steps import delete_pods

WORKING_TREE = "working tree"
NO_OP, SWITCHOVER = "no-op up", "switchover"
MAX_SWITCHOVER_RATIO = 1.2
VALUE_BYTES = 1024
#: The updates, in order. A new cluster has its primaries on ordinal 0.
CHANGES: dict[str, dict[str, Any]] = {
    NO_OP: {},
    SWITCHOVER: {"primaries": {0: 1}},
    "scale-out": {"primaries": None, "shards": SHARDS + 1},
    "scale-in": {"shards": SHARDS},
    "rollout": {"restart": "now"},
}
QUICK_UPDATES = (NO_OP, SWITCHOVER)
#: The number of successive Pod starts for which a command waits. Each has an allowance of its own.
POD_STARTS = {"create": 1, "scale-out": 1, "rollout": SHARDS * (REPLICAS + 1)}


@dataclass(frozen=True)
class Sample:
    """One operation of one revision."""

    revision: str
    operation: str
    wall_s: float
    cpu_s: float
    core_ms: float = field(default_factory=core_ms)


def measure(sandbox: Sandbox, revision: str, keys: int, updates: Sequence[str]) -> Iterator[Sample]:
    """Run each command and each of `updates` once. Raises AssertionError for a failure or a lost write."""
    timed = partial(_timed, revision)
    stack = sandbox.stack(config=small(agent={}, shards=SHARDS, replicas=REPLICAS, resources=RESOURCES))
    yield timed("create", stack.up)
    client = sandbox.client(stack)
    client.fill(INSTANCE, keys, VALUE_BYTES)
    with client.writing(INSTANCE, every_ms=5, max_gap_ms=None) as writes:
        yield timed("status", partial(stack.valkeyctl, "status", "--namespace", stack.namespace))
        yield timed("preview", partial(stack.run, "preview"))
        for operation in updates:
            stack.merge(INSTANCE, **CHANGES[operation])
            yield timed(operation, partial(stack.up, timeout_s=ROLLOUT_TIMEOUT_S))
    if lost := client.lost(INSTANCE, writes.acknowledged):
        raise AssertionError(f"{revision} lost {len(lost)} acknowledged writes")
    client.remove()
    yield timed("delete all Pods", partial(_replace_all_pods, sandbox))
    yield timed("destroy", stack.destroy)


def _replace_all_pods(sandbox: Sandbox) -> None:
    """Delete all Pods at once, and wait until their replacements are Ready."""
    pods = [f"{INSTANCE}-s{shard}-{ordinal}" for shard in range(SHARDS) for ordinal in range(REPLICAS + 1)]
    delete_pods(sandbox.kube, sandbox.namespace, pods)
    wait = ("wait", "--for=condition=Ready", f"--timeout={ROLLOUT_TIMEOUT_S}s", "pod", *pods)
    sandbox.kube.kubectl(sandbox.namespace, *wait, timeout_s=ROLLOUT_TIMEOUT_S)


def _timed(revision: str, operation: str, action: Callable[[], object]) -> Sample:
    started = time.monotonic()
    busy_before = _busy_s()
    action()
    sample = Sample(revision, operation, round(time.monotonic() - started, 2), round(_busy_s() - busy_before, 2))
    print_sample(sample)
    return sample


def _busy_s() -> float:
    """Return the CPU time that all cores have used since the machine booted. Source: proc_stat(5)."""
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Compare the working tree with each other revision, and its switchover with its `up` without changes."""
    wall: dict[tuple[str, str], list[float]] = {}
    cpu: dict[tuple[str, str], list[float]] = {}
    for sample in samples:
        wall.setdefault((sample.operation, sample.revision), []).append(sample.wall_s)
        cpu.setdefault((sample.operation, sample.revision), []).append(sample.cpu_s)
    table: list[Row] = []
    for operation, revision in wall:
        name = f"{operation} against {revision}"
        ours = (operation, WORKING_TREE)
        theirs = (operation, revision)
        if revision != WORKING_TREE:
            allowed_s = MAX_EXTRA_S * (1 + POD_STARTS.get(operation, 0))
            table.append(Row(f"{name}: wall", "s", wall[ours], wall[theirs], max_extra=allowed_s))
            table.append(Row(f"{name}: CPU", "s", cpu[ours], cpu[theirs]))
    switchover = wall[SWITCHOVER, WORKING_TREE]
    no_op = wall[NO_OP, WORKING_TREE]
    return [*table, Row(f"{SWITCHOVER} against {NO_OP}", "s", switchover, no_op, max_ratio=MAX_SWITCHOVER_RATIO)]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("revisions", __doc__)
    parser.add_argument(
        "revisions", nargs="*", default=[RELEASE], help=f"Git revisions or releases (default: {RELEASE})"
    )
    parser.add_argument("--keys", type=int, default=200_000, help="number of initial keys (default: %(default)s)")
    parser.add_argument("--quick", action="store_true", help="omit the scaling and the rollout")
    arguments = parser.parse_args()
    updates = QUICK_UPDATES if arguments.quick else tuple(CHANGES)
    samples: list[Sample] = []
    with ExitStack() as folders:
        others = {revision: folders.enter_context(checkout(revision)) for revision in arguments.revisions}
        for _ in range(arguments.runs):
            for revision, folder in {**others, WORKING_TREE: CHECKOUT}.items():
                with temporary_sandbox(Kube(), "revisions", folder) as sandbox:
                    samples += measure(sandbox, revision, arguments.keys, updates)
    if arguments.keep:
        save("revisions", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
