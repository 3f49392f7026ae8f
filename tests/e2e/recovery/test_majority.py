"""The agents spread a cluster's primaries again after a failover, without `pulumi up`."""

from collections import Counter

from tests.e2e.harness import pod_processes, probe
from tests.e2e.harness.cluster import RECOVERY_TIMEOUT_S, Cluster
from tests.e2e.harness.kube import Kube, eventually
from tests.e2e.harness.sandbox import INSTANCE, Sandbox, small
from tests.e2e.journeys import commands


def test_primaries_are_spread_again_without_losing_a_write(sandbox: Sandbox, kube: Kube) -> None:
    stack = sandbox.stack(config=small(automaticSwitchover=True))
    assert "not fault tolerant" not in stack.up().output
    cluster = Cluster(kube, stack, sandbox.client(stack))

    def await_reason(reason: str) -> None:
        def conditions() -> str:
            return (kube.get("configmaps", stack.namespace, f"{INSTANCE}-status") or {})["data"]["conditions"]

        eventually(f"the status has {reason}", lambda: reason in conditions(), timeout_s=RECOVERY_TIMEOUT_S)

    for shard in (0, 1):
        cluster.client.write(INSTANCE, 500)
        pod_processes.one(stack.namespace, probe.primary_of(cluster.healed(), shard).pod, pod_processes.SERVER).kill()
        cluster.healed()
        with cluster.writing(must_recover=True) as records:
            assert "PrimariesColocated" in str(commands.status(stack, INSTANCE)["conditions"])
            eventually(
                "each Kubernetes node has one primary",
                lambda: max(primaries_by_node(cluster).values()) == 1,
                timeout_s=RECOVERY_TIMEOUT_S,
                pause_s=2,
            )
            await_reason("SurvivesZoneLoss")
        assert cluster.missing(records) == []
    assert "not fault tolerant" not in stack.run("preview", "--expect-no-changes").output


def primaries_by_node(cluster: Cluster) -> Counter[str]:
    pods = cluster.pods()
    return Counter(pods[pod]["spec"]["nodeName"] for pod, node in cluster.healed().items() if node.is_primary)
