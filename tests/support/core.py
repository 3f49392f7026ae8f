"""Decorators that run a test on both major versions of Valkey. Any other test runs on the newest only.

The versions differ in slot migration, cluster failover and shutdown, blocked clients, file formats, ACL rules and
settings. `make test` runs the tests that are marked `core` and not `slow`, and `make test-full` the rest. A test that
starts an older server is `slow`, so that one `valkey-server` on PATH is enough for `make test`.
"""

import pytest

from tests.dataplane.servers import NEWEST, VERSIONS

_OLDER = VERSIONS[1:]

#: The values of a parameter or a fixture that selects the version.
VERSION_PARAMS = [NEWEST, *(pytest.param(version, marks=pytest.mark.slow) for version in _OLDER)]
each_version = pytest.mark.parametrize("version", VERSION_PARAMS)
#: Like `each_version`, for a test that is `core` only on the newest version.
core_on_newest = pytest.mark.parametrize("version", [pytest.param(NEWEST, marks=pytest.mark.core), *_OLDER])
