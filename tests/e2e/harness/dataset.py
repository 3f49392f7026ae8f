"""A dataset with a client: a primary and two replicas, that the agents fail over, or three Sentinels."""

from collections.abc import Generator, Iterable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any

from tests.e2e.harness import dataset_probe, inside
from tests.e2e.harness.client import PYTHON, Client, sentinels, service
from tests.e2e.harness.dataset_probe import Seen
from tests.e2e.harness.deployment import Instance
from tests.e2e.harness.inside import SERVER
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import UP_TIMEOUT_S, Result, Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox

REPLICA, FAILOVER = "replica", "failover"
BOTH = (REPLICA, FAILOVER)
#: Acknowledged by a primary, and not yet sent to a replica when it was killed: what is in flight, at one each 5 ms.
IN_FLIGHT = 5
#: How long a failover or a repair may take while other tests share the CPUs. `bench/` measures the real times.
RECOVERY_TIMEOUT_S = 90
#: Where no role moves a writer notices nothing, but that others work on the machine.
STEADY_MS = 2000


def small(architecture: str, **changes: Any) -> dict[str, Any]:
    """The config of a dataset of little weight with 2 replicas; `changes` are keys over it.

    Its Sentinels call a server down after 2 s.
    """
    requests = {"cpu": "10m", "memory": "32Mi"}
    watched: dict[str, Any] = {"sentinel": watching()} if architecture == FAILOVER else {}
    return {
        "architecture": architecture,
        "agent": {"image": PYTHON},
        "replicas": 2,
        "resources": {"requests": requests, "limits": {"memory": "64Mi"}},
        **watched,
        **changes,
    }


def watching(**changes: Any) -> dict[str, Any]:
    """The key `sentinel` of such a config."""
    requests = {"cpu": "10m", "memory": "16Mi"}
    return {
        "downAfterMilliseconds": 2000,
        "failoverTimeout": 20_000,
        "resources": {"requests": requests, "limits": {"memory": "48Mi"}},
        **changes,
    }


def uids(seen: Seen) -> set[str]:
    """The uids of the servers' Pods."""
    return {server.uid for server in seen.servers.values()}


def client_of(sandbox: Sandbox, stack: Stack, *, instance: str = INSTANCE, **more: Any) -> Client:
    """A client Pod with the passwords which the stack's outputs name; `more` as for `Client`."""
    output = stack.outputs()[instance]
    watchers = output.get("sentinelSecretName")
    return Client(
        sandbox.kube,
        stack.namespace,
        output["secretName"],
        output["secretKey"],
        watchers=watchers,
        **more,
    )


@dataclass(frozen=True)
class Dataset(Instance):
    """One that was brought up as `small` has it, with these numbers of members."""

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
        """The Service that leads to the primary."""
        return f"{self.name}-rw"

    @property
    def ro(self) -> str:
        """The Service that leads to the replicas."""
        return f"{self.name}-ro"

    @property
    def endpoints(self) -> list[str]:
        """Return the `-rw` Service and, in the `failover` topology, the Sentinels."""
        asked = sentinels(f"{self.name}-sentinel", f"{self.namespace}.{self.name}")
        return [service(self.rw), *([asked] if self.sentinels else [])]

    def pod(self, ordinal: int) -> str:
        """The name of a server's Pod."""
        return f"{self.name}-s0-{ordinal}"

    def with_replicas(self, replicas: int) -> "Dataset":
        """The same one, from now on with so many replicas."""
        return replace(self, replicas=replicas)

    def with_sentinels(self, sentinels: int) -> "Dataset":
        """The same one, from now on with so many Sentinels."""
        return replace(self, sentinels=sentinels)

    def ready(self) -> Seen:
        """What there is; it is Ready now, not soon."""
        return dataset_probe.assert_ready(self.kube, self.namespace, self.name, self.replicas, self.sentinels)

    def healed(self) -> Seen:
        """What there is, once it is Ready without anybody's help."""
        return dataset_probe.eventually_ready(
            self.kube, self.namespace, self.name, self.replicas, self.sentinels, timeout_s=RECOVERY_TIMEOUT_S
        )

    def primary(self) -> str:
        """Its Pod, as the servers themselves say."""
        return dataset_probe.ask(self.kube, self.namespace, self.name).primary.pod

    def configure(self, **changes: Any) -> None:
        """Declare it anew, as `small` has it but for these changes."""
        self.stack.change(self.name, small(self.architecture, **changes))

    def configured(self, *, timeout_s: float = 2 * UP_TIMEOUT_S, **changes: Any) -> Result:
        """Bring up a changed config."""
        self.configure(**changes)
        return self.stack.up(timeout_s=timeout_s)

    def kill_server(self, pod: str) -> None:
        """End a Pod's server, as by SIGKILL."""
        inside.one(self.namespace, pod, SERVER).kill()

    def delete(self, pods: Iterable[str], *, grace_s: int | None = None) -> None:
        """Delete these Pods at once, and return once each has been replaced."""
        with self._replaced(pods) as before:
            for pod in before:
                self.kube.delete("pods", self.namespace, pod, grace_s=grace_s)

    def evict(self, pod: str) -> None:
        """Have a Pod go as a drain of its node does, and return once it has been replaced."""
        with self._replaced([pod]):
            self.kube.evict(self.namespace, pod)

    @contextmanager
    def _replaced(self, pods: Iterable[str]) -> Generator[Mapping[str, str]]:
        """The Pods' uids; after the block, once each has another one."""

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


def make(sandbox: Sandbox, architecture: str, **changes: Any) -> Dataset:
    """Bring one up, alone in its stack."""
    stack = sandbox.stack(config=small(architecture, **changes))
    stack.up()
    return of_stack(sandbox, stack, architecture, int(changes.get("replicas", 2)))


def of_stack(
    sandbox: Sandbox, stack: Stack, architecture: str, replicas: int, *, name: str = INSTANCE, watchers: int = 3
) -> Dataset:
    """One that a stack has brought up, with a client. `watchers`: its Sentinels, where it has any."""
    client = client_of(sandbox, stack, instance=name, name=f"{name}-client")
    return Dataset(sandbox, stack, client, architecture, replicas, watchers if architecture == FAILOVER else 0, name)
