"""Journey: mistakes and unsafe changes are refused with their cause, and leave the instance untouched.

The instance is one server without a volume, so any Pod replacement that slipped through would lose its data.
"""

from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.e2e.changes.steps import lossless, volumes
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.environment import version_keys
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small, tiny
from tests.e2e.journeys import steps
from valkeyctl.operations.inputs.consent import Loss

SPEC = tiny(replicas=0)
#: Instance name -> its spec, the wrong key, and a word that the error for that key must contain.
MISTAKES: dict[str, tuple[dict[str, Any], str, str]] = {
    "unknown-key": (small(shard=3), "shard", "shards"),
    "no-persistence": (small(persistence=None), "persistence", "required"),
    "wrong-type": (small(shards="many"), "shards", "many"),
    "impossible-value": (small(shards=2), "shards", "allowFewShards"),
    "owned-setting": (small(config={"cluster-enabled": "no"}), "config", "cluster-enabled"),
    "redis-image": (small(image="redis:7-alpine"), "image", "Redis"),
    "slot-gap": (small(slots={0: "0-5460", 1: "5461-10000", 2: "10923-16383"}), "slots", "10001"),
}
#: The refused spec, and facts that the error must contain.
UNSAFE_CHANGES: dict[str, tuple[dict[str, Any], tuple[str, ...]]] = {
    "other-architecture": (
        {"architecture": "replica", "persistence": False, **version_keys({})},
        ("cluster", "replica", "follow: true"),
    ),
    "restart-of-the-only-copy": ({**SPEC, "restart": "now", "allowDowntime": True}, ("only copy", "allowDataLoss")),
    "no-room-for-a-temporary-replica": (
        {**SPEC, "resources": {"requests": {"cpu": "100"}}, "timeoutSeconds": 10},
        ("temporary replica s0-1", "Insufficient cpu", "allowDowntime"),
    ),
    "image-without-valkey": (
        tiny(replicas=0, image="localhost/python:unversioned"),
        ("not a supported Valkey", "no valkey-server"),
    ),
    "value-that-the-server-rejects": (
        {**SPEC, "config": {"maxmemory-policy": "allkeys-lru", "locale-collate": "xx_NOWHERE"}},
        ("locale-collate", "CONFIG SET failed"),
    ),
}


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox) -> Stack:
    return module_sandbox.stack(config=SPEC)


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube, stack: Stack) -> Deployment[Cluster]:
    stack.configure({INSTANCE: SPEC})
    stack.up()
    deployment = Deployment(stack, (Cluster(kube, stack, module_sandbox.client(stack)),))
    deployment.write(500)
    return deployment


@contextmanager
def unchanged(deployment: Deployment[Cluster], kube: Kube) -> Generator[None]:
    """Assert that the block changes neither the server nor its workload, and that a writer sees no error."""

    def state() -> tuple[object, ...]:
        namespace = deployment.stack.namespace
        uids = steps.object_uids(kube, namespace, "statefulsets", "pods", "secrets")
        return (
            steps.process_ids(deployment),
            steps.config_values(deployment, "maxmemory-policy"),
            # Kubernetes deletes the Pod of a dry-run Job in the background.
            {name: uid for name, uid in uids.items() if "-dry-run-" not in name and "-trial-" not in name},
            [item["spec"] for item in kube.items("statefulsets", namespace)],
            (kube.get("configmaps", namespace, f"{INSTANCE}-config") or {})["data"],
        )

    before = state()
    with deployment.writing(must_recover=True) as records:
        yield
    deployment.stack.configure({INSTANCE: SPEC})
    assert state() == before
    assert not any(record.errors for record in records), records
    deployment.assert_nothing_lost()


def test_all_config_mistakes_are_reported_together(stack: Stack, kube: Kube) -> None:
    stack.configure({name: spec for name, (spec, _, _) in MISTAKES.items()})
    result = stack.run("preview", expect=None)
    steps.assert_refused(result)
    for name, (_, key, word) in MISTAKES.items():
        assert any(f"{name}.{key}" in line and word in line for line in result.output.splitlines()), result.output
    assert kube.namespace(stack.namespace) is None


def test_unknown_context(stack: Stack) -> None:
    stack.configure({INSTANCE: SPEC}, kubernetes={"context": "no-such-context", "namespace": stack.namespace})
    steps.assert_refused(stack.run("preview", expect=None), "no-such-context")


def test_existing_object_with_the_same_name(stack: Stack, kube: Kube) -> None:
    name = f"{INSTANCE}-config"
    kube.create_namespace(stack.namespace)
    created = kube.create("configmaps", stack.namespace, {"metadata": {"name": name}, "data": {"mine": "yes"}})
    stack.configure({INSTANCE: SPEC})
    steps.assert_refused(stack.up(expect=None), "ConfigMap", name)
    assert kube.get("configmaps", stack.namespace, name) == created
    assert steps.object_uids(kube, stack.namespace, "statefulsets", "services", "secrets") == {}
    kube.delete("configmaps", stack.namespace, name)


