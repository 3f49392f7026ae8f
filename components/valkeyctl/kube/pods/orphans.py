"""Orphaned Pods, left by `kubectl delete statefulset --cascade=orphan`.

They keep running with their data. They are neither treated as members nor deleted until their StatefulSet is back.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, SENTINEL_NAME
from valkeyctl.kube.pods.state import NO_STATEFULSET, PodState, created_by


@dataclass(frozen=True, order=True)
class Orphan:
    """An orphaned Pod. `workload` is the name of the StatefulSet that created it."""

    workload: str
    ordinal: int
    uid: str

    @property
    def pod(self) -> str:
        """The Pod's name."""
        return f"{self.workload}-{self.ordinal}"


def find_orphans(api: Api, namespace: str, name: str, is_ours: Callable[[str], bool]) -> list[Orphan]:
    """List the orphaned Pods of the instance or Sentinel set `name`, sorted. Read-only.

    `is_ours` selects the relevant StatefulSets by name. Raises KubeError if a request fails.
    """
    pods = api.items(
        path_of("v1", "pods", namespace), {"labelSelector": f"{INSTANCE_LABEL}={name}"}, metadata_only=True
    )
    unowned = [orphan for orphan in map(_as_orphan, pods) if orphan is not None and is_ours(orphan.workload)]
    # If the StatefulSet exists, it has either released a Pod that lost a label or is about to adopt the Pod.
    deleted = {
        workload
        for workload in {orphan.workload for orphan in unowned}
        if api.find(path_of("apps/v1", "statefulsets", namespace, workload)) is None
    }
    return sorted(orphan for orphan in unowned if orphan.workload in deleted)


def mark_orphans(api: Api, namespace: str, instance: str, states: Sequence[PodState]) -> list[PodState]:
    """Return the states with `orphaned` set for Pods that outlived their StatefulSet. Raises KubeError on failure."""
    deleted = {state.pod.rpartition("-")[0] for state in states if state.reason == NO_STATEFULSET}
    orphans = find_orphans(api, namespace, instance, deleted.__contains__) if deleted else []
    orphaned = {orphan.pod for orphan in orphans}
    return [
        replace(state, orphaned=True, message=f"{state.message}; the Pod is orphaned and is not queried")
        if state.pod in orphaned
        else state
        for state in states
    ]


def _as_orphan(pod: Object) -> Orphan | None:
    """Return an Orphan for a non-terminating server or Sentinel Pod that a StatefulSet created and nothing owns."""
    metadata = pod["metadata"]
    workload, _, ordinal = str(metadata["name"]).rpartition("-")
    if metadata.get("ownerReferences") or terminating(pod) or not created_by(pod, workload):
        return None
    recognized = (metadata.get("labels") or {}).get(NAME_LABEL) in ("valkey", SENTINEL_NAME) and ordinal.isdecimal()
    return Orphan(workload, int(ordinal), str(metadata.get("uid") or "")) if recognized else None
