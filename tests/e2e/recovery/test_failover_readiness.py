"""The loss of what the agents need only in a failover, on one instance of each topology."""

import json
from collections.abc import Mapping

import pytest

from tests.e2e.chaos.instances import Instances
from tests.e2e.chaos.plan import CLUSTER, FAILOVER, INSTANCES, REPLICA
from tests.e2e.harness import pod_processes, replication, sandbox, scraping
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import eventually
from tests.e2e.journeys.steps import delete_pods

pytestmark = [pytest.mark.xdist_group("failover_readiness"), pytest.mark.timeout(900)]
#: The metric changes after two minutes of failed checks.
METRIC_TIMEOUT_S, STATUS_TIMEOUT_S = 240, 90


@pytest.fixture(scope="module")
def instances(module_sandbox: sandbox.Sandbox) -> Instances:
    stack = module_sandbox.stack()
    groups = {name: replication.small(name, replicas=1) for name in (FAILOVER, REPLICA)}
    stack.configure({CLUSTER: sandbox.tiny(), **groups})
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    return Instances(module_sandbox.kube, stack)


def await_reasons(instances: Instances, expected: Mapping[str, str]) -> None:
    """Wait until exactly the instances in `expected` are Degraded, with these reasons of `FailoverReady`."""

    def matches() -> bool:
        statuses = json.loads(instances.stack.valkeyctl("status", "-n", instances.namespace, "--json"))
        found = {
            status["instance"]: [one["reason"] for one in status["conditions"] if one["type"] == "FailoverReady"]
            for status in statuses
            if status["phase"] != "Ready"
        }
        print(found)  # noqa: T201 - shown if the wait fails
        return found == {name: [reason] for name, reason in expected.items()}

    eventually(f"status reports {expected}", matches, timeout_s=STATUS_TIMEOUT_S, pause_s=2)


def test_up_repairs_a_deleted_service_account(instances: Instances, module_sandbox: sandbox.Sandbox) -> None:
    kube, stack, namespace = instances.kube, instances.stack, instances.namespace
    instances.wait_until_ready()
    client = replication.wrap_deployed(module_sandbox, stack, REPLICA, 1, name=REPLICA)
    scraper, pods = scraping.Scraper(kube, namespace, f"{REPLICA}-client"), instances.pods()

    def metric() -> set[float]:
        scrapes = (scraper.scrape(pods[f"{name}-s0-0"], scraping.AGENT_PORT) for name in INSTANCES)
        return {scrape.value("valkey_agent_failover_ready") for scrape in scrapes}

    assert metric() == {1}
    with client.writing() as records:
        for name in INSTANCES:
            kube.delete("serviceaccounts", namespace, f"{name}-agent")
        await_reasons(instances, dict.fromkeys(INSTANCES, "TokenRejected"))
        preview = stack.run("preview").output
        assert preview.count("a failover may not work") == preview.count("replace the rejected tokens") == 3, preview
        eventually("the metric is 0", lambda: metric() == {0}, timeout_s=METRIC_TIMEOUT_S, pause_s=5)
        stack.up()
        await_reasons(instances, {})
        assert metric() == {1}
        assert [pod["metadata"]["uid"] for pod in instances.pods().values()] == [
            pod["metadata"]["uid"] for pod in pods.values()
        ]
        delete_pods(kube, namespace, [pod for primaries in instances.primaries.values() for pod in primaries])
        instances.wait_until_ready()
    assert client.missing(records) == []


def test_up_repairs_a_role_and_a_blocked_peer_port(instances: Instances) -> None:
    kube, namespace = instances.kube, instances.namespace
    only_clients = json.dumps({"spec": {"ingress": [{"ports": [{"port": 6379}]}]}})
    kube.kubectl(namespace, "patch", "networkpolicy", FAILOVER, "--type=merge", "-p", only_clients)
    kube.delete("rolebindings", namespace, f"{REPLICA}-agent")
    agent = pod_processes.one(namespace, f"{CLUSTER}-s0-1", pod_processes.AGENT)
    agent.freeze()
    try:
        await_reasons(instances, {FAILOVER: "PeerUnreachable", REPLICA: "PermissionDenied", CLUSTER: "AgentHung"})
    finally:
        agent.thaw()
    instances.stack.up()
    await_reasons(instances, {})
    assert "failover may not work" not in instances.stack.run("preview", "--expect-no-changes").output
