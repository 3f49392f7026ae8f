"""More cluster scaling cases: large steps, interrupted scale-in, and an explicit layout."""

from collections.abc import Callable

import pytest

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.replication import IN_FLIGHT
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.kills.test_first_up import kill_update
from tests.e2e.scaling.test_scale import is_deleted

pytestmark = pytest.mark.timeout(900)
SCALE_TIMEOUT_S = 300


def test_scale_in_survives_loss_of_source_primary(sandbox: Sandbox, kube: Kube) -> None:
    """Use Valkey 8.1, whose key-by-key migration leaves several seconds in which to delete the source primary."""
    older = {"version": "8.1"}
    stack = sandbox.stack(config=small(shards=4, **older))
    stack.up()
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 3000)
    client.fill(INSTANCE, 60_000, 300)
    victim = probe.primary_of(probe.observe(kube, sandbox.namespace, INSTANCE), 3).pod
    stack.configure({INSTANCE: small(**older)})
    with client.writing(INSTANCE) as record:
        scaling = stack.start("up", "--yes", "--skip-preview")
        scaling.until(lambda mark: mark.startswith("say SlotAssignment") and "slots migrated" in mark)
        kube.delete("pods", sandbox.namespace, victim, grace_s=0)
        stack.finish(scaling, expect=None, timeout_s=SCALE_TIMEOUT_S)
        stack.up(timeout_s=SCALE_TIMEOUT_S)
    assert probe.spread(probe.assert_ready(kube, sandbox.namespace, INSTANCE)) == [5461, 5461, 5462]
    assert is_deleted(kube, sandbox.namespace, 3)
    assert client.lost(INSTANCE, written) == []
    # Writes that the primary had acknowledged but not yet replicated are lost.
    assert len(client.lost(INSTANCE, record.acknowledged)) <= IN_FLIGHT
    stack.run("preview", "--expect-no-changes")


def test_scale_in_killed_during_deletion_is_resumed(sandbox: Sandbox, kube: Kube) -> None:
    """Kill first the provider and then pulumi while they delete the resources of the drained shards."""
    stack = sandbox.stack(config=small(shards=5, replicas=0))
    stack.up()
    client = sandbox.client(stack)
    written = client.write(INSTANCE, 1500)
    stack.configure({INSTANCE: small(replicas=0)})
    assert kill_update(stack, "provider", r"start delete ShardGuard", 1)
    assert kill_update(stack, "pulumi", r"end delete StatefulSet", 1)
    stack.up()
    assert probe.spread(probe.assert_ready(kube, sandbox.namespace, INSTANCE, replicas=0)) == [5461, 5461, 5462]
    assert is_deleted(kube, sandbox.namespace, 3)
    assert is_deleted(kube, sandbox.namespace, 4)
    assert client.lost(INSTANCE, written) == []
    stack.run("preview", "--expect-no-changes")


def test_changed_slot_layout_is_applied(shared_cluster: Callable[..., FormedCluster], kube: Kube) -> None:
    formed = shared_cluster()
    stack, client = formed.stack, formed.client
    written = client.write(INSTANCE, 1500)
    slots = {0: "0-99", 1: "100-10921", 2: "10922-16383"}
    by_keys = {"maxParallel": 1, "method": "keys", "pipeline": 100}
    stack.configure({INSTANCE: small(slots=slots, migration=by_keys)})
    assert "migrate 5,361 slots" in stack.run("preview", "--diff").output
    assert "key by key" in stack.up(timeout_s=SCALE_TIMEOUT_S).output
    found = probe.layout(probe.assert_ready(kube, formed.namespace, INSTANCE))
    assert {shard: (min(owned), max(owned)) for shard, owned in found.items()} == {
        0: (0, 99),
        1: (100, 10921),
        2: (10922, 16383),
    }
    assert client.lost(INSTANCE, written) == []
    stack.configure({INSTANCE: small()})
    stack.up()
    assert probe.spread(probe.assert_ready(kube, formed.namespace, INSTANCE)) == [5461, 5461, 5462]
    assert client.lost(INSTANCE, written) == []
