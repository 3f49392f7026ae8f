"""The manual changes to an object that Pulumi's Kubernetes provider writes, read from its `managedFields`. Pure.

The API server records which field manager has set each field. A field that was changed or added by hand therefore
belongs to none of this project's managers. That holds for every kind and every client, and it needs no values. Changes
by mutating admission belong to no manager. A removed field leaves no trace, but Pulumi detects it itself (ADR 6).

These fields are only candidates, because a manager can also own a default. `revert_dry_run` compares the values.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import reduce

from valkeyctl.kube.api.objects import Object, annotation_of, terminating
from valkeyctl.kube.field_paths import (
    ANY,
    SELF,
    FieldPath,
    common_paths,
    display,
    field_path,
    is_covered,
    parse_pattern,
    precedes_any,
    split,
    union,
)
from valkeyctl.kube.labels import FORCE_ANNOTATION, IGNORED_ANNOTATION, INSTANCE_LABEL, MANAGER, job_status_name

_PULUMI_PREFIX = "pulumi-kubernetes-"
#: The annotation with which a program can choose the name of Pulumi's field manager.
_MANAGER_ANNOTATION = "pulumi.com/patchFieldManager"
#: Before each update, pulumi-kubernetes moves the fields of this manager to its own. It also does that for each manager
#: whose name starts with `_KUBECTL` (`fixCSAFieldManagers` in its source).
_ADOPTED_MANAGER = "pulumi-kubernetes"
_KUBECTL = "kubectl"
#: A field that nobody sets by hand. A manager that owns it has written a copy of the whole object.
_COPY_MARK = field_path("metadata", "annotations", FORCE_ANNOTATION)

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


@dataclass(frozen=True)
class ManualChange:
    """A field that another field manager has changed or added, at the API timestamp `time` or before.

    Attributes:
        is_copied: Whether that manager has written the whole object. It then also owns fields that it has not changed.
    """

    path: FieldPath
    manager: str
    time: str = ""
    is_copied: bool = False

    def __str__(self) -> str:
        return f"{self.field} (by {self.manager})"

    @property
    def field(self) -> str:
        """The path for display, such as `spec.ports[port=80,protocol=TCP]`."""
        return display(self.path)

    def is_within(self, *names: str) -> bool:
        """Return whether the field is the one with these nested `names`, or a part of it."""
        return self.path[: len(names)] == field_path(*names)


def manual_changes(item: Object, ignored: Sequence[str] = ()) -> list[ManualChange]:
    """Return the fields that may be manual changes to an object, of which only the metadata is needed.

    `ignored` are further Pulumi property paths to leave out, besides those in the object's `IGNORED_ANNOTATION`. The
    result is empty for an object that Pulumi's Kubernetes provider does not write.
    """
    if is_untracked(item):
        return [ManualChange(field_path("metadata", "managedFields"), "an unknown client")]
    return [
        ManualChange(path, str(entry.get("manager")), str(entry.get("time") or ""), _is_copy(entry))
        for entry, paths in _changed_paths(item, ignored)
        for path in paths
    ]


def comparable_changes(item: Object, ignored: Sequence[str] = ()) -> list[ManualChange]:
    """Return the `manual_changes` without the fields with which the object was recreated.

    Those include the declared fields, so a dry run cannot tell whether Pulumi would change them.
    """
    is_recreated = bool(recreators(item))
    return [change for change in manual_changes(item, ignored) if not (is_recreated and change.is_copied)]


def recreators(item: Object) -> list[str]:
    """Return the managers that have recreated one of Pulumi's objects, if Pulumi has not written it since."""
    if not _is_compared(item) or _declared_fields(item):
        return []
    return [str(entry.get("manager")) for entry in _foreign_entries(item) if _is_copy(entry)]


def co_owners(item: Object) -> list[str]:
    """Return the other managers of fields that Pulumi has applied. Such a field stays when it leaves the spec."""
    declared = _declared_fields(item) if _is_compared(item) else {}
    return [
        str(entry.get("manager"))
        for entry in _foreign_entries(item)
        if any(path[-1] != SELF for path in common_paths(_fields(entry), declared))
    ]


