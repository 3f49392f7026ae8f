"""The endpoints that Kubernetes keeps for `-rw` or `-ro` after a selector was added by hand and removed again.

Its controllers stop updating the EndpointSlices and the Endpoints of a Service without a selector, but do not delete
them. The Service would keep leading to every Pod that the selector has matched (ADR 6).
"""

from collections.abc import Iterable, Sequence

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.endpointslices import list_slices, slice_path
from valkeyctl.kube.labels import MANAGED_LABEL, SERVICE_LABEL, primary_service_name, replicas_service_name
from valkeyctl.kube.managed_fields import manual_changes

#: The controllers that derive slices from a selector, and from an Endpoints object. Other writers are left alone.
_CONTROLLERS = ("endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io")


def find_stray_slices(api: Api, namespace: str, instance: str) -> dict[str, list[str]]:
    """Return the names of the stray EndpointSlices by Service, for those that have no selector. Raises KubeError."""
    derived = derived_slices(list_slices(api, namespace, instance), instance)
    return {service: names for service, names in derived.items() if _with_selector(api, namespace, service) is None}


def derived_slices(slices: Iterable[Object], instance: str) -> dict[str, list[str]]:
    """Return the names of the `slices` that Kubernetes has written for `-rw` or `-ro`, by Service. Pure.

    The metadata of each slice suffices.
    """
    services = (primary_service_name(instance), replicas_service_name(instance))
    by_service: dict[str, list[str]] = {}
    for item in slices:
        labels = item["metadata"].get("labels") or {}
        if labels.get(MANAGED_LABEL) in _CONTROLLERS and labels.get(SERVICE_LABEL) in services:
            by_service.setdefault(labels[SERVICE_LABEL], []).append(item["metadata"]["name"])
    return by_service


def keeps_selector(api: Api, namespace: str, service: str, ignored: Sequence[str]) -> bool:
    """Return whether a Service has a selector that a transformation declares or ignores. Raises KubeError.

    `ignored` is as for `manual_changes`.
    """
    found = _with_selector(api, namespace, service)
    if found is None:
        return False
    return not any(change.is_within("spec", "selector") for change in manual_changes(found, ignored))


def delete_stray_endpoints(api: Api, namespace: str, service: str, slices: Sequence[str]) -> None:
    """Delete the Endpoints of a Service that has no selector, and the named slices. Idempotent. Raises KubeError."""
    # The Endpoints come first, because Kubernetes would mirror them again.
    try:
        api.delete(path_of("v1", "endpoints", namespace, service))
    except ApiForbiddenError as error:
        error.remedy = (
            "Grant the deployer `delete` on `endpoints`, and run `pulumi up` again. "
            f"Or run: {delete_command(namespace, service, slices)}"
        )
        raise
    for name in slices:
        api.delete(slice_path(namespace, name))


def delete_command(namespace: str, service: str, slices: Sequence[str]) -> str:
    """Return the kubectl command that does what `delete_stray_endpoints` does."""
    targets = " ".join(f"endpointslice/{name}" for name in slices)
    return f"kubectl -n {namespace} delete --ignore-not-found endpoints/{service} {targets}"


def _with_selector(api: Api, namespace: str, service: str) -> Object | None:
    """Return the Service if it exists and has a selector."""
    found = api.find(path_of("v1", "services", namespace, service))
    return found if found is not None and found["spec"].get("selector") else None
