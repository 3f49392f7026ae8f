"""The writes that precede an update, which a preview must assume: new Pod templates, and marks on PVCs (ADR 34)."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from hashlib import sha256
from typing import Any, cast

from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import (
    EVICTABLE_VOLUMES_ANNOTATION,
    MEMORY_LIMIT_VARIABLE,
    NO_DISRUPTION_ANNOTATION,
    ONLY_COPY_ANNOTATION,
    REVISION_ANNOTATION,
)
from valkeyctl.kube.pods.discovery import PodDiscovery
from valkeyctl.kube.pods.size import differs_only_in_size
from valkeyctl.kube.pods.state import PodState, VolumeChange
from valkeyctl.kube.pods.volumes import Claim, claim_name
from valkeyctl.kube.pods.workloads import name_of, revision_of, template_of
from valkeyctl.operations.plan.rollout_model import Pods, rollout_pods

#: These annotations follow `replicas`, and an update patches them into running Pods.
_PATCHED = (ONLY_COPY_ANNOTATION, EVICTABLE_VOLUMES_ANNOTATION, NO_DISRUPTION_ANNOTATION)
#: What a resize in place covers. See `without_size`.
_SIZED = (
    "resources",
    "terminationGracePeriodSeconds",
    "termination_grace_period_seconds",
    MEMORY_LIMIT_VARIABLE,
    REVISION_ANNOTATION,
)
UNKNOWN_ROLLOUT = "Pods may be replaced: an input is unknown, or the servers do not respond"


@dataclass(frozen=True)
class PlannedTemplate:
    """A workload after Pulumi's write or its dry run. The digests of its template are "" if it is unknown."""

    generation: int = 0
    digest: str = ""
    digest_without_size: str = ""

    @classmethod
    def of(cls, generation: int, template: object) -> PlannedTemplate:
        """Return the record of a known template."""
        return cls(generation, template_digest(template), template_digest(template, with_size=False))

    def is_transformed(self, template: Object, revision: str) -> bool:
        """Return whether it differs from the live `template` in more than the spec's `revision` accounts for."""
        if differs_only_in_size(revision_of(template), revision):
            return self.digest_without_size != template_digest(template, with_size=False)
        return revision_of(template) == revision and self.digest != template_digest(template)


PlannedTemplates = Mapping[str, PlannedTemplate]


def template_digest(template: object, *, with_size: bool = True) -> str:
    """Return a hash of a Pod template that is the same for the API's format and for that of Pulumi's SDK. Pure."""
    ignored = _PATCHED if with_size else (*_PATCHED, *_SIZED)
    return sha256(json.dumps(_canonical(template, ignored), sort_keys=True).encode()).hexdigest()[:16]


def _canonical(value: object, ignored: Sequence[str]) -> object:
    """Remove the differences between the formats: the spelling of keys, the type of numbers, and empty fields."""
    if isinstance(value, Mapping):
        mapping = cast("Mapping[str, object]", value)
        if MEMORY_LIMIT_VARIABLE in ignored and mapping.get("name") == MEMORY_LIMIT_VARIABLE:
            return None
        # In the SDK's types for volumes, the field `items` hides the method.
        items = ((key, _canonical(mapping[key], ignored)) for key in mapping)
        kept = ((key, item) for key, item in items if item not in (None, {}, []) and key not in ignored)
        return {key.replace("_", "").lower(): item for key, item in kept}
    if isinstance(value, list):
        return [_canonical(item, ignored) for item in cast("list[object]", value)]
    return int(value) if isinstance(value, float) else value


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
        result = dict(rollout_pods(pods, revision=self.revision))
        for pod in pods:
            if pod.exists and pod.workload in transformed:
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
            if is_pending and planned.is_transformed(template_of(workload), self.revision):
                names.add(name_of(workload))
        return names

    def has_unknown_template(self, discovery: PodDiscovery[Any]) -> bool:
        """Return whether Pulumi could not preview the template of an existing workload."""
        unknown = {name for name, planned in self.templates.items() if not planned.digest}
        return bool(unknown) and any(name_of(workload) in unknown for workload in discovery.workloads())