def ignored_insertions(item: Object, ignored: Sequence[str]) -> list[ManualChange]:
    """Return the ignored list items that other managers have inserted before declared ones. Needs the whole object."""
    declared = _declared_fields(item)
    found: list[ManualChange] = []
    for entry in _foreign_entries(item):
        leaves = _ignored_leaves(item, entry, ignored)
        for path in _foreign_paths(_fields(entry), declared, ()):
            siblings = reduce(lambda fields, key: fields[key], path[:-1], declared)
            if any(is_covered(leaf, path) for leaf in leaves) and precedes_any(item, path, siblings):
                found.append(ManualChange(path, str(entry.get("manager"))))
    return found


def is_untracked(item: Object) -> bool:
    """Return whether the `managedFields` of one of Pulumi's objects were cleared.

    The API server then records no change to the object until the next server-side apply, so any field may be changed.
    """
    return _is_compared(item) and not _entries(item)


def with_changes_released(item: Object, ignored: Sequence[str] = (), declared: Object | None = None) -> list[Object]:
    """Return the `managedFields` with which Pulumi's next update makes the object match the spec.

    Server-side apply removes a field that only the applying manager has owned, and that it now omits. So the changed
    and the co-owned fields move to a manager that Pulumi adopts. The other fields of kubectl, such as a label, move to
    a manager that Pulumi does not adopt.

    `declared` is a set of further fields that Pulumi has applied. A recreated object has no record of them.
    """
    applied = union(_declared_fields(item), declared or {})
    is_recreated = bool(recreators(item))
    changed = _changed_paths(item, ignored)
    foreign = [entry for entry, _ in changed]
    entries = [entry for entry in _entries(item) if entry not in foreign]
    for entry, paths in changed:
        manager = str(entry.get("manager"))
        # Without Pulumi's entry, each list item looks like an addition, which would include its ignored fields.
        exempt, rest = split(_fields(entry), _ignored_leaves(item, entry, ignored) if is_recreated else ())
        taken, kept = split(rest, [*paths, *common_paths(rest, applied)])
        _add(entries, {**entry, "manager": _ADOPTED_MANAGER, "operation": "Update", "fieldsV1": taken})
        keeper = f"kept-{manager}" if manager.startswith(_KUBECTL) else manager
        _add(entries, {**entry, "manager": keeper, "fieldsV1": union(kept, exempt)})
    return entries


def latest_writers(item: Object, path: FieldPath) -> list[str]:
    """Return the other field managers that have most recently written to the object, and own a field below `path`."""
    foreign = [entry for entry in _entries(item) if not _is_own(entry, item) and owns(entry, path)]
    latest = max((entry.get("time") or "" for entry in foreign), default="")
    return [str(entry.get("manager")) for entry in foreign if (entry.get("time") or "") == latest]


def with_fields_disowned(item: Object, paths: Sequence[FieldPath]) -> list[Object]:
    """Return the `managedFields` in which no other manager owns the fields at `paths`."""
    foreign = _foreign_entries(item)
    entries = [entry for entry in _entries(item) if entry not in foreign]
    for entry in foreign:
        _add(entries, {**entry, "fieldsV1": split(_fields(entry), paths)[1]})
    return entries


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
    """Return an annotation's value if an apply or a copy has set it, so that `kubectl annotate` hides no change."""
    path = ("f:metadata", "f:annotations", f"f:{key}")
    writers = [entry for entry in _entries(item) if owns(entry, path)]
    is_applied = any(entry.get("operation") == "Apply" or _is_copy(entry) for entry in writers)
    return annotation_of(item, key) if is_applied else ""


def _controller_fields(item: Object) -> tuple[str, ...]:
    has_load_balancer = any(owns(entry, _LOAD_BALANCER_ADDRESS) for entry in _entries(item))
    return (*_CONTROLLER_FIELDS, _EXTERNAL_IPS) if has_load_balancer else _CONTROLLER_FIELDS


