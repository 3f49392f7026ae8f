"""The decisions of the memory guard about forks, buffers and fragmentation. `tests/agent` has the real servers."""

import socket
import time
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from unittest.mock import ANY, Mock

import pytest

from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.memory import clients, fragmentation
from valkeyctl.agent.memory.backoff import Backoff, plan_backoff
from valkeyctl.agent.memory.reading import Primary, Reading, Replica, Usage, Volume
from valkeyctl.agent.memory.rules import Cause, End, Pause, Rewrite, Run, decide
from valkeyctl.agent.memory.state import Fork, Span, State, observe
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.dataplane.model import Address

LIMIT, MAXMEMORY = 256 * MIB, 179 * MIB
TICK_S = 0.05


def replica(user: str = "_replication", buffered_mib: int = 0, *, command: str = "psync") -> Replica:
    return Replica(client_id=1, user=user, host="10.0.0.1", command=command, age_s=5, buffered=buffered_mib * MIB)


def reading(used_mib: int, *replicas: Replica, save: str = "", **fields: object) -> Reading:
    fields = {"role": "master", "maxmemory": MAXMEMORY, "used_memory": MAXMEMORY, **fields}
    info = {name: str(value) for name, value in fields.items()}
    config = {**MemoryBudget(LIMIT).directives(), "save": save}
    return Reading(at=0, usage=Usage(LIMIT, used_mib * MIB), info=info, config=config, replicas=replicas)


def saving(*replicas: Replica) -> Reading:
    return reading(230, *replicas, save="60 1", rdb_bgsave_in_progress=1, rdb_changes_since_last_save=9)


def buffering(used_mib: int, one: Replica) -> Reading:
    return reading(used_mib, one, mem_clients_slaves=MIB)


IN_SYNC = replace(replica(command="replconf"), client_id=99, host="10.0.0.99")
REWRITE = reading(230, aof_rewrite_in_progress=1)
ON_REPLICA = replace(reading(230, role="slave", aof_rewrite_in_progress=1), primary=Primary(replicas=(IN_SYNC,)))
FIRST_AOF = replace(ON_REPLICA, volume=Volume(lacks_aof=True))
FAILED_AOF = {"aof_enabled": "1", "aof_last_bgrewrite_status": "err", "aof_current_size": str(900 * MIB)}
SOURCE = {"master_host": "127.0.0.1", "master_port": "40000"}
ESSENTIAL = {
    "the only replica": saving(replica()),
    "the other replica is behind": saving(replica(), replace(IN_SYNC, buffered=9 * MIB)),
    "only a standby is in sync": saving(replica(), replace(IN_SYNC, user="standby")),
    "the first AOF of the only replica": FIRST_AOF,
    "the volume fills up": replace(REWRITE, info={**REWRITE.info, **FAILED_AOF}, volume=Volume(1000 * MIB)),
    "an overdue snapshot": replace(saving(), unsaved_s=700),
}
OPTIONAL = {
    "a second replica": saving(replica(), IN_SYNC),
    "a standby": saving(replica("standby")),
    "a backup": saving(replica("_backup", command="sync")),
    "a snapshot": replace(saving(), unsaved_s=70),
    "a rewrite": replace(REWRITE, info={**REWRITE.info, **FAILED_AOF}, volume=Volume(9000 * MIB)),
    "a replica's rewrite": ON_REPLICA,
    "the first AOF of a second replica": replace(FIRST_AOF, primary=Primary(replicas=(IN_SYNC, IN_SYNC))),
    "a slot migration": reading(230),
}


class Forker:
    """A member whose child needs `fork_s`, uses up the memory at once, and starts again until it has finished."""

    def __init__(self, template: Reading, fork_s: float, start: float = 1, freezes_s: float = 1e9) -> None:
        self.template, self.fork_s, self.start, self.freezes_s = template, fork_s, start, freezes_s
        self.state, self.last, self.pid, self.finished = State(), reading(190), 1, False

    def check(self, now: float, pause_calls: int) -> float:
        """Return the seconds for which the member pauses writes."""
        age_s = now - self.start
        self.finished = min(age_s, self.freezes_s) >= self.fork_s
        current = reading(190)
        if age_s >= 0 and not self.finished:
            done = int(1e6 * max(0, int(min(age_s, self.freezes_s) - 1)) / self.fork_s)
            progress = {"current_save_keys_processed": str(done), "current_save_keys_total": "1000000"}
            usage = replace(self.template.usage, child=self.pid)
            current = replace(self.template, usage=usage, info={**self.template.info, **progress})
        current = replace(current, at=now, primary=replace(current.primary, pause_calls=pause_calls))
        self.state = observe(self.state, self.last, current)
        action = decide(current, self.state)
        self.state, self.last = replace(self.state, is_pausing=isinstance(action, Pause)), current
        if isinstance(action, End):
            self.pid, self.start = self.pid + 1, now + 0.5
        return action.seconds if isinstance(action, Pause) else 0


