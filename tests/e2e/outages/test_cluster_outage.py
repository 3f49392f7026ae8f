"""An API server outage: the cluster keeps serving, and its agents still repair faults afterward."""

import time
from collections.abc import Callable

import pytest

from tests.e2e.harness import probe
from tests.e2e.harness.fault_injector import FaultInjector
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.sandbox import INSTANCE, Sandbox
from tests.e2e.platform.platform import local

pytestmark = pytest.mark.usefixtures("repaired")
OUTAGE_S = 60
NODE_TIMEOUT_MS = 5000


def test_cluster_serves_during_api_server_outage(
    sandbox: Sandbox, deploy_cluster: Callable[..., Stack], kube: Kube
) -> None:
    stack = deploy_cluster()
    client = sandbox.client(stack)
    nodes = probe.assert_ready(kube, stack.namespace, INSTANCE)
    with client.writing(INSTANCE) as record:
        cut = local("cut", "api", "others")
        assert cut.code == 0, cut.err
        time.sleep(OUTAGE_S)
        healed = local("heal", "api", "others")
        assert healed.code == 0, healed.err
        # Kubernetes marked the unreachable nodes NotReady and removed their Pods from the Service. Existing connections
        # keep working, but new clients must wait until the kubelets report again.
        eventually("all Pods are Ready", FaultInjector(kube, stack.namespace).is_healthy, timeout_s=60)
        eventually("new clients can connect again", lambda: client.connects(INSTANCE, 6379), timeout_s=30)
    assert record.acknowledged
    assert record.gap_ms < NODE_TIMEOUT_MS, record
    assert client.lost(INSTANCE, list(record.acknowledged)) == []

    # The agents survived the outage, so they repair a new fault.
    probe.command(kube, stack.namespace, probe.replica_of(nodes, 1).pod, "CLUSTER RESET HARD")
    probe.eventually_ready(kube, stack.namespace, INSTANCE, timeout_s=60)
    restarts = [
        status["restartCount"]
        for pod in kube.items("pods", stack.namespace, f"app.kubernetes.io/instance={INSTANCE}")
        for status in pod["status"]["containerStatuses"]
    ]
    assert set(restarts) == {0}
