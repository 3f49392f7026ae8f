"""Storage checks: PVC growth, StorageClasses, and volumes left by a failed first update.

Changes are validated against the existing objects, with server-side dry runs.
The old inputs are not reliable: the API server may have rejected that change, or Pulumi's state may have been lost. The
size in the spec is a minimum: a PVC that a user or an autoscaler has expanded keeps its size (ADR 0006).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from valkeyctl.dataplane.model import member_of_host
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError, ApiInvalidError
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.labels import sentinel_set_name, status_name, workload_name
from valkeyctl.kube.ownership import PLURALS, ObjectRef, find_objects
from valkeyctl.kube.records.status import read_status
from valkeyctl.operations.memory.quantity import quantity
from valkeyctl.operations.preflight.immutable import ChangeRefusedError, refuse_storage_difference
from valkeyctl.operations.props import InstanceRef, Props
from valkeyctl.operations.session import kube_client

#: For each kind of storage: input key, stack config path, owner (for messages), and whether it is the Sentinels'.
_STORAGES = (
    ("storage", "persistence", "the servers", False),
    ("sentinel_storage", "sentinel.persistence", "the Sentinels", True),
)
_CLAIM, _SET = "PersistentVolumeClaim", "StatefulSet"
#: Rejections by RBAC or by a webhook without dry-run support. They say nothing about the change itself.
_DRY_RUN_UNAVAILABLE = re.compile("cannot patch resource|support dry run")


@dataclass(frozen=True)
class Claim:
    """An existing PVC. `size` is the quantity that it requests, and `pending` means that it has no volume yet."""

    name: str
    path: str
    size: str
    pending: bool

    @property
    def size_bytes(self) -> int:
        """Return the requested size in bytes."""
        return int(quantity(self.size))


def _read_claims(ref: InstanceRef, objects: Collection[ObjectRef], *, for_sentinels: bool) -> list[Claim]:
    """Return the PVCs among `objects` that exist and are not terminating. Raises KubeError."""
    wanted, claims = set(_paths(ref, objects, _CLAIM, for_sentinels=for_sentinels)), list[Claim]()
    collection = path_of("v1", PLURALS[_CLAIM], ref.namespace)
    for item in kube_client(ref).items(collection) if wanted else ():
        name = str(item["metadata"]["name"])
        if f"{collection}/{name}" in wanted and not terminating(item):
            size, phase = item["spec"]["resources"]["requests"]["storage"], (item.get("status") or {}).get("phase")
            claims.append(Claim(name, f"{collection}/{name}", str(size), pending=phase == "Pending"))
    return claims


def _to_resize(claims: Sequence[Claim], before: Mapping[str, Any], after: Mapping[str, Any]) -> list[Claim]:
    """Return the PVCs whose request must change: smaller ones, and those that a previous spec made larger.

    Kubernetes allows a request to be lowered after a failed expansion.
    """
    old, new = int(before["bytes"]), int(after["bytes"])
    return [claim for claim in claims if claim.size_bytes < new or new < claim.size_bytes <= old]


def pending_resizes(ref: InstanceRef, olds: Props, news: Props, objects: Collection[ObjectRef]) -> dict[Claim, str]:
    """Return the PVCs that the update must resize, each with its new size. Read-only. Raises KubeError.

    An unbound PVC cannot be resized, so it is left to a later update.
    """
    return {
        claim: str(after["size"])
        for key, _, _, for_sentinels in _STORAGES
        if (after := news.get(key))
        for claim in _to_resize(_read_claims(ref, objects, for_sentinels=for_sentinels), olds.get(key) or after, after)
        if not claim.pending
    }


def larger_claims(ref: InstanceRef, news: Props, objects: Collection[ObjectRef]) -> dict[str, str]:
    """Return the size of each existing PVC that is larger than the spec, by name. Read-only. Raises KubeError."""
    return {
        claim.name: claim.size
        for key, _, _, for_sentinels in _STORAGES
        if (desired := news.get(key))
        for claim in _read_claims(ref, objects, for_sentinels=for_sentinels)
        if claim.size_bytes > int(desired["bytes"])
    }


def resize(api: Api, claim: Claim, size: str) -> None:
    """Request a new size for a PVC, without waiting for the volume to grow. Idempotent. Raises KubeError."""
    api.merge(claim.path, {"spec": _size_spec(size)})


def with_accepted_sizes(ref: InstanceRef, olds: Props, news: Props, objects: Collection[ObjectRef]) -> Props:
    """Return the old inputs, with the new size wherever a dry run shows that the PVCs accept it.

    The PVCs may never have had the size in the old inputs, so an apparent shrink can be valid. `objects` are all
    objects of the instance. Raises ChangeRefusedError if the PVCs cannot grow as desired, or KubeError.
    """
    adjusted = dict(olds)
    for key, where, _, for_sentinels in _STORAGES:
        before, after = olds.get(key), news.get(key)
        if not before or not after or int(before["bytes"]) == int(after["bytes"]):
            continue
        claims = _read_claims(ref, objects, for_sentinels=for_sentinels)
        grows = int(after["bytes"]) > int(before["bytes"])
        refusal = _dry_run_resize(kube_client(ref), _to_resize(claims, before, after), after, grows=grows)
        if not refusal:
            adjusted[key] = {**before, "size": after["size"], "bytes": after["bytes"]}
        elif grows:
            if for_sentinels:
                _refuse_if_all_pending(ref, claims, where)
            raise ChangeRefusedError(
                f"cannot expand the volumes from {before['size']} to {after['size']}",
                where=f"{where}.size",
                cause=refusal,
                remedy=f"Fix the cause, or restore the size to {before['size']}.",
            )
    return adjusted


def _refuse_if_all_pending(ref: InstanceRef, claims: Sequence[Claim], where: str) -> None:
    """Raise ChangeRefusedError, naming what to delete, if all Sentinel PVCs are Pending. An unbound PVC cannot grow."""
    if not all(claim.pending for claim in claims):
        return
    targets = " ".join(f"pvc/{claim.name}" for claim in claims)
    raise ChangeRefusedError(
        "cannot expand the volumes",
        cause="all PVCs are Pending: their StorageClass has provisioned no volume of the previous size",
        where=f"{where}.size",
        remedy=f"Run `kubectl -n {ref.namespace} delete sts/{sentinel_set_name(ref.instance)} {targets}`, and then "
        "`pulumi up --refresh` to recreate them.",
    )


def refuse_mismatch_with_existing(ref: InstanceRef, news: Props, existing_objects: Collection[ObjectRef]) -> None:
    """Refuse storage that differs from the StatefulSets and PVCs in `existing_objects`, which Pulumi's state lacks.

    Pulumi would apply them as new objects, and fail partway through. Raises ChangeRefusedError or KubeError.
    """
    api = kube_client(ref)
    outdated: list[str] = []
    for key, where, used_by, for_sentinels in _STORAGES:
        desired = news.get(key) or None
        for path in _paths(ref, existing_objects, _SET, for_sentinels=for_sentinels):
            templates = api.get(path)["spec"].get("volumeClaimTemplates")
            refuse_storage_difference((desired or {}) if templates else None, desired, where, used_by)
            if (
                templates
                and desired
                and _dry_run_patch(
                    api, path, {"volumeClaimTemplates": [_desired_claim_template(desired, templates[0])]}
                )
            ):
                outdated.append(path.rpartition("/")[2])
        if desired:
            claims = _read_claims(ref, existing_objects, for_sentinels=for_sentinels)
            _refuse_mismatched_claims(ref, claims, desired, where)
    if outdated:
        raise ChangeRefusedError(
            f"cannot adopt StatefulSet {', '.join(outdated)}, which is not in Pulumi's state",
            cause="its volumeClaimTemplates are immutable, and have another size or StorageClass than the spec",
            where="persistence",
            remedy=f"Run `kubectl -n {ref.namespace} delete sts {' '.join(outdated)} --cascade=orphan`, which keeps "
            "all Pods and PVCs, and then `pulumi up` to recreate the StatefulSet.",
        )


def refuse_without_last_primaries(ref: InstanceRef, replicas: int, last: Mapping[str, str]) -> None:
    """Refuse to recreate an instance without the member whose retained PVC has the newest data.

    `last` maps each shard to the Pod of its last primary, such as `{"s0": "sessions-s0-1"}`. No member waits for one
    that is not desired, so an older copy would become primary, or none could be elected. Shards that still have a
    StatefulSet are exempt, because a switchover precedes their scale-in. Raises ChangeRefusedError or KubeError.
    """
    api = kube_client(ref)
    for pod in last.values():
        member = member_of_host(ref.instance, pod)
        if member is None or member.ordinal <= replicas:
            continue
        claim, workload = f"data-{pod}", workload_name(ref.instance, member.shard)
        if api.find(path_of("apps/v1", "statefulsets", ref.namespace, workload)) is not None:
            continue
        if api.find(path_of("v1", PLURALS[_CLAIM], ref.namespace, claim)) is None:
            continue
        raise ChangeRefusedError(
            f"cannot recreate the instance with `replicas: {replicas}`: an older copy of the data would become primary",
            where="replicas",
            cause=f"{member} was the primary when the instance was destroyed, and its PVC {claim} has the newest data",
            remedy=f"Set `replicas: {member.ordinal}`, and scale in with a later `pulumi up`, which switches over "
            "first. To discard that data, delete the PVC.",
        )


def _refuse_mismatched_claims(
    ref: InstanceRef, claims: Sequence[Claim], desired: Mapping[str, Any], where: str
) -> None:
    for claim in claims:
        size = max(claim.size, desired["size"], key=quantity)
        if refusal := _dry_run_patch(kube_client(ref), claim.path, _spec({**desired, "size": size})):
            raise ChangeRefusedError(
                "an existing PVC of this instance cannot be changed to match the spec",
                where=where,
                cause=refusal,
                remedy=f"Set the size and StorageClass that `kubectl -n {ref.namespace} get pvc` shows.",
            )


def _dry_run_resize(api: Api, claims: Sequence[Claim], after: Mapping[str, Any], *, grows: bool) -> str:
    """Return the API server's objection to giving each PVC the size in `after`, or "" if it has none."""
    # If the dry run is unavailable, allow growth, whose failure the update would report, and refuse shrinking.
    fallback = "" if grows else "a dry run is unavailable, so the new size cannot be verified"
    refusals = (_dry_run_patch(api, one.path, _size_spec(after["size"]), if_unavailable=fallback) for one in claims)
    if refusal := next(filter(None, refusals), ""):
        return refusal
    if not grows or len(claims) < 2:
        return ""
    # Each PVC may fit the quota while all together do not. Some would then grow irreversibly, so test the total.
    growth = sum(int(after["bytes"]) - claim.size_bytes for claim in claims)
    total_refusal = _dry_run_patch(api, claims[0].path, _size_spec(str(claims[0].size_bytes + growth)))
    return total_refusal if "exceeded quota" in total_refusal else ""


