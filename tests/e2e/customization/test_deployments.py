"""A cache with `workloadType: Deployment`, from its first `pulumi up` to `pulumi destroy`.

The tests run in order. The part `rollouts` replaces the Pods of a Deployment.
"""

import json

import pytest

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import pod_processes, probe
from tests.e2e.harness.cluster import RECOVERY_TIMEOUT_S, Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kube import Kube, KubeError, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small

pytestmark = pytest.mark.xdist_group("deployments")

Cache = Deployment[Cluster]


@pytest.fixture(scope="module")
def cache(module_sandbox: Sandbox) -> Cache:
    return deploy(module_sandbox, {INSTANCE: small(workloadType="Deployment")})


@pytest.fixture
def cluster(cache: Cache) -> Cluster:
    return cache.instances[0]


def assert_one_paused_deployment_per_member(cluster: Cluster) -> None:
    specs = {
        item["metadata"]["name"]: (item["spec"].get("paused"), item["spec"]["replicas"])
        for item in cluster.kube.items("deployments", cluster.stack.namespace)
        if "deletionTimestamp" not in item["metadata"]
    }
    assert specs == {node.member: (True, 1) for node in cluster.ready().values()}


def test_first_up(cache: Cache, cluster: Cluster, kube: Kube) -> None:
    stack, nodes = cache.stack, cluster.ready()
    assert_one_paused_deployment_per_member(cluster)
    assert kube.items("statefulsets", stack.namespace) == []
    (status,) = json.loads(stack.valkeyctl("status", "--namespace", stack.namespace, "--exit-code", "--json"))
    roles = {pod: "primary" if node.is_primary else "replica" for pod, node in nodes.items()}
    assert {member["pod"]: member["role"] for member in status["members"]} == roles

    (role,) = kube.items("roles", stack.namespace)
    assert [rule["verbs"] for rule in role["rules"] if "pods" in rule["resources"]] == [["get", "list", "watch"]]
    one, other = list(nodes.values())[:2]
    host = f"{other.member}.{INSTANCE}-headless.{stack.namespace}.svc"
    assert other.node_id in probe.cli(kube, stack.namespace, one.pod, f"-h {host} CLUSTER MYID", timeout_s=20)
    assert stack.up("--expect-no-changes").changes() == {}


def test_evicted_primary_switches_over_and_the_budget_blocks_a_second_eviction(
    cache: Cache, cluster: Cluster, kube: Kube
) -> None:
    namespace, before = cache.stack.namespace, cluster.ready()
    primary, replica = probe.primary_of(before, 0), probe.replica_of(before, 0)
    with cache.writing(must_recover=True):
        kube.evict(namespace, primary.pod)
        with pytest.raises(KubeError, match="disruption budget"):
            kube.evict(namespace, replica.pod)
        eventually("the Pod is gone", lambda: primary.pod not in cluster.pods(), timeout_s=RECOVERY_TIMEOUT_S)
        after = cluster.healed()
    assert probe.primary_of(after, 0).pod == replica.pod
    cache.assert_nothing_lost()


def test_overlapping_pod_stays_out_while_the_old_one_holds_the_only_copy(
    cache: Cache, cluster: Cluster, kube: Kube, frozen_processes: list[pod_processes.Process]
) -> None:
    """Both Pods of a shard are deleted. The old primary must serve until the new replica has its data."""
    namespace, before = cache.stack.namespace, cluster.ready()
    primary, replica = probe.primary_of(before, 1), probe.replica_of(before, 1)
    frozen_processes.append(pod_processes.one(namespace, replica.pod, pod_processes.SERVER))

    def new_nodes() -> list[probe.Node] | None:
        nodes = [node for node in probe.observe_reachable(kube, namespace, INSTANCE).values() if node.shard == 1]
        return nodes if len(nodes) == 2 else None

    with cache.writing(must_recover=True):
        # A frozen replica keeps its Pod terminating, and with it the primary's. The writer must start first, because
        # the Service may lead its first connection to that replica.
        frozen_processes[0].freeze()
        for node in (replica, primary):
            kube.delete("pods", namespace, node.pod)
        successors = eventually("both new servers run", new_nodes, timeout_s=RECOVERY_TIMEOUT_S)
        assert {primary.pod, replica.pod} <= cluster.pods().keys()
        assert [len(node.view) for node in successors] == [1, 1], "neither has joined the cluster"
        # SIGKILL would also end the preStop hook, so the kubelet would stop a container that is already exiting. If
        # that request fails, the Pod stays the member for its whole grace period, which outlasts the primary's wait.
        frozen_processes[0].thaw()
        after = cluster.healed()
    assert probe.primary_of(after, 1).member == replica.member
    cache.assert_nothing_lost()


def test_scale_out_and_in(cache: Cache, cluster: Cluster) -> None:
    with cache.writing(must_recover=True):
        cache.apply(shards=4, primaries={0: 1})
        assert probe.spread(cluster.ready()) == [4096] * 4
        # The primary of shard 0 is on a member that this removes.
        assert "switch" in cache.apply(shards=3, replicas=0, primaries=None).output
    assert_one_paused_deployment_per_member(cluster)
    cache.assert_nothing_lost()


def test_destroy(cache: Cache, cluster: Cluster, kube: Kube) -> None:
    cache.stack.destroy()
    eventually("the Pods are gone", lambda: not cluster.pods(), timeout_s=RECOVERY_TIMEOUT_S)
    eventually(
        "the workloads are gone",
        lambda: not any(kube.items(kind, cache.stack.namespace) for kind in ("deployments", "replicasets")),
        timeout_s=RECOVERY_TIMEOUT_S,
    )
