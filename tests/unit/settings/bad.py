"""A test case type for invalid instance configuration and its expected error lines."""

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Bad:
    """An invalid configuration of the instance `sessions`, and its error `lines` without the instance's path prefix."""

    instance: Any
    lines: tuple[str, ...]


def bad(instance: Any, *lines: str) -> Bad:
    return Bad(instance, lines)
