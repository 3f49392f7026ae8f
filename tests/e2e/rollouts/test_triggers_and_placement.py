"""Cluster rollouts (restart token, restart-only settings, a bad setting) and primary placement."""

from collections import Counter
from collections.abc import Callable, Iterable
from itertools import product
from typing import Any

import pytest

from tests.e2e.config.test_live_settings import INITIAL_CONFIG, config_values, current_revisions, pod_identities
from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.quota import allow_no_jobs
from tests.e2e.harness.sandbox import INSTANCE, SPREAD_PRIMARIES, Sandbox, small, tiny
from tests.e2e.rollouts.test_rolling_update import (
    ROLLOUT_TIMEOUT_S,
    WRITE_GAP_TIMEOUT_MS,
    roll_out,
    steps,
    uids,
)

UNSCHEDULABLE = {"requests": {"cpu": "64", "memory": "32Mi"}, "limits": {"memory": "64Mi"}}

pytestmark = pytest.mark.timeout(1200)


def zones(kube: Kube, namespace: str) -> dict[str, str]:
    """Return the zone of each of the instance's Pods, by Pod name."""
    nodes = {node["metadata"]["name"]: node for node in kube.request("GET", "/api/v1/nodes")["items"]}
    return {
        pod["metadata"]["name"]: nodes[pod["spec"]["nodeName"]]["metadata"]["labels"]["topology.kubernetes.io/zone"]
        for pod in kube.items("pods", namespace, f"app.kubernetes.io/instance={INSTANCE}")
    }


def ready_since(pod: dict[str, Any]) -> str:
    """Return the timestamp at which a Pod became Ready, or a later one than any other if it is not Ready yet."""
    ready = next(condition for condition in pod["status"]["conditions"] if condition["type"] == "Ready")
    return ready["lastTransitionTime"] if ready["status"] == "True" else "9999"


