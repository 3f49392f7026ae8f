"""Selection of one Valkey version for the `core` marker. `make test` runs the core, `make test-full` the rest."""

import pytest

from tests.dataplane.servers import VERSIONS


def core_on(core_version: str) -> pytest.MarkDecorator:
    """Parametrize `version` with every supported minor version, and mark only `core_version` as `core`."""
    assert core_version in VERSIONS, f"{core_version} is not one of {VERSIONS}"
    return pytest.mark.parametrize(
        "version",
        [pytest.param(version, marks=[pytest.mark.core] if version == core_version else []) for version in VERSIONS],
    )
