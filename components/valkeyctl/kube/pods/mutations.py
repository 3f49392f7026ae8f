"""The values of a Pod template that mutating admission may replace in a workload, as GKE Autopilot does. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from copy import deepcopy
from typing import Any, NamedTuple, TypeVar, cast

from valkeyctl.kube.api.objects import Object

T = TypeVar("T")


class MutableField(NamedTuple):
    """The field `parent[path[-1]]` of a Pod template.

    `key`, such as `cache-s0/server/requests/cpu=100m`, includes the value, so that a mutation that was found for an
    earlier spec never overrides a new value.
    """

    key: str
    path: tuple[str, ...]
    parent: Object


def mutable_fields(workload: str, template: Mapping[str, Any]) -> Iterator[MutableField]:
    """Yield the grace period, images, requests and limits that a Pod template or a CronJob's spec sets."""
    spec: Object = (template["jobTemplate"]["spec"]["template"] if "jobTemplate" in template else template)["spec"]
    fields: list[tuple[tuple[str, ...], Object]] = [(("terminationGracePeriodSeconds",), spec)]
    for container in (*spec.get("initContainers", ()), *spec["containers"]):
        fields.append(((container["name"], "image"), container))
        for kind in ("requests", "limits"):
            amounts = container.get("resources", {}).get(kind, {})
            fields += [((container["name"], kind, name), amounts) for name in amounts]
    for path, parent in fields:
        if path[-1] in parent:
            yield MutableField(f"{'/'.join((workload, *path))}={parent[path[-1]]}", path, parent)


def with_mutations(workload: str, template: T, mutations: Mapping[str, Any] | None) -> T:
    """Return `template` with the values in `mutations`, which maps the key of a field to its admitted value."""
    if not mutations:
        return template
    result = deepcopy(template)
    for key, path, parent in mutable_fields(workload, cast("Object", result)):
        parent[path[-1]] = mutations.get(key, parent[path[-1]])
    return result
