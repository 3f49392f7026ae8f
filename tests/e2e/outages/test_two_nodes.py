"""Replication groups on two Kubernetes nodes, while one of them is cut off. The steps run in order."""

import time
from collections import Counter
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager

import pytest

from tests.e2e.chaos.history import TIEBREAK_TIMEOUT_S
from tests.e2e.chaos.two_nodes import third_node_cordoned
from tests.e2e.harness import replication, replication_probe
from tests.e2e.harness.client import service
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Object, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.replication import FAILOVER, REPLICA, STEADY_GAP_MS, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.platform.platform import local

pytestmark = pytest.mark.exclusive

#: Longer than the 30 s within which a primary can give way to replicas that report a partition.
PARTITION_S = 32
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


def node_of(pod: Object) -> str:
    return pod["spec"]["nodeName"]


def node_with_most(pods: Iterable[Object]) -> str:
    return Counter(map(node_of, pods)).most_common(1)[0][0]


def sentinel_pods(group: ReplicationGroup) -> list[Object]:
    return group.kube.items("pods", group.namespace, "app.kubernetes.io/name=valkey-sentinel")


def move_primary_off(group: ReplicationGroup, node: str) -> None:
    """Switch over to the only member that does not run on `node`, unless it is the primary."""
    (target,) = (name for name, pod in group.pods().items() if node_of(pod) != node)
    if group.primary() != target:
        group.stack.merge(group.name, switchover={"to": int(target[-1]), "token": "placement"})
        group.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)


@contextmanager
def cut_off(node: str, peers: str) -> Generator[None]:
    """Drop the traffic between `node` and `peers`: `others` for the other nodes, or `all` to include the API server."""
    number = node.removeprefix("node")
    try:
        assert local("cut", number, peers).code == 0
        yield
    finally:
        assert local("heal", number, peers).code == 0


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
    primary = group.healed().primary

    with group.writing(max_gap_ms=STEADY_GAP_MS) as records, cut_off(node, "others"):
        time.sleep(PARTITION_S)
        status = group.stack.valkeyctl("status", group.name, "--namespace", group.namespace)
    print(status, [(len(record.acknowledged), record.gap_ms, record.errors) for record in records])  # noqa: T201

    assert group.healed().primary.pod == primary.pod
    assert group.missing(records) == []
    assert f"replicas are on node {node}" in " ".join(status.split())
    assert "set replica-priority" not in status, "`pulumi up` would let the Sentinels promote the replica"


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
