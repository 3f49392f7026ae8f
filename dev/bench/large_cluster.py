"""Planning time, and the load and memory of the agents, in simulated clusters of up to 128 shards with 5 replicas.

The product's code runs against simulated nodes and a fake API server (tests/large_cluster), without Kubernetes. The
baseline of each metric is its value at the next smaller size, so the ratio shows how it grows.
"""

import multiprocessing
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from random import Random

from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.large_cluster import agents, planning
from tests.large_cluster.instance import REPLICAS, simulated_instance
from tests.large_cluster.process import AgentProcess, running_agent
from tests.large_cluster.skew import skewed
from valkeyctl.cli.load.rebalance import propose
from valkeyctl.dataplane.view import Phase

#: Each size has four times the Pods of the previous one.
SHARDS = (8, 32, 128)
#: The targets for the growth from one size to the next. The last two allow 25% for noise and rounding.
CONSTANT, LINEAR, QUADRATIC = 1.0, 5.0, 20.0
#: The agent with the highest rank makes its first attempt in the seventh minute of a rollout.
ROLLOUT_MINUTES = 7
#: The number of shards that each plan of `valkeyctl rebalance` starts from, as a share of its target.
REBALANCES = {"same shards": 1.0, "scale-out": 0.5}
IDLE_S = 4.0
KIB, MIB = 2**10, 2**20
REQUEST_MIB, LIMIT_MIB = 64.0, 256.0


@dataclass(frozen=True)
class Metric:
    """The unit of a metric, and its targets: for its growth, and for its value at every size."""

    unit: str
    growth: float | None = None
    at_most: float | None = None


METRICS: Mapping[str, Metric] = {
    # Every node lists every node in CLUSTER NODES, so the input of a pass is quadratic.
    **{f"reconcile pass, {name}": Metric("s", QUADRATIC) for name in planning.SCENARIOS},
    "valkeyctl status": Metric("s", QUADRATIC),
    **{f"valkeyctl rebalance, {name}": Metric("s", LINEAR) for name in REBALANCES},
    "idle agent: watches": Metric("", CONSTANT),
    "idle agent: other API requests": Metric("", at_most=0),
    "idle agent: CPU": Metric("%", at_most=2),
    "idle agent: memory": Metric("MiB", at_most=REQUEST_MIB),
    "leading agent: CPU per repair": Metric("s", QUADRATIC),
    "leading agent: API requests per repair": Metric("", LINEAR),
    "leading agent: peak memory": Metric("MiB", at_most=LIMIT_MIB),
    "rollout: API requests of all agents": Metric("per min", LINEAR),
    "rollout: API responses to all agents": Metric("KiB per min", LINEAR),
    "status write: watch events": Metric("", CONSTANT),
    "status write: bytes to all agents": Metric("KiB", LINEAR),
    "replaced Pod: peer requests": Metric("", CONSTANT),
    "replaced Pod: peer responses": Metric("KiB", LINEAR),
    "takeover decision: peer requests": Metric("", LINEAR),
}


@dataclass(frozen=True)
class Sample:
    """One run at one size. `values` has an entry for each of `METRICS`."""

    shards: int
    values: dict[str, float]
    core_ms: float


def measure_planning(shards: int) -> dict[str, float]:
    """Return the CPU time of the slowest pass of each scenario, and that of `valkeyctl status`."""
    values: dict[str, float] = {}
    with simulated_instance(shards) as instance:
        instance.create_pods()
        started = time.process_time()
        overview = planning.run_status(instance)
        values["valkeyctl status"] = time.process_time() - started
        if overview.phase != Phase.READY:
            raise RuntimeError(f"the simulated cluster is {overview.phase}: {overview.problem or overview.todo}")
        for name, scenario in planning.SCENARIOS.items():
            passes = planning.run_passes(instance.servers, scenario(shards))
            values[f"reconcile pass, {name}"] = max(one.cpu_s for one in passes)
    for name, share in REBALANCES.items():
        measured = skewed(int(shards * share), Random(0))  # noqa: S311 - test data
        started = time.process_time()
        propose(measured, "valkey", "sessions", "cpu", shards)
        values[f"valkeyctl rebalance, {name}"] = time.process_time() - started
    return values


