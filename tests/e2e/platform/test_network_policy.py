"""The local cluster enforces NetworkPolicies, although its kube-router may have no other controller."""

from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.platform.platform import Namespace


def test_policy_without_rules_blocks_connections(kube: Kube, namespace: Namespace) -> None:
    namespace.server("client")
    namespace.server("server")
    namespace.ready("client")
    namespace.ready("server")
    (server,) = (pod for pod in kube.items("pods", namespace.name) if pod["metadata"]["name"] == "server")

    def connects() -> bool:
        return "PONG" in namespace.reply("client", server["status"]["podIP"])

    eventually("the client connects", connects, timeout_s=30)
    spec = {"podSelector": {}, "policyTypes": ["Ingress"]}
    kube.create("networkpolicies", namespace.name, {"metadata": {"name": "deny"}, "spec": spec})
    eventually("the policy blocks the client", lambda: not connects(), timeout_s=30)
