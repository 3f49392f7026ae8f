"""Cluster failover by the agents, without `pulumi up`, after killed servers and deleted Pods under write load.

Acknowledged and replicated writes must survive. The write gap has only a loose bound here; `bench/` measures it.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness.client import Client
from tests.e2e.harness.fault_injector import FaultInjector
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE

RECOVERY_TIMEOUT_S = 120
NODE_TIMEOUT_MS = 2000


@dataclass(frozen=True)
class ClusterWithClient(FaultInjector):
    """A `FaultInjector` with a client Pod."""

    client: Client

    def healed(self) -> None:
        """Wait until every node is healthy and every Pod is Ready."""
        eventually("the agents restore the cluster to Ready", self.is_healthy, timeout_s=RECOVERY_TIMEOUT_S)


@pytest.fixture
def cluster(shared_cluster: Callable[..., FormedCluster], kube: Kube) -> ClusterWithClient:
    formed = shared_cluster(config={"cluster-node-timeout": NODE_TIMEOUT_MS})
    return ClusterWithClient(kube, formed.namespace, formed.client)


# These tests share one cluster, and each leaves it healthy.
pytestmark = pytest.mark.xdist_group("agent_failover")


def test_graceful_pod_deletion_loses_no_data(cluster: ClusterWithClient) -> None:
    with cluster.client.writing(INSTANCE) as record:
        time.sleep(2)
        cluster.delete(cluster.primaries()[1:2])
        time.sleep(8)
    assert record.gap_ms < 3000, record
    cluster.healed()
    assert cluster.client.lost(INSTANCE, record.acknowledged) == []

    # Delete all Pods at once. Each primary delays its shutdown until a new replica has synced.
    with cluster.client.writing(INSTANCE) as during:
        cluster.delete(cluster.nodes())
        time.sleep(12)
    cluster.healed()
    assert cluster.client.lost(INSTANCE, [*record.acknowledged, *during.acknowledged]) == []
