"""`verify`, `inspect` and `restore` of backups and RDB files."""

import hashlib
import io
import os
import re
import zlib
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from tests.dataplane.servers import NEWEST, REDIS, peak_resident_kb
from tests.integration.restore.harness import (
    BACKUP,
    FAR_FUTURE_MS,
    FILLED,
    PASSWORD,
    JobPod,
    ScratchServer,
    Servers,
    contents_of,
    endpoints_of,
    fill,
    running,
    save,
    scratch_server,
    store_backup,
)
from tests.support import example_module
from tests.support.core import each_version
from valkeyctl.backup import scratch as scratch_module
from valkeyctl.backup.creation import create
from valkeyctl.backup.manifest import write_manifest
from valkeyctl.backup.names import RELAXED_OPTION
from valkeyctl.backup.report import EXIT_PERMANENT, PermanentError, Reporter
from valkeyctl.backup.restore.copy import check
from valkeyctl.backup.restore.origin import BackupOrigin
from valkeyctl.backup.restore.target import Instance
from valkeyctl.backup.scratch import Scratch
from valkeyctl.backup.storage import DirectoryStorage
from valkeyctl.dataplane.cluster.slots.layout import equal_layout
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.errors import ValkeyctlError


@pytest.mark.core
@each_version
def test_backup_of_a_cluster_is_restored_into_more_shards_and_into_a_replication_group(
    version: str, pod: JobPod, scratch: ScratchServer
) -> None:
    with running(version, shards=3) as cluster:
        fill(cluster)
        store_backup(cluster, pod.storage)
        expected = cluster.contents()
    assert len(expected) == FILLED
    slots = [str(one) for one in equal_layout(3)]
    assert pod.run("inspect", "--backup", "latest").result == {"backup": BACKUP, "slots": slots}
    with running(NEWEST, shards=5) as larger:
        result = pod.run("restore", "--backup", "latest", into=larger, scratch=scratch).result
        assert result == {"copiedKeys": FILLED, "warnings": []}
        assert larger.contents() == expected
        assert larger.on_all(("FCALL", "hello", 0)) == [b"hello"] * 5
        assert larger.on_all(("ACL", "LOG")) == [[]] * 5
    with running(NEWEST, replicas=1) as group:
        assert pod.run("restore", "--backup", BACKUP, into=group, scratch=scratch).result["copiedKeys"] == FILLED
        assert contents_of(group.replicas[0]) == group.contents() == expected


@pytest.mark.parametrize(("version", "shards"), [("8.1", 3), (NEWEST, 0)])
def test_key_by_key_backup_is_verified_and_restored_with_a_warning(
    pod: JobPod, scratch: ScratchServer, monkeypatch: pytest.MonkeyPatch, version: str, shards: int
) -> None:
    monkeypatch.setattr(create, "SNAPSHOT_ATTEMPTS", 0)
    with running(version, shards) as origin:
        fill(origin)
        manifest = store_backup(origin, pod.storage)
        expected = origin.contents()
    # In a busy cache, the count from before the copy is not that of the file.
    miscounted = tuple(replace(shard, keys=shard.keys + 500) for shard in manifest.shards)
    write_manifest(DirectoryStorage(pod.storage), replace(manifest, shards=miscounted))
    assert pod.run("verify", scratch=scratch).result["keys"] == FILLED
    with running(NEWEST, shards=2) as target:
        restored = pod.run("restore", "--backup", BACKUP, into=target, scratch=scratch)
        assert restored.result["copiedKeys"] == FILLED
        assert "not from one point in time" in restored.log
        assert target.contents() == expected
        assert target.on_all(("FCALL", "hello", 0)) == [b"hello"] * 2


