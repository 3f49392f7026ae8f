"""Storage problems that need operator action: lost Pulumi state, lost volumes, and a mistyped StorageClass."""

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny, without_healing


def test_stack_with_lost_state_adopts_its_instance(sandbox: Sandbox, kube: Kube) -> None:
    """Check that the instance is adopted without replacing a Pod or changing the password."""
    config = without_healing(shards=2, allowFewShards=True, persistence={"size": "64Mi"})
    # The second stack has its own backend, with no state for the instance.
    first, second = (sandbox.stack("same", config=config) for _ in range(2))
    first.up()
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)
    uids = {pod: kube.get("pods", sandbox.namespace, pod)["metadata"]["uid"] for pod in nodes}
    client = sandbox.client(first)
    written = client.write(INSTANCE, 1500)
    second.up()
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)
    assert {pod: kube.get("pods", sandbox.namespace, pod)["metadata"]["uid"] for pod in nodes} == uids
    assert client.lost(INSTANCE, written) == []


def test_recreation_with_lost_volumes_requires_allow_data_loss(sandbox: Sandbox, kube: Kube) -> None:
    kept = {"persistence": {"size": "64Mi", "reclaimPolicy": "Retain"}}
    stack = sandbox.stack(config=tiny(shards=2, **kept))
    stack.up()
    stack.destroy()
    stack.configure({INSTANCE: tiny(**kept)})
    assert "Set `shards: 2`" in stack.run("preview", expect=-1).output
    for ordinal in range(2):
        kube.delete("persistentvolumeclaims", sandbox.namespace, f"data-{INSTANCE}-s1-{ordinal}")
    stack.configure({INSTANCE: tiny(shards=2, **kept)})
    assert "allowDataLoss" in stack.up(expect=-1).output
    stack.configure({INSTANCE: tiny(shards=2, allowDataLoss=True, **kept)})
    stack.up()
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)


def test_mistyped_storage_class_can_be_corrected(sandbox: Sandbox, kube: Kube) -> None:
    """The resources are protected, so Pulumi could neither delete nor replace them."""
    kept = {"size": "64Mi", "reclaimPolicy": "Retain"}
    mistyped = {**kept, "storageClassName": "mistyped"}
    stack = sandbox.stack(config=tiny(persistence=mistyped, protect=True, timeoutSeconds=15))
    assert "has no StorageClass 'mistyped' (available: local-path" in stack.run("preview").output
    assert "to an existing StorageClass" in stack.up(expect=-1).output
    stack.configure({INSTANCE: tiny(persistence=kept, protect=True)})
    stack.up()
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    stack.configure({INSTANCE: tiny(persistence=kept)})
    stack.up()
