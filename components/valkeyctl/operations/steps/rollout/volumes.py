"""The part of a rollout that adds, removes or replaces the volumes of servers or Sentinels (ADR 32).

A Pod whose volume differs from the spec is outdated, and the planners replace it like any other. Around its eviction,
the StatefulSet gets the new claim template, and an outdated PVC is deleted. The member then synchronizes from scratch.
A PVC that someone else has deleted is outdated too.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import with_added
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.pods.volumes import (
    Claim,
    create_claim,
    read_claims,
    retain_volume,
    set_claim_template,
    successor_metadata,
)
from valkeyctl.operations.observe.volumes import VolumeTracker, sized_for


@dataclass
class VolumeReplacer(VolumeTracker):
    """The replacer of the volumes of one set of Pods. Its methods raise KubeError."""

    operation: Operation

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
            metadata = with_added(successor_metadata(old), api.added_metadata)
            if (new := claims.get(name)) is not None and new.uid != old.uid:
                api.merge(new.path, {"metadata": metadata})
                del self._deleted[name]
            elif new is None and self.storage is not None:
                with suppress(ApiForbiddenError):  # A quota counts the old PVC for a moment longer.
                    create_claim(api, namespace, metadata, sized_for(self.storage, [old]))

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
