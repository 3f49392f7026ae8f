"""Fixtures for tests against real Valkey servers."""

from __future__ import annotations

import pytest

from tests.dataplane.servers import VERSIONS
from tests.unit.providers.conftest import fake

__all__ = ["fake"]


@pytest.fixture(params=VERSIONS)
def version(request: pytest.FixtureRequest) -> str:
    """Run the test once for each supported minor version of Valkey."""
    return str(request.param)
