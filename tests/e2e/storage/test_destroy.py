"""`pulumi destroy` from any state, which must remove everything except the objects of others."""

from collections.abc import Callable

import pytest

from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kills import kill_at
from tests.e2e.harness.kube import GROUPS, Kube, eventually
from tests.e2e.harness.leaks import leaks
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.journeys.steps import TIMEOUT_S, assert_refused


def _partly_created(stack: Stack, kube: Kube) -> None:
    assert kill_at(stack, r"end create StatefulSet")


def _unschedulable(stack: Stack, kube: Kube) -> None:
    stack.merge(INSTANCE, resources={"requests": {"cpu": "64"}}, timeoutSeconds=10)
    assert_refused(stack.up(expect=None), f"{INSTANCE}-s0-0", "nsufficient cpu")
    events = [event for event in kube.items("events", stack.namespace) if event["type"] == "Warning"]
    assert any(one["involvedObject"]["kind"] == "StatefulSet" and "nsufficient cpu" in one["message"] for one in events)


def _objects_deleted(stack: Stack, kube: Kube) -> None:
    """Deploy, then delete the Secrets, the StatefulSet and one Pod. The other Pod keeps running as an orphan."""
    stack.up()
    kube.kubectl(stack.namespace, "delete", "statefulset", f"{INSTANCE}-s0", "--cascade=orphan")
    kube.kubectl(stack.namespace, "delete", "secret", f"{INSTANCE}-auth", f"{INSTANCE}-system")
    kube.delete("pods", stack.namespace, f"{INSTANCE}-s0-1", grace_s=0)


def _namespace_deleted(stack: Stack, kube: Kube) -> None:
    stack.up()
    kube.delete_namespace(stack.namespace)
    eventually("the namespace is deleted", lambda: kube.namespace(stack.namespace) is None, timeout_s=TIMEOUT_S)


def await_only(kube: Kube, namespace: str, expected: str) -> None:
    """Wait until the namespace has one object, apart from Events and those that Kubernetes generates."""
    kinds = [kind for kind in GROUPS if kind not in ("events", "endpoints", "endpointslices", "controllerrevisions")]

    def remaining() -> set[str]:
        found = {f"{kind}/{item['metadata']['name']}" for kind in kinds for item in kube.items(kind, namespace)}
        return found - {"configmaps/kube-root-ca.crt", "serviceaccounts/default"}

    eventually(f"only {expected} remains", lambda: remaining() == {expected}, timeout_s=60, pause_s=1)
    assert (kube.namespace(namespace) or {})["status"]["phase"] == "Active"


def urns(stack: Stack, kind: str) -> list[str]:
    return [item["urn"] for item in stack.resources() if item["type"].endswith(f":{kind}")]


@pytest.mark.parametrize("prepare", [_partly_created, _unschedulable, _objects_deleted, _namespace_deleted])
def test_destroy_leaves_nothing(sandbox: Sandbox, kube: Kube, prepare: Callable[[Stack, Kube], None]) -> None:
    stack = sandbox.stack(config=tiny())
    prepare(stack, kube)
    assert "Traceback" not in stack.destroy(timeout_s=60).output
    assert stack.resources() == []
    eventually("the namespace is deleted", lambda: kube.namespace(sandbox.namespace) is None, timeout_s=60)


def test_existing_namespace_and_password_are_used_and_kept(sandbox: Sandbox, kube: Kube) -> None:
    password = "with 'single' and \"double\" quotes, $HOME `id` \\ # ünïcødé-Ω-密码; tab\tand%percent+/=="  # noqa: S105
    kube.create_namespace(sandbox.namespace)
    kube.create("secrets", sandbox.namespace, {"metadata": {"name": "mine"}, "stringData": {"word": password}})
    stack = sandbox.stack(config=tiny(auth={"passwordSecret": {"name": "mine", "key": "word"}}))
    stack.up()
    client = sandbox.client(stack)
    assert client.lost(INSTANCE, client.write(INSTANCE, 100)) == []
    assert leaks(kube, stack, sandbox.namespace, [password]) == []
    client.remove()
    stack.destroy()
    await_only(kube, sandbox.namespace, "secrets/mine")


def test_instance_survives_edits_of_the_state_until_it_is_destroyed(sandbox: Sandbox, kube: Kube) -> None:
    def destroying() -> bool:
        return (kube.get("configmaps", namespace, f"{INSTANCE}-status") or {})["data"].get("destroying") == "true"

    namespace, resources = sandbox.namespace, tiny()["resources"]
    stack = sandbox.stack(config=tiny(replicas=0, resources={**resources, "limits": {"memory": "64Mi", "cpu": "2"}}))
    stack.up()

    # This leaves what a destroy leaves if it is killed after its first step. The mark turns off the switchovers.
    stack.destroy(*(f"--target={urn}" for urn in urns(stack, "SlotAssignment")))
    assert destroying()
    # A StatefulSet can be missing from the state after a kill. It then gets a new field manager.
    stack.run("state", "delete", *urns(stack, "StatefulSet"), "--target-dependents", "--yes")
    # The names are fixed, so a create-before-delete replacement would delete the new Service.
    services = urns(stack, "Service")
    stack.up(*(f"--replace={urn}" for urn in services))
    assert len(kube.items("services", namespace)) == len(services) > 1
    assert not destroying()

    stack.merge(INSTANCE, resources=resources)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)  # A resize cannot remove a limit, so this takes two temporary replicas.
    (workload,) = kube.items("statefulsets", namespace)
    assert workload["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"] == resources["limits"]

    kube.create("configmaps", namespace, {"metadata": {"name": "theirs"}})
    stack.destroy("--run-program")
    await_only(kube, namespace, "configmaps/theirs")
