"""The removal of manual changes from the objects that Pulumi's Kubernetes provider writes (ADR 6).

That provider compares only the declared fields, so it misses an addition. But it alone has the declared values, after
the user's transforms and `ignore_changes`. `Preflight` therefore finds the changes, and lets Pulumi revert them:

1. `check` counts up an annotation of each changed object, so that Pulumi updates the object.
2. `update` passes the changed fields to Pulumi's field manager.
3. Pulumi's server-side apply restores the declared fields and removes the others, in one write.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from valkeyctl.dataplane.model import join_names
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import MANAGER
from valkeyctl.kube.managed_fields import ManualChange, is_untracked, manual_changes, revert_key, with_changes_released
from valkeyctl.kube.ownership import ObjectRef, kind_path
from valkeyctl.operations.inputs.change import Change

#: A write conflicts if a controller has updated the object's status since it was read.
_WRITE_ATTEMPTS = 5
_MAX_LISTED_FIELDS = 8
#: Under the default manager, an apply would also claim the labels and annotations of the spec.
_TRACKING_MANAGER = f"{MANAGER}-tracking"


def describe(ref: ObjectRef, changes: Iterable[ManualChange]) -> str:
    """Return the object with its changed fields and their field managers. It contains no value."""
    return f"{ref.kind} {ref.name}: {join_names([str(one) for one in changes], _MAX_LISTED_FIELDS)}"


def plan_reverts(change: Change) -> dict[str, str]:
    """Log the manual changes, and return the number of reverts by `revert_key`, including the planned ones. Read-only.

    The numbers stay in Pulumi's state. An object is therefore still updated if a run has ended between steps 2 and 3.
    """
    keys = {revert_key(ref.kind, ref.name) for ref in change.new.objects}
    reverts = {key: count for key, count in change.old.reverts.items() if key in keys}
    if change.is_new:  # Pulumi adopts the fields of other managers only in an update.
        return reverts
    for ref, changes in _changed_objects(change):
        change.engine.log_planned(f"revert manual changes to {describe(ref, changes)}")
        key = revert_key(ref.kind, ref.name)
        reverts[key] = str(int(reverts.get(key, 0)) + 1)
    return reverts


def release_changed_fields(change: Change) -> None:
    """Pass the manually changed fields to Pulumi, without changing a value. Idempotent. Raises KubeError."""
    new = change.new
    for ref, _ in _changed_objects(change):
        _release(new.retrying_api, new.namespace, ref)


def _changed_objects(change: Change) -> Iterator[tuple[ObjectRef, list[ManualChange]]]:
    """Yield each object that has manual changes. A PVC has none: it can only be bound, expanded or tuned."""
    for ref in sorted(set(change.new.objects) - set(change.new.claims)):
        if ref in change.found and (changes := manual_changes(change.found[ref], ref.ignored)):
            yield ref, changes


def _release(api: Api, namespace: str, ref: ObjectRef) -> None:
    path = kind_path(ref.api_version, ref.kind, namespace, ref.name)
    for attempt in range(1, _WRITE_ATTEMPTS + 1):
        item = api.find(path)
        if item is None or not manual_changes(item, ref.ignored):
            return
        try:
            if is_untracked(item):
                item = _resume_tracking(api, path, ref, item)
            version = item["metadata"]["resourceVersion"]
            metadata = {"resourceVersion": version, "managedFields": with_changes_released(item, ref.ignored)}
            api.merge(path, {"metadata": metadata})
        except ApiConflictError:
            if attempt == _WRITE_ATTEMPTS:
                raise
        else:
            return


def _resume_tracking(api: Api, path: str, ref: ObjectRef, item: Object) -> Object:
    """Apply no field, and return the object. The API server assigns all fields to the manager `before-first-apply`."""
    metadata = {"name": ref.name, "resourceVersion": item["metadata"]["resourceVersion"]}
    empty = {"apiVersion": ref.api_version, "kind": ref.kind, "metadata": metadata}
    return api.apply(path, empty, manager=_TRACKING_MANAGER)
