"""Example counts and variants for tests that are too expensive to run at full size in `make test`."""

from collections.abc import Container, Iterable

import pytest
from hypothesis import settings


def examples(*, quick: int, full: int) -> int:
    """Return `full` under `--hypothesis-profile=full`, and `quick` otherwise."""
    # `--hypothesis-verbosity` derives a profile whose name has a suffix.
    return full if settings.get_current_profile_name().startswith("full") else quick


def variants(values: Iterable[object], *, quick: Container[object]) -> list[object]:
    """Return the values of one parameter of a test, with the marker `slow` on those that are not in `quick`."""
    return [value if value in quick else pytest.param(value, marks=pytest.mark.slow) for value in values]
