"""Switchover away from a primary that refuses writes because its disk is full."""

from __future__ import annotations

import pytest

from tests.unit.agent.failover.lease.world import DURATION_S, ONE, TWO, ZERO, World, simulated


def test_primary_with_full_disk_switches_over_without_data_loss(world: World) -> None:
    world.longest_gap_s = 0.0
    world.fill_disk(ONE)
    world.fill_disk(ZERO)
    world.run(8.0)
    assert world.primary == TWO, world.logs()
    assert world.settled()
    assert set(world.acknowledged) <= set(world.servers[TWO].log)
    assert world.longest_gap_s < 3.0


@pytest.mark.parametrize("without_api", [False, True])
def test_primary_stays_until_a_disk_has_space(world: World, without_api: bool) -> None:  # noqa: FBT001
    for member in (ZERO, ONE, TWO):
        world.fill_disk(member)
    if without_api:
        world.cut_from_api |= {ZERO, ONE, TWO}
    transitions = world.transitions
    world.run(60.0)
    assert (world.primary, world.transitions) == (ZERO, transitions), world.logs()
    world.free_disk(TWO)
    world.cut_from_api.clear()
    world.run(8.0)
    assert world.primary == TWO, world.logs()


def test_full_disks_do_not_cause_endless_switchovers(world: World) -> None:
    """A restarted server reports a healthy disk until its first write."""
    for member in (ZERO, ONE, TWO):
        world.fill_disk(member)
    transitions = world.transitions
    for _ in range(25):
        for member in {ZERO, ONE, TWO} - {world.primary}:
            world.kill_server(member)
        world.run(10.0)
    assert world.primary is not None
    assert transitions < world.transitions <= transitions + 3, world.logs()


def test_switchover_request_to_full_disk_is_ignored(world: World) -> None:
    world.fill_disk(TWO)
    transitions = world.transitions
    world.request_switchover(TWO)
    world.run(10.0)
    assert (world.primary, world.transitions) == (ZERO, transitions), world.logs()


def test_stopping_primary_prefers_replica_with_free_disk(world: World) -> None:
    world.fill_disk(ONE)
    world.pods[ZERO].controller.switchover_deadline = world.now + 8.0
    world.run(8.0)
    assert world.primary == TWO, world.logs()


def test_replica_with_full_disk_waits_for_persistent_primary() -> None:
    """The replica would refuse writes, and after a restart it would lack those since its disk filled up."""
    with simulated(2, persistent=True) as world:
        world.fill_disk(ONE)
        world.run(30.0)
        world.kill_server(ZERO)
        world.pods[ZERO].restart_at = world.pods[ZERO].dead_until = float("inf")
        world.run(DURATION_S + 5.0)
        assert world.primary is None, world.logs()
        world.kill_server(ONE)
        world.run(10.0)
        world.pods[ZERO].restart_at = world.pods[ZERO].dead_until = world.now
        world.run(30.0)
        assert world.settled(), world.logs()
        assert not set(world.acknowledged) - set(world.servers[world.primary or ONE].log)
