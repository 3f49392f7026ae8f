"""The part of a rollout that adds, removes or replaces the volumes of servers or Sentinels (ADR 32).

A Pod whose volume differs from the spec is outdated, and the planners replace it like any other. Around its eviction,
the StatefulSet gets the new claim template, and an outdated PVC is deleted. The member then synchronizes from scratch.
A PVC that someone else has deleted is outdated too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import groupby
from typing import Any

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import with_added
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import OUTDATED_ANNOTATION
from valkeyctl.kube.pods.discovery import PodDiscovery
from valkeyctl.kube.pods.state import PodState, VolumeChange, read_pod_states
from valkeyctl.kube.pods.volumes import (
    Claim,
    claim_name,
    create_claim,
    is_same_template,
    read_claims,
    retain_volume,
    set_claim_template,
)
from valkeyctl.kube.records.storage import NO_STORAGE, Storage

#: The prefixes of the annotations that Pulumi writes on a PVC. The others describe its binding.
_OWN_ANNOTATIONS = ("valkeyctl/", "pulumi.com/")


@dataclass
class VolumeReplacer:
    """The tracker and replacer of the volumes of one set of Pods. Its methods raise KubeError.

    Attributes:
        storage: The desired volumes. None, as in the state of release 0.1, leaves them as they are.
        temporary: The temporary replicas, whose volumes matter only if they are deleted.
    """

    discovery: PodDiscovery[Any]
    storage: Storage | None
    operation: Operation = SILENT
    temporary: Collection[Member] = ()
    _outdated: dict[str, Claim] | None = None
    _deleted: dict[str, Claim] = field(default_factory=dict[str, Claim])

    def read_pods(self, members: Sequence[Member]) -> list[PodState]:
        """Return the state of the members' Pods, with their `volume_change`. Read-only."""
        pods = read_pod_states(self.discovery, members)
        if self.storage is None:
            return pods
        # Only `Preflight` marks PVCs, so only a deleted one can appear during a rollout.
        may_have_outdated = self._outdated != {} or any(pod.volume_terminating for pod in pods)
        if self.storage.size and may_have_outdated:
            claims = read_claims(self.discovery.api, self.discovery.namespace)
            own = (claims.get(claim_name(pod.pod)) for pod in pods)
            self._outdated = {
                claim.name: claim
                for claim in own
                if claim and (claim.terminating or claim.is_replaced_by(self.storage))
            }
        return [replace(pod, volume_change=self._change_of(pod, self.storage)) for pod in pods]

    def _change_of(self, pod: PodState, storage: Storage) -> VolumeChange | None:
        if not pod.exists or (pod.member in self.temporary and not pod.volume_terminating):
            return None
        if pod.has_claim != bool(storage.size):
            return VolumeChange.REMOVE if pod.has_claim else VolumeChange.ADD
        if (claim := self._outdated_claim(pod)) is None:
            return None
        return VolumeChange.REPLACE_UNBOUND if claim.pending else VolumeChange.REPLACE

    def _outdated_claim(self, pod: PodState) -> Claim | None:
        return (self._outdated or {}).get(claim_name(pod.pod))

    def preview(self, pods: Sequence[PodState]) -> list[str]:
        """Return a line for each StatefulSet that `repair` would recreate."""
        return [f"recreate StatefulSet {name} with {storage}" for name, storage in self._wrong_templates(pods)]

    def repair(self, pods: Sequence[PodState]) -> None:
        """Correct the claim templates, and replace the deleted PVCs with ones that have their metadata. Idempotent.

        The controller may be faster. But its PVC lacks that metadata, so an admission policy may reject it.
        """
        self._set_templates(pods)
        if not self._deleted:
            return
        api = self.discovery.api
        namespace = self.discovery.namespace
        claims = read_claims(api, namespace)
        for name, old in list(self._deleted.items()):
            kept = {key: value for key, value in old.annotations.items() if key.startswith(_OWN_ANNOTATIONS)}
            kept.pop(OUTDATED_ANNOTATION, None)
            metadata = with_added({"name": name, "labels": dict(old.labels), "annotations": kept}, api.added_metadata)
            if (new := claims.get(name)) is not None and new.uid != old.uid:
                api.merge(new.path, {"metadata": metadata})
                del self._deleted[name]
            elif new is None and self.storage is not None:
                with suppress(ApiForbiddenError):  # A quota counts the old PVC for a moment longer.
                    create_claim(api, namespace, metadata, _sized_for(self.storage, [old]))

    def before_removal(self, pod: PodState, pods: Sequence[PodState]) -> None:
        """Prepare the StatefulSet and the PersistentVolume for the removal of `pod`, one of `pods`. Idempotent."""
        self._set_templates([other for other in pods if other.workload == pod.workload], removed=pod)
        if (claim := self._outdated_claim(pod)) is None or self.storage is None:
            return
        if claim.pending:
            self._delete(claim)  # An unscheduled Pod is recreated at once, and would use this PVC again.
        elif self.storage.retain:
            try:
                retain_volume(self.discovery.api, claim)
            except ApiForbiddenError:
                if not claim.terminating:  # Otherwise the volume goes anyway, and `Preflight` has warned.
                    raise

    def after_removal(self, pod: PodState, *, may_hold_data: bool) -> None:
        """Delete the outdated PVC of a Pod that is terminating or gone. Kubernetes keeps it until the Pod has stopped.

        With `may_hold_data`, the planner has not checked that another member has the data, so a mounted PVC is kept.
        The new Pod is then outdated too, as it is if the process is killed before this call.
        """
        claim = self._outdated_claim(pod)
        may_be_needed = may_hold_data and pod.has_claim
        if claim is not None and not claim.pending and not may_be_needed:
            self._delete(claim)

    def _delete(self, claim: Claim) -> None:
        if claim.terminating:
            self._deleted[claim.name] = claim
            return
        if not self.discovery.api.delete(claim.path, uid=claim.uid):
            return
        self._deleted[claim.name] = claim
        is_retained = claim.volume and self.storage is not None and self.storage.retain
        kept = f"; PersistentVolume {claim.volume} is retained" if is_retained else ""
        self.operation.record_step(CompletedStep(f"deleted outdated PVC {claim.name}{kept}"))

    def _set_templates(self, pods: Sequence[PodState], removed: PodState | None = None) -> None:
        for name, storage in self._wrong_templates(pods, removed):
            self.operation.progress(f"recreating StatefulSet {name} with {storage}")
            set_claim_template(self.discovery.api, self.discovery.namespace, name, storage)

    def _wrong_templates(
        self, pods: Sequence[PodState], removed: PodState | None = None
    ) -> Iterator[tuple[str, Storage]]:
        """Yield the name of each StatefulSet that needs another claim template now, and that template."""
        for name, group in groupby(pods, key=lambda pod: pod.workload):
            members = list(group)
            current = members[0].workload_storage
            if self.storage is None or current is None:
                continue
            claims = (self._outdated_claim(pod) or self._deleted.get(claim_name(pod.pod)) for pod in members)
            storage = _sized_for(self.storage, filter(None, claims))
            wanted = wanted_template(members, storage, removed) or current
            # After an expansion in place, the old size is harmless unless a PVC is about to be created.
            compares_size = any(pod.volume_change for pod in members)
            if not is_same_template(current, wanted, size=compares_size):
                yield name, wanted


def _sized_for(storage: Storage, replaced: Iterable[Claim]) -> Storage:
    """Return the storage for the successors of these PVCs. One that was only deleted passes on its expanded size."""
    sizes = [claim.size for claim in replaced if not claim.outdated]
    return replace(storage, size=max(storage.size, *sizes, key=quantity)) if sizes else storage


def wanted_template(pods: Sequence[PodState], storage: Storage, removed: PodState | None) -> Storage | None:
    """Return the claim template that the StatefulSet of `pods` needs now, or None if it can keep its own. Pure.

    With a claim template, the controller fails on a Pod without a PVC, and creates no Pod with a higher ordinal
    (kubernetes/kubernetes#113880). So a StatefulSet gains or loses its claim template only when a Pod is `removed`,
    and loses it again if a higher Pod is missing.
    """
    missing = [pod.member for pod in pods if not pod.exists or pod is removed]
    staying = (pod for pod in pods if pod.member not in missing and not pod.terminating)
    if any(not pod.has_claim and pod.member < member for pod in staying for member in missing):
        return NO_STORAGE
    is_deferred = any(pod.volume_change in (VolumeChange.ADD, VolumeChange.REMOVE) for pod in pods)
    return None if is_deferred and removed is None else storage
