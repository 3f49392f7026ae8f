"""Takeover after the loss of most primaries, and redeployment while the old Pods are still terminating."""

from tests.e2e.conftest import FormedCluster
from tests.e2e.harness import pod_processes, probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny, without_healing

FORMED = without_healing()


def test_lost_majority_fails_up_until_takeover_is_allowed(
    formed: FormedCluster, kube: Kube, frozen_processes: list[pod_processes.Process]
) -> None:
    nodes = formed.ensure_ready()
    written = formed.client.write(INSTANCE, 1500)
    replica_ids = {shard: probe.replica_of(nodes, shard).node_id for shard in (0, 1)}
    frozen_pods = [probe.primary_of(nodes, shard).pod for shard in (0, 1)]
    formed.stack.configure({INSTANCE: without_healing(timeoutSeconds=10)})
    formed.stack.up()
    frozen_processes += [
        pod_processes.one(formed.namespace, pod, program)
        for pod in frozen_pods
        for program in (pod_processes.AGENT, pod_processes.SERVER)
    ]
    # Use WAIT, because only writes that a replica has confirmed survive a takeover.
    with formed.client.writing(INSTANCE, wait=1, max_gap_ms=None) as record:
        for process in frozen_processes:
            process.freeze()
        failed = formed.stack.up(expect=-1)
        assert "takeover" in failed.output
        assert "Traceback" not in failed.output

        formed.stack.configure({INSTANCE: without_healing(takeover={"afterSeconds": 10})})
        running = formed.stack.start("up", "--yes", "--skip-preview")
        running.until(lambda mark: "CLUSTER FAILOVER TAKEOVER" in mark)
        for process in frozen_processes:
            process.thaw()
        formed.stack.finish(running)
    after = probe.assert_ready(kube, formed.namespace, INSTANCE)
    assert {shard: probe.primary_of(after, shard).node_id for shard in (0, 1)} == replica_ids
    assert probe.layout(after) == probe.layout(nodes)
    assert formed.client.lost(INSTANCE, [*written, *record.acknowledged]) == []
    formed.stack.configure({INSTANCE: without_healing()})
    formed.stack.up()


def test_up_after_destroy_waits_for_terminating_pods(
    sandbox: Sandbox, kube: Kube, frozen_processes: list[pod_processes.Process]
) -> None:
    stack = sandbox.stack(config=tiny(persistence={"size": "64Mi", "reclaimPolicy": "Retain"}))
    stack.up()
    nodes = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    written = sandbox.client(stack).write(INSTANCE, 500)
    kube.delete("pods", sandbox.namespace, "client", grace_s=0)
    kube.delete("configmaps", sandbox.namespace, "client")
    frozen_processes += [pod_processes.one(sandbox.namespace, pod, pod_processes.SERVER) for pod in nodes]
    for server in frozen_processes:
        server.freeze()
    stack.destroy()
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(lambda mark: mark.startswith("say Preflight") and "terminating objects" in mark)
    for server in frozen_processes:
        server.thaw()
    stack.finish(running)
    after = probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)
    assert {pod: node.node_id for pod, node in after.items()} == {pod: node.node_id for pod, node in nodes.items()}
    assert sandbox.client(stack).lost(INSTANCE, written) == []
