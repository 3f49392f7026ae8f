"""A cluster without TLS in a namespace that gets a default deny, with a network plugin that enforces NetworkPolicy."""

from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from valkeyctl.agent.env import AGENT_PORT, METRICS_PORT
from valkeyctl.agent.peers.enforcement import PATH, Enforcement

NETWORK_TIMEOUT_S = 60
REQUEST_TEST = f"from urllib.request import urlopen; print(urlopen('http://127.0.0.1:{AGENT_PORT}{PATH}').read())"


def test_default_deny_is_not_widened(sandbox: Sandbox, kube: Kube) -> None:
    namespace, pod = sandbox.namespace, f"{INSTANCE}-s0-0"
    probe = {"name": "probe", "nopass": True, "permissions": "+ping"}
    stack = sandbox.stack(config=tiny(users=[probe]))
    created = " ".join(stack.up().output.split())
    assert "without a password act as user probe, with the rules: +ping" in created
    assert "cannot test whether the network plugin" not in created
    result = kube.execute(namespace, pod, ["python", "-c", REQUEST_TEST], container="agent").out
    assert f'"{Enforcement.ENFORCED}"' in result
    assert "NetworkPolicyEnforced" not in stack.valkeyctl("status")

    client = sandbox.client(stack)
    address = (kube.get("pods", namespace, pod) or {})["status"]["podIP"]
    eventually("the client port is open", lambda: client.connects(address, 6379), timeout_s=NETWORK_TIMEOUT_S)
    deny = {"podSelector": {}, "policyTypes": ["Ingress"]}
    kube.create("networkpolicies", namespace, {"metadata": {"name": "default-deny"}, "spec": deny})
    refusal = " ".join(stack.run("preview", "--expect-no-changes", expect=-1).output.split())
    assert all(fact in refusal for fact in ("NetworkPolicy default-deny", "clients: [", "scrapers: ["))

    stack.merge(INSTANCE, networking={"policy": {"clients": [{"podSelector": {}}], "scrapers": []}})
    stack.up()
    eventually(
        "the metrics are closed", lambda: not client.connects(address, METRICS_PORT), timeout_s=NETWORK_TIMEOUT_S
    )
    assert client.connects(address, 6379)
