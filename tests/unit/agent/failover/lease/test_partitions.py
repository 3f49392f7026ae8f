"""Who has the role while members, or the API server, are cut off: by promises, and where writes can be taken."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.unit.agent.failover.lease.world import DURATION_S, MOST_LAG_S, ONE, TICK_S, TWO, ZERO, World
from valkeyctl.dataplane.model import Member


def test_without_the_api_server_the_primary_goes_on_by_promises(world: World) -> None:
    world.longest_gap_s = 0.0
    world.cut_from_api |= {ZERO, ONE, TWO}
    world.run(60.0)
    assert world.primary == ZERO, world.logs()
    assert world.longest_gap_s == 0.0
    world.cut_from_api.clear()
    world.run(5.0)
    assert world.primary == ZERO


def test_a_primary_that_is_cut_from_the_api_server_alone_goes_on_too(world: World) -> None:
    world.longest_gap_s = 0.0
    world.cut_from_api |= {ZERO}
    world.run(60.0)
    assert world.primary == ZERO, world.logs()
    assert world.longest_gap_s == 0.0


def test_without_the_api_server_and_one_promise_it_stops(world: World) -> None:
    world.cut_from_api |= {ZERO, ONE, TWO}
    world.freeze_agent(TWO, 60.0)
    world.run(DURATION_S + 5.0)
    assert world.primary is None, world.logs()
    world.run(20.0)
    world.cut_from_api.clear()
    world.run(5.0)
    assert world.primary is not None, world.logs()
    assert set(world.acknowledged) <= set(world.servers[world.primary].log)


def test_a_primary_that_is_cut_off_from_everything_stops(world: World) -> None:
    world.cut_from_api |= {ZERO}
    world.cuts |= {frozenset((ZERO, ONE)), frozenset((ZERO, TWO))}
    world.run(DURATION_S + 5.0)
    assert world.primary in (ONE, TWO), world.logs()
    world.heal()
    world.run(10.0)
    assert world.settled(), world.logs()


def test_a_primary_that_only_the_api_server_reaches_gives_its_role_to_the_others(world: World) -> None:
    """It refuses writes without replicas, and renewed its Lease for as long as that lasted."""
    world.longest_gap_s, cut_at = 0.0, world.acknowledged[-1]
    world.cut_off(ZERO)
    world.run(DURATION_S + 8.0)
    assert world.primary in (ONE, TWO), world.logs()
    assert world.longest_gap_s < DURATION_S + 2.0
    moves = world.moves
    world.run(60.0)
    world.cuts.clear()
    world.run(10.0)
    assert world.settled(), world.logs()
    assert world.moves == moves, world.logs()
    assert world.primary is not None
    lost = set(world.acknowledged) - set(world.servers[world.primary].log)
    assert lost <= set(range(cut_at, cut_at + round(MOST_LAG_S / TICK_S) + 1)), "a server permits no more"


@pytest.mark.parametrize("seconds", [1.0, 4.0, 8.0])
def test_a_short_cut_between_the_pods_moves_nothing(world: World, seconds: float) -> None:
    moves = world.moves
    for _ in range(5):
        world.cut_off(ZERO)
        world.run(seconds)
        world.cuts.clear()
        world.run(3.0)
    assert (world.primary, world.moves) == (ZERO, moves), world.logs()


def test_a_primary_whose_replicas_are_gone_keeps_the_role(world: World) -> None:
    moves = world.moves
    for member in (ONE, TWO):
        world.pods[member].dead_until = world.pods[member].restart_at = world.now + 60.0
        world.kill_server(member)
        world.pods[member].restart_at = world.now + 60.0
    world.run(50.0)
    assert (world.primary, world.moves) == (ZERO, moves), world.logs()
    world.run(20.0)
    assert world.settled(), world.logs()
    assert (world.primary, world.moves) == (ZERO, moves), world.logs()


@pytest.mark.parametrize(
    ("members", "least_replicas", "apart"),
    [
        (2, 0, {ZERO}),
        (2, 1, {ZERO}),
        (3, 0, {ZERO}),
        (3, 2, {ZERO}),
        (3, 1, {ZERO, ONE, TWO}),
        (5, 1, {ZERO, ONE}),
        (5, 2, {ZERO, TWO, ONE}),
    ],
)
def test_the_role_stays_where_nobody_could_take_writes_instead(
    members: int, least_replicas: int, apart: set[Member]
) -> None:
    with closing(World(members, least_replicas=least_replicas)) as world:
        world.run(5.0)
        moves = world.moves
        part(world, apart if len(apart) < members else set())
        if len(apart) == members:
            for member in apart:
                world.cut_off(member)
        world.run(60.0)
        assert (world.primary, world.moves) == (ZERO, moves), world.logs()


def test_the_role_goes_to_the_side_that_has_enough_replicas() -> None:
    with closing(World(5, least_replicas=2)) as world:
        world.run(5.0)
        part(world, {ZERO, ONE})
        world.run(40.0)  # here agents that ask at the same time don't hear each other
        assert world.primary in {Member(0, ordinal) for ordinal in (2, 3, 4)}, world.logs()


def test_replicas_that_were_cut_off_long_before_the_last_one_do_not_get_the_role() -> None:
    """What the others took since would be lost, though all of them have it."""
    with closing(World(4)) as world:
        world.run(5.0)
        part(world, {ZERO, ONE})
        world.run(20.0)
        world.kill_server(ONE)
        world.pods[ONE].restart_at = world.pods[ONE].dead_until = world.now + 40.0
        world.run(30.0)
        assert world.primary == ZERO, world.logs()
        world.heal()
        world.run(20.0)
        assert world.settled(), world.logs()
        assert set(world.acknowledged) <= set(world.servers[ZERO].log)


def part(world: World, side: set[Member]) -> None:
    """Cut some members' Pods off from all others."""
    world.cuts |= {frozenset((one, other)) for one in side for other in set(world.pods) - side}


def test_nobody_takes_over_within_a_promise(world: World) -> None:
    """The API server comes back for the others alone: they see a Lease that ran out long ago, and have promised."""
    world.cut_from_api |= {ZERO, ONE, TWO}
    world.run(30.0)
    world.cut_from_api -= {ONE, TWO}
    world.cuts |= {frozenset((ZERO, ONE)), frozenset((ZERO, TWO))}
    world.run(40.0)
    assert world.primary in (ONE, TWO), world.logs()


def test_a_promise_outlives_the_agent_that_gave_it(world: World) -> None:
    world.cut_from_api |= {ZERO, ONE, TWO}
    world.run(30.0)
    for member in (ONE, TWO):
        world.kill_agent(member, 0.0)
    world.cut_from_api -= {ONE, TWO}
    world.cuts |= {frozenset((ZERO, ONE)), frozenset((ZERO, TWO))}
    world.run(40.0)
    assert world.primary in (ONE, TWO), world.logs()
