"""The endpoints that Kubernetes keeps for `-rw` or `-ro` after a selector was added by hand and removed again.

Its controllers stop updating the EndpointSlices and the Endpoints of a Service without a selector, but do not delete
them. The Service would keep leading to every Pod that the selector has matched (ADR 6).
"""

from __future__ import annotations

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.endpointslices import list_slices, slice_path
from valkeyctl.kube.labels import MANAGED_LABEL, SERVICE_LABEL
from valkeyctl.kube.managed_fields import manual_changes

#: The controllers that derive slices from a selector, and from an Endpoints object. Other writers are left alone.
_CONTROLLERS = ("endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io")


def find_stray_slices(api: Api, namespace: str, instance: str) -> dict[str, list[str]]:
    """Return the names of the stray EndpointSlices by Service. Raises KubeError.

    That includes the slices of a selector that the next update removes, but not those of one that a transformation
    declares or ignores.
    """
    by_service: dict[str, list[str]] = {}
    for item in list_slices(api, namespace, instance):
        labels = item["metadata"]["labels"]
        if labels.get(MANAGED_LABEL) in _CONTROLLERS:
            by_service.setdefault(labels[SERVICE_LABEL], []).append(item["metadata"]["name"])
    return {service: names for service, names in by_service.items() if not _keeps_selector(api, namespace, service)}


def delete_stray_endpoints(api: Api, namespace: str, instance: str) -> list[str]:
    """Delete the stray EndpointSlices and Endpoints, and return their Services. Idempotent. Raises KubeError."""
    stray = find_stray_slices(api, namespace, instance)
    for service, names in stray.items():
        # The Endpoints come first, because Kubernetes would mirror them again.
        try:
            api.delete(path_of("v1", "endpoints", namespace, service))
        except ApiForbiddenError as error:
            error.remedy = (
                "Grant the deployer `delete` on `endpoints`, and run `pulumi up` again. Or run: "
                f"kubectl -n {namespace} delete --ignore-not-found endpoints/{service} "
                + " ".join(f"endpointslice/{name}" for name in names)
            )
            raise
        for name in names:
            api.delete(slice_path(namespace, name))
    return list(stray)


def _keeps_selector(api: Api, namespace: str, service: str) -> bool:
    found = api.find(path_of("v1", "services", namespace, service))
    if found is None or not found["spec"].get("selector"):
        return False
    return not any(change.is_within("spec", "selector") for change in manual_changes(found))
