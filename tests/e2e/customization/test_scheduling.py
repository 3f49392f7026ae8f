"""Placement by the real scheduler: required spreads, zone pinning, and a rule that no node satisfies.

The steps share one stack and run in order. The local cluster has three nodes, each in a zone of its own.
"""

import json

import pytest

from tests.e2e.harness import probe, replication
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

pytestmark = pytest.mark.xdist_group("scheduling")

PINNED = "orders"
REQUIRED = {"mode": "Required"}
#: Every node has this key. The scheduler ignores all preferred spreads on a node that lacks the key of one of them.
TYPO = {
    "maxSkew": 1,
    "topologyKey": "kubernetes.io/os",
    "whenUnsatisfiable": "ScheduleAnyway",
    "labelSelector": {"matchLabels": {"valkey.io/cluster": INSTANCE}},
}
SPECS = {
    INSTANCE: small(
        scheduling={
            "node": {"spread": {"shard": REQUIRED}},
            "zone": {"spread": {"primaries": {"mode": "Preferred"}}},
            "topologySpreadConstraints": [TYPO],
        }
    ),
    PINNED: replication.small(
        replication.FAILOVER,
        replicas=1,
        scheduling={"node": {"spread": {"shard": REQUIRED}}, "zone": {"pinning": {"zones": ["zone1", "zone3"]}}},
        sentinel=replication.sentinel_section(scheduling={"node": {"spread": {"shard": {"mode": "Preferred"}}}}),
    ),
}


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox) -> Stack:
    stack = module_sandbox.stack()
    stack.configure(SPECS)
    stack.up(timeout_s=300)
    return stack


def nodes_of(kube: Kube, stack: Stack, prefix: str = "") -> dict[str, str]:
    """Return the Kubernetes node of each Pod whose name starts with `prefix`, by Pod name."""
    pods = kube.items("pods", stack.namespace)
    return {p["metadata"]["name"]: p["spec"]["nodeName"] for p in pods if p["metadata"]["name"].startswith(prefix)}


def test_selector_that_matches_no_pod_is_reported(stack: Stack) -> None:
    output = " ".join(stack.results[-1].output.split())
    assert "scheduling.topologySpreadConstraints[0].labelSelector matches none of the instance's Pods" in output
    assert f"app.kubernetes.io/instance: {INSTANCE}" in output


def test_pods_are_placed_as_declared(stack: Stack, kube: Kube) -> None:
    for shard in range(3):
        assert len(set(nodes_of(kube, stack, f"{INSTANCE}-s{shard}-").values())) == 2
    assert sorted(nodes_of(kube, stack, f"{PINNED}-s0-").values()) == ["node1", "node3"]
    assert set(nodes_of(kube, stack, f"{PINNED}-sentinel-").values()) == {"node1", "node3"}


def test_up_spreads_primaries_again_after_failover(stack: Stack, kube: Kube) -> None:
    node_of = nodes_of(kube, stack)

    def nodes_with_primary() -> int:
        servers = probe.observe(kube, stack.namespace, INSTANCE)
        return len({node_of[pod] for pod, server in servers.items() if server.is_primary})

    assert nodes_with_primary() == 3
    replica = probe.replica_of(probe.assert_ready(kube, stack.namespace, INSTANCE), 0)
    probe.command(kube, stack.namespace, replica.pod, "CLUSTER FAILOVER")
    eventually("two primaries share a node", lambda: nodes_with_primary() == 2, timeout_s=60)
    probe.eventually_ready(kube, stack.namespace, INSTANCE, timeout_s=60)
    stack.up()
    assert nodes_with_primary() == 3


def test_unsatisfiable_spread_degrades_with_scheduler_reason(stack: Stack) -> None:
    stack.merge(PINNED, replicas=2, timeoutSeconds=30)
    output = " ".join(stack.up(expect=-1).output.split())
    for fact in (f"{PINNED}-s0-2", "PodUnschedulable", "didn't match pod anti-affinity rules", "`scheduling`"):
        assert fact in output
    instances = json.loads(stack.valkeyctl("status", "--namespace", stack.namespace, "--json"))
    (status,) = [one for one in instances if one["instance"] == PINNED]
    (scheduled,) = [one for one in status["conditions"] if one["type"] == "PodsScheduled"]
    assert (status["phase"], scheduled["reason"]) == ("Degraded", "PodUnschedulable")
    assert "anti-affinity" in scheduled["message"]
