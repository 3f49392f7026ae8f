"""The rules by which an API server admits, stores and selects objects, as pure functions for `FakeApi`.

`api_contract.py` compares them with a real server. `plural` is the resource's name in a path, such as "pods".
"""

import base64
import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

Object = dict[str, Any]
Fields = Mapping[tuple[str, ...], Any]
"""The values of an object by their paths. A list counts as one value."""

_DEFAULT_GRACE_S = 30
_SET_BY_SERVER = ("uid", "resourceVersion", "creationTimestamp", "generation", "deletionTimestamp")
_WITH_GENERATION = {"pods", "statefulsets", "deployments", "jobs", "cronjobs", "poddisruptionbudgets"}
_IMMUTABLE_SPEC = {
    "statefulsets": ("selector", "serviceName", "volumeClaimTemplates", "podManagementPolicy"),
    "deployments": ("selector",),
}
_SELECTABLE = {
    "events": ("involvedObject.kind", "involvedObject.name", "involvedObject.uid", "reason", "type"),
    "nodes": ("spec.unschedulable",),
    "pods": ("spec.nodeName", "status.phase", "status.podIP"),
}
_NAME = re.compile(r"[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?")
_LABEL_VALUE = re.compile(r"([A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?")
_LABEL_TERM = re.compile(r"(!?)([\w./-]+)(?:(!?=)([^,]*)| (in|notin) \(([^)]*)\))?")


class RejectedError(Exception):
    """A request that the server answers with the HTTP status `code`."""

    def __init__(self, code: int, message: str, reason: str = "") -> None:
        super().__init__(message)
        self.code = code
        self.reason = reason


def timestamp(after_s: float = 0) -> str:
    return f"{datetime.now(UTC) + timedelta(seconds=after_s):%Y-%m-%dT%H:%M:%SZ}"


def merged(known: Any, patch: Any) -> Any:
    """Return the result of a JSON merge patch (RFC 7396)."""
    if not isinstance(patch, dict):
        return patch
    result = dict(known) if isinstance(known, dict) else {}
    for key, value in patch.items():
        if value is None:
            result.pop(key, None)
        else:
            result[key] = merged(result.get(key), value)
    return result


def resized(pod: Object, patch: Object) -> Object:
    """Return the result of a strategic merge patch of `pods/resize`, which merges containers by their names."""
    spec = dict(pod["spec"])
    for key in spec.keys() & {"containers", "initContainers"}:
        patches = {container["name"]: container for container in patch["spec"].get(key, ())}
        spec[key] = [merged(container, patches.get(container["name"], {})) for container in spec[key]]
    return {**pod, "spec": spec}


def fields_of(item: Object, parent: tuple[str, ...] = ()) -> Fields:
    fields: dict[tuple[str, ...], Any] = {}
    for key, value in item.items():
        fields |= fields_of(value, (*parent, key)) if isinstance(value, dict) else {(*parent, key): value}
    return fields


def applied(stored: Object, body: Object, earlier: Fields, of_others: Iterable[Fields]) -> Object:
    """Return the result of a server-side apply by a manager that has applied `earlier`. Raises RejectedError."""
    current = fields_of(stored)
    shared = {path for other in of_others for path, value in other.items() if current.get(path) == value}
    owned = {path for path, value in earlier.items() if current.get(path) == value} - shared
    wanted = fields_of(decoded(body))
    for path, value in wanted.items():
        if current.get(path, value) != value and path not in owned and path != ("metadata", "resourceVersion"):
            raise RejectedError(409, f"conflict with another field manager: .{'.'.join(path)}", "Conflict")
    result = stored
    for path in owned - wanted.keys():
        removal = None
        for key in reversed(path):
            removal = {key: removal}
        result = merged(result, removal)
    return merged(result, body)


def decoded(body: Object) -> Object:
    """Return an object as the server keeps it: without nulls and empty collections, and with `stringData` encoded."""
    item = merged({}, {"metadata": {}, **body})
    if strings := item.pop("stringData", None):
        item["data"] = item.get("data", {}) | {key: base64.b64encode(v.encode()).decode() for key, v in strings.items()}
    for parent, keys in ((item, ("data",)), (item["metadata"], ("labels", "annotations", "finalizers"))):
        for key in keys:
            if not parent.get(key):
                parent.pop(key, None)
    return item


def created(plural: str, body: Object) -> Object:
    """Return the object that a creation stores, except for its UID and version. Raises RejectedError."""
    item = _validated(plural, decoded(body))
    is_rbac = plural.endswith(("roles", "rolebindings"))
    if not is_rbac and not _NAME.fullmatch(item["metadata"]["name"]):
        raise RejectedError(422, "metadata.name: Invalid value", "Invalid")
    item.pop("status", None)
    if plural == "pods":
        item["status"] = {"phase": "Pending"}
    item["metadata"] = {key: value for key, value in item["metadata"].items() if key not in _SET_BY_SERVER}
    item["metadata"]["creationTimestamp"] = timestamp()
    if plural in _WITH_GENERATION:
        item["metadata"]["generation"] = 1
    return item


