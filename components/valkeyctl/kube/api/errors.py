"""Errors of the Kubernetes client."""

from http import HTTPStatus

from valkeyctl.dataplane.errors import ValkeyctlError

# Only ApiNotFoundError means that an object does not exist. ApiUnreachableError must never be interpreted that way.


class KubeError(ValkeyctlError):
    """The base class of this package's errors."""


class KubeconfigError(KubeError):
    """The kubeconfig, its context, or its credentials cannot be used."""


class ApiError(KubeError):
    """An error response from the API server. `status` is the HTTP status code, and `cause` the server's message."""

    def __init__(self, what: str, *, where: str = "", cause: str = "", remedy: str = "", status: int = 0) -> None:
        super().__init__(what, where=where, cause=cause, remedy=remedy)
        self.status = status


class ApiForbiddenError(ApiError):
    """The credentials were rejected, or lack an RBAC permission."""


class ApiNotFoundError(ApiError):
    """The object does not exist."""


class ApiConflictError(ApiError):
    """The object exists already, or changed since it was read."""


class ApiInvalidError(ApiError):
    """The API server rejected the request as invalid."""


class ApiBusyError(ApiError):
    """The API server cannot serve the request at the moment."""


class ApiThrottledError(KubeError):
    """The API server rejected a request for now, and asks for `retry_after_s` seconds before the next attempt.

    It is not an ApiError, because the response is no result of the request.
    """

    def __init__(self, request: str, *, status: int, cause: str, retry_after_s: float) -> None:
        if status == HTTPStatus.TOO_MANY_REQUESTS:
            reason = "the cluster throttles this user's requests"
            remedy = (
                "Try again when the API server is less busy, or ask the cluster's administrator for a larger share "
                "in API Priority and Fairness."
            )
        else:
            reason = f"the API server is unavailable ({status})"
            remedy = "Try again when the API server is ready."
        super().__init__(f"{request} failed, because {reason}", cause=cause, remedy=remedy)
        self.retry_after_s = retry_after_s


class ApiUnreachableError(KubeError):
    """The API server did not respond, or its response cannot be trusted or parsed."""


class OwnershipError(KubeError):
    """Objects that the instance would write already exist, with another owner or none."""


class SecretMissingError(KubeError):
    """A Secret or one of its keys is missing or unusable."""


class UntrustedStatusError(KubeError):
    """An instance's status was tampered with: it names Sentinels or a Secret that do not belong to the instance."""


class DesiredStateError(KubeError):
    """The desired-state ConfigMap is invalid or has an unknown format. Callers must not act on a guess."""


class LeaseHeldError(KubeError):
    """Another process holds the instance's reconcile Lease."""
