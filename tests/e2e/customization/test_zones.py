"""Zones: pinning, `availability-zone` on all topologies, and `trafficDistribution` with kube-proxy.

The steps share one stack and run in order. The local cluster has three nodes, each in a zone of its own.
"""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.e2e.harness import probe, replication, replication_probe
from tests.e2e.harness.client import PYTHON, Client, service
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.replication import FAILOVER, RECOVERY_TIMEOUT_S, REPLICA
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.security.admission_policies import policy_objects

pytestmark = pytest.mark.xdist_group("zones")

CACHE, ORDERS = "cache", "orders"
ZONES = {f"node{number}": f"zone{number}" for number in (1, 2, 3)}
#: Enough connections that random routing reaches both of two replicas.
CONNECTIONS = 30
SPREAD = {"spread": {"shard": {"mode": "Required"}}}


def group(architecture: str, name: str, **changes: Any) -> dict[str, Any]:
    """Return the spec of a group with one member per node. A new Pod avoids the node of the Pod `<name>-client`."""
    avoid = {"labelSelector": {"matchLabels": {"app": f"{name}-client"}}, "topologyKey": "kubernetes.io/hostname"}
    scheduling = {
        "node": SPREAD,
        "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [avoid]}},
    }
    networking = {"access": {"trafficDistribution": "PreferSameZone"}}
    return replication.small(architecture, scheduling=scheduling, networking=networking, **changes)


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox, kube: Kube) -> Iterator[Stack]:
    stack = module_sandbox.stack()
    cache = group(REPLICA, CACHE, replicas=1, agent={"image": PYTHON, "admissionPolicy": True})
    pinned = tiny(version="8.1", scheduling={"node": SPREAD, "zone": {"pinning": {"zones": ["zone1", "zone3"]}}})
    stack.configure({INSTANCE: pinned, CACHE: cache, ORDERS: group(FAILOVER, ORDERS)})
    try:
        stack.up()
        yield stack
    finally:
        for path in policy_objects(kube, stack.namespace):
            kube.request("DELETE", path)


def server_nodes(kube: Kube, stack: Stack) -> dict[str, str]:
    pods = kube.items("pods", stack.namespace, "app.kubernetes.io/name=valkey")
    return {pod["metadata"]["name"]: pod["spec"].get("nodeName", "") for pod in pods}


def reported_zone(kube: Kube, stack: Stack, pod: str) -> str:
    return probe.parse_info(probe.command(kube, stack.namespace, pod, "INFO server"))["availability_zone"]


def hints(kube: Kube, stack: Stack, instance: str) -> dict[str, list[str]]:
    """Return the hinted zones of each Pod behind the `-ro` Service."""
    slices = kube.items("endpointslices", stack.namespace, f"kubernetes.io/service-name={instance}-ro")
    entries = [entry for one in slices for entry in one.get("endpoints") or []]
    return {
        entry["targetRef"]["name"]: [zone["name"] for zone in entry.get("hints", {}).get("forZones", [])]
        for entry in entries
    }


def test_servers_report_their_zones_when_up_returns(stack: Stack, kube: Kube) -> None:
    nodes = server_nodes(kube, stack)
    assert len(nodes) == 7
    assert {node for pod, node in nodes.items() if pod.startswith(INSTANCE)} == {"node1", "node3"}
    assert {pod: reported_zone(kube, stack, pod) for pod in nodes} == {pod: ZONES[nodes[pod]] for pod in nodes}
    assert "has no effect" not in stack.results[-1].output


def test_zone_follows_a_pod_to_another_node_without_an_update(stack: Stack, kube: Kube) -> None:
    before, (replica,) = server_nodes(kube, stack), hints(kube, stack, CACHE)
    (unused,) = ZONES.keys() - {before[f"{CACHE}-s0-{ordinal}"] for ordinal in (0, 1)}
    Client(kube, stack.namespace, stack.outputs()[CACHE], name=f"{CACHE}-client", node=before[replica])
    kube.delete("pods", stack.namespace, replica)

    def is_hinted() -> bool:
        return hints(kube, stack, CACHE) == {replica: [ZONES[unused]]}

    eventually("the hint names the new zone", is_hinted, timeout_s=2 * RECOVERY_TIMEOUT_S)
    started_with = kube.execute_with_retry(
        stack.namespace, replica, ["grep", "availability-zone", "/run/valkey/valkey.conf"]
    )
    assert ZONES[unused] in started_with.out
    assert reported_zone(kube, stack, replica) == ZONES[unused]
    kube.kubectl(stack.namespace, "delete", "endpointslices", "-l", f"kubernetes.io/service-name={CACHE}-ro")
    eventually("an agent recreates the slice with its hint", is_hinted, timeout_s=RECOVERY_TIMEOUT_S)
    stack.run("preview", "--expect-no-changes")


def test_hints_are_removed_with_the_key(stack: Stack, kube: Kube) -> None:
    stack.merge(CACHE, networking=None, agent={"image": PYTHON})
    stack.up()
    assert list(hints(kube, stack, CACHE).values()) == [[]]


def test_connections_stay_in_the_zone_while_it_has_a_replica(stack: Stack, kube: Kube) -> None:
    nodes, outputs = server_nodes(kube, stack), stack.outputs()[ORDERS]
    primary, (near, far) = (
        replication_probe.observe(kube, stack.namespace, ORDERS).primary.pod,
        hints(kube, stack, ORDERS),
    )
    beside_replica = Client(kube, stack.namespace, outputs, name=f"{ORDERS}-client", node=nodes[near])
    beside_primary = Client(kube, stack.namespace, outputs, node=nodes[primary])
    ro, near_zone, far_zone = service(f"{ORDERS}-ro"), ZONES[nodes[near]], ZONES[nodes[far]]
    assert beside_replica.zones(ro, CONNECTIONS) == [near_zone]
    assert beside_primary.zones(ro, CONNECTIONS) == sorted((near_zone, far_zone))

    kube.delete("pods", stack.namespace, near)  # No node can run its successor.
    eventually(
        "connections go to the other zone",
        lambda: beside_replica.zones(ro, CONNECTIONS) == [far_zone],
        timeout_s=RECOVERY_TIMEOUT_S,
    )
    assert hints(kube, stack, ORDERS) == {far: [far_zone]}
