"""Writes that respect ownership: owner checks, field managers and terminating objects."""

import dataclasses
from collections.abc import Collection, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.errors import ApiError, ApiForbiddenError, ApiNotFoundError, OwnershipError
from valkeyctl.kube.api.objects import AddedMetadata, Object, annotation_of, owner_of, path_of, terminating
from valkeyctl.kube.labels import FORCE_ANNOTATION, INSTANCE_LABEL, OWNER_ANNOTATION, REVISION_ANNOTATION
from valkeyctl.kube.managed_fields import is_pulumi_manager, owns
from valkeyctl.kube.pods.workloads import kind_of, workload_path
lazy from valkeyctl.kube.api.client import Api

#: The kinds in an instance that belong to no namespace.
CLUSTER_SCOPED = frozenset({"ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"})
_MAX_PARALLEL = 16


@dataclass(frozen=True, order=True)
class ObjectRef:
    """A reference to an object that an instance will write. `ignored` are the user's paths in `ignore_changes`."""

    api_version: str
    kind: str
    name: str
    ignored: tuple[str, ...] = dataclasses.field(default=(), compare=False)


def foreign_objects(found: Mapping[ObjectRef, Object], owners: Collection[str]) -> dict[ObjectRef, str]:
    """Return the owner annotation, or "" for none, of each object that belongs to none of `owners`, in sorted order.

    A PVC without an owner annotation counts as owned if its StatefulSet is (see `is_claim_of`).
    """
    annotated = {ref: owner_of(found[ref]) for ref in sorted(found)}
    workloads = {ref.name for ref, owner in annotated.items() if ref.kind == "StatefulSet" and owner in owners}
    return {
        ref: owner
        for ref, owner in annotated.items()
        if owner not in owners and not (owner == "" and is_claim_of(ref, workloads))
    }


def is_claim_of(ref: ObjectRef, workloads: Collection[str]) -> bool:
    """Return whether `ref` is a PVC of one of these StatefulSets, named `<template>-<StatefulSet>-<ordinal>`.

    If a PVC is deleted manually, the StatefulSet controller recreates it for the next Pod without an owner annotation.
    """
    workload, _, ordinal = ref.name.partition("-")[2].rpartition("-")
    return ref.kind == "PersistentVolumeClaim" and ordinal.isdecimal() and workload in workloads


def find_objects(api: Api, namespace: str, wanted: Collection[ObjectRef]) -> dict[ObjectRef, Object]:
    """Return the metadata of the wanted objects that exist. Lists each kind once, in parallel."""
    names = set(wanted)
    return {ref: item for ref, item in list_kinds(api, namespace, wanted).items() if ref in names}


def list_metadata(api: Api, path: str, instance: str) -> list[Object]:
    """Return the metadata of the objects under `path` that have the label of `instance`. Raises KubeError.

    The request is the same for every instance, so that all of them can share one response in a snapshot.
    """
    items = api.items(path, {"labelSelector": INSTANCE_LABEL}, metadata_only=True)
    return [item for item in items if item["metadata"]["labels"][INSTANCE_LABEL] == instance]


def list_kinds(api: Api, namespace: str, wanted: Collection[ObjectRef]) -> dict[ObjectRef, Object]:
    """Return the metadata of all objects in the namespace that have the kind of a wanted one."""
    kinds = sorted({(ref.api_version, ref.kind) for ref in wanted})

    def list_kind(kind: tuple[str, str]) -> dict[ObjectRef, Object]:
        try:
            items = api.items(kind_path(*kind, namespace), metadata_only=True)
        except ApiNotFoundError:  # The namespace or the CRD does not exist.
            return {}
        return {ObjectRef(*kind, str(item["metadata"]["name"])): item for item in items}

    with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
        by_kind = list(pool.map(list_kind, kinds))
    return {ref: item for found in by_kind for ref, item in found.items()}


