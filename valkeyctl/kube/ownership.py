"""Writes that respect ownership: owner checks, field managers, terminating objects and the bundle's ConfigMap."""

from __future__ import annotations

import base64
import binascii
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from valkeyctl.kube.client import Api, Object, path_of, terminating
from valkeyctl.kube.errors import ApiConflict, ApiError, ApiNotFound, OwnedByOthers
from valkeyctl.kube.labels import OWNER_ANNOTATION, REVISION_ANNOTATION

# ----------------------------------------------------------------------------------------------------------------------
# Whose objects are these? Server-side apply would adopt somebody else's without a word.

#: The plural names of what an instance is made of; anything else is looked up in the API's own list.
PLURALS: Mapping[str, str] = {
    "ConfigMap": "configmaps",
    "EndpointSlice": "endpointslices",
    "Lease": "leases",
    "NetworkPolicy": "networkpolicies",
    "PersistentVolumeClaim": "persistentvolumeclaims",
    "PodDisruptionBudget": "poddisruptionbudgets",
    "Role": "roles",
    "RoleBinding": "rolebindings",
    "Secret": "secrets",
    "Service": "services",
    "ServiceAccount": "serviceaccounts",
    "StatefulSet": "statefulsets",
}
_AT_ONCE = 4


@dataclass(frozen=True, order=True)
class Wanted:
    """An object that an instance is going to write."""

    api_version: str
    kind: str
    name: str


@dataclass(frozen=True)
class Foreign:
    """An object that exists and is not ours; `owner` is "" where it carries none."""

    wanted: Wanted
    owner: str

    def __str__(self) -> str:
        return f"{self.wanted.kind} {self.wanted.name} " + (f"of {self.owner}" if self.owner else "(without owner)")


def foreign(wanted: Iterable[Wanted], found: Mapping[Wanted, Object], owners: Collection[str]) -> list[Foreign]:
    """Those of `wanted` that exist in `found` and belong to none of `owners`. Pure."""
    workloads = {one.name for one, item in found.items() if one.kind == "StatefulSet" and owner_of(item) in owners}
    result: list[Foreign] = []
    for one in wanted:
        known = found.get(one)
        if known is not None:
            owner = owner_of(known)
            if owner not in owners and not (owner == "" and made_for(one, workloads)):
                result.append(Foreign(one, owner))
    return result


def made_for(one: Wanted, workloads: Collection[str]) -> bool:
    """Whether it is a claim of one of these StatefulSets, `<template>-<StatefulSet>-<ordinal>`.

    Where a claim was deleted by hand, the StatefulSets' controller makes another one for the next Pod, and gives it no
    owner.
    """
    workload, _, ordinal = one.name.partition("-")[2].rpartition("-")
    return one.kind == "PersistentVolumeClaim" and ordinal.isdecimal() and workload in workloads


def owner_of(known: Object) -> str:
    """The owner that an object carries, "" for none."""
    return str((known["metadata"].get("annotations") or {}).get(OWNER_ANNOTATION) or "")


def find(api: Api, namespace: str, wanted: Collection[Wanted]) -> dict[Wanted, Object]:
    """Those of the wanted objects that exist, with their metadata: one request for each kind, a few at once."""
    kinds = sorted({(one.api_version, one.kind) for one in wanted})

    def listed(kind: tuple[str, str]) -> dict[Wanted, Object]:
        path = path_of(kind[0], plural_of(api, *kind), namespace)
        try:
            items = api.items(path, metadata_only=True)
        except ApiNotFound:
            return {}
        return {Wanted(*kind, str(item["metadata"]["name"])): item for item in items}

    with ThreadPoolExecutor(max_workers=_AT_ONCE) as pool:
        every = list(pool.map(listed, kinds))
    names = set(wanted)
    return {one: item for found in every for one, item in found.items() if one in names}


def refuse_foreign(
    api: Api, namespace: str, wanted: Collection[Wanted], owners: Collection[str]
) -> Mapping[Wanted, Object]:
    """Raises OwnedByOthers, naming each, where one of the objects exists and is not ours; else those that exist.

    Writes nothing.
    """
    found = find(api, namespace, wanted)
    others = foreign(sorted(set(wanted)), found, owners)
    if not others:
        return found
    named = ", ".join(str(one) for one in others[:10]) + (f" and {len(others) - 10} more" if len(others) > 10 else "")
    each = " ".join(f"{one.wanted.kind.lower()}/{one.wanted.name}" for one in others)
    mine = next(iter(owners), "")
    raise OwnedByOthers(
        f"namespace {namespace} already holds what this instance would write: {named}",
        remedy="Choose another name or namespace, or delete them. To hand them over on purpose, kubectl -n "
        f"{namespace} annotate {each} --overwrite {OWNER_ANNOTATION}={mine}",
    )


