"""The rate of API requests from the agents of a healthy, idle cluster."""

import re
import time
from collections.abc import Iterator

import pytest

from tests.e2e.conftest import Formed
from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE
from tests.e2e.recovery.test_agent_heals import LEASE_KIND, by_itself


@pytest.fixture
def counted(formed: Formed, kube: Kube) -> Iterator[str]:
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


def test_at_rest_the_agents_hardly_ask_the_api_server(formed: Formed, kube: Kube, counted: str) -> None:
    nodes = formed.sound()
    # Control: a repair must increase the counter.
    probe.command(kube, formed.namespace, probe.replica_of(nodes, 1).pod, "CLUSTER RESET SOFT")
    by_itself(kube, formed.namespace)
    eventually("requests are counted", lambda: requests(kube, counted) > 5, timeout_s=60)
    eventually("nobody leads", lambda: not _holder(kube, formed.namespace), timeout_s=60)
    time.sleep(15)
    before, seconds = requests(kube, counted), 120
    time.sleep(seconds)
    per_agent_per_minute = (requests(kube, counted) - before) / len(nodes) / (seconds / 60)
    assert per_agent_per_minute <= 2


def _holder(kube: Kube, namespace: str) -> str:
    lease = kube.get(LEASE_KIND, namespace, INSTANCE) or {}
    return lease["spec"].get("holderIdentity") or ""
