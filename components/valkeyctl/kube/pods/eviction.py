"""Pod replacement: by eviction, which respects PodDisruptionBudgets, or by direct deletion."""

from http import HTTPStatus

from valkeyctl.dataplane.wait import CLOCK
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiBusyError, ApiConflictError, ApiError, ApiNotFoundError, ApiThrottledError
from valkeyctl.kube.api.objects import Object, path_of

#: The longest delay that the API server itself requests. A gateway in front of it could request any.
_MAX_RETRY_AFTER_S = 32.0
#: The API server reports this mistake with status 500, and without a reason that would identify it.
_SEVERAL_BUDGETS = "more than one PodDisruptionBudget"


def evict(api: Api, namespace: str, pod: str, *, uid: str, dry_run: bool = False) -> str:
    """Evict the Pod if it still has this UID, or with `dry_run` only check that it could be evicted. Idempotent.

    Returns "" if the eviction was accepted or the Pod is already gone. Otherwise returns the API server's reason for
    refusing it for now. Raises ApiForbiddenError without `create` on `pods/eviction`, or another KubeError.

    A throttled eviction counts as refused, after the delay that the API server requests. It is not repeated here,
    because the Pod may meanwhile have become a primary or the last good copy.
    """
    body: Object = {
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": pod, "namespace": namespace},
        "deleteOptions": {"preconditions": {"uid": uid}, **({"dryRun": ["All"]} if dry_run else {})},
    }
    try:
        api.without_throttle_wait().create(f"{path_of('v1', 'pods', namespace, pod)}/eviction", body)
    except ApiNotFoundError, ApiConflictError:
        return ""  # The Pod is gone or has been replaced.
    except ApiThrottledError as error:
        CLOCK.sleep(min(error.retry_after_s, _MAX_RETRY_AFTER_S))
        return error.problem
    except ApiBusyError as error:
        if _SEVERAL_BUDGETS in error.cause:
            raise ApiError(
                f"cannot evict Pod {pod}",
                cause=error.cause,
                remedy=f"Find the other budget with `kubectl -n {namespace} get pdb`, and narrow its selector or "
                "delete it. Then run `pulumi up` again.",
                status=error.status,
            ) from error
        if error.status != HTTPStatus.TOO_MANY_REQUESTS:
            raise
        return error.cause or error.problem
    return ""


def delete_pod(api: Api, namespace: str, pod: str, *, uid: str, force: bool = False) -> None:
    """Delete the Pod if it still has this UID, bypassing PodDisruptionBudgets. Idempotent.

    Use this only if its server is not running, or a plan has established that the deletion is safe. `force` is
    as for `Api.delete`.
    """
    try:
        api.delete(path_of("v1", "pods", namespace, pod), uid=uid, force=force)
    except ApiConflictError:
        return  # The Pod has been replaced.
