"""Faults and drift that `pulumi up` repairs in a cluster whose agents do not heal it.

The steps share one cluster and run in order. Only the last two lose data.
"""

import pytest
from valkey.crc import key_slot

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import pod_processes, probe
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kills import PROVIDER, kill_at
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, without_healing
from tests.e2e.journeys.steps import TIMEOUT_S, assert_refused
from tests.support.consent import printed_code

pytestmark = pytest.mark.xdist_group("repair")

ASSIGNMENT = f"SlotAssignment {INSTANCE}"


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Cluster]:
    return deploy(module_sandbox, {INSTANCE: without_healing()})


@pytest.fixture
def cluster(deployment: Deployment[Cluster]) -> Cluster:
    return deployment.instances[0]


def status(cluster: Cluster) -> str:
    return " ".join(cluster.stack.valkeyctl("status", "-n", cluster.stack.namespace).split())


def test_refresh_detects_drift_and_a_killed_repair_resumes(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    stack, nodes = deployment.stack, cluster.ready()
    source, target, third = (probe.primary_of(nodes, shard) for shard in range(3))
    for pod, command in (
        (target.pod, f"CLUSTER SETSLOT 7 IMPORTING {source.node_id}"),
        (source.pod, f"CLUSTER SETSLOT 7 MIGRATING {target.node_id}"),
        *((pod, "CLUSTER DELSLOTSRANGE 100 200 6000 6000") for pod in nodes),
        (probe.replica_of(nodes, 0).pod, f"CLUSTER REPLICATE {third.node_id}"),
        (probe.replica_of(nodes, 1).pod, "CLUSTER RESET SOFT"),
    ):
        probe.command(cluster.kube, stack.namespace, pod, command)
    assert stack.run("refresh", "--yes", "--skip-preview").log.refreshed() == {ASSIGNMENT}

    assert kill_at(stack, r"say SlotAssignment", victim=PROVIDER)
    assert stack.up().changes() == {ASSIGNMENT: "update"}
    after = cluster.ready()
    assert {pod: node.node_id for pod, node in after.items()} == {pod: node.node_id for pod, node in nodes.items()}
    assert probe.layout(after) == probe.layout(nodes)
    deployment.assert_nothing_lost()


def test_edited_objects_are_restored(deployment: Deployment[Cluster], cluster: Cluster, kube: Kube) -> None:
    stack, namespace, before = deployment.stack, deployment.stack.namespace, deployment.pod_uids()
    removed, unlabeled, headless = f"{INSTANCE}-s0-1", probe.primary_of(cluster.ready(), 1).pod, f"{INSTANCE}-headless"
    kube.kubectl(namespace, "scale", "statefulset", f"{INSTANCE}-s0", "--replicas=1")
    kube.kubectl(namespace, "label", "pod", unlabeled, "app.kubernetes.io/instance-")
    kube.kubectl(namespace, "patch", "svc", headless, "--type=merge", '-p={"spec":{"publishNotReadyAddresses":null}}')
    eventually("the Pod is gone", lambda: removed not in cluster.pods(), timeout_s=TIMEOUT_S)
    shown = status(cluster)
    assert f"StatefulSet {INSTANCE}-s0 is scaled to 1 Pod instead of 2" in shown
    assert f"label --overwrite pod {unlabeled} app.kubernetes.io/instance={INSTANCE}" in shown

    assert set(stack.up().changes()) == {f"StatefulSet {INSTANCE}-s0", f"Service {headless}", ASSIGNMENT}
    cluster.ready()
    assert (kube.get("services", namespace, headless) or {})["spec"]["publishNotReadyAddresses"]
    assert [pod for pod, uid in deployment.pod_uids().items() if uid != before[pod]] == [removed]
    deployment.assert_nothing_lost()


def test_orphaned_pods_are_adopted(deployment: Deployment[Cluster], cluster: Cluster, kube: Kube) -> None:
    stack, before, workload = deployment.stack, deployment.pod_uids(), f"{INSTANCE}-s2"
    with deployment.writing() as (record,):
        kube.delete("statefulsets", stack.namespace, workload, orphan=True)
        eventually("it is deleted", lambda: not kube.get("statefulsets", stack.namespace, workload), timeout_s=30)
        assert "do not delete the orphaned Pods" in status(cluster)
        deployment.change(shards=2, allowFewShards=True)
        assert_refused(stack.run("preview", expect=None), "cannot remove or pause orphaned Pods")
        deployment.apply(shards=3, allowFewShards=None)
    cluster.ready()
    assert deployment.pod_uids() == before
    assert not record.errors
    deployment.assert_nothing_lost()


def test_lost_majority_needs_takeover(
    deployment: Deployment[Cluster], cluster: Cluster, frozen_processes: list[pod_processes.Process]
) -> None:
    stack, nodes = deployment.stack, cluster.ready()
    frozen_processes += [
        pod_processes.one(stack.namespace, probe.primary_of(nodes, shard).pod, program)
        for shard in (0, 1)
        for program in (pod_processes.AGENT, pod_processes.SERVER)
    ]
    successors = [probe.replica_of(nodes, shard).pod for shard in (0, 1)]

    def is_primary(pod: str) -> bool:
        return "role:master" in probe.command(cluster.kube, stack.namespace, pod, "INFO replication")

    deployment.change(timeoutSeconds=10)
    # Only writes that a replica has confirmed survive a takeover.
    with deployment.writing(wait=1, max_gap_ms=None):
        for process in frozen_processes:
            process.freeze()
        assert_refused(stack.up(expect=None), "takeover")
        deployment.change(timeoutSeconds=None, takeover={"afterSeconds": 10})
        running = stack.start("up", "--yes", "--skip-preview")
        eventually("both replicas took over", lambda: all(map(is_primary, successors)), timeout_s=TIMEOUT_S)
        for process in frozen_processes:
            process.thaw()
        assert "CLUSTER FAILOVER TAKEOVER" in stack.finish(running).output
    deployment.change(takeover=None)
    after = cluster.ready()
    assert [probe.primary_of(after, shard).pod for shard in (0, 1)] == successors
    assert probe.layout(after) == probe.layout(nodes)
    deployment.assert_nothing_lost()


def test_shard_without_a_copy_needs_consent(deployment: Deployment[Cluster], cluster: Cluster, kube: Kube) -> None:
    """Assigning the slots to empty nodes would hide the loss of a third of the data."""
    stack, layout = deployment.stack, probe.layout(cluster.ready())
    kept = [number for number in cluster.client.write(INSTANCE, 300) if key_slot(f"k{number}".encode()) <= 10921]
    kube.delete("statefulsets", stack.namespace, f"{INSTANCE}-s2")
    for ordinal in range(2):
        kube.delete("pods", stack.namespace, f"{INSTANCE}-s2-{ordinal}", grace_s=1)
    eventually("the shard's Pods are deleted", lambda: len(cluster.pods()) == 4, timeout_s=TIMEOUT_S)
    refusal = stack.up(expect=None)
    assert_refused(refusal, "10922-16383")

    deployment.change(allowDataLoss=printed_code(refusal.output))
    assert "accept DATA LOSS because `allowDataLoss` is set: shard 2" in stack.run("up", "--yes").output
    assert probe.layout(cluster.ready()) == layout
    assert cluster.client.lost(INSTANCE, kept) == []


def test_scale_to_zero_is_reverted_without_a_refresh(cluster: Cluster, kube: Kube) -> None:
    """A killed pause leaves this state, which Pulumi's state does not show."""
    stack = cluster.stack
    kube.kubectl(stack.namespace, "scale", "statefulset", "--all", "--replicas=0")
    for pod in cluster.pods():
        kube.delete("pods", stack.namespace, pod, grace_s=1)
    eventually("the Pods are gone", lambda: not cluster.pods(), timeout_s=TIMEOUT_S)
    repaired = stack.up("--refresh=false")
    assert repaired.changes() == {ASSIGNMENT: "update"}
    assert f"scaled StatefulSet {INSTANCE}-s1 from 0 back to 2 Pods" in repaired.output
    cluster.ready()
    stack.run("preview", "--expect-no-changes")
