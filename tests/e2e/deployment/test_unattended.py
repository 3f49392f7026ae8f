"""The updates of the Pulumi Kubernetes Operator: in a Pod, with the documented Role. The steps run in order."""

import pytest

from tests.e2e.deployment.workspace import Workspace
from tests.e2e.harness.kube import Object, eventually
from tests.e2e.harness.manual_edits import apply_edits, remaining_edits
from tests.e2e.harness.replication import RECOVERY_TIMEOUT_S, REPLICA, ReplicationGroup, deploy_group, uids
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.harness.steady_state import wait_for_steady_state

pytestmark = pytest.mark.xdist_group("unattended")

KEYS = 200
VOLUMES = {"persistence": {"size": "64Mi", "reclaimPolicy": "Delete"}, "config": {"appendfsync": "always"}}
#: The kinds that Pulumi writes, and the agents do not.
DECLARED_KINDS = ("statefulsets", "services", "networkpolicies", "roles", "rolebindings", "serviceaccounts")


@pytest.fixture(scope="module")
def group(module_sandbox: Sandbox) -> ReplicationGroup:
    """An instance with data, deployed from a laptop with a kubeconfig context."""
    module_sandbox.kube.create_namespace(module_sandbox.namespace)
    group = deploy_group(module_sandbox, REPLICA, replicas=1, **VOLUMES)
    assert group.client.write(group.endpoints[0], KEYS) == list(range(KEYS))
    return group


@pytest.fixture(scope="module")
def workspace(module_sandbox: Sandbox, group: ReplicationGroup) -> Workspace:
    return Workspace(module_sandbox, group.stack)


def assert_has_data(group: ReplicationGroup) -> None:
    eventually("kube-proxy routes to the primary", lambda: group.client.connects(group.rw, 6379), timeout_s=30)
    assert group.client.lost(group.endpoints[0], list(range(KEYS))) == []


def declared_objects(group: ReplicationGroup) -> dict[str, Object]:
    snapshot = group.kube.snapshot(group.namespace)
    return {name: item for name, item in snapshot.items() if name.partition("/")[0] in DECLARED_KINDS}


def test_stack_moves_from_a_laptop_into_the_pod(workspace: Workspace, group: ReplicationGroup) -> None:
    before = uids(group.ready())
    workspace.stack.configure({group.name: group.stack.spec(group.name)}, kubernetes={"namespace": group.namespace})
    assert "pulumi up --refresh --run-program" in workspace.update(expect=-1).output
    workspace.update(run_program=True)
    assert uids(group.ready()) == before


def test_healthy_instance_is_left_alone(workspace: Workspace, group: ReplicationGroup) -> None:
    before = wait_for_steady_state(group.kube, group.namespace)
    assert workspace.update().changes() == {}
    assert wait_for_steady_state(group.kube, group.namespace) == before


def test_failover_is_left_alone(workspace: Workspace, group: ReplicationGroup) -> None:
    before = group.ready()
    objects = declared_objects(group)
    running = workspace.start_update()
    running.until(lambda mark: mark.startswith("start refresh"))
    group.kill_server(before.primary.pod)
    assert running.process.poll() is None, "the update ended before the failover began"
    result = workspace.stack.finish(running)

    # The assignment is updated if it has to wait for the failover. It must not undo it.
    assert set(result.changes()) <= {f"PrimaryAssignment {group.name}"}
    after = group.healed()
    assert after.primary.pod != before.primary.pod
    assert uids(after) == uids(before)
    assert declared_objects(group) == objects
    assert_has_data(group)


def test_deleted_service_and_stateful_set_return(workspace: Workspace, group: ReplicationGroup) -> None:
    group.kube.kubectl(group.namespace, "delete", f"service/{group.rw}", f"statefulset/{group.name}-s0")
    for pod in group.pods():
        # The last copy of the data would otherwise use its whole grace period.
        group.kube.delete("pods", group.namespace, pod, grace_s=1)
    eventually("the Pods are gone", lambda: not group.pods(), timeout_s=RECOVERY_TIMEOUT_S)
    changes = workspace.update().changes()
    assert changes[f"Service {group.rw}"] == changes[f"StatefulSet {group.name}-s0"] == "create"
    group.ready()
    assert_has_data(group)


def test_manual_edits_are_reverted(workspace: Workspace, group: ReplicationGroup) -> None:
    before = uids(group.ready())
    apply_edits(group.kube, group.namespace, group.name)
    workspace.update()
    assert remaining_edits(group.kube, group.namespace, group.name) == []
    assert uids(group.ready()) == before
    assert_has_data(group)
