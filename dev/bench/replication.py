"""Creation, planned changes and failover of a replication group.

The topologies are `replica` (three members, Lease failover) and `failover` (three members, three Sentinels). After the
first `pulumi up --skip-preview`, a client writes through the `rw` Service every 5 ms during a switchover, a rollout, a
kill -9 of the primary's server, a forced deletion of its Pod, and a freeze of the primary's server and agent.

The baseline for creation applies the same manifests with kubectl and configures them with valkey-cli. The baseline for
the other scenarios of `failover` is a second client that discovers the primary through the Sentinels.
"""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any

from dev.bench.baseline import replication as baseline_replication
from dev.bench.baseline.common import export_manifests
from dev.bench.namespaces import baseline_namespace, temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness import pod_processes, replication_probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.pod_processes import AGENT, SERVER
from tests.e2e.harness.replication import (
    ARCHITECTURES,
    FAILOVER,
    REPLICA,
    ReplicationGroup,
    client_of,
    sentinel_section,
    small,
)
from tests.e2e.harness.sandbox import INSTANCE
from tests.e2e.harness.writer import find_split_brain
from valkey_components.config.versions import DEFAULT_VERSION
from valkeyctl.dataplane.sentinel.model import Parameters

CREATE = "create"
SWITCHOVER = "switchover"
ROLLOUT = "rollout"
KILL = "kill"
DELETE = "delete"
FREEZE = "freeze"
FAULTS = (KILL, DELETE, FREEZE)
REPLICAS, SENTINELS = 2, 3
LEASE_S = 10.0
MAX_CREATE_RATIO = 1.6
#: Targets for the median write gap. The Lease duration and `downAfterMilliseconds` have their defaults.
TARGET_GAP_MS = {
    **{(architecture, scenario): 1000.0 for architecture in ARCHITECTURES for scenario in (SWITCHOVER, ROLLOUT)},
    **dict.fromkeys([(FAILOVER, KILL), (REPLICA, KILL), (REPLICA, DELETE)], 2500.0),
    (REPLICA, FREEZE): (LEASE_S + 2) * 1000,
}
#: Target for the slowest Sentinel failover: from kill -9 until the `rw` Service accepts writes again.
TARGET_SENTINEL_FAILOVER_S = 15.0
#: Replication is asynchronous, so a fault may lose the last few acknowledged writes.
MAX_LOST_WRITES = {SWITCHOVER: 0, ROLLOUT: 0, KILL: 5, DELETE: 5, FREEZE: 5}
#: How long the client writes before each scenario, and after a fault.
BEFORE_S, AFTER_S = 2.0, 15.0


@dataclass(frozen=True)
class Sample:
    """One scenario, measured for the product or for the baseline.

    `gap_ms` is the longest interval between two acknowledged writes. `stale_primaries` counts the servers that accepted
    a write after their successor had acknowledged one. `version` is the Valkey version in the spec.
    """

    architecture: str
    scenario: str
    baseline: bool
    seconds: float
    lost_writes: int = 0
    gap_ms: float = 0.0
    stale_primaries: int = 0
    version: str = DEFAULT_VERSION
    core_ms: float = field(default_factory=core_ms)


@dataclass
class Scenarios:
    """The scenarios of one run, which share one replication group. Every spec includes the keys of `base_config`."""

    group: ReplicationGroup
    base_config: dict[str, Any]

    def switchover(self) -> Iterator[Sample]:
        """Set `primary` to the ordinal of a replica."""
        ordinal = int(self.group.ready().replicas[0].pod[-1])
        return self._measure(SWITCHOVER, lambda: self.group.deploy(**self.base_config, primary=ordinal))

    def rollout(self) -> Iterator[Sample]:
        """Replace every server Pod."""
        return self._measure(ROLLOUT, lambda: self.group.deploy(**self.base_config, restart="now"))

    def kill(self) -> Iterator[Sample]:
        """Send SIGKILL to the primary's server. Its Pod and its agent keep running."""
        primary = self.group.primary()
        return self._measure(KILL, lambda: self.group.kill_server(primary))

    def delete(self) -> Iterator[Sample]:
        """Delete the primary's Pod without a grace period."""
        primary = self.group.primary()
        return self._measure(DELETE, lambda: self.group.delete([primary], grace_s=0))

    def freeze(self) -> Iterator[Sample]:
        """Freeze the primary's server and agent. To the other members this is the loss of a Kubernetes node."""
        primary = self.group.primary()
        processes = [pod_processes.one(self.group.namespace, primary, kind) for kind in (AGENT, SERVER)]

        def freeze() -> None:
            for process in processes:
                process.freeze()

        def thaw() -> None:
            for process in processes:
                process.thaw()

        try:
            yield from self._measure(FREEZE, freeze, thaw)
        finally:
            thaw()

    def _measure(
        self, scenario: str, action: Callable[[], object], undo: Callable[[], object] = lambda: None
    ) -> Iterator[Sample]:
        """Run `action` and `undo` under the writers, wait until the group is healthy, and yield a sample per writer."""
        group = self.group
        with ExitStack() as writers:
            addresses = [server.ip for server in group.ready().servers.values()]
            # Only writes sent directly to each Pod can reveal two primaries at the same time.
            direct_writes = (
                [writers.enter_context(group.client.writing_directly(addresses))] if scenario == FREEZE else []
            )
            records = writers.enter_context(group.writing(every_ms=5))
            time.sleep(BEFORE_S)
            started = time.monotonic()
            action()
            seconds = time.monotonic() - started
            # Sleep instead of polling, because probing competes with the writers for CPU.
            time.sleep(max(0.5, AFTER_S - seconds if scenario in FAULTS else 0.0))
            undo()
        group.healed()
        # The first record is that of the `rw` Service. The second, if there is one, is that of the Sentinel client.
        for record, baseline in zip(records, (False, True), strict=False):
            yield Sample(
                group.architecture,
                scenario,
                baseline,
                seconds=round(seconds, 2),
                lost_writes=len(group.missing([record])),
                gap_ms=record.gap_ms,
                stale_primaries=len(find_split_brain(direct_writes)) if direct_writes and not baseline else 0,
                version=self.base_config["version"],
            )


