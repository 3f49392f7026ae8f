"""The dry run that shows which of an object's foreign fields have an effect (ADR 6).

A client that applies an object as it has read it becomes the manager of the defaults in it. Removing such a field
changes nothing, because the API server or its admission sets it again.
"""

from collections.abc import Sequence

from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiError, ApiInvalidError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.field_paths import FieldPath, removal_patch, value_at
from valkeyctl.kube.managed_fields import ManualChange, is_untracked


def effective_changes(api: Api, path: str, changes: Sequence[ManualChange]) -> list[ManualChange]:
    """Return the `changes` to the object at the API path whose removal would change it. Stores nothing.

    Sends no request if there are none. Raises ApiForbiddenError without the permission `patch`, or another KubeError.
    """
    item = api.find(path) if changes else None
    if item is None:
        return []
    if is_untracked(item):
        return list(changes)
    effective = _effective_fields(api, path, item, list(dict.fromkeys(change.path for change in changes)))
    return [change for change in changes if change.path in effective]


def has_effect(api: Api, path: str, item: Object, fields: Sequence[FieldPath]) -> bool:
    """Return whether removing `fields` would change the object `item`, or the API server refuses that. Stores nothing.

    Raises ApiUnreachableError.
    """
    try:
        return bool(fields and _dry_run(api, path, item, fields))
    except ApiError:
        return True


def without_fields(api: Api, path: str, item: Object, fields: Sequence[FieldPath]) -> Object:
    """Return the object `item` as it would be without `fields`. Stores nothing. Raises KubeError."""
    return api.merge(f"{path}?dryRun=All", removal_patch(item, fields))


def _effective_fields(api: Api, path: str, item: Object, fields: Sequence[FieldPath]) -> list[FieldPath]:
    """Return the fields that have an effect. A required field makes the dry run invalid, and is found by bisection."""
    try:
        return _dry_run(api, path, item, fields)
    except ApiInvalidError:
        if len(fields) == 1:
            return list(fields)
    middle = len(fields) // 2
    return [field for half in (fields[:middle], fields[middle:]) for field in _effective_fields(api, path, item, half)]


def _dry_run(api: Api, path: str, item: Object, fields: Sequence[FieldPath]) -> list[FieldPath]:
    result = without_fields(api, path, item, fields)
    return [field for field in fields if value_at(result, field) != value_at(item, field)]