def check_ownership(
    listed: Mapping[ObjectRef, Object], namespace: str, wanted: Collection[ObjectRef], owners: Collection[str]
) -> Mapping[ObjectRef, Object]:
    """Check that no wanted object belongs to another owner, and return those that are in `listed`. Pure.

    Raises OwnershipError, listing the objects that belong to none of `owners`.

    Without this check, server-side apply would silently adopt them.
    """
    names = set(wanted)
    found = {ref: item for ref, item in listed.items() if ref in names}
    conflicts = foreign_objects(found, owners)
    if not conflicts:
        return found
    notes = {ref: f"owned by {other}" if other else "no owner" for ref, other in conflicts.items()}
    listing = join_names([f"{ref.kind} {ref.name} ({note})" for ref, note in notes.items()], 10)
    arguments = " ".join(f"{ref.kind.lower()}/{ref.name}" for ref in conflicts)
    owner = next(iter(owners), "")
    raise OwnershipError(
        f"objects that this instance would create already exist in namespace {namespace}: {listing}",
        remedy="Choose another name or namespace, or delete the objects. To adopt them, run: kubectl -n "
        f"{namespace} annotate {arguments} --overwrite {OWNER_ANNOTATION}={owner}",
    )


def delete_owned(api: Api, namespace: str, wanted: Collection[ObjectRef], owners: Collection[str]) -> list[ObjectRef]:
    """Delete the wanted objects that belong to one of `owners`, and return them. Idempotent.

    Terminating objects are skipped. They disappear once their dependents, such as a StatefulSet's Pods, are gone.
    """
    removed: list[ObjectRef] = []
    for ref, existing in sorted(find_objects(api, namespace, wanted).items()):
        if owner_of(existing) in owners and not terminating(existing):
            path = kind_path(ref.api_version, ref.kind, namespace, ref.name)
            if api.delete(path, uid=str(existing["metadata"]["uid"])):
                removed.append(ref)
    return removed


def metadata_patch(old: AddedMetadata | None, new: AddedMetadata | None) -> Object:
    """Return the merge patch for an object's `metadata` that replaces the `old` entries with the `new` ones."""
    old = old or {}
    new = new or {}
    return {key: {**dict.fromkeys(old.get(key, ())), **new.get(key, {})} for key in {*old, *new}}


def replace_added_metadata(
    api: Api, namespace: str, found: Collection[ObjectRef], owners: Collection[str], old: AddedMetadata | None
) -> None:
    """Replace `old` with the added metadata of `api` on the objects of `owners`: PVCs and the kinds in `found`.

    Idempotent. On one of Pulumi's objects, a third value is kept: it comes from a more specific key of the spec.
    """
    patch = metadata_patch(old, api.added_metadata)
    for kind in sorted({("v1", "PersistentVolumeClaim"), *((ref.api_version, ref.kind) for ref in found)}):
        collection = kind_path(*kind, namespace)
        try:
            items = api.items(collection, metadata_only=True)
        except ApiForbiddenError:  # The deployer of an instance without volumes needs no access to PVCs.
            continue
        for item in items:
            if owner_of(item) in owners:
                own = _without_overridden(patch, item, old or {}) if annotation_of(item, FORCE_ANNOTATION) else patch
                with suppress(ApiNotFoundError):
                    api.merge(f"{collection}/{item['metadata']['name']}", {"metadata": own})


def _without_overridden(patch: Object, item: Object, old: AddedMetadata) -> Object:
    def is_overridden(field: str, key: str) -> bool:
        return (item["metadata"].get(field) or {}).get(key) not in (None, old.get(field, {}).get(key))

    return {
        field: {key: value for key, value in entries.items() if not is_overridden(field, key)}
        for field, entries in patch.items()
    }


def kind_path(api_version: str, kind: str, namespace: str, name: str | None = None) -> str:
    """Return the API path of an object, or of its collection. All kinds in an instance have regular plurals."""
    plural = f"{kind.lower()[:-1]}ies" if kind.endswith("y") else f"{kind.lower()}s"
    return path_of(api_version, plural, None if kind in CLUSTER_SCOPED else namespace, name)


#: The one field that a former manager keeps. If an object had no manager, the API server would add one for all fields.
_MARK: Object = {"f:metadata": {"f:annotations": {f"f:{OWNER_ANNOTATION}": {}}}}

#: Workload fields. Every manager that applied the whole object owns the selector; the latest also owns the revision.
_SELECTOR = ("f:spec", "f:selector")
_REVISION = ("f:spec", "f:template", "f:metadata", "f:annotations", f"f:{REVISION_ANNOTATION}")


