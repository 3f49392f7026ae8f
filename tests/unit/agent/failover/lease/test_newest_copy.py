"""Promotion of the member with the newest data, which is awaited unless data loss is accepted."""

from collections.abc import Generator
from contextlib import closing, contextmanager

import pytest

from tests.unit.agent.failover.lease.world import DURATION_S, ONE, TWO, ZERO, World, simulated
from valkeyctl.kube.leases.primary import DATA_LOSS_ANNOTATION


def test_restarted_primary_with_aof_wins_over_lagging_replica() -> None:
    """The replication link stays up while 10 MiB per second queue up on it."""
    with closing(World(2, persistent=True)) as world:
        world.aof = True
        world.write_heavily()
        world.run(5.0)
        world.servers[ONE].stuck = True
        world.run(5.0)
        world.kill_server(ZERO)
        world.run(5.0)
        assert world.primary == ZERO, world.logs()
        assert set(world.acknowledged) <= set(world.servers[ZERO].log)
        world.assert_writes_resume()


def test_holder_that_never_accepted_writes_is_not_last_primary() -> None:
    """All Pods are killed just after the Lease was passed to a member that had already stopped."""
    with closing(World(3, persistent=True)) as world:
        world.aof = True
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
        world.assert_writes_resume()


def test_last_primary_with_an_rdb_wins_over_a_holder_that_was_never_promoted() -> None:
    """An RDB omits the previous replication ID, so only the Lease shows that `TWO` has missed a change of primary."""
    with simulated(3, persistent=True) as world:
        world.cuts.add(frozenset((ONE, TWO)))
        world.request_switchover(ONE)
        world.run(10.0)
        assert world.primary == ONE, world.logs()
        world.servers[ZERO].stuck = True
        world.run(1.0)
        world.lose_node(ZERO)
        world.lose_node(ONE)
        written = set(world.acknowledged)
        world.lease["spec"]["holderIdentity"] = f"t-{ZERO}/ended"
        world.heal()
        world.run(40.0)
        assert world.primary == ONE, world.logs()
        assert written <= set(world.servers[ONE].log)


def test_fsynced_aof_wins_over_replicas_missing_last_writes() -> None:
    with closing(World(3, persistent=True)) as world:
        world.aof = world.fsync_always = True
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
        world.assert_writes_resume()


def test_long_disconnected_replica_waits_for_primary_disk() -> None:
    with partitioned_for(600.0) as world:
        world.run(60.0)
        assert world.primary is None, world.logs()
        world.cuts.clear()
        world.run(30.0)
        assert world.settled(), world.logs()
        assert not set(world.acknowledged) - set(world.servers[ZERO].log)


def test_briefly_disconnected_replica_is_promoted() -> None:
    with partitioned_for(20.0) as world:
        world.run(DURATION_S + 5.0)
        assert world.primary == ONE, world.logs()


@pytest.mark.slow
def test_disconnected_replica_is_promoted_if_primary_disk_is_empty() -> None:
    with partitioned_for(600.0) as world:
        world.run(30.0)
        del world.disks[ZERO]
        world.cuts.clear()
        world.run(60.0)
        assert world.primary == ONE, world.logs()


def test_best_replica_without_api_access_is_awaited_for_limited_time(world: World) -> None:
    world.servers[TWO].log.append(world.acknowledged[-1] + 1)
    world.pods[ZERO].restart_at = world.pods[ZERO].dead_until = float("inf")
    world.kill_server(ZERO)
    world.cut_from_api.add(TWO)
    world.run(5 * DURATION_S)
    assert world.primary == ONE, world.logs()


@pytest.mark.slow
def test_data_loss_annotation_allows_promoting_stale_replica() -> None:
    with partitioned_for(600.0) as world:
        world.run(30.0)
        assert world.primary is None, world.logs()
        world.annotate(DATA_LOSS_ANNOTATION, ZERO)
        world.run(DURATION_S + 5.0)
        assert world.primary == ONE, world.logs()
        assert DATA_LOSS_ANNOTATION not in world.lease["metadata"]["annotations"]


def test_data_loss_annotation_does_not_skip_loading_replica() -> None:
    """This also holds if the loading replica's agent restarts."""
    with simulated(3, persistent=True) as world:
        world.cut_off(ONE)
        world.run(30.0)
        for member in (ZERO, ONE, TWO):
            world.kill_server(member)
        world.pods[ZERO].restart_at = world.pods[ZERO].dead_until = float("inf")
        world.cuts.clear()
        world.loading.add(TWO)
        world.run(DURATION_S + 10.0)
        assert world.primary is None, world.logs()
        world.annotate(DATA_LOSS_ANNOTATION, ZERO)
        world.run(DURATION_S + 5.0)
        assert world.primary is None, world.logs()
        world.kill_agent(TWO, 3.0)
        world.run(DURATION_S)
        assert world.primary is None, world.logs()
        world.loading.clear()
        world.run(DURATION_S + 10.0)
        assert world.primary == TWO, world.logs()
        assert len(set(world.acknowledged) - set(world.servers[TWO].log)) <= 2, "only in-flight writes are lost"


@contextmanager
def partitioned_for(seconds: float) -> Generator[World]:
    """Yield two persistent members that were partitioned for `seconds`. The primary is then down for a minute."""
    with simulated(2, persistent=True) as world:
        assert world.settled(), world.logs()
        world.cut_off(ZERO)
        world.run(seconds)
        world.kill_server(ZERO)
        world.pods[ZERO].restart_at = world.pods[ZERO].dead_until = world.now + 60
        yield world
