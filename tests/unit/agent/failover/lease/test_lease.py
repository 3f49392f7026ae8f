"""A Lease that was deleted, comes into being late, or is an old one from a snapshot makes no second primary."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.agent.failover.lease.annotations import wish
from tests.unit.agent.failover.lease.world import ONE, TWO, ZERO, World
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.desired_state import ReplicationSection


def test_a_lease_that_somebody_deleted_is_made_anew_by_the_primary(world: World) -> None:
    world.longest_gap_s = 0.0
    world.delete_lease()
    world.run(5.0)
    assert world.lease["spec"]["holderIdentity"].startswith("t-s0-0/"), world.logs()
    assert world.primary == ZERO
    assert world.longest_gap_s == 0.0
    world.kill_server(ZERO)
    world.run(3.0)
    assert world.primary in (ONE, TWO), world.logs()


def test_an_agent_that_never_saw_the_deleted_lease_makes_it_too(world: World) -> None:
    world.delete_lease()
    world.kill_agent(ZERO, 0.0)
    world.run(5.0)
    assert world.lease["spec"]["holderIdentity"].startswith("t-s0-0/"), world.logs()


def test_nobody_makes_the_lease_of_an_instance_that_is_destroyed(world: World) -> None:
    world.declared = replace(world.declared, replication=ReplicationSection())
    world.delete_lease()
    world.run(30.0)
    assert not world.lease


def test_replicas_make_no_lease(world: World) -> None:
    """None of them knows that it has seen the last one, and who else may take writes by that."""
    world.delete_lease()
    world.kill_server(ZERO)
    world.pods[ZERO].dead_until = world.now + 1000
    world.run(60.0)
    assert not world.lease
    assert world.primary is None


def test_a_lease_that_comes_into_being_late_makes_no_second_primary(world: World) -> None:
    """The request was long under way: meanwhile another one took over by another Lease, which was deleted as well."""
    made: list[dict[str, Any]] = []
    put = world.put
    world.put = lambda body: made.append(body) or put(body)  # type: ignore[method-assign]
    world.delete_lease()
    world.run(3.0)
    wish(world, ONE)
    world.run(8.0)
    assert world.primary == ONE, world.logs()
    world.cut_from_api.add(ONE)
    world.delete_lease()
    put(next(body for body in made if "uid" not in body["metadata"]))
    world.cuts |= {frozenset((ZERO, ONE)), frozenset((ZERO, TWO))}
    world.run(40.0)


def test_a_store_that_was_brought_back_from_a_snapshot_is_believed(world: World) -> None:
    before = world.lease
    world.save_store()
    world.run(60.0)
    world.restore_store()
    world.longest_gap_s = 0.0
    world.run(30.0)
    assert world.lease["spec"]["renewTime"] != before["spec"]["renewTime"], world.logs()
    assert world.primary == ZERO, world.logs()
    assert world.longest_gap_s == 0.0
    wish(world, ONE)
    world.run(8.0)
    assert world.primary == ONE, world.logs()


@pytest.mark.parametrize("cut", [(), (ZERO, ONE)], ids=["all reach each other", "the former holder is cut off"])
@pytest.mark.parametrize("lost", [False, True], ids=["it runs", "its Pod is another"])
def test_who_held_the_lease_in_a_snapshot_takes_no_writes_beside_who_does(
    world: World,
    cut: tuple[Member, ...],
    lost: bool,  # noqa: FBT001
) -> None:
    """The world itself raises where two do."""
    world.save_store()
    wish(world, ONE)
    world.run(8.0)
    if lost:
        world.lose_node(ZERO)
        world.run(8.0)
    assert world.primary == ONE, world.logs()
    if cut:
        world.cuts |= {frozenset(cut)}
    world.restore_store()
    world.run(40.0)
    assert world.primary is not None, world.logs()
    world.heal()
    world.run(20.0)
    assert world.settled(), world.logs()
    assert set(world.acknowledged) <= set(world.servers[world.primary].log)