def _dry_run_patch(api: Api, path: str, spec: Object, *, if_unavailable: str = "") -> str:
    """Dry-run a patch of an object's `spec`, and return the API server's objection, or "" if it has none.

    Returns `if_unavailable` if the dry run is unavailable.
    """
    try:
        api.merge(f"{path}?dryRun=All", {"spec": spec})
    except (ApiForbiddenError, ApiInvalidError) as error:
        return if_unavailable if _DRY_RUN_UNAVAILABLE.search(error.cause) else error.problem
    return ""


def _paths(ref: InstanceRef, existing_objects: Collection[ObjectRef], kind: str, *, for_sentinels: bool) -> list[str]:
    """Return the API paths of the objects of one kind, for either the instance's own Sentinels or its servers."""
    sentinel_set = sentinel_set_name(ref.instance)
    names = sorted(
        obj.name for obj in existing_objects if obj.kind == kind and (sentinel_set in obj.name) is for_sentinels
    )
    version = "v1" if kind == _CLAIM else "apps/v1"
    return [path_of(version, PLURALS[kind], ref.namespace, name) for name in names]


def _size_spec(size: str) -> Object:
    return {"resources": {"requests": {"storage": size}}}


def _spec(desired: Mapping[str, Any]) -> Object:
    class_name = desired.get("storageClassName")
    return {**_size_spec(desired["size"]), **({"storageClassName": class_name} if class_name else {})}