def simulate(*members: Forker, seconds: int = 20) -> tuple[float, float]:
    """Return the longest pause, and the most seconds of pauses in any minute."""
    calls, timeline = 0, ""
    for tick in range(int(seconds / TICK_S)):
        pausing = sum(member.check(tick * TICK_S, calls) > 0 for member in members)
        calls += pausing
        timeline += "x" if pausing else " "
    worst_minute = max(timeline.count("x", tick, tick + int(60 / TICK_S)) for tick in range(len(timeline)))
    return max(map(len, timeline.split()), default=0) * TICK_S, worst_minute * TICK_S


@pytest.mark.parametrize("case", [*ESSENTIAL, *OPTIONAL])
def test_only_essential_work_gets_a_long_pause(case: str) -> None:
    member = Forker((ESSENTIAL | OPTIONAL)[case], fork_s=12)
    longest_s, _ = simulate(member, seconds=14)
    assert (member.finished, longest_s > 2) == (case in ESSENTIAL, case in ESSENTIAL)


def test_optional_work_finishes_within_brief_pauses() -> None:
    member = Forker(OPTIONAL["a second replica"], fork_s=4)
    assert simulate(member, seconds=6)[0] < 2
    assert member.finished


def test_members_share_the_bounds_and_slow_work_gets_no_long_pause() -> None:
    members = Forker(saving(replica()), 100), Forker(ON_REPLICA, 100, start=2.2), Forker(ON_REPLICA, 9, start=30)
    longest_s, worst_minute_s = simulate(*members, seconds=80)
    assert 1 < longest_s < 2
    assert worst_minute_s < 6


def test_writes_resume_within_20_s_during_a_longer_essential_sync() -> None:
    member = Forker(ESSENTIAL["the only replica"], fork_s=30)
    assert 15 < simulate(member, seconds=32)[0] < 19
    assert member.finished


def test_long_pauses_in_a_row_count_for_more_than_a_minute() -> None:
    state = State()
    for tick, (before, after) in enumerate(pairwise(replace(reading(190), at=at) for at in range(101))):
        state = observe(replace(state, is_pausing=tick % 10 > 0), before, after)
    assert state.paused_s == 90


@pytest.mark.parametrize(("writes", "pauses_again"), [(None, False), (499, False), (500, True)])
def test_burst_of_writes_shortens_the_gap_between_two_pauses(writes: int | None, *, pauses_again: bool) -> None:
    before = replace(reading(230, mem_aof_buffer=20 * MIB), at=1.5)
    after = replace(before, at=1.52, primary=Primary(writes=writes))
    state = observe(State((Span(0, 1.5, writes=0),)), before, after)
    assert decide(after, state) == (Pause(Cause.AOF_BUFFER, 1.5) if pauses_again else Run())


def test_long_pause_ends_when_the_sync_stops_advancing() -> None:
    assert 2 < simulate(Forker(saving(replica()), fork_s=6, freezes_s=5))[0] < 7


def test_sync_that_writes_have_outrun_is_protected_from_its_start() -> None:
    member = Forker(replace(saving(replica()), usage=Usage(LIMIT, 190 * MIB)), fork_s=5)
    member.state = State(was_outrun=True)
    assert simulate(member)[0] > 4
    assert not member.state.was_outrun


def test_only_replica_is_judged_by_its_speed_while_writes_wait() -> None:
    before = replace(saving(replica()), at=4, usage=Usage(LIMIT, 230 * MIB, child=7))
    state = State(fork=Fork(7, started_at=0, advanced_at=4, used_before=190 * MIB, written=5 * MIB))
    assert decide(before, state) == Pause(Cause.CHILD, 1.5)
    for sent_mib, expected in ((8, Pause(Cause.CHILD, 5)), (1, End(ANY))):
        after = replace(before, at=5, info={**before.info, "total_net_repl_output_bytes": str(sent_mib * MIB)})
        assert decide(after, observe(replace(state, is_pausing=True), before, after)) == expected


def test_second_replica_is_judged_by_its_speed_while_writes_wait() -> None:
    before = replace(saving(replica(), IN_SYNC), at=4, usage=Usage(LIMIT, 230 * MIB, child=7))
    state = State(fork=Fork(7, started_at=0, advanced_at=4, used_before=190 * MIB, written=5 * MIB))
    assert decide(before, state) == Pause(Cause.CHILD, 1.5)
    for sent_mib, expected in ((20, Pause(Cause.CHILD, 0.5)), (8, End(ANY))):
        after = replace(before, at=5, info={**before.info, "total_net_repl_output_bytes": str(sent_mib * MIB)})
        assert decide(after, observe(replace(state, is_pausing=True), before, after)) == expected


@pytest.mark.parametrize(
    ("case", "missed_calls", "start", "pauses"),
    [
        ("a second replica", 70, 14, False),
        ("a second replica", 70, 61, True),
        ("a second replica", 2, 14, True),
        ("the only replica", 70, 14, True),
    ],
)
def test_new_member_counts_the_pauses_that_it_has_missed(
    case: str, missed_calls: int, start: int, *, pauses: bool
) -> None:
    member = Forker((ESSENTIAL | OPTIONAL)[case], fork_s=4, start=start)
    member.check(0, missed_calls)
    assert (member.check(start, missed_calls) > 0) == pauses
    assert (plan_backoff(member.last, member.state, Backoff()).delay_s == 0) == pauses


