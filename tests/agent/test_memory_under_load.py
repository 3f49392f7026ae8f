"""A healthy primary does not wait for a sick replica: real agents and servers under load, with real cgroup limits."""

import io
import time
from collections.abc import Generator, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest

from tests.agent import cluster
from tests.agent.group_pods import FIRST, SECOND
from tests.agent.limited_memory import Waits, connect, fill, limited_memory, stats, write, writing
from tests.agent.pods import Pods, eventually
from tests.agent.slow_replica import throttled_replica
from tests.agent.topologies import MANUAL, formed_group
from tests.dataplane.cluster_helpers import spec_of
from tests.integration.backup.instances import loaded
from tests.support.passwords import SYSTEM_PASSWORDS
from valkeyctl.agent.memory.state import MAX_WAIT_S, PROGRESS_S
from valkeyctl.backup.connection import Connection
from valkeyctl.backup.creation.create import BackupRun
from valkeyctl.backup.manifest import Creator
from valkeyctl.backup.report import Reporter
from valkeyctl.backup.sources import Servers
from valkeyctl.backup.storage import DirectoryStorage
from valkeyctl.dataplane.auth.acl import ADMIN, BACKUP
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.model import Member

FULL = 220_000
"""More keys than fit into any `maxmemory` of these tests."""
TIMEOUT_S = 120


@contextmanager
def shard(version: str, replicas: int, **config: str) -> Generator[Pods]:
    """Yield a cluster of one shard, and assert afterward that no server has restarted."""
    with limited_memory(**config), Pods(spec_of(1, replicas), version) as pods:
        cluster.form(pods)
        run_ids = {member: cluster.run_id(pods, member) for member in pods.pods}
        yield pods
        assert run_ids == {member: cluster.run_id(pods, member) for member in pods.pods}


def assert_no_stall(waits: Waits) -> None:
    assert max(waits.seconds) < 2
    assert waits.worst_minute_s < 6


def overwrite_by_command(server: Connection) -> None:
    for first in range(0, 100_000, 5000):
        write(server, list(range(first, first + 5000)), value_bytes=1)


def overwrite_by_script(server: Connection) -> None:
    script = "for n = ARGV[1], ARGV[1] + 4999 do redis.call('SET', string.format('{k}%08d', n), 'x') end return 0"
    for first in range(0, 100_000, 5000):
        server.call(("EVAL", script, 1, "{k}declared", first))


@pytest.mark.core
@pytest.mark.slow
@pytest.mark.parametrize("overwrite", [overwrite_by_command, overwrite_by_script])
def test_replica_that_freezes_in_its_full_sync_holds_up_no_write(version: str, tmp_path: Path, overwrite) -> None:
    """A forkless sync locks the keys that it has queued, and the whole server if a script has not declared one."""
    with shard(version, replicas=0) as pods:
        fill(pods, 100_000)
        with throttled_replica(pods.pods[FIRST], tmp_path, bytes_per_s=10_000_000) as (replica, link):
            eventually(lambda: stats(pods)["current_save_keys_processed"], pods)
            link.is_flowing.clear()
            with connect(pods) as server, ThreadPoolExecutor() as pool:
                started = time.monotonic()
                try:
                    pool.submit(overwrite, server).result(MAX_WAIT_S)
                    print(time.monotonic() - started)  # noqa: T201 - `-rP` shows it
                finally:
                    link.bytes_per_s = 0
                    link.is_flowing.set()
            with replica.client() as client:
                eventually(lambda: client.info()["master_link_status"] == "up", pods, TIMEOUT_S)
                eventually(lambda: client.dbsize() == 100_000 and client.strlen("{k}00099999") == 1, pods)


