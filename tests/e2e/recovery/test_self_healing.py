"""Self-healing of a cluster by its agents between updates, and the status, Events and labels that they publish."""

import json
import re

import pytest

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE

pytestmark = pytest.mark.xdist_group("agent_heals")

LEASE_KIND, ROLE = "leases", "valkeyctl/role"


# Generous, because other tests share the CPUs. `bench/` measures the real recovery times.
RECOVERY_TIMEOUT_S = 90.0


def wait_until_healed(kube: Kube, namespace: str, shards: int = 3) -> dict[str, probe.Node]:
    """Wait until the cluster is Ready without a `pulumi up`, and return its nodes."""
    return probe.eventually_ready(kube, namespace, INSTANCE, shards, timeout_s=RECOVERY_TIMEOUT_S)


def delete_pods(kube: Kube, namespace: str, nodes: dict[str, probe.Node], grace_s: int | None) -> dict[str, str]:
    """Delete these Pods together, wait until each is recreated, and return the UIDs of all Pods by name."""
    before = {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in kube.items("pods", namespace)}
    for pod in nodes:
        kube.delete("pods", namespace, pod, grace_s=grace_s)

    def replaced() -> dict[str, str] | None:
        now = {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in kube.items("pods", namespace)}
        return now if all(now.get(pod, before[pod]) != before[pod] for pod in nodes) else None

    return eventually("the Pods are replaced", replaced, timeout_s=60, pause_s=0.1)


def status_data(kube: Kube, namespace: str) -> dict[str, str]:
    """Return the data of the status ConfigMap."""
    return (kube.get("configmaps", namespace, f"{INSTANCE}-status") or {}).get("data") or {}


def events(kube: Kube, namespace: str) -> list[tuple[str, str, str]]:
    """Return the type, reason and message of each Event in the namespace."""
    return [(event["type"], event["reason"], event["message"]) for event in kube.items("events", namespace)]


def test_cluster_without_volumes_reforms_after_losing_all_pods(formed: FormedCluster, kube: Kube) -> None:
    nodes = formed.ensure_ready()
    delete_pods(kube, formed.namespace, nodes, grace_s=0)
    after = wait_until_healed(kube, formed.namespace)
    assert probe.layout(after) == probe.layout(nodes)
    written = formed.client.write(INSTANCE, 300)
    assert formed.client.lost(INSTANCE, written) == []


def test_reset_node_rejoins_and_repair_is_reported(formed: FormedCluster, kube: Kube) -> None:
    nodes = formed.ensure_ready()
    replica = probe.replica_of(nodes, 0)
    probe.command(kube, formed.namespace, replica.pod, "CLUSTER RESET HARD")
    after = wait_until_healed(kube, formed.namespace)
    assert after[replica.pod].node_id != replica.node_id
    eventually("the phase is Ready", lambda: status_data(kube, formed.namespace)["phase"] == "Ready", timeout_s=60)
    status = status_data(kube, formed.namespace)
    assert re.fullmatch(rf"agent {INSTANCE}-s\d-\d", status["observer"])
    assert any("replicate" in line for line in json.loads(status["done"]))
    kinds = {(kind, reason) for kind, reason, _ in events(kube, formed.namespace)}
    assert {("Normal", "TopologyChanged"), ("Normal", "Ready")} <= kinds
