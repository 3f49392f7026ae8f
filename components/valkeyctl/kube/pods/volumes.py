"""The PVCs of an instance, and the recreation of a StatefulSet with another claim template (ADR 32).

Functions that take an `Api` raise KubeError if a request fails.
"""

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.errors import ApiConflictError, ApiError, ApiForbiddenError, KubeError
from valkeyctl.kube.api.objects import Object, age_s, path_of, terminating, timestamp
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import DATA_VOLUME, MANAGER, OUTDATED_ANNOTATION, RECLAIM_ANNOTATION, WorkloadKind
from valkeyctl.kube.pods.expansion import Expansion, expansion_of
from valkeyctl.kube.pods.workloads import is_observed, storage_of, workload_path
from valkeyctl.kube.records.storage import Storage
lazy from valkeyctl.kube.api.client import Api, Lister

#: The reclaim annotation of a temporary replica's PVC. Pulumi overwrites it if the spec keeps that replica.
TEMPORARY = "Temporary"
RECREATE_TIMEOUT_S = 60.0
"""Seconds for the garbage collector to orphan the Pods, and for the new StatefulSet to adopt them."""
_MIN_AGE_S = 5.0
"""Seconds for which a StatefulSet must exist. The garbage collector deletes a Pod whose adoption it has not seen."""
_POLL_S = 0.05
_CLAIMS_FIELD = "f:volumeClaimTemplates"


@dataclass(frozen=True)
class Claim:
    """An existing PVC.

    Attributes:
        size: The quantity that it requests.
        volume: The name of its PersistentVolume, if it has one.
        expansion: None unless its volume is smaller than `size`.
    """

    name: str
    path: str
    size: str
    storage_class: str | None = None
    volume: str = ""
    pending: bool = False
    terminating: bool = False
    uid: str = ""
    labels: Mapping[str, str] = field(default_factory=dict[str, str], compare=False)
    annotations: Mapping[str, str] = field(default_factory=dict[str, str], compare=False)
    expansion: Expansion | None = field(default=None, compare=False)

    @property
    def outdated(self) -> bool:
        """Whether `Preflight` has marked it as no longer matching the spec."""
        return OUTDATED_ANNOTATION in self.annotations

    def is_replaced_by(self, storage: Storage) -> bool:
        """Return whether a rollout to `storage` must replace it. A killed and reverted run can leave another mark."""
        return self.outdated and (self.terminating or self.annotations[OUTDATED_ANNOTATION] == str(storage))

    @property
    def temporary(self) -> bool:
        """Whether it was created for a temporary replica."""
        return self.annotations.get(RECLAIM_ANNOTATION) == TEMPORARY


def claim_name(pod: str) -> str:
    """Return the name that the StatefulSet controller expects for the PVC of a Pod."""
    return f"{DATA_VOLUME}-{pod}"


def claims_path(namespace: str) -> str:
    """Return the API path of a namespace's PVCs."""
    return path_of("v1", "persistentvolumeclaims", namespace)


def read_claims(api: Lister, namespace: str) -> dict[str, Claim]:
    """Return the PVCs of a namespace by name."""
    claims = (_claim_of(item, namespace) for item in api.items(claims_path(namespace)))
    return {claim.name: claim for claim in claims}


def _claim_of(item: Object, namespace: str) -> Claim:
    metadata = item["metadata"]
    spec = item.get("spec") or {}
    status = item.get("status") or {}
    size = Storage.from_claim_spec(spec).size
    return Claim(
        name=str(metadata["name"]),
        path=f"{claims_path(namespace)}/{metadata['name']}",
        size=size,
        storage_class=spec.get("storageClassName"),
        volume=str(spec.get("volumeName") or ""),
        pending=status.get("phase") == "Pending",
        terminating=terminating(item),
        uid=str(metadata.get("uid") or ""),
        labels=metadata.get("labels") or {},
        annotations=metadata.get("annotations") or {},
        expansion=expansion_of(status, size),
    )


def describe_expansions(claims: Iterable[Claim]) -> str:
    """Describe the unfinished expansions among the PVCs, each state once, or return "" if there is none. Pure."""
    names_by_state: dict[str, list[str]] = {}
    for claim in claims:
        if claim.expansion is not None:
            state = f"{claim.expansion.capacity} of the requested {claim.size} ({claim.expansion.reason})"
            names_by_state.setdefault(state, []).append(claim.name)
    return "; ".join(f"PVC {join_names(names, 3)}: {state}" for state, names in names_by_state.items())


def successor_metadata(old: Claim) -> Object:
    """Return the metadata of a PVC that replaces `old`: its labels, and the annotations that Pulumi has written."""
    own = {key: value for key, value in old.annotations.items() if key.startswith(("valkeyctl/", "pulumi.com/"))}
    own.pop(OUTDATED_ANNOTATION, None)
    return {"name": old.name, "labels": dict(old.labels), "annotations": own}


