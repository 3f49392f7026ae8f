"""The directives of each supported Valkey minor version."""

import json
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from valkeyctl.dataplane.info import minor_version_tuple

# Generated from real servers by `python -m dev.tools.generate_catalog`; do not edit it by hand (ADR 19).
_CATALOG = json.loads(Path(__file__).with_name("catalog.json").read_text(encoding="utf-8"))

SETTINGS: dict[str, dict[str, str]] = {version: entry["kinds"] for version, entry in _CATALOG.items()}
"""For each minor version, the kind of each configuration directive.

The kinds are `bool`, `text`, `memory-or-percent`, `enum` followed by its choices, `int` and `memory` followed by their
minimum and maximum if the server reports them, and `special` for a directive with its own syntax.
"""
START_ONLY: dict[str, frozenset[str]] = {version: frozenset(entry["startOnly"]) for version, entry in _CATALOG.items()}
"""For each minor version, the directives that `CONFIG SET` rejects, so that a change needs a restart."""
DEFAULTS: dict[str, dict[str, str]] = {version: entry["defaults"] for version, entry in _CATALOG.items()}
"""For each minor version, the default value of each directive that `CONFIG SET` accepts."""
#: The oldest and the newest supported minor version.
OLDEST: tuple[int, int] = (8, 0)
NEWEST: tuple[int, int] = (9, 2)


@dataclass(frozen=True)
class Catalog:
    """The directives of one server: its entries in `SETTINGS`, `START_ONLY` and `DEFAULTS`."""

    kinds: dict[str, str]
    start_only: frozenset[str]
    defaults: dict[str, str]


@cache
def catalog_of_version(version: tuple[int, ...] | None) -> Catalog:
    """Return the directives of a major and minor version, which is None if it is unknown.

    For a newer version, return those of `NEWEST`. For any other that is not in the catalog, return the union of all
    known versions: rejecting a valid directive would be worse than detecting an invalid one when the server starts,
    and an unnecessary Pod replacement is better than a setting without effect.
    """
    minor = ".".join(map(str, min(version or (), NEWEST)))
    minors = [minor] if minor in SETTINGS else sorted(SETTINGS, key=lambda known: minor_version_tuple(known) or OLDEST)
    return Catalog(
        kinds={name: kind for minor in minors for name, kind in SETTINGS[minor].items()},
        start_only=frozenset(name for minor in minors for name in START_ONLY[minor]),
        defaults={name: value for minor in minors for name, value in DEFAULTS[minor].items()},
    )
