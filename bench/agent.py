"""Recovery of a cluster from faults without `pulumi up`, and the resource usage of idle agents.

Each scenario deploys three shards with one replica each and injects a fault while a client writes every 5 ms. It
reports lost writes, the write gap, and the time until the cluster is healthy again. The baseline is the same cluster
with all agents frozen.
"""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass

from bench.namespaces import temporary_sandbox
from bench.record import argument_parser, print_sample, save
from bench.table import Row, report
from tests.e2e.harness import pod_processes
from tests.e2e.harness.client import Client
from tests.e2e.harness.fault_injector import FaultInjector
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.pod_processes import AGENT
from tests.e2e.harness.sandbox import INSTANCE, small

NODE_TIMEOUT_MS = 2000
FAILOVER_GAP_MS = NODE_TIMEOUT_MS + 1500.0
TARGET_IDLE_MEMORY_MIB, TARGET_IDLE_CPU_PERCENT = 48.0, 0.5
RECOVERY_TIMEOUT_S = 90.0
#: Without agents, a cluster recovers either quickly or never.
BASELINE_RECOVERY_TIMEOUT_S = 20.0
#: How long the client writes after the fault. This is long enough for Valkey's own election.
AFTER_S = 8.0


@dataclass(frozen=True)
class Scenario:
    """A fault and its targets, where None means no target.

    `spec` overrides keys of the instance spec. `wait_replicas` is the argument of the `WAIT` after each write, or 0 for
    no `WAIT`. `before_s` is how long the client writes before the fault. If `under_load` is false, the client writes a
    fixed set of keys before the fault and nothing during it.
    """

    name: str
    spec: dict[str, object]
    inject: Callable[[FaultInjector], None]
    wait_replicas: int = 0
    before_s: float = 3.0
    under_load: bool = True
    max_lost_writes: int | None = None
    max_gap_ms: float | None = None
    max_recovery_s: float | None = None


@dataclass(frozen=True)
class Sample:
    """One run of one scenario. `lost_writes` and `recovery_s` are None if the cluster did not recover in time."""

    scenario: str
    baseline: bool
    lost_writes: int | None
    gap_ms: float
    recovery_s: float | None


@dataclass(frozen=True)
class IdleUsage:
    """The resource usage of one idle agent. `cpu_percent` is relative to one core."""

    memory_mib: float
    cpu_percent: float


def _kill_primary(cluster: FaultInjector) -> None:
    cluster.kill(cluster.primaries()[:1])


def _kill_all_primaries(cluster: FaultInjector) -> None:
    cluster.kill(cluster.primaries())


def _delete_primary_pod(cluster: FaultInjector) -> None:
    cluster.delete(cluster.primaries()[:1])


def _delete_all_pods(cluster: FaultInjector) -> None:
    cluster.delete(cluster.nodes())


_CONFIG = {"cluster-node-timeout": NODE_TIMEOUT_MS}
_IN_MEMORY: dict[str, object] = {"config": _CONFIG}
_AOF: dict[str, object] = {**_IN_MEMORY, "persistence": {"size": "64Mi"}}
_RDB: dict[str, object] = {**_AOF, "config": {**_CONFIG, "appendonly": "no", "save": "1 1"}}

SCENARIOS = (
    Scenario("kill a primary", _IN_MEMORY, _kill_primary, max_lost_writes=5, max_gap_ms=FAILOVER_GAP_MS),
    Scenario(
        "kill a primary after 60 s",
        _IN_MEMORY,
        _kill_primary,
        before_s=60,
        max_lost_writes=5,
        max_gap_ms=FAILOVER_GAP_MS,
    ),
    Scenario("kill a primary with RDB", _RDB, _kill_primary, max_lost_writes=5, max_gap_ms=FAILOVER_GAP_MS),
    Scenario(
        "kill a primary with WAIT 1",
        _IN_MEMORY,
        _kill_primary,
        wait_replicas=1,
        max_lost_writes=0,
        max_gap_ms=FAILOVER_GAP_MS,
    ),
    Scenario("kill all primaries", _IN_MEMORY, _kill_all_primaries),
    Scenario(
        "delete a primary's Pod", _IN_MEMORY, _delete_primary_pod, max_lost_writes=0, max_gap_ms=300, max_recovery_s=8
    ),
    Scenario("delete all Pods", _IN_MEMORY, _delete_all_pods, under_load=False, max_recovery_s=12),
    Scenario(
        "delete all Pods with AOF", _AOF, _delete_all_pods, under_load=False, max_lost_writes=0, max_recovery_s=15
    ),
)


def measure(kube: Kube, scenario: Scenario, *, baseline: bool) -> Sample:
    """Run one scenario on a new cluster. For the baseline, freeze the agents first."""
    with temporary_sandbox(kube, "agent") as sandbox:
        stack = sandbox.stack(config=small(agent={}, **scenario.spec))
        stack.up()
        client = sandbox.client(stack)
        frozen = list(pod_processes.find(sandbox.namespace, AGENT).values()) if baseline else []
        try:
            for process in frozen:
                process.freeze()
            return _inject(scenario, FaultInjector(kube, sandbox.namespace), client, baseline=baseline)
        finally:
            for process in frozen:
                process.thaw()