def _desired_claim_template(desired: Mapping[str, Any], template: Object) -> Object:
    """Return a claim template with the desired size and StorageClass. An unset class is removed from it."""
    kept = {key: value for key, value in template["spec"].items() if key != "storageClassName"}
    return {**template, "spec": {**kept, **_spec(desired)}}


_CONFIG_PATHS = {"storage": "persistence", "sentinel_storage": "sentinel.persistence"}
_DEFAULT_CLASS_ANNOTATIONS = (
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
)


def missing_classes(api: Api, olds: Props, news: Props) -> Iterator[str]:
    """Yield a warning for each missing StorageClass that newly added storage needs. Read-only.

    Takes the properties of a `Preflight`. Yields nothing if RBAC forbids listing StorageClasses. Raises KubeError.

    This is only a warning: PersistentVolumes may have been created by hand with a class name that has no StorageClass,
    or the same program may create the class later.
    """
    new = {where: news[key] for key, where in _CONFIG_PATHS.items() if news.get(key) and not olds.get(key)}
    if not new:
        return
    try:
        classes = api.items(path_of("storage.k8s.io/v1", "storageclasses"))
    except ApiForbiddenError:
        return
    names = ", ".join(sorted(str(obj["metadata"]["name"]) for obj in classes)) or "none"
    for where, storage in new.items():
        if missing := missing_class(str(storage.get("storageClassName") or ""), classes):
            yield (
                f"{where}.storageClassName: the Kubernetes cluster has no {missing} (available: {names}). Unless "
                "matching PersistentVolumes were created manually, the PVCs will stay Pending and `pulumi up` will "
                "time out."
            )


