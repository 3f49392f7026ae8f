"""A partition between the primary's zone and the zone of both replicas, while all members reach the API server."""

from collections.abc import Sequence

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.support.budget import examples
from tests.unit.agent.failover.lease.world import DURATION_S, ONE, TICK_S, TWO, ZERO, World, simulated
from valkeyctl.agent.failover.lease.activity import ClientActivity
from valkeyctl.dataplane.connection.wire import Command
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.kube.leases import primary as primary_lease

MAX_GAP_S = 20.0
PARTITION_S = 4.0 * DURATION_S
POLL_GAP_S = 1.0
"""More than the time between two polls of a simulated server."""


def partition(world: World, *, idle_s: float = TICK_S) -> None:
    """Cut the primary off from its replicas, `idle_s` seconds after the last write of the simulated client."""
    world.zones = dict(zip(world.nodes.values(), "abb", strict=True))
    world.cut_from_client.add(ZERO)
    world.run(idle_s)
    world.cut_off(ZERO)


def lost_writes(world: World) -> set[int]:
    world.assert_writes_resume()
    assert world.primary is not None
    return set(world.acknowledged) - set(world.servers[world.primary].log)


@pytest.mark.parametrize("min_replicas", [0, 1])
def test_primary_that_no_client_reaches_is_replaced(min_replicas: int) -> None:
    with simulated(3, min_replicas=min_replicas) as world:
        partition(world)
        world.run(MAX_GAP_S)
        assert world.primary in (ONE, TWO), world.logs()
        transitions = world.transitions
        world.run(PARTITION_S)
        assert (lost_writes(world), world.transitions) == (set(), transitions), world.logs()


def test_write_that_was_in_flight_does_not_prevent_the_failover(world: World) -> None:
    polled_at = world.pods[ZERO].polled_at
    while world.pods[ZERO].polled_at == polled_at:
        world.tick()
    world.run(1.5 * TICK_S)
    partition(world, idle_s=0.0)
    world.run(MAX_GAP_S)
    assert world.primary in (ONE, TWO), world.logs()
    assert len(lost_writes(world)) == 1


@pytest.mark.parametrize("write_s", [0.0, 1.0, 3.0])
def test_primary_that_accepts_writes_stays(world: World, write_s: float) -> None:
    """The reports compete with the renewals, each of which takes `write_s` seconds."""
    world.write_s = write_s
    world.run(DURATION_S)
    world.longest_gap_s = 0.0
    partition(world, idle_s=0.0)
    world.cut_from_client.clear()
    world.run(PARTITION_S)
    assert (world.primary, world.longest_gap_s) == (ZERO, 0.0), world.logs()


def test_primary_that_serves_only_reads_stays(world: World) -> None:
    partition(world)
    for _ in range(8):
        world.servers[ZERO].reads += 1
        world.run(DURATION_S / 2)
        assert world.primary == ZERO, world.logs()


def test_full_cache_that_keeps_evicting_is_replaced(world: World) -> None:
    """Any command can make a full cache evict a key, also one of its agent."""

    def evict(by: Member, _commands: Sequence[Command]) -> None:
        if by == ZERO:
            world.servers[ZERO].evicted += 1

    partition(world, idle_s=POLL_GAP_S)
    world.before_command = evict
    for _ in range(int(MAX_GAP_S)):
        world.servers[ZERO].evicted += 1
        world.run(1.0)
    assert world.primary in (ONE, TWO), world.logs()


@pytest.mark.parametrize("timeout_s", [1.0, 5.0, 9.0])
def test_primary_stays_while_a_worker_polls_an_empty_queue(world: World, timeout_s: float) -> None:
    world.servers[ZERO].blocked = 1
    partition(world)
    for _ in range(int(PARTITION_S / timeout_s)):
        world.servers[ZERO].empty_pops += 1
        world.run(timeout_s)
        assert world.primary == ZERO, world.logs()


def test_blocked_workers_that_are_cut_off_do_not_prevent_the_failover(world: World) -> None:
    """Their connections stay open, and their commands time out one after another."""
    server = world.servers[ZERO]
    server.blocked = 10
    partition(world, idle_s=POLL_GAP_S)
    for _ in range(3):
        world.run(3.0)
        server.blocked -= 1
        server.empty_pops += 1
    world.run(MAX_GAP_S - 9.0)
    assert world.primary in (ONE, TWO), world.logs()


def test_writer_that_stops_soon_after_the_partition_began_loses_nothing(world: World) -> None:
    partition(world, idle_s=0.0)
    world.cut_from_client.clear()
    world.run(3.0)
    world.cut_from_client.add(ZERO)
    world.run(PARTITION_S)
    assert world.primary == ZERO, world.logs()
    assert not lost_writes(world)


def test_primary_stays_if_a_write_arrives_just_before_its_demotion(world: World) -> None:
    late_writes: list[bool] = []

    def write_before_demotion(by: Member, commands: Sequence[Command]) -> None:
        if by == ZERO and not late_writes and any(command[0] == "REPLICAOF" for command in commands):
            late_writes.append(world.write_to(ZERO))

    world.before_command = write_before_demotion
    partition(world)
    world.run(PARTITION_S)
    assert (late_writes, world.primary) == ([True], ZERO), world.logs()
    assert not lost_writes(world)


