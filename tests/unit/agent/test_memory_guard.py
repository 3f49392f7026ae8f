"""The decisions of the memory guard about forks, buffers and fragmentation. `tests/agent` has the real servers."""

import socket
import time
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from unittest.mock import Mock

import pytest

from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.memory import clients, fragmentation, guard
from valkeyctl.agent.memory.guard import Cause, Pressure, find_pressure
from valkeyctl.agent.memory.reading import Reading, Usage
from valkeyctl.dataplane.info import parse_memory
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget
from valkeyctl.dataplane.model import Address

LIMIT, MAXMEMORY = 256 * MIB, 179 * MIB
SAVING = {"rdb_bgsave_in_progress": 1, "rdb_current_bgsave_time_sec": 5, "rdb_changes_since_last_save": 10}
BEYOND_BACKLOG = {"mem_clients_slaves": MIB}
FOLLOWING = {"master_host": "127.0.0.1", "master_port": 40000}


def replica(user: str = "_replication", buffered_mib: int = 0, *, cmd: str = "psync", age: int = 5) -> dict[str, str]:
    return {"id": user, "user": user, "cmd": cmd, "age": str(age), "omem": str(buffered_mib * MIB), "flags": "S"}


def reading(used_mib: int, *links: dict[str, str], child: int = 0, save: str = "", **fields: object) -> Reading:
    info = {name: str(value) for name, value in {"maxmemory": MAXMEMORY, "used_memory": MAXMEMORY, **fields}.items()}
    budget, memory = MemoryBudget(LIMIT), parse_memory(info)
    assert memory is not None
    usage = Usage(LIMIT, used_mib * MIB, child=child)
    return Reading(usage, budget, memory, info, {**budget.directives(), "save": save}, links)


OWN_CHILD, MANUAL, STANDBY = (Pressure(Cause.CHILD, *more) for more in ((), (True,), (True, ("standby",))))
PRESSURES = {
    "a child has room": (reading(200, replica(), child=7, **SAVING), None),
    "a full sync": (reading(230, replica(), child=7, **SAVING), OWN_CHILD),
    "an AOF rewrite, for which a standby waits": (reading(230, replica("standby"), child=7), OWN_CHILD),
    "a snapshot that `save` schedules": (reading(230, child=7, save="60 1", **SAVING), OWN_CHILD),
    "BGSAVE before one is due": (reading(230, child=7, save="60 1000", **SAVING), MANUAL),
    "BGSAVE": (reading(230, replica(cmd="replconf"), child=7, **SAVING), MANUAL),
    "BGSAVE, for which a replica waits": (reading(230, replica(age=1), child=7, **SAVING), MANUAL),
    "a standby": (reading(230, replica("standby"), child=7, save="60 1", **SAVING), STANDBY),
    "a standby shares a fork": (reading(230, replica(), replica("standby"), child=7, **SAVING), STANDBY),
    "the buffer has room": (reading(200, replica(buffered_mib=19), **BEYOND_BACKLOG), None),
    "the buffer is half full": (reading(200, replica(buffered_mib=20), **BEYOND_BACKLOG), Pressure(Cause.FULL_SYNC)),
    "the backlog holds it": (reading(200, replica(buffered_mib=20)), None),
    "the container is full": (reading(230, replica(buffered_mib=12), **BEYOND_BACKLOG), Pressure(Cause.FULL_SYNC)),
    "a standby's is half full": (reading(200, replica("standby", 20), **BEYOND_BACKLOG), None),
    "a standby's is nearly full": (
        reading(200, replica("standby", 35), **BEYOND_BACKLOG),
        replace(STANDBY, cause=Cause.FULL_SYNC),
    ),
    "a replica in sync is lost": (reading(230, replica(buffered_mib=37, cmd="replconf"), **BEYOND_BACKLOG), None),
    "the volume is slow": (reading(230, mem_aof_buffer=20 * MIB), Pressure(Cause.AOF_BUFFER)),
    "the AOF buffer has room": (reading(200, mem_aof_buffer=20 * MIB), None),
    "the source is as full": (reading(230, used_memory=181 * MIB, **FOLLOWING), None),
    "a full sync replaces it": (reading(230, used_memory=190 * MIB, master_sync_in_progress=1, **FOLLOWING), None),
    "the source has yet to evict": (reading(210, used_memory=190 * MIB, **FOLLOWING), None),
    "the source is larger": (reading(230, used_memory=190 * MIB, **FOLLOWING), Pressure(Cause.SOURCE)),
}


@pytest.mark.parametrize("case", PRESSURES)
def test_what_writes_wait_for(case: str) -> None:
    observed, expected = PRESSURES[case]
    assert find_pressure(observed) == expected


def test_only_the_own_redundancy_gets_a_whole_attempt_without_writes() -> None:
    assert find_pressure(reading(200, replica(), child=7, **SAVING), retrying=True) == OWN_CHILD
    assert find_pressure(reading(200, replica("standby"), child=7, **SAVING), retrying=True) is None


def test_guest_is_not_ended_for_a_wait_that_it_did_not_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a failover, a standby's fork starts while writes wait for a replica that is still loading."""
    for name in ("WritePause", "KeptConnection", "PodEvents", "AppliedConfig", "FragmentationCap"):
        monkeypatch.setattr(guard, name, Mock())
    monkeypatch.setattr(clients, "bound_buffers", Mock(return_value=()))
    checker, loading = guard.MemoryGuard(Mock()), replica(buffered_mib=20)
    checker._act(reading(200, loading, **BEYOND_BACKLOG), retrying=False)
    since = checker._since
    checker._act(reading(200, loading, replica("standby"), child=7, **SAVING, **BEYOND_BACKLOG), retrying=False)
    assert (checker._waiting, checker._since) == (Pressure(Cause.FULL_SYNC), since)


def test_guest_is_not_held_responsible_for_the_usage_before_its_fork() -> None:
    assert find_pressure(reading(230, replica("standby"), child=7, **SAVING), 228 * MIB) is None
    assert find_pressure(reading(235, replica("standby"), child=7, **SAVING), 228 * MIB) == STANDBY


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

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.applied, self._clock = AppliedConfig(folder / "run"), Mock(return_value=1.0)
        for directory in (self.applied.run, self.applied.kept):
            directory.mkdir()
        self.applied.write_live(f"maxmemory {MAXMEMORY}\n")
        self.history, self.data, self.policy = [MAXMEMORY], MAXMEMORY, "allkeys-lru"
        self.cap = fragmentation.FragmentationCap(self.applied)
        monkeypatch.setattr(fragmentation, "time", Mock(monotonic=self._clock))

    @property
    def maxmemory(self) -> int:
        return self.history[-1]

    def run(self, seconds: float, *, pages_mib: int, lua_mib: int = 0, other_mib: int = 10) -> None:
        for _ in range(round(seconds * 10)):
            self._clock.return_value += 0.1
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
            self.cap.adjust(link := Mock(), observed)
            self.history += [call.args[0][-1] for call in link.execute.call_args_list if call.args[0][0] == "CONFIG"]


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Server:
    return Server(tmp_path, monkeypatch)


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
