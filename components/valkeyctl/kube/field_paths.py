"""The paths and field sets of `managedFields`, and the values that they name in an object. Pure.

A field set is a tree of keys, in which an empty map is a leaf. The format is described in
https://kubernetes.io/docs/reference/using-api/server-side-apply/#field-management.
"""

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from typing import Any, cast

from valkeyctl.kube.api.objects import Object

#: The keys from the root of an object to a field: `f:<name>` in a map, and `k:<JSON>` or `v:<JSON>` in a list.
FieldPath = tuple[str, ...]

#: The key that stands for a map or a list item itself, rather than for one of its fields.
SELF = "."
#: In a pattern, the key that matches every key.
ANY = "*"
#: One step of a Pulumi property path: a quoted key, a list index, or a plain key.
_PATH_STEP = re.compile(r'\["((?:[^"\\]|\\.)*)"\]|\[(\d+|\*)\]|([^.\[\]]+)')


def field_path(*names: str) -> FieldPath:
    """Return the path of the field with these nested names."""
    return tuple(f"f:{name}" for name in names)


def parse_pattern(path: str) -> FieldPath:
    """Convert a Pulumi property path to a pattern. A list index matches any item, because a field set has no order."""
    steps = [(quoted or plain) for quoted, _index, plain in _PATH_STEP.findall(path)]
    return tuple(ANY if step in ("", ANY) else f"f:{step}" for step in steps)


def is_covered(path: FieldPath, pattern: FieldPath) -> bool:
    """Return whether `path` is a field that `pattern` matches, or a part of one."""
    return len(path) >= len(pattern) and all(step in (key, ANY) for step, key in zip(pattern, path, strict=False))


def display(path: FieldPath) -> str:
    """Return a path for messages, such as `spec.ports[port=80,protocol=TCP]`."""
    return "".join(map(_display_key, path)).removeprefix(".")


def _display_key(key: str) -> str:
    kind, _, name = key.partition(":")
    if kind == "f":
        return f".{name}" if name.isidentifier() else f'["{name}"]'
    if kind == "k":
        return "[" + ",".join(f"{field}={value}" for field, value in json.loads(name).items()) + "]"
    return f"[{name}]"


def union(first: Object, second: Object) -> Object:
    """Return the field set with the fields of both sets."""
    return {key: union(first.get(key, {}), second.get(key, {})) for key in first | second}


def common_paths(first: Object, second: Object) -> Iterator[FieldPath]:
    """Yield the leaves of the field set `first` that are also in `second`."""
    for key, children in first.items():
        if key in second and children:
            yield from ((key, *path) for path in common_paths(children, second[key]))
        elif key in second:
            yield (key,)


def split(fields: Object, paths: Sequence[FieldPath]) -> tuple[Object, Object]:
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
            taken[key], remaining = split(children, below)
            if remaining:  # An empty map would claim the field itself.
                rest[key] = remaining
    return taken, rest


def value_at(item: Object, path: FieldPath) -> Any:
    """Return the value of a field, or None if the object does not have it."""
    value: Any = item
    for key in path:
        position = _position(value, key)
        if position is None:
            return None
        value = value[position]
    return value


def precedes_any(item: Object, path: FieldPath, siblings: Iterable[str]) -> bool:
    """Return whether the list item at `path` comes before one of the items with the keys `siblings` in that list."""
    items = value_at(item, path[:-1])
    own = _position(items, path[-1])
    others = (_position(items, key) for key in siblings if key != SELF)
    return isinstance(own, int) and any(isinstance(other, int) and own < other for other in others)


def removal_patch(item: Object, paths: Sequence[FieldPath]) -> Object:
    """Return the JSON merge patch (RFC 7396) that removes these fields from the object."""
    pruned = deepcopy(item)
    for path in paths:
        parent = value_at(pruned, path[:-1])
        if (position := _position(parent, path[-1])) is not None:
            del parent[position]
    return _merge_patch(item, pruned)


def _merge_patch(before: Object, after: Object) -> Object:
    patch: Object = {}
    for name, value in before.items():
        if isinstance(after.get(name), dict) and after[name] != value:
            patch[name] = _merge_patch(value, after[name])
        elif after.get(name) != value:
            patch[name] = after.get(name)
    return patch


def _position(parent: object, key: str) -> str | int | None:
    """Return the name in the map `parent`, or the index in the list `parent`, for which `key` stands."""
    kind, _, name = key.partition(":")
    if kind == "f":
        return name if isinstance(parent, dict) and name in parent else None
    if not isinstance(parent, list):
        return None
    wanted = json.loads(name)
    for index, item in enumerate(cast("list[Any]", parent)):
        has_keys = kind == "k" and all(item.get(field) == value for field, value in wanted.items())
        if has_keys or (kind == "v" and item == wanted):
            return index
    return None
