"""A cluster rollout that a restart token starts."""

from typing import Any

import pytest

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.rollouts.steps import (
    ROLLOUT_TIMEOUT_S,
    steps,
    uids,
)

pytestmark = pytest.mark.timeout(1200)


def ready_since(pod: dict[str, Any]) -> str:
    """Return the timestamp at which a Pod became Ready, or a later one than any other if it is not Ready yet."""
    ready = next(condition for condition in pod["status"]["conditions"] if condition["type"] == "Ready")
    return ready["lastTransitionTime"] if ready["status"] == "True" else "9999"


def test_new_restart_token_replaces_each_pod_once_and_two_at_a_time(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=tiny(shards=2, persistence={"size": "64Mi"}))
    stack.up()
    namespace, client = sandbox.namespace, sandbox.client(stack)
    before = uids(kube, namespace)
    ids = {pod: node.node_id for pod, node in probe.assert_ready(kube, namespace, INSTANCE, shards=2).items()}
    stack.merge(INSTANCE, restart="now", rollout={"maxParallelShards": 2})
    assert "update 2 of 2 shards at a time" in stack.run("preview").output
    with client.writing(INSTANCE) as record:
        result = stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    nodes = probe.assert_ready(kube, namespace, INSTANCE, shards=2)
    assert ["switch over" in line for line in steps(result)] == [False, False, True, True, False, False]
    pods = {pod["metadata"]["name"]: pod for pod in kube.items("pods", namespace)}
    former_primaries = [pods[probe.replica_of(nodes, shard).pod] for shard in range(2)]
    last_created_at = max(pod["metadata"]["creationTimestamp"] for pod in former_primaries)
    assert last_created_at <= min(map(ready_since, former_primaries)), "neither Pod waited for the other"
    assert {pod: node.node_id for pod, node in nodes.items()} == ids, "nodes with volumes keep their IDs"
    assert not set(uids(kube, namespace).values()) & set(before.values())
    assert client.lost(INSTANCE, record.acknowledged) == []
    after = uids(kube, namespace)
    stack.up()
    assert uids(kube, namespace) == after
