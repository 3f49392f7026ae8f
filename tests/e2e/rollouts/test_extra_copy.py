"""Rollouts of all topologies with one replica and no volumes: a crash, a killed update, and a full quota."""

from typing import Any

import pytest

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import pod_processes, probe, replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.quota import allow_pods
from tests.e2e.harness.replication import FAILOVER, REPLICA
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys import steps

pytestmark = pytest.mark.xdist_group(__name__)

SPECS = {
    "sessions": tiny(),
    "cache": replication.small(REPLICA, replicas=1),
    "orders": replication.small(FAILOVER, replicas=1),
}


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Any]:
    return deploy(module_sandbox, SPECS)


def assert_complete(deployment: Deployment[Any]) -> None:
    assert deployment.pod_uids().keys() == {f"{name}-s0-{ordinal}" for name in SPECS for ordinal in (0, 1)}
    for instance in deployment.instances:
        instance.ready()
    deployment.assert_nothing_lost()


def test_primary_crashes_once_its_replica_is_gone(deployment: Deployment[Any], kube: Kube) -> None:
    stack = deployment.stack
    before = deployment.pod_uids()
    primaries = {pod for pod in before if probe.command(kube, stack.namespace, pod, "ROLE").startswith("master")}
    assert len(primaries) == len(SPECS)

    def crash_primaries() -> bool:
        for gone, _ in before.items() - deployment.pod_uids().items():
            for primary in [pod for pod in primaries if pod[:-1] == gone[:-1]]:
                pod_processes.one(stack.namespace, primary, pod_processes.SERVER).kill()
                primaries.remove(primary)
        return not primaries

    deployment.change(restart="crash")
    with deployment.writing(every_ms=100, wait=1, max_gap_ms=None):
        running = stack.start("up", "--yes", "--skip-preview")
        eventually("every primary has crashed", crash_primaries, timeout_s=ROLLOUT_TIMEOUT_S, pause_s=0.5)
        stack.finish(running, timeout_s=ROLLOUT_TIMEOUT_S)
    assert_complete(deployment)


def test_resumed_update_keeps_the_extra_copy(deployment: Deployment[Any]) -> None:
    stack = deployment.stack
    stack.merge("cache", restart="killed")
    steps.kill_update(stack, lambda mark: "replaced Pod" in mark)
    extra = deployment.pod_uids()["cache-s0-2"]
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: "replaced Pod" in mark, timeout_s=ROLLOUT_TIMEOUT_S)
    assert deployment.pod_uids()["cache-s0-2"] == extra
    stack.finish(running, timeout_s=ROLLOUT_TIMEOUT_S)
    assert_complete(deployment)
    stack.run("preview", "--expect-no-changes")


def test_full_quota_causes_a_warning(deployment: Deployment[Any], kube: Kube) -> None:
    stack = deployment.stack
    allow_pods(kube, stack.namespace, len(kube.items("pods", stack.namespace)))
    stack.merge("cache", restart="quota")
    output = stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    assert "without an extra copy" in output
    assert "pods, and the quota allows" in output
    assert_complete(deployment)
