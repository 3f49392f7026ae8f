"""Builders of objects with `managedFields`."""

from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.field_paths import union
from valkeyctl.kube.labels import FORCE_ANNOTATION

PULUMI = "pulumi-kubernetes-1a2b3c4d"
CHANGED_AT = "2026-01-02T00:00:00Z"


def entry(manager: str, fields: Object, operation: str = "Update") -> Object:
    """Return an entry of `managedFields`."""
    return {"manager": manager, "operation": operation, "apiVersion": "v1", "time": CHANGED_AT, "fieldsV1": fields}


def managed(*entries: Object) -> Object:
    """Return an object that Pulumi's Kubernetes provider writes, and that has only these `managedFields`."""
    return {"metadata": {"annotations": {FORCE_ANNOTATION: "true"}, "managedFields": list(entries)}}


def copy_by(manager: str, fields: Object, operation: str = "Apply") -> Object:
    """Return the entry of a manager that has written the whole object, of which `fields` matter to the test."""
    return entry(manager, union(fields, {"f:metadata": {"f:annotations": {f"f:{FORCE_ANNOTATION}": {}}}}), operation)