def missing_class(name: str, classes: Sequence[Object]) -> str:
    """Describe the missing StorageClass, or return "" if it exists. An empty `name` means the default class."""
    metadata = [obj["metadata"] for obj in classes]
    if name:
        return "" if any(obj["name"] == name for obj in metadata) else f"StorageClass '{name}'"
    has_default = any(
        (obj.get("annotations") or {}).get(annotation) == "true"
        for obj in metadata
        for annotation in _DEFAULT_CLASS_ANNOTATIONS
    )
    return "" if has_default else "default StorageClass, and none is specified"


#: The kinds whose storage settings are immutable, with their kubectl short names.
_IMMUTABLE_KINDS = {"StatefulSet": "sts", "PersistentVolumeClaim": "pvc"}


def refuse_unless_deleted(ref: InstanceRef, objects: Collection[ObjectRef], refused: ChangeRefusedError) -> None:
    """Allow a `refused` storage change if the instance was never Ready and its StatefulSets and PVCs are gone.

    The user must delete those by hand. Pulumi would have to replace them, which `protect` forbids and which would leave
    a retained PVC unchanged. After a manual deletion, a refresh finds them missing and the update recreates them.
    `objects` are all objects of the instance.

    Raises `refused` if the instance may have been Ready, a ChangeRefusedError that names what to delete if objects
    remain, or KubeError.
    """
    leftovers = _leftovers(ref, objects)
    if leftovers is None:
        raise refused
    if leftovers:
        targets = " ".join(f"{_IMMUTABLE_KINDS[obj.kind]}/{obj.name}" for obj in leftovers)
        raise ChangeRefusedError(
            "cannot change the storage of the objects that the first `pulumi up` created",
            where=refused.where,
            cause="the storage settings of StatefulSets and PVCs are immutable",
            remedy="The instance was never Ready. To discard any data written to it, run `kubectl -n "
            f"{ref.namespace} delete {targets}`, and then `pulumi up --refresh` to recreate the objects.",
        )


def _leftovers(ref: InstanceRef, objects: Collection[ObjectRef]) -> Sequence[ObjectRef] | None:
    """Return the StatefulSets and PVCs created for an instance that was never Ready, or None if it may have been.

    PVCs older than the status are excluded, because they may hold the data of an earlier instance of the same name.
    """
    api = kube_client(ref)
    status = read_status(api, ref.namespace, ref.instance)
    status_map = api.find(path_of("v1", "configmaps", ref.namespace, status_name(ref.instance)))
    if status is None or status.formed or status_map is None:
        return None
    existing = find_objects(api, ref.namespace, [obj for obj in objects if obj.kind in _IMMUTABLE_KINDS])
    preexisting = {obj for obj, item in existing.items() if _created_at(item) < _created_at(status_map)}
    # A StatefulSet older than the status means that the original status, with its history, was deleted.
    return None if any(obj.kind == "StatefulSet" for obj in preexisting) else sorted(existing.keys() - preexisting)


def _created_at(item: Object) -> str:
    """Return the creation timestamp, which has a resolution of one second and sorts as a string."""
    return str(item["metadata"].get("creationTimestamp") or "")
