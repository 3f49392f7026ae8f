"""The writes that precede an update, which a preview must assume: new Pod templates, and marks on PVCs (ADR 34)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from valkeyctl.kube.labels import WorkloadKind
from valkeyctl.kube.pods.discovery import PodDiscovery
from valkeyctl.kube.pods.state import PodState, VolumeChange
from valkeyctl.kube.pods.volumes import Claim, claim_name
from valkeyctl.kube.pods.workloads import kind_of, name_of, template_changes, template_of
from valkeyctl.operations.inputs.templates import PlannedTemplate
from valkeyctl.operations.plan.rollout_model import Pods, rollout_pods

UNKNOWN_ROLLOUT = "Pods may be replaced: an input is unknown, or the servers do not respond"


PlannedTemplates = Mapping[str, PlannedTemplate]


@dataclass(frozen=True)
class PendingWrites:
    """What Pulumi has yet to write. During `pulumi up`, that is nothing. Methods raise KubeError.

    Attributes:
        revision: The revision of the Pod template in the spec, or "" to take that of the workloads.
        templates: By workload, the templates after any Pulumi transforms, which the revision does not cover.
        claims: The PVCs that `Preflight` will mark as outdated.
    """

    revision: str = ""
    templates: PlannedTemplates = field(default_factory=dict[str, PlannedTemplate])
    claims: Sequence[Claim] = ()

    def applied_to(self, pods: Sequence[PodState], discovery: PodDiscovery[Any]) -> Pods:
        """Return the state that the Pods will have after these writes."""
        transformed = self.transformed(discovery)
        edited_at = self._edited_at(discovery)
        claims = {claim.name: claim for claim in self.claims}
        result = dict(rollout_pods(pods, revision=self.revision))
        for pod in pods:
            has_manual_change = pod.workload in edited_at and pod.created_at >= edited_at[pod.workload]
            if pod.exists and (pod.workload in transformed or has_manual_change):
                result[pod.member] = replace(pod, outdated=True)
            if pod.has_claim and (claim := claims.get(claim_name(pod.pod))):
                change = VolumeChange.REPLACE_UNBOUND if claim.pending else VolumeChange.REPLACE
                result[pod.member] = replace(result[pod.member], volume_change=change)
        return result

    def transformed(self, discovery: PodDiscovery[Any]) -> set[str]:
        """Return the workloads whose Pods must be replaced although their revision does not show it."""
        names = set[str]()
        for workload in discovery.workloads() if self.templates else ():
            planned = self.templates.get(name_of(workload), PlannedTemplate())
            is_pending = planned.generation > workload["metadata"].get("generation", 0)
            # A template with manual changes differs from the planned one in any case.
            is_comparable = is_pending and not template_changes(workload)
            if is_comparable and planned.is_transformed(template_of(workload), self.revision):
                names.add(name_of(workload))
        return names

    def _edited_at(self, discovery: PodDiscovery[Any]) -> dict[str, str]:
        """Return, by StatefulSet, since when its new Pods get manual changes that Pulumi is about to revert.

        A Deployment is paused, so it creates no Pod from a changed template.
        """
        return {
            name_of(workload): min(change.time for change in changes)
            for workload in (discovery.workloads() if self.templates else ())
            if kind_of(workload) is WorkloadKind.STATEFULSET and (changes := template_changes(workload))
        }

    def has_unknown_template(self, discovery: PodDiscovery[Any]) -> bool:
        """Return whether Pulumi could not preview the template of an existing workload."""
        unknown = {name for name, planned in self.templates.items() if not planned.digest}
        return bool(unknown) and any(name_of(workload) in unknown for workload in discovery.workloads())
