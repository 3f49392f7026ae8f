"""A cluster with volumes that is created paused, restarted, and paused and resumed by updates that are killed.

The steps share one stack and run in order. It runs Valkey 8.1, where the agents perform the switchover at shutdown.
"""

import re

import pytest

from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.kills import kill_at
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.releases import PROBE, copy_sources, release
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.journeys import commands
from tests.e2e.journeys.steps import TIMEOUT_S, assert_refused, config_values

pytestmark = pytest.mark.xdist_group("paused")


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube) -> Deployment[Cluster]:
    volumes = {"size": "64Mi", "reclaimPolicy": "Delete"}
    stack = module_sandbox.stack(config=tiny(version="8.1", shards=2, persistence=volumes, paused=True))
    copy_sources(stack)
    stack.up()
    return Deployment(stack, (Cluster(kube, stack, module_sandbox.client(stack)),))


@pytest.fixture
def cluster(deployment: Deployment[Cluster]) -> Cluster:
    return deployment.instances[0]


def node_ids(cluster: Cluster) -> dict[str, str]:
    return {pod: node.node_id for pod, node in cluster.ready().items()}


def assert_paused(cluster: Cluster) -> None:
    assert cluster.pods() == {}
    assert cluster.stack.outputs()[INSTANCE]["phase"] == "Paused"
    status = commands.status(cluster.stack, INSTANCE)
    assert (status["phase"], status["members"], status["todo"], status["problem"]) == ("Paused", [], [], "")


def test_cluster_forms_when_it_first_resumes(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    assert_paused(cluster)
    deployment.apply(paused=None)
    cluster.ready()
    deployment.write(1000)


def test_startup_setting_restarts_two_shards_at_a_time(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    before = node_ids(cluster)
    deployment.change(config={"tcp-backlog": 300}, rollout={"maxParallelShards": 2})
    with deployment.writing(must_recover=True):
        output = deployment.stack.run("up", "--yes").output
    assert "update 2 of 2 shards at a time" in output
    # Pulumi's final summary repeats the messages.
    steps = dict.fromkeys(re.findall(r"s\d-\d: (?:replaced Pod|switch over from)", output))
    assert ["switch over" in step for step in steps] == [False, False, True, True, False, False]
    assert node_ids(cluster) == before
    assert config_values(deployment, "tcp-backlog") == {"300"}
    deployment.assert_nothing_lost()


def test_killed_pause_is_reverted(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    before = node_ids(cluster)
    deployment.change(paused=True)
    assert kill_at(deployment.stack, r"end update StatefulSet")
    deployment.apply(paused=None)
    assert node_ids(cluster) == before
    deployment.write(500, first=1000)
    deployment.assert_nothing_lost()


def test_killed_pause_is_finished(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    stack = deployment.stack
    deployment.change(paused=True)
    with deployment.writing(max_gap_ms=None):
        assert kill_at(stack, r"end update Preflight")
        deployment.apply()
    assert_paused(cluster)
    stack.run("preview", "--expect-no-changes")
    deployment.change(shards=3)
    assert_refused(stack.run("preview", expect=None), "`shards` from 2 to 3 while the instance is paused")
    deployment.change(shards=2)


def test_killed_resume_is_finished_with_a_new_setting(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    deployment.change(paused=None, config={"tcp-backlog": 300, "maxmemory-policy": "allkeys-lru"})
    assert kill_at(deployment.stack, r"start update SlotAssignment")
    deployment.apply()
    cluster.ready()
    assert config_values(deployment, "maxmemory-policy") == {"allkeys-lru"}
    assert config_values(deployment, "cluster-replica-no-failover") == {"no"}
    deployment.assert_nothing_lost()


def test_broken_release_is_reverted_although_no_pod_has_the_old_code(deployment: Deployment[Cluster]) -> None:
    stack = deployment.stack
    deployment.apply(paused=True)
    deployment.change(paused=None)
    with release(stack, "exit 1", PROBE), release(stack, 'VERSION = "99.0.0"', "valkeyctl/version.py"):
        failed = stack.up(expect=-1, timeout_s=ROLLOUT_TIMEOUT_S)
    # The failing liveness probe makes the kubelet restart the servers.
    assert all(fact in failed.output for fact in (f"the new Pod {INSTANCE}-s", "has crashed")), failed.output
    deployment.apply()
    deployment.assert_nothing_lost()


def test_destroy_deletes_the_volumes_with_the_namespace(cluster: Cluster, kube: Kube) -> None:
    cluster.client.remove()
    cluster.stack.destroy()
    eventually("the namespace is gone", lambda: kube.namespace(cluster.stack.namespace) is None, timeout_s=TIMEOUT_S)
