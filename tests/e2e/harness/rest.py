"""A wait for steady state, in which the agents no longer modify Kubernetes objects."""

import time

from tests.e2e.harness.kube import Kube, Object, eventually

STILL_S = 4
ROLE = "valkeyctl/role"


def at_rest(kube: Kube, namespace: str, *, timeout_s: float = 60) -> dict[str, Object]:
    """Wait until the namespace is unchanged for `STILL_S` seconds and all server Pods have a role label.

    Returns the snapshot. It omits primary Leases, which their holders renew continually.
    """

    def snapshot() -> dict[str, Object]:
        found = kube.snapshot(namespace)
        return {name: item for name, item in found.items() if not _is_primary_lease(name)}

    def still() -> dict[str, Object] | None:
        before = snapshot()
        time.sleep(STILL_S)
        pods = kube.items("pods", namespace, "app.kubernetes.io/name=valkey")
        labelled = all(ROLE in pod["metadata"]["labels"] for pod in pods)
        return before if labelled and snapshot() == before else None

    return eventually("nobody writes anything any more", still, timeout_s=timeout_s)


def _is_primary_lease(name: str) -> bool:
    return name.startswith("leases/") and name.endswith("-primary")
