"""Node maintenance: every Kubernetes node is drained in turn while clients write to all three topologies."""

import pytest

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import replication
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import Sandbox, small

pytestmark = [pytest.mark.exclusive, pytest.mark.timeout(1800)]

NODES = ("node1", "node2", "node3")
DRAIN_TIMEOUT_S = 420
#: Without volumes, because those of the local cluster are bound to a node. Only replication can then keep the data.
SPECS = {
    "sessions": small(),
    "cache": replication.small(replication.REPLICA),
    "orders": replication.small(replication.FAILOVER),
}


def test_draining_every_node_in_turn_loses_no_acknowledged_write(sandbox: Sandbox, kube: Kube) -> None:
    deployment = deploy(sandbox, SPECS)
    stack, before = deployment.stack, deployment.pod_uids()
    # The selector leaves the writers and the cluster's own Pods running.
    selector = f"--pod-selector=app.kubernetes.io/managed-by=pulumi,app.kubernetes.io/instance in ({','.join(SPECS)})"
    with deployment.writing(must_recover=True):
        for node in NODES:
            try:
                options = (selector, "--delete-emptydir-data", f"--timeout={DRAIN_TIMEOUT_S}s")
                kube.kubectl(stack.namespace, "drain", node, *options, timeout_s=DRAIN_TIMEOUT_S + 30)
            finally:
                kube.kubectl(stack.namespace, "uncordon", node)
        for instance in deployment.instances:
            instance.healed()
    assert set(deployment.pod_uids().values()).isdisjoint(before.values())
    deployment.assert_nothing_lost()
