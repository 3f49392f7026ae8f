"""Two clusters in one namespace, after a manual command or a reused IP address has sent `CLUSTER MEET` across."""

import pytest

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import probe
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import Sandbox, without_healing
from tests.e2e.journeys.steps import assert_refused
from valkeyctl.kube.labels import bus_port

pytestmark = pytest.mark.xdist_group("two-clusters")

NAMES = ("one", "two")


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Cluster]:
    return deploy(module_sandbox, {name: without_healing(shards=1, allowFewShards=True) for name in NAMES})


def meet(kube: Kube, namespace: str, node: probe.Node) -> bool:
    """Send `CLUSTER MEET` from the cluster `one` to a node of `two`. Return whether that node knows the sender."""
    probe.command(kube, namespace, "one-s0-0", f"CLUSTER MEET {node.ip} 6379 {bus_port('two', namespace)}")
    sender = probe.command(kube, namespace, "one-s0-0", "CLUSTER MYID").strip()
    return sender in probe.command(kube, namespace, node.pod, "CLUSTER NODES")


def join(kube: Kube, namespace: str, node: probe.Node) -> None:
    """Delete the NetworkPolicies, and join a node of `two` to the cluster `one`."""
    for name in NAMES:
        kube.delete("networkpolicies", namespace, name)
    eventually("the node has joined", lambda: meet(kube, namespace, node), timeout_s=30, pause_s=1)


def test_network_policies_keep_the_clusters_apart(deployment: Deployment[Cluster], kube: Kube) -> None:
    meet(kube, deployment.stack.namespace, deployment.instances[1].ready()["two-s0-0"])
    for cluster in deployment.instances:
        cluster.healed()  # The handshake expires after the node timeout.


def test_empty_node_is_reclaimed(deployment: Deployment[Cluster], kube: Kube) -> None:
    namespace, replica = deployment.stack.namespace, probe.replica_of(deployment.instances[1].ready(), 0)
    probe.command(kube, namespace, replica.pod, "CLUSTER RESET HARD")
    join(kube, namespace, replica)
    deployment.stack.up()
    for cluster in deployment.instances:
        cluster.ready()
    deployment.assert_nothing_lost()


def test_node_with_data_is_reported_and_not_reset(deployment: Deployment[Cluster], kube: Kube) -> None:
    stack, primary = deployment.stack, probe.primary_of(deployment.instances[1].ready(), 0)
    join(kube, stack.namespace, primary)
    assert_refused(stack.up(expect=None), "does not belong to this instance")
    assert probe.observe(kube, stack.namespace, "two")[primary.pod].node_id == primary.node_id
