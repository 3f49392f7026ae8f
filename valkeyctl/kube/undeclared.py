"""The instances of a stack that it doesn't declare any more: its next `up` deletes them."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from valkeyctl.dataplane import Phase
from valkeyctl.dataplane.wording import so_many
from valkeyctl.kube.access import Api, Object, path_of
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, OWNER_ANNOTATION, RECLAIM_ANNOTATION, SHARD_LABEL
from valkeyctl.kube.status import InstanceStatus, read_status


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
