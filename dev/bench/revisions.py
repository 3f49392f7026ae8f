"""The wall time and the CPU time of each command, against other revisions of the project.

Each revision in turn deploys a 3x1 cluster on the same Kubernetes cluster, fills it, changes it under a writer, and
destroys it. The CPU time is that of the whole machine, so it includes the Pods and Kubernetes itself.

`--disruptions` instead measures a rollout, and a primary's Pod that is deleted or falls silent. Its writer corrects
only the slot that a `MOVED` names.
"""

import os
import re
import sys
import time
from collections import Counter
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
from tests.e2e.harness import pod_processes, probe
from tests.e2e.harness.client import minimal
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
POD_STARTS = {"create": 1, "scale-out": 1, "rollout": 4}
ROLLOUT, DELETION, SILENCE = "rollout", "delete a primary's Pod", "write gap of a silent Pod"
#: The targets of the commands and of `--disruptions`, by the release to which they refer.
MAX_RATIOS = {"0.4.0": {ROLLOUT: 0.55, "create": 0.75, "scale-in": 0.7, NO_OP: 0.75}}
MAX_DISRUPTION_RATIOS = {"0.3.0": {ROLLOUT: 1 / 2, DELETION: 1 / 3}}
MAX_GAPS_S = {SILENCE: 4}
SMALL_VALUE_BYTES = 100
SILENCE_S = 15
REQUEST_METRIC = re.compile(r'^apiserver_request_total\{.*,resource="(\w*)".*,verb="(\w+)".*\} (\S+)$', re.MULTILINE)
LISTED_RESOURCES = ("pods", "statefulsets")


@dataclass(frozen=True)
class Sample:
    """One operation of one revision. `requests` counts the API requests of all clients, and `lists` some of them."""

    revision: str
    operation: str
    wall_s: float
    cpu_s: float
    core_ms: float = field(default_factory=core_ms)
    requests: int = 0
    lists: dict[str, int] = field(default_factory=dict[str, int])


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
    pods = [f"{INSTANCE}-s{shard}-{ordinal}" for shard in range(SHARDS) for ordinal in range(REPLICAS + 1)]
    yield timed("delete all Pods", partial(_replace_pods, sandbox, pods))
    yield timed("destroy", stack.destroy)


def measure_disruptions(sandbox: Sandbox, revision: str, keys: int) -> Iterator[Sample]:
    """Cause each disruption once. Raises AssertionError for a failure, or if a planned one loses a write."""
    stack = sandbox.stack(config=small(shards=SHARDS, replicas=REPLICAS, resources=RESOURCES))
    stack.up()
    client = sandbox.client(stack)
    client.fill(INSTANCE, keys, SMALL_VALUE_BYTES)
    writing = partial(client.writing, minimal(INSTANCE), every_ms=20, max_gap_ms=None)
    with writing() as writes:
        yield _timed(revision, DELETION, partial(_replace_pods, sandbox, [_find_primary(sandbox)]))
        stack.merge(INSTANCE, **CHANGES[ROLLOUT])
        yield _timed(revision, ROLLOUT, partial(stack.up, timeout_s=ROLLOUT_TIMEOUT_S))
    if lost := client.lost(INSTANCE, writes.acknowledged):
        raise AssertionError(f"{revision} lost {len(lost)} acknowledged writes")
    primary = _find_primary(sandbox)
    with ExitStack() as frozen, writing() as writes:
        for pattern in (pod_processes.AGENT, pod_processes.SERVER):
            process = pod_processes.one(sandbox.namespace, primary, pattern)
            frozen.callback(process.thaw)
            process.freeze()
        time.sleep(SILENCE_S)
    gap = Sample(revision, SILENCE, round(writes.gap_ms / 1000, 2), cpu_s=0)
    print_sample(gap)
    yield gap


def _find_primary(sandbox: Sandbox) -> str:
    """Wait until the cluster is Ready, and return the name of a primary's Pod."""
    nodes = probe.eventually_ready(sandbox.kube, sandbox.namespace, INSTANCE, SHARDS, timeout_s=ROLLOUT_TIMEOUT_S)
    return min(node.pod for node in nodes.values() if node.is_primary)