def release_fields(api: Api, namespace: str, found: Mapping[ObjectRef, Object]) -> None:
    """Release the fields that Pulumi's former field managers own, without changing their values. Idempotent.

    Use this only for objects that are not in Pulumi's state. Raises KubeError if a request fails.

    Pulumi's Kubernetes provider applies each object under a random manager name that is stored only in Pulumi's state.
    If that state is lost, or Pulumi is killed before saving the name, it picks a new one. The former manager would then
    keep all its fields in place forever.
    """
    for ref, item in sorted(found.items()):
        managers: list[Object] = item["metadata"].get("managedFields") or []
        released = [{**entry, "fieldsV1": _MARK} if is_pulumi_manager(entry) else entry for entry in managers]
        if released != managers and not terminating(item):
            path = kind_path(ref.api_version, ref.kind, namespace, ref.name)
            api.merge(path, {"metadata": {"managedFields": released}})


def prune_stale_managed_fields(api: Api, namespace: str, workloads: Iterable[Object]) -> None:
    """Remove the workload fields that only a former Pulumi field manager owns. Idempotent.

    A former manager is recognizable once the Pod template has changed, because it no longer owns the revision
    annotation. Until then, the managers' fields do not differ. Raises KubeError if a request fails.
    """
    for workload in workloads:
        name = str(workload["metadata"]["name"])
        managers: list[Object] = workload["metadata"].get("managedFields") or []
        full_managers = [entry for entry in managers if is_pulumi_manager(entry) and owns(entry, _SELECTOR)]
        previous = [str(entry["manager"]) for entry in full_managers if not owns(entry, _REVISION)]
        if len(previous) == len(full_managers):
            continue
        minimal: Object = {
            "apiVersion": "apps/v1",
            "kind": str(kind_of(workload)),
            "metadata": {"name": name, "namespace": namespace},
        }
        # `volumeClaimTemplates` is immutable, and the current manager may not own it: Pulumi omits ignored fields.
        if claims := workload["spec"].get("volumeClaimTemplates"):
            minimal["spec"] = {"volumeClaimTemplates": claims}
        for manager in previous:
            api.apply(workload_path(kind_of(workload), namespace, name), minimal, manager=manager)


#: Longer than the termination grace period of a server with a volume.
DELETION_TIMEOUT_S = 180.0
_POLL_S = 0.5


def terminating_objects(found: Mapping[ObjectRef, Object]) -> list[ObjectRef]:
    """Return the terminating objects, sorted.

    PVCs of the StatefulSets in `found` are excluded. Such a PVC is deleted only with its Pod, so the rolling update has
    to release it.
    """
    workloads = {ref.name for ref in found if ref.kind == "StatefulSet"}
    deleting = [ref for ref, item in found.items() if terminating(item)]
    return sorted(ref for ref in deleting if not is_claim_of(ref, workloads))


def wait_for_deletion(
    api: Api,
    namespace: str,
    found: Mapping[ObjectRef, Object],
    operation: Operation,
    timeout_s: float = DELETION_TIMEOUT_S,
) -> None:
    """Wait until none of the objects is terminating, and report progress. Read-only.

    `found` is a recent result of `find`. The API server is polled only if it contains a terminating object. Raises
    ApiError after `timeout_s` seconds.

    The API server accepts an update to a terminating object and still deletes it. A StatefulSet that is waiting for its
    Pods to stop would appear to be created, and disappear a moment later.
    """
    if not terminating_objects(found):
        return
    poll = Poll("terminating objects to be deleted", timeout_s, _POLL_S, operation)
    listing = ""
    for _ in poll:
        if not (remaining := terminating_objects(find_objects(api, namespace, list(found)))):
            return
        listing = join_names([f"{ref.kind} {ref.name}" for ref in remaining], 4)
        poll.description = f"terminating objects to be deleted: {listing}"
    raise ApiError(
        f"cannot recreate objects that are still terminating after {timeout_s:.0f} s: {listing}",
        where=f"namespace {namespace}",
        remedy=f"Find the Pods that do not stop with `kubectl -n {namespace} get pods -o wide`. If their node "
        "is permanently lost, run `kubectl delete node`. Then run `pulumi up` again.",
    )
