"""A fixture with a healthy simulated replication group of three members under Lease failover."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.unit.agent.failover.lease.world import World


@pytest.fixture
def world() -> Iterator[World]:
    world = World(3)
    world.run(5.0)
    assert world.settled(), world.logs()
    yield world
    world.close()