def test_primary_placement_follows_spec(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack()
    stack.up()
    namespace, client = sandbox.namespace, sandbox.client(stack)
    stack.configure({INSTANCE: small(primaries={0: 1, 2: 1})})
    with client.writing(INSTANCE) as record:
        result = stack.up()
    # The dynamic provider receives the stack config, so it is updated on every config change.
    assert set(result.changes()) - {"pulumi-python default"} == {f"SlotAssignment {INSTANCE}"}
    nodes = probe.assert_ready(kube, namespace, INSTANCE)
    assert [probe.primary_of(nodes, shard).pod[-1] for shard in range(3)] == ["1", "0", "1"]
    assert client.lost(INSTANCE, record.acknowledged) == []
    assert record.gap_ms < WRITE_GAP_TIMEOUT_MS, record

    stack.configure({INSTANCE: small(preferOrdinalZero=True)})
    stack.up()
    nodes = probe.assert_ready(kube, namespace, INSTANCE)
    assert [probe.primary_of(nodes, shard).pod[-1] for shard in range(3)] == ["0", "0", "0"]

    # After a failover, the next update moves the primary back to ordinal 0.
    probe.command(kube, namespace, f"{INSTANCE}-s1-1", "CLUSTER FAILOVER")

    def moved() -> bool:
        return probe.primary_of(probe.observe(kube, namespace, INSTANCE), 1).pod == f"{INSTANCE}-s1-1"

    eventually("s1-1 is the primary", moved, timeout_s=30)
    preview = stack.run("preview")
    assert "switch over from s1-1 to s1-0" in preview.output
    stack.up()
    nodes = probe.assert_ready(kube, namespace, INSTANCE)
    assert probe.primary_of(nodes, 1).pod == f"{INSTANCE}-s1-0"

    # Start from the most uneven placement across zones. `spread.primaries` must reach the most even one.
    roll_out(stack, small(scheduling=SPREAD_PRIMARIES))
    zone_by_pod = zones(kube, namespace)

    def max_per_zone(ordinals: Iterable[int]) -> int:
        return max(
            Counter(zone_by_pod[f"{INSTANCE}-s{shard}-{ordinal}"] for shard, ordinal in enumerate(ordinals)).values()
        )

    placements = sorted(product((0, 1), repeat=3), key=max_per_zone)
    assert max_per_zone(placements[0]) < max_per_zone(placements[-1]), zone_by_pod
    stack.configure({INSTANCE: small(scheduling=SPREAD_PRIMARIES, primaries=dict(enumerate(placements[-1])))})
    stack.up()
    stack.configure({INSTANCE: small(scheduling=SPREAD_PRIMARIES)})
    preview = stack.run("preview")
    assert "to do: switch over from" in preview.output
    with client.writing(INSTANCE) as record:
        stack.up()
    nodes = probe.assert_ready(kube, namespace, INSTANCE)
    assert max_per_zone(int(probe.primary_of(nodes, shard).pod[-1]) for shard in range(3)) == max_per_zone(
        placements[0]
    ), zone_by_pod
    assert client.lost(INSTANCE, record.acknowledged) == []
    stack.run("preview", "--expect-no-changes")


def test_unvalidated_bad_setting_stops_rollout_at_first_pod(sandbox: Sandbox, kube: Kube) -> None:
    """Check a bad setting that cannot be validated first, because the version changes and Jobs are forbidden.

    The setting is applied live, so removing it does not change the Pod template.
    """
    stack = sandbox.stack(config=tiny(version="8.1"))
    stack.up()
    namespace, client = sandbox.namespace, sandbox.client(stack)
    before, written = uids(kube, namespace), client.write(INSTANCE, 500)
    allow_no_jobs(kube, namespace)
    stack.configure({INSTANCE: tiny(version="9.1", config={"locale-collate": "xx_NOWHERE"})})
    failed = stack.up(expect=-1, timeout_s=ROLLOUT_TIMEOUT_S)
    assert "skipped the config dry run" in failed.output
    assert "Failed to configure LOCALE" in failed.output, "the output quotes the server's error"
    assert "will fail to start if they restart before this is fixed" in failed.output
    assert len(set(uids(kube, namespace).values()) - set(before.values())) == 1, "the rollout stops at its first Pod"
    repaired = roll_out(stack, tiny(version="9.1"))
    assert "replaced Pod that was not running (CrashLoopBackOff)" in repaired.output
    probe.assert_ready(kube, namespace, INSTANCE, shards=1)
    assert client.lost(INSTANCE, written) == []


def test_only_copy_on_volume_restarts_in_place_if_downtime_is_allowed(sandbox: Sandbox, kube: Kube) -> None:
    config = tiny(replicas=0, persistence={"size": "64Mi"}, allowDowntime=True)
    stack = sandbox.stack(config=config)
    stack.up()
    before, client = uids(kube, sandbox.namespace), sandbox.client(stack)
    # The client cannot rediscover the only server at its new IP address, so do not bound the gap.
    with client.writing(INSTANCE, max_gap_ms=None) as record:
        roll_out(stack, {**config, "restart": "now"})
        probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1, replicas=0)
    assert not set(uids(kube, sandbox.namespace).values()) & set(before.values())
    assert client.lost(INSTANCE, record.acknowledged) == []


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


def test_startup_only_setting_replaces_pods(shared_cluster: Callable[..., FormedCluster], kube: Kube) -> None:
    formed = shared_cluster(config=INITIAL_CONFIG)
    stack, namespace = formed.stack, formed.namespace
    revisions = current_revisions(kube, namespace)
    stack.configure({INSTANCE: small(config={"tcp-backlog": 300})})
    preview = stack.run("preview", "--diff").output
    assert "restart" in preview
    assert "tcp-backlog" in preview
    assert "replace Pods of shard 0" in preview
    with formed.client.writing(INSTANCE) as record:
        stack.up(timeout_s=400)
    assert formed.client.lost(INSTANCE, record.acknowledged) == []
    assert current_revisions(kube, namespace) != revisions
    assert {str(revision) for _, revision, _ in pod_identities(kube, namespace)} == current_revisions(kube, namespace)
    assert config_values(kube, namespace, "tcp-backlog") == {"300"}