SCENARIOS = {
    SWITCHOVER: Scenarios.switchover,
    ROLLOUT: Scenarios.rollout,
    KILL: Scenarios.kill,
    DELETE: Scenarios.delete,
    FREEZE: Scenarios.freeze,
}


def measure(
    kube: Kube, architecture: str, names: Sequence[str], *, version: str, with_baseline: bool
) -> Iterator[Sample]:
    """Create a replication group, run the named scenarios on it, and then time the baseline's creation."""
    sentinels = SENTINELS if architecture == FAILOVER else 0
    with temporary_sandbox(kube, architecture) as sandbox:
        # `agent={}` selects the default agent image. Every later spec must repeat it, or it would start a rollout.
        base_config: dict[str, Any] = {"agent": {}, "version": version}
        if sentinels:
            base_config["sentinel"] = sentinel_section(downAfterMilliseconds=Parameters.down_after_ms)
        stack = sandbox.stack(config=small(architecture, **base_config))
        seconds = stack.up().seconds
        replication_probe.assert_ready(kube, stack.namespace, INSTANCE, REPLICAS, sentinels)
        yield Sample(architecture, CREATE, baseline=False, seconds=round(seconds, 2), version=version)
        manifests = export_manifests(kube, stack.namespace)
        group = ReplicationGroup(sandbox, stack, client_of(sandbox, stack), architecture, REPLICAS, sentinels)
        scenarios = Scenarios(group, base_config)
        for name in names:
            yield from SCENARIOS[name](scenarios)
        stack.destroy()
        if with_baseline:
            with baseline_namespace(kube, sandbox.namespace) as namespace:
                seconds = baseline_replication.create(kube, namespace, manifests, REPLICAS, sentinels)
                yield Sample(architecture, CREATE, baseline=True, seconds=round(seconds, 2), version=version)


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    groups: dict[tuple[str, str], list[Sample]] = {}
    for sample in samples:
        groups.setdefault((sample.architecture, sample.scenario), []).append(sample)
    return [row for key, group in groups.items() for row in _scenario_rows(*key, group)]


def _scenario_rows(architecture: str, scenario: str, samples: Sequence[Sample]) -> Iterator[Row]:
    def row(name: str, unit: str, value: Callable[[Sample], float], *, compare: bool = True, **targets: Any) -> Row:
        ours = [value(sample) for sample in samples if not sample.baseline]
        baseline = [value(sample) for sample in samples if compare and sample.baseline]
        return Row(f"{architecture}, {scenario}: {name}", unit, ours, baseline, **targets)

    key = (architecture, scenario)
    if scenario not in FAULTS:
        # Both clients observe the same update, so only the creation has a baseline with its own duration.
        max_ratio = MAX_CREATE_RATIO if any(s.baseline and s.scenario == CREATE for s in samples) else None
        yield row("time", "s", lambda s: s.seconds, compare=scenario == CREATE, max_ratio=max_ratio)
    if scenario != CREATE:
        yield row("write gap", "ms", lambda s: s.gap_ms, at_most=TARGET_GAP_MS.get(key))
        yield row("lost writes", "", lambda s: s.lost_writes, at_most=MAX_LOST_WRITES[scenario], every_run=True)
    if key == (FAILOVER, KILL):
        target = TARGET_SENTINEL_FAILOVER_S
        yield row("Sentinel failover", "s", lambda s: s.gap_ms / 1000, at_most=target, every_run=True)
    if scenario == FREEZE:
        # Only Lease failover fences a thawed primary. With Sentinel it accepts writes until it is reconfigured.
        allowed = 0 if architecture == REPLICA else None
        yield row("stale primaries", "", lambda s: s.stale_primaries, compare=False, at_most=allowed, every_run=True)


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("replication", __doc__)
    parser.add_argument(
        "--architectures", default=",".join(ARCHITECTURES), help="comma-separated (default: %(default)s)"
    )
    parser.add_argument("--only", default=",".join(SCENARIOS), help="comma-separated (default: %(default)s)")
    parser.add_argument("--version", default=DEFAULT_VERSION, help="Valkey version, as in a stack config")
    parser.add_argument("--no-baseline", action="store_true", help="skip the creation with kubectl and valkey-cli")
    arguments = parser.parse_args()
    names = [name for name in SCENARIOS if name in arguments.only.split(",")]
    kube = Kube()
    samples = list[Sample]()
    with_baseline = not arguments.no_baseline
    for _ in range(arguments.runs):
        for architecture in arguments.architectures.split(","):
            for sample in measure(kube, architecture, names, version=arguments.version, with_baseline=with_baseline):
                print_sample(sample)
                samples.append(sample)
    if arguments.keep:
        save("replication", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
