"""Failover from a lost or frozen primary, never before its write deadline."""

from collections.abc import Sequence

import pytest

from tests.support.budget import variants
from tests.unit.agent.failover.lease.world import DURATION_S, ONE, TWO, ZERO, World, simulated
from valkeyctl.dataplane.connection.wire import Command
from valkeyctl.dataplane.model import Member


def test_killed_server_causes_immediate_failover(world: World) -> None:
    world.kill_server(ZERO)
    world.run(3.0)
    assert world.primary in (ONE, TWO), world.logs()
    assert world.longest_gap_s < 2.0
    world.run(5.0)
    assert world.settled(), world.logs()


@pytest.mark.parametrize("fault", ["lost node", "frozen agent", "frozen server", "isolated Pod"])
def test_failover_follows_the_expiry_of_the_lease(world: World, fault: str) -> None:
    world.longest_gap_s = 0.0
    if fault == "lost node":
        world.pods[ZERO].dead_until = world.now + 60
        world.kill_server(ZERO)
    elif fault == "frozen agent":
        world.freeze_agent(ZERO, 60.0)
    elif fault == "frozen server":
        world.freeze_server(ZERO)
    else:
        world.cut_from_api.add(ZERO)
        world.cut_off(ZERO)
    world.run(DURATION_S + 4.0 + (fault == "isolated Pod"))
    assert world.primary in (ONE, TWO), world.logs()
    assert fault != "lost node" or world.longest_gap_s < DURATION_S + 2.0


@pytest.mark.parametrize("durations", [(60, 5, 5), (5, 60, 60)], ids=["shorter", "longer"])
@pytest.mark.parametrize("moved", [False, True], ids=["old template", "new template"])
def test_holder_uses_its_own_duration_during_duration_change(durations: tuple[int, ...], moved: bool) -> None:  # noqa: FBT001
    """A rollout changes the duration Pod by Pod, and the holder is partitioned from all but its clients."""
    with simulated(3, durations=durations) as world:
        if moved:
            world.request_switchover(ONE)
            world.run(8.0)
        holder = world.primary
        assert holder == (ONE if moved else ZERO), world.logs()
        world.cut_from_api |= {holder}
        world.cuts |= {frozenset((holder, other)) for other in (ZERO, ONE, TWO) if other != holder}
        world.run(max(durations) + 10.0)
        assert world.primary not in (holder, None), world.logs()


def test_write_deadline_counts_from_before_lease_renewal(world: World) -> None:
    """A late API response followed by an agent freeze must not extend the write deadline."""

    def respond_late(by: Member) -> None:
        if by == ZERO and world.now > 1010.0:
            world.after_lease_write = lambda _by: None
            world.cut_off(ZERO)
            world.wait_in_request(1.9)
            world.freeze_agent(ZERO, 60.0)

    world.after_lease_write = respond_late
    world.run(30.0)
    assert world.primary in (ONE, TWO), world.logs()


@pytest.mark.parametrize("thaws_after_s", variants([2.0, 7.0, 7.8, 8.2, 8.6, 9.0], quick=[2.0, 7.8, 8.6]))
def test_delayed_promotion_is_covered_by_watchdog(world: World, thaws_after_s: float) -> None:
    """The server freezes on `REPLICAOF NO ONE` and runs it late, after the next poll. Then the agent freezes."""
    frozen: list[Member] = []

    def thaw() -> None:
        world.cuts.add(frozenset((ONE, TWO)))
        world.thaw_server(frozen[0])
        world.servers[frozen[0]].late_ticks = 8

    def freeze(by: Member, commands: Sequence[Command]) -> None:
        if not frozen and by in (ONE, TWO) and ("REPLICAOF", "NO", "ONE") in commands:
            frozen.append(by)
            world.freeze_server(by)
            world.cut_from_api.add(by)
            world.later(thaws_after_s, thaw)
            world.later(thaws_after_s + 1.0, lambda: world.freeze_agent(by, 60.0))

    world.before_command = freeze
    world.pods[ZERO].dead_until = world.now + 1000
    world.kill_server(ZERO)
    world.run(DURATION_S + 35.0)
    assert frozen
    assert world.primary in (ONE, TWO), world.logs()


def test_deadline_is_rechecked_after_stall_before_promotion(world: World) -> None:
    """One agent thread waits for its server while another gives up the Lease and a peer takes over."""
    stalled: list[Member] = []

    def stall(by: Member) -> None:
        pod = world.pods[by]
        if not stalled and by in (ONE, TWO) and pod.fence.until is not None:
            stalled.append(by)
            world.cuts |= {frozenset((ONE, TWO))}
            pod.in_request = True
            for _ in range(150):
                world.tick()
                pod.controller.enforce_deadline()
            pod.in_request = False

    world.before_connecting = stall
    world.pods[ZERO].dead_until = world.now + 1000
    world.kill_server(ZERO)
    world.run(DURATION_S + 35.0)
    assert stalled
    assert world.primary is not None, world.logs()