def test_slow_replica_backs_off_and_is_reported_while_writes_continue(version: str, tmp_path: Path) -> None:
    with (
        shard(version, replicas=1) as pods,
        throttled_replica(pods.pods[FIRST], tmp_path) as (replica, link),
        replica.client() as client,
    ):
        primary = pods.pods[FIRST]

        def is_in_sync() -> bool:
            return cast("dict[str, Any]", client.info())["master_link_status"] == "up"

        eventually(is_in_sync, pods)
        fill(pods, 100_000)
        link.bytes_per_s = 1_000_000
        with writing(pods, 6000, keys=100_000) as waits:
            eventually(lambda: "2 in a row have failed" in primary.log(), pods, TIMEOUT_S)
            eventually(lambda: "state=wait_bgsave" in str(pods.execute(FIRST, "INFO", "replication")), pods)
            time.sleep(1)
            assert not stats(pods)["rdb_bgsave_in_progress"], "the third sync is delayed"
        # Memory can run short before the first fork shows its speed.
        assert max(waits.seconds) < PROGRESS_S + 0.5
        assert primary.log().count("delaying writes") <= 1
        assert "reverted a manual change" not in primary.log()
        assert stats(pods, SECOND)["master_link_status"] == "up"
        link.bytes_per_s = 0
        eventually(is_in_sync, pods, TIMEOUT_S)


def test_writes_no_longer_wait_for_a_failed_standby_which_still_syncs_on_a_fast_link(
    version: str, tmp_path: Path
) -> None:
    with limited_memory(), formed_group(version, MANUAL, replicas=1) as (pods, _):
        primary = pods.pods[FIRST]
        fill(pods, FULL)
        with (
            writing(pods, 3000, keys=10 * FULL),
            throttled_replica(primary, tmp_path, user=ADMIN, bytes_per_s=2_000_000) as (standby, link),
            standby.client() as client,
        ):
            eventually(lambda: "ended a fork" in primary.log(), pods, TIMEOUT_S)
            # At this speed, memory runs short less than 10 s before the end, so writes would wait for a first sync.
            link.bytes_per_s = 10_000_000
            time.sleep(1)  # Writes may still wait until the server has freed the buffer of the first sync.
            pauses = primary.log().count("delaying writes")
            eventually(lambda: "whose last sync failed" in primary.log(), pods, TIMEOUT_S)
            link.bytes_per_s = 0
            eventually(lambda: cast("dict[str, Any]", client.info())["master_link_status"] == "up", pods, TIMEOUT_S)
        assert primary.log().count("delaying writes") == pauses


def test_slow_aof_rewrite_of_a_replica_backs_off_while_writes_continue(version: str) -> None:
    with shard(version, replicas=2, appendonly="yes", **{"auto-aof-rewrite-min-size": "230mb"}) as pods:
        eventually(lambda: not stats(pods, SECOND)["aof_rewrite_in_progress"], pods)
        fill(pods, FULL - 10_000)
        pods.execute(SECOND, "CONFIG", "SET", "rdb-key-save-delay", 600)
        server_log = pods.pods[SECOND].folder / "server.log"
        with writing(pods, 6000, keys=FULL) as waits:
            eventually(lambda: "will retry in 1 minutes" in server_log.read_text(), pods, TIMEOUT_S)
        assert_no_stall(waits)
        assert "ended a fork" in pods.pods[SECOND].log()
        assert list(pods.pods[SECOND].folder.glob("data/temp-rewriteaof-*")) == []


class SlowStorage(DirectoryStorage):
    """A directory that accepts data as slowly as a distant bucket might."""

    bytes_per_s = 15e6

    def write(self, path: str, chunks: Iterable[bytes]) -> None:
        def paced() -> Iterator[bytes]:
            for chunk in chunks:
                time.sleep(len(chunk) / self.bytes_per_s)
                yield chunk

        super().write(path, paced())


