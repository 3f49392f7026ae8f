"""The lifecycle of replication groups without data loss: upgrade, scaling, pause, topology change and Sentinels."""

import json
import re

import pytest

from tests.e2e.harness import replication_probe
from tests.e2e.harness.client import service
from tests.e2e.harness.group_pair import deploy_group_pair
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.replication import (
    FAILOVER,
    RECOVERY_TIMEOUT_S,
    REPLICA,
    STEADY_GAP_MS,
    ReplicationGroup,
    deploy_group,
    sentinel_section,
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


def test_upgrade_replaces_every_pod_without_data_loss(sandbox: Sandbox) -> None:
    groups = deploy_group_pair(sandbox, version="8.1")
    first = groups.ready()
    groups.write(1000)
    groups.configure(version="9.1")
    groups.assert_planned(r"replace Pods: .*, then switch over from (?P<former>s0-\d) to s0-\d, then (?P=former)")
    with groups.writing():
        result = groups.deploy(version="9.1")
        second = groups.ready()
    groups.assert_nothing_lost()
    for name, before in first.items():
        assert uids(before).isdisjoint(uids(second[name]))
        assert {server.version[:4] for server in second[name].servers.values()} == {"9.1."}
        marks = [mark.text for mark in result.log.marks if name in mark.text]
        order = list(dict.fromkeys(re.findall(r"s0-(\d): replaced Pod", "\n".join(marks))))
        assert len(order) == 3, marks
        assert order[-1] == before.primary.pod[-1], "the old primary is replaced last"
    groups.stack.run("preview", "--expect-no-changes")

    groups.configure(version="8.1")
    refused = groups.stack.run("preview", expect=-1)
    assert "cannot downgrade from Valkey 9.1" in refused.output
    assert "Traceback" not in refused.output


def test_scaling_pod_deletion_and_pause_keep_data(sandbox: Sandbox, kube: Kube) -> None:
    groups = deploy_group_pair(sandbox, replicas=0, **VOLUMES)
    namespace = groups.stack.namespace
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
    with groups.writing():
        # Put the primary on the member that the scale-in removes.
        groups.deploy(replicas=2, primary=2, **VOLUMES)
        assert [observed.primary.pod[-1] for observed in groups.with_replicas(2).ready().values()] == ["2", "2"]
        groups.configure(replicas=1, **VOLUMES)
        groups.assert_planned("s0-2")
        groups.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
    groups = groups.with_replicas(1)
    two = groups.ready()
    groups.assert_nothing_lost()
    groups.stack.run("preview", "--expect-no-changes")

    # Delete all Pods at once. The data survives on the volumes.
    groups.write(500, first=10_000)
    for group in groups.instances:
        group.delete([*two[group.name].servers, *two[group.name].sentinels])
    groups.healed()
    groups.assert_nothing_lost()

    kept = objects(kube, namespace)
    groups.configure(replicas=1, paused=True, **VOLUMES)
    groups.assert_planned("stop all 2 Pods")
    groups.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
    assert kube.items("pods", namespace, "app.kubernetes.io/managed-by=pulumi") == []
    assert {output["phase"] for output in groups.stack.outputs().values()} == {"Paused"}
    statuses = json.loads(groups.stack.valkeyctl("status", "-n", namespace, "--exit-code", "--json"))
    assert [item["phase"] for item in statuses] == ["Paused", "Paused"]
    groups.deploy(replicas=1, **VOLUMES)
    groups.ready()
    groups.assert_nothing_lost()
    assert objects(kube, namespace) == kept

    for group in groups.instances:
        group.client.remove()
    groups.stack.destroy()
    assert groups.stack.resources() == []
    eventually("the namespace is deleted", lambda: kube.namespace(namespace) is None, timeout_s=60)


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


def test_sentinels_scale_and_monitor_second_instance(sandbox: Sandbox) -> None:
    group = deploy_group(sandbox, FAILOVER)
    first = group.ready()
    with group.writing() as records:
        group.configure(sentinel=sentinel_section(replicas=5))
        assert "add Sentinels: sentinel-3, sentinel-4" in group.stack.run("preview").output
        group.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
        group.with_sentinels(5).ready()
        group.configure(sentinel=sentinel_section(replicas=3))
        assert "remove Sentinels: sentinel-3, sentinel-4" in group.stack.run("preview").output
        group.stack.up(timeout_s=RECOVERY_TIMEOUT_S * 4)
        last = group.ready()
    assert group.missing(records) == []
    assert uids(last) == uids(first)
    assert all(not record.errors for record in records), records

    # Add an instance that shares the Sentinels. Its failover must not affect the first instance.
    group.stack.change(
        "guest",
        small(FAILOVER, replicas=1, sentinel={"reference": {"name": INSTANCE}, "downAfterMilliseconds": 2000}),
    )
    group.stack.up()
    before = replication_probe.assert_ready(group.kube, group.namespace, "guest", replicas=1).primary.pod
    group.kill_server(before)
    replication_probe.wait_for_failover(group.kube, group.namespace, "guest", before)
    replication_probe.eventually_ready(group.kube, group.namespace, "guest", replicas=1, timeout_s=RECOVERY_TIMEOUT_S)
    assert uids(group.healed()) == uids(first)