def _replace_pods(sandbox: Sandbox, pods: Sequence[str]) -> None:
    """Delete the Pods at once, and wait until their replacements are Ready."""
    delete_pods(sandbox.kube, sandbox.namespace, pods)
    wait = ("wait", "--for=condition=Ready", f"--timeout={ROLLOUT_TIMEOUT_S}s", "pod", *pods)
    sandbox.kube.kubectl(sandbox.namespace, *wait, timeout_s=ROLLOUT_TIMEOUT_S)


def _timed(revision: str, operation: str, action: Callable[[], object]) -> Sample:
    requests_before = _count_requests()
    started = time.monotonic()
    busy_before = _busy_s()
    action()
    wall_s = round(time.monotonic() - started, 2)
    cpu_s = round(_busy_s() - busy_before, 2)
    requests = _count_requests() - requests_before
    lists = {resource: requests[resource, "LIST"] for resource in LISTED_RESOURCES}
    sample = Sample(revision, operation, wall_s, cpu_s, requests=requests.total(), lists=lists)
    print_sample(sample)
    return sample


def _count_requests() -> Counter[tuple[str, str]]:
    """Return the requests that the API server has completed since it started, by resource and verb."""
    metrics = Kube().kubectl("default", "get", "--raw", "/metrics")
    requests = Counter[tuple[str, str]]()
    for resource, verb, count in REQUEST_METRIC.findall(metrics):
        requests[resource, verb] += int(float(count))
    return requests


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
            if ratio := MAX_RATIOS.get(revision, {}).get(operation):
                table.append(Row(f"{name}: wall", "s", wall[ours], wall[theirs], max_ratio=ratio))
            else:
                table.append(Row(f"{name}: wall", "s", wall[ours], wall[theirs], max_extra=allowed_s))
            table.append(Row(f"{name}: CPU", "s", cpu[ours], cpu[theirs]))
    switchover = wall[SWITCHOVER, WORKING_TREE]
    no_op = wall[NO_OP, WORKING_TREE]
    return [*table, Row(f"{SWITCHOVER} against {NO_OP}", "s", switchover, no_op, max_ratio=MAX_SWITCHOVER_RATIO)]


def disruption_rows(samples: Sequence[Sample]) -> list[Row]:
    """Compare the disruptions of the working tree with those of each other revision."""
    wall: dict[tuple[str, str], list[float]] = {}
    for sample in samples:
        wall.setdefault((sample.operation, sample.revision), []).append(sample.wall_s)
    return [
        Row(
            f"{operation} against {revision}",
            "s",
            wall[operation, WORKING_TREE],
            baseline,
            at_most=MAX_GAPS_S.get(operation),
            max_ratio=MAX_DISRUPTION_RATIOS.get(revision, {}).get(operation),
        )
        for (operation, revision), baseline in wall.items()
        if revision != WORKING_TREE
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("revisions", __doc__)
    parser.add_argument(
        "revisions", nargs="*", default=[RELEASE], help=f"Git revisions or releases (default: {RELEASE})"
    )
    parser.add_argument("--keys", type=int, default=200_000, help="number of initial keys (default: %(default)s)")
    parser.add_argument("--quick", action="store_true", help="omit the scaling and the rollout")
    parser.add_argument("--disruptions", action="store_true", help="measure disruptions instead of the commands")
    arguments = parser.parse_args()
    if arguments.disruptions and arguments.keep:
        parser.error("--keep stores only the times of the commands; omit it with --disruptions")
    updates = QUICK_UPDATES if arguments.quick else tuple(CHANGES)
    samples: list[Sample] = []
    with ExitStack() as folders:
        others = {revision: folders.enter_context(checkout(revision)) for revision in arguments.revisions}
        for _ in range(arguments.runs):
            for revision, folder in {**others, WORKING_TREE: CHECKOUT}.items():
                with temporary_sandbox(Kube(), "revisions", folder) as sandbox:
                    if arguments.disruptions:
                        samples += measure_disruptions(sandbox, revision, arguments.keys)
                    else:
                        samples += measure(sandbox, revision, arguments.keys, updates)
    if arguments.keep:
        save("revisions", samples)
    return report(disruption_rows(samples) if arguments.disruptions else rows(samples))


if __name__ == "__main__":
    sys.exit(main())
