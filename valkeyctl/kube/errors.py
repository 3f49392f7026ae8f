"""Errors of the Kubernetes client."""

# ruff: noqa: N818

from __future__ import annotations

from valkeyctl.dataplane.errors import ValkeyctlError

# The exception hierarchy:
#
#     ValkeyctlError                     (dataplane.errors) a user-facing error with a location and a remedy
#     └─ KubeError
#        ├─ KubeconfigError              the kubeconfig is missing or invalid, or a credential plugin failed
#        ├─ ApiError                     the API server returned an error
#        │  ├─ ApiForbidden              401, 403
#        │  ├─ ApiNotFound               404
#        │  ├─ ApiConflict               409: a concurrent write, or the object already exists
#        │  ├─ ApiInvalid                400, 422
#        │  └─ ApiBusy                   429, 5xx: a retry may succeed
#        ├─ ApiUnreachable               no response, an untrusted certificate, or a response that is not JSON
#        ├─ OwnedByOthers                objects have another owner, or none
#        ├─ DesiredStateError            the desired-state ConfigMap is invalid
#        ├─ SecretMissing                a Secret or one of its keys is missing
#        ├─ StatusNotBelieved            an instance's status refers to objects that are not the instance's
#        └─ LeaseHeld                    another process is reconciling the instance
#
# Only ApiNotFound means that an object does not exist. ApiUnreachable must never be interpreted that way.


class KubeError(ValkeyctlError):
    """The base class of this package's errors."""


class KubeconfigError(KubeError):
    """The kubeconfig, its context, or its credentials cannot be used."""


class ApiError(KubeError):
    """An error response from the API server.

    Attributes:
        status: The HTTP status code.
        reason: The `reason` of the Kubernetes Status object.
        server_message: The API server's message alone. `what` also names the request.
    """

    def __init__(
        self,
        what: str,
        *,
        where: str = "",
        cause: str = "",
        remedy: str = "",
        status: int = 0,
        reason: str = "",
        server_message: str = "",
    ) -> None:
        super().__init__(what, where=where, cause=cause, remedy=remedy)
        self.status = status
        self.reason = reason
        self.server_message = server_message


class ApiForbidden(ApiError):
    """The credentials were rejected, or lack an RBAC permission."""


class ApiNotFound(ApiError):
    """The object does not exist."""


class ApiConflict(ApiError):
    """The object exists already, or changed since it was read."""


class ApiInvalid(ApiError):
    """The API server rejected the request as invalid."""


class ApiBusy(ApiError):
    """The API server cannot serve the request at the moment."""


class ApiUnreachable(KubeError):
    """The API server did not respond, or its response cannot be trusted or parsed."""


class OwnedByOthers(KubeError):
    """Objects that the instance would write already exist, with another owner or none."""


class SecretMissing(KubeError):
    """A Secret or one of its keys is missing or unusable."""


class StatusNotBelieved(KubeError):
    """An instance's status was tampered with: it names Sentinels or a Secret that do not belong to the instance."""


class DesiredStateError(KubeError):
    """The desired-state ConfigMap is invalid or has an unknown format. Callers must not act on a guess."""


class LeaseHeld(KubeError):
    """Another process holds the instance's reconcile Lease."""
