"""Backups of real servers: the choice of the source, consistency with slot migrations, and faults of the servers."""

import io
import secrets
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.dataplane import cluster_helpers
from tests.dataplane.replication_group import FIRST, SECOND, THIRD
from tests.dataplane.scaling import LIBRARY, fill, formed_spec, scale
from tests.dataplane.servers import NEWEST, PORT, VERSIONS, Fleet
from tests.integration.backup.instances import assert_exact_copy, backup_run, cluster, group, loaded
from tests.support.core import core_on_newest, each_version
from tests.support.timeouts import wait_until
from valkeyctl.backup.creation import create, key_copy
from valkeyctl.backup.manifest import list_backups
from valkeyctl.backup.report import Reporter
from valkeyctl.backup.restore.rdb import RdbFile
from valkeyctl.backup.restore.reader import Entry, read_database
from valkeyctl.backup.sources import Servers, ServerState
from valkeyctl.backup.storage import DirectoryStorage
from valkeyctl.dataplane.cluster.slots.layout import SlotSet, coverage_problem, planned_layout
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, Member

SOURCE, TARGET = Member(0, 0), Member(1, 0)


class OnMessage(Reporter):
    """A reporter that calls `action` once, at the first progress message that starts with `prefix`."""

    def __init__(self, prefix: str, action: Callable[[], object]) -> None:
        super().__init__(io.StringIO())
        self._prefix, self._action = prefix, action
        self.messages: list[str] = []

    def progress(self, message: str) -> None:
        is_first = not any(earlier.startswith(self._prefix) for earlier in self.messages)
        self.messages.append(message)
        if is_first and message.startswith(self._prefix):
            self._action()


@pytest.mark.core
@each_version
def test_cluster_is_backed_up_from_its_replicas(version: str, tmp_path: Path) -> None:
    storage = DirectoryStorage(tmp_path)
    with cluster(version, 2, 1) as fleet:
        keys = fill(fleet)
        primaries = cluster_helpers.primaries(cluster_helpers.observe_once(fleet)).values()
        manifest = backup_run(fleet, storage).run()
        assert [fleet.execute(member, "ACL", "LOG") for member in fleet.servers] == [[]] * 4
    assert list_backups(storage) == [manifest]
    assert {shard.source for shard in manifest.shards} == {f"t-{m}" for m in fleet.servers if m not in primaries}
    assert [shard.slots for shard in manifest.shards] == [str(slots) for slots in fleet.spec.layout]
    assert all(shard.keys_exact and shard.rdb_version >= 11 for shard in manifest.shards)
    assert manifest.version.startswith(version)
    assert_exact_copy(version, storage, manifest, keys)


def test_snapshot_has_functions_databases_and_the_newest_types(tmp_path: Path) -> None:
    """Field TTLs need the RDB format of Valkey 9, which a client gets only if it announces its version."""
    storage = DirectoryStorage(tmp_path)
    with group(NEWEST, 0) as servers:
        for command in ("SET expiring v EX 1000", "HSET h f v", "HEXPIRE h 1000 FIELDS 1 f", "SET far v", "MOVE far 3"):
            servers.execute(FIRST, *command.split())
        servers.execute(FIRST, "FUNCTION", "LOAD", LIBRARY)
        manifest = backup_run(servers, storage).run()
    (shard,) = manifest.shards
    assert (shard.source, shard.slots, shard.databases) == ("sessions-s0-0", "", {0: 2, 3: 1})
    with loaded(NEWEST, storage, manifest, shard) as client:
        assert 0 < client.ttl("expiring") <= 1000
        assert 0 < client.execute_command("HTTL", "h", "FIELDS", 1, "f")[0] <= 1000
        assert client.info("keyspace")["db3"]["keys"] == 1
        assert len(client.function_list()) == 1


def test_source_is_a_replica_that_has_all_acknowledged_writes(tmp_path: Path) -> None:
    storage = DirectoryStorage(tmp_path)
    with group(NEWEST, 2) as servers:
        keys = servers.write(FIRST, "old")
        # A paused replica stays linked and replies to INFO, but applies no write.
        servers.execute(SECOND, "CLIENT", "PAUSE", 600_000, "WRITE")
        servers.execute(FIRST, "SET", "new", "1")
        keys["new"] = "1"
        from_replica = backup_run(servers, storage).run()
        servers.kill(THIRD)
        servers.execute(SECOND, "REPLICAOF", "127.0.0.1", PORT)
        from_primary = backup_run(servers, storage, catch_up_s=0.3).run()
    assert [backup.shards[0].source for backup in (from_replica, from_primary)] == ["sessions-s0-2", "sessions-s0-0"]
    for manifest in (from_replica, from_primary):
        assert_exact_copy(NEWEST, storage, manifest, keys)


