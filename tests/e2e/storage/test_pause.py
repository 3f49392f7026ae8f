"""`paused: true`: all Pods stop, all other objects stay, and the same nodes resume with every acknowledged write."""

import json
from collections.abc import Mapping

import pytest

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny

# Allows for the 120 s termination grace period, although servers normally stop within seconds.
PAUSE_TIMEOUT_S = 300
VOLUMES = {"persistence": {"size": "64Mi"}}
KEPT = ("persistentvolumeclaims", "services", "secrets", "poddisruptionbudgets", "statefulsets", "configmaps")

pytestmark = pytest.mark.timeout(900)


def uids_of(kube: Kube, kind: str, namespace: str) -> dict[str, str]:
    """Return the UIDs of the instance's objects of one kind, by name."""
    found = kube.items(kind, namespace, f"app.kubernetes.io/instance={INSTANCE}")
    return {item["metadata"]["name"]: item["metadata"]["uid"] for item in found}


def object_uids(kube: Kube, namespace: str) -> dict[str, dict[str, str]]:
    return {kind: uids_of(kube, kind, namespace) for kind in KEPT}


def roles(nodes: Mapping[str, probe.Node]) -> dict[str, bool]:
    return {pod: node.is_primary for pod, node in nodes.items()}


def ids(nodes: Mapping[str, probe.Node]) -> dict[str, str]:
    return {pod: node.node_id for pod, node in nodes.items()}


def phase(kube: Kube, namespace: str) -> str:
    status = kube.get("configmaps", namespace, f"{INSTANCE}-status") or {}
    return str(status["data"]["phase"])


def assert_paused(stack: Stack, kube: Kube) -> None:
    """Assert that no Pod exists, and that the outputs, the status ConfigMap and `valkeyctl status` report Paused."""
    namespace = stack.namespace
    assert uids_of(kube, "pods", namespace) == {}
    outputs = stack.outputs()[INSTANCE]
    assert outputs["phase"] == "Paused"
    assert outputs["conditions"] == []
    assert phase(kube, namespace) == "Paused"
    # `valkeyctl` raises on a nonzero exit code.
    (preview,) = json.loads(stack.valkeyctl("status", "-n", namespace, "--exit-code", "--json"))
    assert (preview["phase"], preview["members"], preview["todo"], preview["problem"]) == ("Paused", [], [], "")


def test_pause_and_resume_keep_objects_roles_and_data(sandbox: Sandbox, kube: Kube) -> None:
    config = tiny(shards=2, **VOLUMES)
    stack = sandbox.stack(config=config)
    stack.up()
    namespace, client = sandbox.namespace, sandbox.client(stack)
    nodes = probe.assert_ready(kube, namespace, INSTANCE, shards=2)
    written, before, layout = client.write(INSTANCE, 1500), object_uids(kube, namespace), stack.outputs()[INSTANCE]

    stack.configure({INSTANCE: {**config, "paused": True}})
    preview = stack.run("preview")
    assert "stop all 4 Pods; the data stays on their 4 volumes" in preview.output
    assert set(preview.changes().values()) == {"update"}
    with client.writing(INSTANCE, max_gap_ms=None) as record:
        result = stack.up(timeout_s=PAUSE_TIMEOUT_S)
    assert "caught up: all 4 Pods can stop" in result.output
    assert record.acknowledged, "the writer ran until the pause"
    assert_paused(stack, kube)
    assert object_uids(kube, namespace) == before, "no object is replaced or deleted"
    assert stack.outputs()[INSTANCE]["layout"] == layout["layout"]
    events = kube.items("events", namespace)
    assert any((item["reason"], item["involvedObject"]["kind"]) == ("Paused", "StatefulSet") for item in events)
    stack.run("refresh", "--yes", "--skip-preview", "--expect-no-changes")
    stack.run("up", "--yes", "--skip-preview", "--expect-no-changes")

    # A change that needs running servers is rejected while paused. Other changes take effect on resume.
    stack.configure({INSTANCE: {**config, "paused": True, "shards": 3}})
    refused = stack.run("preview", expect=-1)
    assert "`shards` from 2 to 3 while the instance is paused" in refused.output
    assert "Traceback" not in refused.output

    stack.configure({INSTANCE: {**config, "config": {"maxmemory-policy": "allkeys-lru"}}})
    assert "start all 4 Pods with the data on their 4 volumes" in stack.run("preview").output
    stack.up(timeout_s=PAUSE_TIMEOUT_S)
    after = probe.assert_ready(kube, namespace, INSTANCE, shards=2)
    assert ids(after) == ids(nodes)
    assert roles(after) == roles(nodes), "the pause caused no failover"
    assert probe.layout(after) == probe.layout(nodes)
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    assert object_uids(kube, namespace) == before
    reply = probe.command(kube, namespace, f"{INSTANCE}-s0-0", "CONFIG GET maxmemory-policy")
    assert "allkeys-lru" in reply
    assert "no" in probe.command(kube, namespace, f"{INSTANCE}-s0-0", "CONFIG GET cluster-replica-no-failover").split()
    stack.run("preview", "--expect-no-changes")
