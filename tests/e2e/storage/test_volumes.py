"""A cluster with retained volumes: a mistyped StorageClass, lost and expanded PVCs, stale data, and lost state.

The steps share one stack and run in order.
"""

import pytest

from tests.e2e.harness import pod_processes, probe
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import Deployment
from tests.e2e.harness.kills import nth
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, tiny
from tests.e2e.journeys import commands, steps
from tests.e2e.journeys.steps import RETAINED_VOLUMES, TIMEOUT_S, assert_refused
from tests.support.consent import printed_code

pytestmark = pytest.mark.xdist_group("volumes")

CLAIMS = "persistentvolumeclaims"


@pytest.fixture(scope="module")
def deployment(module_sandbox: Sandbox, kube: Kube) -> Deployment[Cluster]:
    """Deploy after a first attempt with a mistyped StorageClass. With `protect`, Pulumi can replace nothing."""
    mistyped = {**RETAINED_VOLUMES, "storageClassName": "mistyped"}
    stack = module_sandbox.stack(config=tiny(shards=2, persistence=mistyped, protect=True, timeoutSeconds=15))
    refused = stack.run("up", "--yes", expect=None)
    assert_refused(refused, "has no StorageClass 'mistyped' (available: ", "to an existing StorageClass")
    stack.merge(INSTANCE, persistence=RETAINED_VOLUMES, timeoutSeconds=None)
    stack.up()
    deployment = Deployment(stack, (Cluster(kube, stack, module_sandbox.client(stack)),))
    deployment.write(1500)
    return deployment


@pytest.fixture
def cluster(deployment: Deployment[Cluster]) -> Cluster:
    return deployment.instances[0]


def claims(cluster: Cluster) -> dict[str, str]:
    """Return the UID of each PVC, by the name of its Pod."""
    found = cluster.kube.items(CLAIMS, cluster.stack.namespace)
    return {claim["metadata"]["name"].removeprefix("data-"): claim["metadata"]["uid"] for claim in found}


def capacities(cluster: Cluster) -> list[str]:
    return [claim["status"]["capacity"]["storage"] for claim in cluster.kube.items(CLAIMS, cluster.stack.namespace)]


def node_ids(cluster: Cluster) -> dict[str, str]:
    return {pod: node.node_id for pod, node in cluster.ready().items()}


def test_volume_of_a_lost_node_is_discarded_by_the_suggested_command(
    deployment: Deployment[Cluster], cluster: Cluster, kube: Kube, request: pytest.FixtureRequest
) -> None:
    """The primary's new PVC binds to a volume on a Kubernetes node that does not exist."""
    stack, lost, volumes = deployment.stack, probe.primary_of(cluster.ready(), 0), "/api/v1/persistentvolumes"
    on_lost_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["lost-node"]}
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "64Mi"},
        "claimRef": {"namespace": stack.namespace, "name": f"data-{lost.pod}"},
        "local": {"path": "/lost"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_lost_node]}]}},
        "storageClassName": "local-path",
    }
    kube.request("POST", volumes, {"metadata": {"name": stack.namespace}, "spec": spec})
    request.addfinalizer(lambda: kube.request("DELETE", f"{volumes}/{stack.namespace}"))
    command = f"replace {INSTANCE} {lost.pod} -n {stack.namespace}"
    with deployment.writing(wait=1):
        kube.delete(CLAIMS, stack.namespace, f"data-{lost.pod}")  # This completes once no Pod uses it.
        kube.delete("pods", stack.namespace, lost.pod)
        eventually(
            "the status has the command",
            lambda: command in " ".join(commands.status(stack, INSTANCE)["advice"]),
            timeout_s=TIMEOUT_S,
            pause_s=2,
        )
        stack.valkeyctl(*command.split(), "--yes")
        cluster.healed()
        deployment.apply(protect=None)
    assert node_ids(cluster)[lost.pod] != lost.node_id, "an empty volume yields a new node ID"
    deployment.assert_nothing_lost()


def test_up_after_destroy_waits_for_terminating_pods(
    deployment: Deployment[Cluster], cluster: Cluster, frozen_processes: list[pod_processes.Process]
) -> None:
    stack, before = deployment.stack, node_ids(cluster)
    frozen_processes += pod_processes.find(stack.namespace, pod_processes.SERVER).values()
    for server in frozen_processes:
        server.freeze()
    stack.destroy()
    running = stack.start("up", "--yes", "--skip-preview")
    running.until(nth(r"say Preflight.*terminating objects"))
    for server in frozen_processes:
        server.thaw()
    stack.finish(running)
    assert node_ids(cluster) == before
    steps.restart_clients(deployment)
    deployment.assert_nothing_lost()


def test_scale_out_discards_the_stale_data_on_retained_volumes(cluster: Cluster, kube: Kube) -> None:
    emptied, before, ids = Deployment(cluster.stack, (cluster,)), claims(cluster), node_ids(cluster)
    emptied.apply(shards=1)
    probe.command(kube, cluster.stack.namespace, probe.primary_of(cluster.ready(), 0).pod, "FLUSHALL")
    emptied.write(500)
    emptied.apply(shards=2)
    assert claims(cluster) == before
    assert [pod for pod, node_id in sorted(node_ids(cluster).items()) if node_id != ids[pod]] == sorted(ids)[2:]
    assert cluster.client.count(INSTANCE) == 500
    emptied.assert_nothing_lost()


def test_new_deployment_without_a_shard_needs_consent(
    deployment: Deployment[Cluster], cluster: Cluster, kube: Kube
) -> None:
    stack = deployment.stack
    stack.destroy()
    deployment.change(shards=1)
    assert_refused(stack.run("preview", expect=None), "Set `shards: 2`")
    for ordinal in range(2):
        kube.delete(CLAIMS, stack.namespace, f"data-{INSTANCE}-s1-{ordinal}")
    deployment.change(shards=2)
    code = printed_code(stack.up(expect=None).output)
    deployment.apply(allowDataLoss=code, persistence={**RETAINED_VOLUMES, "reclaimPolicy": "Delete"})
    cluster.ready()


def test_scale_in_deletes_volumes_that_are_not_retained(deployment: Deployment[Cluster], cluster: Cluster) -> None:
    deployment.apply(shards=1, allowDataLoss=None)
    eventually("the shard's PVCs are deleted", lambda: claims(cluster).keys() == cluster.pods().keys(), timeout_s=60)
    assert len(claims(cluster)) == 2


def test_stack_with_lost_state_adopts_the_instance_and_its_expanded_pvc(
    deployment: Deployment[Cluster], cluster: Cluster, module_sandbox: Sandbox, kube: Kube
) -> None:
    def identities() -> tuple[dict[str, str], ...]:
        return steps.object_uids(kube, namespace, "secrets", CLAIMS), steps.process_ids(deployment)

    namespace, larger = deployment.stack.namespace, {"storage": "1Gi"}
    before = identities()
    kube.patch(CLAIMS, namespace, f"data-{INSTANCE}-s0-0", {"spec": {"resources": {"requests": larger}}})
    eventually("the volume is expanded", lambda: capacities(cluster) == ["1Gi", "64Mi"], timeout_s=TIMEOUT_S)
    adopting = module_sandbox.stack(config=deployment.stack.spec(INSTANCE))
    adopting.up()
    # A new reclaim policy makes Pulumi apply each PVC.
    adopting.merge(INSTANCE, persistence={**RETAINED_VOLUMES, "size": "128Mi"})
    assert "expanded 1 PVC to 128Mi" in adopting.up().output
    assert capacities(cluster) == ["1Gi", "128Mi"]
    cluster.ready()
    assert identities() == before
