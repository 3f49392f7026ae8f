"""Several arbiters, each of which may freeze, die, be cut off and thaw at any moment: never two writable primaries."""

from __future__ import annotations

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.unit.agent.failover.lease.annotations import wish
from tests.unit.agent.failover.lease.world import DURATION_S, World
from valkeyctl.dataplane.model import Member

FAULTS = (
    "kill server",
    "freeze server",
    "thaw server",
    "freeze agent",
    "kill agent",
    "lose node",
    "cut api",
    "mend api",
    "cut pair",
    "cut off",
    "mend pairs",
    "wish",
    "delete lease",
    "save store",
    "restore store",
    "fill disk",
    "mend disk",
)


def strike(world: World, what: str, member: Member, amount: int) -> None:
    count = len(world.spec.members)
    other = Member(0, (member.ordinal + 1 + amount % (count - 1)) % count)
    match what:
        case "kill server" | "freeze server" | "thaw server" | "lose node" | "fill disk" | "mend disk":
            getattr(world, what.replace(" ", "_"))(member)
        case "freeze agent":
            world.freeze_agent(member, float(amount))
        case "kill agent":
            world.kill_agent(member, float(amount % 4))
        case "cut api":
            world.cut_from_api.add(member)
        case "mend api":
            world.cut_from_api.clear()
        case "cut pair":
            world.cuts.add(frozenset((member, other)))
        case "cut off":
            world.cut_off(member)
        case "mend pairs":
            world.cuts.clear()
        case "delete lease" | "save store" | "restore store":
            getattr(world, what.replace(" ", "_"))()
        case _:
            wish(world, member)


@settings(max_examples=8, suppress_health_check=list(HealthCheck))
@given(
    members=st.integers(2, 3),
    seed=st.integers(0, 1 << 32),
    pausing=st.sampled_from((0.0, 0.002, 0.01, 0.05)),
    persistent=st.booleans(),
    durations=st.sampled_from(((DURATION_S,) * 3, (60, 5, 5), (5, 60, 10))),
    least_replicas=st.sampled_from((None, 0)),
    faults=st.lists(
        st.tuples(st.sampled_from(FAULTS), st.integers(0, 2), st.integers(0, 30), st.floats(0.1, 15.0)), max_size=12
    ),
)
def test_never_two_writable_primaries(
    *,
    members: int,
    seed: int,
    pausing: float,
    persistent: bool,
    durations: tuple[int, ...],
    least_replicas: int | None,
    faults: list[tuple[str, int, int, float]],
) -> None:
    """Also where no server refuses writes by itself: a primary is told to only once it has replicas (ADR 0019)."""
    world = World(members, seed, persistent=persistent, durations=durations, least_replicas=least_replicas)
    try:
        world.run(5.0)
        world.pausing = pausing
        for what, ordinal, amount, wait_s in faults:
            strike(world, what, Member(0, ordinal % members), amount)
            world.run(wait_s)
        world.heal()
        for _ in range(12):
            world.run(10.0)
            if world.settled():
                break
        names = {what for what, *_ in faults}
        if world.settled() and not world.lossy and not names & {"cut pair", "cut off"}:
            primary = world.primary
            assert primary is not None
            lost = set(world.acknowledged) - set(world.servers[primary].log)
            assert not lost, f"{sorted(lost)[:5]} of {len(world.acknowledged)}\n{world.logs()}"
    finally:
        world.close()
