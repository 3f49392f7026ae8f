"""Journey: evictions and deletions while the other copy is starting, broken or behind, on all three topologies."""

from contextlib import ExitStack
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

import pytest

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import direct, pod_processes, replication
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kube import Kube, KubeError, Object, eventually
from tests.e2e.harness.replication import FAILOVER, REPLICA
from tests.e2e.harness.sandbox import Sandbox, tiny
from tests.e2e.harness.slow_link import limit_ingress
from valkeyctl.kube.pods.discovery import is_ready

pytestmark = pytest.mark.xdist_group(__name__)

RESOURCES = {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "256Mi"}}
SPECS = {
    "sessions": tiny(shards=2, resources=RESOURCES),
    "cache": replication.small(REPLICA, replicas=1, resources=RESOURCES),
    "orders": replication.small(FAILOVER, replicas=1, resources=RESOURCES),
}
CHANGE_TIMEOUT_S = 90
#: Blocks for 10 s. Without the write, Sentinel would kill it after 5 s, which can be too short for two failed probes.
BUSY_SCRIPT = (
    "server.call('DEL', KEYS[1]) local start = server.call('TIME')[1] while server.call('TIME')[1] - start < 10 do end"
)
#: Writes 25 MB. The hash tag selects a slot of shard 0.
BURST_SCRIPT = "local value = string.rep('x', 100000) for i = 1, 250 do server.call('SET', '{b}' .. i, value) end"


@dataclass(frozen=True)
class Member:
    """A server's Pod, as it was when a step began."""

    kube: Kube
    pod: Object

    @property
    def reference(self) -> tuple[str, str]:
        return self.pod["metadata"]["namespace"], self.pod["metadata"]["name"]

    def is_gone(self) -> bool:
        current = self.kube.get("pods", *self.reference)
        return current is None or current["metadata"]["uid"] != self.pod["metadata"]["uid"]

    def is_unready(self) -> bool:
        return not is_ready(self.kube.get("pods", *self.reference) or self.pod)

    def is_evictable(self) -> bool:
        try:
            self.kube.evict(*self.reference, dry_run=True)
        except KubeError as error:
            if error.status != HTTPStatus.TOO_MANY_REQUESTS:
                raise
            return False
        return True

    def execute(self, *command: str) -> str:
        with direct.connect(self.pod) as server:
            return server.execute(*command)


def primary_and_replica(instance: Any, shard: int = 0) -> tuple[Member, Member]:
    instance.healed()
    pods = instance.pods()
    first, second = (Member(instance.kube, pods[f"{instance.name}-s{shard}-{ordinal}"]) for ordinal in (0, 1))
    eventually("a healthy instance allows an eviction", first.is_evictable, timeout_s=CHANGE_TIMEOUT_S)
    return (first, second) if first.execute("ROLE").startswith("master") else (second, first)


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox) -> Deployment[Any]:
    return deploy(module_sandbox, SPECS)


def test_busy_primary_is_not_evicted_before_its_replica_is_back(deployment: Deployment[Any], kube: Kube) -> None:
    namespace = deployment.stack.namespace
    shards = [primary_and_replica(instance) for instance in deployment.instances]
    kube.create("resourcequotas", namespace, {"metadata": {"name": "full"}, "spec": {"hard": {"pods": "0"}}})
    for _, replica in shards:
        kube.evict(*replica.reference)
    for primary, replica in shards:
        eventually("the replica has stopped", replica.is_gone, timeout_s=CHANGE_TIMEOUT_S)
        with direct.connect(primary.pod) as server:
            server.send(f'EVAL "{BUSY_SCRIPT}" 1 {{b}}')
            eventually("the busy primary is not Ready", primary.is_unready, timeout_s=CHANGE_TIMEOUT_S)
            assert not primary.is_evictable()
    kube.delete("resourcequotas", namespace, "full")
    for instance in deployment.instances:
        instance.healed()
    deployment.assert_nothing_lost()


def test_broken_replicas_of_two_shards_do_not_block_a_drain(deployment: Deployment[Any]) -> None:
    shards = [primary_and_replica(deployment.instances[0], shard) for shard in (0, 1)]
    with ExitStack() as cleanup:
        for _, replica in shards:
            process = pod_processes.one(*replica.reference, pod_processes.SERVER)
            process.freeze()
            cleanup.callback(process.thaw)
        for _, replica in shards:
            eventually("the replica is not Ready", replica.is_unready, timeout_s=CHANGE_TIMEOUT_S)
        eventually("the budget is used up", lambda: not shards[0][0].is_evictable(), timeout_s=CHANGE_TIMEOUT_S)
        for primary, replica in shards:
            eventually("the replica may be evicted", replica.is_evictable, timeout_s=CHANGE_TIMEOUT_S)
            assert replica.is_unready()
            assert not primary.is_evictable()


@pytest.mark.parametrize("name", SPECS)
def test_primary_waits_for_a_replica_on_a_slow_link(deployment: Deployment[Any], kube: Kube, name: str) -> None:
    (instance,) = (one for one in deployment.instances if one.name == name)
    primary, replica = primary_and_replica(instance)
    limit_ingress(replica.pod, 1_000_000)
    with instance.writing(must_recover=True, max_gap_ms=None) as records:
        primary.execute("EVAL", BURST_SCRIPT, "1", "{b}")
        eventually("the eviction is refused", lambda: not primary.is_evictable(), timeout_s=CHANGE_TIMEOUT_S)
        kube.delete("pods", *primary.reference)
        eventually("the primary has stopped", primary.is_gone, timeout_s=CHANGE_TIMEOUT_S)
    print("longest write gaps in ms:", [round(record.waited_ms) for record in records])  # noqa: T201
    assert replica.execute("STRLEN", "{b}250").strip() == "100000"
    assert instance.missing(records) == []
    assert not [event for event in kube.items("events", deployment.stack.namespace) if event["reason"] == "WritesLost"]
