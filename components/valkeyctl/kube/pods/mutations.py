"""The values of a Pod template that mutating admission may replace in a workload, as GKE Autopilot does. Pure."""

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from copy import deepcopy
from typing import Any, NamedTuple, cast

from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.field_paths import FieldPath


class MutableField(NamedTuple):
    """The field `parent[path[-1]]` of a Pod template.

    `key`, such as `cache-s0/server/requests/cpu=100m`, includes the value, so that a mutation that was found for an
    earlier spec never overrides a new value.
    """

    key: str
    path: tuple[str, ...]
    parent: Object


def mutable_fields(workload: str, template: Mapping[str, Any]) -> Iterator[MutableField]:
    """Yield the grace period, images, pull policies and resources that a Pod template or a CronJob's spec sets."""
    spec: Object = (template["jobTemplate"]["spec"]["template"] if "jobTemplate" in template else template)["spec"]
    fields: list[tuple[tuple[str, ...], Object]] = [(("terminationGracePeriodSeconds",), spec)]
    for container in (*spec.get("initContainers", ()), *spec["containers"]):
        fields += [((container["name"], name), container) for name in ("image", "imagePullPolicy")]
        for kind in ("requests", "limits"):
            amounts = container.get("resources", {}).get(kind, {})
            fields += [((container["name"], kind, name), amounts) for name in amounts]
    for path, parent in fields:
        if path[-1] in parent:
            yield MutableField(f"{'/'.join((workload, *path))}={parent[path[-1]]}", path, parent)


def with_mutations[T](workload: str, template: T, mutations: Mapping[str, Any] | None) -> T:
    """Return `template` with the values in `mutations`, which maps the key of a field to its admitted value."""
    if not mutations:
        return template
    result = deepcopy(template)
    for key, path, parent in mutable_fields(workload, cast("Object", result)):
        parent[path[-1]] = mutations.get(key, parent[path[-1]])
    return result


def is_same(declared: object, admitted: object) -> bool:
    """Return whether two values differ at most in their notation, as `0.5` and `500m` do. Pulumi ignores that."""
    with suppress(ValueError):
        return quantity(str(declared)) == quantity(str(admitted))
    return declared == admitted


def overwritten_fields(declared: Any, admitted: Any, path: FieldPath = ()) -> Iterator[FieldPath]:
    """Yield each field of `declared` that has another value in `admitted`, as Pulumi compares them.

    Added fields and appended list items do not count. The API server omits empty values.
    """
    if isinstance(declared, dict):
        for name, value in cast("Object", declared).items():
            yield from overwritten_fields(value, cast("Object", admitted or {}).get(name), (*path, f"f:{name}"))
    elif isinstance(declared, list):
        yield from _overwritten_items(cast("list[Any]", declared), admitted or [], path)
    elif declared is not None and not is_same(declared, admitted) and (declared or admitted):
        yield path


def _overwritten_items(declared: list[Any], admitted: list[Any], path: FieldPath) -> Iterator[FieldPath]:
    """Yield the overwritten fields of named items. Yield the list itself if an item has moved, or has no name."""
    if list(map(_name_of, declared)) != list(map(_name_of, admitted[: len(declared)])):
        yield path
        return
    for ours, theirs in zip(declared, admitted, strict=False):
        if name := _name_of(ours):
            yield from overwritten_fields(ours, theirs, (*path, f"k:{json.dumps({'name': name})}"))
        elif list(overwritten_fields(ours, theirs)):
            yield path
            return


def _name_of(item: object) -> str | None:
    return cast("Object", item).get("name") if isinstance(item, dict) else None
