"""A member without replicas needs nobody's promise and waits for no Lease, until it isn't alone any more."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

from tests.unit.agent.failover.lease.world import DURATION_S, ONE, ZERO, World


def test_a_single_member_needs_nobody() -> None:
    with closing(World(1)) as world:
        world.run(5.0)
        assert world.primary == ZERO
        world.freeze_agent(ZERO, 30.0)
        world.run(30.0)
        assert world.primary == ZERO, "nobody could take over, so nothing ends"
        world.cut_from_api.add(ZERO)
        world.kill_server(ZERO)
        world.run(10.0)
        assert world.primary == ZERO, world.logs()


def test_the_pod_that_takes_the_place_of_the_only_one_goes_on_at_once() -> None:
    """It is another seat, and waited for a whole Lease that nobody held any more."""
    with closing(World(1)) as world:
        world.run(5.0)
        world.pods[ZERO].arbiter.switchover_deadline = world.now + 5.0
        world.kill_server(ZERO)
        world.pods[ZERO].restart_at = float("inf")
        world.run(1.0)
        world.lose_node(ZERO)
        world.run(3.0 + 2.0)
        assert world.primary == ZERO, world.logs()
        assert world.lease["spec"]["holderIdentity"] == world.pods[ZERO].me.identity("t")


def test_the_only_one_goes_on_also_where_its_pod_stays_after_all() -> None:
    """A container that is started again is asked to hand over, too; and the API server may be away by then."""
    with closing(World(1)) as world:
        world.run(5.0)
        world.pods[ZERO].arbiter.switchover_deadline = world.now + 5.0
        world.kill_server(ZERO)
        world.pods[ZERO].restart_at = world.now + 2.0
        world.run(1.6)
        assert world.lease["spec"]["holderIdentity"] == "t-s0-0", "it has given the Lease away"
        world.cut_from_api.add(ZERO)
        world.run(3.0)
        assert world.primary == ZERO, world.logs()


def test_a_member_that_is_added_ends_being_alone() -> None:
    with closing(World(2)) as world:
        world.spec = replace(world.spec, replicas=0)
        world.run(5.0)
        world.spec = replace(world.spec, replicas=1)
        world.run(10.0)
        assert world.settled(), world.logs()
        world.freeze_agent(ZERO, 60.0)
        world.run(DURATION_S + 4.0)
        assert world.primary == ONE, world.logs()
