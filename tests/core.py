"""Selection of one Valkey version for the `core` marker. `make test` runs the core, `make test-full` the rest."""

import pytest

from tests.dataplane.servers import LINES


def core_on(version: str) -> pytest.MarkDecorator:
    """Parametrize `line` with every supported minor version, and mark only `version` as `core`."""
    assert version in LINES, f"{version} is not one of {LINES}"
    return pytest.mark.parametrize(
        "line", [pytest.param(line, marks=[pytest.mark.core] if line == version else []) for line in LINES]
    )
