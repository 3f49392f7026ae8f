"""Volumes of all three topologies: temporary files, a volume that is lost with its node, and expanded PVCs."""

import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.e2e.harness import pod_processes, probe, replication
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.journeys import commands

pytestmark = pytest.mark.xdist_group("volumes")

TIMEOUT_S = 120
CLAIMS, VOLUMES = "persistentvolumeclaims", "/api/v1/persistentvolumes"
COMMON: dict[str, Any] = {"replicas": 1, "persistence": {"size": "256Mi"}}
GROUPS = {"cache": replication.REPLICA, "orders": replication.FAILOVER}
SPECS = {INSTANCE: tiny(**COMMON), **{name: replication.small(kind, **COMMON) for name, kind in GROUPS.items()}}


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube) -> Deployment[Any]:
    stack = module_sandbox.stack()
    stack.configure(SPECS)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    groups = (replication.wrap_deployed(module_sandbox, stack, kind, 1, name=name) for name, kind in GROUPS.items())
    deployed = Deployment(stack, (Cluster(kube, stack, module_sandbox.client(stack)), *groups))
    deployed.write(500)
    return deployed


@pytest.fixture
def replicas(deployment: Deployment[Any], kube: Kube) -> dict[str, str]:
    """Return the Pod of each instance's replica, by instance name."""
    return {
        instance.name: pod
        for instance in deployment.instances
        for pod in instance.pods()
        if "role:slave" in probe.command(kube, deployment.stack.namespace, pod, "INFO replication")
    }


@pytest.fixture
def stranded(deployment: Deployment[Any], kube: Kube, replicas: dict[str, str]) -> Iterator[dict[str, str]]:
    """Bind each replica to a volume on a Kubernetes node that does not exist, and return `replicas`."""
    namespace = deployment.stack.namespace
    on_lost_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["lost-node"]}
    for pod in replicas.values():
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "256Mi"},
            "claimRef": {"namespace": namespace, "name": f"data-{pod}"},
            "local": {"path": "/lost"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_lost_node]}]}},
            "storageClassName": "local-path",
        }
        kube.request("POST", VOLUMES, {"metadata": {"name": f"{namespace}-{pod}"}, "spec": spec})
        kube.delete(CLAIMS, namespace, f"data-{pod}")
        kube.delete("pods", namespace, pod)
    yield replicas
    for pod in replicas.values():
        kube.request("DELETE", f"{VOLUMES}/{namespace}-{pod}")


def assert_healed(deployment: Deployment[Any]) -> None:
    for instance in deployment.instances:
        instance.healed()
    deployment.assert_nothing_lost()


def test_temporary_aof_of_a_killed_server_is_removed(
    deployment: Deployment[Any], kube: Kube, replicas: dict[str, str]
) -> None:
    namespace = deployment.stack.namespace

    def files(pod: str) -> str:
        return kube.execute_with_retry(namespace, pod, ["sh", "-c", "echo /data/*"], container="agent").out

    for pod in replicas.values():
        server = pod_processes.one(namespace, pod, pod_processes.SERVER)
        probe.command(kube, namespace, pod, "CONFIG SET rdb-key-save-delay 1000000")
        probe.command(kube, namespace, pod, "BGREWRITEAOF")
        eventually("the rewrite has begun", lambda pod=pod: "temp-rewriteaof" in files(pod), timeout_s=TIMEOUT_S)
        # The next server's child may get the same PID, and would then reuse the file name.
        renamed = kube.execute(namespace, pod, ["sh", "-c", "mv /data/temp-rewriteaof-* /data/temp-rewriteaof-0.aof"])
        assert renamed.code == 0, renamed.err
        server.kill()
    assert_healed(deployment)
    # A replica rewrites its AOF after the full sync, so wait for that temporary file to go too.
    eventually(
        "no temporary file is left",
        lambda: all("appendonlydir" in found and "temp-" not in found for found in map(files, replicas.values())),
        timeout_s=TIMEOUT_S,
    )


def test_volume_of_a_lost_node_is_discarded_by_the_suggested_command(
    deployment: Deployment[Any], kube: Kube, stranded: dict[str, str]
) -> None:
    stack = deployment.stack
    pattern = re.compile(rf"`kubectl -n {stack.namespace} (delete pvc/[^`]+)`")
    suggested = [
        eventually(
            f"the status of {name} has the command",
            lambda name=name: pattern.search(" ".join(commands.status(stack, name)["advice"])),
            timeout_s=TIMEOUT_S,
            pause_s=2,
        )[1]
        for name in SPECS
    ]
    assert suggested == [f"delete pvc/data-{pod} pod/{pod}" for pod in stranded.values()]
    deployment.change(timeoutSeconds=10)
    failed = stack.up("--continue-on-error", expect=-1, timeout_s=ROLLOUT_TIMEOUT_S)
    deployment.change(timeoutSeconds=None)
    assert set(pattern.findall(failed.output)) == set(suggested), failed.output
    for command in suggested:
        kube.kubectl(stack.namespace, *command.split(), timeout_s=TIMEOUT_S)
    assert_healed(deployment)
    deployment.apply()


def test_expanded_pvc_keeps_its_size(deployment: Deployment[Any], module_sandbox: Sandbox, kube: Kube) -> None:
    stack, pods = deployment.stack, deployment.pod_uids()

    def sizes() -> set[tuple[str, str]]:
        """Return the distinct pairs of a server's ordinal and the size of its PVC."""
        return {
            (claim["metadata"]["name"][-1], claim["spec"]["resources"]["requests"]["storage"])
            for claim in kube.items(CLAIMS, stack.namespace)
            if "-s0-" in claim["metadata"]["name"]
        }

    for name in SPECS:
        larger = {"storage": "1Gi"}
        kube.patch(CLAIMS, stack.namespace, f"data-{name}-s0-0", {"spec": {"resources": {"requests": larger}}})
        # The local provisioner has no resizer, which would report the new capacity.
        kube.patch(CLAIMS, stack.namespace, f"data-{name}-s0-0/status", {"status": {"capacity": larger}})
    stack.run("refresh", "--preview-only", "--expect-no-changes")
    stack.up("--expect-no-changes")
    # This stack has no state, so Pulumi creates the PVCs that exist.
    adopting = module_sandbox.stack()
    adopting.configure(SPECS)
    adopting.up(timeout_s=ROLLOUT_TIMEOUT_S)
    assert sizes() == {("0", "1Gi"), ("1", "256Mi")}
    # A new reclaim policy makes Pulumi apply each PVC.
    for name in SPECS:
        adopting.merge(name, persistence={"size": "512Mi", "reclaimPolicy": "Delete"})
    assert "resized 1 PVC from 256Mi to 512Mi" in adopting.up(timeout_s=ROLLOUT_TIMEOUT_S).output
    assert sizes() == {("0", "1Gi"), ("1", "512Mi")}
    assert deployment.pod_uids() == pods
