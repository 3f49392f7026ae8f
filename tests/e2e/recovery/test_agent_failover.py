"""Cluster failover by the agents, without `pulumi up`, after killed servers and deleted Pods under write load.

Acknowledged and replicated writes must survive. The write gap has only a loose bound here; `bench/` measures it.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from tests.e2e.conftest import Formed
from tests.e2e.harness import inside
from tests.e2e.harness.breakable import Breakable
from tests.e2e.harness.client import Client
from tests.e2e.harness.inside import AGENT
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE

# Acknowledged writes that may be lost when a primary is killed, because replication is asynchronous.
IN_FLIGHT = 5
RECOVERY_TIMEOUT_S = 120
NODE_TIMEOUT_MS = 2000
SNAPSHOTS = {"config": {"appendonly": "no", "save": "1 1"}, "persistence": {"size": "64Mi"}}


@dataclass(frozen=True)
class Watched(Breakable):
    """A `Breakable` cluster with a client Pod."""

    client: Client

    def healed(self) -> None:
        """Wait until every node is healthy and every Pod is Ready."""
        eventually("the instance is Ready by itself", self.whole, timeout_s=RECOVERY_TIMEOUT_S)


@pytest.fixture
def watched(shared: Callable[..., Formed], kube: Kube) -> Callable[..., Watched]:
    def get(**config: object) -> Watched:
        settings = {"cluster-node-timeout": NODE_TIMEOUT_MS, **dict(config.pop("config", {}))}  # type: ignore[call-overload]
        formed = shared(config=settings, **config)
        return Watched(kube, formed.namespace, formed.client)

    return get


# These tests share one cluster, and each leaves it healthy.
PLAIN = pytest.mark.xdist_group("agent_failover")


@pytest.mark.parametrize(
    ("config", "wait"),
    [
        pytest.param({}, 0, marks=PLAIN, id="without a disk"),
        pytest.param(
            SNAPSHOTS,
            1,
            id="with snapshots older than the last writes, which a replica has confirmed",
        ),
    ],
)
def test_a_killed_primary_is_not_believed_when_it_comes_back(
    watched: Callable[..., Watched], config: dict[str, object], wait: int
) -> None:
    cluster = watched(**config)
    before = cluster.client.write(INSTANCE, 1000)
    with cluster.client.writing(INSTANCE, wait=wait) as record:
        time.sleep(3)
        cluster.kill(cluster.primaries()[:1])
        time.sleep(8)
        cluster.healed()
    lost = cluster.client.lost(INSTANCE, record.acknowledged)
    assert len(lost) <= (0 if wait else IN_FLIGHT), (lost, record)
    assert record.gap_ms < 10_000, record
    assert cluster.client.lost(INSTANCE, before) == []


@PLAIN
def test_most_primaries_killed_at_once(watched: Callable[..., Watched]) -> None:
    # Without a majority of primaries Valkey cannot hold an election, so recovery depends on the agents.
    cluster = watched()
    before = cluster.client.write(INSTANCE, 1000)
    with cluster.client.writing(INSTANCE) as record:
        time.sleep(2)
        cluster.kill(cluster.primaries()[:2])
        time.sleep(10)
        cluster.healed()
    lost = cluster.client.lost(INSTANCE, record.acknowledged)
    assert len(lost) <= IN_FLIGHT * 2, (lost, record)
    assert cluster.client.lost(INSTANCE, before) == []


@PLAIN
def test_all_servers_killed_at_once_serve_again(watched: Callable[..., Watched]) -> None:
    cluster = watched()
    cluster.kill(cluster.nodes())
    cluster.healed()
    written = cluster.client.write(INSTANCE, 300)
    assert cluster.client.lost(INSTANCE, written) == []


def test_all_servers_killed_at_once_keep_what_their_disks_hold(watched: Callable[..., Watched]) -> None:
    cluster = watched(persistence={"size": "64Mi"})
    before = {pod: node.node_id for pod, node in cluster.nodes().items()}
    written = cluster.client.write(INSTANCE, 1000)
    cluster.kill(cluster.nodes())
    cluster.healed()
    assert cluster.client.lost(INSTANCE, written) == []
    assert {pod: node.node_id for pod, node in cluster.nodes().items()} == before


@pytest.mark.parametrize(
    "config",
    [pytest.param({}, marks=PLAIN, id="9.1"), pytest.param({"version": "8.1"}, id="8.1")],
)
def test_deleted_pods_take_no_data_with_them(watched: Callable[..., Watched], config: dict[str, object]) -> None:
    cluster = watched(**config)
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


@PLAIN
def test_a_frozen_agent_keeps_nobody_from_serving(watched: Callable[..., Watched], thaw: list[inside.Process]) -> None:
    cluster = watched()
    agents = inside.find(cluster.namespace, AGENT)
    assert len(agents) == 6
    first = cluster.primaries()[0]
    thaw.append(agents[first])
    agents[first].freeze()
    with cluster.client.writing(INSTANCE) as record:
        time.sleep(5)
        # Kill the primary whose agent is frozen. Valkey's own election must still replace it.
        cluster.kill([first])
        time.sleep(10)
    assert record.gap_ms < NODE_TIMEOUT_MS + 6000, record
    assert len(cluster.client.lost(INSTANCE, record.acknowledged)) <= IN_FLIGHT
    agents[first].thaw()
    cluster.healed()
