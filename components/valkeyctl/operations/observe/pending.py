"""The writes that precede an update, which a preview must assume: new Pod templates, and marks on PVCs (ADR 34)."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from valkeyctl.kube.api.errors import ApiError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import WorkloadKind
from valkeyctl.kube.pods.digests import containers_digest, template_digest
from valkeyctl.kube.pods.discovery import PodDiscovery
from valkeyctl.kube.pods.state import PodState, VolumeChange
from valkeyctl.kube.pods.volumes import Claim, claim_name
from valkeyctl.kube.pods.workloads import (
    identity_of,
    kind_of,
    lacks_template,
    name_of,
    template_changes,
    template_of,
    workload_path,
)
from valkeyctl.kube.revert_dry_run import has_effect, without_fields
from valkeyctl.operations.inputs.templates import PlannedTemplate
from valkeyctl.operations.plan.rollout_model import Pods, rollout_pods

UNKNOWN_ROLLOUT = "Pods may be replaced: an input is unknown, or the servers do not respond"
#: Stands for the digest of containers that change in a way that no single dry run shows.
_OTHER_CONTAINERS = "other"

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
        claims = {claim.name: claim for claim in self.claims}
        result = dict(rollout_pods(pods))
        for pod in pods:
            if pod.exists and self.revision not in ("", pod.template_revision):
                # A Pod can have the pending revision already, for example when a partial rollout is reverted.
                result[pod.member] = replace(pod, outdated=pod.revision != self.revision)
            if pod.exists and pod.pod in transformed:
                result[pod.member] = replace(pod, outdated=True)
            if pod.has_claim and (claim := claims.get(claim_name(pod.pod))):
                change = VolumeChange.REPLACE_UNBOUND if claim.pending else VolumeChange.REPLACE
                result[pod.member] = replace(result[pod.member], volume_change=change)
        return result

    def transformed(self, discovery: PodDiscovery[Any]) -> set[str]:
        """Return the names of the Pods that must be replaced although their revision does not show it."""
        names = set[str]()
        for workload in discovery.workloads() if self.templates else ():
            planned = self.templates.get(name_of(workload), PlannedTemplate())
            path = workload_path(kind_of(workload), discovery.namespace, name_of(workload))
            has_additions = has_effect(discovery.api, path, workload, planned.additions)
            is_pending = planned.generation > workload["metadata"].get("generation", 0)
            is_transformed = is_pending and planned.is_transformed(template_of(workload), self.revision)
            is_kept = not has_additions and planned.digest == template_digest(template_of(workload))
            keeps_edits = has_effect(discovery.api, path, workload, planned.newly_ignored_fields(workload))
            if is_transformed and not planned.restores_declared_fields(workload):
                # Pulumi's dry run removes no addition, so the difference is not a revert, and no Pod has it.
                names |= {name_of(pod) for pod in _pods_of(discovery, workload)}
            elif is_transformed or (has_additions and planned.reverts_fields_of(workload)):
                names |= _pods_with_edits(discovery, workload)
            if keeps_edits or (is_kept and template_changes(workload)):
                # An edit stays in the template, although `is_outdated` has expected its revert.
                names |= {name_of(pod) for pod in _pods_of(discovery, workload) if lacks_template(pod, workload)}
        return names

    def containers(self, discovery: PodDiscovery[Any]) -> dict[str, str]:
        """Return, by workload, the `containers_digest` of its template after these writes, or "" if it is unknown."""
        return {
            name_of(workload): _planned_containers(discovery, workload, self.templates[name_of(workload)])
            for workload in (discovery.workloads() if self.templates else ())
            if name_of(workload) in self.templates
        }

    def has_unknown_template(self, discovery: PodDiscovery[Any]) -> bool:
        """Return whether Pulumi could not preview the template of an existing workload."""
        unknown = {name for name, planned in self.templates.items() if not planned.digest}
        return bool(unknown) and any(name_of(workload) in unknown for workload in discovery.workloads())


def _planned_containers(discovery: PodDiscovery[Any], workload: Object, planned: PlannedTemplate) -> str:
    """Correct Pulumi's dry run, which keeps a field that the update takes back from another manager and removes."""
    if not (planned.container_additions and planned.reverts_fields_of(workload)):
        return planned.containers
    path = workload_path(kind_of(workload), discovery.namespace, name_of(workload))
    try:
        reverted = without_fields(discovery.api, path, workload, planned.container_additions)
    except ApiError:
        return _OTHER_CONTAINERS
    before = containers_digest(template_of(workload))
    after = containers_digest(template_of(reverted))
    if after == before:
        return planned.containers
    return after if planned.containers == before else _OTHER_CONTAINERS


def _pods_of(discovery: PodDiscovery[Any], workload: Object) -> list[Object]:
    return [pod for pod in discovery.pods() if (owner := identity_of(pod)) and owner.workload == name_of(workload)]


def _pods_with_edits(discovery: PodDiscovery[Any], workload: Object) -> set[str]:
    """Return the names of the workload's Pods, except those that a revert of its template restores."""
    return {name_of(pod) for pod in _pods_of(discovery, workload) if not _predates_edits(pod, workload)}


def _predates_edits(pod: Object, workload: Object) -> bool:
    """Return whether the Pod lacks the manual changes to its workload's template, so that their revert restores it."""
    changes = template_changes(workload)
    if not changes or not lacks_template(pod, workload):
        return False
    # A Deployment is paused, so it creates no Pod from a changed template.
    if kind_of(workload) is WorkloadKind.DEPLOYMENT:
        return True
    # The Pod may have the first of several edits. The time of a copy does not show when a value was changed.
    return all(pod["metadata"]["creationTimestamp"] < change.time for change in changes if not change.is_copied)
