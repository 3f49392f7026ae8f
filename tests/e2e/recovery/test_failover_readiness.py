"""The loss of what the agents need only in a failover, on one instance of each topology."""

import json
from collections.abc import Mapping

from tests.e2e.chaos.instances import Instances
from tests.e2e.chaos.plan import CLUSTER, FAILOVER, INSTANCES, REPLICA
from tests.e2e.harness import pod_processes, replication, scraping
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.journeys.steps import delete_pods

#: The metric changes only after two minutes of failed checks.
REPORT_TIMEOUT_S = 240


def await_reasons(stack: Stack, expected: Mapping[str, str]) -> None:
    """Wait until exactly the instances in `expected` are not Ready, with these reasons of `FailoverReady`."""

    def matches() -> bool:
        found = {
            status["instance"]: [one["reason"] for one in status["conditions"] if one["type"] == "FailoverReady"]
            for status in json.loads(stack.valkeyctl("status", "-n", stack.namespace, "--json"))
            if status["phase"] != "Ready"
        }
        print(found)  # noqa: T201 - shown if the wait fails
        return found == {name: [reason] for name, reason in expected.items()}

    eventually(f"status reports {expected}", matches, timeout_s=REPORT_TIMEOUT_S, pause_s=2)


def test_lost_dependencies_are_reported_and_up_repairs_them(sandbox: Sandbox) -> None:
    kube, stack, namespace = sandbox.kube, sandbox.stack(), sandbox.namespace
    stack.configure({CLUSTER: tiny(), **{name: replication.small(name, replicas=1) for name in (FAILOVER, REPLICA)}})
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    instances, group = Instances(kube, stack), replication.wrap_deployed(sandbox, stack, REPLICA, 1, name=REPLICA)
    written = group.client.write(group.endpoints[0], 500)
    scraper, pods = scraping.Scraper(kube, namespace, f"{REPLICA}-client"), instances.pods()

    def metric() -> set[float]:
        scrapes = (scraper.scrape(pods[f"{name}-s0-0"], scraping.AGENT_PORT) for name in INSTANCES)
        return {scrape.value("valkey_agent_failover_ready") for scrape in scrapes}

    assert metric() == {1}
    no_peers = json.dumps({"spec": {"ingress": [{"ports": [{"port": 6379}, {"port": scraping.AGENT_PORT}]}]}})
    kube.kubectl(namespace, "patch", "networkpolicy", FAILOVER, "--type=merge", "-p", no_peers)
    kube.delete("rolebindings", namespace, f"{REPLICA}-agent")
    agent = pod_processes.one(namespace, f"{CLUSTER}-s0-1", pod_processes.AGENT)
    agent.freeze()
    kube.delete("serviceaccounts", namespace, f"{CLUSTER}-agent")
    try:  # Briefly, because the kubelet restarts the agent after a minute.
        assert "cluster-s0-1: the agent did not respond" in stack.valkeyctl("status", CLUSTER, "-n", namespace)
    finally:
        agent.thaw()
    await_reasons(stack, {CLUSTER: "TokenRejected", FAILOVER: "PeerUnreachable", REPLICA: "PermissionDenied"})
    for name in (FAILOVER, REPLICA):
        kube.delete("serviceaccounts", namespace, f"{name}-agent")
    await_reasons(stack, dict.fromkeys(INSTANCES, "TokenRejected"))
    eventually("the metric is 0", lambda: metric() == {0}, timeout_s=REPORT_TIMEOUT_S, pause_s=5)

    output = stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    for name in INSTANCES:
        assert f"a failover may not work: {name}-s0-0" in output, output
    await_reasons(stack, {})
    assert metric() == {1}
    instances.wait_until_ready()
    assert {pod["metadata"]["uid"] for pod in instances.pods().values()} == {
        pod["metadata"]["uid"] for pod in pods.values()
    }
    with group.writing(max_gap_ms=None, must_recover=True) as records:
        delete_pods(kube, namespace, [pod for primaries in instances.primaries.values() for pod in primaries])
        instances.wait_until_ready()
    assert group.missing(records) == group.client.lost(group.endpoints[0], written) == []
