"""Time to create a large cluster from empty servers, without Kubernetes.

The servers run before the clock starts. The product runs the reconcile loop of `pulumi up`, and the baseline runs
`valkey-cli --cluster create`. The clock stops when every node knows every other node, all nodes agree on the slots,
and all replicas are in sync.
"""

import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from dev.bench import servers
from dev.bench.record import argument_parser, parse_shapes, print_sample, save
from dev.bench.servers import Probe
from dev.bench.table import Row, report
from tests.dataplane.servers import VERSIONS, Fleet
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.errors import DeadlineExceededError
from valkeyctl.dataplane.model import ClusterSpec

#: (shards, replicas) -> target for the ratio of our time to the baseline's. Other shapes have no target.
TARGET_RATIO = {(32, 1): 0.6}
TIMEOUT_S = 180.0


@dataclass(frozen=True)
class Sample:
    """One run of one shape on one minor version. A duration is None if the creation timed out."""

    version: str
    shards: int
    replicas: int
    ours_s: float | None
    baseline_s: float | None


def create_with_reconcile(fleet: Fleet, spec: ClusterSpec, probe: Probe) -> None:
    """Create the cluster as `pulumi up` does."""
    reconcile_cluster(spec, fleet.directory, fleet.dialer, deadline_s=TIMEOUT_S)
    probe.wait_until_healthy(spec.shards, spec.replicas)


def create_with_cli(fleet: Fleet, spec: ClusterSpec, probe: Probe) -> None:
    """Create the cluster with valkey-cli, which makes the first nodes on its command line primaries."""
    members = sorted(spec.members, key=lambda member: (member.ordinal, member.shard))
    addresses = [servers.address(fleet, member) for member in members]
    servers.cluster_cli("create", *addresses, "--cluster-replicas", str(spec.replicas), "--cluster-yes")
    probe.wait_until_healthy(spec.shards, spec.replicas, any_shard=True)


def measure(version: str, shards: int, replicas: int) -> Sample:
    """Create the same cluster with both methods, each on new servers."""
    spec = servers.cluster_spec(shards, replicas, formed=False)
    ours_s = _time(create_with_reconcile, spec, version)
    baseline_s = _time(create_with_cli, spec, version)
    return Sample(version, shards, replicas, ours_s, baseline_s)


def _time(create: Callable[[Fleet, ClusterSpec, Probe], None], spec: ClusterSpec, version: str) -> float | None:
    with servers.new_fleet(spec, version) as fleet:
        servers.start(fleet)
        with Probe(fleet) as probe:
            started = time.monotonic()
            try:
                create(fleet, spec, probe)
            except (DeadlineExceededError, TimeoutError, subprocess.TimeoutExpired) as error:
                # A shape can be too large for the machine. Continue with the other method and the other shapes.
                print(f"{create.__name__} timed out: {str(error)[:300]}", flush=True)
                return None
            return round(time.monotonic() - started, 2)


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets. A timeout counts as TIMEOUT_S."""
    groups: dict[tuple[str, int, int], list[Sample]] = {}
    for sample in samples:
        groups.setdefault((sample.version, sample.shards, sample.replicas), []).append(sample)
    return [
        Row(
            f"{version}: {shards}x{replicas}",
            "s",
            [TIMEOUT_S if run.ours_s is None else run.ours_s for run in runs],
            [TIMEOUT_S if run.baseline_s is None else run.baseline_s for run in runs],
            max_ratio=TARGET_RATIO.get((shards, replicas)),
        )
        for (version, shards, replicas), runs in groups.items()
    ]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("cluster_create", __doc__)
    parser.add_argument(
        "--shapes", type=parse_shapes, default="32x1,128x0", help="SHARDSxREPLICAS (default: %(default)s)"
    )
    parser.add_argument("--only", default="", help=f"run the versions that contain this text: {', '.join(VERSIONS)}")
    arguments = parser.parse_args()
    servers.cli()  # The first call downloads it, which must not be timed.
    versions = [version for version in VERSIONS if arguments.only in version]
    samples = list[Sample]()
    for _ in range(arguments.runs):
        for shards, replicas in arguments.shapes:
            for version in versions:
                samples.append(measure(version, shards, replicas))
                print_sample(samples[-1])
    if arguments.keep:
        save("cluster_create", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
