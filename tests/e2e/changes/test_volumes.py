"""Journey: a cluster and a `failover` instance get volumes, change them and give them up, while clients write."""

import json
import re
from typing import Any

import pytest

from tests.e2e.changes.steps import deploy, lossless, volumes
from tests.e2e.harness import probe, replication
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.replication import FAILOVER
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys import steps
from tests.support.consent import printed_code
from valkeyctl.operations.inputs.consent import Loss

pytestmark = pytest.mark.xdist_group(__name__)

SPECS = {"sessions": tiny(), "orders": replication.small(FAILOVER, replicas=1)}
FIRST = {"size": "256Mi"}


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Any]:
    return deploy(module_sandbox, SPECS)


def is_persistent(deployment: Deployment[Any], kube: Kube, name: str) -> bool:
    declared = kube.get("configmaps", deployment.stack.namespace, f"{name}-declared") or {}
    return json.loads(declared["data"]["declared.json"])["persistent"]


def test_adding_volumes_resumes_after_a_kill(deployment: Deployment[Any], kube: Kube) -> None:
    before = deployment.pod_uids()
    deployment.change(persistence=FIRST)
    assert "add volumes: 256Mi of the default StorageClass" in deployment.stack.run("preview").output
    with lossless(deployment):
        steps.kill_update(deployment.stack, lambda mark: "SlotAssignment" in mark and "replaced Pod" in mark)
        assert not is_persistent(deployment, kube, "sessions")
        assert "sessions-s0-2" in deployment.pod_uids(), "the rollout has no extra copy"
        # Volumes are added in ascending order, so this Pod still runs without one.
        assert deployment.pod_uids()["sessions-s0-1"] == before["sessions-s0-1"]
        reply = probe.command(kube, deployment.stack.namespace, "sessions-s0-1", "CONFIG GET appendonly")
        assert reply.split()[-1] == "no"
        deployment.apply()
    assert volumes(deployment) == {("local-path", "256Mi")}
    claims = {item["metadata"]["name"] for item in kube.items("persistentvolumeclaims", deployment.stack.namespace)}
    assert claims.isdisjoint(f"data-{name}-s0-2" for name in SPECS), "the PVC of an extra copy remains"
    assert None not in volumes(deployment, sentinels=True)
    assert steps.config_values(deployment, "appendonly") == {"yes"}
    assert all(is_persistent(deployment, kube, name) for name in SPECS)


def test_class_that_does_not_provision_changes_nothing(deployment: Deployment[Any], kube: Kube) -> None:
    stack, kinds = deployment.stack, ("statefulsets", "persistentvolumeclaims")
    before = deployment.pod_uids(), steps.object_uids(kube, stack.namespace, *kinds)
    stack.merge("sessions", persistence={**FIRST, "storageClassName": "mistyped"}, timeoutSeconds=10)
    steps.assert_refused(stack.up(expect=None), "cannot provide a volume", "mistyped", "nothing was changed")
    stack.merge("sessions", persistence=FIRST, timeoutSeconds=None)
    assert deployment.pod_uids() == before[0]
    assert steps.object_uids(kube, stack.namespace, *kinds).items() >= before[1].items()


def test_smaller_volumes_of_another_class(deployment: Deployment[Any], kube: Kube, other_class: str) -> None:
    # The unbound PVC of the previous step's trial Pod may still exist.
    claims = kube.items("persistentvolumeclaims", deployment.stack.namespace)
    old = [item["spec"]["volumeName"] for item in claims if item["metadata"]["name"].startswith("data-")]
    with lossless(deployment):
        deployment.apply(persistence={"size": "192Mi", "storageClassName": other_class})
    assert volumes(deployment) == {(other_class, "192Mi")}
    assert {name for name, _ in filter(None, volumes(deployment, sentinels=True))} == {other_class}
    phases = {
        item["metadata"]["name"]: item["status"]["phase"]
        for item in kube.request("GET", "/api/v1/persistentvolumes")["items"]
    }
    assert {phases.get(name) for name in old} == {"Released"}


def test_removal_needs_consent_and_can_be_reverted(deployment: Deployment[Any], other_class: str) -> None:
    stack, persistence = deployment.stack, deployment.stack.spec("sessions")["persistence"]
    stack.merge("sessions", persistence=False)
    refusal = stack.run("preview", expect=None)
    steps.assert_refused(refusal, "cannot remove `persistence`")
    stack.merge("sessions", allowDataLoss=printed_code(refusal.output))
    with lossless(deployment):
        steps.kill_update(stack, lambda mark: "replaced Pod" in mark)
        deployment.apply(persistence=persistence, allowDataLoss=None)
    assert volumes(deployment) == {(other_class, "192Mi")}


def test_retained_claims_of_a_removal_are_not_reused(deployment: Deployment[Any]) -> None:
    with lossless(deployment):
        deployment.apply(persistence=False, allowDataLoss=deployment.stack.code("sessions", Loss.REMOVED_VOLUMES))
    assert volumes(deployment) == volumes(deployment, sentinels=True) == {None}
    # Pulumi's state still has the ignored claim templates, which must not reach the API server.
    deployment.stack.merge("sessions", restart="now")
    deployment.stack.run("preview", "--refresh=false")
    deployment.change(persistence=FIRST)
    refused = deployment.stack.run("preview", expect=None)
    steps.assert_refused(refused, "may hold stale data")
    assert re.search(r"delete pvc data-\w+-s0-0 ", refused.output), refused.output
