"""NetworkPolicy enforcement for traffic from the same node and from other nodes."""

from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.platform.platform import Namespace

BUS_PORT = 16379


def _reaches(namespace: Namespace, pod: str, address: str, port: int) -> bool:
    # The cluster bus closes the connection on a client command, which proves that the port is reachable.
    return namespace.reply(pod, address, port=port) in ("PONG", "Error: Server closed the connection")


def _must_reach(namespace: Namespace, pod: str, address: str, port: int) -> None:
    eventually(f"{pod} reaches port {port}", lambda: _reaches(namespace, pod, address, port), timeout_s=15)


def test_bus_port_is_reachable_only_from_instance_pods(kube: Kube, namespace: Namespace) -> None:
    instance = {"app.kubernetes.io/instance": "sessions"}
    cluster = ["valkey-server", "--save", "", "--protected-mode", "no", "--cluster-enabled", "yes"]
    namespace.server("member1", nodeName="node1", labels=instance, command=cluster)
    namespace.server("member2", nodeName="node2", labels=instance, command=cluster)
    namespace.server("outsider1", nodeName="node1")
    namespace.server("outsider3", nodeName="node3")
    address = namespace.address("member1")
    for pod in ("member2", "outsider1", "outsider3"):
        namespace.ready(pod)
        _must_reach(namespace, pod, address, BUS_PORT)

    peers = {"podSelector": {"matchLabels": instance}}
    rules = [
        {"from": [peers], "ports": [{"protocol": "TCP", "port": BUS_PORT}]},
        {"ports": [{"protocol": "TCP", "port": 6379}]},
    ]
    spec = {"podSelector": {"matchLabels": instance}, "policyTypes": ["Ingress"], "ingress": rules}
    kube.create("networkpolicies", namespace.name, {"metadata": {"name": "sessions"}, "spec": spec})

    for outsider in ("outsider1", "outsider3"):
        blocked = lambda pod=outsider: not _reaches(namespace, pod, address, BUS_PORT)  # noqa: E731
        eventually(f"{outsider} is blocked from the cluster bus", blocked, timeout_s=15)
        _must_reach(namespace, outsider, address, 6379)
    _must_reach(namespace, "member2", address, BUS_PORT)
    # The policy selects by label, so it also admits a member that is created later.
    namespace.server("member3", nodeName="node3", labels=instance, command=cluster)
    namespace.ready("member3")
    _must_reach(namespace, "member3", address, BUS_PORT)

    kube.delete("networkpolicies", namespace.name, "sessions")
    _must_reach(namespace, "outsider3", address, BUS_PORT)
