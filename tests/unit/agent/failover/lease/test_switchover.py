"""Switchovers under Lease failover: requested by annotation, run manually, or caused by shutdown."""

import itertools
from collections.abc import Sequence
from dataclasses import replace

import pytest

from tests.unit.agent.failover.lease.world import ONE, TWO, ZERO, World, simulated
from valkeyctl.dataplane.connection.wire import Command
from valkeyctl.dataplane.model import Member


def test_requested_switchover_loses_no_writes(world: World) -> None:
    world.longest_gap_s = 0.0
    world.request_switchover(TWO)
    world.run(8.0)
    assert world.primary == TWO, world.logs()
    assert world.settled()
    assert set(world.acknowledged) <= set(world.servers[TWO].log)
    assert world.longest_gap_s < 1.0
    assert "valkeyctl/switchover-request" not in world.lease["metadata"]["annotations"]


def test_switchover_succeeds_under_heavy_writes(world: World) -> None:
    """Replicas acknowledge offsets once per second, so under heavy writes they appear to lag."""
    world.write_heavily()
    world.run(3.0)
    world.request_switchover(TWO)
    world.run(8.0)
    assert world.primary == TWO, world.logs()
    assert set(world.acknowledged) <= set(world.servers[TWO].log)
    world.run(3.0)
    world.longest_gap_s = 0.0
    world.kill_server(TWO)
    world.run(5.0)
    assert world.primary in (ZERO, ONE), world.logs()
    assert world.longest_gap_s < 2.0


@pytest.mark.parametrize(
    ("word", "is_killed"),
    # Before the fence, a suspended agent is an ordinary failover: the watchdog kills a server that accepts writes.
    [("PAUSE", True), ("TO", True), *itertools.product(("ONE", "LIST", "UNPAUSE"), (True, False))],
)
def test_interrupted_switchover_loses_no_writes(world: World, word: str, *, is_killed: bool) -> None:
    """The agent stops before it pauses, fences, promotes, closes the clients or demotes, and loses the target."""

    interrupted_at: list[float] = []

    def interrupt(_by: Member, commands: Sequence[Command]) -> None:
        if not interrupted_at and any(word in command for command in commands):
            interrupted_at.append(world.now)
            world.cuts |= {frozenset((ZERO, TWO))}
            if is_killed:
                world.later(0.0, lambda: world.kill_agent(ZERO, 1.0))
            else:
                world.pass_time(30.0, frozen=ZERO)
        if is_killed and interrupted_at == [world.now]:
            raise ConnectionResetError

    world.before_command = interrupt
    world.request_switchover(TWO)
    world.run(45.0)
    assert interrupted_at
    world.heal()
    world.assert_writes_resume()
    assert world.primary is not None
    assert set(world.acknowledged) <= set(world.servers[world.primary].log), world.logs()


def test_request_for_ineligible_target_promotes_no_other_member(world: World) -> None:
    world.cut_from_api.add(TWO)
    world.run(30.0)
    world.request_switchover(TWO)
    world.run(10.0)
    assert world.primary == ZERO, world.logs()


def test_pinned_primary_in_spec_causes_no_switchover(world: World) -> None:
    """Agents receive spec changes late, so acting on the pin could undo a switchover by `pulumi up`."""
    world.spec = replace(world.spec, primary=1)
    world.run(5.0)
    assert world.primary == ZERO, "only `pulumi up` applies the pinned primary"
    world.request_switchover(TWO)
    world.run(15.0)
    assert world.primary == TWO, world.logs()


def test_lease_follows_manual_failover_command(world: World) -> None:
    world.servers[ZERO].do(("FAILOVER", "TO", "s0-1.test", "6379"))
    world.run(15.0)
    assert world.primary == ONE, world.logs()
    assert world.settled(), world.logs()
    assert world.lease["spec"]["holderIdentity"].startswith("t-s0-1/")


def test_manually_promoted_replica_is_demoted(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(world, "check", lambda: None)
    world.servers[ONE].promote()
    world.run(2.0)
    assert world.primary == ZERO, world.logs()
    world.run(3.0)
    assert world.settled(), world.logs()


def test_member_without_ha_loop_stays_primary(world: World) -> None:
    """This happens while a rollout changes the failover mode."""
    world.pods[ONE].without_lease = True
    world.servers[ZERO].do(("FAILOVER", "TO", "s0-1.test", "6379"))
    world.run(60.0)
    assert world.primary == ONE, world.logs()
    assert world.settled(), world.logs()


def test_no_failover_from_primary_that_only_replicas_reach(world: World) -> None:
    """The primary's agent does not use the Lease, and its busy server times out on queries."""
    world.pods[ONE].without_lease = True
    world.busy.add(ONE)
    world.servers[ZERO].do(("FAILOVER", "TO", "s0-1.test", "6379"))
    world.run(60.0)
    assert world.primary == ONE, world.logs()


def test_primary_is_not_killed_during_shutdown_save() -> None:
    """A primary stops without a switchover target, and its save blocks it for longer than the Lease duration."""
    with simulated(2, persistent=True) as world:
        world.lose_node(ONE)
        world.pods[ONE].dead_until = float("inf")
        world.pods[ZERO].controller.demote_for_shutdown()
        server = world.servers[ZERO]
        accepted = len(server.log)
        world.run(2.0)
        world.freeze_server(ZERO)
        world.run(60.0)
        assert server.alive, world.logs()
        assert len(server.log) == accepted, "no write is accepted after the demotion"
        world.kill_server(ZERO)  # the save ends, and the server exits
