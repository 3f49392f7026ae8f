"""A server whose disk refuses writes gives the role to one that takes them, where there is one."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.unit.agent.failover.lease.annotations import wish
from tests.unit.agent.failover.lease.world import DURATION_S, ONE, TWO, ZERO, World


def test_a_primary_whose_disk_refuses_writes_hands_over_without_a_loss(world: World) -> None:
    world.longest_gap_s = 0.0
    world.fill_disk(ZERO)
    world.run(8.0)
    assert world.primary in (ONE, TWO), world.logs()
    assert world.settled()
    assert set(world.acknowledged) <= set(world.servers[world.primary].log)
    assert world.longest_gap_s < 3.0


def test_the_role_goes_past_a_replica_whose_disk_refuses_writes_too(world: World) -> None:
    world.fill_disk(ONE)
    world.fill_disk(ZERO)
    world.run(8.0)
    assert world.primary == TWO, world.logs()


@pytest.mark.parametrize("without_api", [False, True])
def test_where_no_disk_takes_writes_the_role_stays_until_one_does(world: World, without_api: bool) -> None:  # noqa: FBT001
    for member in (ZERO, ONE, TWO):
        world.fill_disk(member)
    if without_api:
        world.cut_from_api |= {ZERO, ONE, TWO}
    moves = world.moves
    world.run(60.0)
    assert (world.primary, world.moves) == (ZERO, moves), world.logs()
    world.mend_disk(TWO)
    world.cut_from_api.clear()
    world.run(8.0)
    assert world.primary == TWO, world.logs()


def test_full_disks_do_not_send_the_role_round_and_round(world: World) -> None:
    """A server that has started again says that its disk is well, until it writes."""
    for member in (ZERO, ONE, TWO):
        world.fill_disk(member)
    moves = world.moves
    for _ in range(25):
        for member in {ZERO, ONE, TWO} - {world.primary}:
            world.kill_server(member)
        world.run(10.0)
    assert world.primary is not None
    assert moves < world.moves <= moves + 3, world.logs()


def test_no_wish_moves_the_role_to_who_would_refuse_writes(world: World) -> None:
    world.fill_disk(TWO)
    moves = world.moves
    wish(world, TWO)
    world.run(10.0)
    assert (world.primary, world.moves) == (ZERO, moves), world.logs()


def test_a_primary_that_leaves_prefers_a_replica_that_takes_writes(world: World) -> None:
    world.fill_disk(ONE)
    world.pods[ZERO].arbiter.switchover_deadline = world.now + 8.0
    world.run(8.0)
    assert world.primary == TWO, world.logs()


def test_a_copy_whose_disk_is_full_leaves_the_role_to_who_has_the_writes_on_its_own() -> None:
    """It would refuse writes, and started again it would have what was written until its disk was full."""
    with closing(World(2, persistent=True)) as world:
        world.run(5.0)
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
