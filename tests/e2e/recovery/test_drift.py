"""Drift in a cluster and its Kubernetes objects: a refresh detects it, and `pulumi up` reverts it without data loss."""

import pytest

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.sandbox import INSTANCE, without_healing

pytestmark = pytest.mark.xdist_group("drift")
FORMED = without_healing()

Nodes = dict[str, probe.Node]


def _replica_reset(kube: Kube, namespace: str, nodes: Nodes) -> None:
    probe.command(kube, namespace, probe.replica_of(nodes, 1).pod, "CLUSTER RESET SOFT")


def _replica_elsewhere(kube: Kube, namespace: str, nodes: Nodes) -> None:
    other = probe.primary_of(nodes, 2).node_id
    probe.command(kube, namespace, probe.replica_of(nodes, 0).pod, f"CLUSTER REPLICATE {other}")


def _slots_deleted(kube: Kube, namespace: str, nodes: Nodes) -> None:
    for node in nodes.values():
        probe.command(kube, namespace, node.pod, "CLUSTER DELSLOTSRANGE 100 200 6000 6000")


def _slot_left_open(kube: Kube, namespace: str, nodes: Nodes) -> None:
    source, target = probe.primary_of(nodes, 0), probe.primary_of(nodes, 1)
    probe.command(kube, namespace, target.pod, f"CLUSTER SETSLOT 7 IMPORTING {source.node_id}")
    probe.command(kube, namespace, source.pod, f"CLUSTER SETSLOT 7 MIGRATING {target.node_id}")


def test_refresh_detects_and_up_repairs_cluster_drift(formed: FormedCluster, kube: Kube) -> None:
    nodes = formed.reset()
    written = formed.client.write(INSTANCE, 1500)
    ids, layout = {pod: node.node_id for pod, node in nodes.items()}, probe.layout(nodes)
    for change in (_slot_left_open, _slots_deleted, _replica_elsewhere, _replica_reset):
        change(kube, formed.namespace, nodes)
        assert probe.faults(probe.observe(kube, formed.namespace, INSTANCE), INSTANCE, 3, 1), "the change had no effect"

    shown = formed.stack.run("refresh", "--yes", "--skip-preview")
    assert shown.log.refreshed() == {f"SlotAssignment {INSTANCE}"}, shown.output
    topology = next(item for item in formed.stack.resources() if item["type"].endswith(":SlotAssignment"))
    assert topology["outputs"]["phase"] != "Ready"
    planned = formed.stack.run("preview")
    assert planned.log.operations()[f"SlotAssignment {INSTANCE}"] == "update", planned.output

    with formed.client.writing(INSTANCE) as record:
        healed = formed.stack.up()
    assert healed.changes() == {f"SlotAssignment {INSTANCE}": "update"}, healed.output
    after = probe.assert_ready(kube, formed.namespace, INSTANCE)
    assert {pod: node.node_id for pod, node in after.items()} == ids
    assert probe.layout(after) == layout
    assert formed.client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    assert formed.stack.outputs()[INSTANCE]["phase"] == "Ready"


def test_removed_service_field_is_restored(formed: FormedCluster, kube: Kube) -> None:
    formed.ensure_ready()
    desired = _spec(kube, "services", formed.namespace, f"{INSTANCE}-headless")
    patch = '{"spec":{"publishNotReadyAddresses":null}}'
    kube.kubectl(formed.namespace, "patch", "service", f"{INSTANCE}-headless", "--type", "merge", "-p", patch)
    assert _spec(kube, "services", formed.namespace, f"{INSTANCE}-headless") != desired

    healed = formed.stack.up()
    assert healed.changes() == {f"Service {INSTANCE}-headless": "update"}, healed.output
    assert _spec(kube, "services", formed.namespace, f"{INSTANCE}-headless") == desired


