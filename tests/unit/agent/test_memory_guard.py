"""The decisions of the memory guard about forks, buffers and fragmentation. `tests/agent` has the real servers."""

import socket
import time
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from unittest.mock import ANY, MagicMock, Mock

import pytest

from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.memory import clients, fragmentation, sockets
from valkeyctl.agent.memory import guard as guard_module
from valkeyctl.agent.memory.backoff import FORGET_USER_S, Backoff, plan_backoff
from valkeyctl.agent.memory.guard import MemoryGuard
from valkeyctl.agent.memory.reading import Reading, Replica, Usage, Volume
from valkeyctl.agent.memory.rules import Cancel, Cause, End, EndReason, Pause, Rewrite, Run, decide
from valkeyctl.agent.memory.state import MAX_WAIT_S, PROGRESS_S, Fork, State, observe
from valkeyctl.agent.source.session import FULL_SYNC_RETRY_S
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget, with_loan
from valkeyctl.dataplane.model import Address

LIMIT, MAXMEMORY = 256 * MIB, 179 * MIB
TICK_S = 0.25


def replica(user: str = "_replication", buffered_mib: int = 0, *, command: str = "psync") -> Replica:
    return Replica(client_id=1, user=user, host="10.0.0.1", command=command, age_s=5, buffered=buffered_mib * MIB)


def reading(used_mib: int, *replicas: Replica, **fields: object) -> Reading:
    fields = {"role": "master", "maxmemory": MAXMEMORY, "used_memory": MAXMEMORY, **fields}
    info = {name: str(value) for name, value in fields.items()}
    config = MemoryBudget(LIMIT, MAXMEMORY).directives()
    return Reading(at=0, usage=Usage(LIMIT, used_mib * MIB), info=info, config=config, replicas=replicas)


def saving(*replicas: Replica) -> Reading:
    return reading(230, *replicas, rdb_bgsave_in_progress=1)


def buffering(used_mib: int, one: Replica) -> Reading:
    return reading(used_mib, one, mem_clients_slaves=MIB)


IN_SYNC = replace(replica(command="replconf"), client_id=99, host="10.0.0.99")
REWRITE = reading(230, aof_rewrite_in_progress=1)
FAILED_AOF = {"aof_enabled": "1", "aof_last_bgrewrite_status": "err", "aof_current_size": str(900 * MIB)}
SOURCE = {"master_host": "127.0.0.1", "master_port": "40000"}
FORKS = {
    "the only replica": saving(replica()),
    "a second replica": saving(replica(), IN_SYNC),
    "a standby": saving(replica("standby")),
    "a backup": saving(replica("_backup", command="sync")),
    "a snapshot": saving(),
    "a rewrite": REWRITE,
    "a replica's rewrite": reading(230, role="slave", aof_rewrite_in_progress=1),
}


class Forker:
    """A member whose child needs `fork_s`, uses up the memory at once, and starts again until it has finished."""

    def __init__(self, template: Reading, fork_s: float, start: float = 1, freezes_s: float = 1e9) -> None:
        self.template, self.fork_s, self.start, self.freezes_s = template, fork_s, start, freezes_s
        self.state, self.last, self.pid, self.finished = State(), reading(190), 1, False

    def check(self, now: float) -> float:
        """Return the seconds for which the member pauses writes."""
        age_s = now - self.start
        self.finished = min(age_s, self.freezes_s) >= self.fork_s
        current = reading(190)
        if age_s >= 0 and not self.finished:
            done = int(1e6 * max(0, int(min(age_s, self.freezes_s) - 1)) / self.fork_s)
            progress = {"current_save_keys_processed": str(done), "current_save_keys_total": "1000000"}
            usage = replace(self.template.usage, child=self.pid)
            current = replace(self.template, usage=usage, info={**self.template.info, **progress})
        current = replace(current, at=now)
        self.state = observe(self.state, self.last, current)
        action = decide(current, self.state)
        if isinstance(action, End):
            self.state = self.state.after_giving_up()
            self.pid, self.start = self.pid + 1, now + 0.5
        self.state, self.last = replace(self.state, is_pausing=isinstance(action, Pause)), current
        return action.seconds if isinstance(action, Pause) else 0


