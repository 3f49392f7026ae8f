"""The time of the commands for an incident, beside the work for which they wait, at a usual size and at ten times that.

The usual instance is a `replica` of three members. The large ones are the same with ten times the data, and a cluster
of thirty members.
"""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from dev.bench.commands import GROWTH, TIMEOUT_S, time_command
from dev.bench.namespaces import temporary_sandbox
from dev.bench.record import argument_parser, core_ms, print_sample, save
from dev.bench.table import Row, report
from tests.e2e.harness import direct, probe, replication
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from valkeyctl.dataplane.model import DNS_CACHE_S

MAX_EXTRA_S = 1.0
MEMBERS = 3
#: The keys have 1 KB each, and `restore-keys` brings back a tenth of them.
KEYS = 30_000
POLL_S = 0.05
_FILL = "for n = ARGV[1], ARGV[2] do server.call('SETRANGE', 'part' .. n % 10 .. ':' .. n, 999, 'x') end"
_DELETE = "for _, key in ipairs(server.call('KEYS', 'part0:*')) do server.call('DEL', key) end"


@dataclass(frozen=True)
class Sample:
    """The seconds of one command, and those of them for which its work in Valkey, or its Pod, was observed."""

    command: str
    scale: int
    seconds: float
    work_s: float
    core_ms: float


@dataclass(frozen=True)
class Commands:
    """The commands for a deployed instance that has `scale` times the usual size. Each method times one or more."""

    kube: Kube
    stack: Stack
    scale: int

    def without_work(self) -> Iterator[Sample]:
        """Time the commands whose work in Valkey takes a millisecond or less."""
        yield self._time("hold", "--for", "1h", "--yes")
        yield self._time("override end", "hold", "--yes")
        yield self._time("config set", "slowlog-max-len", "500", "--for", "1h", "--yes")
        time_command(self.stack, "override", "end", INSTANCE, "slowlog-max-len", "--yes")
        yield self._time("history")
        yield self._time("connect", "PING")

    def switchover(self) -> Sample:
        """Time a switchover. Its work lasts while the old primary suspends writes, and its clients move."""
        primary = self.kube.get("pods", self.stack.namespace, self.member("master")) or {}
        pids = direct.processes(direct.SERVER)

        def is_switching() -> bool:
            try:
                with direct.connect(primary, pids=pids) as server:
                    info = probe.parse_info(server.execute("INFO", "clients", "replication"))
            except direct.UnreachableError:  # The switchover closes the clients.
                return False
            return info["role"] == "master" and info["paused_actions"] != "none"

        return self._time("switchover", "--shard", "0", "--yes", is_working=is_switching)

    def replace(self) -> Sample:
        """Time the replacement of a replica. Its work lasts until the new Pod has the data, and so is Ready."""
        name = self.member("slave")

        def is_missing() -> bool:
            pod = self.kube.get("pods", self.stack.namespace, name)
            if pod is None or "deletionTimestamp" in pod["metadata"]:
                return True
            return ("Ready", "True") not in (
                (one["type"], one["status"]) for one in pod["status"].get("conditions", [])
            )

        return self._time("replace", name, "--yes", is_working=is_missing)

    def restore_keys(self) -> Sample:
        """Delete keys, and time their restore. Its work lasts from the creation of the Job's Pod until all are back."""
        namespace = self.stack.namespace
        primary = self.member("master")
        probe.command(self.kube, namespace, primary, f'EVAL "{_DELETE}" 0')

        with direct.connect(self.kube.get("pods", namespace, primary) or {}) as server:

            def is_restoring() -> bool:
                pods = self.kube.items("pods", namespace, "batch.kubernetes.io/job-name")
                has_job = any("deletionTimestamp" not in pod["metadata"] for pod in pods)
                return has_job and int(server.execute("DBSIZE")) < self.scale * KEYS

            sample = self._time("backup restore-keys", "--match", "part0:*", "--yes", is_working=is_restoring)
        if (found := int(probe.command(self.kube, namespace, primary, "DBSIZE"))) != self.scale * KEYS:
            raise RuntimeError(f"the instance has {found} keys after the restore")
        return sample

    def fill(self) -> None:
        """Write the keys, in scripts that are too short to cause a failover, and back them up."""
        primary = self.member("master")
        for first in range(0, self.scale * KEYS, KEYS):
            probe.command(self.kube, self.stack.namespace, primary, f'EVAL "{_FILL}" 0 {first} {first + KEYS - 1}')
            probe.command(self.kube, self.stack.namespace, primary, f"WAIT {MEMBERS - 1} 4000")
        time_command(self.stack, "backup", "create", INSTANCE)

    def member(self, role: str) -> str:
        """Return a Pod of the first shard that has the role."""
        pods = (f"{INSTANCE}-s0-{ordinal}" for ordinal in range(MEMBERS))
        return next(pod for pod in pods if probe.command(self.kube, self.stack.namespace, pod, "ROLE").startswith(role))

    def _time(self, command: str, *arguments: str, is_working: Callable[[], bool] = lambda: False) -> Sample:
        """Run a command. Its work spans the polls that have seen it, so it is never overestimated."""
        seen_at = list[float]()
        with ThreadPoolExecutor() as pool:
            running = pool.submit(time_command, self.stack, *command.split(), INSTANCE, *arguments)
            while not running.done():
                if is_working():
                    seen_at.append(time.monotonic())
                time.sleep(POLL_S)
        work_s = seen_at[-1] - seen_at[0] if seen_at else 0.0
        return Sample(command, self.scale, running.result(), round(work_s, 2), core_ms())


