"""A primary that keeps running after its Pod was deleted, or behind a partition, with the default timeouts."""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from tests.e2e.harness import pod_processes, probe, replication
from tests.e2e.harness.client import Client
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S
from tests.e2e.harness.kube import Object, eventually
from tests.e2e.harness.program import Stack
from tests.e2e.harness.replication import FAILOVER, REPLICA, ReplicationGroup
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.platform.platform import local
from valkeyctl.dataplane.model import DNS_CACHE_S
from valkeyctl.kube.api.objects import age_s

RESUME_TIMEOUT_S = 20
FENCE_TIMEOUT_S = 10
DOWN_AFTER_MS = 5000
SENTINELS = replication.sentinel_section(downAfterMilliseconds=DOWN_AFTER_MS)
SPECS: dict[str, dict[str, Any]] = {
    "orders": replication.small(FAILOVER, replicas=1, sentinel=SENTINELS),
    "cache": replication.small(REPLICA, replicas=1),
    "sessions": tiny(),
}


@dataclass(frozen=True)
class Shard:
    """An instance with two Pods. Its client runs on the Kubernetes node of the replica."""

    instance: Cluster | ReplicationGroup
    primary: Object
    replica: Object

    @property
    def primary_node(self) -> str:
        return self.primary["spec"]["nodeName"].removeprefix("node")

    def force_delete_primary(self) -> None:
        """Delete the primary's Pod, and wait until the replica has its role."""
        kube, namespace = self.instance.kube, self.instance.stack.namespace
        kube.delete("pods", namespace, self.primary["metadata"]["name"], grace_s=0)
        eventually(
            "the replica is promoted",
            lambda: probe.command(kube, namespace, self.replica["metadata"]["name"], "ROLE").startswith("master"),
            timeout_s=RESUME_TIMEOUT_S,
            pause_s=2,
        )


def run_local(*command: str) -> None:
    done = local(*command)
    assert done.code == 0, done.err


def client_beside(sandbox: Sandbox, stack: Stack, instance: str, pod: Object) -> Client:
    name = f"client-of-{pod['metadata']['name']}"
    return replication.client_of(sandbox, stack, instance=instance, name=name, node=pod["spec"]["nodeName"])


@pytest.fixture(scope="module")
def stack(module_sandbox: Sandbox) -> Stack:
    deployed = module_sandbox.stack()
    deployed.configure(SPECS)
    deployed.up(timeout_s=ROLLOUT_TIMEOUT_S)
    return deployed


@pytest.fixture
def shard(module_sandbox: Sandbox, stack: Stack, name: str) -> Iterator[Shard]:
    kube = module_sandbox.kube
    pods = kube.items("pods", stack.namespace, f"app.kubernetes.io/name=valkey,app.kubernetes.io/instance={name}")
    by_role = {probe.command(kube, stack.namespace, pod["metadata"]["name"], "ROLE").split()[0]: pod for pod in pods}
    client = client_beside(module_sandbox, stack, name, by_role["slave"])
    architecture = SPECS[name]["architecture"]
    if architecture == FAILOVER:
        # A Sentinel client finds the replica by its host name, and the previous test may have just replaced that Pod.
        server = by_role["slave"]["status"]["containerStatuses"][0]
        time.sleep(max(0, DNS_CACHE_S - age_s(server["state"]["running"]["startedAt"])))
    if architecture == "cluster":
        instance = Cluster(kube, stack, client, name)
    else:
        sentinels = 3 if architecture == FAILOVER else 0
        instance = ReplicationGroup(module_sandbox, stack, client, architecture, 1, sentinels, name)
    yield Shard(instance, by_role["master"], by_role["slave"])
    client.remove()


@pytest.mark.parametrize("name", ["orders"])
def test_force_deleted_primary_is_replaced_before_the_sentinels_miss_it(shard: Shard) -> None:
    with shard.instance.writing(must_recover=True) as records:
        shard.force_delete_primary()
    shard.instance.healed()
    print("write gaps in ms:", [round(record.waited_ms) for record in records])  # noqa: T201
    assert max(record.waited_ms for record in records) < DOWN_AFTER_MS
    assert shard.instance.missing(records) == []


@pytest.mark.parametrize("name", SPECS)
def test_force_deleted_primary_gives_way_without_its_kubelet(shard: Shard) -> None:
    instance = shard.instance
    server = pod_processes.one(instance.stack.namespace, shard.primary["metadata"]["name"], pod_processes.SERVER)
    run_local("node", "stop", shard.primary_node)
    try:
        with instance.writing(must_recover=True, max_gap_ms=1000 * RESUME_TIMEOUT_S) as records:
            deleted_at = time.monotonic()
            shard.force_delete_primary()
            promoted_s = time.monotonic() - deleted_at
            eventually("the deleted Pod's server stops", lambda: not server.alive, timeout_s=RESUME_TIMEOUT_S)
    finally:
        run_local("node", "start", shard.primary_node)
    print(f"promoted within {promoted_s:.1f} s; gaps in ms:", [round(one.waited_ms) for one in records])  # noqa: T201
    instance.healed()
    assert instance.missing(records) == []


@pytest.mark.parametrize("name", ["orders"])
def test_partitioned_primary_stops_accepting_writes(shard: Shard, module_sandbox: Sandbox) -> None:
    instance = shard.instance
    address = shard.primary["status"]["podIP"]
    cut_off = client_beside(module_sandbox, instance.stack, instance.name, shard.primary)
    try:
        with cut_off.writing_directly([address]) as accepted:
            run_local("cut", shard.primary_node, "others")
            cut_at = time.monotonic()
            time.sleep(2 * FENCE_TIMEOUT_S)
    finally:
        run_local("heal", shard.primary_node, "others")
        cut_off.remove()
    accepted_for_s = accepted.by_host[address][-1].acknowledged_s - cut_at
    print(f"accepted writes for {accepted_for_s:.1f} s")  # noqa: T201
    assert 0 < accepted_for_s < FENCE_TIMEOUT_S
    instance.healed()