def test_first_up(deployment: Deployment[Cluster]) -> None:
    deployment.instances[0].ready()
    deployment.assert_nothing_lost()


@pytest.mark.parametrize("change", UNSAFE_CHANGES)
def test_unsafe_change(deployment: Deployment[Cluster], kube: Kube, change: str) -> None:
    spec, facts = UNSAFE_CHANGES[change]
    with unchanged(deployment, kube):
        deployment.stack.configure({INSTANCE: spec})
        # `--yes` without `--skip-preview`, as in CI: the refusal may come from the preview or from the update.
        steps.assert_refused(deployment.stack.run("up", "--yes", expect=None), *facts)


def test_instance_of_another_stack(deployment: Deployment[Cluster], module_sandbox: Sandbox, kube: Kube) -> None:
    other = module_sandbox.stack("other", config=SPEC)
    with unchanged(deployment, kube):
        steps.assert_refused(other.up(expect=None), f"organization/valkey/{deployment.stack.name}/{INSTANCE}")
        other.destroy()


def test_unreachable_api_server(deployment: Deployment[Cluster], kube: Kube, tmp_path: Path) -> None:
    stack, kubeconfig = deployment.stack, yaml.safe_load(Path(kube.kubeconfig).read_text())
    for entry in kubeconfig["clusters"]:
        entry["cluster"]["server"] = "https://127.0.0.1:9"
    (tmp_path / "kubeconfig").write_text(yaml.safe_dump(kubeconfig))
    before = [resource["urn"] for resource in stack.resources()]
    result = stack.run("up", "--yes", "--skip-preview", expect=None, KUBECONFIG=str(tmp_path / "kubeconfig"))
    steps.assert_refused(result, "127.0.0.1:9")
    assert [resource["urn"] for resource in stack.resources()] == before


def test_replacing_the_dynamic_resources_deletes_nothing(deployment: Deployment[Cluster], kube: Kube) -> None:
    stack = deployment.stack
    urns = [resource["urn"] for resource in stack.resources() if "dynamic/valkey:" in resource["type"]]
    with unchanged(deployment, kube):
        result = stack.up(*(f"--replace={urn}" for urn in urns))
    assert list(result.changes().values()).count("delete-replaced") == len(urns) > 0


def test_data_loss_is_accepted_with_consent_and_reported(deployment: Deployment[Cluster]) -> None:
    (cluster,), before = deployment.instances, deployment.pod_uids()
    deployment.change(restart="now", allowDowntime=True, allowDataLoss=deployment.stack.code(INSTANCE))
    # With these flags the engine passes extra arguments to the provider process, which must still report progress.
    result = deployment.stack.up("--logflow", "-v=9", "--logtostderr")
    assert any(mark.text.startswith("say SlotAssignment") and "s0-0" in mark.text for mark in result.log.marks)
    cluster.ready()
    assert set(deployment.pod_uids().values()).isdisjoint(before.values())
    eventually("kube-proxy routes to the new Pod", lambda: cluster.client.connects(INSTANCE, 6379), timeout_s=30)
    assert cluster.client.count(INSTANCE) == 0


def test_only_copy_gets_a_volume_through_a_temporary_replica(deployment: Deployment[Cluster]) -> None:
    emptied = Deployment(deployment.stack, deployment.instances)
    emptied.write(500)
    with lossless(emptied):
        emptied.apply(persistence={"size": "256Mi", "reclaimPolicy": "Delete"}, allowDowntime=None, allowDataLoss=None)
    assert volumes(emptied) == {("local-path", "256Mi")}


def test_forgotten_allow_downtime_does_not_lose_the_data_with_the_volume(deployment: Deployment[Cluster]) -> None:
    code = deployment.stack.code(INSTANCE, Loss.REMOVED_VOLUMES)
    deployment.change(persistence=False, allowDowntime=True, allowDataLoss=code)
    steps.assert_refused(deployment.stack.run("preview", expect=None), "would lose all data", "allowDowntime")


def test_destroy_leaves_nothing(deployment: Deployment[Cluster], kube: Kube) -> None:
    stack = deployment.stack
    stack.destroy()
    assert stack.resources() == []
    kinds = ("pods", "statefulsets", "services", "configmaps", "secrets", "roles", "leases", "networkpolicies")
    eventually(
        "every object is deleted",
        lambda: not steps.object_uids(kube, stack.namespace, *kinds),
        timeout_s=steps.TIMEOUT_S,
    )
