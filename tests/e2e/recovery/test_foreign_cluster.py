"""An empty node that has joined another cluster: `pulumi up` reclaims it, and both clusters keep their data."""

from tests.e2e.harness import probe, replication
from tests.e2e.harness.client import PYTHON
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import Sandbox, tiny
from valkeyctl.kube.labels import bus_port

NAMES = ("one", "two")


def test_empty_node_is_reclaimed_from_another_cluster(sandbox: Sandbox, kube: Kube) -> None:
    stack, namespace = sandbox.stack(), sandbox.namespace
    stack.configure({name: tiny(agent={"heal": False, "image": PYTHON}) for name in NAMES})
    stack.up()
    clients = {name: replication.client_of(sandbox, stack, instance=name, name=f"{name}-client") for name in NAMES}
    written = {name: client.write(name, 300) for name, client in clients.items()}

    # Reset a replica and join it to the other cluster. Only its name still identifies its instance.
    lost = next(node for node in probe.observe(kube, namespace, "two").values() if not node.is_primary)
    other = probe.primary_of(probe.observe(kube, namespace, "one"), 0)
    for name in NAMES:
        kube.delete("networkpolicies", namespace, name)
    probe.command(kube, namespace, lost.pod, "CLUSTER RESET HARD")

    def met() -> bool:
        probe.command(kube, namespace, other.pod, f"CLUSTER MEET {lost.ip} 6379 {bus_port('two', namespace)}")
        return other.node_id in probe.observe(kube, namespace, "two")[lost.pod].view

    eventually("CLUSTER MEET joins the node to the other cluster", met, timeout_s=30, pause_s=1)
    stack.up()
    for name, client in clients.items():
        probe.assert_ready(kube, namespace, name, shards=1)
        assert client.lost(name, written[name]) == []
    stack.run("preview", "--expect-no-changes")
