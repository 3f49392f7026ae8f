"""The digests of a Pod template, which the program computes from the output of a workload (ADR 34). Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import cast

from valkeyctl.kube.api.objects import Object, annotation_of
from valkeyctl.kube.field_paths import FieldPath, field_path, is_covered
from valkeyctl.kube.labels import (
    CODE_ANNOTATION,
    CONFIG_ANNOTATION,
    DATA_VOLUME,
    EVICTABLE_VOLUMES_ANNOTATION,
    MEMORY_LIMIT_VARIABLE,
    NO_DISRUPTION_ANNOTATION,
    ONLY_COPY_ANNOTATION,
    REVERTS_ANNOTATION,
    REVISION_ANNOTATION,
)
from valkeyctl.kube.pods.size import differs_only_in_size, without_size
from valkeyctl.kube.pods.workloads import revision_of, template_changes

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
#: The fields of a workload that `containers_digest` covers.
_CONTAINER_FIELDS = tuple(
    field_path("spec", "template", "spec", name)
    for name in ("containers", "initContainers", "securityContext", "volumes")
)


@dataclass(frozen=True)
class PlannedTemplate:
    """A workload after Pulumi's write or its dry run. The digests of its template are "" if it is unknown.

    Attributes:
        containers: The result of `containers_digest`.
        code: The digest of the agent and the scripts.
        additions: The fields of the template that only other managers own after that write. Unlike the manual changes
            of the live workload, they include neither a declared field nor one that the same update starts to ignore.
        reverts: The value of `REVERTS_ANNOTATION`. If it is new, the real write also removes the `additions`.
    """

    generation: int = 0
    digest: str = ""
    digest_without_size: str = ""
    containers: str = ""
    code: str = ""
    additions: tuple[FieldPath, ...] = ()
    reverts: str = ""

    @classmethod
    def of(cls, metadata: Object, template: Object) -> PlannedTemplate:
        """Return the record of a workload whose template is known. `metadata` has the API's format."""
        workload = {"metadata": metadata}
        return cls(
            generation=int(metadata["generation"]),
            digest=template_digest(template),
            digest_without_size=template_digest(template, with_size=False),
            containers=containers_digest(template),
            code=annotation_of(template, CODE_ANNOTATION),
            additions=tuple(dict.fromkeys(change.path for change in template_changes(workload))),
            reverts=annotation_of(workload, REVERTS_ANNOTATION),
        )

    @property
    def container_additions(self) -> tuple[FieldPath, ...]:
        """The `additions` to the containers, their security context or their volumes."""
        return tuple(path for path in self.additions if any(is_covered(path, one) for one in _CONTAINER_FIELDS))

    def reverts_fields_of(self, workload: Object) -> bool:
        """Return whether the real write removes the `additions` from the live `workload`."""
        return self.reverts != annotation_of(workload, REVERTS_ANNOTATION)

    def is_transformed(self, template: Object, revision: str) -> bool:
        """Return whether it differs from the live `template` in more than the spec's `revision` accounts for."""
        if differs_only_in_size(revision_of(template), revision):
            return self.digest_without_size != template_digest(template, with_size=False)
        return revision_of(template) == revision and self.digest != template_digest(template)


def template_digest(template: object, *, with_size: bool = True) -> str:
    """Return a hash of a Pod template that is the same for the API's format and for that of Pulumi's SDK. Pure."""
    ignored = _PATCHED if with_size else (*_PATCHED, *_SIZED)
    return _hash(json.dumps(_canonical(template, ignored), sort_keys=True))


def containers_digest(pod: Object) -> str:
    """Return a hash of the containers of a Pod or a template in either format, with their configuration and volumes.

    It is the same for all members. It omits the server's size, and the data volume, which the controller fills in.
    """
    spec = cast("Object", _canonical(pod.get("spec") or {}, (MEMORY_LIMIT_VARIABLE,)))
    contents = {
        "config": annotation_of(pod, CONFIG_ANNOTATION),
        "code": annotation_of(pod, CODE_ANNOTATION),
        "containers": without_size({"spec": {"containers": spec.get("containers")}}),
        "initContainers": spec.get("initcontainers"),
        "securityContext": spec.get("securitycontext"),
        "volumes": {volume["name"]: volume for volume in spec.get("volumes", ()) if volume["name"] != DATA_VOLUME},
    }
    text = json.dumps(contents, sort_keys=True)
    # The template of a Deployment names its member, and so may a variable that admission has added.
    hostname = spec.get("hostname")
    return _hash(text.replace(hostname, "") if hostname else text)


def _hash(text: str) -> str:
    return sha256(text.encode()).hexdigest()[:16]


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