def test_named_backup_is_restored_instead_of_the_latest(
    pod: JobPod, scratch: ScratchServer, origin: Servers, target: Servers
) -> None:
    store_backup(target, pod.storage)
    store_backup(origin, pod.storage, "20261201-030000-0000")
    assert pod.run("restore", "--backup", "latest", into=target, scratch=scratch).result["copiedKeys"] == FILLED
    named = pod.run("restore", "--backup", BACKUP, into=target, scratch=scratch).result
    assert (named["warnings"], target.contents()) == (["the origin has no keys"], {})


def test_databases_and_field_expiration_times_arrive_in_a_cluster_that_supports_them(
    pod: JobPod, scratch: ScratchServer, origin: Servers
) -> None:
    origin.write(("SET", "key:1", "in database 3"), database=3)
    origin.write(("HPEXPIREAT", "small hash", FAR_FUTURE_MS, "FIELDS", 1, "field"))
    store_backup(origin, pod.storage)
    with running(NEWEST, shards=1, **{"cluster-databases": "4"}) as cluster:
        result = pod.run("restore", "--backup", "latest", into=cluster, scratch=scratch).result
        assert result["copiedKeys"] == FILLED + 1
        assert cluster.contents() == origin.contents()
        assert cluster.on_all(("HPEXPIRETIME", "small hash", "FIELDS", 1, "field")) == [[FAR_FUTURE_MS]]


@pytest.mark.parametrize(("version", "shards"), [("8.1", 1), (NEWEST, 0)])
def test_nothing_is_written_if_the_instance_lacks_a_database(
    pod: JobPod, scratch: ScratchServer, version: str, shards: int
) -> None:
    with running("8.1", databases="32") as origin, running(version, shards) as target:
        fill(origin)
        origin.write(("SET", "key", "value"), database=20)
        save(origin.first, pod.storage / "dump.rdb")
        error = pod.run("restore", "--rdb", "dump.rdb", into=target, scratch=scratch).error
        assert "database 20" in error.what
        assert "at least 21" in error.remedy
        assert target.contents() == {}


def test_verify_and_restore_count_keys_that_expired_after_the_backup(
    pod: JobPod, scratch: ScratchServer, origin: Servers, target: Servers
) -> None:
    origin.on_all(("DEBUG", "SET-ACTIVE-EXPIRE", 0))
    origin.write(("SET", "expired", "value", "PX", 1), ("HSETEX", "expired fields", "PX", 1, "FIELDS", 1, "a", "b"))
    store_backup(origin, pod.storage)
    result = pod.run("verify", scratch=scratch).result
    assert result == {
        "backup": BACKUP,
        "creator": "test/sessions (owner)",
        "keys": FILLED,
        "shards": [{"file": "shard-0.rdb", "keys": FILLED, "expired": 1, "expected": FILLED + 2}],
    }
    assert list(scratch.directory.glob("*.rdb")) == []
    result = pod.run("restore", "--backup", BACKUP, into=target, scratch=scratch).result
    assert result["copiedKeys"] == FILLED
    assert result["warnings"] == ["omitted 2 of the origin's 3,012 keys, which had expired"]


def test_verify_compares_the_key_count_only_if_it_is_exact(
    pod: JobPod, scratch: ScratchServer, origin: Servers
) -> None:
    manifest = store_backup(origin, pod.storage)
    miscounted = replace(manifest.shards[0], keys=FILLED + 1)
    write_manifest(DirectoryStorage(pod.storage), replace(manifest, shards=(miscounted,)))
    assert "3,010 keys, and the manifest records 3,011" in pod.run("verify", scratch=scratch).error.cause
    write_manifest(DirectoryStorage(pod.storage), replace(manifest, shards=(replace(miscounted, keys_exact=False),)))
    assert pod.run("verify", BACKUP, scratch=scratch).result["keys"] == FILLED


def truncate(file: Path) -> None:
    file.write_bytes(file.read_bytes()[:-100])


def change_a_value(file: Path) -> None:
    file.write_bytes(file.read_bytes().replace(b"value 1234", b"value 4321"))


def raise_the_version(file: Path) -> None:
    file.write_bytes(b"REDIS0012" + file.read_bytes()[9:])


