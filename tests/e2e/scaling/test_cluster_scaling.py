"""More cluster scaling cases: large steps, interrupted scale-in, and an explicit layout."""

import pytest

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.kills.test_first_up import kill_update

pytestmark = pytest.mark.timeout(900)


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
    assert kube.get("statefulsets", sandbox.namespace, f"{INSTANCE}-s3") is None
    assert kube.get("statefulsets", sandbox.namespace, f"{INSTANCE}-s4") is None
    assert client.lost(INSTANCE, written) == []
    stack.run("preview", "--expect-no-changes")
