"""Protection of the last good copy by the preStop hook."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.agent.group_pods import FIRST, PODS, SECOND
from tests.agent.pods import eventually
from tests.agent.prestop_hook import run_prestop_hook
from tests.agent.topologies import LEASE, MANUAL, SENTINEL, formed_group
from tests.dataplane.servers import NEWEST
from tests.support.timeouts import TIMEOUT_S

DELETION = {"deletionTimestamp": "2100-01-01T00:00:00Z", "deletionGracePeriodSeconds": 60}
STALL_MS = 14_000
"""Longer than the hook's attempt to switch over."""


@pytest.mark.parametrize(
    ("topology", "burst_mb"), [pytest.param(LEASE, 8, marks=pytest.mark.core), (SENTINEL, 8), (MANUAL, 8), (LEASE, 0)]
)
def test_primary_stops_only_after_its_lagging_replica_has_caught_up(topology: str, burst_mb: int) -> None:
    """A paused replica acknowledges its offset, but applies nothing. Without a burst, it seems to be a good copy."""
    with formed_group(NEWEST, topology, replicas=1) as (pods, keys):
        primary = pods.pods[FIRST]
        pods.execute(SECOND, "CLIENT", "PAUSE", STALL_MS, "WRITE")
        pods.execute(FIRST, "SETRANGE", "burst", 0, "x" * (burst_mb << 20))
        pods.execute(FIRST, "SET", "last", "write")
        if burst_mb:
            behind = (503, "is a replica that is too far behind its primary")
            eventually(lambda: pods.pods[SECOND].probe("/ready") == behind, pods)
        pods.fake.patch(f"{PODS}/{primary.name}", {"metadata": DELETION})
        output = run_prestop_hook(primary, int(TIMEOUT_S))
        assert pods.has_keys(SECOND, {**keys, "last": "write"}), pods.logs()
        assert "with writes paused" in primary.log()
        if burst_mb:
            assert "switchover complete" in output, pods.logs()
        pods.kill_pod(FIRST)
        eventually(lambda: pods.primaries() == [SECOND], pods)


def test_data_survives_deletion_of_the_replica_during_the_switchover_to_it() -> None:
    """The primary's Pod was deleted first, so its hook saw a surviving replica. `FAILOVER` stands in for that hook."""
    with formed_group(NEWEST, LEASE, replicas=1) as (pods, keys), ThreadPoolExecutor(1) as pool:
        for pod in pods.pods.values():
            pods.fake.patch(f"{PODS}/{pod.name}", {"metadata": DELETION})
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
