"""Protection of a replica that holds the last copy and awaits promotion. A drain may evict any unready Pod."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.agent import cluster
from tests.agent.group_pods import FIRST, PODS, SECOND, THIRD
from tests.agent.pods import Pods, eventually
from tests.agent.prestop_hook import run_prestop_hook
from tests.agent.topologies import LEASE, formed_group
from tests.dataplane.servers import NEWEST
from tests.timeouts import TIMEOUT_S
from valkeyctl.dataplane.model import Member

UNREADY_S = 1.0
"""The kubelet does not notice a shorter period of failed probes."""


def unready_until_promoted(pods: Pods, member: Member) -> set[str]:
    """Poll a replica's readiness probe until it is promoted, and return the reasons for sustained failures.

    Failures within `UNREADY_S` of a success are ignored, because the kubelet requires consecutive failures.
    """
    results: list[tuple[float, int, str]] = []

    def promoted() -> bool:
        results.append((time.monotonic(), *pods.pods[member].probe("/ready")))
        return cluster.is_primary(pods, member)

    eventually(promoted, pods)
    assert len(results) > 10
    ready_times = [at for at, status, _ in results if status == 200]
    return {reason for at, _, reason in results if not any(abs(at - ready_at) < UNREADY_S for ready_at in ready_times)}


@pytest.mark.core
def test_last_copy_stays_ready_with_lease_failover() -> None:
    with formed_group(NEWEST, LEASE) as (pods, _):
        pods.kill_pod(SECOND)  # As a drain does. The primary follows before a new replica has synced.
        pods.kill_pod(FIRST)
        assert unready_until_promoted(pods, THIRD) == set()


def test_data_survives_deletion_of_the_replica_during_the_switchover_to_it() -> None:
    """The primary's Pod was deleted first, so its hook saw a surviving replica. `FAILOVER` stands in for that hook."""
    with formed_group(NEWEST, LEASE, replicas=1) as (pods, keys), ThreadPoolExecutor(1) as pool:
        deletion = {"deletionTimestamp": "2100-01-01T00:00:00Z", "deletionGracePeriodSeconds": 60}
        for pod in pods.pods.values():
            pods.api.merge(f"{PODS}/{pod.name}", {"metadata": deletion})
        hook = pool.submit(run_prestop_hook, pods.pods[SECOND], int(TIMEOUT_S))
        eventually(lambda: "prestop: " in pods.pods[SECOND].log(), pods)
        pods.execute(FIRST, "FAILOVER")
        eventually(lambda: pods.primaries() == [SECOND] and pods.rw() == (pods.pods[SECOND].name,), pods)
        pods.kill_pod(FIRST)
        assert not hook.done(), pods.logs()
        pods.start_pod(FIRST, empty=True)
        hook.result()
        pods.kill_pod(SECOND)
        eventually(lambda: pods.primaries() == [FIRST], pods)
        assert pods.has_keys(FIRST, keys)
