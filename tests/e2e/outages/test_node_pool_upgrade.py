"""After the last drain of a node pool upgrade, the eviction that `status` prints fills the node that stayed empty."""

import re

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import replication
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.journeys import commands, steps

EMPTY_NODE = "node3"
REQUESTS = {"cpu": "10m", "memory": "32Mi"}


def test_replica_moves_to_the_empty_node(sandbox: Sandbox, kube: Kube) -> None:
    """`orders` is not fault tolerant either, but its volumes are bound to their nodes. It can still be resized."""
    specs = {
        INSTANCE: small(automaticSwitchover=True),
        "orders": replication.small(replication.REPLICA, persistence={"size": "64Mi"}, minReplicasToWrite=1),
    }
    kube.kubectl(sandbox.namespace, "cordon", EMPTY_NODE)
    try:
        deployment = deploy(sandbox, specs)
    finally:
        kube.kubectl(sandbox.namespace, "uncordon", EMPTY_NODE)
    stack = deployment.stack
    cluster, orders = deployment.instances
    (moved,) = set(re.findall(r"pods/([\w-]+)/eviction", str(commands.status(stack, INSTANCE))))

    def primary_nodes() -> set[str]:
        return {cluster.pods()[name]["spec"]["nodeName"] for name, node in cluster.healed().items() if node.is_primary}

    stack.merge("orders", resources={"requests": REQUESTS, "limits": {"memory": "0.1Gi"}})
    with deployment.writing(every_ms=50, must_recover=True):
        steps.delete_pods(kube, stack.namespace, [moved])
        eventually("each node has a primary", lambda: len(primary_nodes()) == 3, timeout_s=2 * steps.TIMEOUT_S)
        assert "resized s0-0, s0-1, s0-2 in place" in deployment.apply().output
    assert cluster.pods()[moved]["spec"]["nodeName"] == EMPTY_NODE
    orders.ready()
    deployment.assert_nothing_lost()
    assert "minReplicasToWrite needs 2" in stack.run("preview", "--expect-no-changes").output
