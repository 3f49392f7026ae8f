"""A deployed replication group (`replica` or `failover` topology) with a client Pod and fault injection."""

from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any

from tests.e2e.harness import pod_processes, replication_probe
from tests.e2e.harness.client import PYTHON, Client, sentinels, service
from tests.e2e.harness.deployment import Instance
from tests.e2e.harness.environment import version_keys
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.pod_processes import SERVER
from tests.e2e.harness.program import UP_TIMEOUT_S, Result, Stack
from tests.e2e.harness.replication_probe import GroupState
from tests.e2e.harness.sandbox import INSTANCE, Sandbox

REPLICA, FAILOVER = "replica", "failover"
ARCHITECTURES = (REPLICA, FAILOVER)
# Acknowledged writes that a writer may lose when its primary is killed, because replication is asynchronous.
IN_FLIGHT = 5
#: How long a failover or a repair may take while other tests share the CPUs. `dev/bench/` measures the real times.
RECOVERY_TIMEOUT_S = 90
# The longest acceptable write gap when the primary does not change. It allows for CPU contention.
STEADY_GAP_MS = 2000


def small(architecture: str, **changes: Any) -> dict[str, Any]:
    """Return the spec of a low-resource replication group with 2 replicas. `changes` override top-level keys.

    In the `failover` topology, the Sentinels consider a server down after 2 s.
    """
    requests = {"cpu": "10m", "memory": "32Mi"}
    sentinel_spec: dict[str, Any] = {"sentinel": sentinel_section()} if architecture == FAILOVER else {}
    return {
        "architecture": architecture,
        "agent": {"image": PYTHON},
        "exporter": {"enabled": False},
        "replicas": 2,
        "persistence": False,
        "resources": {"requests": requests, "limits": {"memory": "64Mi"}},
        **sentinel_spec,
        **version_keys(changes),
        **changes,
    }


def sentinel_section(**changes: Any) -> dict[str, Any]:
    """Return the `sentinel` section of a `small` spec. `changes` override its keys."""
    requests = {"cpu": "10m", "memory": "16Mi"}
    return {
        "downAfterMilliseconds": 2000,
        "failoverTimeout": 20_000,
        "resources": {"requests": requests, "limits": {"memory": "48Mi"}},
        **changes,
    }


def uids(state: GroupState) -> set[str]:
    """Return the UIDs of the server Pods."""
    return {server.uid for server in state.servers.values()}


def client_of(sandbox: Sandbox, stack: Stack, *, instance: str = INSTANCE, **more: Any) -> Client:
    """Create a client Pod that uses the Secrets named in the stack outputs. `more` goes to `Client`."""
    output = stack.outputs()[instance]
    sentinel_secret = output.get("sentinelSecretName")
    return Client(sandbox.kube, stack.namespace, output, sentinel_secret=sentinel_secret, **more)


@dataclass(frozen=True)
class ReplicationGroup(Instance):
    """A deployed replication group. `replicas` and `sentinels` are the counts that the health checks expect."""

    sandbox: Sandbox
    stack: Stack
    client: Client
    architecture: str
    replicas: int = 2
    sentinels: int = 0
    name: str = INSTANCE

    @property
    def kube(self) -> Kube:
        return self.sandbox.kube

    @property
    def namespace(self) -> str:
        return self.stack.namespace

    @property
    def rw(self) -> str:
        """The name of the Service that routes to the primary."""
        return f"{self.name}-rw"

    @property
    def ro(self) -> str:
        """The name of the Service that routes to the replicas."""
        return f"{self.name}-ro"

    @property
    def endpoints(self) -> list[str]:
        """Return the `-rw` Service and, in the `failover` topology, the Sentinels."""
        via_sentinels = sentinels(f"{self.name}-sentinel", f"{self.namespace}.{self.name}")
        return [service(self.rw), *([via_sentinels] if self.sentinels else [])]

    def pod(self, ordinal: int) -> str:
        """Return the name of the server Pod with this ordinal."""
        return f"{self.name}-s0-{ordinal}"

    def with_replicas(self, replicas: int) -> ReplicationGroup:
        """Return a copy that expects `replicas` replicas."""
        return replace(self, replicas=replicas)

    def with_sentinels(self, sentinels: int) -> ReplicationGroup:
        """Return a copy that expects `sentinels` Sentinels."""
        return replace(self, sentinels=sentinels)

    def ready(self) -> GroupState:
        """Assert that the instance is Ready now, and return its observed state."""
        return replication_probe.assert_ready(self.kube, self.namespace, self.name, self.replicas, self.sentinels)

    def healed(self) -> GroupState:
        """Wait until the instance is Ready without a `pulumi up`, and return its observed state."""
        return replication_probe.eventually_ready(
            self.kube, self.namespace, self.name, self.replicas, self.sentinels, timeout_s=RECOVERY_TIMEOUT_S
        )

    def primary(self) -> str:
        """Return the name of the Pod whose server reports the primary role."""
        return replication_probe.observe(self.kube, self.namespace, self.name).primary.pod

    def configure(self, **changes: Any) -> None:
        """Reset the spec to the `small` defaults plus `changes`, without deploying."""
        self.stack.change(self.name, small(self.architecture, **changes))

    def deploy(self, *, timeout_s: float = UP_TIMEOUT_S, **changes: Any) -> Result:
        """Reset the spec as `configure` does, and run `pulumi up`."""
        self.configure(**changes)
        return self.stack.up(timeout_s=timeout_s)

    def kill_server(self, pod: str) -> None:
        """Send SIGKILL to the server in a Pod."""
        pod_processes.one(self.namespace, pod, SERVER).kill()

    def delete(self, pods: Iterable[str], *, grace_s: int | None = None) -> None:
        """Delete these Pods together, and wait until each has been recreated."""
        with self._replaced(pods) as before:
            for pod in before:
                self.kube.delete("pods", self.namespace, pod, grace_s=grace_s)

    def evict(self, pod: str) -> None:
        """Evict a Pod as a node drain does, and wait until it has been recreated."""
        with self._replaced([pod]):
            self.kube.evict(self.namespace, pod)

    @contextmanager
    def _replaced(self, pods: Iterable[str]) -> Generator[Mapping[str, str]]:
        """Yield the UIDs of the Pods by name. After the block, wait until each Pod has a new UID."""

        def uids_now() -> dict[str, str]:
            found = self.kube.items("pods", self.namespace)
            return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in found}

        now = uids_now()
        before = {pod: now[pod] for pod in pods}
        yield before
        eventually(
            "the Pods are replaced",
            lambda: all((now := uids_now()).get(pod, uid) != uid for pod, uid in before.items()),
            timeout_s=RECOVERY_TIMEOUT_S,
            pause_s=0.2,
        )


def deploy_group(sandbox: Sandbox, architecture: str, **changes: Any) -> ReplicationGroup:
    """Deploy a replication group in a stack of its own."""
    stack = sandbox.stack(config=small(architecture, **changes))
    stack.up()
    return wrap_deployed(sandbox, stack, architecture, int(changes.get("replicas", 2)))


def wrap_deployed(
    sandbox: Sandbox, stack: Stack, architecture: str, replicas: int, *, name: str = INSTANCE
) -> ReplicationGroup:
    """Wrap an already deployed instance and create its client Pod."""
    client = client_of(sandbox, stack, instance=name, name=f"{name}-client")
    return ReplicationGroup(sandbox, stack, client, architecture, replicas, 3 if architecture == FAILOVER else 0, name)
