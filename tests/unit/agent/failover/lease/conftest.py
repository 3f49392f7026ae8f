"""A fixture with a healthy simulated replication group of three members under Lease failover."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.unit.agent.failover.lease.world import World


@pytest.fixture
def world() -> Iterator[World]:
    """Yield a healthy group. Whatever the test does to it, writes must resume afterward."""
    with closing(World(3)) as world:
        world.run(5.0)
        assert world.settled(), world.logs()
        yield world
        world.assert_writes_resume()
