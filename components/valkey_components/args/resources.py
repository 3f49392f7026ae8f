"""Quantities of CPU, memory and storage, and the resource requirements of a container."""

import re
from collections.abc import Callable, Iterator
from typing import Annotated, ClassVar

from pydantic import Field, PlainValidator

from valkeyctl.dataplane.directives.values import MAX_MEMORY, MIN_BYTES
from valkeyctl.kube.api.quantity import quantity

from ..config.validate import MIN_SERVER_MEMORY
from .validation import Model, Problem, fail, size_bytes

_MISSPELLED_SIZE = re.compile(
    r"(?P<number>\d{1,19}(\.\d+)?) ?(?P<prefix>[mgt])(?P<binary>i)?b?", re.IGNORECASE | re.ASCII
)


def _cpu(value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        fail("must be a CPU quantity, such as 100m or 0.5")
    try:
        amount = quantity(str(value))
    except ValueError as error:
        fail(str(error))
    if not amount:
        fail("must be greater than 0")
    return str(value)


def _bytes(value: object, unit: Callable[[int], str]) -> str:
    """Validate a quantity of bytes. `unit` returns the unit to suggest for a small number that has none."""
    if isinstance(value, bool) or not isinstance(value, str | int):
        fail("must be a quantity of bytes, such as 128Mi or 1Gi")
    try:
        size = size_bytes(str(value))
    except ValueError as error:
        fail(f"{error}{_unit_hint(str(value))}")
    if size < MIN_BYTES:
        bare = str(value).isdigit() and size < 10_000
        hint = f"did you mean {value}{unit(size)}?" if bare else "the minimum is 1Mi"
        noun = "byte" if size == 1 else "bytes"
        fail(f"{size} {noun}; {hint}")
    if size > MAX_MEMORY:
        fail("is too large")
    return str(value)


def _unit_hint(text: str) -> str:
    """Return a suffix that suggests the quantities for a size such as `1GB`, `1gib` or `1 Gi`, or "" for other text."""
    match = _MISSPELLED_SIZE.fullmatch(text.strip())
    if match is None or text == f"{match['number']}m":  # `size_bytes` explains the valid unit `m`.
        return ""
    decimal = f"{match['number']}{match['prefix'].upper()}"
    spellings = [f"{decimal}i"] if match["binary"] else [decimal, f"{decimal}i"]
    valid = [one for one in spellings if MIN_BYTES <= quantity(one) <= MAX_MEMORY]
    return f"; did you mean {' or '.join(valid)}?" if valid else ""


def _memory(value: object) -> str:
    # A server needs at least 32Mi, so a smaller number probably means Gi.
    return _bytes(value, lambda number: "Gi" if number < 32 else "Mi")


def _volume(value: object) -> str:
    return _bytes(value, lambda _: "Gi")


Cpu = Annotated[str, PlainValidator(_cpu)]
Memory = Annotated[str, PlainValidator(_memory)]
VolumeSize = Annotated[str, PlainValidator(_volume)]


class Amounts(Model):
    """CPU and memory quantities, used as requests or limits."""

    cpu: Cpu | None = Field(default=None, description="CPU quantity, such as `100m`, `0.5` or `2`.", examples=["500m"])
    memory: Memory | None = Field(
        default=None, description="Memory quantity, such as `128Mi` or `1Gi`.", examples=["1Gi"]
    )


class Resources(Model):
    """Resource requests and limits of the server container."""

    container: ClassVar[str] = "a server"
    min_memory: ClassVar[str] = MIN_SERVER_MEMORY

    requests: Amounts = Field(
        default=Amounts(),
        description="Resources that the scheduler reserves for the container.",
        examples=[{"cpu": "100m", "memory": "64Mi"}],
    )
    limits: Amounts = Field(
        default=Amounts(),
        description="Resource limits of the container. For a server, the default `maxmemory` is derived from the "
        "memory limit. If neither is set, memory use is unbounded and the preview warns.",
        examples=[{"memory": "1Gi"}],
    )

    def _problems(self) -> Iterator[Problem]:
        """Yield a problem for each request above its limit, and for a memory limit below the container's minimum."""
        for name in ("cpu", "memory"):
            request = getattr(self.requests, name)
            limit = getattr(self.limits, name)
            if request and limit and quantity(request) > quantity(limit):
                yield Problem(("requests", name), request, f"must not exceed the limit of {limit}")
        limit = self.limits.memory
        if limit and size_bytes(limit) < size_bytes(self.min_memory):
            yield Problem(("limits", "memory"), limit, f"{self.container} needs at least {self.min_memory}")
