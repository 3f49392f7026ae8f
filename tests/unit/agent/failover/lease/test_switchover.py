"""The role moves as it is wished, or by hand, without a loss; and what was declared before moves nothing."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.agent.failover.lease.annotations import wish
from tests.unit.agent.failover.lease.world import ONE, TWO, ZERO, World


def test_a_wish_moves_the_role_without_a_loss(world: World) -> None:
    world.longest_gap_s = 0.0
    wish(world, TWO)
    world.run(8.0)
    assert world.primary == TWO, world.logs()
    assert world.settled()
    assert set(world.acknowledged) <= set(world.servers[TWO].log)
    assert world.longest_gap_s < 1.0
    assert "valkeyctl/primary-wish" not in world.lease["metadata"]["annotations"]


def test_the_role_moves_under_heavy_writes_too(world: World) -> None:
    """Replicas say once a second how far they are. What is written in between made them look as if they lagged."""
    world.write_heavily()
    world.run(3.0)
    wish(world, TWO)
    world.run(8.0)
    assert world.primary == TWO, world.logs()
    assert set(world.acknowledged) <= set(world.servers[TWO].log)
    world.run(3.0)
    world.longest_gap_s = 0.0
    world.kill_server(TWO)
    world.run(5.0)
    assert world.primary in (ZERO, ONE), world.logs()
    assert world.longest_gap_s < 2.0


def test_nobody_else_gets_the_role_that_is_wished_for_one_who_cannot_take_it(world: World) -> None:
    world.cut_from_api.add(TWO)
    world.run(30.0)
    wish(world, TWO)
    world.run(10.0)
    assert world.primary == ZERO, world.logs()


def test_what_was_declared_before_takes_no_role_back(world: World) -> None:
    """Agents hear of another declaration late: seen, they gave the role back that `up` had just moved."""
    world.spec = replace(world.spec, primary=1)
    world.run(5.0)
    assert world.primary == ZERO, "it is `up` that moves the role to where it is declared"
    wish(world, TWO)
    world.run(15.0)
    assert world.primary == TWO, world.logs()


def test_a_handover_by_hand_is_followed_by_the_lease(world: World) -> None:
    world.servers[ZERO].do(("FAILOVER", "TO", "s0-1.test", "6379"))
    world.run(15.0)
    assert world.primary == ONE, world.logs()
    assert world.settled(), world.logs()
    assert world.lease["spec"]["holderIdentity"].startswith("t-s0-1/")


def test_a_replica_that_is_promoted_by_hand_is_demoted(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(world, "check", lambda: None)
    world.servers[ONE].promote()
    world.run(2.0)
    assert world.primary == ZERO, world.logs()
    world.run(3.0)
    assert world.settled(), world.logs()


def test_a_member_without_an_arbiter_keeps_the_role_that_it_was_given(world: World) -> None:
    """So it is while an instance is moved to another way of failing over, one Pod after the other."""
    world.pods[ONE].plain = True
    world.servers[ZERO].do(("FAILOVER", "TO", "s0-1.test", "6379"))
    world.run(60.0)
    assert world.primary == ONE, world.logs()
    assert world.settled(), world.logs()


def test_nobody_takes_over_from_a_primary_that_only_its_replicas_hear(world: World) -> None:
    """Its agent knows of no Lease, and on a busy machine its server answers nobody in time."""
    world.pods[ONE].plain = True
    world.busy.add(ONE)
    world.servers[ZERO].do(("FAILOVER", "TO", "s0-1.test", "6379"))
    world.run(60.0)
    assert world.primary == ONE, world.logs()


def test_a_primary_that_saves_before_it_stops_is_not_ended_in_the_middle() -> None:
    """All members are paused, or nobody is there to take over: it stops with its role. A large snapshot takes longer
    than the Lease lasts, and the server answers nobody meanwhile.
    """
    world = World(2, persistent=True)
    try:
        world.run(5.0)
        world.lose_node(ONE)
        world.pods[ONE].dead_until = float("inf")
        world.pods[ZERO].arbiter.demote_for_shutdown()
        server = world.servers[ZERO]
        taken = len(server.log)
        world.run(2.0)
        world.freeze_server(ZERO)
        world.run(60.0)
        assert server.alive, world.logs()
        assert len(server.log) == taken, "it took no write that it may not save any more"
    finally:
        world.close()


def test_who_has_rested_and_starts_again_takes_its_role_back(world: World) -> None:
    world.pods[ZERO].arbiter.demote_for_shutdown()
    world.run(3.0)
    assert world.primary is None
    world.kill_server(ZERO)
    world.run(20.0)
    assert world.settled(), world.logs()
