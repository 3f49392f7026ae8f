"""Fixtures for the agent integration tests."""

from __future__ import annotations

import pytest

from tests.dataplane.servers import VERSIONS
from tests.unit.kube.conftest import fake

__all__ = ["fake"]


@pytest.fixture(params=VERSIONS)
def version(request: pytest.FixtureRequest) -> str:
    """Run the test once for each supported Valkey minor version."""
    return str(request.param)
