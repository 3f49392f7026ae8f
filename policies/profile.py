"""Validation of the names in a profile. A misspelled rule or parameter would silently leave a rule at its default."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from difflib import get_close_matches
from typing import Any

from .rules import BY_NAME

#: Pulumi's key for setting the enforcement level of every policy in a pack.
_ALL = "all"
_LEVEL = "enforcementLevel"


def profile_errors(profile: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    """Yield an error, with a suggestion, for each unknown rule or parameter in a profile (rule name to settings)."""
    for name, settings in profile.items():
        if name == _ALL:
            yield from (
                f"{name} accepts only {_LEVEL}; set {key} on individual rules" for key in settings if key != _LEVEL
            )
            continue
        if name not in BY_NAME:
            yield f"unknown rule {name}{_suggestion(name, list(BY_NAME))}"
            continue
        known = [_LEVEL, *BY_NAME[name].all_parameters]
        yield from (f"{name} has no parameter {key}{_suggestion(key, known)}" for key in settings if key not in known)


def _suggestion(name: str, known: Sequence[str]) -> str:
    by_lowercase = {valid.lower(): valid for valid in known}
    close = get_close_matches(name.lower(), by_lowercase, n=1)
    return f"; did you mean {by_lowercase[close[0]]}?" if close else f"; valid names: {', '.join(sorted(known))}"
