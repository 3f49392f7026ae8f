"""The time from a source's last write to the first write of the cluster that follows it, with a real `pulumi up`.

The spec names the source by its address, so the cutover cannot fence it, and waits 3 s for it to be quiet. The writer
stops once the update is waiting for that.
"""

import base64
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness import direct
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.replication import REPLICA, small
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from valkeyctl.kube.labels import FOLLOW_KEY, desired_state_name
from valkeyctl.kube.records.follow import Goal

MAX_GAP_S = 5.0
CHUNK_KEYS = 50_000
RESOURCES = {"limits": {"memory": "512Mi"}}
SECRET = {"name": f"{INSTANCE}-auth"}
#: A key in the first half of the slots, which the first shard serves.
COUNTER = "{b}counter"
FILL = "for n = tonumber(ARGV[1]), tonumber(ARGV[2]) - 1 do redis.call('set', 'key:' .. n, 'value:' .. n) end"


@dataclass(frozen=True)
class Sample:
    """One cutover into a cluster of two shards."""

    keys: int
    gap_s: float
    lost_writes: int
    core_ms: float


def measure(sandbox: Sandbox, sizes: Sequence[int]) -> list[Sample]:
    """Deploy a source, and move it into a new cluster at each of the ascending `sizes`."""
    kube = sandbox.kube
    namespace = sandbox.namespace
    old = small(REPLICA, replicas=0, resources=RESOURCES)
    stack = sandbox.stack(config=old)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    password = base64.b64decode((kube.get("secrets", namespace, SECRET["name"]) or {})["data"]["password"]).decode()
    new = tiny(shards=2, replicas=0, resources=RESOURCES, auth={"passwordSecret": SECRET})
    bootstrap = {"source": {"host": f"{INSTANCE}-rw", "passwordSecret": SECRET, "follow": True}}

    def cut_over(name: str, source: direct.Session) -> tuple[float, int]:
        def write() -> bool:
            source.execute("INCR", COUNTER)
            request = (kube.get("configmaps", namespace, desired_state_name(name)) or {})["data"][FOLLOW_KEY]
            return Goal.VERIFY in request

        def write_to_cluster() -> str | None:
            with suppress(direct.UnreachableError), direct.connect(pod, pids=pids, password=password) as server:
                return server.execute("INCR", COUNTER)
            return None

        pod = kube.get("pods", namespace, f"{name}-s0-0") or {}
        pids = direct.processes(direct.SERVER)
        stack.merge(name, bootstrap=None)
        running = stack.start("up", "--yes", "--skip-preview")
        eventually("the update waits for the last write", write, timeout_s=ROLLOUT_TIMEOUT_S, pause_s=0.1)
        last = int(source.execute("INCR", COUNTER))
        written_at = time.monotonic()
        first = int(eventually("the first write", write_to_cluster, timeout_s=ROLLOUT_TIMEOUT_S, pause_s=0.05))
        gap_s = time.monotonic() - written_at
        stack.finish(running)
        return round(gap_s, 2), last + 1 - first

    samples = list[Sample]()
    with direct.connect(kube.get("pods", namespace, f"{INSTANCE}-s0-0") or {}, password=password) as source:
        for filled, keys in zip((0, *sizes), sizes, strict=False):
            for start in range(filled, keys, CHUNK_KEYS):
                source.execute("EVAL", FILL, "0", str(start), str(min(keys, start + CHUNK_KEYS)))
            name = f"new{len(samples)}"
            stack.change(name, {**new, "bootstrap": bootstrap})
            stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
            samples.append(Sample(keys, *cut_over(name, source), core_ms()))
            print_sample(samples[-1])
    return samples


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples against the targets."""
    gaps = [
        Row(f"{keys:,} keys: write gap", "s", [one.gap_s for one in samples if one.keys == keys], at_most=MAX_GAP_S)
        for keys in sorted({sample.keys for sample in samples})
    ]
    return [*gaps, Row("lost writes", "", [sample.lost_writes for sample in samples], at_most=0, every_run=True)]


def main() -> int:
    """Run the benchmark. Returns 1 if a target is missed."""
    parser = argument_parser("cutover", __doc__)
    parser.add_argument("--keys", type=int, nargs="+", default=[200_000, 2_000_000], help="default: %(default)s")
    arguments = parser.parse_args()
    samples = list[Sample]()
    for _ in range(arguments.runs):
        with temporary_sandbox(Kube(), "cutover") as sandbox:
            samples += measure(sandbox, sorted(arguments.keys))
    if arguments.keep:
        save("cutover", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
