"""The part of a destroyed instance's status that its retained PVCs keep (ADR 8). `save_retained_state` writes it."""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.ownership import ObjectRef, find_objects

RETAINED_STATE_ANNOTATION = "valkeyctl/retained-state"


def read_retained_state(api: Api, namespace: str, claims: Sequence[str]) -> Mapping[str, str]:
    """Return the status data saved on the first annotated PVC, or an empty map. Raises KubeError."""
    for _, claim_annotations in existing_claims(api, namespace, claims):
        with suppress(KeyError, ValueError):
            return {key: str(value) for key, value in json.loads(claim_annotations[RETAINED_STATE_ANNOTATION]).items()}
    return {}


def existing_claims(api: Api, namespace: str, claims: Sequence[str]) -> Iterator[tuple[str, Mapping[str, str]]]:
    """Return (name, annotations) for each of the PVCs that exists, in the given order."""
    wanted = [ObjectRef("v1", "PersistentVolumeClaim", name) for name in claims]
    existing = find_objects(api, namespace, wanted)
    return ((claim.name, existing[claim]["metadata"].get("annotations") or {}) for claim in wanted if claim in existing)
