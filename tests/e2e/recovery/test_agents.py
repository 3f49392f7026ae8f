"""What the agents of a cluster without volumes repair between updates, and what they cost while idle.

The steps share one cluster and run in order. Only the last one loses data.
"""

import re
import time
from collections.abc import Iterator

import pytest

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import pod_processes, probe
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.harness.steady_state import ROLE
from tests.e2e.journeys import commands
from tests.e2e.journeys.steps import TIMEOUT_S, delete_pods

pytestmark = pytest.mark.xdist_group("agents")

IDLE_S = 120


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Cluster]:
    return deploy(module_sandbox, {INSTANCE: small(automaticSwitchover=True)})


@pytest.fixture
def cluster(deployment: Deployment[Cluster]) -> Cluster:
    return deployment.instances[0]


@pytest.fixture
def flow_schema(cluster: Cluster, kube: Kube) -> Iterator[str]:
    """Provide the name of a FlowSchema that matches only the agents, so that the API server counts their requests."""
    name, path = cluster.stack.namespace, "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas"
    subject = {"kind": "ServiceAccount", "serviceAccount": {"name": f"{INSTANCE}-agent", "namespace": name}}
    anything = {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": True}
    rules = [{"subjects": [subject], "resourceRules": [anything]}]
    spec = {"matchingPrecedence": 100, "priorityLevelConfiguration": {"name": "workload-low"}, "rules": rules}
    kube.request("POST", path, {"metadata": {"name": name}, "spec": spec})
    yield name
    kube.request("DELETE", f"{path}/{name}")


def requests(kube: Kube, schema: str) -> float:
    """Return the number of requests dispatched under a FlowSchema. A watch counts once."""
    pattern = rf'^apiserver_flowcontrol_dispatched_requests_total{{.*flow_schema="{re.escape(schema)}".*}} (\S+)$'
    return sum(float(found) for found in re.findall(pattern, kube.text("/metrics"), re.MULTILINE))


def await_status(cluster: Cluster, key: str, text: str) -> None:
    def status() -> dict[str, str]:
        return (cluster.kube.get("configmaps", cluster.stack.namespace, f"{INSTANCE}-status") or {})["data"]

    eventually(f"`{key}` of the status has {text}", lambda: text in status().get(key, ""), timeout_s=TIMEOUT_S)


def test_agent_uses_at_most_48_mib(cluster: Cluster) -> None:
    agents = pod_processes.find(cluster.stack.namespace, pod_processes.AGENT)
    assert agents.keys() == cluster.pods().keys()
    assert max(agent.memory_bytes for agent in agents.values()) >> 20 <= 48


def test_repair_is_reported_and_the_agents_become_idle(cluster: Cluster, kube: Kube, flow_schema: str) -> None:
    namespace, replica = cluster.stack.namespace, probe.replica_of(cluster.ready(), 0)
    probe.command(kube, namespace, replica.pod, "CLUSTER RESET HARD")
    nodes = cluster.healed()
    assert nodes[replica.pod].node_id != replica.node_id
    await_status(cluster, "done", "replicate")
    await_status(cluster, "phase", "Ready")
    eventually("the requests of the repair are counted", lambda: requests(kube, flow_schema) > 5, timeout_s=TIMEOUT_S)
    time.sleep(20)
    assert "TopologyChanged" in {event["reason"] for event in kube.items("events", namespace)}

    sent = requests(kube, flow_schema)
    time.sleep(IDLE_S)
    assert (requests(kube, flow_schema) - sent) / len(nodes) / (IDLE_S / 60) <= 2, "requests per agent and minute"


def test_primaries_are_spread_again_after_a_failover(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    def nodes_with_a_primary() -> set[str]:
        pods = cluster.pods().values()
        return {pod["spec"]["nodeName"] for pod in pods if pod["metadata"]["labels"].get(ROLE) == "primary"}

    pod_processes.one(cluster.stack.namespace, probe.primary_of(cluster.ready(), 0).pod, pod_processes.SERVER).kill()
    cluster.healed()
    with deployment.writing(must_recover=True):
        assert "PrimariesColocated" in str(commands.status(cluster.stack, INSTANCE)["conditions"])
        eventually("each node has a primary", lambda: len(nodes_with_a_primary()) == 3, timeout_s=TIMEOUT_S, pause_s=2)
        await_status(cluster, "conditions", "SurvivesZoneLoss")
    deployment.assert_nothing_lost()


def test_graceful_deletion_of_all_pods_loses_no_data(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    """Each primary delays its shutdown until a new replica has synced."""
    # Every Pod IP changes, and valkey-py does not resolve the Service again, so the writer may never resume.
    with deployment.writing(max_gap_ms=None):
        delete_pods(cluster.kube, cluster.stack.namespace, cluster.healed())
        cluster.healed()
    deployment.assert_nothing_lost()


def test_cluster_forms_again_after_losing_every_copy(cluster: Cluster) -> None:
    layout = probe.layout(cluster.healed())
    for pod in cluster.pods():
        cluster.kube.delete("pods", cluster.stack.namespace, pod, grace_s=0)
    assert probe.layout(cluster.healed()) == layout
    assert cluster.client.lost(INSTANCE, cluster.client.write(INSTANCE, 300)) == []
    warning = "DATA LOSS: a primary restarted empty"
    eventually(warning, lambda: warning in cluster.stack.run("preview").output, timeout_s=60)
