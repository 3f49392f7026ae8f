"""Storage checks: PVC growth in place, StorageClasses, and volumes that are not in Pulumi's state.

Changes are validated against the existing objects, with server-side dry runs.
The old inputs are not reliable: the API server may have rejected that change, or Pulumi's state may have been lost. The
size in the spec is a minimum: a PVC that a user or an autoscaler has expanded keeps its size (ADR 6).
"""

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import member_of_host, pluralize
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError, ApiInvalidError
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import sentinel_set_name, workload_name
from valkeyctl.kube.ownership import ObjectRef, kind_path
from valkeyctl.kube.pods.volumes import Claim, describe_expansions, read_claims
from valkeyctl.kube.records.storage import Storage
from valkeyctl.operations.check.persistence.deleted_claims import deleted_claims
from valkeyctl.operations.inputs.change import Change, PreflightInputs
from valkeyctl.operations.inputs.instance import PendingObject

_CLAIM = "PersistentVolumeClaim"
_SET = "StatefulSet"
#: Rejections by RBAC or by a webhook without dry-run support. They say nothing about the change itself.
_DRY_RUN_UNAVAILABLE = re.compile("cannot patch resource|support dry run")
_DEFAULT_CLASS_ANNOTATIONS = (
    "storageclass.kubernetes.io/is-default-class",
    "storageclass.beta.kubernetes.io/is-default-class",
)


class VolumeSet(NamedTuple):
    """The previous and the desired volumes of the servers, or of the instance's own Sentinels.

    `where` is their spec key. `before` and `after` are None if there are no such Sentinels.
    """

    where: str
    for_sentinels: bool
    before: Storage | None
    after: Storage | None


def volume_sets(change: Change) -> tuple[VolumeSet, VolumeSet]:
    """Return the volumes of the servers and those of the Sentinels."""
    old = change.old
    new = change.new
    return (
        VolumeSet("persistence", for_sentinels=False, before=old.storage, after=new.storage),
        VolumeSet("sentinel.persistence", for_sentinels=True, before=old.sentinel_storage, after=new.sentinel_storage),
    )


def _read_claims(new: PreflightInputs, objects: Collection[ObjectRef], *, for_sentinels: bool) -> list[Claim]:
    """Return the PVCs among `objects` that exist and are not terminating. Raises KubeError."""
    wanted = set(_paths(new, objects, _CLAIM, for_sentinels=for_sentinels))
    claims = read_claims(new.api, new.namespace).values() if wanted else ()
    return [claim for claim in claims if claim.path in wanted and not claim.terminating]


def _to_resize(claims: Sequence[Claim], before: Storage, after: Storage) -> list[Claim]:
    """Return the PVCs whose request must change: smaller ones, and those that a previous spec made larger.

    Kubernetes allows a request to be lowered after a failed expansion.
    """
    old = quantity(before.size)
    new = quantity(after.size)

    def must_change(claim: Claim) -> bool:
        requested = quantity(claim.size)
        if requested <= old or requested <= new:
            return requested != new
        # Pulumi has not saved the size of an update whose expansion failed.
        failed = claim.expansion
        return failed is not None and failed.has_error and quantity(failed.capacity) < new

    return list(filter(must_change, claims))


def pending_resizes(change: Change) -> dict[Claim, str]:
    """Return the PVCs that the update must resize, each with its new size. Read-only. Raises KubeError.

    An unbound PVC cannot be resized, so it is left to a later update. An outdated one is replaced instead.
    """
    return {
        claim: after.size
        for _, for_sentinels, before, after in volume_sets(change)
        if after and after.size
        for claim in _to_resize(
            _read_claims(change.new, change.new.objects, for_sentinels=for_sentinels),
            before if before and before.size else after,
            after,
        )
        if not claim.pending and not claim.outdated
    }


def _unfinished_expansions(change: Change) -> list[Claim]:
    """Return the PVCs that request the size in the spec or more, but whose volumes are smaller. Raises KubeError."""
    return [
        claim
        for _, for_sentinels, _, desired in volume_sets(change)
        if desired and desired.size
        for claim in _read_claims(change.new, change.new.objects, for_sentinels=for_sentinels)
        if claim.expansion and quantity(claim.expansion.capacity) < quantity(desired.size) <= quantity(claim.size)
    ]


def failed_expansions(change: Change) -> list[Claim]:
    """Return the PVCs that an error keeps below the size in the spec, unless they are replaced. Raises KubeError.

    There are none in a pause or a resume, because some drivers expand only a volume that no Pod uses.
    """
    if change.old.paused or change.new.paused:
        return []
    unfinished = _unfinished_expansions(change)
    return [claim for claim in unfinished if claim.expansion and claim.expansion.has_error and not claim.outdated]


