"""NetworkPolicy enforcement for traffic from the same node and from other nodes."""

from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.platform.platform import Namespace

BUS = 16379


def _reaches(namespace: Namespace, pod: str, address: str, port: int) -> bool:
    # The cluster bus closes the connection on a client command, which proves that the port is reachable.
    return namespace.reply(pod, address, port=port) in ("PONG", "Error: Server closed the connection")


def _must_reach(namespace: Namespace, pod: str, address: str, port: int) -> None:
    eventually(f"{pod} reaches port {port}", lambda: _reaches(namespace, pod, address, port), timeout_s=15)


def test_the_bus_port_is_open_to_the_instance_alone(kube: Kube, namespace: Namespace) -> None:
    instance = {"app.kubernetes.io/instance": "sessions"}
    cluster = ["valkey-server", "--save", "", "--protected-mode", "no", "--cluster-enabled", "yes"]
    namespace.server("member1", nodeName="node1", labels=instance, command=cluster)
    namespace.server("member2", nodeName="node2", labels=instance, command=cluster)
    namespace.server("stranger1", nodeName="node1")
    namespace.server("stranger3", nodeName="node3")
    address = namespace.address("member1")
    for pod in ("member2", "stranger1", "stranger3"):
        namespace.ready(pod)
        _must_reach(namespace, pod, address, BUS)

    peers = {"podSelector": {"matchLabels": instance}}
    rules = [
        {"from": [peers], "ports": [{"protocol": "TCP", "port": BUS}]},
        {"ports": [{"protocol": "TCP", "port": 6379}]},
    ]
    spec = {"podSelector": {"matchLabels": instance}, "policyTypes": ["Ingress"], "ingress": rules}
    kube.create("networkpolicies", namespace.name, {"metadata": {"name": "sessions"}, "spec": spec})

    for outsider in ("stranger1", "stranger3"):
        shut_out = lambda pod=outsider: not _reaches(namespace, pod, address, BUS)  # noqa: E731
        eventually(f"{outsider} is shut out", shut_out, timeout_s=15)
        _must_reach(namespace, outsider, address, 6379)
    _must_reach(namespace, "member2", address, BUS)
    # The policy selects by label, so it also admits a member that is created later.
    namespace.server("member3", nodeName="node3", labels=instance, command=cluster)
    namespace.ready("member3")
    _must_reach(namespace, "member3", address, BUS)

    kube.delete("networkpolicies", namespace.name, "sessions")
    _must_reach(namespace, "stranger3", address, BUS)
