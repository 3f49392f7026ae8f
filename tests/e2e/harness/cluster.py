"""A deployed instance of the `cluster` topology, with a client Pod."""

from dataclasses import dataclass

from tests.e2e.harness import probe
from tests.e2e.harness.client import Client
from tests.e2e.harness.deployment import Instance
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE

#: How long the agents get to repair a cluster while other tests share the CPUs.
RECOVERY_TIMEOUT_S = 120


@dataclass(frozen=True)
class Cluster(Instance):
    """A cluster whose expected shards and replicas are those in the stack config."""

    kube: Kube
    stack: Stack
    client: Client
    name: str = INSTANCE

    @property
    def endpoints(self) -> list[str]:
        return [self.name]

    def ready(self) -> dict[str, probe.Node]:
        """Assert that the cluster is Ready now, and return its nodes by Pod name."""
        return probe.assert_ready(self.kube, self.stack.namespace, self.name, *self._shape())

    def healed(self) -> dict[str, probe.Node]:
        """Wait until the cluster is Ready without a `pulumi up`, and return its nodes by Pod name."""
        return probe.eventually_ready(
            self.kube, self.stack.namespace, self.name, *self._shape(), timeout_s=RECOVERY_TIMEOUT_S
        )

    def _shape(self) -> tuple[int, int]:
        spec = self.stack.spec(self.name)
        return spec["shards"], spec["replicas"]
