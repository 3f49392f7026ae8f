"""The decisions of the memory guard about buffers and fragmentation. `tests/agent` covers child processes."""

import io
from pathlib import Path
from unittest.mock import Mock

import pytest

from valkeyctl.agent.files import AppliedConfig
from valkeyctl.agent.log import Log
from valkeyctl.agent.memory import fragmentation
from valkeyctl.agent.memory.container import Usage
from valkeyctl.agent.memory.guard import Pressure, buffer_pressure
from valkeyctl.dataplane.memory_budget import MIB

LIMIT, MAXMEMORY, REPLICA_LIMIT = 256 * MIB, 179 * MIB, 40 * MIB


def replica(state: str, offset: int, buffered_mib: int) -> dict[str, str]:
    return {
        "slave0": f"ip=10.0.0.2,port=6379,state={state},offset={offset},lag=0",
        "mem_total_replication_buffers": str(buffered_mib * MIB),
        "mem_clients_slaves": str(max(0, buffered_mib - 10) * MIB),
    }


@pytest.mark.parametrize(
    ("used_mib", "info", "expected"),
    [
        pytest.param(200, replica("wait_bgsave", 0, 19), None, id="the buffer has room"),
        pytest.param(200, replica("wait_bgsave", 0, 31), Pressure.FULL_SYNC, id="the RDB is being sent"),
        pytest.param(200, replica("online", 0, 31), Pressure.FULL_SYNC, id="the RDB is being loaded"),
        pytest.param(230, replica("online", 0, 19), Pressure.FULL_SYNC, id="the container is nearly full"),
        pytest.param(230, replica("online", 7, 39), None, id="a replica that was in sync is lost"),
        pytest.param(230, {"mem_aof_buffer": str(20 * MIB)}, Pressure.AOF_BUFFER, id="the volume is slow"),
        pytest.param(200, {"mem_aof_buffer": str(20 * MIB)}, None, id="the AOF buffer has room"),
    ],
)
def test_writes_wait_only_for_buffers_that_will_drain(
    used_mib: int, info: dict[str, str], expected: Pressure | None
) -> None:
    replicas = f"id=7 omem=0\nid=8 omem={info.get('mem_total_replication_buffers', 0)}\n".encode()
    assert buffer_pressure(Usage(LIMIT, used_mib * MIB), info, replicas, REPLICA_LIMIT) is expected


class Server:
    """A full primary whose resident memory the test chooses. It evicts down to `maxmemory` at once."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.applied, self._clock = AppliedConfig(folder / "run"), Mock(return_value=0.0)
        for directory in (self.applied.run, self.applied.kept):
            directory.mkdir()
        self.applied.write_live(f"maxmemory {MAXMEMORY}\n")
        self.maxmemory, self.run_id = MAXMEMORY, "first"
        self.cap = fragmentation.FragmentationCap(self.applied, Log(to=io.StringIO()))
        monkeypatch.setattr(fragmentation, "time", Mock(monotonic=self._clock))

    def run(self, seconds: float, *, rss_mib: int, container_mib: int = 0) -> None:
        link = Mock()
        for _ in range(round(seconds * 10)):
            self._clock.return_value += 0.1
            sizes = {"used_memory": self.maxmemory, "maxmemory": self.maxmemory, "used_memory_rss": rss_mib * MIB}
            info = {"role": "master", "run_id": self.run_id, "loading": 0, **sizes}
            info |= {"mem_not_counted_for_evict": 0, "mem_clients_normal": 0}
            usage = Usage(LIMIT, max(rss_mib, container_mib) * MIB)
            self.cap.adjust(link, usage, {name: str(value) for name, value in info.items()})
            if link.execute.called and (command := link.execute.call_args.args[0])[0] == "CONFIG":
                self.maxmemory = command[-1]


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Server:
    started = Server(tmp_path, monkeypatch)
    started.run(1, rss_mib=190)
    return started


def test_eviction_does_not_feed_itself_and_ends_with_the_fragmentation(server: Server) -> None:
    server.run(1, rss_mib=236)
    lowered = server.maxmemory
    assert MAXMEMORY / 10 < lowered < MAXMEMORY
    assert server.applied.fit({"maxmemory": str(MAXMEMORY)}) == {"maxmemory": str(lowered)}, "it is not drift"
    server.run(60, rss_mib=236)
    assert server.maxmemory == lowered
    server.run(60, rss_mib=200)
    assert (server.maxmemory, server.cap.active, server.applied.maxmemory_cap) == (MAXMEMORY, False, None)


def test_memory_of_other_processes_evicts_nothing(server: Server) -> None:
    server.run(5, rss_mib=190, container_mib=250)
    assert server.maxmemory == MAXMEMORY


def test_short_peak_evicts_nothing(server: Server) -> None:
    server.run(0.2, rss_mib=250)
    server.run(0.2, rss_mib=190)
    server.run(0.2, rss_mib=250)
    assert server.maxmemory == MAXMEMORY


def test_restarted_server_gets_its_maxmemory_back_and_keeps_what_it_loaded(server: Server) -> None:
    server.run(1, rss_mib=236)
    server.run_id = "second"
    server.run(5, rss_mib=239)
    assert server.maxmemory == MAXMEMORY