def measure_data(sandbox: Sandbox, runs: int) -> Iterator[Sample]:
    """Time all commands for the usual instance, and those that copy data for ten times as much."""
    spec = replication.small(
        replication.REPLICA,
        replicas=MEMBERS - 1,
        resources={"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "1Gi"}},
        backup={"schedule": "never", "destination": {"pvc": {"size": "2Gi"}}},
    )
    stack = sandbox.stack(config=spec)
    stack.up(timeout_s=TIMEOUT_S)
    for scale in (1, GROWTH):
        commands = Commands(sandbox.kube, stack, scale)
        commands.fill()
        for _ in range(runs):
            if scale == 1:
                yield from commands.without_work()
                yield commands.switchover()
            yield commands.restore_keys()
            yield commands.replace()


def measure_members(sandbox: Sandbox, runs: int) -> Iterator[Sample]:
    """Time the other commands for a cluster with ten times the members."""
    stack = sandbox.stack(config=small(shards=GROWTH * MEMBERS // 2))
    stack.up(timeout_s=TIMEOUT_S)
    promotable_at = time.monotonic() + DNS_CACHE_S  # A switchover waits for the DNS record of a new Pod.
    commands = Commands(sandbox.kube, stack, GROWTH)
    for _ in range(runs):
        yield from commands.without_work()
    time.sleep(max(0, promotable_at - time.monotonic()))
    for _ in range(runs):
        yield commands.switchover()


SCENARIOS = {"data": measure_data, "members": measure_members}


def rows(samples: Sequence[Sample]) -> list[Row]:
    """Summarize the samples by command and scale. The baseline is the work."""
    groups = dict[str, list[Sample]]()
    for sample in samples:
        groups.setdefault(f"{sample.command}: {sample.scale}x", []).append(sample)
    return [
        Row(name, "s", [one.seconds for one in group], [one.work_s for one in group], max_extra=MAX_EXTRA_S)
        for name, group in groups.items()
    ]


def main() -> int:
    """Run the benchmark."""
    parser = argument_parser("on_call", __doc__)
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=list(SCENARIOS), help="run these scenarios")
    arguments = parser.parse_args()
    samples = list[Sample]()
    for name in arguments.only:
        with temporary_sandbox(Kube(), name) as sandbox:
            for sample in SCENARIOS[name](sandbox, arguments.runs):
                samples.append(sample)
                print_sample(sample)
    if arguments.keep:
        save("on_call", samples)
    return report(rows(samples))


if __name__ == "__main__":
    sys.exit(main())