@pytest.mark.parametrize(("bytes_per_s", "key_by_key"), [(15e6, False), (3e6, True)])
def test_backup_of_a_full_and_busy_cache_finishes(
    version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bytes_per_s: float, *, key_by_key: bool
) -> None:
    monkeypatch.setattr(SlowStorage, "bytes_per_s", bytes_per_s)
    storage = SlowStorage(tmp_path)
    with shard(version, replicas=1) as pods:
        fill(pods, FULL)
        servers = Servers(pods.directory, lambda: Credentials(BACKUP, SYSTEM_PASSWORDS[BACKUP]))
        backup = BackupRun(servers, storage, Reporter(io.StringIO()), Creator("test", "t"), "cluster", wait_s=60)
        with writing(pods, 3500, keys=10 * FULL) as waits:
            manifest = backup.run()
        assert max(waits.seconds) < (2 if key_by_key else MAX_WAIT_S)
    assert manifest.shards[0].key_by_key == key_by_key
    with loaded(version, storage, manifest, manifest.shards[0]) as client:
        assert client.dbsize() == pytest.approx(manifest.keys, rel=0.1)


@pytest.mark.parametrize("maxmemory", ["128mb", "179mb", "217mb"])
def test_only_replica_of_a_full_and_busy_cache_is_replaced_in_a_few_attempts(version: str, maxmemory: str) -> None:
    with limited_memory(maxmemory=maxmemory), formed_group(version, MANUAL, replicas=1) as (pods, _):
        pods.kill_pod(SECOND)
        fill(pods, FULL)
        before = stats(pods)

        def is_done() -> bool:
            time.sleep(0.2)
            # At 85% of the limit, the preview warns that a sync may never finish.
            backs_off = maxmemory == "217mb" and "3 in a row have failed" in pods.pods[FIRST].log()
            return backs_off or stats(pods, SECOND)["master_link_status"] == "up"

        with writing(pods, 5000, keys=10 * FULL) as waits:
            pods.start_pod(SECOND, empty=True)
            eventually(is_done, pods, TIMEOUT_S)
        after = stats(pods)
        assert after["run_id"] == before["run_id"]
        assert after["sync_full"] - before["sync_full"] <= 6
        assert max(waits.seconds) < MAX_WAIT_S + 2


def test_both_replicas_of_a_full_and_busy_cache_are_replaced_in_turn(version: str) -> None:
    with limited_memory(), formed_group(version, MANUAL, replicas=2) as (pods, _):
        fill(pods, FULL)
        before = stats(pods)

        def has_caught_up(member: Member) -> bool:
            offset = stats(pods)["master_repl_offset"]
            time.sleep(0.2)
            replica = stats(pods, member)
            return replica.get("master_link_status") == "up" and replica["master_repl_offset"] >= offset

        with writing(pods, 3000, keys=10 * FULL) as waits:
            for member in (SECOND, Member(0, 2)):
                pods.kill_pod(member)
                pods.start_pod(member, empty=True)
                eventually(partial(has_caught_up, member), pods, TIMEOUT_S)
        assert_no_stall(waits)
        assert stats(pods)["run_id"] == before["run_id"]
        assert stats(pods)["sync_full"] - before["sync_full"] == 2
        assert "memory:" not in pods.logs()


def test_burst_of_messages_for_a_slow_node_evicts_no_key(version: str) -> None:
    with shard(version, replicas=1) as pods:
        fill(pods, 50_000)

        def publish(_client: int) -> None:
            with connect(pods) as server:
                for _ in range(60):
                    server.call(("PUBLISH", "news", bytes(100_000)))
                    time.sleep(0.04)

        pods.pods[SECOND].freeze_server()
        with ThreadPoolExecutor(50) as pool:
            list(pool.map(publish, range(50)))
        pods.pods[SECOND].thaw_server()
        assert stats(pods)["evicted_keys"] == 0
        assert "total_cluster_links_buffer_limit_exceeded:0" not in str(pods.execute(FIRST, "CLUSTER", "INFO"))
        eventually(lambda: cluster.ready(pods), pods)