def updated(plural: str, stored: Object, body: Object, subresource: str = "") -> Object:
    """Return the object that an update to `body` stores, except for its version. Raises RejectedError."""
    known = stored["metadata"]
    item = _validated(plural, decoded(body))
    if item["metadata"].get("resourceVersion", known["resourceVersion"]) != known["resourceVersion"]:
        raise RejectedError(409, "the object has been modified", "Conflict")
    if item["metadata"].get("uid", known["uid"]) != known["uid"]:
        raise RejectedError(422, "metadata.uid: Invalid value: field is immutable", "Invalid")
    if subresource == "status":
        return {**stored, "status": item["status"]}
    before = decoded(stored)
    if subresource != "resize":
        _require_mutable(plural, before, item)
    item = merged(item, {"status": None, "metadata": dict.fromkeys(_SET_BY_SERVER)})
    item["metadata"] |= {key: known[key] for key in _SET_BY_SERVER if key in known}
    if "status" in stored:
        item["status"] = stored["status"]
    is_annotated = plural == "deployments" and item["metadata"].get("annotations") != before["metadata"].get(
        "annotations"
    )
    if plural in _WITH_GENERATION and (item.get("spec") != before.get("spec") or is_annotated):
        item["metadata"]["generation"] = known.get("generation", 1) + 1
    return item


def terminating(plural: str, stored: Object, options: Object) -> Object:
    """Return the object after a request to delete it. It stays until `is_finalized`. Raises RejectedError."""
    metadata = dict(stored["metadata"])
    for key, expected in (options.get("preconditions") or {}).items():
        if metadata[key] != expected:
            raise RejectedError(409, f"Precondition failed: {key} in precondition", "Conflict")
    spec = stored.get("spec") or {}
    has_ended = (stored.get("status") or {}).get("phase") in {"Succeeded", "Failed"}
    grace_s = 0
    if plural == "pods" and spec.get("nodeName") and not has_ended:
        grace_s = options.get("gracePeriodSeconds", spec.get("terminationGracePeriodSeconds", _DEFAULT_GRACE_S))
    if "generation" in metadata and "deletionTimestamp" not in metadata:
        metadata["generation"] += 1
    if grace_s < metadata.get("deletionGracePeriodSeconds", float("inf")):
        metadata |= {"deletionTimestamp": timestamp(grace_s), "deletionGracePeriodSeconds": grace_s}
    return {**stored, "metadata": metadata}


def is_finalized(item: Object) -> bool:
    """Return whether the deletion of an object waits for neither a kubelet nor a finalizer."""
    return item["metadata"].get("deletionGracePeriodSeconds") == 0 and not item["metadata"].get("finalizers")


def require_selectable(plural: str, query: Mapping[str, str]) -> None:
    """Raise RejectedError if the field selector names a field that the resource does not support."""
    for path in re.findall(r"([\w.]+)!?=[^,]*", query.get("fieldSelector", "")):
        if path not in ("metadata.name", "metadata.namespace", *_SELECTABLE.get(plural, ())):
            raise RejectedError(400, f"field label not supported: {path}", "BadRequest")


def matches(item: Object, query: Mapping[str, str]) -> bool:
    """Return whether an object matches the label selector and the field selector of a request."""
    labels = item["metadata"].get("labels") or {}
    for absent, key, equality, value, membership, values in _LABEL_TERM.findall(query.get("labelSelector", "")):
        if equality:
            holds = labels.get(key) == value
        elif membership:
            holds = labels.get(key) in values.split(",")
        else:
            holds = key in labels
        if holds == bool(absent or equality == "!=" or membership == "notin"):
            return False
    for path, negation, value in re.findall(r"([\w.]+)(!?)=([^,]*)", query.get("fieldSelector", "")):
        actual: Any = item
        for part in path.split("."):
            actual = (actual or {}).get(part)
        text = str(actual).lower() if isinstance(actual, bool) else actual or ""
        if (text == value) == bool(negation):
            return False
    return True


def _validated(plural: str, item: Object) -> Object:
    labels = item["metadata"].get("labels", {})
    data = item.get("data", {}) if plural in {"configmaps", "secrets"} else {}
    for strings in (labels, item["metadata"].get("annotations", {}), data):
        if not all(isinstance(value, str) for value in strings.values()):
            raise RejectedError(422, "cannot unmarshal a value into a string", "Invalid")
    if not all(map(_LABEL_VALUE.fullmatch, labels.values())):
        raise RejectedError(422, "metadata.labels: Invalid value", "Invalid")
    return item


def _require_mutable(plural: str, before: Object, item: Object) -> None:
    if before.get("immutable") and item.get("data") != before.get("data"):
        raise RejectedError(422, "data: Forbidden: field is immutable when `immutable` is set", "Invalid")
    old, new = before.get("spec", {}), item.get("spec", {})
    # A real server lets a Pod's images and tolerations change, which the product never does.
    keys = old.keys() | new.keys() if plural == "pods" else _IMMUTABLE_SPEC.get(plural, ())
    if changed := [key for key in keys if old.get(key) != new.get(key)]:
        raise RejectedError(422, f"spec.{changed[0]}: Forbidden: field is immutable", "Invalid")
