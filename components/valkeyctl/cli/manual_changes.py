"""The conditions with which `valkeyctl status` reports manual changes to an instance's Kubernetes objects."""

import re
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiNotFoundError, KubeError
from valkeyctl.kube.api.objects import Object, owner_of, path_of
from valkeyctl.kube.labels import (
    CERT_MANAGER_API,
    INSTANCE_LABEL,
    NAME_LABEL,
    ORDINAL_LABEL,
    ROLE_LABEL,
    SHARD_LABEL,
    primary_service_name,
    replicas_service_name,
)
from valkeyctl.kube.managed_fields import ManualChange, comparable_changes, manual_changes, recreators
from valkeyctl.kube.ownership import CLUSTER_SCOPED, ObjectRef, kind_path, list_metadata
from valkeyctl.kube.revert_dry_run import effective_changes
from valkeyctl.kube.stray_endpoints import find_stray_slices
from valkeyctl.operations.steps.manual_changes import describe, describe_writers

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
#: The end of the name of a Service that leads to one member or one Sentinel.
_POD_SUFFIX = re.compile(r"-(?:s(?P<shard>\d+)|sentinel)-(?P<ordinal>\d+)")


def change_conditions(api: Api, namespace: str, instance: str, owner: str) -> list[Condition]:
    """Return a false condition for each object of `owner` with manual changes. Needs no permission to write.

    One unknown condition names the namespaced kinds that cannot be listed, and one the objects that were recreated.
    """
    kinds = [(api_version, kind) for api_version, names in KINDS.items() for kind in names]
    with ThreadPoolExecutor(max_workers=len(kinds)) as pool:
        lists = pool.map(partial(_list_kind, api, namespace, instance), kinds)
        stray = list(_stray_conditions(api, namespace, instance))
        listed = dict(zip(kinds, lists, strict=True))
        objects = {ref: item for one in listed.values() for ref, item in (one or {}).items() if owner_of(item) == owner}
        results = pool.map(partial(_object_condition, api, namespace, instance), objects, objects.values())
    conditions = [condition for condition in results if condition is not None]
    # While the selector is still there, its endpoints need no line of their own.
    if not any(condition.reason == WRONG_ENDPOINTS for condition in conditions):
        conditions += stray
    if recreated := {ref: managers for ref, item in objects.items() if (managers := recreators(item))}:
        message = f"cannot check {describe_writers(recreated)}. Run `pulumi up` to take back these objects"
        conditions.append(Condition(OBJECTS_UNCHANGED, Status.UNKNOWN, "Recreated", message))
    # No Role can grant the cluster-scoped kinds, and few instances have them, so this would be a permanent warning.
    if unlisted := [kind for (_, kind), found in listed.items() if found is None and kind not in CLUSTER_SCOPED]:
        message = f"cannot list these kinds to check them for manual changes: {', '.join(unlisted)}"
        conditions.append(Condition(OBJECTS_UNCHANGED, Status.UNKNOWN, "NotListed", message))
    return conditions


def _object_condition(api: Api, namespace: str, instance: str, ref: ObjectRef, item: Object) -> Condition | None:
    path = kind_path(ref.api_version, ref.kind, namespace, ref.name)
    candidates = comparable_changes(item)
    selectors = [one for one in manual_changes(item) if ref.kind == "Service" and one.is_within("spec", "selector")]
    may_be_declared = not any(one in candidates for one in selectors)
    is_misrouted = bool(selectors) and _has_wrong_selector(api, path, instance, may_be_declared=may_be_declared)
    changes = _confirmed(api, path, candidates)
    if is_misrouted:
        changes = list(dict.fromkeys((*selectors, *changes)))
    if not changes:
        return None
    message = f"{describe(ref, changes)}. Run `pulumi up` to revert it"
    return Condition(OBJECTS_UNCHANGED, Status.FALSE, WRONG_ENDPOINTS if is_misrouted else "ManualChange", message)


def _confirmed(api: Api, path: str, candidates: list[ManualChange]) -> list[ManualChange]:
    """Return the changes that have an effect. Without a dry run, leave out those that may only have been copied."""
    try:
        return effective_changes(api, path, candidates)
    except KubeError:
        return [change for change in candidates if not change.is_copied]


def _has_wrong_selector(api: Api, path: str, instance: str, *, may_be_declared: bool) -> bool:
    """Return whether the Service is known to select other Pods. A field that was changed back keeps its manager.

    The selector of a recreated Service `may_be_declared` by a transformation. It is then wrong only if it makes `-rw`
    or `-ro` select the Pods regardless of their role.
    """
    try:
        service = api.get(path)
    except KubeError:
        return False
    selector = service["spec"].get("selector") or {}
    declared = _declared_selector(service["metadata"], instance)
    if may_be_declared:
        return bool(selector) and not declared and ROLE_LABEL not in selector
    return selector != declared


def _declared_selector(metadata: Object, instance: str) -> Mapping[str, str]:
    """Return the selector that the components give the Service with this metadata."""
    if metadata["name"] in (primary_service_name(instance), replicas_service_name(instance)):
        return {}
    selector = {NAME_LABEL: metadata["labels"].get(NAME_LABEL), INSTANCE_LABEL: instance}
    if pod := _POD_SUFFIX.fullmatch(metadata["name"].removeprefix(instance)):
        selector |= {SHARD_LABEL: pod["shard"], ORDINAL_LABEL: pod["ordinal"]}
    return {label: value for label, value in selector.items() if value is not None}


def _list_kind(api: Api, namespace: str, instance: str, kind: tuple[str, str]) -> dict[ObjectRef, Object] | None:
    """Return the instance's objects of one kind, or None if there may be some that cannot be listed."""
    path = kind_path(*kind, namespace)
    try:
        if kind[1] in _LISTED_IN_FULL:
            items = api.items(path, {"labelSelector": f"{INSTANCE_LABEL}={instance}"})
        else:
            items = list_metadata(api, path, instance)
    except ApiNotFoundError:
        return {}
    except KubeError:
        return None if _may_be_served(api, kind[0]) else {}
    return {ObjectRef(*kind, item["metadata"]["name"]): item for item in items}


def _may_be_served(api: Api, api_version: str) -> bool:
    """Return False if the Kubernetes cluster lacks the API. RBAC also forbids a kind whose CRD is not installed."""
    with suppress(KubeError):
        return api.find(path_of(api_version, "").removesuffix("/")) is not None
    return True


def _stray_conditions(api: Api, namespace: str, instance: str) -> Iterator[Condition]:
    with suppress(KubeError):
        for service in find_stray_slices(api, namespace, instance):
            message = f"Service {service} still has the endpoints of a removed selector. Run `pulumi up` to delete them"
            yield Condition(OBJECTS_UNCHANGED, Status.FALSE, WRONG_ENDPOINTS, message)
