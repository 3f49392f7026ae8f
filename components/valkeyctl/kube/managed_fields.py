"""The manual changes to an object that Pulumi's Kubernetes provider writes, read from its `managedFields`. Pure.

The API server records which field manager has set each field. A field that was changed or added by hand therefore
belongs to none of this project's managers. That holds for every kind and every client, and it needs no values. Changes
by mutating admission belong to no manager. A removed field leaves no trace, but Pulumi detects it itself (ADR 6).

The format is described in https://kubernetes.io/docs/reference/using-api/server-side-apply/#field-management.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from valkeyctl.kube.api.objects import Object, annotation_of, terminating
from valkeyctl.kube.labels import FORCE_ANNOTATION, IGNORED_ANNOTATION, INSTANCE_LABEL, MANAGER, job_status_name

#: The keys from the root of an object to a field: `f:<name>` in a map, and `k:<JSON>` or `v:<JSON>` in a list.
FieldPath = tuple[str, ...]

_PULUMI_PREFIX = "pulumi-kubernetes-"
#: The annotation with which a program can choose the name of Pulumi's field manager.
_MANAGER_ANNOTATION = "pulumi.com/patchFieldManager"
#: Before each update, pulumi-kubernetes moves the fields of this manager to its own. It also does that for each manager
#: whose name starts with `_KUBECTL` (`fixCSAFieldManagers` in its source).
_ADOPTED_MANAGER = "pulumi-kubernetes"
_KUBECTL = "kubectl"
#: The key that stands for a map or a list item itself, rather than for one of its fields.
_SELF = "."
_ANY = "*"

#: The fields that anyone may set, as Pulumi property paths. No name has another meaning in another kind.
_SHARED_FIELDS = (
    "metadata",
    "status",
    # What Kubernetes allocates to a Service.
    "spec.clusterIP",
    "spec.clusterIPs",
    "spec.healthCheckNodePort",
    "spec.ports[*].nodePort",
    "spec.loadBalancerClass",
    # The Secrets of a ServiceAccount.
    "secrets",
    "imagePullSecrets",
    # What a rollout changes in a workload, and what Pulumi ignores there. Pulumi itself compares the first two.
    "spec.replicas",
    "spec.paused",
    "spec.volumeClaimTemplates",
    "spec.revisionHistoryLimit",
)
#: The fields that controllers rightly set, but that are a manual change if kubectl has set them.
_CONTROLLER_FIELDS = (
    "spec.loadBalancerIP",
    "spec.template.metadata",
    "spec.jobTemplate.metadata",
    "spec.jobTemplate.spec.template.metadata",
)
#: A load balancer's controller may also set this field, as OpenShift does. On any other Service, it opens a way in.
_EXTERNAL_IPS = "spec.externalIPs"
_LOAD_BALANCER_ADDRESS = ("f:status", "f:loadBalancer", "f:ingress")
#: One step of a Pulumi property path: a quoted key, a list index, or a plain key.
_PATH_STEP = re.compile(r'\["((?:[^"\\]|\\.)*)"\]|\[(\d+|\*)\]|([^.\[\]]+)')


@dataclass(frozen=True)
class ManualChange:
    """A field that another field manager has changed or added, at the API timestamp `time` or before."""

    path: FieldPath
    manager: str
    time: str = ""

    def __str__(self) -> str:
        return f"{self.field} (by {self.manager})"

    @property
    def field(self) -> str:
        """The path for display, such as `spec.ports[port=80,protocol=TCP]`."""
        return "".join(map(_display, self.path)).removeprefix(".")

    def is_within(self, *names: str) -> bool:
        """Return whether the field is the one with these nested `names`, or a part of it."""
        return self.path[: len(names)] == tuple(f"f:{name}" for name in names)


def manual_changes(item: Object, ignored: Sequence[str] = ()) -> list[ManualChange]:
    """Return the manual changes to an object, of which only the metadata is needed.

    `ignored` are further Pulumi property paths to leave out, besides those in the object's `IGNORED_ANNOTATION`. The
    result is empty for an object that Pulumi's Kubernetes provider does not write.
    """
    if is_untracked(item):
        return [ManualChange(("f:metadata", "f:managedFields"), "an unknown client")]
    return [
        ManualChange(path, str(entry.get("manager")), str(entry.get("time") or ""))
        for entry, paths in _changed_paths(item, ignored)
        for path in paths
    ]


def is_untracked(item: Object) -> bool:
    """Return whether the `managedFields` of one of Pulumi's objects were cleared.

    The API server then records no change to the object until the next server-side apply, so any field may be changed.
    """
    return _is_compared(item) and not _entries(item)


def with_changes_released(item: Object, ignored: Sequence[str] = ()) -> list[Object]:
    """Return the `managedFields` with which Pulumi's next update of the object reverts its manual changes.

    Server-side apply removes a field that only the applying manager has owned, and that it now omits. So the changed
    fields move to a manager that Pulumi adopts. The other fields of kubectl, such as a label, move to a manager that
    Pulumi does not adopt.
    """
    changed = _changed_paths(item, ignored)
    foreign = [entry for entry, _ in changed]
    entries = [entry for entry in _entries(item) if entry not in foreign]
    for entry, paths in changed:
        manager = str(entry.get("manager"))
        taken, kept = _split(entry.get("fieldsV1") or {}, paths)
        _add(entries, {**entry, "manager": _ADOPTED_MANAGER, "operation": "Update", "fieldsV1": taken})
        keeper = f"kept-{manager}" if manager.startswith(_KUBECTL) else manager
        _add(entries, {**entry, "manager": keeper, "fieldsV1": kept})
    return entries


def latest_writers(item: Object, path: FieldPath) -> list[str]:
    """Return the other field managers that have most recently written to the object, and own a field below `path`."""
    foreign = [entry for entry in _entries(item) if not _is_own(entry, item) and owns(entry, path)]
    latest = max((entry.get("time") or "" for entry in foreign), default="")
    return [str(entry.get("manager")) for entry in foreign if (entry.get("time") or "") == latest]


def revert_key(kind: str, name: str) -> str:
    """Return the key of an object in the input `reverts` of `Preflight`."""
    return f"{kind}/{name}"


def is_pulumi_manager(entry: Object) -> bool:
    """Return whether an entry of `managedFields` is that of Pulumi's Kubernetes provider, under its default name."""
    return entry.get("operation") == "Apply" and str(entry.get("manager")).startswith(_PULUMI_PREFIX)


