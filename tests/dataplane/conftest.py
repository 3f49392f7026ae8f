"""Fixtures of the tests against real servers."""

from __future__ import annotations

import pytest

from tests.dataplane.servers import LINES
from tests.unit.providers.conftest import fake

__all__ = ["fake"]


@pytest.fixture(params=LINES)
def line(request: pytest.FixtureRequest) -> str:
    """The release line of the servers: each test that asks for it runs on every supported one."""
    return str(request.param)
