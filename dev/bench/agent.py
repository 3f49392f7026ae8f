"""Recovery of a cluster from faults without `pulumi up`, and the resource usage of idle agents.

The scenarios inject faults into three shards with one replica each, while a client writes every 5 ms. Each reports
lost writes, the write gap, and the time until the cluster is healthy again. The baseline of a kill is Valkey's own
failover, with all agents frozen. The baseline of a Pod deletion is a planned switchover.
"""

import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain

from dev.bench.baseline import cluster as baseline_cluster
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness import pod_processes
from tests.e2e.harness.client import Client
from tests.e2e.harness.fault_injector import FaultInjector
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.pod_processes import AGENT
from tests.e2e.harness.sandbox import INSTANCE, small

NODE_TIMEOUT_MS = 2000
FAILOVER_GAP_MS = NODE_TIMEOUT_MS + 1500.0
TARGET_IDLE_MEMORY_MIB, TARGET_IDLE_CPU_PERCENT = 64.0, 0.5
RECOVERY_TIMEOUT_S = 90.0
#: How long the client writes before a fault. This is long enough for an RDB snapshot with `save 1 1`.
BEFORE_S = 2.0
#: How long the agents stay frozen in the baseline. This is long enough for Valkey's own election.
FROZEN_S = 6.0


@dataclass(frozen=True)
class Scenario:
    """A fault and its targets, where None means no target.

    Attributes:
        spec: Overrides keys of the instance spec. Consecutive scenarios with the same overrides share a cluster.
        baseline: The action that is measured in place of `inject` for comparison, right after the scenario.
        wait_replicas: The argument of the `WAIT` after each write, or 0 for no `WAIT`.
        min_age_s: How long the cluster must have been running before the fault.
        under_load: If false, the client writes a fixed set of keys before the fault and nothing during it.
        or_gap_ratio: A gap above `max_gap_ms` is accepted up to this multiple of the baseline's median gap.
    """

    name: str
    spec: dict[str, object]
    inject: Callable[[FaultInjector], None]
    baseline: Callable[[FaultInjector], None] | None = None
    wait_replicas: int = 0
    min_age_s: float = 0.0
    under_load: bool = True
    max_lost_writes: int | None = None
    max_gap_ms: float | None = None
    or_gap_ratio: float = 0.0


@dataclass(frozen=True)
class Recovery:
    """One run of one scenario. `lost_writes` and `recovery_s` are None if the cluster did not recover in time."""

    scenario: str
    baseline: bool
    lost_writes: int | None
    gap_ms: float
    recovery_s: float | None
    core_ms: float = field(default_factory=core_ms)


@dataclass(frozen=True)
class IdleUsage:
    """The resource usage of one idle agent. `cpu_percent` is relative to one core."""

    memory_mib: float
    cpu_percent: float


Sample = Recovery | IdleUsage


def _kill_primary(shard: int) -> Callable[[FaultInjector], None]:
    return lambda cluster: cluster.kill([cluster.primaries()[shard]])


def _kill_primary_without_agents(cluster: FaultInjector) -> None:
    primary = cluster.primaries()[0]
    agents = pod_processes.find(cluster.namespace, AGENT).values()
    try:
        for agent in agents:
            agent.freeze()
        cluster.kill([primary])
        time.sleep(FROZEN_S)
    finally:
        for agent in agents:
            agent.thaw()


def _kill_all_primaries(cluster: FaultInjector) -> None:
    cluster.kill(cluster.primaries())


def _delete_primary_pod(cluster: FaultInjector) -> None:
    cluster.delete(cluster.primaries()[:1])


def _switch_over(cluster: FaultInjector) -> None:
    baseline_cluster.switchover(cluster.kube, cluster.namespace, 0)


def _delete_all_pods(cluster: FaultInjector) -> None:
    cluster.delete(cluster.nodes())


_CONFIG = {"cluster-node-timeout": NODE_TIMEOUT_MS}
_IN_MEMORY: dict[str, object] = {"config": _CONFIG}
_AOF: dict[str, object] = {**_IN_MEMORY, "persistence": {"size": "64Mi"}}
_RDB: dict[str, object] = {**_AOF, "config": {**_CONFIG, "appendonly": "no", "save": "1 1"}}

#: The order and the shards ensure that no container is killed twice, because the kubelet delays a second restart.
SCENARIOS = (
    Scenario(
        "kill a primary",
        _IN_MEMORY,
        _kill_primary(0),
        baseline=_kill_primary_without_agents,
        max_lost_writes=5,
        max_gap_ms=FAILOVER_GAP_MS,
    ),
    Scenario(
        "delete a primary's Pod",
        _IN_MEMORY,
        _delete_primary_pod,
        baseline=_switch_over,
        max_lost_writes=0,
        max_gap_ms=300,
        or_gap_ratio=3,
    ),
    Scenario(
        "kill a primary with WAIT 1",
        _IN_MEMORY,
        _kill_primary(1),
        wait_replicas=1,
        max_lost_writes=0,
        max_gap_ms=FAILOVER_GAP_MS,
    ),
    Scenario(
        "kill a primary after 60 s",
        _IN_MEMORY,
        _kill_primary(2),
        min_age_s=60,
        max_lost_writes=5,
        max_gap_ms=FAILOVER_GAP_MS,
    ),
    Scenario("kill all primaries", _IN_MEMORY, _kill_all_primaries),
    Scenario("delete all Pods", _IN_MEMORY, _delete_all_pods, under_load=False, max_lost_writes=0),
    Scenario("kill a primary with RDB", _RDB, _kill_primary(0), max_lost_writes=5, max_gap_ms=FAILOVER_GAP_MS),
    Scenario("delete all Pods with AOF", _AOF, _delete_all_pods, under_load=False, max_lost_writes=0),
)


