"""The admission policy, which limits what a compromised agent can change.

The steps share one `failover` instance and run in order. A webhook rewrites the Valkey image of every new Pod.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e.harness import replication
from tests.e2e.harness.client import PYTHON
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.replication import FAILOVER, RECOVERY_TIMEOUT_S, ReplicationGroup
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.harness.webhook import patching_pods
from tests.e2e.security.admission_policies import policy_objects

pytestmark = pytest.mark.xdist_group("agent-writes")

OTHER_PYTHON = "python:3.13-slim"


def qualify_image(pod: Object) -> list[Object]:
    """Return the patch that adds the registry to the Valkey image, as a registry mirror's webhook would."""
    image = pod["spec"]["containers"][0]["image"]
    patch = [{"op": "replace", "path": "/spec/containers/0/image", "value": f"docker.io/{image}"}]
    return patch if image.startswith("valkey/") else []


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube) -> Iterator[Deployment[ReplicationGroup]]:
    with patching_pods(kube, module_sandbox.namespace, module_sandbox.folder / "webhook", qualify_image):
        group = replication.deploy_group(module_sandbox, FAILOVER, replicas=1)
        yield Deployment(group.stack, (group,))
    for path in policy_objects(kube, module_sandbox.namespace):
        kube.request("DELETE", path)


@pytest.fixture
def group(deployment: Deployment[ReplicationGroup]) -> ReplicationGroup:
    return deployment.instances[0]


def as_agent(group: ReplicationGroup, *arguments: str) -> None:
    """Run kubectl with the agents' identity. Raises AssertionError with kubectl's message if it fails."""
    group.kube.kubectl(group.namespace, *arguments, f"--as=system:serviceaccount:{group.namespace}:{INSTANCE}-agent")


def redirect_neighbor(group: ReplicationGroup, folder: Path) -> None:
    """Dry-run a spare EndpointSlice that gives the agent's Pod the DNS name of another instance's member."""
    endpoint = {
        "addresses": [group.pods()[group.pod(0)]["status"]["podIP"]],
        "hostname": "neighbor-s0-0",
        "targetRef": {"kind": "Pod", "name": group.pod(0), "namespace": group.namespace},
    }
    own = group.kube.get("endpointslices", group.namespace, group.rw) or {}
    labels = {**own["metadata"]["labels"], "kubernetes.io/service-name": "neighbor-headless"}
    forged = {**own, "metadata": {"name": f"{group.ro}-3", "labels": labels}, "endpoints": [endpoint]}
    manifest = folder / "slice.json"
    manifest.write_text(json.dumps(forged))
    as_agent(group, "apply", "--server-side", "--dry-run=server", "--validate=false", "-f", str(manifest))


def join_deployment(group: ReplicationGroup) -> None:
    """Dry-run a patch after which a ReplicaSet would adopt the agent's Pod, and have one Pod too many."""
    patch = {"metadata": {"labels": {"app": "shop", "pod-template-hash": "5d8f7c"}, "ownerReferences": None}}
    as_agent(group, "patch", "pod", group.pod(0), "--dry-run=server", "--type=merge", "-p", json.dumps(patch))


def test_image_rewritten_at_admission_is_not_drift(group: ReplicationGroup) -> None:
    assert group.pods()[group.pod(0)]["spec"]["containers"][0]["image"].startswith("docker.io/")
    assert not any("replaced Pod" in result.output for result in group.stack.results)
    group.stack.run("preview", "--expect-no-changes")


def test_rbac_alone_allows_attacks_on_neighbors(group: ReplicationGroup, tmp_path: Path) -> None:
    redirect_neighbor(group, tmp_path)
    join_deployment(group)


def test_admission_policy_denies_other_writes(deployment: Deployment[Any], group: ReplicationGroup) -> None:
    pod, rw = f"pod/{group.pod(0)}", f"endpointslice/{group.rw}"
    foreign: Object = {
        "addresses": ["10.9.9.9"],
        "targetRef": {"kind": "Pod", "name": "app", "namespace": group.namespace},
    }
    writes: list[tuple[str, Object, str]] = [
        (pod, {"spec": {"activeDeadlineSeconds": 1}}, "spec of a Pod"),
        (pod, {"metadata": {"labels": {"app": "other"}}}, "only the label"),
        (pod, {"metadata": {"labels": {"valkeyctl/shard": None}}}, "only the label"),
        (pod, {"metadata": {"annotations": {"valkeyctl/revision": "0"}}}, "only the annotation"),
        (pod, {"metadata": {"ownerReferences": None}}, "the owners"),
        (pod, {"metadata": {"finalizers": ["example.com/stuck"]}}, "finalizers"),
        (rw, {"metadata": {"labels": {"kubernetes.io/service-name": "app"}}}, "metadata of an EndpointSlice"),
        (rw, {"metadata": {"annotations": {"valkeyctl/owner": "other"}}}, "metadata of an EndpointSlice"),
        (rw, {"metadata": {"ownerReferences": [foreign["targetRef"] | {"apiVersion": "v1", "uid": "1"}]}}, "as owners"),
        (rw, {"endpoints": [foreign]}, "only the Pods of its instance"),
        (rw, {"ports": [{"name": "valkey", "port": 22}]}, "only port 6379"),
    ]

    def denial(target: str, patch: Object) -> str | None:
        try:
            as_agent(group, "patch", target, "--dry-run=server", "--type=merge", "-p", json.dumps(patch))
        except AssertionError as error:
            return str(error)
        return None

    assert denial(*writes[0][:2]) is None, "RBAC alone allows this write"
    before = deployment.pod_uids()
    deployment.apply(agent={"image": PYTHON, "admissionPolicy": True})
    assert deployment.pod_uids() == before
    for target, patch, message in writes:
        assert message in eventually(f"{patch} is denied", lambda t=target, p=patch: denial(t, p), timeout_s=30)
    with pytest.raises(AssertionError, match="may not change the spec of a Pod"):
        as_agent(group, "set", "image", pod, f"agent={OTHER_PYTHON}")
    for value in ("primary", None):
        labels = {"valkeyctl/role": value, "valkeyctl/evictable": value}
        metadata = {"labels": labels, "annotations": {"valkeyctl/still-serving": value}}
        assert denial(pod, {"metadata": metadata}) is None


def test_admission_policy_denies_attacks_on_neighbors(group: ReplicationGroup, tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="only for its own Services"):
        redirect_neighbor(group, tmp_path)
    with pytest.raises(AssertionError, match="may change only the labels"):
        join_deployment(group)


def test_agents_work_under_admission_policy(deployment: Deployment[Any], group: ReplicationGroup) -> None:
    group.kube.delete("endpointslices", group.namespace, group.ro)
    old_primary = group.primary()
    with deployment.writing(must_recover=True):
        group.evict(old_primary)
        new_primary = group.healed().primary.pod
    assert new_primary != old_primary
    deployment.assert_nothing_lost()
    eventually(
        "the new primary has its role label",
        lambda: group.pods()[new_primary]["metadata"]["labels"].get("valkeyctl/role") == "primary",
        timeout_s=RECOVERY_TIMEOUT_S,
    )
    for pod in group.pods():
        assert "ValidatingAdmissionPolicy" not in group.sandbox.log_of(group.namespace, pod, "agent")


def test_destroy_deletes_admission_policies(group: ReplicationGroup) -> None:
    assert len(policy_objects(group.kube, group.namespace)) == 6
    group.stack.destroy()
    assert policy_objects(group.kube, group.namespace) == []
