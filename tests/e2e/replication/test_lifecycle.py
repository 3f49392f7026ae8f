"""The lifecycle of replication groups without data loss: scale-out, topology change and Sentinels."""

import re

import pytest

from tests.e2e.harness.client import service
from tests.e2e.harness.group_pair import deploy_group_pair
from tests.e2e.harness.kube import Kube
from tests.e2e.harness.replication import (
    FAILOVER,
    RECOVERY_TIMEOUT_S,
    REPLICA,
    STEADY_GAP_MS,
    ReplicationGroup,
    deploy_group,
    small,
    uids,
)
from tests.e2e.harness.sandbox import INSTANCE, Sandbox

VOLUMES = {"persistence": {"size": "64Mi", "reclaimPolicy": "Delete"}}

pytestmark = pytest.mark.timeout(900)


def objects(kube: Kube, namespace: str) -> dict[str, str]:
    """Return the UIDs of the instances' StatefulSets, PVCs and Services, excluding those of Sentinels."""
    kinds = ("statefulsets", "persistentvolumeclaims", "services")
    found = {
        f"{kind}/{item['metadata']['name']}": item["metadata"]["uid"]
        for kind in kinds
        for item in kube.items(kind, namespace, "app.kubernetes.io/managed-by=pulumi")
    }
    return {name: uid for name, uid in found.items() if "-sentinel" not in name}


def test_first_replicas_are_added_without_a_failed_write(sandbox: Sandbox) -> None:
    groups = deploy_group_pair(sandbox, replicas=0, **VOLUMES)
    first = groups.ready()
    groups.write(1000)
    with groups.writing() as records:
        groups.deploy(replicas=2, **VOLUMES)
        three = groups.with_replicas(2).ready()
        assert all(uids(observed) < uids(three[name]) for name, observed in first.items()), (
            "adding replicas replaces no Pod"
        )
    assert all(record.waited_ms < STEADY_GAP_MS for record in records), records
    assert not any("ResponseError" in (record.errors or {}) for record in records), (
        "no write fails with NOREPLICAS during the scale-out"
    )
    groups.assert_nothing_lost()


def test_architecture_changes_in_place_in_both_directions(sandbox: Sandbox, kube: Kube) -> None:
    group = deploy_group(sandbox, REPLICA, **VOLUMES)
    before, previous = group.client.write(service(group.rw), 1000), objects(kube, group.namespace)
    with group.client.writing(service(group.rw)) as to_failover:
        group.stack.configure({INSTANCE: small(FAILOVER, **VOLUMES)})
        observed = group.stack.run("preview")
        assert not [op for op in observed.changes().values() if "replace" in op or "delete" in op], observed.output
        group.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
        monitored = ReplicationGroup(sandbox, group.stack, group.client, FAILOVER, 2, 3)
        monitored.ready()
        kept = {name: uid for name, uid in objects(kube, group.namespace).items() if name in previous}
        assert kept == previous
    with group.client.writing(service(group.rw)) as to_replica:
        group.stack.configure({INSTANCE: small(REPLICA, **VOLUMES)})
        group.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
        group.ready()
    assert objects(kube, group.namespace) == previous
    assert group.missing([to_failover, to_replica]) == []
    assert group.client.lost(service(group.rw), before) == []
    assert kube.items("pods", group.namespace, "app.kubernetes.io/name=valkey-sentinel") == []

    group.stack.configure({INSTANCE: {"architecture": "cluster"}})
    refused = group.stack.run("preview", expect=-1)
    assert f"cannot change {INSTANCE} from replica to cluster" in refused.output
    assert "copy the data" in refused.output
    assert "Traceback" not in refused.output
    assert objects(kube, group.namespace) == previous


@pytest.mark.parametrize("sequence", [[FAILOVER, REPLICA, FAILOVER], [FAILOVER, REPLICA], [REPLICA, FAILOVER]], ids=len)
def test_killed_architecture_change_is_resumed_or_reverted(sandbox: Sandbox, sequence: list[str]) -> None:
    """Kill each topology change in `sequence` except the last at its switchover, leaving Pods of both topologies."""
    first = REPLICA if sequence[0] == FAILOVER else FAILOVER
    group = deploy_group(sandbox, first, **VOLUMES)
    with group.client.writing(service(group.rw)) as record:
        for architecture in sequence[:-1]:
            group.stack.configure({INSTANCE: small(architecture, **VOLUMES)})
            running = group.stack.start("up", "--yes", "--skip-preview")
            running.until(lambda mark: bool(re.search(r"-\d+: switch over", mark)), timeout_s=4 * RECOVERY_TIMEOUT_S)
            running.kill()
            group.stack.cancel()
        group.stack.configure({INSTANCE: small(sequence[-1], **VOLUMES)})
        group.stack.up(timeout_s=4 * RECOVERY_TIMEOUT_S)
        after = ReplicationGroup(
            sandbox, group.stack, group.client, sequence[-1], 2, 3 if sequence[-1] == FAILOVER else 0
        )
        after.ready()
    assert group.missing([record]) == []
