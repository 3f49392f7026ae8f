"""All libraries of `tests/clients` at once, on all topologies, through planned changes and a crash of the primaries.

The run writes `RESULTS`, from which the table in docs/reference/clients.md is generated. See CONTRIBUTING.md.
"""

import base64
import json
import shutil
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import pytest

from tests.clients.libraries import LIBRARIES
from tests.clients.workload import START_TIMEOUT_S, Workload, now_ms, stalled_after
from tests.e2e.harness import direct, pod_processes, probe, replication, replication_probe
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import KubeError, Object, eventually
from tests.e2e.harness.replication import FAILOVER, IN_FLIGHT, RECOVERY_TIMEOUT_S, REPLICA
from tests.e2e.harness.sandbox import ARTIFACTS, Sandbox, small

RESULTS = ARTIFACTS.parent / "clients" / "results.json"
CLUSTER, HOSTNAMES, SENTINEL = "cluster", "hostnames", "sentinel"
CLUSTERS = (CLUSTER, HOSTNAMES)
#: The instances that change together. On two cores, the new Pods of all four would starve the API server.
BATCHES = ((REPLICA, FAILOVER), CLUSTERS)
RESOURCES = {"requests": {"cpu": "100m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}}
#: The Sentinels have their default timeouts.
SPECS = {
    REPLICA: replication.small(REPLICA, resources=RESOURCES),
    FAILOVER: replication.small(FAILOVER, resources=RESOURCES, sentinel={}),
    CLUSTER: small(resources=RESOURCES, shards=2, allowFewShards=True),
    HOSTNAMES: small(resources=RESOURCES, shards=2, allowFewShards=True, networking={"access": {"hostnames": True}}),
}
#: Seconds after an event within which every loop must succeed again. It exceeds the 60 s timeout of Lettuce.
RESUME_TIMEOUT_S = 75


class Instances:
    """The deployed `SPECS`, and the events that happen to all of them."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.kube, self.namespace, self.stack = sandbox.kube, sandbox.namespace, sandbox.stack()
        self.stack.configure(SPECS)
        self.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)

    def roll_out(self) -> None:
        before = self._uids("app.kubernetes.io/name=valkey")
        self._apply({name: {"restart": "once"} for name in SPECS})
        assert before.isdisjoint(self._uids())

    def drain(self) -> None:
        """Evict the servers and Sentinels of each instance from the Kubernetes node that has its first primary."""
        for batch in BATCHES:
            self._drain({name: pods[0] for name, pods in self.primaries().items() if name in batch})

    def _drain(self, primaries: Mapping[str, Object]) -> None:
        pods: list[Object] = []
        for name, primary in primaries.items():
            members = self.kube.items("pods", self.namespace, f"app.kubernetes.io/instance={name}")
            pods += [pod for pod in members if pod["spec"]["nodeName"] == primary["spec"]["nodeName"]]

        def evicted() -> bool:
            uids = self._uids()
            remaining = [pod["metadata"] for pod in pods if pod["metadata"]["uid"] in uids]
            for metadata in remaining:
                try:
                    self.kube.evict(self.namespace, metadata["name"], uid=metadata["uid"])
                except KubeError as error:
                    # The Pod has been replaced, or a PodDisruptionBudget delays the eviction.
                    assert error.status in (404, 409, 429), error  # noqa: PT017
            return not remaining

        eventually("the Pods are evicted", evicted, timeout_s=ROLLOUT_TIMEOUT_S, pause_s=2)

    def scale_out(self) -> None:
        self._scale(3)

    def scale_in(self) -> None:
        self._scale(2)

    def crash(self) -> None:
        """Kill a primary of one instance at a time. All clients reconnecting at once would starve the agents."""
        for name in SPECS:
            pod = self.primaries()[name][0]["metadata"]["name"]
            server = pod_processes.one(self.namespace, pod, pod_processes.SERVER)
            server.kill()
            eventually("the primary is dead", lambda killed=server: not killed.alive, timeout_s=30)

    def primaries(self) -> dict[str, list[Object]]:
        """Wait until all instances are Ready, and return the Pods of their primaries by instance."""
        where, timeout_s, spec = (self.kube, self.namespace), 2 * RECOVERY_TIMEOUT_S, self.stack.spec
        names: dict[str, list[str]] = {}
        for name in CLUSTERS:
            nodes = probe.eventually_ready(*where, name, spec(name)["shards"], timeout_s=timeout_s)
            names[name] = [node.pod for node in nodes.values() if node.is_primary]
        for name, sentinels in ((REPLICA, 0), (FAILOVER, 3)):
            group = replication_probe.eventually_ready(
                *where, name, spec(name)["replicas"], sentinels, timeout_s=timeout_s
            )
            names[name] = [group.primary.pod]
        pods = {pod["metadata"]["name"]: pod for pod in self.kube.items("pods", self.namespace)}
        return {name: [pods[pod] for pod in names[name]] for name in names}

    def secrets(self) -> dict[str, dict[str, str]]:
        """Return the connection Secret of each target. `FAILOVER` is the `-rw` Service of that instance."""
        secrets: dict[str, dict[str, str]] = {}
        for target in (REPLICA, FAILOVER, SENTINEL, *CLUSTERS):
            name = FAILOVER if target == SENTINEL else target
            data = (self.kube.get("secrets", self.namespace, f"{name}-connection") or {})["data"]
            keys = [key for key in data if target == SENTINEL or not key.startswith(SENTINEL)]
            secrets[target] = {key: base64.b64decode(data[key]).decode() for key in keys}
        return secrets

    def stored(self) -> dict[str, set[str]]:
        """Return the numbers that the primaries have, by `<library>:<target>`."""
        stored: dict[str, set[str]] = {}
        for pod in (pod for pods in self.primaries().values() for pod in pods):
            with direct.connect(pod) as server:
                for key in server.execute("KEYS", "*:written:*").split():
                    numbers = server.execute("SMEMBERS", key).split()
                    stored.setdefault(key.partition(":written:")[0], set()).update(numbers)
        return stored

    def _scale(self, count: int) -> None:
        self._apply({name: {"shards" if name in CLUSTERS else "replicas": count} for name in SPECS})

    def _apply(self, changes: Mapping[str, Mapping[str, object]]) -> None:
        for batch in BATCHES:
            for name in batch:
                self.stack.merge(name, **changes[name])
            self.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)

    def _uids(self, selector: str = "") -> set[str]:
        pods = self.kube.items("pods", self.namespace, selector)
        return {pod["metadata"]["uid"] for pod in pods}


EVENTS = {
    "rollout": Instances.roll_out,
    "drain": Instances.drain,
    "scale-out": Instances.scale_out,
    "scale-in": Instances.scale_in,
    "crash": Instances.crash,
}


@dataclass(frozen=True)
class Period:
    """The time from the start of an event until the clients have recovered, and the loops that have not, by library."""

    event: str
    start_ms: int
    end_ms: int
    stalled: Mapping[str, Sequence[tuple[str, str]]]


@dataclass(frozen=True)
class Result:
    """What one event cost one library on one target. `errors` counts the messages that reached the application."""

    library: str
    target: str
    event: str
    errors: Mapping[str, int]
    lost: int
    gap_ms: int
    stalled: Sequence[str]


def in_pod(sandbox: Sandbox, instances: Instances) -> list[str]:
    """Create a Pod, and return a command that runs a local program with the Pod's network and DNS settings."""
    client = sandbox.client(instances.stack, CLUSTER)
    uid = (sandbox.kube.get("pods", sandbox.namespace, client.name) or {})["metadata"]["uid"]
    pid = eventually("the Pod is idle", lambda: direct.pids_by_pod("sleep").get(uid), timeout_s=60)
    resolver = shutil.copyfile(f"/proc/{pid}/root/etc/resolv.conf", sandbox.folder / "resolv.conf")
    script = f'mount --bind {resolver} /etc/resolv.conf && exec "$@"'
    return ["nsenter", f"--net=/proc/{pid}/ns/net", "unshare", "--mount", "sh", "-c", script, "sh"]


def results_of(workload: Workload, periods: Sequence[Period], stored: Mapping[str, set[str]]) -> Iterator[Result]:
    name = workload.library.name
    for target in workload.targets:
        outcomes = workload.outcomes(target)
        done = {outcome.detail for outcome in outcomes if outcome.loop == "read"}
        kept = done if workload.library.jobs else stored[f"{name}:{target}"]
        for period in periods:
            during = [outcome for outcome in outcomes if period.start_ms <= outcome.at_ms < period.end_ms]
            writes = [outcome for outcome in during if outcome.ok and outcome.loop == "write"]
            times = [period.start_ms, *(write.at_ms for write in writes), period.end_ms]
            yield Result(
                name,
                target,
                period.event,
                errors=Counter(f"{outcome.loop}: {outcome.detail}" for outcome in during if not outcome.ok),
                lost=sum(write.detail not in kept for write in writes),
                gap_ms=max(later - earlier for earlier, later in pairwise(times)),
                stalled=[loop for where, loop in period.stalled.get(name, ()) if where == target],
            )


def save(results: Sequence[Result], folder: Path) -> None:
    """Write one line for each library and target, and keep the programs' output beside it."""
    versions = {library.name: library.version for library in LIBRARIES}
    rows: dict[tuple[str, str], dict[str, object]] = {}
    for one in results:
        row = {"library": one.library, "version": versions[one.library], "target": one.target}
        counts = {"errors": sum(one.errors.values()), "lost": one.lost, "gap_ms": one.gap_ms}
        rows.setdefault((one.library, one.target), row)[one.event] = counts | ({"stalled": True} if one.stalled else {})
    RESULTS.parent.mkdir(parents=True, exist_ok=True)
    RESULTS.write_text("[\n" + ",\n".join(map(json.dumps, rows.values())) + "\n]\n")
    RESULTS.with_name("details.txt").write_text("".join(f"{result}\n" for result in results))
    for file in (*folder.glob("*.out"), *folder.glob("*.log")):
        shutil.copy(file, RESULTS.parent)


@pytest.fixture(scope="module")
def instances(module_sandbox: Sandbox) -> Instances:
    return Instances(module_sandbox)


@pytest.fixture(scope="module")
def results(module_sandbox: Sandbox, instances: Instances) -> list[Result]:
    folder = module_sandbox.folder / "clients"
    folder.mkdir()
    prefix, secrets = in_pod(module_sandbox, instances), instances.secrets()
    workloads = [Workload(library, secrets, folder, prefix) for library in LIBRARIES]
    periods: list[Period] = []
    found: list[Result] = []
    with ExitStack() as running:
        for workload in workloads:
            running.enter_context(workload)
        assert not stalled_after(START_TIMEOUT_S, workloads)
        for event, cause in EVENTS.items():
            start_ms = now_ms()
            cause(instances)
            instances.primaries()
            stalled = stalled_after(RESUME_TIMEOUT_S, workloads)
            periods.append(Period(event, start_ms, now_ms(), stalled))
            for workload in workloads:
                if workload.library.name in stalled:
                    workload.restart()
            # The workers also finish their jobs meanwhile.
            assert not stalled_after(START_TIMEOUT_S, workloads)
            stored = instances.stored()
            found = [result for workload in workloads for result in results_of(workload, periods, stored)]
            save(found, folder)
    return found


def test_every_loop_and_worker_still_runs(results: Sequence[Result]) -> None:
    # By default, a BullMQ worker stops if it reconnects while the cluster is down, which only a crash can cause.
    exempt = [("BullMQ", target, "crash") for target in CLUSTERS]
    checked = (one for one in results if (one.library, one.target, one.event) not in exempt)
    stalled = {(result.library, result.target, loop) for result in checked for loop in result.stalled}
    # By default, a client of ioredis that only subscribes never refreshes the addresses. `hostnames` avoids that.
    assert stalled <= {("ioredis", CLUSTER, "subscribe")}


def test_only_a_crash_loses_acknowledged_writes(results: Sequence[Result]) -> None:
    assert not [result for result in results if result.lost > (IN_FLIGHT if result.event == "crash" else 0)]


def test_planned_change_shows_no_client_a_change_of_role(results: Sequence[Result]) -> None:
    # valkey-py and redis-py remove the error code from the message.
    signs = ("readonly", "read only", "unblock", "now a slave", "now a replica")
    planned = (result for result in results if result.event != "crash")
    assert not [result for result in planned if any(sign in str(result.errors).lower() for sign in signs)]


def test_planned_change_leaves_no_client_waiting_at_a_deleted_pod(results: Sequence[Result]) -> None:
    """That would last 25 s or more. The benchmarks measure the gap itself."""
    assert not [result for result in results if result.event != "crash" and result.gap_ms > 20_000]


def test_sentinels_accept_the_password_of_applications_also_after_it_changes(instances: Instances) -> None:
    kube, namespace, secret = instances.kube, instances.namespace, instances.secrets()[SENTINEL]

    def accepted(password: str) -> bool:
        replies: list[str] = []
        for pod in kube.items("pods", namespace, "app.kubernetes.io/name=valkey-sentinel"):
            with suppress(direct.UnreachableError), direct.connect(pod, direct.SENTINEL, password=password) as sentinel:
                replies.append(sentinel.execute("SENTINEL", "GET-MASTER-ADDR-BY-NAME", secret["sentinel.master"]))
        return len(replies) == 3

    assert accepted(secret["password"])
    assert not accepted("changed")
    kube.patch("secrets", namespace, f"{FAILOVER}-auth", {"stringData": {"password": "changed"}})
    eventually("the Sentinels accept the new password", lambda: accepted("changed"), timeout_s=RECOVERY_TIMEOUT_S)
