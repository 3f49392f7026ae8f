"""Journey: all PVCs are deleted by mistake, and an instance without volumes loses its data during an update."""

from typing import Any

import pytest

from tests.e2e.changes.steps import deploy, lossless
from tests.e2e.harness import replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.replication import FAILOVER, REPLICA
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys import steps

pytestmark = pytest.mark.xdist_group(__name__)

SPECS = {
    "sessions": tiny(persistence={"size": "256Mi", "reclaimPolicy": "Delete"}),
    "orders": replication.small(
        FAILOVER, replicas=0, persistence={"size": "256Mi"}, sentinel=replication.sentinel_section(persistence=None)
    ),
    "cache": replication.small(REPLICA, replicas=1),
}
CLAIMS = "persistentvolumeclaims"


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Any]:
    return deploy(module_sandbox, SPECS)


@pytest.mark.usefixtures("other_class")  # It releases the retained volume.
def test_update_moves_the_data_off_deleted_claims(deployment: Deployment[Any], kube: Kube) -> None:
    stack = deployment.stack

    def volumes() -> dict[str, str]:
        return {item["metadata"]["name"]: item["spec"]["volumeName"] for item in kube.items(CLAIMS, stack.namespace)}

    before = volumes()
    for name in before:
        kube.delete(CLAIMS, stack.namespace, name)
    warning = "PVC data-orders-s0-0 is Terminating"
    assert warning in stack.valkeyctl("status", "--namespace", stack.namespace, "--json")
    assert warning in stack.run("preview").output
    with lossless(deployment):
        output = deployment.apply().output
    assert warning in output
    assert "DATA LOSS" not in output
    assert volumes().keys() == before.keys()
    assert set(volumes().values()).isdisjoint(before.values())
    retained = kube.request("GET", f"/api/v1/persistentvolumes/{before['data-orders-s0-0']}")
    assert retained["status"]["phase"] == "Released"


def test_update_during_which_the_data_is_lost_fails_once(deployment: Deployment[Any], kube: Kube) -> None:
    stack = deployment.stack
    stack.merge("cache", podAnnotations={"example.com/revision": "2"})
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: "replaced Pod" in mark, timeout_s=ROLLOUT_TIMEOUT_S)
    for pod in deployment.instances[-1].pods():
        kube.delete("pods", stack.namespace, pod, grace_s=0)
    steps.assert_refused(running.finish(timeout_s=ROLLOUT_TIMEOUT_S), "a shard lost its data during the update")
    assert "DATA LOSS: a primary restarted empty" in deployment.apply().output