def simulate(member: Forker, seconds: int = 20, start: int = 0) -> list[float]:
    """Return the length of each pause."""
    timeline = "".join("x" if member.check(start + tick * TICK_S) else " " for tick in range(int(seconds / TICK_S)))
    return [len(pause) * TICK_S for pause in timeline.split()]


@pytest.mark.parametrize("case", FORKS)
def test_writes_wait_for_any_fork_that_ends_within_the_bound(case: str) -> None:
    member = Forker(FORKS[case], fork_s=8)
    assert (simulate(member), member.finished) == ([8], True)


@pytest.mark.parametrize("case", FORKS)
def test_slow_fork_that_keeps_restarting_gets_one_short_wait_a_minute(case: str) -> None:
    pauses = simulate(Forker(FORKS[case], fork_s=100), seconds=120)
    assert pauses == [PROGRESS_S, PROGRESS_S]


def forkless(used_mib: int, queued_mib: int, *, is_stalled: bool = False, **fields: object) -> Reading:
    """Return a reading during a forkless sync that has yet to send this many MiB of writes."""
    fields = {"rdb_current_bgsave_type": "forkless", "mem_not_counted_for_evict": queued_mib * MIB, **fields}
    return replace(
        reading(used_mib, replica(buffered_mib=queued_mib), rdb_bgsave_in_progress=1, **fields), is_stalled=is_stalled
    )


@pytest.mark.parametrize(
    ("current", "action"),
    [
        (forkless(230, 1), Run()),
        (forkless(200, 10), Run()),
        (forkless(230, 10, forkless_estimated_seconds_remaining=5), Pause(Cause.FULL_SYNC, ANY)),
        (forkless(230, 10, forkless_estimated_seconds_remaining=60), End(EndReason.TOO_SLOW, ANY)),
        (forkless(100, 0, blocked_clients=3), Run()),
        (forkless(100, 0, is_stalled=True), Run()),
        (forkless(100, 0, is_stalled=True, blocked_clients=1), Cancel()),
        (forkless(100, 10, is_stalled=True), Cancel()),
    ],
    ids=["full", "room", "nearly done", "slow", "BLPOP", "harmless stall", "blocked writer", "growing queue"],
)
def test_forkless_sync_is_left_alone_until_it_does_harm(current: Reading, action: object) -> None:
    assert decide(current, State()) == action


def test_stalled_sync_is_cancelled_once() -> None:
    first, later, next_sync = (
        forkless(100, 0, is_stalled=True, blocked_clients=1, rdb_current_bgsave_time_sec=age) for age in (5, 6, 2)
    )
    state = observe(State(is_cancelled=True), first, later)
    assert decide(later, state) == Run()
    assert decide(next_sync, observe(state, later, next_sync)) == Cancel()


@pytest.mark.parametrize("is_peer_silent", [True, False])
def test_slow_command_interrupts_a_sync_only_if_a_peer_is_silent(
    monkeypatch: pytest.MonkeyPatch, *, is_peer_silent: bool
) -> None:
    interrupt = Mock()
    monkeypatch.setattr(guard_module, "interrupt_sync", interrupt)
    monkeypatch.setattr(guard_module, "has_silent_peer", lambda: is_peer_silent)
    monkeypatch.setattr(guard_module, "SILENCE_S", 0)
    monkeypatch.setattr(guard_module, "read_usage", lambda _run: Usage(LIMIT, 100 * MIB))
    monkeypatch.setattr(Reading, "query", Mock(side_effect=TimeoutError))
    guard = MemoryGuard(MagicMock())
    guard._events = Mock()
    guard._last = forkless(100, 0)
    guard.run(Mock(keep_running=Mock(side_effect=[True, False])))
    assert interrupt.called is is_peer_silent


