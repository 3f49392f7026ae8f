"""The conditions of `status` for an instance that is being filled, or whose data has moved to another one."""

from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.lockout import read_successor
from valkeyctl.kube.records.status import InstanceStatus


def bootstrap_conditions(status: InstanceStatus | None) -> list[Condition]:
    """Return the condition Bootstrapped of an active bootstrap, with the backlog if it follows its source. Pure."""
    bootstrap = status and status.incomplete_bootstrap
    if status is None or bootstrap is None:
        return []
    if (report := status.following) is None:
        return [bootstrap.condition]
    reason = "NotFollowing" if report.obstacle else "Following"
    message = f"{bootstrap.origin}: {report.describe()}. Clients are locked out until you remove `bootstrap`"
    return [Condition(bootstrap.condition.type, Status.FALSE, reason, message)]


def moved_conditions(api: Api, namespace: str, instance: str) -> list[Condition]:
    """Return a condition if the cutover of another instance has fenced this one. Raises KubeError."""
    if not (successor := read_successor(api, namespace, instance)):
        return []
    message = f"clients are locked out, because the data has moved to {successor}; see docs/how-to/move-in.md#go-back"
    return [Condition("AcceptsClients", Status.FALSE, "Moved", message)]
