"""Journey: a Kubernetes node that hosts a primary of each topology loses power, and comes back.

The node is shared with every other test, so this journey runs alone.
"""

import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.e2e.harness import probe, replication
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment, Instance
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.sandbox import SPREAD_PRIMARIES, Sandbox, small
from tests.e2e.journeys import steps
from tests.e2e.platform.platform import local
from valkeyctl.dataplane.replication.switchover import PROXY_SYNC_S

pytestmark = pytest.mark.exclusive

CLIENT_NODE, LOST_NODE = 1, 2
SPECS = {
    # With one primary per node, a majority of the primaries survives and can elect a replica.
    "sessions": small(scheduling=SPREAD_PRIMARIES),
    "cache": replication.small(replication.REPLICA),
    "orders": replication.small(replication.FAILOVER),
}


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube) -> Iterator[Deployment[Cluster | replication.ReplicationGroup]]:
    stack = module_sandbox.stack()
    stack.configure(SPECS)
    stack.up()
    clients = {
        name: replication.client_of(
            module_sandbox, stack, instance=name, name=f"{name}-client", node=f"node{CLIENT_NODE}"
        )
        for name in SPECS
    }
    instances = (
        Cluster(kube, stack, clients["sessions"]),
        replication.ReplicationGroup(module_sandbox, stack, clients["cache"], replication.REPLICA, name="cache"),
        replication.ReplicationGroup(
            module_sandbox, stack, clients["orders"], replication.FAILOVER, sentinels=3, name="orders"
        ),
    )
    yield Deployment(stack, instances)
    restored = local("up")  # The node is still down if a step failed.
    assert restored.code == 0, restored.err


def on_lost_node(instance: Instance) -> dict[str, Object]:
    return {name: pod for name, pod in instance.pods().items() if pod["spec"]["nodeName"] == f"node{LOST_NODE}"}


def surviving_primaries(instance: Instance) -> int:
    """Return the number of primaries on the other nodes."""
    pods = instance.pods().keys() - on_lost_node(instance).keys()
    return sum(probe.command(instance.kube, instance.stack.namespace, pod, "ROLE").startswith("master") for pod in pods)


def is_ready(pod: Object) -> bool:
    return any(one["type"] == "Ready" and one["status"] == "True" for one in pod["status"]["conditions"])


def test_every_instance_has_a_primary_on_the_node(deployment: Deployment[Any]) -> None:
    cluster, *groups = deployment.instances
    for instance in groups:
        pods = list(on_lost_node(instance))
        assert len(pods) == 1, f"the default anti-affinity should put one Pod of {instance.name} on each node: {pods}"
        deployment.stack.merge(instance.name, primary=int(pods[0][-1]))
    deployment.apply()
    for instance in deployment.instances:
        instance.ready()
    assert [surviving_primaries(instance) for instance in deployment.instances] == [2, 0, 0]
    assert len({pod.split("-")[1] for pod in on_lost_node(cluster)}) == len(on_lost_node(cluster)), "one copy per shard"
    deployment.write(1000)


def test_node_loses_power(deployment: Deployment[Any]) -> None:
    with deployment.writing(in_flight=replication.IN_FLIGHT, max_gap_ms=None, must_recover=True):
        killed = local("node", "kill", str(LOST_NODE))
        assert killed.code == 0, killed.err
        eventually(
            "every lost primary has a successor",
            lambda: [surviving_primaries(instance) for instance in deployment.instances] == [3, 1, 1],
            timeout_s=steps.TIMEOUT_S,
            pause_s=1,
        )
        # Until then the Services may still route new connections to the lost Pods.
        eventually(
            "Kubernetes marks the lost Pods as not ready",
            lambda: not any(is_ready(pod) for one in deployment.instances for pod in on_lost_node(one).values()),
            timeout_s=steps.TIMEOUT_S,
            pause_s=1,
        )
        time.sleep(2 * PROXY_SYNC_S)
    deployment.write(500, first=1000)
    deployment.assert_nothing_lost()


def test_node_comes_back_and_its_members_rejoin_as_replicas(deployment: Deployment[Any]) -> None:
    with deployment.writing(must_recover=True):
        started = local("node", "start", str(LOST_NODE))
        assert started.code == 0, started.err
        for instance in deployment.instances:
            instance.healed()
    assert [surviving_primaries(instance) for instance in deployment.instances] == [3, 1, 1]
    deployment.assert_nothing_lost()
