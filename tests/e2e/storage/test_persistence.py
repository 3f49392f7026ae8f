"""Persistent volumes: empty or stale volumes are detected."""

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny, without_healing


def test_deleted_pvc_is_recreated_and_resynced(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=without_healing(shards=1, allowFewShards=True, persistence={"size": "64Mi"}))
    stack.up()
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 1500)
    lost = probe.primary_of(nodes, 0)
    claim = f"data-{lost.pod}"
    claim_uid = _uid(kube, sandbox.namespace, claim)
    with client.writing(INSTANCE, wait=1) as record:
        kube.delete("persistentvolumeclaims", sandbox.namespace, claim)  # deletion completes once no Pod uses the PVC
        kube.delete("pods", sandbox.namespace, lost.pod)
        eventually("the PVC is deleted", lambda: _uid(kube, sandbox.namespace, claim) != claim_uid, timeout_s=60)
        stack.up()
    after = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    assert after[lost.pod].node_id != lost.node_id, "an empty volume yields a new node ID"
    assert probe.primary_of(after, 0).node_id in {node.node_id for node in nodes.values()}
    assert _uid(kube, sandbox.namespace, claim) not in (claim_uid, None)
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    stack.up("--expect-no-changes")


def test_scale_out_discards_stale_data_on_retained_volumes(sandbox: Sandbox, kube: Kube) -> None:
    kept = {"persistence": {"size": "64Mi", "reclaimPolicy": "Retain"}}
    stack = sandbox.stack(config=tiny(shards=2, **kept))
    stack.up()
    client = sandbox.client(stack)
    client.write(INSTANCE, 1500)
    before = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)
    claim_uids = {pod: _uid(kube, sandbox.namespace, f"data-{pod}") for pod in before if "-s1-" in pod}

    stack.configure({INSTANCE: tiny(**kept)})
    stack.up()
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    assert {pod: _uid(kube, sandbox.namespace, f"data-{pod}") for pod in claim_uids} == claim_uids
    # Delete all keys, so that the retained volumes hold stale data.
    only = probe.primary_of(probe.observe(kube, sandbox.namespace, INSTANCE), 0)
    probe.command(kube, sandbox.namespace, only.pod, "FLUSHALL")
    written = client.write(INSTANCE, 500)

    stack.configure({INSTANCE: tiny(shards=2, **kept)})
    stack.up()
    after = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)
    assert {pod: _uid(kube, sandbox.namespace, f"data-{pod}") for pod in claim_uids} == claim_uids
    assert not {node.node_id for node in before.values() if node.shard == 1} & {node.node_id for node in after.values()}
    assert client.lost(INSTANCE, written) == []
    assert client.count(INSTANCE) == len(written)

    deleted = {"persistence": {"size": "64Mi", "reclaimPolicy": "Delete"}}
    stack.configure({INSTANCE: tiny(shards=2, **deleted)})
    stack.up()
    stack.configure({INSTANCE: tiny(**deleted)})
    stack.up()
    eventually(
        "the removed shard's PVCs are deleted",
        lambda: not any(_uid(kube, sandbox.namespace, f"data-{pod}") for pod in claim_uids),
        timeout_s=30,
    )
    assert client.lost(INSTANCE, written) == []


def _uid(kube: Kube, namespace: str, claim: str) -> str | None:
    found = kube.get("persistentvolumeclaims", namespace, claim)
    return found["metadata"]["uid"] if found else None
