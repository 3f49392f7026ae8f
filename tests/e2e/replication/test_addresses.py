"""The Services `-rw` and `-ro` list no address that the instance has lost, even if no agent can correct them."""

import pytest

from tests.e2e.harness import pod_processes, replication
from tests.e2e.harness.kube import eventually
from tests.e2e.harness.pod_processes import AGENT
from tests.e2e.harness.replication import RECOVERY_TIMEOUT_S, REPLICA, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox
from valkeyctl.dataplane.model import CLIENT_PORT

pytestmark = pytest.mark.xdist_group("addresses")


@pytest.fixture(scope="module")
def group(module_sandbox: Sandbox) -> ReplicationGroup:
    return replication.deploy_group(module_sandbox, REPLICA, replicas=1)


def routed(group: ReplicationGroup) -> set[str]:
    """Return the addresses behind both Services."""
    slices = group.kube.items(
        "endpointslices", group.namespace, f"kubernetes.io/service-name in ({group.rw},{group.ro})"
    )
    return {entry["addresses"][0] for one in slices for entry in one.get("endpoints") or ()}


def test_address_goes_with_its_pod_while_all_agents_hang(group: ReplicationGroup) -> None:
    (replica,) = (pods := group.pods()).keys() - {group.primary()}
    before, lost = routed(group), pods[replica]["status"]["podIP"]
    assert len(before) == 2
    agents = pod_processes.find(group.namespace, AGENT).values()
    try:
        for agent in agents:
            agent.freeze()
        group.kube.delete("pods", group.namespace, replica, grace_s=0)
        eventually(
            "only its address is removed", lambda: routed(group) == before - {lost}, timeout_s=RECOVERY_TIMEOUT_S
        )
    finally:
        for agent in agents:
            agent.thaw()
    group.healed()


def test_instance_without_pods_refuses_connections(group: ReplicationGroup) -> None:
    group.kube.patch("statefulsets", group.namespace, f"{group.name}-s0", {"spec": {"replicas": 0}})
    eventually("the Pods are gone", lambda: not group.pods(), timeout_s=2 * RECOVERY_TIMEOUT_S)
    eventually("the Services have no address", lambda: not routed(group), timeout_s=RECOVERY_TIMEOUT_S)
    assert not group.client.connects(group.rw, CLIENT_PORT)
    group.stack.up()
    group.ready()
    assert group.client.connects(group.rw, CLIENT_PORT)
