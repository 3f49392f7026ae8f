"""Kubernetes objects as JSON: API paths, annotations and timestamps. Importing this module loads no HTTP client."""

import datetime
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from valkeyctl.kube.labels import OWNER_ANNOTATION

Object = dict[str, Any]
#: The spec keys `labels` and `annotations`, by name. Empty ones are omitted.
AddedMetadata = Mapping[str, Mapping[str, str]]


def with_added(metadata: Mapping[str, Any], added: AddedMetadata | None) -> Object:
    """Return an object's `metadata` with the `added` entries. Its own entries take precedence."""
    return {**metadata, **{key: {**entries, **(metadata.get(key) or {})} for key, entries in (added or {}).items()}}


def terminating(item: Object) -> bool:
    """Return whether the object has a `deletionTimestamp`."""
    return bool(item["metadata"].get("deletionTimestamp"))


def annotation_of(item: Object, name: str) -> str:
    """Return the value of an annotation, or "" if the object does not have it."""
    return str(((item.get("metadata") or {}).get("annotations") or {}).get(name) or "")


def owner_of(item: Object) -> str:
    """Return the object's owner annotation, or "" if it has none."""
    return annotation_of(item, OWNER_ANNOTATION)


def condition_of(item: Object, kind: str) -> Object:
    """Return the condition of this type in the object's status, or {} if there is none."""
    conditions: list[Object] = (item.get("status") or {}).get("conditions") or []
    return next((condition for condition in conditions if condition.get("type") == kind), {})


def timestamp(*, microseconds: bool = False) -> str:
    """Return the current time as the API's `Time`, or as the `MicroTime` that a Lease needs."""
    return datetime.datetime.now(tz=datetime.UTC).strftime(f"%Y-%m-%dT%H:%M:%S{'.%f' if microseconds else ''}Z")


def age_s(at: object, now: datetime.datetime | None = None) -> float:
    """Return the seconds from an API timestamp to `now` or the local time, or 0 if it is missing or invalid."""
    now = now or datetime.datetime.now(tz=datetime.UTC)
    try:
        return (now - datetime.datetime.fromisoformat(str(at))).total_seconds()
    except ValueError:
        return 0.0


def path_of(api_version: str, plural: str, namespace: str | None = None, name: str | None = None) -> str:
    """Return the API path of an object, or of its collection if `name` is None."""
    root = f"/api/{api_version}" if "/" not in api_version else f"/apis/{api_version}"
    scope = f"/namespaces/{quote(namespace, safe='')}" if namespace else ""
    return f"{root}{scope}/{plural}" + (f"/{quote(name, safe='')}" if name else "")