def test_slow_fork_gets_no_wait_once_its_speed_is_known() -> None:
    member = Forker(replace(REWRITE, usage=Usage(LIMIT, 200 * MIB)), fork_s=100)
    assert simulate(member, seconds=6) == []
    member.template = REWRITE
    assert (member.check(6), member.pid) == (0, 2)


def test_each_fork_of_a_rollout_gets_the_whole_bound() -> None:
    member = Forker(saving(replica()), fork_s=8)
    assert simulate(member, seconds=10) == [8]
    member.pid, member.start = 2, 11
    assert (simulate(member, start=10), member.finished) == ([8], True)


def test_slot_migration_which_reports_no_progress_gets_the_bound() -> None:
    assert simulate(Forker(reading(230), fork_s=100), seconds=60) == [MAX_WAIT_S]


def test_wait_ends_when_the_fork_stops_advancing() -> None:
    (pause_s,) = simulate(Forker(saving(replica()), fork_s=6, freezes_s=4))
    assert 4 < pause_s < 8


def test_primary_waits_only_briefly_for_the_aof_buffer_of_a_replica() -> None:
    stuck = reading(230, role="slave", mem_aof_buffer=20 * MIB)
    assert decide(stuck, State()) == Pause(Cause.AOF_BUFFER, ANY)
    assert decide(stuck, State(wait_left_s=MAX_WAIT_S - PROGRESS_S)) == Run()


def test_fork_that_fails_by_itself_gets_no_new_bound() -> None:
    member = Forker(reading(230, aof_rewrite_in_progress=1, aof_last_bgrewrite_status="err"), fork_s=8)
    assert simulate(member, seconds=10) == [8]
    member.pid, member.start = 2, 11
    assert simulate(member, start=10) == [MAX_WAIT_S - 8]


def test_wait_for_the_aof_buffer_is_bounded_too() -> None:
    assert decide(reading(230, mem_aof_buffer=20 * MIB), State(wait_left_s=0)) == Run()


@pytest.mark.parametrize(("idle_s", "loading_s"), [(5, 5), (0, 11)])
def test_replica_that_is_silent_or_loads_slowly_is_disconnected(idle_s: int, loading_s: int) -> None:
    sick = replace(replica(buffered_mib=30), idle_s=idle_s)
    assert decide(buffering(200, sick), State(forked_at=-loading_s)) == End(ANY, (sick,))


def test_child_with_room_is_left_alone_also_after_a_resize() -> None:
    member = Forker(replace(REWRITE, usage=Usage(2 * LIMIT, 230 * MIB)), fork_s=12)
    assert (simulate(member), member.finished) == ([], True)


CAUSES = {
    "the buffer has room": (buffering(200, replica(buffered_mib=19)), None),
    "the buffer is nearly full": (buffering(200, replica(buffered_mib=30)), Cause.FULL_SYNC),
    "the backlog holds it": (reading(200, replica(buffered_mib=30)), None),
    "the container is full": (buffering(230, replica(buffered_mib=12)), Cause.FULL_SYNC),
    "a standby's is half full": (buffering(200, replica("standby", 20)), None),
    "a standby's is nearly full": (buffering(200, replica("standby", 35)), Cause.FULL_SYNC),
    "a replica in sync is lost": (buffering(230, replace(IN_SYNC, buffered=37 * MIB)), None),
    "the volume is slow": (reading(230, mem_aof_buffer=20 * MIB), Cause.AOF_BUFFER),
    "the AOF buffer has room": (reading(200, mem_aof_buffer=20 * MIB), None),
    "the source is as full": (reading(230, used_memory=181 * MIB, **SOURCE), None),
    "a full sync replaces it": (reading(230, used_memory=190 * MIB, master_sync_in_progress=1, **SOURCE), None),
    "the source has yet to evict": (reading(210, used_memory=190 * MIB, **SOURCE), None),
    "the source is larger": (reading(230, used_memory=190 * MIB, **SOURCE), Cause.SOURCE),
}