def remove_owned(api: Api, namespace: str, wanted: Collection[Wanted], owners: Collection[str]) -> list[Wanted]:
    """Deletes those of the objects that exist and are one of the owners'; returns them. Idempotent.

    Not those that are being deleted: they go when what they wait for, the Pods of a StatefulSet, has gone.
    """
    removed: list[Wanted] = []
    for one, known in sorted(find(api, namespace, wanted).items(), key=lambda item: item[0]):
        if owner_of(known) in owners and not terminating(known):
            path = path_of(one.api_version, plural_of(api, one.api_version, one.kind), namespace, one.name)
            if api.delete(path, uid=str(known["metadata"]["uid"])):
                removed.append(one)
    return removed


def plural_of(api: Api, api_version: str, kind: str) -> str:
    """The plural name under which the API serves a kind."""
    known = PLURALS.get(kind)
    if known:
        return known
    root = f"/api/{api_version}" if "/" not in api_version else f"/apis/{api_version}"
    for resource in api.get(root).get("resources") or []:
        if resource.get("kind") == kind and "/" not in str(resource.get("name")):
            return str(resource["name"])
    raise ApiNotFound(f"the API server knows no {kind} in {api_version}")


# ----------------------------------------------------------------------------------------------------------------------
# Whose fields are these? Server-side apply removes what is no longer declared only where nobody else owns it, too.
#
# Pulumi's Kubernetes provider applies each object under a random name that stands in its state alone. Without that
# state, or where it was killed before it wrote the name down, it takes another one, and the former would keep every
# field in place for good.

_PULUMI = "pulumi-kubernetes-"
#: What a former name keeps. Not nothing: to an object without any manager the API server adds one for all its fields.
_MARK: Object = {"f:metadata": {"f:annotations": {f"f:{OWNER_ANNOTATION}": {}}}}

#: Fields of a StatefulSet: whoever declares all of it owns the first, and who did so last the second.
_SELECTOR = ("f:spec", "f:selector")
_REVISION = ("f:spec", "f:template", "f:metadata", "f:annotations", f"f:{REVISION_ANNOTATION}")


def release_fields(api: Api, namespace: str, found: Mapping[Wanted, Object]) -> None:
    """Has Pulumi's former names let go of the fields of these objects, none of which changes. Idempotent.

    Only for objects that Pulumi has no state of. Errors: the API's.
    """
    for one, item in sorted(found.items(), key=lambda pair: pair[0]):
        managers: list[Object] = item["metadata"].get("managedFields") or []
        released = [{**each, "fieldsV1": _MARK} if _is_pulumis(each) else each for each in managers]
        if released != managers and not terminating(item):
            path = path_of(one.api_version, plural_of(api, one.api_version, one.kind), namespace, one.name)
            api.merge(path, {"metadata": {"managedFields": released}})


def drop_former_fields(api: Api, namespace: str, workloads: Iterable[Object]) -> None:
    """Takes out of StatefulSets what only a former name of Pulumi's still declares. Idempotent.

    Which name is a former one shows as soon as the Pod template has changed: the revision in it is the other's then.
    Until that nothing differs. Errors: the API's.
    """
    for one in workloads:
        name = str(one["metadata"]["name"])
        managers: list[Object] = one["metadata"].get("managedFields") or []
        whole = [each for each in managers if _is_pulumis(each) and _owns(each, _SELECTOR)]
        former = [str(each["manager"]) for each in whole if not _owns(each, _REVISION)]
        if len(former) == len(whole):
            continue
        nothing: Object = {
            "apiVersion": "apps/v1",
            "kind": "StatefulSet",
            "metadata": {"name": name, "namespace": namespace},
        }
        # These can't be taken out, and the present name may not declare them: Pulumi leaves out what it is to ignore.
        if claims := one["spec"].get("volumeClaimTemplates"):
            nothing["spec"] = {"volumeClaimTemplates": claims}
        for manager in former:
            api.apply(path_of("apps/v1", "statefulsets", namespace, name), nothing, manager=manager)


def _owns(manager: Object, field: Iterable[str]) -> bool:
    found: Object | None = manager.get("fieldsV1")
    for key in field:
        found = (found or {}).get(key)
    return found is not None


def _is_pulumis(manager: Object) -> bool:
    return manager.get("operation") == "Apply" and str(manager.get("manager")).startswith(_PULUMI)


