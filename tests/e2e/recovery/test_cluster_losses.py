"""Takeover after the loss of most primaries, and redeployment while the old Pods are still terminating."""

from tests.e2e.conftest import Formed
from tests.e2e.harness import inside, probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny, unattended

FORMED = unattended()


def test_a_lost_majority_is_told_and_taken_over_from_as_declared(
    formed: Formed, kube: Kube, thaw: list[inside.Process]
) -> None:
    nodes = formed.sound()
    written = formed.client.write(INSTANCE, 1500)
    replica_ids = {shard: probe.replica_of(nodes, shard).node_id for shard in (0, 1)}
    frozen_pods = [probe.primary_of(nodes, shard).pod for shard in (0, 1)]
    formed.stack.configure({INSTANCE: unattended(timeoutSeconds=10)})
    formed.stack.up()
    thaw += [
        inside.one(formed.namespace, pod, program) for pod in frozen_pods for program in (inside.AGENT, inside.SERVER)
    ]
    # Use WAIT, because only writes that a replica has confirmed survive a takeover.
    with formed.client.writing(INSTANCE, wait=1, most_gap_ms=None) as record:
        for process in thaw:
            process.freeze()
        failed = formed.stack.up(expect=-1)
        assert "takeover" in failed.output
        assert "Traceback" not in failed.output

        formed.stack.configure({INSTANCE: unattended(takeover={"afterSeconds": 10})})
        running = formed.stack.start("up", "--yes", "--skip-preview")
        running.until(lambda mark: "CLUSTER FAILOVER TAKEOVER" in mark)
        for process in thaw:
            process.thaw()
        formed.stack.finish(running)
    after = probe.assert_ready(kube, formed.namespace, INSTANCE)
    assert {shard: probe.primary_of(after, shard).node_id for shard in (0, 1)} == replica_ids
    assert probe.layout(after) == probe.layout(nodes)
    assert formed.client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    formed.stack.configure({INSTANCE: unattended()})
    formed.stack.up()


def test_up_again_waits_for_servers_of_before_that_take_their_time_to_stop(
    sandbox: Sandbox, kube: Kube, thaw: list[inside.Process]
) -> None:
    stack = sandbox.stack(config=tiny(persistence={"size": "64Mi", "reclaimPolicy": "Retain"}))
    stack.up()
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    written = sandbox.client(stack).write(INSTANCE, 500)
    kube.delete("pods", sandbox.namespace, "client", grace_s=0)
    kube.delete("configmaps", sandbox.namespace, "client")
    thaw += [inside.one(sandbox.namespace, pod, inside.SERVER) for pod in nodes]
    for server in thaw:
        server.freeze()
    stack.destroy()
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: mark.startswith("say Preflight") and "terminating objects" in mark)
    for server in thaw:
        server.thaw()
    stack.finish(running)
    after = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    assert {pod: node.node_id for pod, node in after.items()} == {pod: node.node_id for pod, node in nodes.items()}
    assert sandbox.client(stack).lost(INSTANCE, written) == []