@pytest.mark.parametrize("case", CAUSES)
def test_what_writes_wait_for_without_a_child(case: str) -> None:
    observed, cause = CAUSES[case]
    assert decide(observed, State(forked_at=-5)) == (Pause(cause, ANY) if cause else Run())


def test_rewrite_is_retried_once_a_minute_before_the_volume_is_full() -> None:
    filling = replace(reading(190, **FAILED_AOF), volume=Volume(1000 * MIB))
    assert decide(filling, State(forked_at=-61)) == Rewrite()
    assert decide(filling, State(forked_at=-30)) == Run()
    assert decide(replace(filling, volume=Volume(9000 * MIB)), State()) == Run()


def test_first_aof_does_not_wait_for_the_backoff_of_earlier_rewrites() -> None:
    postponed = reading(190, aof_enabled=1, aof_last_bgrewrite_status="err", aof_rewrite_scheduled=1)
    assert decide(postponed, State(forked_at=-61)) == Rewrite()
    assert decide(postponed, State(forked_at=-30)) == Run()


@pytest.mark.parametrize(("user", "longest"), [("standby", [31, 63, 63]), ("_replication", [15, 15, 15])])
def test_failing_replica_backs_off_without_holding_up_another(user: str, longest: list[int]) -> None:
    backoff, delays, sick = Backoff(), list[int](), replica(user)
    for attempt in range(8):
        sick = replace(sick, client_id=attempt)
        backoff = plan_backoff(reading(190, sick, IN_SYNC), backoff)
        delays.append(backoff.delay_s)
    assert delays == [0, 0, 3, 7, 15, *longest]
    assert plan_backoff(reading(190, replace(sick, command="replconf")), backoff) == Backoff()
    forgotten = plan_backoff(replace(reading(190), at=31), plan_backoff(reading(190), backoff))
    assert (forgotten.attempts, forgotten.delay_s) == ({}, 0)

    new = replace(replica(), client_id=50, host="10.0.0.2")
    both = plan_backoff(reading(190, sick, new, slave0="state=wait_bgsave", slave1="state=wait_bgsave"), backoff)
    assert (both.delay_s, both.deferred) == (1, (sick,))
    assert plan_backoff(reading(190, new), both).failed == ()
    loading = reading(190, sick, new, slave0="state=online", slave1="state=wait_bgsave")
    assert plan_backoff(loading, backoff).deferred == ()


STANDBY = replace(replica("standby", 35), client_id=2, host="10.1.0.1")
MEMBER = replica(buffered_mib=35)
NEW_FORK = Fork(pid=1, started_at=0, advanced_at=0, used_before=150 * MIB)
AFTER_A_FAILURE = {
    "its fork": (saving(STANDBY), End(EndReason.FAILED_BEFORE)),
    "its buffer": (buffering(200, STANDBY), End(EndReason.FAILED_BEFORE, (STANDBY,))),
    "a fork that it shares": (saving(MEMBER, STANDBY), End(EndReason.FAILED_BEFORE, (STANDBY,))),
    "its fork has room": (reading(200, STANDBY, rdb_bgsave_in_progress=1), Run()),
    "a member's fork": (saving(MEMBER), Pause(Cause.CHILD, ANY)),
    "the fork of another standby": (saving(replace(STANDBY, user="other")), Pause(Cause.CHILD, ANY)),
    "a snapshot that it waits for": (saving(replace(STANDBY, buffered=0)), Pause(Cause.CHILD, ANY)),
    "a rewrite": (replace(REWRITE, replicas=(STANDBY,)), Pause(Cause.CHILD, ANY)),
}


