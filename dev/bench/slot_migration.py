"""Time to migrate slots to a new shard, without Kubernetes.

Three shards are filled with keys, and a fourth has just started. The product runs the reconcile loop of `pulumi up`.
The baseline runs `valkey-cli --cluster add-node` and `rebalance --cluster-use-empty-masters` on an identical cluster.
Joining and migrating are timed separately, and the targets apply to migrating.

The baseline migrates key by key on every version. The product migrates key by key on 8.1 and atomically on 9.1, so only
the 8.1 ratio compares the same mechanism.
"""

import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from dev.bench import servers
from dev.bench.record import argument_parser, print_sample, save
from dev.bench.servers import Probe
from dev.bench.table import Row, report
from tests.dataplane import cluster_helpers
from tests.dataplane.servers import VERSIONS, Fleet
from tests.e2e.harness.probe import SLOTS, layout
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.slots.layout import planned_layout
from valkeyctl.dataplane.cluster.steps import MigrateKeys, MigrateSlots
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.reconcile.plan import Steps
from valkeyctl.dataplane.view import ClusterView

SHARDS = 3
NEW_SHARD = SHARDS
#: The fewest slots that must move between balanced layouts of three and four shards.
MIN_SLOTS_MOVED = SLOTS // (SHARDS + 1)
TARGET_SPEEDUP = {"9.1": 20.0, "8.1": 8.0}
TIMEOUT_S = 300.0


@dataclass(frozen=True)
class ScaleOut:
    """One scale-out. `join_s` ends when the migration starts, and `migrate_s` ends when the cluster is healthy."""

    join_s: float
    migrate_s: float
    slots_moved: int


@dataclass(frozen=True)
class Sample:
    """One run on one minor version, with `keys` values of `size` bytes."""

    version: str
    keys: int
    size: int
    replicas: int
    ours: ScaleOut
    baseline: ScaleOut


def scale_with_reconcile(fleet: Fleet, spec: ClusterSpec, probe: Probe) -> float:
    """Scale out as `pulumi up` does. Returns the `time.monotonic()` value at which the migration started."""
    migration_times: list[float] = []

    def timed_plan(spec: ClusterSpec, view: ClusterView) -> ClusterPlan:
        planned = plan(spec, view)
        if isinstance(planned, Steps) and any(isinstance(step, MigrateSlots | MigrateKeys) for step in planned.actions):
            migration_times.append(time.monotonic())
        return planned

    reconcile_cluster(
        spec,
        fleet.directory,
        fleet.dialer,
        deadline_s=TIMEOUT_S,
        planner=timed_plan,
    )
    probe.wait_until_healthy(spec.shards, spec.replicas)
    return migration_times[0]


def scale_with_cli(fleet: Fleet, spec: ClusterSpec, probe: Probe) -> float:
    """Scale out with valkey-cli. Returns the `time.monotonic()` value at which the migration started."""
    seed = servers.address(fleet, Member(0, 0))
    primary, *replicas = spec.shard_members(NEW_SHARD)
    servers.cluster_cli("add-node", servers.address(fleet, primary), seed)
    primary_id = fleet.ids()[primary]
    for replica in replicas:
        probe.wait_until_known(primary_id, not_joined=len(replicas))
        as_replica = ("--cluster-replica", "--cluster-master-id", primary_id)
        servers.cluster_cli("add-node", servers.address(fleet, replica), seed, *as_replica)
    probe.wait_until_healthy(spec.shards, spec.replicas)
    migration_started = time.monotonic()
    servers.cluster_cli("rebalance", seed, "--cluster-use-empty-masters")
    probe.wait_until_healthy(spec.shards, spec.replicas)
    return migration_started


def measure(version: str, keys: int, size: int, replicas: int) -> Sample:
    """Run the same scale-out with both methods, each on a new cluster.

    Raises RuntimeError if a key is lost, or if the product moves a different number of slots than MIN_SLOTS_MOVED.
    """
    ours = _time(scale_with_reconcile, version, keys, size, replicas)
    if ours.slots_moved != MIN_SLOTS_MOVED:
        raise RuntimeError(f"the scale-out moved {ours.slots_moved} slots instead of {MIN_SLOTS_MOVED}")
    return Sample(version, keys, size, replicas, ours, _time(scale_with_cli, version, keys, size, replicas))


def _time(
    scale: Callable[[Fleet, ClusterSpec, Probe], float], version: str, keys: int, size: int, replicas: int
) -> ScaleOut:
    initial = servers.cluster_spec(SHARDS, replicas, formed=False)
    desired = servers.cluster_spec(SHARDS + 1, replicas, planned_layout(SHARDS + 1, initial.layout), formed=True)
    with servers.new_fleet(initial, version) as fleet:
        servers.start(fleet)
        cluster_helpers.run(fleet)
        with Probe(fleet) as probe:
            probe.wait_until_healthy(SHARDS, replicas)
            nodes = probe.nodes()
        servers.fill(fleet, nodes, keys, size)
        servers.start(fleet, *desired.shard_members(NEW_SHARD))
        with Probe(fleet) as probe:
            started = time.monotonic()
            migration_started = scale(fleet, desired, probe)
            finished = time.monotonic()
            remaining_keys = probe.count_keys()
            after = layout(probe.nodes())
    if remaining_keys != keys:
        raise RuntimeError(f"{scale.__name__} left {remaining_keys} of {keys} keys")
    moved = sum(len(slots - after[shard]) for shard, slots in layout(nodes).items())
    return ScaleOut(round(migration_started - started, 3), round(finished - migration_started, 3), moved)


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    versions = dict.fromkeys(sample.version for sample in samples)
    return [row for version in versions for row in _version_rows(version, [s for s in samples if s.version == version])]


def _version_rows(version: str, samples: Sequence[Sample]) -> list[Row]:
    def row(name: str, unit: str, value: Callable[[ScaleOut], float], *, max_ratio: float | None = None) -> Row:
        ours = [value(sample.ours) for sample in samples]
        baseline = [value(sample.baseline) for sample in samples]
        return Row(f"{version}: {name}", unit, ours, baseline, max_ratio=max_ratio)

    return [
        row("join", "s", lambda run: run.join_s),
        row("migrate", "s", lambda run: run.migrate_s, max_ratio=1 / TARGET_SPEEDUP[version]),
        row("total", "s", lambda run: run.join_s + run.migrate_s),
        row("slots moved", "", lambda run: run.slots_moved),
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("slot_migration", __doc__)
    parser.add_argument("--only", default="", help=f"run the versions that contain this text: {', '.join(VERSIONS)}")
    parser.add_argument("--keys", type=int, default=200_000, help="number of keys")
    parser.add_argument("--size", type=int, default=1024, help="bytes per value")
    parser.add_argument("--replicas", type=int, default=0, help="replicas per shard")
    arguments = parser.parse_args()
    servers.cli()  # The first call downloads it, which must not be timed.
    versions = [version for version in VERSIONS if arguments.only in version]
    samples = list[Sample]()
    for _ in range(arguments.runs):
        for version in versions:
            samples.append(measure(version, arguments.keys, arguments.size, arguments.replicas))
            print_sample(samples[-1])
    if arguments.keep:
        save("slot_migration", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
