"""The progress of a PVC's expansion, according to its status. Pure.

Source: the fields of `PersistentVolumeClaimStatus` in the Kubernetes API. A driver reports its errors there only with
the feature gate `RecoverVolumeExpansionFailure`. Without it, a failing expansion looks like a slow one.
"""

from dataclasses import dataclass
from enum import Enum

from valkeyctl.dataplane.model import one_line
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.api.quantity import quantity

_ERROR_CONDITIONS = ("ControllerResizeError", "NodeResizeError")
#: The statuses after the controller's part. external-resizer keeps the error of an attempt before the successful one.
_NODE_STATUSES = ("NodeResizePending", "NodeResizeInProgress", "NodeResizeInfeasible", "NodeResizeFailed")
#: Kubernetes 1.31 renamed `…Failed` to `…Infeasible`.
_FINAL_ERRORS = ("ControllerResizeInfeasible", "NodeResizeInfeasible", "ControllerResizeFailed", "NodeResizeFailed")


class ExpansionState(Enum):
    """How far an expansion has come. Each value describes the state to the user."""

    REQUESTED = "no controller has started to expand it"
    RESIZING = "the storage driver is expanding it"
    AWAITING_NODE = "its file system is expanded once a Pod uses it, with some drivers only after a `restart`"
    FAILING = "the storage driver reports an error"
    INFEASIBLE = "the storage driver has rejected it"


@dataclass(frozen=True)
class Expansion:
    """An unfinished expansion. `capacity` is the quantity that the volume has, and `error` is the driver's message."""

    capacity: str
    state: ExpansionState
    error: str = ""

    @property
    def has_error(self) -> bool:
        """Whether the last attempt has failed."""
        return self.state in (ExpansionState.FAILING, ExpansionState.INFEASIBLE)

    @property
    def reason(self) -> str:
        """Why the volume does not have the requested size."""
        return f"{self.state.value}: {self.error}" if self.error else self.state.value


def expansion_of(status: Object, request: str) -> Expansion | None:
    """Return the expansion of a PVC with this status, or None if it is unbound or has the size that it requests."""
    capacity: str | None = (status.get("capacity") or {}).get("storage")
    if not capacity or quantity(capacity) >= quantity(request):
        return None
    listed: list[Object] = status.get("conditions") or []
    conditions = {one["type"]: str(one.get("message") or "") for one in listed if one.get("status") == "True"}
    progress = (status.get("allocatedResourceStatuses") or {}).get("storage")
    if progress in _NODE_STATUSES:
        conditions.pop("ControllerResizeError", None)
    errors = [one_line(conditions[name]) for name in _ERROR_CONDITIONS if name in conditions]
    has_final_error = progress in _FINAL_ERRORS
    # Until the resizer has seen a new request, the status still has the verdict on the previous one.
    attempted = (status.get("allocatedResources") or {}).get("storage", request)
    if has_final_error and quantity(attempted) == quantity(request):
        return Expansion(capacity, ExpansionState.INFEASIBLE, "; ".join(errors))
    if errors or has_final_error:
        return Expansion(capacity, ExpansionState.FAILING, "; ".join(errors))
    if "FileSystemResizePending" in conditions or progress == "NodeResizePending":
        return Expansion(capacity, ExpansionState.AWAITING_NODE)
    return Expansion(capacity, ExpansionState.RESIZING if "Resizing" in conditions else ExpansionState.REQUESTED)