def _entries(item: Object) -> list[Object]:
    return item["metadata"].get("managedFields") or []


def _fields(entry: Object) -> Object:
    return entry.get("fieldsV1") or {}


def _is_copy(entry: Object) -> bool:
    return owns(entry, _COPY_MARK)


def _is_declaring(entry: Object, item: Object) -> bool:
    return is_pulumi_manager(entry) or entry.get("manager") == _applied_annotation(item, _MANAGER_ANNOTATION)


def _is_own(entry: Object, item: Object) -> bool:
    manager = str(entry.get("manager"))
    return manager == MANAGER or manager.startswith(f"{MANAGER}-") or _is_declaring(entry, item)


def _declared_fields(item: Object) -> Object:
    return reduce(union, (_fields(entry) for entry in _entries(item) if _is_declaring(entry, item)), Object())


def _foreign_entries(item: Object) -> list[Object]:
    """Return the entries of the other field managers. Writes to a subresource do not count."""
    return [entry for entry in _entries(item) if not _is_own(entry, item) and not entry.get("subresource")]


def _changed_paths(item: Object, ignored: Sequence[str]) -> list[tuple[Object, list[FieldPath]]]:
    """Return each entry of another field manager with its manual changes."""
    foreign = _foreign_entries(item) if _is_compared(item) else []
    if not foreign:
        return []
    own = reduce(union, (_fields(entry) for entry in _entries(item) if _is_own(entry, item)), Object())
    # In a recreated object, the copy is the best record of the fields that existed before another manager's change.
    copied = reduce(union, map(_fields, filter(_is_copy, foreign)), own) if recreators(item) else own
    kept = (*_SHARED_FIELDS, *_all_ignored(item, ignored))
    result: list[tuple[Object, list[FieldPath]]] = []
    for entry in foreign:
        is_kubectl = str(entry.get("manager")).startswith(_KUBECTL)
        may_be_controller = not is_kubectl and entry.get("manager") != _ADOPTED_MANAGER
        allowed = (*kept, *_controller_fields(item)) if may_be_controller else kept
        patterns = [parse_pattern(path) for path in allowed]
        known = own if _is_copy(entry) else copied
        result.append((entry, list(_foreign_paths(_fields(entry), known, patterns))))
    return result


def _all_ignored(item: Object, ignored: Sequence[str]) -> list[str]:
    return [*ignored, *_applied_annotation(item, IGNORED_ANNOTATION).split()]


def _ignored_leaves(item: Object, entry: Object, ignored: Sequence[str]) -> list[FieldPath]:
    patterns = [parse_pattern(path) for path in _all_ignored(item, ignored)]
    leaves = common_paths(_fields(entry), _fields(entry))
    return [leaf for leaf in leaves if any(is_covered(leaf, pattern) for pattern in patterns)]


def _foreign_paths(theirs: Object, own: Object, patterns: Sequence[FieldPath]) -> Iterator[FieldPath]:
    """Yield the shortest paths in the field set `theirs` that are neither in `own` nor covered by a pattern."""
    for key, children in theirs.items():
        below = [pattern[1:] for pattern in patterns if pattern and pattern[0] in (key, ANY)]
        if key == SELF or () in below:
            continue
        # A pattern for a part of a list item does not protect an item that was added as a whole.
        has_kept_parts = bool(below) and key.startswith("f:")
        if key in own or has_kept_parts:
            yield from ((key, *path) for path in _foreign_paths(children, own.get(key, {}), below))
        else:
            yield (key,)


def _add(entries: list[Object], new: Object) -> None:
    """Add an entry unless it is empty. The API server keeps only one per manager, so equal managers are merged."""
    if not new["fieldsV1"]:
        return
    for index, entry in enumerate(entries):
        if all(entry.get(key) == new.get(key) for key in ("manager", "operation", "apiVersion", "subresource")):
            entries[index] = {**entry, "fieldsV1": union(entry["fieldsV1"], new["fieldsV1"])}
            return
    entries.append(new)
