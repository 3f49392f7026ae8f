"""Journey: instances without replicas are upgraded and get other volumes through temporary replicas."""

from typing import Any

import pytest

from tests.e2e.changes.steps import deploy, lossless, volumes
from tests.e2e.harness import replication
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.quota import allow_cpu_requests
from tests.e2e.harness.replication import FAILOVER, REPLICA
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys import steps

pytestmark = pytest.mark.xdist_group(__name__)

SPECS = {
    "sessions": tiny(shards=2, replicas=0, version="8.1"),
    "cache": replication.small(REPLICA, replicas=0, version="8.1"),
    "orders": replication.small(
        FAILOVER, replicas=0, version="8.1", sentinel=replication.sentinel_section(persistence=None)
    ),
}
PODS = {"sessions-s0-0", "sessions-s1-0", "cache-s0-0", "orders-s0-0"}
FIRST = {"size": "256Mi", "reclaimPolicy": "Delete"}


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Any]:
    return deploy(module_sandbox, SPECS)


def test_upgrade_with_new_volumes_resumes_while_a_temporary_replica_is_the_primary(deployment: Deployment[Any]) -> None:
    deployment.change(version="9.1", persistence=FIRST)
    assert "add temporary replicas s0-1, s1-1" in deployment.stack.run("preview").output
    with lossless(deployment):
        steps.kill_update(deployment.stack, lambda mark: "PrimaryAssignment" in mark and "s0-0: replaced Pod" in mark)
        assert {"cache-s0-2", "orders-s0-2"} & deployment.pod_uids().keys(), "the rollout has no extra copy"
        deployment.apply()
    assert steps.minor_versions(deployment) == {"9.1"}
    assert deployment.pod_uids().keys() == PODS
    assert volumes(deployment) == {("local-path", "256Mi")}


def test_rollout_to_a_larger_size_needs_quota_for_two_new_pods(deployment: Deployment[Any], kube: Kube) -> None:
    stack, pods, resources = deployment.stack, deployment.pod_uids(), SPECS["cache"]["resources"]
    # The Pods request about 860m, mostly for the clients. The next steps add 250m for each instance's dry run.
    allow_cpu_requests(kube, stack.namespace, "2500m")
    stack.merge(
        "cache", resources={**resources, "requests": {**resources["requests"], "cpu": "1200m"}}, restart="again"
    )
    steps.assert_refused(stack.up(expect=None), "has no room for the update", "requests.cpu")
    assert deployment.pod_uids() == pods
    # The next step rolls out a size that fits.
    stack.merge("cache", resources={**resources, "requests": {**resources["requests"], "cpu": "20m"}})


def test_class_change_is_reverted_halfway(deployment: Deployment[Any], kube: Kube, other_class: str) -> None:
    deployment.change(persistence={**FIRST, "storageClassName": other_class})
    with lossless(deployment):
        steps.kill_update(deployment.stack, lambda mark: "deleted outdated PVC" in mark)
        deployment.apply(persistence=FIRST)
    assert volumes(deployment) == {("local-path", "256Mi")}
    claims = kube.items("persistentvolumeclaims", deployment.stack.namespace)
    assert {item["metadata"]["name"] for item in claims} == {f"data-{pod}" for pod in PODS}
