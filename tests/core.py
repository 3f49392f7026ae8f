"""Decorators that run a test on both major versions of Valkey. Any other test runs on the newest only.

The versions differ in slot migration, cluster failover and shutdown, blocked clients, file formats, ACL rules and
settings. `make test` runs the tests marked `core`, and `make test-full` the rest.
"""

import pytest

from tests.dataplane.servers import VERSIONS

each_version = pytest.mark.parametrize("version", VERSIONS)


def core_on(core_version: str) -> pytest.MarkDecorator:
    """Parametrize `version` with `VERSIONS`, and mark only the major version of `core_version` as `core`."""
    major = core_version.partition(".")[0]
    is_core = {version: version.startswith(f"{major}.") for version in VERSIONS}
    assert any(is_core.values()), f"none of {VERSIONS} has the major version of {core_version}"
    return pytest.mark.parametrize(
        "version", [pytest.param(version, marks=[pytest.mark.core] if is_core[version] else []) for version in VERSIONS]
    )