def test_briefly_unreachable_replica_is_still_the_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    observe, failures = Servers.observe, [ValkeyctlError("connection refused")] * 3

    def failing_at_first(self: Servers, endpoint: Endpoint) -> ServerState:
        if endpoint.member == SECOND and failures:
            raise failures.pop()
        return observe(self, endpoint)

    monkeypatch.setattr(Servers, "observe", failing_at_first)
    with group(NEWEST, 1) as servers:
        manifest = backup_run(servers, DirectoryStorage(tmp_path)).run()
    assert (manifest.shards[0].source, failures) == ("sessions-s0-1", [])


def test_transfer_is_repeated_if_its_source_dies(tmp_path: Path) -> None:
    with group(NEWEST, 1) as servers:

        class KillingStorage(DirectoryStorage):
            def write(self, path: str, chunks: Iterable[bytes]) -> None:
                if servers.servers[SECOND].process is not None:
                    servers.kill(SECOND)
                super().write(path, chunks)

        # Large enough to fill the server's write buffer, so that the transfer starts long before it would end.
        keys = {str(number): secrets.token_hex(4096) for number in range(500)}
        servers.execute(FIRST, "MSET", *(word for pair in keys.items() for word in pair))
        servers.execute(SECOND, "CONFIG", "SET", "rdb-key-save-delay", 50_000)
        storage = KillingStorage(tmp_path)
        manifest = backup_run(servers, storage).run()
    assert manifest.shards[0].source == "sessions-s0-0"
    assert sorted(storage.files(manifest.name)) == ["manifest.json", "shard-0.rdb"]
    assert_exact_copy(NEWEST, storage, manifest, keys)


def open_slot(fleet: Fleet, slot: int, key: str) -> None:
    """Start a key-by-key migration of `slot` from `SOURCE` to `TARGET`, and move one key."""
    ids = fleet.ids()
    fleet.execute(TARGET, "CLUSTER", "SETSLOT", slot, "IMPORTING", ids[SOURCE])
    fleet.execute(SOURCE, "CLUSTER", "SETSLOT", slot, "MIGRATING", ids[TARGET])
    fleet.execute(SOURCE, "MIGRATE", fleet.servers[TARGET].address, PORT, key, 0, 5000)


def key_of_source(fleet: Fleet, keys: dict[str, str]) -> str:
    return next(key for key in keys if fleet.slot(key) in fleet.spec.layout[0])


@core_on_newest
def test_shards_that_a_migration_changes_are_taken_again(version: str, tmp_path: Path) -> None:
    """Without that, the keys that move from the stored shard to the new one would be in the backup twice."""
    storage = DirectoryStorage(tmp_path)
    with cluster(version, 2, 0) as fleet:
        keys = fill(fleet, 300) | cluster_helpers.write(fleet, SOURCE, SlotSet.span(8100, 8191))
        grown = formed_spec(3, 0, planned_layout(3, fleet.spec.layout))
        manifest = backup_run(fleet, storage, OnMessage("stored shard-0", lambda: scale(fleet, grown))).run()
    layout = tuple(SlotSet.parse(shard.slots) for shard in manifest.shards)
    assert (layout, coverage_problem(layout)) == (grown.layout, "")
    assert_exact_copy(version, storage, manifest, keys)


def test_file_of_a_removed_shard_is_deleted(tmp_path: Path) -> None:
    storage = DirectoryStorage(tmp_path)
    with cluster(NEWEST, 3, 0) as fleet:
        keys = fill(fleet)
        shrunk = formed_spec(1, 0, planned_layout(1, fleet.spec.layout))
        manifest = backup_run(fleet, storage, OnMessage("stored shard-1", lambda: scale(fleet, shrunk))).run()
    assert sorted(storage.files(manifest.name)) == ["manifest.json", "shard-0.rdb"]
    assert_exact_copy(NEWEST, storage, manifest, keys)


