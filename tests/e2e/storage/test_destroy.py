"""`pulumi destroy` from any cluster state, which must remove everything except retained and foreign objects."""

import subprocess
from collections.abc import Callable, Collection, Generator
from contextlib import ExitStack, contextmanager

import pytest

from tests.e2e.harness import replication
from tests.e2e.harness.environment import environment
from tests.e2e.harness.group_pair import NAMES
from tests.e2e.harness.kube import GROUPS, Kube, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from valkeyctl.agent.shutdown.prestop import TEARDOWN_OUTCOME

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


@contextmanager
def _final_agent_logs(kube: Kube, namespace: str, pods: Collection[str]) -> Generator[dict[str, str]]:
    """Follow the agents' logs while the block deletes their Pods. The logs are complete when the block has ended."""
    logs: dict[str, str] = {}
    command = ["kubectl", "logs", "--follow", "--container=agent", f"--namespace={namespace}"]
    with ExitStack() as cleanup:
        followers: dict[str, subprocess.Popen[str]] = {}
        for pod in pods:
            process = subprocess.Popen([*command, pod], env=environment(), stdout=subprocess.PIPE, text=True)
            followers[pod] = cleanup.enter_context(process)
            cleanup.callback(process.kill)
            assert process.stdout is not None
            assert process.stdout.readline(), f"cannot follow the log of {pod}"
        yield logs
        logs |= {pod: process.communicate(timeout=DESTROY_TIMEOUT_S)[0] for pod, process in followers.items()}


def test_only_a_destroy_skips_the_switchover(sandbox: Sandbox, kube: Kube) -> None:
    """The ShardGuards also allow the deletion of shards that own slots."""
    groups = {name: replication.small(architecture, replicas=1) for architecture, name in NAMES.items()}
    instances, namespace = {INSTANCE: tiny(), **groups}, sandbox.namespace
    stack = sandbox.stack()
    stack.configure(instances)
    stack.up()
    # This leaves what a destroy leaves if it is killed after its first step, without a race against the next steps.
    assignments = [item["urn"] for item in stack.resources() if item["type"].endswith("Assignment")]
    stack.destroy(*(f"--target={urn}" for urn in assignments))
    for name in instances:
        assert (kube.get("configmaps", namespace, f"{name}-status") or {})["data"]["destroying"] == "true"

    stack.up()
    outputs = stack.outputs()
    primaries = [outputs[INSTANCE]["primaries"]["s0"], *(outputs[name]["primary"] for name in groups)]
    with _final_agent_logs(kube, namespace, primaries) as logs:
        for pod in primaries:
            kube.delete("pods", namespace, pod)
    for pod, log in logs.items():
        assert "switchover complete" in log, f"{pod}: {log}"

    stack.up()
    pods = [f"{name}-s0-{ordinal}" for name in instances for ordinal in range(2)]
    with _final_agent_logs(kube, namespace, pods) as logs:
        stack.destroy(timeout_s=DESTROY_TIMEOUT_S)
    for pod, log in logs.items():
        hook_lines = [line.partition("prestop: ")[2] for line in log.splitlines() if "prestop: " in line]
        assert hook_lines == [TEARDOWN_OUTCOME], f"{pod}: {log}"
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
