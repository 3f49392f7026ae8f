"""Selection of one Valkey version for the `core` marker. `make test` runs the core, `make test-full` the rest."""

import pytest

from tests.dataplane.servers import VERSIONS


def core_on(core_version: str) -> pytest.MarkDecorator:
    """Parametrize `version` with `VERSIONS`, and mark only the major version of `core_version` as `core`."""
    major = core_version.partition(".")[0]
    is_core = {version: version.startswith(f"{major}.") for version in VERSIONS}
    assert any(is_core.values()), f"none of {VERSIONS} has the major version of {core_version}"
    return pytest.mark.parametrize(
        "version", [pytest.param(version, marks=[pytest.mark.core] if is_core[version] else []) for version in VERSIONS]
    )