def test_child_with_room_is_left_alone_also_after_a_resize() -> None:
    member = Forker(replace(REWRITE, usage=Usage(2 * LIMIT, 230 * MIB)), fork_s=12)
    assert (simulate(member), member.finished) == ((0, 0), True)


CAUSES = {
    "the buffer has room": (buffering(200, replica(buffered_mib=19)), None),
    "the buffer is half full": (buffering(200, replica(buffered_mib=20)), Cause.FULL_SYNC),
    "its replica is silent": (buffering(200, replace(replica(buffered_mib=20), idle_s=9)), None),
    "the backlog holds it": (reading(200, replica(buffered_mib=20)), None),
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
    assert decide(observed, State()) == (Pause(cause, ANY) if cause else Run())


def test_rewrite_is_retried_once_a_minute_before_the_volume_is_full() -> None:
    filling = replace(reading(190, **FAILED_AOF), volume=Volume(1000 * MIB))
    assert decide(filling, State(forked_at=-61)) == Rewrite()
    assert decide(filling, State(forked_at=-30)) == Run()
    assert decide(replace(filling, volume=Volume(9000 * MIB)), State()) == Run()


def test_first_aof_does_not_wait_for_the_backoff_of_earlier_rewrites() -> None:
    postponed = reading(190, aof_enabled=1, aof_last_bgrewrite_status="err", aof_rewrite_scheduled=1)
    assert decide(postponed, State(forked_at=-61)) == Rewrite()
    assert decide(postponed, State(forked_at=-30)) == Run()


def test_sync_of_a_second_replica_waits_for_the_whole_allowance() -> None:
    spent, regaining = State((Span(-4, 0),)), State((Span(-1, 0),))
    waiting = reading(190, replica(), IN_SYNC, slave0="state=wait_bgsave")
    assert plan_backoff(waiting, spent, Backoff()).delay_s == 0, "the pauses were not for memory"
    assert plan_backoff(saving(replica(), IN_SYNC), regaining, Backoff()).delay_s == 0, "enough is left"
    backoff = plan_backoff(saving(replica(), IN_SYNC), spent, Backoff())
    assert (backoff.delay_s, backoff.held) == (63, ())
    assert plan_backoff(reading(190, IN_SYNC), spent, backoff).delay_s == 63
    held = plan_backoff(waiting, regaining, backoff)
    assert held.held == (("_replication", "10.0.0.1"),)
    released = plan_backoff(waiting, State(), held)
    assert (released.delay_s, released.skips_compression) == (0, True)
    assert plan_backoff(reading(190, replica()), spent, backoff).delay_s == 0, "it is the only replica"
    assert plan_backoff(reading(190, replica("_backup", command="sync"), IN_SYNC), spent, backoff).delay_s == 0


def retry(observed: Reading, previous: Backoff) -> Backoff:
    return plan_backoff(observed, State(), previous)


def test_failing_replica_backs_off_without_holding_up_another() -> None:
    backoff, delays, sick = Backoff(), list[int](), replica()
    for attempt in range(8):
        sick = replace(sick, client_id=attempt)
        backoff = retry(reading(190, sick, IN_SYNC), backoff)
        delays.append(backoff.delay_s)
        assert backoff.skips_compression == (attempt in (1, 3, 5, 7))
    assert delays == [0, 0, 3, 7, 15, 31, 63, 63]
    assert retry(reading(190, sick), backoff).delay_s == 15, "it is the only replica"
    assert retry(reading(190, replace(sick, command="replconf")), backoff) == Backoff()
    assert retry(replace(reading(190), at=31), retry(reading(190), backoff)) == Backoff()

    new = replace(replica(), client_id=50, host="10.0.0.2")
    both = retry(reading(190, sick, new, slave0="state=wait_bgsave", slave1="state=wait_bgsave"), backoff)
    assert (both.delay_s, both.deferred) == (1, (sick,))
    assert retry(reading(190, new), both).failed == ()
    loading = reading(190, sick, new, slave0="state=online", slave1="state=wait_bgsave")
    assert retry(loading, backoff).deferred == ()


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_peer_that_reads_nothing_is_named_as_the_server_names_it(host: str) -> None:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with (
        socket.create_server((host, 0), family=family) as listener,
        socket.create_connection(listener.getsockname()[:2]) as client,
        listener.accept()[0] as server,
    ):
        peer, deadline = str(Address(*client.getsockname()[:2])), time.monotonic() + 30
        assert peer not in dict(clients.unread_bytes(0))
        sent = server.send(bytes(32 * MIB), socket.MSG_DONTWAIT)
        while peer not in (unread := dict(clients.unread_bytes(0))) and time.monotonic() < deadline:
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
