"""Pods whose StatefulSet was deleted around them (`kubectl delete statefulset --cascade=orphan`).

They run on, with their data. Nobody takes them for members, nor ends them, until a StatefulSet of that name is back.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from valkeyctl.kube.access import Api, Object, path_of, terminating
from valkeyctl.kube.labels import INSTANCE_LABEL, NAME_LABEL, SENTINEL_NAME
from valkeyctl.kube.pods import NO_WORKLOAD, PodFacts, made_by


@dataclass(frozen=True, order=True)
class Orphan:
    """One such Pod. `workload`: the StatefulSet that has made it."""

    workload: str
    ordinal: int
    uid: str

    @property
    def pod(self) -> str:
        """Its name."""
        return f"{self.workload}-{self.ordinal}"


def find_orphans(api: Api, namespace: str, name: str, is_ours: Callable[[str], bool]) -> list[Orphan]:
    """Those of the instance or set of Sentinels of this name, in order. Only reads. Errors: those of the API.

    `is_ours` says it of the name of a StatefulSet.
    """
    pods = api.items(
        path_of("v1", "pods", namespace), {"labelSelector": f"{INSTANCE_LABEL}={name}"}, metadata_only=True
    )
    unowned = [one for one in map(_unowned, pods) if one is not None and is_ours(one.workload)]
    # One that is there has let go of a Pod that lost a label, or is about to take it up.
    gone = {
        workload
        for workload in {one.workload for one in unowned}
        if api.find(path_of("apps/v1", "statefulsets", namespace, workload)) is None
    }
    return sorted(one for one in unowned if one.workload in gone)


def with_orphans(api: Api, namespace: str, instance: str, facts: Sequence[PodFacts]) -> list[PodFacts]:
    """The facts, telling which of the Pods without a StatefulSet are still there. Errors: those of the API."""
    lacking = {fact.pod.rpartition("-")[0] for fact in facts if fact.reason == NO_WORKLOAD}
    there = {one.pod for one in find_orphans(api, namespace, instance, lacking.__contains__)} if lacking else set[str]()
    return [
        replace(fact, orphaned=True, message=f"{fact.message}; the Pod is still there, and isn't asked without it")
        if fact.pod in there
        else fact
        for fact in facts
    ]


def _unowned(pod: Object) -> Orphan | None:
    """Of a server or Sentinel that a StatefulSet has made, that nobody owns, and that stays."""
    metadata = pod["metadata"]
    workload, _, ordinal = str(metadata["name"]).rpartition("-")
    if metadata.get("ownerReferences") or terminating(pod) or not made_by(pod, workload):
        return None
    known = (metadata.get("labels") or {}).get(NAME_LABEL) in ("valkey", SENTINEL_NAME) and ordinal.isdecimal()
    return Orphan(workload, int(ordinal), str(metadata.get("uid") or "")) if known else None