def compress(file: Path) -> None:
    """Write the envelope of Valkey 9.2's `rdbcompression lz4`, with another codec."""
    file.write_bytes(b"VCS\x01\x01\x00\x01" + zlib.compress(file.read_bytes()))


@pytest.mark.parametrize(
    ("damage", "reason"), [(truncate, "truncated"), (change_a_value, "SHA-256"), (Path.unlink, "shard-0.rdb")]
)
def test_damaged_backup_fails_verify_and_restore(
    pod: JobPod, scratch: ScratchServer, origin: Servers, damage: Callable[[Path], None], reason: str
) -> None:
    store_backup(origin, pod.storage)
    damage(pod.storage / BACKUP / "shard-0.rdb")
    for command in (["verify"], ["restore", "--backup", "latest"]):
        outcome = pod.run(*command, into=origin, scratch=scratch)
        assert (outcome.code, reason in outcome.records[-1].error.problem) == (EXIT_PERMANENT, True), outcome.log
    assert len(origin.contents()) == FILLED


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (truncate, "is truncated"),
        (change_a_value, "Wrong RDB checksum"),
        (raise_the_version, "RDB format version 12"),
        (compress, "compressed as a whole"),
    ],
)
def test_unreadable_rdb_file_is_reported_with_its_reason_and_discards_nothing(
    pod: JobPod, scratch: ScratchServer, origin: Servers, damage: Callable[[Path], None], reason: str
) -> None:
    damage(save(origin.first, pod.storage / "dump.rdb"))
    outcome = pod.run("restore", "--rdb", "dump.rdb", into=origin, scratch=scratch)
    assert outcome.code == EXIT_PERMANENT
    assert outcome.error.what.startswith(f"{pod.storage}/dump.rdb ")
    assert reason in outcome.error.problem
    assert len(origin.contents()) == FILLED


@pytest.mark.parametrize(("check", "reason"), [("strict", "RDB format version 99"), ("relaxed", "Unknown type")])
def test_type_of_a_newer_version_is_refused(pod: JobPod, target: Servers, check: str, reason: str) -> None:
    """The file has a string, a type that no version has yet, and no checksum."""
    keys = b"\x00\x01a\x01b" + b"\x1f\x01k\x01\x01p\x01\x01f\x01v"
    (pod.storage / "dump.rdb").write_bytes(b"VALKEY099\xfe\x00" + keys + b"\xff" + bytes(8))
    with scratch_server(config={"rdb-version-check": check}) as scratch:
        outcome = pod.run("restore", "--rdb", "dump.rdb", into=target, scratch=scratch)
    assert (outcome.code, target.contents()) == (EXIT_PERMANENT, {})
    assert reason in outcome.error.cause
    assert "use a newer version" in outcome.error.remedy


def test_backup_of_a_newer_version_needs_a_relaxed_version_check(pod: JobPod, origin: Servers) -> None:
    store_backup(origin, pod.storage)
    with scratch_server("8.1") as scratch:
        assert "rdb-version-check" in pod.run("verify", scratch=scratch).error.remedy
    relaxed = {"rdb-version-check": "relaxed"}
    with scratch_server("8.1", relaxed) as scratch, running("8.1") as older:
        restored = pod.run("restore", "--backup", "latest", RELAXED_OPTION, into=older, scratch=scratch)
        assert restored.result["copiedKeys"] == FILLED
        assert older.contents() == origin.contents()


def test_scratch_server_needs_memory_for_one_file_at_a_time(pod: JobPod) -> None:
    with running("8.1") as origin, scratch_server("8.1") as scratch:
        origin.write(("DEBUG", "POPULATE", 4000, "key", 20_000))
        store_backup(origin, pod.storage)
        peaks: list[int] = []
        for _ in range(3):
            assert pod.run("verify", scratch=scratch).code == 0
            peaks.append(peak_resident_kb(scratch.process.pid))
    assert peaks[-1] < 1.1 * peaks[0]


