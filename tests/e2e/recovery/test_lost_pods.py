"""Deleted Pods and StatefulSets with self-healing off: `pulumi up` repairs the cluster and keeps replicated data."""

import pytest
from valkey.crc import key_slot as slot_of

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, without_healing

pytestmark = pytest.mark.xdist_group("lost_pods")
FORMED = without_healing()


def test_recreated_statefulset_adopts_orphaned_pods(formed: FormedCluster, kube: Kube) -> None:
    nodes = formed.reset()
    with formed.client.writing(INSTANCE) as record:
        kube.delete("statefulsets", formed.namespace, f"{INSTANCE}-s2", orphan=True)
        eventually(
            "the StatefulSet is deleted",
            lambda: not kube.get("statefulsets", formed.namespace, f"{INSTANCE}-s2"),
            timeout_s=30,
        )
        status = formed.stack.valkeyctl("status", "--namespace", formed.namespace)
        assert "do not delete the orphaned Pods" in status
        formed.stack.configure({INSTANCE: {**formed.config, "shards": 2, "allowFewShards": True}})
        assert "cannot remove or pause orphaned Pods" in formed.stack.run("preview", expect=-1).output
        formed.stack.configure({INSTANCE: formed.config})
        formed.stack.up()
    after = probe.assert_ready(kube, formed.namespace, INSTANCE)
    assert {pod: node.node_id for pod, node in after.items()} == {pod: node.node_id for pod, node in nodes.items()}
    assert formed.client.lost(INSTANCE, record.acknowledged) == []
    assert record.errors == {}


def test_shard_without_any_copy_requires_allow_data_loss(formed: FormedCluster, kube: Kube) -> None:
    # Assigning the slots to empty nodes would hide the loss of a third of the data, so it requires consent.
    nodes = formed.ensure_ready()
    written = formed.client.write(INSTANCE, 300)
    kept = [number for number in written if slot_of(f"k{number}".encode()) <= 10921]
    kube.delete("statefulsets", formed.namespace, f"{INSTANCE}-s2")
    eventually(
        "the shard's Pod is deleted", lambda: not kube.get("pods", formed.namespace, f"{INSTANCE}-s2-0"), timeout_s=60
    )
    failed = formed.stack.up(expect=-1)
    assert "10922-16383" in failed.output
    assert "allowDataLoss" in failed.output
    assert "Traceback" not in failed.output
    assert "stop to prevent data loss: shard 2" in formed.stack.run("preview").output
    after = probe.observe(kube, formed.namespace, INSTANCE)
    for shard in (0, 1):
        assert probe.primary_of(after, shard).node_id == probe.primary_of(nodes, shard).node_id
        assert probe.primary_of(after, shard).slots == probe.primary_of(nodes, shard).slots
    held = sum(int(probe.command(kube, formed.namespace, f"{INSTANCE}-s{shard}-0", "DBSIZE")) for shard in (0, 1))
    assert held >= len(kept)

    # With consent, the slots go to the shard's empty Pods, and the other shards keep their data.
    formed.stack.configure({INSTANCE: without_healing(allowDataLoss=True)})
    assert "accept DATA LOSS because `allowDataLoss` is set: shard 2" in formed.stack.run("preview").output
    formed.stack.up()
    healed = probe.assert_ready(kube, formed.namespace, INSTANCE)
    assert probe.layout(healed) == probe.layout(nodes)
    assert formed.client.lost(INSTANCE, kept) == []
    formed.stack.configure({INSTANCE: without_healing()})
    formed.stack.up()