def measure_traffic(shards: int) -> dict[str, float]:
    """Return the requests of all agents to the API server and to each other."""
    with simulated_instance(shards) as instance, tempfile.TemporaryDirectory() as folder:
        rollout = agents.api_traffic(instance, minutes=ROLLOUT_MINUTES, rollout=True)
        status = agents.status_events(instance)
        replaced = agents.peer_traffic_of_replaced_pod(instance, Path(folder))
        return {
            "rollout: API requests of all agents": max(minute.count for minute in rollout),
            "rollout: API responses to all agents": max(minute.received_bytes for minute in rollout) / KIB,
            "status write: watch events": status.count,
            "status write: bytes to all agents": status.received_bytes / KIB,
            "replaced Pod: peer requests": replaced.count,
            "replaced Pod: peer responses": replaced.received_bytes / KIB,
            "takeover decision: peer requests": agents.peer_traffic_of_takeover(instance).count,
        }


def measure_agent(agent: AgentProcess) -> dict[str, float]:
    """Return the cost of a real agent while it is idle, and while it leads the reconcile after a node has failed."""
    fake = agent.instance.fake
    agent.wait_until_idle()
    cpu_s = agent.cpu_s
    requests = fake.requests
    time.sleep(IDLE_S)
    idle = {
        "idle agent: watches": agent.watches,
        "idle agent: other API requests": fake.requests - requests,
        "idle agent: CPU": (agent.cpu_s - cpu_s) / IDLE_S * 100,
        "idle agent: memory": agent.memory_mib,
    }
    cpu_s = agent.cpu_s
    requests = fake.requests
    agent.lead_reconcile()
    return idle | {
        "leading agent: CPU per repair": agent.cpu_s - cpu_s,
        "leading agent: API requests per repair": fake.requests - requests,
        "leading agent: peak memory": agent.peak_memory_mib,
    }


def measure() -> list[Sample]:
    """Return one sample per size."""
    with ExitStack() as stack:
        # The planner gets its own process, so that its CPU time excludes the other measurements.
        planner = stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))
        times = planner.map(measure_planning, SHARDS)
        processes: list[AgentProcess] = []
        for shards in SHARDS:
            instance = stack.enter_context(simulated_instance(shards))
            instance.create_pods()
            processes.append(stack.enter_context(running_agent(instance)))
        # The agents start meanwhile. These counts do not depend on the machine's load.
        traffic = [measure_traffic(shards) for shards in SHARDS]
        with ThreadPoolExecutor(len(processes)) as pool:
            usage = list(pool.map(measure_agent, processes))
    values = [one | two | three for one, two, three in zip(times, traffic, usage, strict=True)]
    return [
        Sample(shards, {name: round(float(one[name]), 3) for name in METRICS}, core_ms())
        for shards, one in zip(SHARDS, values, strict=True)
    ]


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    return [row for name in samples[0].values for row in _metric_rows(name, METRICS[name], samples)]


def _metric_rows(name: str, metric: Metric, samples: Sequence[Sample]) -> Iterator[Row]:
    smaller: list[float] = []
    for shards in SHARDS:
        values = [sample.values[name] for sample in samples if sample.shards == shards]
        growth = metric.growth if smaller and metric.growth else None
        baseline = smaller if growth else []
        if name.startswith("valkeyctl rebalance") and shards == SHARDS[-1]:  # Planning must not outlast observing.
            baseline = [one.values["valkeyctl status"] for one in samples if one.shards == shards]
            growth = 1.0
        yield Row(f"{name}: {shards}x{REPLICAS}", metric.unit, values, baseline, metric.at_most, max_ratio=growth)
        smaller = values


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    arguments = argument_parser("large_cluster", __doc__).parse_args()
    samples: list[Sample] = []
    for _ in range(arguments.runs):
        for sample in measure():
            samples.append(sample)
            print_sample(sample)
    if arguments.keep:
        save("large_cluster", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