def test_rdb_file_of_redis_is_restored(pod: JobPod, scratch: ScratchServer, target: Servers) -> None:
    with running(REDIS) as redis:
        fill(redis)
        redis.write(("SET", "key", "value"), database=5)
        checksum = hashlib.sha256(save(redis.first, pod.storage / "old" / "dump.rdb").read_bytes()).hexdigest()
        expected = redis.contents()
    file = ("--rdb", "old/dump.rdb")
    error = pod.run("restore", *file, "--sha256", "0" * 64, into=target, scratch=scratch).error
    assert checksum in error.cause
    outcome = pod.run("restore", *file, "--sha256", checksum.upper(), into=target, scratch=scratch)
    assert outcome.result["copiedKeys"] == FILLED + 1
    assert re.search(r"restoring .*3,011 keys, about [3-6] MB", outcome.log)
    assert target.contents() == expected


@pytest.mark.parametrize("argument", ["two words", "--reader-threads", '"\\ $(HOME) #'])
def test_scratch_server_loads_the_modules_and_has_no_port(tmp_path: Path, origin: Servers, argument: str) -> None:
    module = (str(example_module.compile_module(tmp_path)), argument)
    with (
        scratch_server(modules=[module]) as server,
        Scratch(server.directory, Reporter()).downloaded("file", lambda path: save(origin.first, path), {}) as file,
    ):
        assert file.server.call((example_module.COMMAND,)) == argument.encode()
        assert file.server.info()["tcp_port"] == "0"


def test_scratch_server_that_is_killed_while_loading_suggests_more_memory(
    scratch: ScratchServer, origin: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scratch_module, "PROGRESS_INTERVAL_S", 0.01)
    monkeypatch.setattr(Reporter, "progress", lambda _, message: "loading" in message and scratch.process.kill())
    with Scratch(scratch.directory, Reporter()).downloaded("file", lambda to: save(origin.first, to), {}) as file:
        file.server.call(("CONFIG", "SET", "key-load-delay", 10_000, "loading-process-events-interval-bytes", 1024))
        with pytest.raises(ValkeyctlError, match=r"stopped while it loaded file.*memory"):
            file.load()


@pytest.mark.parametrize(
    ("write", "policy", "fits"),
    [
        (lambda number, value: ("SET", f"{{a}}{number}", value), "noeviction", False),
        (lambda number, value: ("HSET", f"{{a}}{number}", "field", value), "volatile-lru", False),
        (lambda _, value: ("RPUSH", "{a}", value), "noeviction", False),
        (lambda number, value: ("SET", f"{number}", value), "noeviction", True),
        (lambda number, value: ("SET", f"{{a}}{number}", value, "EX", 9999), "volatile-lru", True),
        (lambda number, value: ("SET", f"{{a}}{number}", value), "allkeys-lru", True),
    ],
    ids=["strings with one tag", "hashes with one tag", "large key", "spread", "volatile", "evictable"],
)
def test_check_before_a_restore_in_place_covers_each_shard(
    pod: JobPod, scratch: ScratchServer, write: Callable[[int, bytes], tuple[str, ...]], policy: str, *, fits: bool
) -> None:
    """The data needs 16 MB, and each of two shards allows 12 MB."""
    with running(NEWEST) as single:
        single.write(*(write(number, os.urandom(8000)) for number in range(2000)))
        manifest = store_backup(single, pod.storage)
    report = Reporter(io.StringIO())
    origin = BackupOrigin(DirectoryStorage(pod.storage), manifest, Scratch(scratch.directory, report))
    with running(NEWEST, shards=2, **{"maxmemory": "12mb", "maxmemory-policy": policy}) as cluster:
        instance = Instance(endpoints_of(cluster.primaries).values, lambda: Credentials("default", PASSWORD), {})
        if fits:
            assert check(origin, instance, report).keys == 2000
        else:
            with pytest.raises(PermanentError, match="does not fit into shard 1"):
                check(origin, instance, report)
