"""Replication groups while writes to the API server are slow or rejected, and while a Kubernetes node stays dead."""

import time
from pathlib import Path

import pytest

from tests.e2e.harness import replication
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.replication import ARCHITECTURES, RECOVERY_TIMEOUT_S, REPLICA, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.harness.webhook import UNREACHABLE_WEBHOOK, patching_pods, rejecting_writes
from tests.e2e.journeys.steps import assert_refused
from tests.e2e.platform.platform import local
from valkeyctl.kube.pods.discovery import is_ready

pytestmark = pytest.mark.exclusive

WRITE_S = 2.75
MAX_GAP_MS = 20_000
LEASES_AND_SLICES = {"apiGroups": ["*"], "operations": ["CREATE", "UPDATE"], "resources": ["leases", "endpointslices"]}


@pytest.fixture(scope="module")
def pair(module_sandbox: Sandbox) -> dict[str, ReplicationGroup]:
    stack = module_sandbox.stack()
    stack.configure({name: replication.small(name, replicas=1) for name in ARCHITECTURES})
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    return {name: replication.wrap_deployed(module_sandbox, stack, name, 1, name=name) for name in ARCHITECTURES}


def delay(_written: Object) -> list[Object]:
    time.sleep(WRITE_S)
    return []


def test_switchover_is_refused_until_endpoint_slices_can_be_written(
    pair: dict[str, ReplicationGroup], kube: Kube
) -> None:
    stack = pair[REPLICA].stack
    deployment = Deployment(stack, tuple(pair.values()))
    before = {group.healed().primary.pod for group in pair.values()}
    deployment.change(switchover={"to": "any", "token": "rejected"})

    with rejecting_writes(kube, stack.namespace, "endpointslices"), deployment.writing(must_recover=True) as records:
        refused = stack.up("--continue-on-error", expect=None, timeout_s=ROLLOUT_TIMEOUT_S)
        assert {group.ready().primary.pod for group in pair.values()} == before

    assert_refused(
        refused, UNREACHABLE_WEBHOOK, *(f"the update of {name} stopped: cannot switch over" for name in pair)
    )
    assert not any(record.errors for record in records), records

    deployment.apply()
    assert before.isdisjoint(group.ready().primary.pod for group in pair.values())
    deployment.assert_nothing_lost()


def test_slow_writes_allow_a_deletion_and_a_switchover(pair: dict[str, ReplicationGroup], tmp_path: Path) -> None:
    group = pair[REPLICA]
    first = group.primary()
    with (
        patching_pods(group.kube, group.namespace, tmp_path, delay, LEASES_AND_SLICES),
        group.writing(max_gap_ms=MAX_GAP_MS, must_recover=True) as records,
    ):
        group.delete([first])
        assert group.healed().primary.pod != first
        for name in pair:
            group.stack.merge(name, switchover={"to": "any", "token": "slow"})
        group.stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
        assert group.primary() == first
    print([(record.gap_ms, record.errors) for record in records])  # noqa: T201
    assert group.missing(records) == []


@pytest.mark.usefixtures("repaired")
def test_update_replaces_the_pods_of_a_node_that_stays_dead(pair: dict[str, ReplicationGroup], kube: Kube) -> None:
    group = pair[REPLICA]
    node = group.pods()[group.primary()]["spec"]["nodeName"]

    def on_node() -> dict[str, Object]:
        pods = kube.items("pods", group.namespace, "statefulset.kubernetes.io/pod-name")
        return {pod["metadata"]["name"]: pod for pod in pods if pod["spec"].get("nodeName") == node}

    stranded = on_node()
    killed = local("node", "kill", node.removeprefix("node"))
    assert killed.code == 0, killed.err
    eventually(
        "no Pod there is Ready", lambda: not any(map(is_ready, on_node().values())), timeout_s=RECOVERY_TIMEOUT_S
    )
    output = group.stack.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    for name in stranded:
        assert f"force-deleted Pod {name}" in output, output
    assert not on_node()
    for one in pair.values():
        one.healed()