@pytest.mark.parametrize("case", AFTER_A_FAILURE)
def test_writes_no_longer_wait_for_a_standby_whose_sync_has_failed(case: str) -> None:
    observed, action = AFTER_A_FAILURE[case]
    assert decide(observed, State(NEW_FORK, forked_at=0, failing_users=frozenset({STANDBY.user}))) == action


def failing_users(*timeline: tuple[float, Replica | None]) -> set[str]:
    """Return the failing users after readings, each with its time and the replica that is connected then."""
    backoff = Backoff()
    for at, connected in timeline:
        replicas = () if connected is None else (connected,)
        backoff = plan_backoff(replace(reading(190, *replicas), at=at), backoff)
    return set(backoff.failing_users)


def test_failure_of_a_standby_counts_until_it_has_synced_or_stays_away() -> None:
    failure = ((0, STANDBY), (5, None))
    retry_at = 5 + 2 * FULL_SYNC_RETRY_S
    from_another_member = replace(STANDBY, client_id=3, host="10.1.0.2")
    retry = (*failure, (retry_at - 1, None), (retry_at, from_another_member))
    in_sync = replace(from_another_member, command="replconf", buffered=0)

    assert failing_users((0, STANDBY), (5, STANDBY)) == set()
    assert failing_users(*failure) == failing_users(*retry) == {STANDBY.user}
    assert failing_users(*retry, (retry_at + 1, in_sync), (retry_at + 2, None)) == set()
    assert failing_users(*failure, (5 + FORGET_USER_S, None)) == set()


@pytest.mark.parametrize("one", [MEMBER, replica("_backup", command="sync")], ids=["a member", "a backup"])
def test_writes_still_wait_for_the_instance_itself_after_a_failure(one: Replica) -> None:
    assert failing_users((0, one), (5, None)) == set()


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_peer_that_reads_nothing_is_named_as_the_server_names_it(host: str) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with (
        socket.create_server((host, 0), family=family) as listener,
        socket.create_connection(listener.getsockname()[:2]) as client,
        listener.accept()[0] as server,
    ):
        peer, deadline = str(Address(*client.getsockname()[:2])), time.monotonic() + 30
        assert peer not in dict(sockets.unread_bytes(0))
        sent = server.send(bytes(32 * MIB), socket.MSG_DONTWAIT)
        while peer not in (unread := dict(sockets.unread_bytes(0))) and time.monotonic() < deadline:
            time.sleep(0.05)
        assert 0 < unread[peer] < sent


class Server:
    """A primary whose pages the test chooses. It evicts down to `maxmemory` at once, if its policy allows that."""

    def __init__(self, folder: Path) -> None:
        self.applied, self._now = AppliedConfig(folder / "run"), 1.0
        for directory in (self.applied.run, self.applied.kept):
            directory.mkdir()
        self.applied.write_live(f"maxmemory {MAXMEMORY}\n")
        self.history, self.data, self.policy = [MAXMEMORY], MAXMEMORY, "allkeys-lru"
        self.cap = fragmentation.FragmentationCap(self.applied)

    @property
    def maxmemory(self) -> int:
        return self.history[-1]

    def run(self, seconds: float, *, pages_mib: int, lua_mib: int = 0, other_mib: int = 10) -> None:
        for _ in range(round(seconds * 10)):
            self._now += 0.1
            self.data = min(self.data, self.maxmemory) if self.policy == "allkeys-lru" else self.data
            observed = reading(
                pages_mib + lua_mib + other_mib,
                role="master",
                maxmemory=self.maxmemory,
                maxmemory_policy=self.policy,
                used_memory=self.data,
                allocator_allocated=self.data + lua_mib * MIB,
                allocator_active=(pages_mib + lua_mib) * MIB,
            )
            self.cap.adjust(link := Mock(), replace(observed, at=self._now))
            self.history += [call.args[0][-1] for call in link.execute.call_args_list if call.args[0][0] == "CONFIG"]


