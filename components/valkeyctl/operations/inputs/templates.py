"""The digest of a Pod template, which the program computes from the output of a workload (ADR 34). Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import cast

from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import (
    EVICTABLE_VOLUMES_ANNOTATION,
    MEMORY_LIMIT_VARIABLE,
    NO_DISRUPTION_ANNOTATION,
    ONLY_COPY_ANNOTATION,
    REVISION_ANNOTATION,
)
from valkeyctl.kube.pods.size import differs_only_in_size
from valkeyctl.kube.pods.workloads import revision_of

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
