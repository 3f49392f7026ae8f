"""`pulumi destroy` from any cluster state, which must remove everything except retained and foreign objects."""

from collections.abc import Callable

import pytest

from tests.e2e.harness.kube import GROUPS, Kube, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small, tiny

DESTROY_TIMEOUT_S = 60.0


def _partly_created(stack: Stack, kube: Kube) -> None:
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: mark.startswith("end create StatefulSet"))
    running.kill()
    stack.cancel()


def _killed_during_formation(stack: Stack, kube: Kube) -> None:
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: mark.startswith("say SlotAssignment"))
    running.kill()
    stack.cancel()


def _objects_deleted(stack: Stack, kube: Kube) -> None:
    """Deploy, then manually delete the StatefulSet, the Secrets and all Pods."""
    stack.up()
    kube.delete("statefulsets", stack.namespace, f"{INSTANCE}-s0", orphan=True)
    for secret in (f"{INSTANCE}-auth", f"{INSTANCE}-system"):
        kube.delete("secrets", stack.namespace, secret)
    for pod in kube.items("pods", stack.namespace):
        kube.delete("pods", stack.namespace, pod["metadata"]["name"], grace_s=0)


def _orphaned(stack: Stack, kube: Kube) -> None:
    """Deploy, then delete the StatefulSet and leave its Pods running."""
    stack.up()
    kube.delete("statefulsets", stack.namespace, f"{INSTANCE}-s0", orphan=True)
    eventually(
        "the StatefulSet is deleted",
        lambda: not kube.get("statefulsets", stack.namespace, f"{INSTANCE}-s0"),
        timeout_s=30,
    )


def _unschedulable(stack: Stack, kube: Kube) -> None:
    stack.configure({INSTANCE: tiny(resources={"requests": {"cpu": "64"}}, timeoutSeconds=10)})
    stack.up(expect=-1)


def _namespace_gone(stack: Stack, kube: Kube) -> None:
    stack.up()
    kube.delete_namespace(stack.namespace)
    eventually("the namespace is deleted", lambda: kube.namespace(stack.namespace) is None, timeout_s=60)


STATES: dict[str, Callable[[Stack, Kube], None]] = {
    "partly created": _partly_created,
    "killed during cluster formation": _killed_during_formation,
    "objects deleted manually": _objects_deleted,
    "unschedulable": _unschedulable,
    "namespace deleted": _namespace_gone,
    "orphaned": _orphaned,
}


@pytest.mark.parametrize("state", STATES)
def test_destroy_leaves_nothing(sandbox: Sandbox, kube: Kube, state: str) -> None:
    stack = sandbox.stack(config=tiny())
    STATES[state](stack, kube)
    gone = stack.destroy(timeout_s=DESTROY_TIMEOUT_S)
    assert "Traceback" not in gone.output
    assert stack.resources() == []
    eventually("the namespace is deleted", lambda: kube.namespace(sandbox.namespace) is None, timeout_s=60)


def test_destroy_deletes_shards_that_own_slots(sandbox: Sandbox, kube: Kube) -> None:
    # The ShardGuards allow deleting shards that own slots when the whole instance is being deleted.
    stack = sandbox.stack(config=small())
    stack.up()
    stack.destroy(timeout_s=DESTROY_TIMEOUT_S)
    assert stack.resources() == []
    eventually("the namespace is deleted", lambda: kube.namespace(sandbox.namespace) is None, timeout_s=60)


def test_preexisting_namespace_is_kept(sandbox: Sandbox, kube: Kube) -> None:
    kube.create_namespace(sandbox.namespace)
    kube.create("configmaps", sandbox.namespace, {"metadata": {"name": "theirs"}})
    stack = sandbox.stack(config=tiny())
    stack.up()
    stack.destroy()
    assert kube.namespace(sandbox.namespace) is not None
    eventually(
        "only the foreign ConfigMap remains",
        lambda: _remaining_objects(kube, sandbox.namespace) == {"configmaps/theirs"},
        timeout_s=60,
    )


