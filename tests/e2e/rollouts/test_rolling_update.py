"""Rolling updates of a cluster without data loss: order, replica removal, and a killed upgrade.

The write gap has only a loose bound here; `bench/` measures it.
"""

import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.program import Result, Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small, tiny

# The timeout for a rollout of six Pods while other tests share the CPUs.
ROLLOUT_TIMEOUT_S = 400
# About the duration of a failover. A switchover takes about a hundredth of that.
WRITE_GAP_TIMEOUT_MS = 5000
#: For the `up` that repairs a stuck rollout while other tests share the CPUs. `bench/` measures the promised 60 s.
REPAIR_TIMEOUT_S = 120
MISSING_IMAGE = "valkey/valkey:9.1.987"
MORE_MEMORY = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "72Mi"}}

pytestmark = pytest.mark.timeout(1200)


def uids(kube: Kube, namespace: str) -> dict[str, str]:
    pods = kube.items("pods", namespace, f"app.kubernetes.io/instance={INSTANCE}")
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in pods}


def steps(done: Result) -> list[str]:
    """Return the rollout steps in the output, in order and without the duplicates in Pulumi's final summary."""
    pattern = r"s\d+-\d+: (?:replaced Pod|switch over from s\d+-\d+)"
    return list(dict.fromkeys(re.findall(pattern, done.output)))


def order_violations(lines: list[str]) -> Iterator[str]:
    """Yield each violation of the rollout order: replica, switchover, old primary, one shard at a time."""
    for shard in range(3):
        shard_lines = [line for line in lines if line.startswith(f"s{shard}-")]
        kinds = ["role" if "switch over" in line else "replace" for line in shard_lines]
        if kinds != ["replace", "role", "replace"]:
            yield f"shard {shard}: {shard_lines}"
        elif not shard_lines[0].split(":")[0] == shard_lines[1].split(":")[0] != shard_lines[2].split(":")[0]:
            yield f"shard {shard}: expected a switchover to the new replica, then the old primary: {shard_lines}"
    if [line.partition("-")[0] for line in lines] != sorted(line.partition("-")[0] for line in lines):
        yield f"shards are not updated one at a time: {lines}"


def roll_out(stack: Stack, config: dict[str, Any]) -> Result:
    stack.configure({INSTANCE: config})
    return stack.up(timeout_s=ROLLOUT_TIMEOUT_S)


def test_resource_change_replaces_pods_in_order_without_data_loss(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack()
    stack.up()
    namespace, client = sandbox.namespace, sandbox.client(stack)
    before, written = uids(kube, namespace), client.write(INSTANCE, 1000)
    stack.configure({INSTANCE: small(resources=MORE_MEMORY)})
    preview = stack.run("preview")
    for shard in range(3):
        assert re.search(
            rf"replace Pods of shard {shard}: s{shard}-\d, then switch over from s{shard}-\d", preview.output
        )
    with client.writing(INSTANCE) as record:
        result = stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        probe.assert_ready(kube, namespace, INSTANCE)
    assert record.gap_ms < WRITE_GAP_TIMEOUT_MS, record
    assert list(order_violations(steps(result))) == []
    after = uids(kube, namespace)
    assert set(after) == set(before)
    assert not set(after.values()) & set(before.values()), "every Pod is replaced"
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    stack.run("preview", "--expect-no-changes")


def _minor_versions(nodes: dict[str, probe.Node]) -> set[str]:
    """Return the minor versions that the nodes run, e.g. `{"9.1."}`."""
    return {node.server["valkey_version"][:4] for node in nodes.values()}


def test_replica_scale_in_switches_over_first(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=tiny(shards=2, replicas=2, primaries={0: 2, 1: 1}))
    stack.up()
    namespace, client = sandbox.namespace, sandbox.client(stack)
    nodes = probe.assert_ready(kube, namespace, INSTANCE, shards=2, replicas=2)
    assert probe.primary_of(nodes, 0).pod == f"{INSTANCE}-s0-2"
    written = client.write(INSTANCE, 500)
    stack.configure({INSTANCE: tiny(shards=2, replicas=1)})
    preview = stack.run("preview")
    assert "switch over from s0-2 to a replica" in preview.output
    with client.writing(INSTANCE) as record:
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    nodes = probe.assert_ready(kube, namespace, INSTANCE, shards=2)
    assert probe.primary_of(nodes, 1).pod == f"{INSTANCE}-s1-1", "a primary on a remaining member stays there"
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    stack.run("preview", "--expect-no-changes")

    stack.configure({INSTANCE: tiny(shards=2, replicas=2)})
    stack.up()
    probe.assert_ready(kube, namespace, INSTANCE, shards=2, replicas=2)
    assert client.lost(INSTANCE, [*written, *record.acknowledged]) == []


def test_killed_upgrade_with_new_shard_can_drop_the_shard(sandbox: Sandbox, kube: Kube) -> None:
    """Check that a new shard gets no slots until the upgrade ends, since slots cannot move back to an older version."""
    stack = sandbox.stack(config=tiny(version="8.1"))
    stack.up()
    namespace, client = sandbox.namespace, sandbox.client(stack)
    stack.configure({INSTANCE: tiny(version="9.1", shards=2)})
    with client.writing(INSTANCE) as record:
        running = stack.start("up", "--yes", "--skip-preview")
        running.until(lambda mark: "replaced Pod" in mark, timeout_s=ROLLOUT_TIMEOUT_S)
        running.kill()
        stack.cancel()
        stack.configure({INSTANCE: tiny(version="9.1")})
        stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert _minor_versions(probe.assert_ready(kube, namespace, INSTANCE, shards=1)) == {"9.1."}
    assert client.lost(INSTANCE, record.acknowledged) == []
