"""What both journeys do around each change."""

from collections.abc import Generator, Mapping
from contextlib import contextmanager
from typing import Any

from tests.e2e.harness import replication
from tests.e2e.harness.cluster import Cluster
from tests.e2e.harness.deployment import ROLLOUT_TIMEOUT_S, Deployment
from tests.e2e.harness.sandbox import Sandbox


def deploy(sandbox: Sandbox, specs: Mapping[str, dict[str, Any]]) -> Deployment[Any]:
    """Deploy the instances in one stack, and write to each."""
    stack = sandbox.stack()
    stack.configure(specs)
    stack.up(timeout_s=ROLLOUT_TIMEOUT_S)
    instances = tuple(
        Cluster(sandbox.kube, stack, replication.client_of(sandbox, stack, instance=name, name=f"{name}-client"), name)
        if spec["architecture"] == "cluster"
        else replication.wrap_deployed(sandbox, stack, spec["architecture"], spec["replicas"], name=name)
        for name, spec in specs.items()
    )
    deployment = Deployment(stack, instances)
    deployment.write(1000)
    return deployment


@contextmanager
def lossless(deployment: Deployment[Any]) -> Generator[None]:
    """Write during the block. Afterward, every instance must be Ready with all its writes, and match its spec."""
    with deployment.writing(every_ms=50, must_recover=True) as records:
        yield
    print("longest write gaps in ms:", [round(record.waited_ms) for record in records])  # noqa: T201
    for instance in deployment.instances:
        instance.ready()
    deployment.assert_nothing_lost()
    deployment.stack.run("preview", "--expect-no-changes")


def volumes(deployment: Deployment[Any], *, sentinels: bool = False) -> set[tuple[str, str] | None]:
    """Return the StorageClass and the size of each server's or Sentinel's PVC, with None for a Pod that has none."""
    kube, namespace = deployment.instances[0].kube, deployment.stack.namespace
    claims = {item["metadata"]["name"]: item["spec"] for item in kube.items("persistentvolumeclaims", namespace)}
    pods = kube.items("pods", namespace, f"app.kubernetes.io/name={'valkey-sentinel' if sentinels else 'valkey'}")
    mounted = (
        one.get("persistentVolumeClaim") for pod in pods for one in pod["spec"]["volumes"] if one["name"] == "data"
    )
    specs = (claim and claims[claim["claimName"]] for claim in mounted)
    return {spec and (spec["storageClassName"], spec["resources"]["requests"]["storage"]) for spec in specs}
