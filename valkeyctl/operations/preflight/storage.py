"""Storage checks: PVC growth in place, StorageClasses, and volumes that are not in Pulumi's state.

Changes are validated against the existing objects, with server-side dry runs.
The old inputs are not reliable: the API server may have rejected that change, or Pulumi's state may have been lost. The
size in the spec is a minimum: a PVC that a user or an autoscaler has expanded keeps its size (ADR 0006).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import member_of_host
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError, ApiInvalidError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import sentinel_set_name, workload_name
from valkeyctl.kube.ownership import PLURALS, ObjectRef
from valkeyctl.kube.pods.volumes import Claim, read_claims
from valkeyctl.kube.records.storage import Storage, storage_from
from valkeyctl.operations.preflight.desired import claims_of
from valkeyctl.operations.props import InstanceRef, Props, instance_ref_of
from valkeyctl.operations.session import kube_client

#: For each kind of storage: input key, stack config path, owner (for messages), and whether it is the Sentinels'.
STORAGES = (
    ("storage", "persistence", "the servers", False),
    ("sentinel_storage", "sentinel.persistence", "the Sentinels", True),
)
_CLAIM, _SET = "PersistentVolumeClaim", "StatefulSet"
#: Rejections by RBAC or by a webhook without dry-run support. They say nothing about the change itself.
_DRY_RUN_UNAVAILABLE = re.compile("cannot patch resource|support dry run")


def _read_claims(ref: InstanceRef, objects: Collection[ObjectRef], *, for_sentinels: bool) -> list[Claim]:
    """Return the PVCs among `objects` that exist and are not terminating. Raises KubeError."""
    wanted = set(_paths(ref, objects, _CLAIM, for_sentinels=for_sentinels))
    claims = read_claims(kube_client(ref), ref.namespace).values() if wanted else ()
    return [claim for claim in claims if claim.path in wanted and not claim.terminating]


def _to_resize(claims: Sequence[Claim], before: Storage, after: Storage) -> list[Claim]:
    """Return the PVCs whose request must change: smaller ones, and those that a previous spec made larger.

    Kubernetes allows a request to be lowered after a failed expansion.
    """
    old, new = quantity(before.size), quantity(after.size)
    return [claim for claim in claims if quantity(claim.size) < new or new < quantity(claim.size) <= old]


def pending_resizes(ref: InstanceRef, olds: Props, news: Props, objects: Collection[ObjectRef]) -> dict[Claim, str]:
    """Return the PVCs that the update must resize, each with its new size. Read-only. Raises KubeError.

    An unbound PVC cannot be resized, so it is left to a later update. An outdated one is replaced instead.
    """
    return {
        claim: str(after["size"])
        for key, _, _, for_sentinels in STORAGES
        if (after := news.get(key))
        for claim in _to_resize(
            _read_claims(ref, objects, for_sentinels=for_sentinels),
            storage_from(olds.get(key) or after),
            storage_from(after),
        )
        if not claim.pending and not claim.outdated
    }


def larger_claims(ref: InstanceRef, news: Props, objects: Collection[ObjectRef]) -> dict[str, str]:
    """Return the size of each existing PVC that is larger than the spec, by name. Read-only. Raises KubeError."""
    return {
        claim.name: claim.size
        for key, _, _, for_sentinels in STORAGES
        if (desired := news.get(key))
        for claim in _read_claims(ref, objects, for_sentinels=for_sentinels)
        if quantity(claim.size) > quantity(desired["size"])
    }


def resize(api: Api, claim: Claim, size: str) -> None:
    """Request a new size for a PVC, without waiting for the volume to grow. Idempotent. Raises KubeError."""
    api.merge(claim.path, {"spec": _size_spec(size)})


def resizes_in_place(props: Props, claims: Sequence[Claim], before: Storage, after: Storage, where: str) -> bool:
    """Return whether a dry run shows that the PVCs accept the size of `after`. Otherwise they must be replaced.

    The PVCs may never have had the size in `before`, so an apparent shrink can be valid. Raises ChangeRefusedError if
    bound PVCs cannot grow as desired, or KubeError.
    """
    claims = [claim for claim in claims if claim.name in claims_of(props)]
    resized = _to_resize(claims, before, after)
    if any(claim.pending for claim in resized) or any(claim.outdated for claim in claims):
        return False
    grows = quantity(after.size) > quantity(before.size)
    refusal = _dry_run_resize(kube_client(instance_ref_of(props)), resized, after.size, grows=grows)
    if refusal and grows:
        raise ChangeRefusedError(
            f"cannot expand the volumes from {before.size} to {after.size}",
            where=f"{where}.size",
            cause=refusal,
            remedy=f"Fix the cause, restore the size to {before.size}, or move to another `storageClassName`.",
        )
    return not refusal


def refuse_mismatch_with_existing(ref: InstanceRef, news: Props, existing_objects: Collection[ObjectRef]) -> None:
    """Refuse storage that differs from the StatefulSets and PVCs in `existing_objects`, which Pulumi's state lacks.

    Pulumi would apply them as new objects, and fail partway through. Raises ChangeRefusedError or KubeError.
    """
    api = kube_client(ref)
    outdated: list[str] = []
    for key, where, used_by, for_sentinels in STORAGES:
        desired = news.get(key) or None
        for path in _paths(ref, existing_objects, _SET, for_sentinels=for_sentinels):
            templates = api.get(path)["spec"].get("volumeClaimTemplates")
            if bool(templates) != bool(desired):
                raise ChangeRefusedError(
                    f"cannot {'add' if desired else 'remove'} persistence for {used_by} while adopting them",
                    where=where,
                    cause=f"StatefulSet {path.rpartition('/')[2]} exists, but is not in Pulumi's state",
                    remedy=f"Run `pulumi up` with the previous `{where}` first, and then change it.",
                )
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


def _dry_run_resize(api: Api, claims: Sequence[Claim], size: str, *, grows: bool) -> str:
    """Return the API server's objection to giving each PVC the `size`, or "" if it has none."""
    # If the dry run is unavailable, allow growth, whose failure the update would report, and refuse shrinking.
    fallback = "" if grows else "a dry run is unavailable, so the new size cannot be verified"
    refusals = (_dry_run_patch(api, one.path, _size_spec(size), if_unavailable=fallback) for one in claims)
    if refusal := next(filter(None, refusals), ""):
        return refusal
    if not grows or len(claims) < 2:
        return ""
    # Each PVC may fit the quota while all together do not. Some would then grow irreversibly, so test the total.
    growth = sum(quantity(size) - quantity(claim.size) for claim in claims)
    total_refusal = _dry_run_patch(api, claims[0].path, _size_spec(str(int(quantity(claims[0].size) + growth))))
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


_DEFAULT_CLASS_ANNOTATIONS = (
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
)


def missing_classes(api: Api, olds: Props, news: Props) -> Iterator[str]:
    """Yield a warning for each missing StorageClass that new volumes need. Read-only.

    Takes the properties of a `Preflight`. Yields nothing if RBAC forbids listing StorageClasses. Raises KubeError.

    This is only a warning: PersistentVolumes may have been created by hand with a class name that has no StorageClass,
    or the same program may create the class later.
    """
    new = {
        where: news[key]
        for key, where, *_ in STORAGES
        if news.get(key)
        and (not olds.get(key) or olds[key].get("storageClassName") != news[key].get("storageClassName"))
    }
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
