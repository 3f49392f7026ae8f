"""Replication groups whose primary has a zone to itself, while both replicas are on two nodes of another zone."""

import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.e2e.harness import direct, replication, replication_probe
from tests.e2e.harness.client import service
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.full_cache import FullCache
from tests.e2e.harness.program import Stack
from tests.e2e.harness.replication import FAILOVER, REPLICA, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.harness.writer import Record
from tests.e2e.outages.partitions import PARTITION_S, assert_primary_outlasts_partition, cut_off, move_primary_off

pytestmark = pytest.mark.exclusive

ZONE_LABEL = "topology.kubernetes.io/zone"
MAX_GAP_MS = 35_000
WARM_UP_S = 2
LAST_WRITE_S = 3


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox) -> Iterator[Stack]:
    """Yield both topologies with one member on each node, while `node3` is in the zone of `node2`."""
    sentinels = replication.sentinel_section(downAfterMilliseconds=5000)
    deployed = module_sandbox.stack()
    cache = replication.small(REPLICA, config={"maxmemory": "32mb", "maxmemory-policy": "allkeys-lru"})
    deployed.configure({REPLICA: cache, FAILOVER: replication.small(FAILOVER, sentinel=sentinels)})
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
def test_replicas_in_one_zone_do_not_replace_a_primary_with_clients(group: ReplicationGroup) -> None:
    status = " ".join(group.stack.valkeyctl("status", group.name, "--namespace", group.namespace).split())
    outcome = "is replaced only if no client reaches it" if group.name == REPLICA else "is not replaced"
    assert f"{outcome}, because zone zone2 has all replicas" in status
    assert_primary_outlasts_partition(group, "node1", "zone zone2 has all running replicas")


@pytest.mark.parametrize("name", [REPLICA])
def test_primary_stays_while_a_worker_polls_an_empty_queue(group: ReplicationGroup) -> None:
    primary = group.healed().primary.pod
    with direct.connect(group.pods()[primary]) as worker, cut_off("node1", "others"):
        for _ in range(PARTITION_S):
            worker.execute("BRPOP", "jobs", "1")
        worker.execute("LPUSH", "jobs", "job")
        assert worker.execute("BRPOP", "jobs", "1").split() == ["jobs", "job"]
    assert group.healed().primary.pod == primary


@pytest.mark.parametrize("name", [REPLICA])
def test_writer_that_stops_soon_after_the_partition_began_loses_nothing(group: ReplicationGroup) -> None:
    primary = group.healed().primary.pod
    with ExitStack() as partition:
        with group.client.writing(service(group.rw)) as record:
            partition.enter_context(cut_off("node1", "others"))
            time.sleep(LAST_WRITE_S)
        time.sleep(PARTITION_S)
    assert group.healed().primary.pod == primary
    assert group.missing([record]) == []


def write_through_a_failover(group: ReplicationGroup, every_ms: int) -> Record:
    """Write from the replicas' zone while the primary's node is cut off. Assert that writes resume on a replica."""
    primary = group.healed().primary.pod
    client = replication.client_of(group.sandbox, group.stack, instance=group.name, name="remote-client", node="node2")
    try:
        writing = client.writing(service(group.rw), every_ms=every_ms, must_recover=True, max_gap_ms=MAX_GAP_MS)
        with ExitStack() as partition, writing as record:
            time.sleep(WARM_UP_S)
            partition.enter_context(cut_off("node1", "others"))  # It outlasts the writer, which must recover.
            replication_probe.wait_for_failover(group.kube, group.namespace, group.name, primary, timeout_s=40)
    finally:
        client.remove()
    print(len(record.acknowledged), record.gap_at_s, record.gap_ms, record.errors)  # noqa: T201

    assert group.healed().primary.pod != primary
    return record


@pytest.mark.parametrize("name", [REPLICA])
@pytest.mark.parametrize("every_ms", [20, 0], ids=["50 writes per second", "writes without a pause"])
def test_replicas_in_one_zone_replace_a_primary_without_clients(group: ReplicationGroup, every_ms: int) -> None:
    record = write_through_a_failover(group, every_ms)
    assert len(group.missing([record])) <= replication.IN_FLIGHT


@pytest.mark.parametrize("name", [FAILOVER, REPLICA])
def test_replicas_in_one_zone_replace_a_lost_primary(group: ReplicationGroup) -> None:
    primary = group.healed().primary.pod
    with cut_off("node1", "all"):
        replication_probe.wait_for_failover(group.kube, group.namespace, group.name, primary)
    assert group.healed().primary.pod != primary


@pytest.mark.parametrize("name", [REPLICA])
def test_replicas_in_one_zone_replace_a_full_cache_without_clients(group: ReplicationGroup) -> None:
    """A full cache evicts keys without any client. This test is the last, because it leaves the cache full."""
    group.client.flood(service(group.rw), 40_000)
    assert int(FullCache(group).info(group.healed().primary.pod)["evicted_keys"]) > 0
    write_through_a_failover(group, every_ms=20)
