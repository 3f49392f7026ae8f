"""Replication groups whose primary has a zone to itself, while both replicas are on two nodes of another zone."""

from collections.abc import Iterator

import pytest

from tests.e2e.harness import replication, replication_probe
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.program import Stack
from tests.e2e.harness.replication import FAILOVER, REPLICA, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.outages.partitions import assert_primary_outlasts_partition, cut_off, move_primary_off

pytestmark = pytest.mark.exclusive

ZONE_LABEL = "topology.kubernetes.io/zone"


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox) -> Iterator[Stack]:
    """Yield both topologies with one member on each node, while `node3` is in the zone of `node2`."""
    sentinels = replication.sentinel_section(downAfterMilliseconds=5000)
    deployed = module_sandbox.stack()
    deployed.configure({REPLICA: replication.small(REPLICA), FAILOVER: replication.small(FAILOVER, sentinel=sentinels)})
    set_zone(module_sandbox, "node3", "zone2")
    try:
        deployed.up(timeout_s=ROLLOUT_TIMEOUT_S)
        yield deployed
    finally:
        set_zone(module_sandbox, "node3", "zone3")


@pytest.fixture
def group(module_sandbox: Sandbox, stack: Stack, name: str) -> Iterator[ReplicationGroup]:
    """Yield a Ready instance whose primary and client run on `node1`."""
    client = replication.client_of(module_sandbox, stack, instance=name, name=f"{name}-client", node="node1")
    instance = ReplicationGroup(module_sandbox, stack, client, name, sentinels=3 if name == FAILOVER else 0, name=name)
    instance.healed()
    move_primary_off(instance, "node2", "node3")
    yield instance
    client.remove()


def set_zone(sandbox: Sandbox, node: str, zone: str) -> None:
    sandbox.kube.kubectl(sandbox.namespace, "label", "--overwrite", "node", node, f"{ZONE_LABEL}={zone}")


@pytest.mark.parametrize("name", [FAILOVER, REPLICA])
def test_replicas_in_one_zone_do_not_replace_the_primary(group: ReplicationGroup) -> None:
    assert_primary_outlasts_partition(group, "node1", "zone zone2 has all running replicas")


@pytest.mark.parametrize("name", [FAILOVER, REPLICA])
def test_replicas_in_one_zone_replace_a_lost_primary(group: ReplicationGroup) -> None:
    primary = group.healed().primary.pod
    with cut_off("node1", "all"):
        replication_probe.wait_for_failover(group.kube, group.namespace, group.name, primary)
    assert group.healed().primary.pod != primary
