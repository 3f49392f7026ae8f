"""A change of `resources` resizes the running Pods of every topology, and replaces only those without room."""

from collections.abc import Collection, Generator
from contextlib import ExitStack, contextmanager
from typing import Any

from tests.e2e.changes.steps import deploy
from tests.e2e.harness import direct, pod_processes, probe, replication
from tests.e2e.harness.client import PYTHON
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.full_cache import IS_FORKLESS
from tests.e2e.harness.kube import Kube, Object, eventually
from tests.e2e.harness.rbac import DEPLOYER, write_deployer_kubeconfig
from tests.e2e.harness.replication import FAILOVER, REPLICA
from tests.e2e.harness.sandbox import Sandbox
from tests.e2e.journeys import steps
from tests.e2e.memory.resize_load import deploy_full_cluster, double_memory, resources
from valkeyctl.dataplane.memory_budget import FORKLESS_PERCENT, MIB, MemoryBudget
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.pods.resize import request_size
from valkeyctl.kube.pods.state import pod_state_of

TIMEOUT_S = 180


@contextmanager
def undisturbed(deployment: Deployment[Any], *, replaced: Collection[str] = ()) -> Generator[None]:
    """Assert that every other server keeps one connection and its role during the block, and that no Pod is added."""
    pods = {name: pod for instance in deployment.instances for name, pod in instance.pods().items()}
    with ExitStack() as connections:
        servers = [connections.enter_context(direct.connect(pods[name])) for name in pods.keys() - replaced]

        def identities() -> list[tuple[str, str]]:
            return [(server.execute("CLIENT", "ID"), server.execute("ROLE").split()[0]) for server in servers]

        before = identities()
        yield
        assert identities() == before
    uids = deployment.pod_uids()
    assert {name for name, uid in uids.items() if uid != pods[name]["metadata"]["uid"]} == set(replaced)


def assert_limit(pods: Collection[Object], limit_mib: int) -> None:
    for pod in pods:
        (server,) = pod["status"]["containerStatuses"]
        assert quantity(server["resources"]["limits"]["memory"]) == limit_mib * MIB
        with direct.connect(pod) as session:
            info = probe.parse_info(session.execute("INFO", "memory"))
        budget = MemoryBudget.raised(limit_mib * MIB, FORKLESS_PERCENT if IS_FORKLESS else 0)
        assert int(info["maxmemory"]) == budget.maxmemory, pod["metadata"]["name"]


def test_full_busy_cluster_doubles_its_memory(sandbox: Sandbox, kube: Kube) -> None:
    cluster = deploy_full_cluster(sandbox)
    stack = cluster.stack
    with undisturbed(Deployment(stack, (cluster,))):
        client_errors = double_memory(cluster)
    assert client_errors == 0
    assert_limit(cluster.pods().values(), 128)

    deleted, restarted, _ = (pod for pod, node in cluster.healed().items() if not node.is_primary)
    uid = cluster.pods()[deleted]["metadata"]["uid"]
    pod_processes.one(stack.namespace, restarted, "valkey-server").kill()
    kube.delete("pods", stack.namespace, deleted)
    eventually(
        f"{deleted} is replaced",
        lambda: (pod := cluster.pods().get(deleted)) and pod["metadata"]["uid"] != uid,
        timeout_s=TIMEOUT_S,
    )
    cluster.healed()
    eventually(
        "the servers are Ready",
        lambda: all(pod["status"]["containerStatuses"][0]["ready"] for pod in cluster.pods().values()),
        timeout_s=TIMEOUT_S,
    )
    assert_limit(cluster.pods().values(), 128)
    stack.run("preview", "--expect-no-changes")