def test_open_slot_fails_the_backup_and_leaves_no_files(tmp_path: Path) -> None:
    storage = DirectoryStorage(tmp_path)
    with cluster("8.1", 2, 0) as fleet:
        key = key_of_source(fleet, fill(fleet))
        report = OnMessage("stored shard-0", lambda: open_slot(fleet, fleet.slot(key), key))
        with pytest.raises(ValkeyctlError) as raised:
            backup_run(fleet, storage, report, wait_s=0.4).run()
    assert "slot migration is in progress" in raised.value.cause
    assert list(tmp_path.iterdir()) == []


def test_migration_that_is_undone_around_the_fork_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The slots are the same before and after, but the snapshot lacks the key that was away."""
    storage, open_snapshot, attempts = DirectoryStorage(tmp_path), create.open_snapshot, list[object]()
    with cluster("8.1", 2, 0) as fleet:
        keys = fill(fleet)
        key = key_of_source(fleet, keys)

        @contextmanager
        def during_migration(*arguments: object, **options: bool) -> Generator[object]:
            attempts.append(arguments)
            if len(attempts) == 1:
                open_slot(fleet, fleet.slot(key), key)
            with open_snapshot(*arguments, **options) as chunks:  # type: ignore[arg-type]
                if len(attempts) == 1:
                    fleet.execute(SOURCE, "CLUSTER", "SETSLOT", fleet.slot(key), "STABLE")
                    fleet.execute(TARGET, "MIGRATE", fleet.servers[SOURCE].address, PORT, key, 0, 5000)
                    fleet.execute(TARGET, "CLUSTER", "SETSLOT", fleet.slot(key), "STABLE")
                yield chunks

        monkeypatch.setattr(create, "open_snapshot", during_migration)
        manifest = backup_run(fleet, storage).run()
    assert len(attempts) == 3
    assert_exact_copy("8.1", storage, manifest, keys)


def test_backup_waits_for_an_atomic_migration(tmp_path: Path) -> None:
    """The target's snapshot would hold the keys that it has imported so far."""
    storage = DirectoryStorage(tmp_path)
    with cluster(NEWEST, 2, 0) as fleet:
        keys = fill(fleet)
        target_id = fleet.ids()[TARGET]
        fleet.execute(SOURCE, "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 1)
        fleet.execute(SOURCE, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 29, "NODE", target_id)
        wait_until(lambda: "waiting-to-pause" in str(fleet.execute(SOURCE, "CLUSTER", "GETSLOTMIGRATIONS")))
        report = OnMessage("waiting", lambda: fleet.execute(SOURCE, "DEBUG", "SLOTMIGRATION", "PREVENT-PAUSE", 0))
        manifest = backup_run(fleet, storage, report).run()
    assert "slot migration is in progress on t-s1-0" in report.messages[1]
    assert manifest.shards[0].slots == "30-8191"
    assert_exact_copy(NEWEST, storage, manifest, keys)


@pytest.mark.parametrize("line", VERSIONS)
def test_key_by_key_copy_is_marked_and_has_each_key_once(
    line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read_twice(*args: Any) -> list[list[Entry]]:
        return 2 * list(read_database(*args))

    monkeypatch.setattr(create, "SNAPSHOT_ATTEMPTS", 0)
    monkeypatch.setattr(key_copy, "read_database", read_twice)
    storage, log = DirectoryStorage(tmp_path), io.StringIO()
    writes = ("SET n 7 PXAT 9999999999999", "RPUSH l a b", "HSET h f v", "ZADD z 1 m", "XADD x 1-1 f v", "SADD s 1 a")
    with group(line, 1) as servers, servers.servers[FIRST].client() as client:
        for command in (*writes, "COPY h h DB 3"):
            client.execute_command(*command.split())
        client.mset({"": "empty", "k" * 20_000: "v" * 100_000})
        client.execute_command("FUNCTION", "LOAD", LIBRARY)
        queries = (("DEBUG", "DIGEST"), ("FUNCTION", "LIST"), ("PEXPIRETIME", "n"))
        expected = [client.execute_command(*query) for query in queries]
        backup_run(servers, storage, Reporter(log)).run()
    (manifest,) = list_backups(storage, pytest.fail)
    assert manifest.summary()["keyByKey"]
    assert "not from one point in time" in log.getvalue()
    with loaded(line, storage, manifest, manifest.shards[0]) as client:
        assert [client.execute_command(*query) for query in queries] == expected
    batches = RdbFile((tmp_path / manifest.path_of(manifest.shards[0])).read_bytes()).batches(1 << 30)
    assert sum(len(batch.strings) + len(batch.encoded) for batch in batches) == 9, "a restore can divide the file"
