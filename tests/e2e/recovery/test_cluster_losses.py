"""Redeployment while the old Pods are still terminating."""

from tests.e2e.harness import pod_processes, probe
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny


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
