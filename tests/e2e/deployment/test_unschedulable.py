"""Pods that cannot be scheduled or exceed a quota: timeout, diagnosis, and recovery after the cause is fixed."""

import json

from tests.e2e.harness import probe
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.quota import allow_pods, remove_quota
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny

DEADLINE_S = 15


def test_timeout_error_names_pod_and_reason(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=tiny(resources={"requests": {"cpu": "64"}}, timeoutSeconds=DEADLINE_S))
    failed = stack.up(expect=-1)
    took = failed.log.at(f"failed create SlotAssignment {INSTANCE}") - failed.log.at(
        f"start create SlotAssignment {INSTANCE}"
    )
    assert DEADLINE_S - 2 < took < DEADLINE_S + 10
    assert f"{INSTANCE}-s0-0" in failed.output
    assert "nsufficient cpu" in failed.output
    assert "Traceback" not in failed.output

    status = kube.get("configmaps", sandbox.namespace, f"{INSTANCE}-status")
    assert status is not None
    status_json = json.dumps(status["data"])
    assert "PodUnschedulable" in status_json
    assert f"{INSTANCE}-s0-0" in status_json
    events = [
        event
        for event in kube.items("events", sandbox.namespace)
        if event["involvedObject"]["kind"] == "StatefulSet" and event["source"].get("component") == "valkeyctl"
    ]
    assert any(event["type"] == "Warning" and "nsufficient cpu" in event["message"] for event in events), events

    shown = stack.valkeyctl("status", "--namespace", sandbox.namespace)
    assert f"{INSTANCE}-s0-0" in shown
    assert "nsufficient cpu" in shown

    # With the corrected spec, the update replaces the Pending Pods of the old revision.
    stack.configure({INSTANCE: tiny()})
    repaired = stack.up()
    assert "replaced Pod that was not running (PodUnschedulable)" in repaired.output
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1)


def test_cluster_forms_without_pod_that_exceeds_quota(sandbox: Sandbox, kube: Kube) -> None:
    # The quota allows three of four Pods. They must form a cluster, and the error must name the missing Pod.
    kube.create_namespace(sandbox.namespace)
    allow_pods(kube, sandbox.namespace, 3)
    stack = sandbox.stack(config=tiny(shards=2, timeoutSeconds=DEADLINE_S))
    failed = stack.up(expect=-1)
    desired = {f"{INSTANCE}-s{shard}-{ordinal}" for shard in range(2) for ordinal in range(2)}
    missing = desired - {pod["metadata"]["name"] for pod in kube.items("pods", sandbox.namespace)}
    assert len(missing) == 1
    assert missing.pop() in failed.output
    assert "exceeded quota" in failed.output

    def serves() -> bool:
        try:
            nodes = probe.observe(kube, sandbox.namespace, INSTANCE)
        except probe.NoResponseError:
            return False
        formed = all(node.cluster["cluster_state"] == "ok" for node in nodes.values())
        return formed and probe.spread(nodes) == [8192, 8192]

    # On a slow machine the update times out first, and the agents finish forming the cluster.
    eventually("the three existing Pods cover all slots", serves, timeout_s=90)
    remove_quota(kube, sandbox.namespace)
    stack.up()
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=2)


def test_drained_shard_frees_quota_for_new_replicas(sandbox: Sandbox, kube: Kube) -> None:
    """Check that removed shards free their quota early. Pulumi deletes them last, which would deadlock the update."""
    stack = sandbox.stack(config=tiny(shards=2))
    stack.up()
    allow_pods(kube, sandbox.namespace, 4)
    stack.configure({INSTANCE: tiny(shards=1, replicas=2)})
    assert f"{INSTANCE}-s1 to 0: its shard is drained" in stack.up().output
    probe.assert_ready(kube, sandbox.namespace, INSTANCE, shards=1, replicas=2)