@pytest.fixture
def server(tmp_path: Path) -> Server:
    return Server(tmp_path)


def test_eviction_takes_small_steps_does_not_feed_itself_and_ends_with_the_fragmentation(server: Server) -> None:
    server.run(3, pages_mib=224)
    lowered = server.maxmemory
    assert MAXMEMORY / 4 < lowered < MAXMEMORY * 3 / 4
    assert max(before - after for before, after in pairwise(server.history)) <= MAXMEMORY / 20
    assert server.applied.fit({"maxmemory": str(MAXMEMORY)}) == {"maxmemory": str(lowered)}, "it is not drift"
    server.run(60, pages_mib=224)
    assert server.maxmemory == lowered
    server.run(0.1, pages_mib=200)
    assert (server.maxmemory, server.cap.cap, server.applied.maxmemory_cap) == (MAXMEMORY, 0, None)


@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_maxmemory_stays_above_the_data_that_cannot_be_evicted(server: Server, policy: str) -> None:
    server.policy, server.data = policy, 120 * MIB
    server.run(10, pages_mib=240)
    assert min(server.history) == 120 * MIB
    server.run(0.1, pages_mib=200)
    assert server.maxmemory == MAXMEMORY


@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
def test_only_fragmentation_lowers_maxmemory(server: Server, policy: str) -> None:
    server.policy, server.data = policy, 145 * MIB
    server.run(5, pages_mib=160, lua_mib=78)
    server.run(1, pages_mib=160)
    server.run(5, pages_mib=160, other_mib=90)
    for pages_mib in (160, 240, 160, 240, 160):  # Short peaks.
        server.run(0.2, pages_mib=pages_mib)
    assert server.history == [MAXMEMORY]


@pytest.mark.parametrize(("left_mib", "expected_s"), [(2000, 0.5), (912, 0.2), (513, 0.03)])
def test_checks_of_a_fork_get_closer_before_writes_must_wait(left_mib: int, expected_s: float) -> None:
    limit = 4096 * MIB
    guard = MemoryGuard(MagicMock())
    guard._cap = MagicMock(cap=0)
    assert guard._interval_s(Usage(limit, limit - left_mib * MIB, child=7)) == pytest.approx(expected_s)


@pytest.mark.parametrize(
    ("data_mib", "held_mib", "lent_mib", "expected_mib"),
    [
        pytest.param(76, 0, 68, 40, id="data takes the loan back"),
        pytest.param(76, 41, 68, 48, id="buffer of a large SET"),
        pytest.param(76, 43, 44, 44, id="held buffers raise no loan"),
        pytest.param(100, 41, 68, 32, id="buffers that would evict keys"),
    ],
)
def test_loan_is_not_taken_from_buffers_that_fit_beside_the_data(
    data_mib: int, held_mib: int, lent_mib: int, expected_mib: int
) -> None:
    usual = MemoryBudget(LIMIT).directives()
    config = with_loan(usual, (2 * lent_mib - 32) * MIB, has_aof=False)
    used_mib = data_mib + held_mib
    fields = {"maxmemory": 128 * MIB, "used_memory": used_mib * MIB, "mem_clients_normal": held_mib * MIB}
    current = replace(reading(used_mib, **fields), config=config)
    link = Mock(execute=lambda command: config.update(zip(command[2::2], command[3::2], strict=True)))
    assert list(clients.bound_buffers(link, current, current)) == []
    assert int(config["maxmemory-clients"]) == expected_mib * MIB


def test_percentage_for_clients_gets_no_loan() -> None:
    idle = reading(20, used_memory=20 * MIB)
    current = replace(idle, config={**idle.config, "maxmemory-clients": "10%"})
    link = Mock()
    assert (list(clients.bound_buffers(link, current, current)), link.mock_calls) == ([], [])