def occupy_node_of(kube: Kube, pod: Object) -> int:
    """Reserve most of the memory of a Pod's Kubernetes node, and return a request in MiB that only the others fit."""
    spec = pod["spec"]
    node = kube.request("GET", f"/api/v1/nodes/{spec['nodeName']}")
    request_mib = int(quantity(node["status"]["allocatable"]["memory"]) * 0.55) // MIB
    container = {
        **{key: spec["containers"][0][key] for key in ("name", "image", "securityContext")},
        "command": ["sleep", "3600"],
        "resources": {"requests": {"memory": f"{request_mib}Mi"}},
    }
    placement = {key: spec[key] for key in ("nodeName", "securityContext")}
    filler = {**placement, "containers": [container], "terminationGracePeriodSeconds": 0}
    kube.create("pods", pod["metadata"]["namespace"], {"metadata": {"name": "filler"}, "spec": filler})
    return request_mib


def test_killed_resize_resumes_and_replaces_only_the_pod_without_room(sandbox: Sandbox, kube: Kube) -> None:
    """The only server of `cache` shrinks. `orders` grows, but its replica has to move for that."""
    specs = {
        "cache": replication.small(REPLICA, replicas=0, resources=resources(128)),
        "orders": replication.small(
            FAILOVER,
            replicas=1,
            resources=resources(64),
            rollout={"extraCopy": "Disabled"},
            scheduling={"node": {"spread": {"shard": {"mode": "Required"}}}},
            sentinel=replication.sentinel_section(persistence=None, downAfterMilliseconds=10_000),
        ),
    }
    deployment = deploy(sandbox, specs)
    stack = deployment.stack
    cache, orders = deployment.instances
    (replica,) = (pod for pod, role in steps.on_every_server(deployment, "ROLE").items() if role.startswith("slave"))
    large_mib = occupy_node_of(kube, orders.pods()[replica])
    stack.merge("cache", resources=resources(64, cpu="70m"))
    stack.merge("orders", resources=resources(large_mib))

    preview = stack.run("preview").output
    assert "resize s0-0 in place" in preview
    assert "resize s0-0, s0-1 in place" in preview
    assert "replace Pods" not in preview
    assert "temporary replica" not in preview

    with undisturbed(deployment, replaced=[replica]):
        running = stack.start("up", "--yes", "--skip-preview")
        eventually(
            "the kubelet defers the resize",
            lambda: any(one["type"] == "PodResizePending" for one in orders.pods()[replica]["status"]["conditions"]),
            timeout_s=TIMEOUT_S,
        )
        running.kill()
        stack.cancel()
        assert_limit(orders.pods().values(), 64)
        output = deployment.apply().output
    assert "instead of a resize in place: the Kubernetes node cannot provide it" in output
    assert_limit(cache.pods().values(), 64)
    assert_limit(orders.pods().values(), large_mib)
    deployment.assert_nothing_lost()
    stack.run("preview", "--expect-no-changes")


def test_documented_role_may_resize_a_pod_within_its_qos_class(sandbox: Sandbox, kube: Kube) -> None:
    namespace = sandbox.namespace
    kube.create_namespace(namespace)
    kubeconfig = sandbox.folder / "kubeconfig"
    write_deployer_kubeconfig(kube, namespace, kubeconfig)
    api = connect(str(kubeconfig), None)
    small = {"cpu": "10m", "memory": "32Mi"}
    large = {"cpu": "10m", "memory": "64Mi"}
    container = {"name": "server", "image": PYTHON, "command": ["sleep", "600"], "resources": {"limits": small}}
    spec = {"containers": [container], "serviceAccountName": DEPLOYER, "terminationGracePeriodSeconds": 0}
    pod = pod_state_of(Member(0, 0), kube.create("pods", namespace, {"metadata": {"name": "one"}, "spec": spec}), None)

    assert api.is_allowed(verb="get", namespace=namespace, group="apps", resource="controllerrevisions")
    assert request_size(api, pod, {"requests": large, "limits": large}, dry_run=True) == ""
    assert "QOS" in request_size(api, pod, {"requests": small, "limits": large}, dry_run=True)
