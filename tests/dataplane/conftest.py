"""Fixtures for tests against real Valkey servers."""

from __future__ import annotations

import pytest

from tests.dataplane.servers import LINES
from tests.unit.providers.conftest import fake

__all__ = ["fake"]


@pytest.fixture(params=LINES)
def line(request: pytest.FixtureRequest) -> str:
    """Run the test once for each supported minor version of Valkey."""
    return str(request.param)