def _inject(scenario: Scenario, cluster: FaultInjector, client: Client, *, baseline: bool) -> Sample:
    timeout_s = BASELINE_RECOVERY_TIMEOUT_S if baseline else RECOVERY_TIMEOUT_S
    if scenario.under_load:
        writer = client.writing(INSTANCE, wait=scenario.wait_replicas, every_ms=5, max_gap_ms=None)
        with ThreadPoolExecutor(1) as pool, writer as writes:
            time.sleep(scenario.before_s)
            started = time.monotonic()
            scenario.inject(cluster)
            # Probe late and rarely, because probing competes with the writer for CPU.
            recovery = pool.submit(_recovery_s, cluster, started, timeout_s, delay_s=2.5, interval_s=0.5)
            time.sleep(max(0.0, AFTER_S - (time.monotonic() - started)))
        recovery_s, acknowledged, gap_ms = recovery.result(), list(writes.acknowledged), writes.gap_ms
    else:
        acknowledged = client.write(INSTANCE, 3000)
        started = time.monotonic()
        scenario.inject(cluster)
        recovery_s, gap_ms = _recovery_s(cluster, started, timeout_s), 0.0
    lost = len(client.lost(INSTANCE, acknowledged)) if recovery_s is not None else None
    return Sample(scenario.name, baseline, lost, gap_ms, recovery_s)


def _recovery_s(
    cluster: FaultInjector, started: float, timeout_s: float, *, delay_s: float = 0.2, interval_s: float = 0.1
) -> float | None:
    """Return the seconds from `started` until the cluster is healthy, or None on timeout."""
    time.sleep(delay_s)
    while time.monotonic() - started < timeout_s:
        if cluster.is_healthy():
            return round(time.monotonic() - started, 1)
        time.sleep(interval_s)
    return None


def measure_idle(kube: Kube, seconds: float = 60.0) -> list[IdleUsage]:
    """Return the resource usage of each agent of an idle cluster."""
    with temporary_sandbox(kube, "idle") as sandbox:
        sandbox.stack(config=small(agent={})).up()
        time.sleep(10)
        agents = pod_processes.find(sandbox.namespace, AGENT)
        cpu_before = {pod: agent.cpu_s for pod, agent in agents.items()}
        time.sleep(seconds)
        return [
            IdleUsage(round(agent.memory_bytes / 2**20, 1), round((agent.cpu_s - cpu_before[pod]) / seconds * 100, 2))
            for pod, agent in agents.items()
        ]


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    return [
        row
        for scenario in SCENARIOS
        if (matching := [sample for sample in samples if sample.scenario == scenario.name])
        for row in _scenario_rows(scenario, matching)
    ]


def _scenario_rows(scenario: Scenario, samples: Sequence[Sample]) -> Iterator[Row]:
    name = scenario.name
    ours, baseline = [s for s in samples if not s.baseline], [s for s in samples if s.baseline]
    if scenario.under_load:
        gaps = [s.gap_ms for s in ours], [s.gap_ms for s in baseline]
        yield Row(f"{name}: write gap", "ms", *gaps, at_most=scenario.max_gap_ms)
    if lost := [s.lost_writes for s in ours if s.lost_writes is not None]:
        yield Row(f"{name}: lost writes", "", lost, at_most=scenario.max_lost_writes, every_run=True)
    recovery = [RECOVERY_TIMEOUT_S if s.recovery_s is None else s.recovery_s for s in ours]
    yield Row(f"{name}: recovery time", "s", recovery, at_most=scenario.max_recovery_s)
    timeouts = [int(s.recovery_s is None) for s in ours], [int(s.recovery_s is None) for s in baseline]
    yield Row(f"{name}: did not recover", "", *timeouts, at_most=0, every_run=True)


def _idle_rows(idle: Sequence[IdleUsage]) -> list[Row]:
    if not idle:
        return []
    memory, cpu = [usage.memory_mib for usage in idle], [usage.cpu_percent for usage in idle]
    return [
        Row("idle agent: memory", "MiB", memory, at_most=TARGET_IDLE_MEMORY_MIB, every_run=True),
        Row("idle agent: CPU", "%", cpu, at_most=TARGET_IDLE_CPU_PERCENT, every_run=True),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("agent", __doc__)
    parser.add_argument("--only", default="", help="run the scenarios that contain this text, and skip the idle agents")
    parser.add_argument("--no-baseline", action="store_true", help="skip the runs with frozen agents")
    arguments = parser.parse_args()
    kube, samples = Kube(), list[Sample]()
    scenarios = [scenario for scenario in SCENARIOS if arguments.only in scenario.name]
    idle = [] if arguments.only else measure_idle(kube)
    for usage in idle:
        print_sample(usage)
    for _ in range(arguments.runs):
        for scenario in scenarios:
            # The scenarios with a recovery target delete Pods. New Pods start new agents, so they have no baseline.
            with_baseline = not arguments.no_baseline and scenario.max_recovery_s is None
            for baseline in (False, True) if with_baseline else (False,):
                samples.append(measure(kube, scenario, baseline=baseline))
                print_sample(samples[-1])
    if arguments.keep:
        save("agent", samples, idle=[asdict(usage) for usage in idle])
    return report([*rows(samples), *_idle_rows(idle)])


if __name__ == "__main__":
    sys.exit(main())
