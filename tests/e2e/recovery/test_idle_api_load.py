"""The rate of API requests from the agents of a healthy, idle cluster."""

import re
import time
from collections.abc import Iterator

import pytest

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE
from tests.e2e.recovery.test_self_healing import LEASE_KIND, wait_until_healed


@pytest.fixture
def flow_schema(formed: FormedCluster, kube: Kube) -> Iterator[str]:
    """Create a FlowSchema that matches only the agents' ServiceAccount, and yield its name for the metrics query."""
    name = f"{formed.namespace}-agents"
    path = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas"
    account = {"name": f"{INSTANCE}-agent", "namespace": formed.namespace}
    anything = {"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": True}
    body = {
        "metadata": {"name": name},
        "spec": {
            "matchingPrecedence": 100,
            "priorityLevelConfiguration": {"name": "workload-low"},
            "rules": [
                {
                    "subjects": [{"kind": "ServiceAccount", "serviceAccount": account}],
                    "resourceRules": [anything],
                }
            ],
        },
    }
    kube.request("POST", path, body)
    try:
        yield name
    finally:
        kube.request("DELETE", f"{path}/{name}")


def requests(kube: Kube, schema: str) -> float:
    """Return the number of requests dispatched under a FlowSchema. A watch counts once."""
    pattern = rf'^apiserver_flowcontrol_dispatched_requests_total{{.*flow_schema="{re.escape(schema)}".*}} (\S+)$'
    return sum(float(found) for found in re.findall(pattern, kube.text("/metrics"), re.MULTILINE))


def test_idle_agent_sends_at_most_two_api_requests_per_minute(
    formed: FormedCluster, kube: Kube, flow_schema: str
) -> None:
    nodes = formed.ensure_ready()
    # Control: a repair must increase the counter.
    probe.command(kube, formed.namespace, probe.replica_of(nodes, 1).pod, "CLUSTER RESET SOFT")
    wait_until_healed(kube, formed.namespace)
    eventually("requests are counted", lambda: requests(kube, flow_schema) > 5, timeout_s=60)
    eventually("the Lease is released", lambda: not _holder(kube, formed.namespace), timeout_s=60)
    time.sleep(15)
    before, seconds = requests(kube, flow_schema), 120
    time.sleep(seconds)
    per_agent_per_minute = (requests(kube, flow_schema) - before) / len(nodes) / (seconds / 60)
    assert per_agent_per_minute <= 2


def _holder(kube: Kube, namespace: str) -> str:
    lease = kube.get(LEASE_KIND, namespace, INSTANCE) or {}
    return lease["spec"].get("holderIdentity") or ""
