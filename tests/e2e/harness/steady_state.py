"""A wait for steady state, in which the agents no longer modify Kubernetes objects."""

import time

from tests.e2e.harness.kube import Kube, Object, eventually

QUIET_S = 4
ROLE = "valkeyctl/role"


def wait_for_steady_state(kube: Kube, namespace: str, *, timeout_s: float = 60) -> dict[str, Object]:
    """Wait until the namespace is unchanged for `QUIET_S` seconds and all server Pods have a role label.

    Returns the snapshot. It omits primary Leases, which their holders renew continually.
    """

    def snapshot() -> dict[str, Object]:
        found = kube.snapshot(namespace)
        return {name: item for name, item in found.items() if not _is_primary_lease(name)}

    def unchanged() -> dict[str, Object] | None:
        before = snapshot()
        time.sleep(QUIET_S)
        pods = kube.items("pods", namespace, "app.kubernetes.io/name=valkey")
        labeled = all(ROLE in pod["metadata"]["labels"] for pod in pods)
        return before if labeled and snapshot() == before else None

    return eventually("the namespace stops changing", unchanged, timeout_s=timeout_s)


def _is_primary_lease(name: str) -> bool:
    return name.startswith("leases/") and name.endswith("-primary")
