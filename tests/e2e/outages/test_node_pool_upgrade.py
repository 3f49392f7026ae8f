"""After the last drain of a node pool upgrade, `pulumi up` moves a replica to the node that has stayed empty."""

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import replication
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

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
    before = deployment.pod_uids()
    assert "moves a replica" in " ".join(stack.valkeyctl("status", "--namespace", stack.namespace).split())

    stack.merge("orders", resources={"requests": REQUESTS, "limits": {"memory": "0.1Gi"}})
    with deployment.writing(every_ms=50, must_recover=True):
        output = deployment.apply().output
    assert "to do: restore fault tolerance: move replica" in output
    assert "resized s0-0, s0-1, s0-2 in place" in output
    (moved,) = (name for name, uid in deployment.pod_uids().items() if before.get(name, uid) != uid)
    assert cluster.pods()[moved]["spec"]["nodeName"] == EMPTY_NODE
    primaries = [name for name, node in cluster.ready().items() if node.is_primary]
    assert len({cluster.pods()[name]["spec"]["nodeName"] for name in primaries}) == len(primaries)
    orders.ready()
    deployment.assert_nothing_lost()
    assert "minReplicasToWrite needs 2" in stack.run("preview", "--expect-no-changes").output
