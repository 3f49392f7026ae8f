"""Host cleanliness: a local cluster leaves nothing behind, even after a kill or an interruption."""

import pytest

from tests.e2e.platform.host import in_host_namespaces, kill, processes_of, routes_of, snapshot
from tests.e2e.platform.isolated_cluster import INTERRUPT_DELAYS_S, IsolatedCluster, interrupt


def test_up_and_down_leave_the_host_unchanged(cluster: IsolatedCluster) -> None:
    before = snapshot()
    cluster.up()
    assert snapshot() == before
    processes = processes_of(cluster.cluster_id)
    assert len(processes) >= 22
    assert in_host_namespaces(processes) == []
    # The cluster's interface has only the routes that the kernel adds for its address.
    assert [route.split()[0] for route in routes_of(cluster.device) if "proto kernel" not in route] == []
    assert len([route for route in routes_of(cluster.device) if "/30" in route]) == 1
    cluster.down()
    assert snapshot() == before
    assert routes_of(cluster.device) == []
    assert cluster.leftovers() == []
    cluster.down()  # idempotent


def test_down_cleans_up_after_killed_cluster(cluster: IsolatedCluster) -> None:
    before = snapshot()
    cluster.up()
    kill(processes_of(cluster.cluster_id))
    cluster.down()
    assert cluster.leftovers() == []
    assert snapshot() == before


@pytest.mark.parametrize("after_s", INTERRUPT_DELAYS_S)
def test_down_cleans_up_after_interrupted_up(cluster: IsolatedCluster, after_s: float) -> None:
    before = snapshot()
    interrupt(cluster.start("up"), after_s)
    cluster.down()
    assert cluster.leftovers() == []
    assert snapshot() == before


def test_concurrent_ups_create_one_cluster(cluster: IsolatedCluster) -> None:
    both = [cluster.start("up") for _ in range(2)]
    outputs = [process.communicate(timeout=240)[0] for process in both]
    assert [process.returncode for process in both] == [0, 0], outputs
    assert sum("waiting for it" in text for text in outputs) == 1, outputs
    assert sum("Starting the control plane" in text for text in outputs) == 1, outputs
