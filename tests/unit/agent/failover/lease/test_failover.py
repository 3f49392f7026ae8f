"""Others take over from a primary that is lost or frozen, and not before its time for writes has run out."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing

import pytest

from tests.unit.agent.failover.lease.annotations import wish
from tests.unit.agent.failover.lease.world import DURATION_S, ONE, TWO, ZERO, World
from valkeyctl.agent.client import Command
from valkeyctl.dataplane.model import Member


def test_the_appointed_member_becomes_the_primary(world: World) -> None:
    assert world.primary == ZERO


def test_a_killed_server_hands_the_lease_on_at_once(world: World) -> None:
    world.kill_server(ZERO)
    world.run(3.0)
    assert world.primary in (ONE, TWO), world.logs()
    assert world.longest_gap_s < 2.0
    world.run(5.0)
    assert world.settled(), world.logs()


def test_a_lost_node_is_replaced_when_its_lease_has_run_out(world: World) -> None:
    world.longest_gap_s = 0.0
    world.pods[ZERO].dead_until = world.now + 60
    world.kill_server(ZERO)
    world.pods[ZERO].restart_at = float("inf")
    world.run(DURATION_S + 4.0)
    assert world.primary in (ONE, TWO), world.logs()
    assert world.longest_gap_s < DURATION_S + 2.0


def test_a_frozen_agent_costs_its_server_the_role(world: World) -> None:
    world.freeze_agent(ZERO, 60.0)
    world.run(DURATION_S + 4.0)
    assert world.primary in (ONE, TWO), world.logs()
    world.run(60.0)
    assert world.settled(), world.logs()


def test_a_frozen_server_is_ended(world: World) -> None:
    world.freeze_server(ZERO)
    world.run(DURATION_S + 4.0)
    assert world.primary in (ONE, TWO), world.logs()
    world.thaw_server(ZERO)
    world.run(10.0)
    assert world.settled(), world.logs()


@pytest.mark.parametrize("durations", [(60, 5, 5), (5, 60, 60)], ids=["shorter", "longer"])
@pytest.mark.parametrize("moved", [False, True], ids=["former template", "new template"])
def test_while_the_duration_changes_each_holder_has_its_own(durations: tuple[int, ...], moved: bool) -> None:  # noqa: FBT001
    """A roll gives one Pod after the other the new one; whoever holds the Lease is cut off from all but its clients."""
    with closing(World(3, durations=durations)) as world:
        world.run(5.0)
        if moved:
            wish(world, ONE)
            world.run(8.0)
        holder = world.primary
        assert holder == (ONE if moved else ZERO), world.logs()
        world.cut_from_api |= {holder}
        world.cuts |= {frozenset((holder, other)) for other in (ZERO, ONE, TWO) if other != holder}
        world.run(max(durations) + 10.0)
        assert world.primary not in (holder, None), world.logs()


def test_time_counts_from_before_the_lease_was_written(world: World) -> None:
    """The answer comes late, and the agent freezes with it: its server may not go on for longer because of that."""

    def answered_late(by: Member) -> None:
        if by == ZERO and world.now > 1010.0:
            world.after_writing = lambda _by: None
            world.cuts |= {frozenset((ZERO, ONE)), frozenset((ZERO, TWO))}
            world.wait_in_request(1.9)
            world.freeze_agent(ZERO, 60.0)

    world.after_writing = answered_late
    world.run(30.0)
    assert world.primary in (ONE, TWO), world.logs()


@pytest.mark.parametrize("thaws_after_s", [2.0, 7.0, 7.8, 8.2, 8.6, 9.0])
def test_a_promotion_that_is_carried_out_late_is_under_the_watchdog(world: World, thaws_after_s: float) -> None:
    """The server freezes in the moment in which it is told, and does it after it has thawed, and was asked
    again; and then the agent freezes.
    """
    frozen: list[Member] = []

    def thaws() -> None:
        world.cuts.add(frozenset((ONE, TWO)))
        world.thaw_server(frozen[0])
        world.servers[frozen[0]].late_ticks = 8

    def freezes(by: Member, commands: Sequence[Command]) -> None:
        if not frozen and by in (ONE, TWO) and ("REPLICAOF", "NO", "ONE") in commands:
            frozen.append(by)
            world.freeze_server(by)
            world.cut_from_api.add(by)
            world.later(thaws_after_s, thaws)
            world.later(thaws_after_s + 1.0, lambda: world.freeze_agent(by, 60.0))

    world.before_asking = freezes
    world.pods[ZERO].dead_until = world.now + 1000
    world.kill_server(ZERO)
    world.run(DURATION_S + 35.0)
    assert frozen
    assert world.primary in (ONE, TWO), world.logs()


def test_who_is_held_up_before_a_promotion_looks_again_whether_there_is_time(world: World) -> None:
    """One thread of the agent waits for its server; another one stands down meanwhile, and others take over."""
    held_up: list[Member] = []

    def waits(by: Member) -> None:
        pod = world.pods[by]
        if not held_up and by in (ONE, TWO) and pod.fence.until is not None:
            held_up.append(by)
            world.cuts |= {frozenset((ONE, TWO))}
            pod.in_request = True
            for _ in range(150):
                world.tick()
                pod.arbiter.enforce_deadline()
            pod.in_request = False

    world.before_connecting = waits
    world.pods[ZERO].dead_until = world.now + 1000
    world.kill_server(ZERO)
    world.run(DURATION_S + 35.0)
    assert held_up
    assert world.primary is not None, world.logs()