def test_primary_stays_if_its_server_restarts_during_the_partition() -> None:
    """The offset of a server that has loaded an AOF starts over, so the replica's offset proves nothing."""
    with simulated(3, persistent=True) as world:
        world.aof = world.fsync_always = True  # Otherwise it would wait for its replicas, and let the Lease expire.
        partition(world)
        world.kill_server(ZERO)
        world.run(PARTITION_S)
        assert world.primary == ZERO, world.logs()


def test_holder_of_release_0_6_gets_no_report_that_it_would_act_on(world: World) -> None:
    """That holder would transfer the Lease although it accepts writes."""
    annotations: set[str] = set()
    world.after_lease_write = lambda _by: annotations.update(world.lease["metadata"]["annotations"])
    partition(world)
    world.run(MAX_GAP_S)
    assert primary_lease.ZONE_REPORT_ANNOTATION in annotations
    assert primary_lease.UNREACHABLE_FROM_ANNOTATION not in annotations


@settings(max_examples=examples(quick=8, full=200), suppress_health_check=list(HealthCheck))
@given(
    seed=st.integers(0, 1 << 32),
    persistent=st.booleans(),
    events=st.lists(st.tuples(st.floats(0.0, 16.0), st.sampled_from(("write", "restart agent"))), max_size=3),
)
def test_no_write_during_the_partition_is_lost(*, seed: int, persistent: bool, events: list[tuple[float, str]]) -> None:
    """A client on the primary's side writes rarely, so that the primary looks idle in between."""
    with simulated(3, seed=seed, persistent=persistent) as world:
        partition(world, idle_s=POLL_GAP_S)
        for wait_s, event in events:
            world.run(wait_s)
            if event == "write":
                world.write_to(ZERO)
            else:
                world.kill_agent(ZERO, 0.0)
        world.run(MAX_GAP_S)
        assert world.primary is not None, world.logs()
        assert not lost_writes(world), world.logs()


def poll(offset: int = 100, blocked: int = 2, **calls: int) -> ServerInfo:
    """Return a primary's `INFO`. The defaults are those of the earlier poll, except for the count of `INFO` itself."""
    fields = {"run_id": "run", "role": "master", "master_repl_offset": str(offset), "repl_backlog_active": "1"}
    counts = {"info": 10, "get": 5, "set": 5, "brpop": 5} | calls
    stats = {f"cmdstat_{name}": f"calls={count},usec=9,rejected_calls=0" for name, count in counts.items()}
    return ServerInfo(fields | stats | {"blocked_clients": str(blocked)})


EARLIER = ClientActivity().after(poll(info=9), now=1.0)


@pytest.mark.parametrize(
    ("later", "is_served", "is_write"),
    [
        pytest.param(poll(info=9), False, False, id="the same poll again"),
        pytest.param(poll(offset=114, ping=1, replconf=1), False, False, id="pings"),
        pytest.param(poll(offset=150), False, False, id="an expired or evicted key"),
        pytest.param(poll(get=6), True, False, id="a read"),
        pytest.param(poll(offset=150, get=6, evalsha=1), True, False, id="a script that reads, and an expired key"),
        pytest.param(poll(offset=150, publish=1), True, False, id="a message"),
        pytest.param(poll(offset=150, set=6), True, True, id="a write"),
        pytest.param(poll(offset=114, set=6), True, False, id="a write that changes nothing"),
        pytest.param(poll(offset=150, unknown=1), True, True, id="a command of a module"),
        pytest.param(poll(blocked=3), True, False, id="a pop that blocks"),
        pytest.param(poll(brpop=6), True, False, id="a pop that times out and is repeated"),
        pytest.param(poll(offset=114, blocked=1, brpop=6), False, False, id="a pop that times out, and a ping"),
        pytest.param(poll(offset=150, blocked=1, brpop=6), True, True, id="a pop, and a blocked client disconnects"),
        pytest.param(poll(offset=150, blocked=0, brpop=6), True, True, id="a pop, and all blocked clients disconnect"),
        pytest.param(poll(offset=150, brpop=6), True, True, id="a pop that gets a job"),
        pytest.param(poll(offset=150, blocked=0, set=6), True, True, id="a write, and blocked clients disconnect"),
        pytest.param(poll(offset=150, info=0, get=0, set=0, brpop=0), True, True, id="a reset that may hide a write"),
    ],
)
def test_only_commands_of_applications_count(later: ServerInfo, *, is_served: bool, is_write: bool) -> None:
    activity = EARLIER.after(later, now=2.0)
    assert (activity.served_at == 2.0, activity.last_write_from > 100) == (is_served, is_write)


def test_write_without_a_backlog_counts_although_the_offset_stays() -> None:
    later = ServerInfo({**poll(set=6).fields, "repl_backlog_active": "0"})
    assert EARLIER.after(later, now=2.0).last_write_from > 100


def test_clients_that_the_demotion_closes_hide_no_pop() -> None:
    assert EARLIER.is_unchanged_in(poll(offset=150, blocked=0))
    assert not EARLIER.is_unchanged_in(poll(offset=150, blocked=0, brpop=6))


def test_ping_before_the_partition_does_not_count_as_the_write_after_it() -> None:
    offset_after_ping = 114
    assert offset_after_ping < EARLIER.after(poll(offset=150, set=6), now=2.0).last_write_from <= 150
