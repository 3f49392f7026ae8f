"""ResourceQuotas that block the creation of Pods."""

from tests.e2e.harness.kube import Kube, eventually

NAME = "few"


def allow_pods(kube: Kube, namespace: str, pods: int) -> None:
    """Limit the namespace to `pods` Pods, and wait until the quota is enforced."""
    allow(kube, namespace, {"pods": str(pods)})


def allow_cpu_requests(kube: Kube, namespace: str, amount: str) -> None:
    """Limit the CPU requests of all Pods in the namespace, and wait until the quota is enforced."""
    allow(kube, namespace, {"requests.cpu": amount})


def allow_memory_requests(kube: Kube, namespace: str, amount: str) -> None:
    """Limit the memory requests of all Pods in the namespace, and wait until the quota is enforced."""
    allow(kube, namespace, {"requests.memory": amount})


def require_cpu_limits(kube: Kube, namespace: str) -> None:
    """Reject new Pods with a container that has no CPU limit, and wait until the quota is enforced."""
    allow(kube, namespace, {"limits.cpu": "100"})


def allow(kube: Kube, namespace: str, hard: dict[str, str]) -> None:
    """Create a quota with the limits `hard`, and wait until it is enforced."""
    kube.create("resourcequotas", namespace, {"metadata": {"name": NAME}, "spec": {"hard": hard}})

    def is_enforced() -> bool:
        """Return whether the quota controller has populated the status, which enforcement depends on."""
        quota = kube.get("resourcequotas", namespace, NAME) or {}
        return bool(quota.get("status", {}).get("hard"))

    eventually("the quota is enforced", is_enforced, timeout_s=60)


def remove_quota(kube: Kube, namespace: str) -> None:
    """Delete the quota and make the StatefulSet controller retry immediately.

    The controller backs off for up to several minutes and does not watch quotas. Annotating a StatefulSet requeues
    it.
    """
    kube.delete("resourcequotas", namespace, NAME)
    for workload in kube.items("statefulsets", namespace):
        annotation = {"metadata": {"annotations": {"tests/quota": "lifted"}}}
        kube.patch("statefulsets", namespace, workload["metadata"]["name"], annotation)