# ----------------------------------------------------------------------------------------------------------------------
# What is being deleted and is to be written again: it must be gone first.
#
# The API server takes a change of an object that is on its way out, and then lets go of the object: a StatefulSet,
# which waits for its Pods to stop, would be "made" by such a write and gone a moment later.

#: Longer than a server with a disk may take to stop, by its Pod's grace period.
GONE_WAIT_S = 180.0
_POLL_S = 0.5


def leaving(found: Mapping[Wanted, Object]) -> list[Wanted]:
    """Those that are being deleted, in their order. Pure.

    A claim that the Pods of a StatefulSet still use goes only with the Pod, and so isn't waited for: it's the roll that
    lets it go.
    """
    workloads = {one.name for one in found if one.kind == "StatefulSet"}
    going = [one for one, item in found.items() if terminating(item)]
    return sorted(one for one in going if not made_for(one, workloads))


def wait_until_gone(
    api: Api,
    namespace: str,
    found: Mapping[Wanted, Object],
    progress: Callable[[str], None],
    wait_s: float = GONE_WAIT_S,
) -> None:
    """Waits until none of the objects is being deleted any more, and tells what is waited for. Writes nothing.

    `found`: what there was a moment ago; only where something of it goes is the API server asked again.
    Errors: ApiError where that takes longer than `wait_s` seconds. Idempotent.
    """
    deadline = time.monotonic() + wait_s
    while rest := leaving(found):
        named = ", ".join(f"{one.kind} {one.name}" for one in rest[:4]) + (" …" if len(rest) > 4 else "")
        if time.monotonic() >= deadline:
            raise ApiError(
                f"still being deleted after {wait_s:.0f} s, and to be made anew: {named}",
                where=f"namespace {namespace}",
                remedy=f"See what keeps it: `kubectl -n {namespace} get pods -o wide` shows Pods that don't stop (of a "
                "node that is gone for good, `kubectl delete node` frees them). Then run it again.",
            )
        progress(f"waiting until it is gone, as it is still being deleted: {named}")
        time.sleep(_POLL_S)
        found = find(api, namespace, list(found))


# ----------------------------------------------------------------------------------------------------------------------
# The ConfigMap that holds the agent bundle.

_ATTEMPTS = 3


def read_code(api: Api, namespace: str, name: str) -> Object | None:
    """Return the ConfigMap, or None if it does not exist. Raises KubeError if the request fails."""
    return api.find(path_of("v1", "configmaps", namespace, name))


def binary_file(config_map: Object | None, key: str) -> bytes:
    """Return the decoded `binaryData[key]`, or b"" if the ConfigMap or the key is missing or the value is invalid."""
    encoded = ((config_map or {}).get("binaryData") or {}).get(key) or ""
    try:
        return base64.b64decode(encoded, validate=True)
    except binascii.Error:
        return b""


def write_code(
    api: Api,
    namespace: str,
    name: str,
    *,
    files: Mapping[str, str],
    owners: Sequence[str],
    labels: Mapping[str, str],
) -> None:
    """Create or update the ConfigMap so that its `binaryData` has `files` (file name to base64). Idempotent.

    `owners` is the current owner followed by its former names. Raises OwnedByOthers if the ConfigMap exists with
    another owner, and KubeError if a request fails.
    """
    collection = path_of("v1", "configmaps", namespace)
    metadata: Object = {"labels": dict(labels), "annotations": {OWNER_ANNOTATION: owners[0]}}
    body: Object = {"apiVersion": "v1", "kind": "ConfigMap", "binaryData": dict(files)}
    for attempt in range(_ATTEMPTS):
        existing = read_code(api, namespace, name)
        try:
            if existing is None:
                api.create(collection, {**body, "metadata": {**metadata, "name": name, "namespace": namespace}})
            elif (owner := owner_of(existing)) in owners:
                # With the resourceVersion, a concurrent write causes a conflict, and the owner is checked again.
                version = {"resourceVersion": existing["metadata"]["resourceVersion"]}
                api.merge(f"{collection}/{name}", {**body, "metadata": {**metadata, **version}})
            else:
                cause = f"belongs to {owner}" if owner else f"has no {OWNER_ANNOTATION} annotation"
                raise OwnedByOthers(
                    f"cannot write the agent bundle: ConfigMap '{name}' exists and {cause}",
                    remedy="Delete the ConfigMap, or choose another name for the instance.",
                )
        except (ApiConflict, ApiNotFound):
            if attempt == _ATTEMPTS - 1:
                raise
        else:
            return