def owns(entry: Object, path: FieldPath) -> bool:
    """Return whether an entry of `managedFields` contains the field at `path`."""
    fields: Object | None = entry.get("fieldsV1")
    for key in path:
        fields = (fields or {}).get(key)
    return fields is not None


def _is_compared(item: Object) -> bool:
    """Return whether Pulumi declares the object's content. A revert would erase the records of the backup Jobs."""
    metadata = item["metadata"]
    instance = (metadata.get("labels") or {}).get(INSTANCE_LABEL, "")
    is_job_status = metadata.get("name") == job_status_name(instance)
    return bool(annotation_of(item, FORCE_ANNOTATION)) and not is_job_status and not terminating(item)


def _applied_annotation(item: Object, key: str) -> str:
    """Return an annotation's value if a server-side apply has set it, so that `kubectl annotate` hides no change."""
    path = ("f:metadata", "f:annotations", f"f:{key}")
    is_applied = any(entry.get("operation") == "Apply" and owns(entry, path) for entry in _entries(item))
    return annotation_of(item, key) if is_applied else ""


def _controller_fields(item: Object) -> tuple[str, ...]:
    has_load_balancer = any(owns(entry, _LOAD_BALANCER_ADDRESS) for entry in _entries(item))
    return (*_CONTROLLER_FIELDS, _EXTERNAL_IPS) if has_load_balancer else _CONTROLLER_FIELDS


def _entries(item: Object) -> list[Object]:
    return item["metadata"].get("managedFields") or []