def warn_of_unfinished_expansions(change: Change) -> None:
    """Name the volumes that lack the size in the spec although it was requested. Read-only. Raises KubeError."""
    if unfinished := describe_expansions(_unfinished_expansions(change)):
        change.engine.warn(f"persistence.size: an expansion is still pending: {unfinished}")


def larger_claims(change: Change) -> dict[str, str]:
    """Return the size of each existing PVC that is larger than the spec, by name. Read-only. Raises KubeError."""
    return {
        claim.name: claim.size
        for _, for_sentinels, _, desired in volume_sets(change)
        if desired and desired.size
        for claim in (
            *_read_claims(change.new, change.new.objects, for_sentinels=for_sentinels),
            *deleted_claims(change, for_sentinels=for_sentinels).values(),
        )
        if quantity(claim.size) > quantity(desired.size)
    }


def describe_resizes(resizes: Mapping[Claim, str]) -> list[str]:
    """Return a phrase such as "3 PVCs from 1Gi to 2Gi" for each pair of sizes."""
    counts = Counter((claim.size, size) for claim, size in resizes.items())
    return [f"{pluralize(count, 'PVC')} from {old} to {new}" for (old, new), count in counts.items()]


def resizes_in_place(
    new: PreflightInputs, claims: Sequence[Claim], before: Storage, after: Storage, where: str
) -> bool:
    """Return whether a dry run shows that the PVCs accept the size of `after`. Otherwise they must be replaced.

    The PVCs may never have had the size in `before`, so an apparent shrink can be valid. Raises ChangeRefusedError if
    bound PVCs cannot grow as desired, or KubeError.
    """
    declared = new.names_of(_CLAIM)
    claims = [claim for claim in claims if claim.name in declared]
    resized = _to_resize(claims, before, after)
    if any(claim.pending for claim in resized) or any(claim.outdated for claim in claims):
        return False
    grows = quantity(after.size) > quantity(before.size)
    refusal = _dry_run_resize(new.api, resized, after.size, grows=grows)
    if refusal and grows:
        raise ChangeRefusedError(
            f"cannot expand the volumes from {before.size} to {after.size}",
            where=f"{where}.size",
            cause=refusal,
            remedy=f"Fix the cause, restore the size to {before.size}, or move to another `storageClassName`.",
        )
    return not refusal


def refuse_mismatch_with_existing(change: Change) -> None:
    """Refuse storage that differs from the existing StatefulSets and PVCs, if Pulumi's state lacks them.

    Pulumi would apply them as new objects, and fail partway through. Raises ChangeRefusedError or KubeError.
    """
    if not change.is_new:
        return
    # Ignore terminating objects, such as after a recent destroy: `create` waits until they are gone.
    new = change.new
    existing_objects = [key for key, item in change.found.items() if not terminating(item)]
    api = new.api
    outdated: list[str] = []
    for where, for_sentinels, _, after in volume_sets(change):
        desired = after if after and after.size else None
        used_by = "the Sentinels" if for_sentinels else "the servers"
        for path in _paths(new, existing_objects, _SET, for_sentinels=for_sentinels):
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
            claims = _read_claims(new, existing_objects, for_sentinels=for_sentinels)
            _refuse_mismatched_claims(new, claims, desired, where)
    if outdated:
        raise ChangeRefusedError(
            f"cannot adopt StatefulSet {', '.join(outdated)}, which is not in Pulumi's state",
            cause="its volumeClaimTemplates are immutable, and have another size or StorageClass than the spec",
            where="persistence",
            remedy=f"Run `kubectl -n {new.namespace} delete sts {' '.join(outdated)} --cascade=orphan`, which keeps "
            "all Pods and PVCs, and then `pulumi up` to recreate the StatefulSet.",
        )


