"""Replication groups on two Kubernetes nodes, while one of them is cut off. The steps run in order."""

import time
from collections import Counter
from collections.abc import Iterable, Iterator

import pytest

from tests.e2e.chaos.history import TIEBREAK_TIMEOUT_S
from tests.e2e.chaos.two_nodes import third_node_cordoned
from tests.e2e.harness import replication, replication_probe
from tests.e2e.harness.client import service
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Object, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.replication import FAILOVER, REPLICA, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.outages.partitions import assert_primary_outlasts_partition, cut_off, move_primary_off, node_of

pytestmark = pytest.mark.exclusive

FALLBACK_TIMEOUT_S = 30
REPLICAS = {REPLICA: 2, FAILOVER: 1}


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox) -> Stack:
    sentinels = replication.sentinel_section(downAfterMilliseconds=5000)
    deployed = module_sandbox.stack()
    deployed.configure(
        {
            REPLICA: replication.small(REPLICA, replicas=REPLICAS[REPLICA]),
            FAILOVER: replication.small(FAILOVER, replicas=REPLICAS[FAILOVER], sentinel=sentinels),
        }
    )
    with third_node_cordoned(module_sandbox):
        deployed.up(timeout_s=ROLLOUT_TIMEOUT_S)
    return deployed


@pytest.fixture
def group(module_sandbox: Sandbox, stack: Stack, name: str) -> Iterator[ReplicationGroup]:
    """Yield a Ready instance whose client runs on the third node."""
    client = replication.client_of(module_sandbox, stack, instance=name, name=f"{name}-client", node="node3")
    sentinels = 3 if name == FAILOVER else 0
    instance = ReplicationGroup(module_sandbox, stack, client, name, REPLICAS[name], sentinels, name)
    instance.healed()
    yield instance
    client.remove()


def node_with_most(pods: Iterable[Object]) -> str:
    return Counter(map(node_of, pods)).most_common(1)[0][0]


def sentinel_pods(group: ReplicationGroup) -> list[Object]:
    return group.kube.items("pods", group.namespace, "app.kubernetes.io/name=valkey-sentinel")


@pytest.mark.parametrize("name", [FAILOVER])
def test_reads_fall_back_to_the_primary_without_most_sentinels(group: ReplicationGroup) -> None:
    node = node_with_most(sentinel_pods(group))
    move_primary_off(group, node)
    primary = group.healed().primary

    def readers() -> frozenset[str]:
        return replication_probe.endpoint_addresses(group.kube, group.namespace, group.ro)

    with cut_off(node, "all"):
        cut_at = time.monotonic()
        eventually("-ro selects the primary", lambda: readers() == {primary.ip}, timeout_s=FALLBACK_TIMEOUT_S)
        print(f"-ro fell back after {time.monotonic() - cut_at:.1f} s")  # noqa: T201
        written = group.client.write(service(group.rw), 100)
        assert group.client.lost(service(group.ro), written) == []
    assert group.healed().primary.pod == primary.pod


@pytest.mark.parametrize("name", [FAILOVER, REPLICA])
def test_replicas_on_one_node_do_not_replace_the_primary(group: ReplicationGroup) -> None:
    node = node_with_most(sentinel_pods(group) if group.name == FAILOVER else group.pods().values())
    move_primary_off(group, node)
    assert_primary_outlasts_partition(group, node, f"node {node} has all running replicas")


@pytest.mark.parametrize("name", [FAILOVER])
def test_replica_on_one_node_replaces_a_lost_primary(group: ReplicationGroup) -> None:
    move_primary_off(group, node_with_most(sentinel_pods(group)))
    primary = group.healed().primary.pod
    node = node_of(group.pods()[primary])

    with group.writing(must_recover=True, max_gap_ms=TIEBREAK_TIMEOUT_S * 1000) as records, cut_off(node, "all"):
        replication_probe.wait_for_failover(group.kube, group.namespace, group.name, primary)
    print("write gaps in ms:", [round(record.gap_ms) for record in records])  # noqa: T201
    assert group.healed().primary.pod != primary


@pytest.mark.parametrize("name", [REPLICA])
def test_replicas_on_two_nodes_replace_the_primary(group: ReplicationGroup) -> None:
    before = group.healed()
    group.delete([before.replicas[0].pod])
    group.healed()
    pods = group.pods()
    assert len(set(map(node_of, pods.values()))) == 3

    node = node_of(pods[before.primary.pod])
    with group.writing(must_recover=True, max_gap_ms=None) as records, cut_off(node, "others"):
        replication_probe.wait_for_failover(group.kube, group.namespace, group.name, before.primary.pod)
    print("write gaps in ms:", [round(record.gap_ms) for record in records])  # noqa: T201
    assert group.healed().primary.pod != before.primary.pod
