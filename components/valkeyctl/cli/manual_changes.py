"""The conditions with which `valkeyctl status` reports manual changes to an instance's Kubernetes objects."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object, owner_of
from valkeyctl.kube.labels import CERT_MANAGER_API, INSTANCE_LABEL, NAME_LABEL
from valkeyctl.kube.managed_fields import manual_changes
from valkeyctl.kube.ownership import ObjectRef, kind_path
from valkeyctl.kube.stray_endpoints import find_stray_slices
from valkeyctl.operations.steps.manual_changes import describe

OBJECTS_UNCHANGED = "ObjectsUnchanged"
#: The reason of a change that sends clients to the wrong Pods. The instance is then not Ready.
WRONG_ENDPOINTS = "WrongEndpoints"
#: The kinds that Pulumi's Kubernetes provider writes for an instance, except for PVCs, by API version.
KINDS = {
    "v1": ("ConfigMap", "Service", "ServiceAccount"),
    "apps/v1": ("Deployment", "StatefulSet"),
    "batch/v1": ("CronJob",),
    "networking.k8s.io/v1": ("NetworkPolicy",),
    "policy/v1": ("PodDisruptionBudget",),
    "rbac.authorization.k8s.io/v1": ("Role", "RoleBinding"),
    "admissionregistration.k8s.io/v1": ("ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"),
    "monitoring.coreos.com/v1": ("PodMonitor", "PrometheusRule"),
    CERT_MANAGER_API: ("Certificate",),
}
#: `status` lists these kinds anyway, and an equal request shares that response.
_LISTED_IN_FULL = ("CronJob", "Deployment", "StatefulSet", "PodDisruptionBudget")


def change_conditions(api: Api, namespace: str, instance: str, owner: str) -> list[Condition]:
    """Return a false condition for each object of `owner` with manual changes. Skips a kind that cannot be listed."""
    kinds = [(api_version, kind) for api_version, names in KINDS.items() for kind in names]
    with ThreadPoolExecutor(max_workers=len(kinds)) as pool:
        listed = pool.map(partial(_list_kind, api, namespace, instance), kinds)
        stray = list(_stray_conditions(api, namespace, instance))
    conditions: list[Condition] = []
    for ref, item in (pair for objects in listed for pair in objects.items()):
        if owner_of(item) == owner and (changes := manual_changes(item)):
            has_changed_selector = ref.kind == "Service" and any(one.is_within("spec", "selector") for one in changes)
            is_misrouted = has_changed_selector and not _is_selector_restored(api, namespace, instance, ref.name)
            reason = WRONG_ENDPOINTS if is_misrouted else "ManualChange"
            message = f"{describe(ref, changes)}. Run `pulumi up` to revert it"
            conditions.append(Condition(OBJECTS_UNCHANGED, Status.FALSE, reason, message))
    # While the selector is still there, its endpoints need no line of their own.
    names_selector = any(condition.reason == WRONG_ENDPOINTS for condition in conditions)
    return conditions if names_selector else [*conditions, *stray]


def _is_selector_restored(api: Api, namespace: str, instance: str, service: str) -> bool:
    """Return whether a Service of all members selects them again. A field that was changed back keeps its manager."""
    if service in (instance, f"{instance}-headless"):
        with suppress(KubeError):
            spec = api.get(kind_path("v1", "Service", namespace, service))["spec"]
            return spec.get("selector") == {NAME_LABEL: "valkey", INSTANCE_LABEL: instance}
    return False


def _list_kind(api: Api, namespace: str, instance: str, kind: tuple[str, str]) -> dict[ObjectRef, Object]:
    with suppress(KubeError):
        query = {"labelSelector": f"{INSTANCE_LABEL}={instance}"}
        items = api.items(kind_path(*kind, namespace), query, metadata_only=kind[1] not in _LISTED_IN_FULL)
        return {ObjectRef(*kind, item["metadata"]["name"]): item for item in items}
    return {}


def _stray_conditions(api: Api, namespace: str, instance: str) -> Iterator[Condition]:
    with suppress(KubeError):
        for service in find_stray_slices(api, namespace, instance):
            message = f"Service {service} still has the endpoints of a removed selector. Run `pulumi up` to delete them"
            yield Condition(OBJECTS_UNCHANGED, Status.FALSE, WRONG_ENDPOINTS, message)