def refuse_without_last_primaries(new: PreflightInputs, last: Mapping[str, str]) -> None:
    """Refuse to recreate an instance without the member whose retained PVC has the newest data.

    `last` maps each shard to the Pod of its last primary, such as `{"s0": "sessions-s0-1"}`. No member waits for one
    that is not desired, so an older copy would become primary, or none could be elected. Shards that still have a
    StatefulSet are exempt, because a switchover precedes their scale-in. Raises ChangeRefusedError or KubeError.
    """
    api = new.api
    replicas = new.replicas
    for pod in last.values():
        member = member_of_host(new.instance, pod)
        if member is None or member.ordinal <= replicas:
            continue
        claim = f"data-{pod}"
        workload = workload_name(new.instance, member.shard)
        if api.find(path_of("apps/v1", "statefulsets", new.namespace, workload)) is not None:
            continue
        if api.find(kind_path("v1", _CLAIM, new.namespace, claim)) is None:
            continue
        raise ChangeRefusedError(
            f"cannot recreate the instance with `replicas: {replicas}`: an older copy of the data would become primary",
            where="replicas",
            cause=f"{member} was the primary when the instance was destroyed, and its PVC {claim} has the newest data",
            remedy=f"Set `replicas: {member.ordinal}`, and scale in with a later `pulumi up`, which switches over "
            "first. To discard that data, delete the PVC.",
        )


def _refuse_mismatched_claims(new: PreflightInputs, claims: Sequence[Claim], desired: Storage, where: str) -> None:
    for claim in claims:
        size = max(claim.size, desired.size, key=quantity)
        if refusal := _dry_run_patch(new.api, claim.path, _spec(replace(desired, size=size))):
            raise ChangeRefusedError(
                "an existing PVC of this instance cannot be changed to match the spec",
                where=where,
                cause=refusal,
                remedy=f"Set the size and StorageClass that `kubectl -n {new.namespace} get pvc` shows.",
            )


def _dry_run_resize(api: Api, claims: Sequence[Claim], size: str, *, grows: bool) -> str:
    """Return the API server's objection to giving each PVC the `size`, or "" if it has none."""
    # If the dry run is unavailable, allow growth, whose failure the update would report, and refuse shrinking.
    fallback = "" if grows else "a dry run is unavailable, so the new size cannot be verified"
    refusals = (_dry_run_patch(api, one.path, size_spec(size), if_unavailable=fallback) for one in claims)
    if refusal := next(filter(None, refusals), ""):
        return refusal
    if not grows or len(claims) < 2:
        return ""
    # Each PVC may fit the quota while all together do not. Some would then grow irreversibly, so test the total.
    growth = sum(quantity(size) - quantity(claim.size) for claim in claims)
    total_refusal = _dry_run_patch(api, claims[0].path, size_spec(str(int(quantity(claims[0].size) + growth))))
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


def _paths(new: PreflightInputs, objects: Collection[ObjectRef], kind: str, *, for_sentinels: bool) -> list[str]:
    """Return the API paths of the objects of one kind, for either the instance's own Sentinels or its servers."""
    sentinel_set = sentinel_set_name(new.instance)
    names = sorted(obj.name for obj in objects if obj.kind == kind and (sentinel_set in obj.name) is for_sentinels)
    version = "v1" if kind == _CLAIM else "apps/v1"
    return [kind_path(version, kind, new.namespace, name) for name in names]


def size_spec(size: str) -> Object:
    """Return the part of a PVC's spec that requests `size`."""
    return {"resources": {"requests": {"storage": size}}}


def _spec(desired: Storage) -> Object:
    class_name = desired.storage_class
    return {**size_spec(desired.size), **({"storageClassName": class_name} if class_name else {})}


def _desired_claim_template(desired: Storage, template: Object) -> Object:
    """Return a claim template with the desired size and StorageClass. An unset class is removed from it."""
    kept = {key: value for key, value in template["spec"].items() if key != "storageClassName"}
    return {**template, "spec": {**kept, **_spec(desired)}}


def warn_of_missing_classes(change: Change) -> None:
    """Warn of each missing StorageClass that new volumes need, unless RBAC forbids listing them. Read-only.

    This is only a warning: PersistentVolumes may have been created by hand with a class name that has no StorageClass,
    or the same program may create the class later.
    """
    needed: dict[str, str] = {}
    for where, _, before, after in volume_sets(change):
        if not after or not after.size:
            continue
        is_in_use = before and before.size and before.storage_class == after.storage_class
        if not is_in_use:
            needed[where] = after.storage_class or ""
    if not needed:
        return
    try:
        classes = change.new.api.items(path_of("storage.k8s.io/v1", "storageclasses"))
    except ApiForbiddenError:
        return
    names = ", ".join(sorted(str(obj["metadata"]["name"]) for obj in classes)) or "none"
    for where, name in needed.items():
        if PendingObject("StorageClass", name) in change.new.pending_objects:
            continue
        if missing := missing_class(name, classes):
            change.engine.warn(
                f"{where}.storageClassName: the Kubernetes cluster has no {missing} (available: {names}). Unless "
                "the program creates it first, or matching PersistentVolumes exist, the PVCs will stay Pending and "
                "`pulumi up` will time out."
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
