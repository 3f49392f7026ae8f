"""The deployed instances of a campaign: their endpoints, placement and health, and the changes that steps share."""

from collections import Counter
from collections.abc import Collection, Sequence
from http import HTTPStatus
from itertools import product

from tests.e2e.chaos.plan import CLUSTER, FAILOVER, INSTANCES, REPLICA
from tests.e2e.harness import probe, replication_probe
from tests.e2e.harness.kube import Kube, KubeError, Object
from tests.e2e.harness.leaks import secret_of
from tests.e2e.harness.program import PulumiError, Stack
from valkeyctl.dataplane.wait import Poll

NODES = ("node1", "node2", "node3")
#: Exceeds the kubelet's longest restart back-off, which repeated faults of one container can reach.
RECOVERY_TIMEOUT_S = 360


class Instances:
    """One instance of each topology in a deployed stack. `primaries` has their Pods in shard order, once Ready."""

    def __init__(self, kube: Kube, stack: Stack) -> None:
        self.kube, self.stack, self.namespace = kube, stack, stack.namespace
        self.passwords = {
            name: secret_of(kube, self.namespace, output["secretName"], output["secretKey"])
            for name, output in stack.outputs().items()
        }
        ips = {each["metadata"]["name"]: each["spec"]["clusterIP"] for each in kube.items("services", self.namespace)}
        self.services = {name: ips[name if name == CLUSTER else f"{name}-rw"] for name in INSTANCES}
        self.primaries: dict[str, list[str]] = {}

    def pods(self, selector: str = "app.kubernetes.io/name!=valkey-backup") -> dict[str, Object]:
        """Return the Pods of servers and Sentinels by name."""
        return {pod["metadata"]["name"]: pod for pod in self.kube.items("pods", self.namespace, selector)}

    def servers(self, instance: str) -> dict[str, Object]:
        """Return the server Pods of one instance by name."""
        return self.pods(f"app.kubernetes.io/name=valkey,app.kubernetes.io/instance={instance}")

    def server_uids(self) -> set[str]:
        """Return the UIDs of the server Pods of all instances."""
        return {pod["metadata"]["uid"] for name in INSTANCES for pod in self.servers(name).values()}

    def primaries_of(self, shard: int) -> dict[str, str]:
        """Return a primary of each instance, as of the last `wait_until_ready`. `shard` selects the cluster's."""
        return {name: self.primaries[name][shard if name == CLUSTER else 0] for name in INSTANCES}

    def replicas_of(self, shard: int) -> dict[str, str]:
        """Return the replica with the lowest ordinal for each of `primaries_of`."""
        replicas: dict[str, str] = {}
        for name, primary in self.primaries_of(shard).items():
            workload, _, ordinal = primary.rpartition("-")
            replicas[name] = f"{workload}-{1 if ordinal == '0' else 0}"
        return replicas

    def residents(self, node: str) -> list[str]:
        """Return the names of the Pods on a Kubernetes node."""
        return [name for name, pod in self.pods().items() if pod["spec"].get("nodeName") == node]

    def locate(self, name: str) -> tuple[str, str]:
        """Return the Kubernetes node and the IP address of a Pod. Raises ConnectionError if it has none."""
        pod = self.kube.get("pods", self.namespace, name)
        if not pod or "podIP" not in pod["status"]:
            raise ConnectionError(f"{name} has no address")
        return pod["spec"]["nodeName"], pod["status"]["podIP"]

    def toggle_size(self) -> None:
        """Change the stack config from three shards to four and from two replicas to one, or back."""
        shards, replicas = (4, 1) if self.stack.spec(CLUSTER)["shards"] == 3 else (3, 2)
        self.stack.merge(CLUSTER, shards=shards)
        for name in (FAILOVER, REPLICA):
            self.stack.merge(name, replicas=replicas)

    def request_switchover(self, shard: int, token: str) -> None:
        """Request a switchover of each instance in the stack config. That pins the primary of the cluster's shard."""
        self.stack.merge(CLUSTER, primaries={str(shard): int(self.replicas_of(shard)[CLUSTER][-1])})
        for name in (FAILOVER, REPLICA):
            self.stack.merge(name, switchover={"to": "any", "token": token})

    def evict(self, names: Collection[str], timeout_s: float = RECOVERY_TIMEOUT_S) -> None:
        """Evict each Pod as soon as its PodDisruptionBudget allows, and wait until all have terminated.

        Raises KubeError if the API server rejects an eviction for another reason, and AssertionError at the timeout.
        """
        uids = {pod["metadata"]["uid"] for name, pod in self.pods().items() if name in names}
        for _ in Poll("evictions", timeout_s, 1):
            remaining = [pod["metadata"] for pod in self.pods().values() if pod["metadata"]["uid"] in uids]
            if not remaining:
                return
            for name in (each["name"] for each in remaining if "deletionTimestamp" not in each):
                try:
                    self.kube.evict(self.namespace, name)
                except KubeError as error:
                    if error.status != HTTPStatus.TOO_MANY_REQUESTS:
                        raise
        raise AssertionError(f"not all of {names} were evicted within {timeout_s} s")

    def wait_until_ready(self, *, spread: bool = False) -> None:
        """Wait until the probes and `valkeyctl status` find no fault. Raises AssertionError at the timeout.

        With `spread`, the cluster's majority must also survive the loss of any node, if switchovers can achieve that.
        """
        problems: list[str] = []
        for _ in Poll("Ready instances", RECOVERY_TIMEOUT_S, 2):
            try:
                problems = self._unready_pods() or self._faults() or (self._crowding() if spread else [])
                if not problems:
                    self.stack.valkeyctl("status", "--namespace", self.namespace, "--exit-code")
                    return
            except (probe.NoResponseError, PulumiError) as error:
                problems = [str(error)]
        raise AssertionError(f"not recovered within {RECOVERY_TIMEOUT_S} s: {problems}")

    def _unready_pods(self) -> list[str]:
        return [
            f"{name} is not Ready"
            for name, pod in self.pods().items()
            if "deletionTimestamp" in pod["metadata"]
            or ("Ready", "True") not in ((each["type"], each["status"]) for each in pod["status"].get("conditions", []))
        ]

    def _faults(self) -> list[str]:
        nodes = probe.observe(self.kube, self.namespace, CLUSTER)
        spec = self.stack.spec(CLUSTER)
        problems = probe.faults(nodes, CLUSTER, spec["shards"], replicas=spec["replicas"])
        self.primaries[CLUSTER] = sorted(pod for pod, node in nodes.items() if node.is_primary)
        for name, sentinels in ((FAILOVER, 3), (REPLICA, 0)):
            state = replication_probe.observe(self.kube, self.namespace, name, monitored=sentinels > 0)
            problems += replication_probe.faults(state, name, self.stack.spec(name)["replicas"], sentinels)
            problems += replication_probe.faults_of_labels(state)
            self.primaries[name] = [pod for pod, server in state.servers.items() if server.is_primary]
        return problems

    def _crowding(self) -> list[str]:
        nodes = {name: pod["spec"]["nodeName"] for name, pod in self.servers(CLUSTER).items()}
        placed = [nodes[pod] for pod in self.primaries[CLUSTER]]
        choices = [[nodes[f"{CLUSTER}-s{shard}-{ordinal}"] for ordinal in (0, 1)] for shard in range(len(placed))]
        avoidable = not _keeps_majority(placed) and any(map(_keeps_majority, product(*choices)))
        return [f"the cluster's primaries remain on {placed}"] if avoidable else []


def _keeps_majority(nodes: Sequence[str]) -> bool:
    return 2 * max(Counter(nodes).values()) < len(nodes)
