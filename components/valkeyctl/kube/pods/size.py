"""The size of a server Pod, which is the CPU and memory of its server container, and its part in a revision. Pure.

The revision of a server Pod is `<base>+<size>`. Pods with the same base differ only in size, so a resize turns one into
the other (ADR 33). Sentinels have a revision without a base.
"""

import math
from collections.abc import Iterable, Mapping
from copy import deepcopy
from fractions import Fraction

from valkeyctl.kube.api.objects import Object, annotation_of
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import AGENT_CONTAINER, MEMORY_LIMIT_ANNOTATION, MEMORY_LIMIT_VARIABLE, SERVER_CONTAINER

Size = Mapping[str, Mapping[str, str]]
"""The CPU and memory quantities under `requests` and `limits`."""

_RESIZABLE = ("cpu", "memory")
_SEPARATOR = "+"
_RESIZING = "resizing"


def sized_revision(base: str, size: str) -> str:
    """Return the revision with these two hashes."""
    return f"{base}{_SEPARATOR}{size}"


def resizing_revision(revision: str) -> str:
    """Return the revision of a Pod whose resize has begun. It has the same base, and matches no template."""
    return sized_revision(_base_of(revision), _RESIZING)


def is_resizing(revision: str) -> bool:
    """Return whether this is a result of `resizing_revision`."""
    return revision == resizing_revision(revision)


def differs_only_in_size(revision: str, other: str) -> bool:
    """Return whether two revisions differ, but have the same base."""
    base = _base_of(revision)
    return bool(base) and base == _base_of(other) and revision != other


def _base_of(revision: str) -> str:
    return revision.rpartition(_SEPARATOR)[0]


def server_container(pod: Object) -> Object:
    """Return the server container of a Pod or a Pod template, or {}."""
    return _named((pod.get("spec") or {}).get("containers"), SERVER_CONTAINER)


def server_status(pod: Object) -> Object:
    """Return the status of a Pod's server container, or {}. Its `resources` are those in force."""
    return _named((pod.get("status") or {}).get("containerStatuses"), SERVER_CONTAINER)


def size_of(container: Object) -> Size:
    """Return the size of a container or its status. A missing request defaults to the limit, as in Kubernetes."""
    resources: Object = container.get("resources") or {}
    limits: Object = resources.get("limits") or {}
    requests: Object = limits | (resources.get("requests") or {})
    return {
        kind: {name: str(amounts[name]) for name in _RESIZABLE if name in amounts}
        for kind, amounts in (("requests", requests), ("limits", limits))
    }


def amounts_of(size: Size) -> dict[str, Fraction]:
    """Return the cores and bytes of a size by a name such as `limits.memory`."""
    return {f"{kind}.{name}": _amount(name, text) for kind, amounts in size.items() for name, text in amounts.items()}


def _amount(resource: str, text: str) -> Fraction:
    # A quantity such as 1.2Gi has a fraction of a byte, and the container's status has it rounded up.
    return Fraction(math.ceil(quantity(text))) if resource == "memory" else quantity(text)


def in_whole_bytes(size: Size) -> Size:
    """Return the size with any fraction of a byte rounded up. A kubelet never reports such a resize as complete."""
    rounded = {kind: dict(amounts) for kind, amounts in size.items()}
    for amounts in rounded.values():
        memory = quantity(amounts.get("memory", "0"))
        if memory.denominator != 1:
            amounts["memory"] = str(math.ceil(memory))
    return rounded


def memory_limit_of(size: Size) -> int | None:
    """Return the memory limit in bytes, or None if there is none."""
    return int(amounts_of(size).get("limits.memory", 0)) or None


def spec_memory_limit(pod: Object, default: int | None = None) -> int | None:
    """Return the limit in bytes that the agent of a Pod or a Pod template assumes, or None for no limit.

    Returns `default` for an agent that does not know the limit.
    """
    variable = _limit_variable(pod)
    if not variable:
        return default
    resized = annotation_of(pod, MEMORY_LIMIT_ANNOTATION)
    if resized.isdecimal():
        return int(resized)
    return int(variable.get("value") or 0) or None  # The API server omits an empty value.


def without_size(template: Object) -> Object:
    """Return a copy of a Pod template without its size, and without the two values that follow the memory limit."""
    result = deepcopy(template)
    result["spec"].pop("terminationGracePeriodSeconds", None)
    _limit_variable(result).pop("value", None)
    resources: Object = server_container(result).setdefault("resources", {})
    for kind in ("requests", "limits"):
        amounts: Object = resources.get(kind) or {}
        resources[kind] = {name: value for name, value in amounts.items() if name not in _RESIZABLE}
    return result


def _limit_variable(pod: Object) -> Object:
    agent = _named((pod.get("spec") or {}).get("initContainers"), AGENT_CONTAINER)
    return _named(agent.get("env"), MEMORY_LIMIT_VARIABLE)


def _named(items: Iterable[Object] | None, name: str) -> Object:
    return next((item for item in items or () if item.get("name") == name), {})
