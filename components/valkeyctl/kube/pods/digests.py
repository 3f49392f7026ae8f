"""The digests of a Pod template and of its containers, in the API's format or in that of Pulumi's SDK. Pure."""

import json
from collections.abc import Mapping, Sequence
from hashlib import sha256
from typing import cast

from valkeyctl.kube.api.objects import Object, annotation_of
from valkeyctl.kube.labels import (
    CODE_ANNOTATION,
    CONFIG_ANNOTATION,
    DATA_VOLUME,
    EVICTABLE_VOLUMES_ANNOTATION,
    MEMORY_LIMIT_VARIABLE,
    NO_DISRUPTION_ANNOTATION,
    ONLY_COPY_ANNOTATION,
    REVISION_ANNOTATION,
)
from valkeyctl.kube.pods.size import without_size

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


def template_digest(template: object, *, with_size: bool = True) -> str:
    """Return a hash of a Pod template that is the same for the API's format and for that of Pulumi's SDK. Pure."""
    ignored = _PATCHED if with_size else (*_PATCHED, *_SIZED)
    return _hash(json.dumps(_canonical(template, ignored), sort_keys=True))


def containers_digest(pod: Object) -> str:
    """Return a hash of the containers of a Pod or a template in either format, with their configuration and volumes.

    It is the same for all members. It omits the server's size, and the data volume, which the controller fills in.
    Workloads store the result in their `ProvenRecord`, so it must stay the same in later releases.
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
