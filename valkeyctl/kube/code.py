"""The ConfigMap that holds the agent bundle."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping, Sequence

from valkeyctl.kube.access import Api, Object, path_of
from valkeyctl.kube.errors import ApiConflict, ApiNotFound, OwnedByOthers
from valkeyctl.kube.labels import OWNER_ANNOTATION
from valkeyctl.kube.ownership import owner_of

_ATTEMPTS = 3


def read_code(api: Api, namespace: str, name: str) -> Object | None:
    """Return the ConfigMap, or None if it does not exist. Raises KubeError if the request fails."""
    return api.find(path_of("v1", "configmaps", namespace, name))


def binary_file(config_map: Object | None, key: str) -> bytes:
    """Return the decoded `binaryData[key]`, or b"" if the ConfigMap or the key is missing or the value is invalid."""
    encoded = ((config_map or {}).get("binaryData") or {}).get(key) or ""
    try:
        return base64.b64decode(encoded, validate=True)
    except binascii.Error:
        return b""


def write_code(
    api: Api,
    namespace: str,
    name: str,
    *,
    files: Mapping[str, str],
    owners: Sequence[str],
    labels: Mapping[str, str],
) -> None:
    """Create or update the ConfigMap so that its `binaryData` has `files` (file name to base64). Idempotent.

    `owners` is the current owner followed by its former names. Raises OwnedByOthers if the ConfigMap exists with
    another owner, and KubeError if a request fails.
    """
    collection = path_of("v1", "configmaps", namespace)
    metadata: Object = {"labels": dict(labels), "annotations": {OWNER_ANNOTATION: owners[0]}}
    body: Object = {"apiVersion": "v1", "kind": "ConfigMap", "binaryData": dict(files)}
    for attempt in range(_ATTEMPTS):
        existing = read_code(api, namespace, name)
        try:
            if existing is None:
                api.create(collection, {**body, "metadata": {**metadata, "name": name, "namespace": namespace}})
            elif (owner := owner_of(existing)) in owners:
                # With the resourceVersion, a concurrent write causes a conflict, and the owner is checked again.
                version = {"resourceVersion": existing["metadata"]["resourceVersion"]}
                api.merge(f"{collection}/{name}", {**body, "metadata": {**metadata, **version}})
            else:
                cause = f"belongs to {owner}" if owner else f"has no {OWNER_ANNOTATION} annotation"
                raise OwnedByOthers(
                    f"cannot write the agent bundle: ConfigMap '{name}' exists and {cause}",
                    remedy="Delete the ConfigMap, or choose another name for the instance.",
                )
        except (ApiConflict, ApiNotFound):
            if attempt == _ATTEMPTS - 1:
                raise
        else:
            return
