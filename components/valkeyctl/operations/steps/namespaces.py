"""Creation and deletion of Namespaces, and the search for instances that a stack no longer declares."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from valkeyctl.dataplane.model import join_names, pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.view import Phase
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiError, ApiForbiddenError, ApiNotFoundError
from valkeyctl.kube.api.objects import AddedMetadata, Object, annotation_of, owner_of, path_of, terminating, with_added
from valkeyctl.kube.labels import (
    INSTANCE_LABEL,
    MANAGED_BY_LABEL,
    NAME_LABEL,
    OWNER_ANNOTATION,
    RECLAIM_ANNOTATION,
    SHARD_LABEL,
    WorkloadKind,
)
from valkeyctl.kube.ownership import metadata_patch
from valkeyctl.kube.pods.workloads import list_workloads
from valkeyctl.kube.records.status import InstanceStatus, read_status

RESTRICTED = {
    "pod-security.kubernetes.io/enforce": "restricted",
    "pod-security.kubernetes.io/warn": "restricted",
}
TERMINATING_WAIT_S = 120.0
DELETION_WAIT_S = 60.0
#: Seconds for which list requests are retried while the API server is overloaded.
_LIST_RETRY_S = 5.0
_MAX_PARALLEL = 8
#: Kinds that never block a deletion, because they derive from other objects or only set limits on them.
#: Each is given with its API group, because a custom resource may have the same name.
_IGNORED_KINDS = frozenset(
    {
        ("", "Endpoints"),
        ("", "Event"),
        ("", "LimitRange"),
        ("", "ResourceQuota"),
        ("apps", "ControllerRevision"),
        ("discovery.k8s.io", "EndpointSlice"),
        ("events.k8s.io", "Event"),
    }
)
#: Objects that Kubernetes and Istio create in every namespace.
_IGNORED = frozenset(
    {("ConfigMap", "kube-root-ca.crt"), ("ServiceAccount", "default"), ("ConfigMap", "istio-ca-root-cert")}
)


class ApiGroupUnavailableError(ApiError):
    """The kinds of an API group cannot be read, so a namespace may have unknown objects, such as VolumeSnapshots."""


def ensure_namespace(
    api: Api,
    name: str,
    owner: str,
    operation: Operation,
    *,
    previous: Iterable[str] = (),
    previous_metadata: AddedMetadata | None = None,
) -> bool:
    """Create the namespace if it is absent, and return whether this stack owns it. Idempotent.

    An owned namespace gets the labels of the `restricted` Pod Security Standard, and the added metadata of `api` in
    place of `previous_metadata`. A namespace of a `previous` owner is adopted. A terminating namespace is awaited and
    recreated; raises ApiError if it still exists after `TERMINATING_WAIT_S`.
    """
    path = path_of("v1", "namespaces", None, name)
    labels = {MANAGED_BY_LABEL: "pulumi", **RESTRICTED}
    metadata = {"name": name, "labels": labels, "annotations": {OWNER_ANNOTATION: owner}}
    existing = api.find(path)
    if existing is not None and terminating(existing):
        if cause := _wait_gone(api, name, TERMINATING_WAIT_S, operation):
            raise ApiError(f"namespace {name} is still terminating after {TERMINATING_WAIT_S:.0f} s", cause=cause)
        existing = None
    if existing is None:
        try:
            api.create("/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
        except ApiConflictError:
            existing = api.get(path)
        else:
            return True
    if owned := any(is_ours(existing, one) for one in (owner, *previous)):
        own = {"labels": labels} if is_ours(existing, owner) else metadata
        api.merge(path, {"metadata": with_added(own, metadata_patch(previous_metadata, api.added_metadata))})
    return owned


def delete_namespace(api: Api, name: str, owner: str, operation: Operation, wait_s: float = DELETION_WAIT_S) -> str:
    """Delete the namespace if the stack of `owner` created it and nothing in it must be kept. Idempotent.

    Waits up to `wait_s` seconds. Returns "" if the namespace is gone, and otherwise a message that explains why it was
    kept or is still terminating. Raises KubeError, also if the API server is too busy to list the contents.
    """
    path = path_of("v1", "namespaces", None, name)
    existing = api.find(path)
    if existing is None:
        return ""
    if not is_ours(existing, owner):
        return f"kept namespace {name}: this stack did not create it"
    if not terminating(existing):
        try:
            blockers = contents(api.with_retries(_LIST_RETRY_S), name, owner)
        except (ApiForbiddenError, ApiGroupUnavailableError) as error:
            return f"kept namespace {name}: cannot list its contents ({error.problem})"
        if blockers:
            return f"kept namespace {name}: it still contains {join_names(blockers)}"
        api.delete(path, uid=str(existing["metadata"]["uid"]))
    cause = _wait_gone(api, name, wait_s, operation)
    return f"namespace {name} is still terminating after {wait_s:.0f} s: {cause}" if cause else ""


def is_ours(item: Object, owner: str) -> bool:
    """Return whether the stack of `owner` created an object. The first three parts of an owner name its stack."""
    return bool(owner_of(item)) and owner_of(item).split("/")[:3] == owner.split("/")[:3]


def _is_transient(kind: str, item: Object, owner: str) -> bool:
    """Return whether an object of this stack is about to be removed anyway.

    An instance's status and Lease are deleted just after the namespace. A dry-run Job left by a killed update expires.
    """
    is_status = kind == "ConfigMap" and item["metadata"]["name"].endswith("-status")
    return is_ours(item, owner) and (kind in ("Lease", "Job") or is_status)


def _wait_gone(api: Api, name: str, wait_s: float, operation: Operation) -> str:
    """Wait up to `wait_s` seconds for the namespace to disappear. Return "" if it does, otherwise what delays that."""
    conditions: list[Object] = []
    for _ in Poll(f"terminating namespace {name} to be deleted", wait_s, POLL_S, operation):
        if (existing := api.find(path_of("v1", "namespaces", None, name))) is None:
            return ""
        conditions = (existing.get("status") or {}).get("conditions") or []
    blockers = "; ".join(str(c["message"]) for c in conditions if c.get("status") == "True" and c.get("message"))
    return blockers or "its contents are still being deleted"


def contents(api: Api, namespace: str, owner: str) -> list[str]:
    """Return "kind name" for each object that only the deletion of the namespace would remove.

    An object with dependents stands for them.

    Raises ApiForbiddenError or ApiGroupUnavailableError if a kind cannot be listed, because the namespace then cannot
    be shown to be empty.
    """

    def listed(kind: tuple[str, str, str]) -> list[tuple[str, Object]]:
        version, plural, name = kind
        try:
            items = api.items(path_of(version, plural, namespace), metadata_only=True)
        except ApiError as error:
            if isinstance(error, ApiNotFoundError) or error.status == 405:
                return []
            raise
        return [(name, item) for item in items]

    kinds = _namespaced_kinds(api)
    with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
        found = [entry for entries in pool.map(listed, kinds) for entry in entries]
    listed_kinds = {(_group_of(version), name) for version, _, name in kinds}
    blockers = _blockers(found, listed_kinds, owner)
    return sorted({f"{kind} {item['metadata']['name']}" for kind, item in blockers})


def _blockers(
    found: Sequence[tuple[str, Object]], listed_kinds: Collection[tuple[str, str]], owner: str
) -> Iterator[tuple[str, Object]]:
    """Yield the objects, each with its kind, that keep a namespace with `found` from being deleted. Pure.

    A dependent is skipped if each of its owners is counted itself, or is about to be removed and takes the dependent
    with it. That is not known of an owner whose kind is not among the `listed_kinds`, such as a cluster-scoped one. It
    does not hold for a default object of the namespace, or for an owner that is deleted with `--cascade=orphan`.
    """
    keeps_dependents = {
        item["metadata"]["uid"]
        for kind, item in found
        if (kind, item["metadata"]["name"]) in _IGNORED or "orphan" in (item["metadata"].get("finalizers") or ())
    }

    def is_accounted_for(reference: Object) -> bool:
        kind = (_group_of(reference["apiVersion"]), reference["kind"])
        return kind in listed_kinds and reference["uid"] not in keeps_dependents

    for kind, item in found:
        if (kind, item["metadata"]["name"]) in _IGNORED or terminating(item) or _is_transient(kind, item, owner):
            continue
        references: list[Object] = item["metadata"].get("ownerReferences") or []
        if not references or not all(map(is_accounted_for, references)):
            yield kind, item


def _group_of(api_version: str) -> str:
    return api_version.rpartition("/")[0]


def _namespaced_kinds(api: Api) -> list[tuple[str, str, str]]:
    """Return (apiVersion, plural, kind) once for every namespaced kind that supports `list` and `delete`.

    A group's preferred version may lack some of its kinds. For the others it is used, because listing them in
    another version may need a conversion webhook.
    """
    versions = [("", "v1")]
    for group in api.get("/apis").get("groups") or []:
        if group["name"].endswith("metrics.k8s.io"):
            continue  # The metrics APIs are often unavailable, and store no objects.
        served = [group["preferredVersion"], *group["versions"]]
        versions += [(group["name"], version["groupVersion"]) for version in served]
    with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
        requests = {key: pool.submit(_resources_of, api, *key) for key in dict.fromkeys(versions)}
    kinds: dict[tuple[str, str], tuple[str, str, str]] = {}
    for (group, version), request in requests.items():
        for resource in request.result():
            plural = resource["name"]
            is_counted = "/" not in plural and (group, resource["kind"]) not in _IGNORED_KINDS
            if is_counted and resource.get("namespaced") and {"list", "delete"} <= set(resource.get("verbs") or []):
                kinds.setdefault((group, plural), (version, plural, resource["kind"]))
    return list(kinds.values())


def _resources_of(api: Api, group: str, version: str) -> list[Object]:
    try:
        return api.get(f"/apis/{version}" if group else f"/api/{version}").get("resources") or []
    except ApiError as error:
        if "." not in group:  # Core groups (v1, apps, batch), which include PVCs.
            raise
        if isinstance(error, ApiNotFoundError):
            return []
        raise ApiGroupUnavailableError(f"the API {version} is unavailable", cause=error.cause) from error


def removed_instances(api: Api, namespace: str, stack: str, declared: Collection[str]) -> dict[str, str]:
    """Return what happens to the data of each instance that `stack` owns but that is not in `declared`, by name.

    `stack` has the form `<organization>/<project>/<stack>`. Read-only. Raises KubeError.
    """
    query = {"labelSelector": f"{NAME_LABEL}=valkey,{INSTANCE_LABEL}"}
    servers = f"{query['labelSelector']},{SHARD_LABEL}"
    workloads = [item for kind in WorkloadKind for item in list_workloads(api, kind, namespace, servers)]
    owned = {_instance(item) for item in workloads if owner_of(item) == f"{stack}/{_instance(item)}"}
    removed = sorted(owned - set(declared))
    claims = api.items(path_of("v1", "persistentvolumeclaims", namespace), query) if removed else ()

    def describe_data(instance: str) -> str:
        own = [item for item in claims if owner_of(item) == f"{stack}/{instance}" and _instance(item) == instance]
        if deleted := sum(annotation_of(claim, RECLAIM_ANNOTATION) == "Delete" for claim in own):
            return f"its data and {pluralize(deleted, 'PVC')} are permanently deleted"
        if not own:
            return "its data is permanently deleted, because it has no PVCs"
        if _is_persisted(read_status(api, namespace, instance)):
            return f"its data is retained on {pluralize(len(own), 'PVC')} (`reclaimPolicy: Retain`)"
        return f"its data is permanently deleted, because it is not persisted to its {pluralize(len(own), 'PVC')}"

    return {instance: describe_data(instance) for instance in removed}


def _is_persisted(status: InstanceStatus | None) -> bool:
    """Return whether the volumes hold the data. Servers without persistence still save it before a pause."""
    return status is None or status.desired is None or status.desired.persistent or status.phase == Phase.PAUSED


def _instance(item: Object) -> str:
    return str(item["metadata"]["labels"][INSTANCE_LABEL])
