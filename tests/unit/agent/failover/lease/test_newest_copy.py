"""The role goes to who has the newest writes: that copy is waited for, until a person gives it up."""

from __future__ import annotations

from contextlib import closing

from tests.unit.agent.failover.lease.annotations import annotate
from tests.unit.agent.failover.lease.world import DURATION_S, ONE, TWO, ZERO, World
from valkeyctl.kube.primary_lease import DATA_LOSS_ANNOTATION


def test_a_primary_that_is_back_with_its_log_comes_before_a_copy_that_fell_behind() -> None:
    """The link stood, and ten megabytes a second waited to be sent over it."""
    with closing(World(2, persistent=True)) as world:
        world.logging = True
        world.write_heavily()
        world.run(5.0)
        world.servers[ONE].stuck = True
        world.run(5.0)
        world.kill_server(ZERO)
        world.run(5.0)
        assert world.primary == ZERO, world.logs()
        assert set(world.acknowledged) <= set(world.servers[ZERO].log)


def test_who_was_given_the_lease_and_ended_before_it_took_a_write_is_not_the_last_primary() -> None:
    """Seen: all Pods were killed at once, and the primary had just given the Lease to one that ended before it did."""
    with closing(World(3, persistent=True)) as world:
        world.logging = True
        world.run(15.0)
        holder, other = world.primary, ONE if world.primary != ONE else TWO
        assert holder is not None
        world.kill_server(other)
        world.pods[other].restart_at = float("inf")
        world.run(1.0)
        for member in world.spec.members:
            world.lose_node(member)
        written = set(world.acknowledged)
        world.lease["spec"]["holderIdentity"] = f"t-{other}/ended"
        world.run(40.0)
        assert world.settled(), world.logs()
        assert written <= set(world.servers[other].log)


def test_a_log_that_lacks_nothing_comes_before_replicas_to_which_the_last_writes_were_not_sent() -> None:
    with closing(World(3, persistent=True)) as world:
        world.logging = world.always = True
        world.run(15.0)
        holder = world.primary
        assert holder is not None
        replicas = [server for member, server in world.servers.items() if member != holder]
        for replica in replicas:
            replica.stuck = True
        world.run(1.0)
        world.lose_node(holder)
        written = set(world.acknowledged)
        for replica in replicas:
            assert written - set(replica.log)
            replica.stuck = False
        world.run(40.0)
        assert world.settled(), world.logs()
        assert world.primary == holder
        assert written <= set(world.servers[holder].log)


def test_a_replica_that_was_cut_off_for_long_waits_for_the_newer_disk() -> None:
    with closing(parted_for(600.0)) as world:
        world.run(60.0)
        assert world.primary is None, world.logs()
        world.cuts.clear()
        world.run(30.0)
        assert world.settled(), world.logs()
        assert not set(world.acknowledged) - set(world.servers[ZERO].log)


def test_one_that_was_cut_off_for_a_moment_takes_over() -> None:
    with closing(parted_for(20.0)) as world:
        world.run(DURATION_S + 5.0)
        assert world.primary == ONE, world.logs()


def test_a_replica_that_was_cut_off_takes_over_from_an_empty_disk() -> None:
    with closing(parted_for(600.0)) as world:
        world.run(30.0)
        del world.disks[ZERO]
        world.cuts.clear()
        world.run(60.0)
        assert world.primary == ONE, world.logs()


def test_who_has_more_and_does_not_reach_the_api_server_is_waited_for_one_term_more(world: World) -> None:
    world.servers[TWO].log.append(world.acknowledged[-1] + 1)
    world.pods[ZERO].restart_at = world.pods[ZERO].dead_until = float("inf")
    world.kill_server(ZERO)
    world.cut_from_api.add(TWO)
    world.run(5 * DURATION_S)
    assert world.primary == ONE, world.logs()


def test_newer_writes_can_be_given_up() -> None:
    with closing(parted_for(600.0)) as world:
        world.run(30.0)
        assert world.primary is None, world.logs()
        annotate(world, DATA_LOSS_ANNOTATION, ZERO)
        world.run(DURATION_S + 5.0)
        assert world.primary == ONE, world.logs()
        assert DATA_LOSS_ANNOTATION not in world.lease["metadata"]["annotations"]


def test_a_copy_that_still_loads_is_not_given_up_with_the_lost_one() -> None:
    """Nor because its agent starts again meanwhile."""
    with closing(World(3, persistent=True)) as world:
        world.run(5.0)
        world.cut_off(ONE)
        world.run(30.0)
        for member in (ZERO, ONE, TWO):
            world.kill_server(member)
        world.pods[ZERO].restart_at = world.pods[ZERO].dead_until = float("inf")
        world.cuts.clear()
        world.loading.add(TWO)
        world.run(DURATION_S + 10.0)
        assert world.primary is None, world.logs()
        annotate(world, DATA_LOSS_ANNOTATION, ZERO)
        world.run(DURATION_S + 5.0)
        assert world.primary is None, world.logs()
        world.kill_agent(TWO, 3.0)
        world.run(DURATION_S)
        assert world.primary is None, world.logs()
        world.loading.clear()
        world.run(DURATION_S + 10.0)
        assert world.primary == TWO, world.logs()
        assert len(set(world.acknowledged) - set(world.servers[TWO].log)) <= 2, "what was under way"


def parted_for(seconds: float) -> World:
    """Two members on disks: the primary took writes for so long that its replica hasn't, and is away for a minute."""
    world = World(2, persistent=True)
    world.run(5.0)
    assert world.settled(), world.logs()
    world.cuts.add(frozenset((ZERO, ONE)))
    world.run(seconds)
    world.pods[ZERO].dead_until = world.now + 60
    world.kill_server(ZERO)
    world.pods[ZERO].restart_at = world.now + 60
    return world