def measure(kube: Kube, scenarios: Sequence[Scenario]) -> Iterator[Recovery]:
    """Run each scenario and its baseline once. Deploy a new cluster for another spec, or if one does not recover."""
    pending = list(scenarios)
    while pending:
        spec = pending[0].spec
        with temporary_sandbox(kube, "agent") as sandbox:
            stack = sandbox.stack(config=small(agent={}, **spec))
            stack.up()
            deployed_at = time.monotonic()
            cluster = FaultInjector(kube, sandbox.namespace)
            client = sandbox.client(stack)
            while pending and pending[0].spec == spec:
                scenario = pending.pop(0)
                time.sleep(max(0.0, deployed_at + scenario.min_age_s - time.monotonic()))
                yield _inject(scenario, cluster, client, baseline=False)
                if scenario.baseline is not None and cluster.is_healthy():
                    yield _inject(replace(scenario, inject=scenario.baseline), cluster, client, baseline=True)
                if not cluster.is_healthy():
                    print(f"not healthy after {scenario.name!r}; see {sandbox.keep(scenario.name)}", flush=True)
                    break


def _inject(scenario: Scenario, cluster: FaultInjector, client: Client, *, baseline: bool) -> Recovery:
    if scenario.under_load:
        with client.writing(INSTANCE, wait=scenario.wait_replicas, every_ms=5, max_gap_ms=None) as writes:
            time.sleep(BEFORE_S)
            started = time.monotonic()
            scenario.inject(cluster)
            # Probe late and rarely, because probing competes with the writer for CPU.
            recovery_s = _recovery_s(cluster, started, delay_s=2.5, interval_s=0.5)
        acknowledged = list(writes.acknowledged)
        gap_ms = writes.gap_ms
    else:
        acknowledged = client.write(INSTANCE, 3000)
        started = time.monotonic()
        scenario.inject(cluster)
        recovery_s = _recovery_s(cluster, started)
        gap_ms = 0.0
    lost = len(client.lost(INSTANCE, acknowledged)) if recovery_s is not None else None
    return Recovery(scenario.name, baseline, lost, gap_ms, recovery_s)


def _recovery_s(
    cluster: FaultInjector, started: float, *, delay_s: float = 0.2, interval_s: float = 0.1
) -> float | None:
    """Return the seconds from `started` until the cluster is healthy, or None on timeout."""
    time.sleep(max(0.0, started + delay_s - time.monotonic()))
    while time.monotonic() - started < RECOVERY_TIMEOUT_S:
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
    table: list[Row] = []
    for scenario in SCENARIOS:
        if matching := [s for s in samples if isinstance(s, Recovery) and s.scenario == scenario.name]:
            table += _scenario_rows(scenario, matching)
    if idle := [s for s in samples if isinstance(s, IdleUsage)]:
        table += _idle_rows(idle)
    return table


def _scenario_rows(scenario: Scenario, samples: Sequence[Recovery]) -> Iterator[Row]:
    name = scenario.name
    ours = [s for s in samples if not s.baseline]
    if scenario.under_load:
        gaps = [s.gap_ms for s in ours]
        baseline = [s.gap_ms for s in samples if s.baseline]
        max_gap_ms = scenario.max_gap_ms
        if baseline and max_gap_ms is not None:
            max_gap_ms = max(max_gap_ms, round(scenario.or_gap_ratio * statistics.median(baseline)))
        # A run in which the cluster did not recover has no baseline, so the runs cannot be paired.
        yield Row(f"{name}: write gap", "ms", gaps, baseline if len(baseline) == len(gaps) else (), at_most=max_gap_ms)
    if lost := [s.lost_writes for s in ours if s.lost_writes is not None]:
        yield Row(f"{name}: lost writes", "", lost, at_most=scenario.max_lost_writes, every_run=True)
    recovery = [RECOVERY_TIMEOUT_S if s.recovery_s is None else s.recovery_s for s in ours]
    yield Row(f"{name}: recovery time", "s", recovery)
    yield Row(f"{name}: did not recover", "", [int(s.recovery_s is None) for s in ours], at_most=0, every_run=True)


def _idle_rows(idle: Sequence[IdleUsage]) -> list[Row]:
    memory = [usage.memory_mib for usage in idle]
    cpu = [usage.cpu_percent for usage in idle]
    return [
        Row("idle agent: memory", "MiB", memory, at_most=TARGET_IDLE_MEMORY_MIB, every_run=True),
        Row("idle agent: CPU", "%", cpu, at_most=TARGET_IDLE_CPU_PERCENT, every_run=True),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("agent", __doc__)
    parser.add_argument("--only", default="", help="run the scenarios that contain this text, and skip the idle agents")
    parser.add_argument(
        "--no-baseline", action="store_true", help="skip the kill with frozen agents and the switchover"
    )
    arguments = parser.parse_args()
    kube = Kube()
    samples = list[Sample]()
    scenarios = [scenario for scenario in SCENARIOS if arguments.only in scenario.name]
    if arguments.no_baseline:
        scenarios = [replace(scenario, baseline=None) for scenario in scenarios]
    for _ in range(arguments.runs):
        idle = [] if arguments.only else measure_idle(kube)
        for sample in chain(idle, measure(kube, scenarios)):
            samples.append(sample)
            print_sample(sample)
    if arguments.keep:
        save("agent", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