def test_manually_scaled_statefulset_is_restored(formed: FormedCluster, kube: Kube) -> None:
    nodes = formed.ensure_ready()
    written = formed.client.write(INSTANCE, 1500)
    others = {pod: kube.get("pods", formed.namespace, pod) for pod in nodes if pod != f"{INSTANCE}-s0-1"}
    kube.kubectl(formed.namespace, "scale", "statefulset", f"{INSTANCE}-s0", "--replicas=1")
    eventually(
        "the Pod is gone",
        lambda: kube.get("pods", formed.namespace, f"{INSTANCE}-s0-1") is None,
        timeout_s=60,
    )
    status = formed.stack.valkeyctl("status", "-n", formed.namespace)
    assert f"StatefulSet {INSTANCE}-s0 is scaled to 1 Pod instead of 2" in status, status

    shown = formed.stack.run("preview")
    assert shown.changes() == {f"StatefulSet {INSTANCE}-s0": "update", f"SlotAssignment {INSTANCE}": "update"}, (
        shown.output
    )
    healed = formed.stack.up()
    assert healed.changes() == {f"StatefulSet {INSTANCE}-s0": "update", f"SlotAssignment {INSTANCE}": "update"}, (
        healed.output
    )
    probe.assert_ready(kube, formed.namespace, INSTANCE)
    assert formed.client.lost(INSTANCE, written) == []
    # No other Pod was replaced.
    for pod, before in others.items():
        after = kube.get("pods", formed.namespace, pod)
        assert before is not None
        assert after is not None
        assert after["metadata"]["uid"] == before["metadata"]["uid"], pod


def test_statefulsets_scaled_to_zero_are_restored_without_refresh(formed: FormedCluster, kube: Kube) -> None:
    """Check recovery from the state that a killed pause leaves: zero replicas, unknown to Pulumi's state."""
    formed.ensure_ready()
    for shard in range(3):
        kube.kubectl(formed.namespace, "scale", "statefulset", f"{INSTANCE}-s{shard}", "--replicas=0")
    eventually(
        "the Pods are gone",
        lambda: not kube.items("pods", formed.namespace, f"app.kubernetes.io/instance={INSTANCE}"),
        timeout_s=60,
    )
    healed = formed.stack.up("--refresh=false")
    assert healed.changes() == {f"SlotAssignment {INSTANCE}": "update"}, healed.output
    assert f"scaled StatefulSet {INSTANCE}-s1 from 0 back to 2 Pods" in healed.output
    probe.assert_ready(kube, formed.namespace, INSTANCE)
    formed.stack.up("--expect-no-changes")


def test_removed_pod_label_is_restored(formed: FormedCluster, kube: Kube) -> None:
    nodes = formed.ensure_ready()
    written = formed.client.write(INSTANCE, 300)
    pod = probe.primary_of(nodes, 1).pod
    kube.kubectl(formed.namespace, "label", "pod", pod, "app.kubernetes.io/instance-")

    def is_orphaned() -> bool:
        found = kube.get("pods", formed.namespace, pod) or {}
        return not found["metadata"].get("ownerReferences")

    eventually("the StatefulSet has released the Pod", is_orphaned, timeout_s=60)
    status = " ".join(formed.stack.valkeyctl("status", "-n", formed.namespace).split())
    command = f"kubectl -n {formed.namespace} label --overwrite pod {pod} app.kubernetes.io/instance={INSTANCE}"
    assert command in status, status

    healed = formed.stack.up()
    assert healed.changes() == {f"SlotAssignment {INSTANCE}": "update"}, healed.output
    after = probe.assert_ready(kube, formed.namespace, INSTANCE)
    assert {name: node.node_id for name, node in after.items()} == {name: node.node_id for name, node in nodes.items()}
    assert formed.client.lost(INSTANCE, written) == []


def _spec(kube: Kube, kind: str, namespace: str, name: str) -> Object:
    found = kube.get(kind, namespace, name)
    assert found is not None, f"{kind} {name} is gone"
    return found["spec"]
