"""Ownership checks: the nodes of another instance are rejected with a reason and left unchanged."""

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import Sandbox, tiny
from valkeyctl.kube.labels import bus_port


def test_instances_in_one_namespace_cannot_merge(sandbox: Sandbox, kube: Kube) -> None:
    # A manual command or a reused IP address can send `CLUSTER MEET` to a node of another instance.
    stack = sandbox.stack()
    stack.configure({"one": tiny(), "two": tiny()})
    stack.up()
    foreign = probe.observe(kube, sandbox.namespace, "two")["two-s0-0"]
    # Each instance has its own bus port, so `CLUSTER MEET` must name it.
    meet = f"CLUSTER MEET {foreign.ip} 6379 {bus_port('two', sandbox.namespace)}"
    probe.command(kube, sandbox.namespace, "one-s0-0", meet)
    # The NetworkPolicies block the bus between the instances, so the handshake expires after the node timeout.
    for instance in ("one", "two"):
        probe.eventually_ready(kube, sandbox.namespace, instance, shards=1, timeout_s=30)
    stack.up("--expect-no-changes")

    # Without the policies the handshake succeeds. `pulumi up` must report the foreign node and not reset it.
    for instance in ("one", "two"):
        kube.delete("networkpolicies", sandbox.namespace, instance)

    def met() -> bool:
        probe.command(kube, sandbox.namespace, "one-s0-0", meet)
        return foreign.node_id in probe.observe(kube, sandbox.namespace, "one")["one-s0-0"].view

    eventually("CLUSTER MEET joins the two instances", met, timeout_s=30, pause_s=1)
    refused = stack.up(expect=-1)
    assert "does not belong to this instance" in refused.output
    assert "two-s0-0" in refused.output
    assert "Traceback" not in refused.output
    assert probe.observe(kube, sandbox.namespace, "two")["two-s0-0"].node_id == foreign.node_id
