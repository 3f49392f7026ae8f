"""Creation and deletion of Namespaces, and the search for instances that a stack no longer declares."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from valkeyctl.dataplane.cluster.conditions import Phase
from valkeyctl.dataplane.model import so_many
from valkeyctl.kube.client import Api, Object, path_of, terminating
from valkeyctl.kube.errors import ApiConflict, ApiError, ApiForbidden, ApiNotFound
from valkeyctl.kube.labels import (
    INSTANCE_LABEL,
    MANAGED_BY_LABEL,
    NAME_LABEL,
    OWNER_ANNOTATION,
    RECLAIM_ANNOTATION,
    SHARD_LABEL,
)
from valkeyctl.kube.status import InstanceStatus, read_status

# ----------------------------------------------------------------------------------------------------------------------
# Namespaces: created where absent, deleted only where they are ours and nothing that must stay is in them.

RESTRICTED = {
    "pod-security.kubernetes.io/enforce": "restricted",
    "pod-security.kubernetes.io/warn": "restricted",
}
TERMINATING_WAIT_S = 120.0
GONE_WAIT_S = 60.0
_POLL_S = 0.5
#: How long an API server that is busy is asked again what is in a namespace.
_BUSY_S = 5.0
_AT_ONCE = 8
#: What goes with something else that is counted, or only bounds it.
_IGNORED_KINDS = frozenset(
    {
        "Binding",
        "ControllerRevision",
        "Endpoints",
        "EndpointSlice",
        "Event",
        "LimitRange",
        "PodMetrics",
        "ResourceQuota",
    }
)
#: What every namespace gets by itself: from Kubernetes, and from Istio.
_IGNORED = frozenset(
    {("ConfigMap", "kube-root-ca.crt"), ("ServiceAccount", "default"), ("ConfigMap", "istio-ca-root-cert")}
)


def stack_of(owner: str) -> str:
    """The stack in an owner `<organization>/<project>/<stack>/<instance>`: instances of one stack share a namespace."""
    return "/".join(owner.split("/")[:3])


def ensure_namespace(
    api: Api,
    name: str,
    owner: str,
    progress: Callable[[str], None],
    *,
    former: Iterable[str] = (),
    wait_s: float = TERMINATING_WAIT_S,
) -> bool:
    """Creates the namespace, ours and restricted, where it is absent. True where it is ours, new or old. Idempotent.

    One that is being deleted is waited for, one of a `former` owner taken along. Errors: ApiError where
    that takes longer than `wait_s`.
    """
    path = path_of("v1", "namespaces", None, name)
    body: Object = {
        "apiVersion": "v1",
        "kind": "Namespace",
        "metadata": {
            "name": name,
            "labels": {MANAGED_BY_LABEL: "pulumi", **RESTRICTED},
            "annotations": {OWNER_ANNOTATION: owner},
        },
    }
    known = api.find(path)
    if known is not None and terminating(known):
        progress(f"waiting for namespace {name}, which is still being deleted")
        left = wait_gone(api, name, wait_s)
        if left is not None:
            raise ApiError(f"namespace {name} is still being deleted after {wait_s:.0f} s: {hindrance(left)}")
        known = None
    if known is None:
        try:
            api.create("/api/v1/namespaces", body)
        except ApiConflict:
            known = api.get(path)
        else:
            return True
    if is_ours(known, owner):
        api.merge(path, {"metadata": {"labels": body["metadata"]["labels"]}})
        return True
    if any(is_ours(known, one) for one in former):
        written = {key: body["metadata"][key] for key in ("labels", "annotations")}
        api.merge(path, {"metadata": written})
        return True
    return False


def delete_namespace(
    api: Api, name: str, owner: str, progress: Callable[[str], None], wait_s: float = GONE_WAIT_S
) -> str:
    """Deletes the namespace if the stack of `owner` created it and nothing in it has to stay; waits until it is gone.

    Returns what a person should know: why it was kept, or that it is not gone yet; "" where it is gone. Idempotent.
    Errors: those of the API, also where it is too busy to say what is in there.
    """
    path = path_of("v1", "namespaces", None, name)
    known = api.find(path)
    if known is None:
        return ""
    if not is_ours(known, owner):
        return f"namespace {name} was not created by this stack, and stays"
    if not terminating(known):
        try:
            kept = contents(api.patient(_BUSY_S), name, lambda kind, item: _lifecycle_trace(kind, item, owner))
        except ApiForbidden as error:
            return f"namespace {name} stays: what is in it cannot be seen ({error.what})"
        if kept:
            told = ", ".join(kept[:8]) + (f" and {len(kept) - 8} more" if len(kept) > 8 else "")
            return f"namespace {name} stays, for what is in it: {told}"
        api.delete(path, uid=str(known["metadata"]["uid"]))
    progress(f"waiting until namespace {name} is gone")
    left = wait_gone(api, name, wait_s)
    return "" if left is None else f"namespace {name} is not gone after {wait_s:.0f} s: {hindrance(left)}"


def _lifecycle_trace(kind: str, item: Object, owner: str) -> bool:
    """The status and the Lease of an instance of this stack: they go with the instance, just after the namespace.

    So does the Job of a trial whose `up` was killed, by itself.
    """
    marked = str((item["metadata"].get("annotations") or {}).get(OWNER_ANNOTATION) or "")
    name = str(item["metadata"]["name"])
    ours = bool(marked) and stack_of(marked) == stack_of(owner)
    return ours and (kind in ("Lease", "Job") or (kind == "ConfigMap" and name.endswith("-status")))


def is_ours(namespace: Object, owner: str) -> bool:
    """Whether the stack of `owner` created the namespace."""
    marked = str((namespace["metadata"].get("annotations") or {}).get(OWNER_ANNOTATION) or "")
    return bool(marked) and stack_of(marked) == stack_of(owner)


def hindrance(namespace: Object) -> str:
    """What keeps a namespace from being gone, as its conditions tell."""
    conditions = (namespace.get("status") or {}).get("conditions") or []
    told = [str(c.get("message")) for c in conditions if c.get("status") == "True" and c.get("message")]
    return "; ".join(told) or "its contents are still being deleted"


def wait_gone(api: Api, name: str, wait_s: float) -> Object | None:
    """Waits until the namespace is gone, and returns None; or what is left of it after `wait_s`."""
    deadline = time.monotonic() + wait_s
    while True:
        known = api.find(path_of("v1", "namespaces", None, name))
        if known is None or time.monotonic() >= deadline:
            return known
        time.sleep(_POLL_S)


def contents(api: Api, namespace: str, ignored: Callable[[str, Object], bool]) -> list[str]:
    """What is in a namespace that no controller of Kubernetes put there, as "kind name", apart from what is `ignored`.

    Errors: ApiForbidden where a kind may not be listed, since what cannot be seen cannot be called empty.
    """

    def listed(kind: tuple[str, str, str]) -> list[str]:
        version, plural, name = kind
        try:
            items = api.items(path_of(version, plural, namespace), metadata_only=True)
        except ApiNotFound:
            return []
        except ApiForbidden:
            raise
        except ApiError as error:
            if error.status == 405:
                return []
            raise
        return [f"{name} {item['metadata']['name']}" for item in items if _counts(name, item, ignored)]

    with ThreadPoolExecutor(max_workers=_AT_ONCE) as pool:
        found = list(pool.map(listed, sorted(set(_namespaced(api)))))
    return sorted({one for some in found for one in some})


def _counts(kind: str, item: Object, ignored: Callable[[str, Object], bool]) -> bool:
    metadata = item["metadata"]
    if (kind, metadata["name"]) in _IGNORED or terminating(item):
        return False
    # What has an owner goes with it, and the owner is counted where it stays. That includes claims: one that has to
    # stay is not owned by its StatefulSet.
    if metadata.get("ownerReferences"):
        return False
    return not ignored(kind, item)


def _namespaced(api: Api) -> Iterable[tuple[str, str, str]]:
    """Every kind that can be listed and deleted in a namespace, as (apiVersion, plural, kind)."""
    groups = api.get("/apis").get("groups") or []
    for version in ["v1", *(str(group["preferredVersion"]["groupVersion"]) for group in groups)]:
        root = f"/api/{version}" if version == "v1" else f"/apis/{version}"
        try:
            resources = api.get(root).get("resources") or []
        except ApiError:
            if "." not in version.partition("/")[0]:  # v1, apps, batch: the API server's own, claims among them
                raise
            continue  # An aggregated API whose server is away: its kinds cannot be asked for now.
        for resource in resources:
            verbs = set(resource.get("verbs") or [])
            plain = "/" not in str(resource["name"]) and resource.get("kind") not in _IGNORED_KINDS
            if plain and resource.get("namespaced") and {"list", "delete"} <= verbs:
                yield version, str(resource["name"]), str(resource["kind"])


# ----------------------------------------------------------------------------------------------------------------------
# The instances of a stack that it doesn't declare any more: its next `up` deletes them.


@dataclass(frozen=True)
class Undeclared:
    """One of them, with the number of its volumes: those that are kept, and those that are deleted with it.

    `written`: whether its servers write their data there.
    """

    instance: str
    kept: int = 0
    deleted: int = 0
    written: bool = True

    def describe(self) -> str:
        """What an `up` does to it, and to its data."""
        return f"delete {self.instance}, which isn't declared any more: {self._data()}"

    def _data(self) -> str:
        if self.deleted:
            return f"its data goes for good, with {so_many(self.deleted, 'volume')}"
        if self.kept and not self.written:
            return f"its data goes for good: it isn't written to its {so_many(self.kept, 'volume')}"
        if self.kept:
            return f"its data stays, on {so_many(self.kept, 'volume')}, as `reclaimPolicy` has it"
        return "it has no volumes, so that its data goes for good"


def undeclared(api: Api, namespace: str, stack: str, declared: Collection[str]) -> list[Undeclared]:
    """Those of `stack`, `<organization>/<project>/<stack>`, in a namespace, by name. Only reads. Errors: the API's."""
    query = {"labelSelector": f"{NAME_LABEL}=valkey,{INSTANCE_LABEL}"}
    servers = {"labelSelector": f"{query['labelSelector']},{SHARD_LABEL}"}
    workloads = api.items(path_of("apps/v1", "statefulsets", namespace), servers)
    gone = sorted({_instance(one) for one in workloads if _is_of(one, stack)} - set(declared))
    if not gone:
        return []
    claims = [one for one in api.items(path_of("v1", "persistentvolumeclaims", namespace), query) if _is_of(one, stack)]
    return [
        _with_volumes(
            instance,
            [one for one in claims if _instance(one) == instance],
            written=_is_written(read_status(api, namespace, instance)),
        )
        for instance in gone
    ]


def _with_volumes(instance: str, claims: Collection[Object], *, written: bool) -> Undeclared:
    deleted = sum(1 for one in claims if one["metadata"]["annotations"].get(RECLAIM_ANNOTATION) == "Delete")
    return Undeclared(instance, len(claims) - deleted, deleted, written)


def _is_written(status: InstanceStatus | None) -> bool:
    """Whether volumes have the data: servers that write no file while they run still save one before a pause."""
    return status is None or status.declared is None or status.declared.persistent or status.phase == Phase.PAUSED


def _instance(item: Object) -> str:
    return str(item["metadata"]["labels"][INSTANCE_LABEL])


def _is_of(item: Object, stack: str) -> bool:
    """Whether the stack owns it as an instance's: an owner is `<stack>/<instance>`."""
    owner = (item["metadata"].get("annotations") or {}).get(OWNER_ANNOTATION)
    return bool(owner == f"{stack}/{_instance(item)}")
