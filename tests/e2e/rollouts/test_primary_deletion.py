"""Deletion of the last copy's Pod during a rollout without volumes. The Pod must stay until its data is replicated.

The steps share one stack, with an instance for each failover mode.
"""

import re
from typing import Any

import pytest

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import probe, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.replication import FAILOVER, REPLICA
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys.steps import MISSING_IMAGE

pytestmark = pytest.mark.xdist_group("primary-deletion")

SPECS = {
    "older": tiny(version="8.1"),
    "newer": tiny(),
    "lease": replication.small(REPLICA, replicas=1),
    "manual": replication.small(REPLICA, replicas=1, automaticFailover=False),
    "watched": replication.small(FAILOVER, replicas=1),
}


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Any]:
    return deploy(module_sandbox, SPECS)


def test_primary_is_deleted_right_after_its_replica(deployment: Deployment[Any], kube: Kube) -> None:
    stack, remaining = deployment.stack, set(SPECS)

    def delete_primary(mark: str) -> bool:
        replaced = re.match(r"say \w+Assignment (\w+): .*s0-([01]): replaced Pod", mark)
        if replaced and replaced[1] in remaining:
            remaining.remove(replaced[1])
            kube.delete("pods", stack.namespace, f"{replaced[1]}-s0-{1 - int(replaced[2])}")
        return not remaining

    deployment.change(restart="now")
    # A cluster client that misses the new addresses of both servers never reconnects, so do not bound the gap.
    with deployment.writing(every_ms=100, max_gap_ms=None):
        running = stack.start("up", "--yes", "--skip-preview")
        running.until(delete_primary, timeout_s=ROLLOUT_TIMEOUT_S)
        stack.finish(running, timeout_s=ROLLOUT_TIMEOUT_S)
    deployment.assert_nothing_lost()


def test_primary_is_deleted_during_a_stuck_rollout(deployment: Deployment[Any], kube: Kube) -> None:
    stack, cluster = deployment.stack, deployment.instances[0]
    # The other instances would delay the repair, and the primary waits only within its grace period.
    stack.configure({cluster.name: stack.spec(cluster.name)})
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    stack.merge(cluster.name, version=None, image=MISSING_IMAGE)
    stack.up(expect=-1, timeout_s=ROLLOUT_TIMEOUT_S)
    primary = probe.primary_of(probe.observe_reachable(kube, stack.namespace, cluster.name), 0).pod
    with cluster.writing(max_gap_ms=None) as records:
        kube.delete("pods", stack.namespace, primary)
        stack.merge(cluster.name, version="8.1", image=None)
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert cluster.missing(records) == []
    cluster.ready()
