"""Who may take over while agents stop or begin to fail over, and who gets the Lease from an only candidate."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

import pytest

from tests.unit.agent.failover.lease.annotations import annotate
from tests.unit.agent.failover.lease.world import DURATION_S, ONE, TWO, ZERO, World
from valkeyctl.kube.primary_lease import DATA_LOSS_ANNOTATION, HolderIdentity, parse_primary_lease, with_holder


def test_who_stands_still_is_in_nobody_s_way(world: World) -> None:
    """One after the other hears that agents don't fail over any more; then somebody else moves the role."""
    world.pods[ZERO].still = True
    world.run(30.0)
    assert world.primary == ZERO, world.logs()
    world.pods[ONE].still = True
    world.servers[ZERO].do(("FAILOVER", "TO", "s0-1.test", "6379"))
    world.run(30.0)
    assert world.primary == ONE, world.logs()
    world.freeze_agent(ONE, 60.0)
    world.run(30.0)
    assert world.primary == ONE, "it isn't fenced any more"


def test_a_holder_that_stands_still_and_dies_is_not_taken_over_from(world: World) -> None:
    world.pods[ZERO].still = True
    world.run(10.0)
    world.pods[ZERO].dead_until = world.now + 1000
    world.kill_server(ZERO)
    world.run(30.0)
    assert world.primary is None


@pytest.mark.parametrize("persistent", [False, True])
def test_an_only_candidate_that_comes_back_empty_gives_the_lease_to_who_has_the_data(*, persistent: bool) -> None:
    """A change to another way of failing over is begun, the holder's node is lost, and the change is taken back."""
    with closing(only_candidate(persistent=persistent)) as world:
        copied = set(world.servers[TWO].log)
        world.lose_node(ZERO)
        world.disks.pop(ZERO, None)
        without_automatic_failover(world, still=False)
        world.run(2 * DURATION_S)
        assert world.primary in (ONE, TWO), world.logs()
        world.run(10.0)
        assert world.settled(), world.logs()
        assert copied <= set(world.servers[world.primary].log)


def test_who_is_leaving_and_has_the_data_is_given_the_lease_too() -> None:
    """It is no candidate any more, and hands the role on."""
    with closing(World(3)) as world:
        world.run(5.0)
        world.cuts |= {frozenset((ZERO, ONE)), frozenset((ONE, TWO))}
        world.run(5.0)
        copied = set(world.servers[TWO].log)
        world.lose_node(ZERO)
        world.spec = replace(world.spec, replicas=1, leaving=(TWO,))
        world.cuts.clear()
        world.run(4 * DURATION_S)
        assert world.primary in (ZERO, ONE), world.logs()
        assert copied <= set(world.servers[world.primary].log)


def test_consent_makes_no_second_primary_beside_an_only_candidate_that_lives() -> None:
    """Its time for writes has no end, and nobody else knows whether it is dead. The world itself raises."""
    with closing(only_candidate()) as world:
        world.cut_off(ZERO)
        world.cut_from_api.add(ZERO)
        world.pods[ONE].still = world.pods[TWO].still = False
        annotate(world, DATA_LOSS_ANNOTATION, ZERO)
        world.run(10 * DURATION_S)
        assert world.primary == ZERO, world.logs()


def test_an_only_candidate_that_is_gone_for_good_is_replaced_by_an_appointed_one() -> None:
    """`up` does that by a person's consent, as soon as no node has the holder's Pod."""
    with closing(only_candidate()) as world:
        copied = set(world.servers[TWO].log)
        world.lose_node(ZERO)
        world.pods[ZERO].dead_until = world.pods[ZERO].restart_at = float("inf")
        without_automatic_failover(world, still=False)
        world.run(5 * DURATION_S)
        assert world.primary is None, world.logs()
        lease = parse_primary_lease(world.lease, "t")
        world.put(with_holder(replace(lease, holder=None), HolderIdentity(ONE), candidates=world.spec.members))
        world.run(DURATION_S)
        assert world.primary in (ONE, TWO), world.logs()
        assert copied <= set(world.servers[world.primary].log)


def only_candidate(*, persistent: bool = False) -> World:
    """All have heard that agents don't fail over any more, and the holder has written that nobody else may."""
    world = World(3, persistent=persistent)
    world.run(5.0)
    without_automatic_failover(world, still=True)
    world.run(5.0)
    assert parse_primary_lease(world.lease, "t").candidates == {ZERO}, world.logs()
    return world


def without_automatic_failover(world: World, *, still: bool) -> None:
    for pod in world.pods.values():
        pod.still = still