def create_claim(api: Api, namespace: str, metadata: Object, storage: Storage) -> None:
    """Create a PVC, unless one with its name exists."""
    manifest = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": storage.claim_spec()}
    with suppress(ApiConflictError):
        api.create(claims_path(namespace), manifest)


def retain_volume(api: Api, claim: Claim, *, dry_run: bool = False) -> None:
    """Make the PersistentVolume of a bound PVC outlive that PVC. Idempotent."""
    path = path_of("v1", "persistentvolumes", name=claim.volume) + ("?dryRun=All" if dry_run else "")
    api.merge(path, {"spec": {"persistentVolumeReclaimPolicy": "Retain"}})


def is_same_template(first: Storage, second: Storage, *, size: bool) -> bool:
    """Return whether neither has a volume, or both have the same StorageClass and, with `size`, the same size."""
    same_kind = (bool(first.size), first.storage_class) == (bool(second.size), second.storage_class)
    if not same_kind:
        return False
    if size and first.size:
        return quantity(first.size) == quantity(second.size)
    return True


def set_claim_template(api: Api, namespace: str, name: str, storage: Storage) -> None:
    """Recreate a StatefulSet with the claim template of `storage`, which is an immutable field. Its Pods keep running.

    Idempotent. It cannot be interrupted, because the Pods are not members until the new StatefulSet has adopted them.
    If the process is killed meanwhile, `pulumi up --refresh` recreates the StatefulSet.
    """
    collection, path = (workload_path(WorkloadKind.STATEFULSET, namespace, item) for item in (None, name))
    old = api.get(path)
    if is_same_template(storage_of(old), storage, size=True):
        return
    uid = str(old["metadata"]["uid"])
    new = _with_claim_template(old, storage)
    _check_admission(api, collection, new)
    time.sleep(min(_MIN_AGE_S, max(0.0, _MIN_AGE_S - age_s(old["metadata"].get("creationTimestamp")))))
    api.delete(path, uid=uid, orphan=True)
    cause = "the garbage collector did not release its Pods"
    for _ in Poll(f"StatefulSet {name}", RECREATE_TIMEOUT_S, _POLL_S):
        try:
            current = api.find(path) or api.create(collection, new)
            if current["metadata"]["uid"] != uid:
                # A create makes its sender the manager of all fields, and Pulumi could then no longer remove one.
                api.merge(path, {"metadata": {"managedFields": new["metadata"]["managedFields"]}})
                if is_observed(current):
                    return
        except KubeError as error:
            cause = error.problem
    raise ApiError(
        f"cannot recreate StatefulSet {name}; its Pods are still running",
        cause=cause,
        remedy="Fix the cause, and run `pulumi up --refresh`.",
    )


def _check_admission(api: Api, collection: str, manifest: Object) -> None:
    """Raise if the StatefulSet would be rejected for another reason than that its predecessor still exists."""
    try:
        with suppress(ApiConflictError):
            api.create(f"{collection}?dryRun=All", manifest)
    except ApiForbiddenError as error:
        if "exceeded quota" not in error.cause:
            raise


def _with_claim_template(old: Object, storage: Storage) -> Object:
    """Return the manifest of the successor of a StatefulSet.

    Its claim templates have a manager of their own, even if there are none. Pulumi then omits that ignored field,
    instead of sending the value in its state.
    """
    templates = [{"metadata": {"name": DATA_VOLUME}, "spec": storage.claim_spec()}] if storage.size else []
    managers = [_without_claims(entry) for entry in old["metadata"].get("managedFields") or []]
    own = {
        "manager": f"{MANAGER}-volumes",
        "operation": "Apply",
        "apiVersion": "apps/v1",
        "time": timestamp(),
        "fieldsType": "FieldsV1",
        "fieldsV1": {"f:spec": {_CLAIMS_FIELD: {}}},
    }
    return {
        "apiVersion": "apps/v1",
        "kind": str(WorkloadKind.STATEFULSET),
        "metadata": {
            **{key: old["metadata"][key] for key in ("name", "labels", "annotations") if key in old["metadata"]},
            "managedFields": [*(entry for entry in managers if entry["manager"] != own["manager"]), own],
        },
        "spec": {**old["spec"], "volumeClaimTemplates": templates},
    }


def _without_claims(manager: Object) -> Object:
    fields: Object = manager.get("fieldsV1") or {}
    spec = {key: value for key, value in fields.get("f:spec", {}).items() if key != _CLAIMS_FIELD}
    others = {key: value for key, value in fields.items() if key != "f:spec"}
    return {**manager, "fieldsV1": {**others, **({"f:spec": spec} if spec else {})}}