def test_namespace_with_foreign_object_is_kept(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=tiny())
    stack.up()
    kube.create("configmaps", sandbox.namespace, {"metadata": {"name": "theirs"}})
    stack.destroy()
    namespace = kube.namespace(sandbox.namespace)
    assert namespace is not None
    assert namespace["status"]["phase"] == "Active"
    eventually(
        "only the foreign ConfigMap remains",
        lambda: _remaining_objects(kube, sandbox.namespace) == {"configmaps/theirs"},
        timeout_s=60,
    )


@pytest.mark.parametrize("policy", ["Retain", "Delete"])
def test_destroy_follows_reclaim_policy(sandbox: Sandbox, kube: Kube, policy: str) -> None:
    stack = sandbox.stack(config=tiny(persistence={"size": "64Mi", "reclaimPolicy": policy}))
    stack.up()
    claims = {claim["metadata"]["name"] for claim in kube.items("persistentvolumeclaims", sandbox.namespace)}
    assert claims == {f"data-{INSTANCE}-s0-{ordinal}" for ordinal in range(2)}
    stack.destroy()
    assert stack.resources() == []
    if policy == "Delete":
        eventually("the namespace is deleted", lambda: kube.namespace(sandbox.namespace) is None, timeout_s=60)
        return
    eventually("the Pods are deleted", lambda: not kube.items("pods", sandbox.namespace), timeout_s=60)
    namespace = kube.namespace(sandbox.namespace)
    assert namespace is not None
    assert namespace["status"]["phase"] == "Active"
    kept = kube.items("persistentvolumeclaims", sandbox.namespace)
    assert {claim["metadata"]["name"] for claim in kept} == claims
    assert all("deletionTimestamp" not in claim["metadata"] for claim in kept)
    # The password Secret is retained together with the volumes.
    may_stay = {f"persistentvolumeclaims/{name}" for name in claims} | {f"secrets/{INSTANCE}-auth"}
    eventually(
        "only the PVCs and the Secret remain",
        lambda: _remaining_objects(kube, sandbox.namespace) <= may_stay,
        timeout_s=60,
    )


def _remaining_objects(kube: Kube, namespace: str) -> set[str]:
    """Return the objects in a namespace, except Events and those that Kubernetes generates."""
    usual = {"configmaps/kube-root-ca.crt", "serviceaccounts/default"}
    kinds = [kind for kind in GROUPS if kind not in ("events", "endpoints", "endpointslices", "controllerrevisions")]
    return {f"{kind}/{item['metadata']['name']}" for kind in kinds for item in kube.items(kind, namespace)} - usual


def test_replacing_resources_keeps_the_instance(sandbox: Sandbox, kube: Kube) -> None:
    """Check that `pulumi up --replace` is harmless, and that `destroy --run-program` still deletes everything."""
    stack = sandbox.stack(config=tiny(replicas=0))
    stack.up()
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 100)
    objects = {kind: kube.items(kind, sandbox.namespace) for kind in ("statefulsets", "secrets", "pods")}
    dynamic_urns = [item["urn"] for item in stack.resources() if "dynamic/valkey:" in item["type"]]
    replaced = stack.up(*(f"--replace={urn}" for urn in dynamic_urns))
    assert list(replaced.changes().values()) == ["delete-replaced"] * len(dynamic_urns)
    stack.up("--expect-no-changes")
    for kind, known in objects.items():
        now = {item["metadata"]["uid"] for item in kube.items(kind, sandbox.namespace)}
        assert {item["metadata"]["uid"] for item in known} <= now, kind
    # Kubernetes objects have fixed names, so a create-before-delete replacement would delete the new object.
    services = [item["urn"] for item in stack.resources() if item["type"] == "kubernetes:core/v1:Service"]
    stack.up(*(f"--replace={urn}" for urn in services))
    assert len(kube.items("services", sandbox.namespace)) == len(services) > 1
    assert client.lost(INSTANCE, written) == []
    client.remove()
    stack.destroy("--run-program")
    eventually("the namespace is deleted", lambda: kube.namespace(sandbox.namespace) is None, timeout_s=60)