def _is_own(entry: Object, item: Object) -> bool:
    manager = str(entry.get("manager"))
    is_valkeyctl = manager == MANAGER or manager.startswith(f"{MANAGER}-")
    return is_valkeyctl or is_pulumi_manager(entry) or manager == _applied_annotation(item, _MANAGER_ANNOTATION)


def _changed_paths(item: Object, ignored: Sequence[str]) -> list[tuple[Object, list[FieldPath]]]:
    """Return each entry of another field manager with its manual changes. Writes to a subresource do not count."""
    if not _is_compared(item):
        return []
    foreign = [entry for entry in _entries(item) if not _is_own(entry, item) and not entry.get("subresource")]
    if not foreign:
        return []
    own: Object = {}
    for entry in _entries(item):
        if _is_own(entry, item):
            own = _union(own, entry.get("fieldsV1") or {})
    kept = (*_SHARED_FIELDS, *ignored, *_applied_annotation(item, IGNORED_ANNOTATION).split())
    result: list[tuple[Object, list[FieldPath]]] = []
    for entry in foreign:
        is_kubectl = str(entry.get("manager")).startswith(_KUBECTL)
        may_be_controller = not is_kubectl and entry.get("manager") != _ADOPTED_MANAGER
        allowed = (*kept, *_controller_fields(item)) if may_be_controller else kept
        patterns = [_parse_path(path) for path in allowed]
        result.append((entry, list(_foreign_paths(entry.get("fieldsV1") or {}, own, patterns))))
    return result


def _foreign_paths(theirs: Object, own: Object, patterns: Sequence[FieldPath]) -> Iterator[FieldPath]:
    """Yield the shortest paths in the field set `theirs` that are neither in `own` nor covered by a pattern."""
    for key, children in theirs.items():
        below = [pattern[1:] for pattern in patterns if pattern and pattern[0] in (key, _ANY)]
        if key == _SELF or () in below:
            continue
        # A pattern for a part of a list item does not protect an item that was added as a whole.
        has_kept_parts = bool(below) and key.startswith("f:")
        if key in own or has_kept_parts:
            yield from ((key, *path) for path in _foreign_paths(children, own.get(key, {}), below))
        else:
            yield (key,)


def _parse_path(path: str) -> FieldPath:
    """Convert a Pulumi property path to a pattern. A list index matches any item, because a field set has no order."""
    steps = [(quoted or plain) for quoted, _index, plain in _PATH_STEP.findall(path)]
    return tuple(_ANY if step in ("", _ANY) else f"f:{step}" for step in steps)


def _display(key: str) -> str:
    kind, _, name = key.partition(":")
    if kind == "f":
        return f".{name}" if name.isidentifier() else f'["{name}"]'
    if kind == "k":
        return "[" + ",".join(f"{field}={value}" for field, value in json.loads(name).items()) + "]"
    return f"[{name}]"


def _split(fields: Object, paths: Sequence[FieldPath]) -> tuple[Object, Object]:
    """Divide a field set into the part at or below `paths`, and the rest."""
    taken: Object = {}
    rest: Object = {}
    for key, children in fields.items():
        below = [path[1:] for path in paths if path[0] == key]
        if not below:
            rest[key] = children
        elif () in below:
            taken[key] = children
        else:
            taken[key], remaining = _split(children, below)
            if remaining:  # An empty map would claim the field itself.
                rest[key] = remaining
    return taken, rest


def _union(first: Object, second: Object) -> Object:
    return {key: _union(first.get(key, {}), second.get(key, {})) for key in first | second}


def _add(entries: list[Object], new: Object) -> None:
    """Add an entry unless it is empty. The API server keeps only one per manager, so equal managers are merged."""
    if not new["fieldsV1"]:
        return
    for index, entry in enumerate(entries):
        if all(entry.get(key) == new.get(key) for key in ("manager", "operation", "apiVersion", "subresource")):
            entries[index] = {**entry, "fieldsV1": _union(entry["fieldsV1"], new["fieldsV1"])}
            return
    entries.append(new)
