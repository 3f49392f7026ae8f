"""`inspect` and `restore` of a running Redis or Valkey."""

import re
import shutil
from pathlib import Path

import pytest

from tests.dataplane.servers import NEWEST, PORT, REDIS, new_address
from tests.integration.restore.conftest import DuringCopy
from tests.integration.restore.following import TRACKING_RULES, repeating
from tests.integration.restore.harness import (
    FAR_FUTURE_MS,
    FILLED,
    PASSWORD,
    READER,
    TLS_PORT,
    JobPod,
    Servers,
    add_reader,
    execute,
    fill,
    info,
    running,
    source,
    tls_options,
)
from tests.support.certificates import Authority
from tests.support.core import each_version
from tests.support.timeouts import wait_until
from valkeyctl.backup.follow import cutover
from valkeyctl.backup.names import RELAXED_OPTION
from valkeyctl.backup.report import EXIT_FAILED, EXIT_PERMANENT
from valkeyctl.backup.restore.counts import Keyspace
from valkeyctl.backup.restore.reader import BATCH_BYTES, Expiry, payload_bytes, read_database
from valkeyctl.backup.restore.source import Source
from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.model import Address


@pytest.mark.parametrize(("source_shards", "target_shards", "version"), [(0, 2, NEWEST), (3, 0, "8.1")])
def test_redis_is_imported_without_being_modified(
    pod: JobPod, source_shards: int, target_shards: int, version: str
) -> None:
    with running(REDIS, source_shards) as redis, running(version, target_shards) as target:
        fill(redis)
        add_reader(redis, "-@write")
        changes = [info(server)["rdb_changes_since_last_save"] for server in redis.primaries]
        outcome = pod.run("restore", *source(redis), *READER, into=target)
        assert re.search(rf"Redis 7\.0\S*, {source_shards or 1} shards?, 3,010 keys", outcome.log)
        assert outcome.result == {"copiedKeys": FILLED, "warnings": []}
        assert [info(server)["rdb_changes_since_last_save"] for server in redis.primaries] == changes
        assert not any(redis.on_all(("ACL", "LOG")))
        assert target.contents() == redis.contents()
        assert set(target.on_all(("FCALL", "hello", 0))) == {b"hello"}


@pytest.mark.core
@each_version
def test_databases_are_copied_from_a_replica(version: str, pod: JobPod, target: Servers) -> None:
    with running(version, replicas=1) as group:
        fill(group)
        execute(group.first, ("SET", "key:1", "in database 15"), ("WAIT", 1, 0), database=15)
        replica = Servers(group.replicas)
        assert pod.run("restore", *source(replica), into=target).result["copiedKeys"] == FILLED + 1
        assert target.contents() == group.contents()
        group.first.kill()
        wait_until(lambda: info(replica.first)["master_link_status"] == "down")
        assert "not in sync" in pod.run("inspect", *source(replica)).error.what


def test_older_version_discards_nothing_until_the_copy_can_work(pod: JobPod, origin: Servers) -> None:
    with running("8.1") as older:
        older.write(("SET", "precious", "value"))
        before = older.contents()
        assert "rdb-version-check: relaxed" in pod.run("restore", *source(origin), into=older).error.remedy
        assert older.contents() == before

        older.on_all(("CONFIG", "SET", "rdb-version-check", "relaxed"))
        origin.write(("HPEXPIREAT", "small hash", FAR_FUTURE_MS, "FIELDS", 1, "field"))
        assert "HPERSIST" in pod.run("restore", *source(origin), RELAXED_OPTION, into=older).error.remedy
        assert older.contents() == before

        origin.write(("HPERSIST", "small hash", "FIELDS", 1, "field"))
        assert pod.run("restore", *source(origin), RELAXED_OPTION, into=older).result["copiedKeys"] == FILLED
        assert older.contents() == origin.contents()
        assert older.on_all(("FCALL", "hello", 0)) == [b"hello"]


def test_mutual_tls_to_the_source_and_the_instance(pod: JobPod, tmp_path: Path) -> None:
    old, new = Authority(tmp_path / "old", parent=Authority(tmp_path / "root")), Authority(tmp_path / "new")
    with (
        running(REDIS, 2, **tls_options(old, "redis.old"), **{"tls-cluster": "yes"}) as redis,
        running(NEWEST, **tls_options(new, "servers.test")) as target,
    ):
        fill(redis)
        arguments = (*source(redis, TLS_PORT), "--source-tls", "--source-server-name", "redis.old")
        assert "`tls`" in pod.run("inspect", *source(redis, TLS_PORT)).error.remedy
        assert "is not trusted" in pod.run("inspect", *arguments).error.what
        shutil.copy(old.ca, pod.source_secrets / "ca.crt")
        assert "`tls`" in pod.run("inspect", *arguments).error.remedy, "the source requires a client certificate"
        for name, text in (old.secret("client") | {"ca.crt": old.pem}).items():
            (pod.source_secrets / name).write_text(text)
        assert "mismatch" in pod.run("inspect", *arguments[:-1], "other.old").error.cause
        (mounted := tmp_path / "tls").mkdir()
        for name, text in new.secret("servers.test").items():
            (mounted / name).write_text(text)
        pod.variables["VALKEY_TLS"] = str(mounted)
        assert pod.run("restore", *arguments, into=target, port=TLS_PORT).result["copiedKeys"] == FILLED
        assert target.contents() == redis.contents()
        (pod.source_secrets / "tls.key").write_text("not a key")
        assert "TLS files" in pod.run("inspect", *arguments).error.what


def test_bad_credentials_fail_at_once(pod: JobPod, origin: Servers, target: Servers) -> None:
    add_reader(origin, "-dump")
    denied = pod.run("restore", *source(origin), *READER, into=target)
    assert (denied.code, "dump" in denied.error.cause, "+dump" in denied.error.remedy) == (EXIT_PERMANENT, True, True)
    (pod.source_secrets / "password").write_text("wrong")
    wrong = pod.run("inspect", *source(origin))
    assert (wrong.code, wrong.error.cause[:9], len(wrong.records)) == (EXIT_PERMANENT, "WRONGPASS", 1)
    (pod.source_secrets / "password").unlink()
    assert "requires a password" in pod.run("inspect", *source(origin)).error.what


def test_unreachable_source_is_retried_and_reported(pod: JobPod, target: Servers) -> None:
    outcome = pod.run("restore", "--source", address := new_address(), "--source-port", str(PORT), into=target)
    assert (outcome.code, len(outcome.records)) == (EXIT_FAILED, 3)
    assert outcome.error.problem == f"cannot connect to the source {address}:{PORT}: Connection refused"


def test_cluster_without_all_slots_is_refused(pod: JobPod) -> None:
    with running(NEWEST, shards=1) as cluster:
        cluster.on_all(("CLUSTER", "DELSLOTSRANGE", 100, 199))
        assert "slots 100-199" in pod.run("inspect", *source(cluster)).error.cause


@pytest.mark.core
def test_single_copy_catches_up_with_writes(
    pod: JobPod, origin: Servers, target: Servers, during_copy: DuringCopy
) -> None:
    add_reader(origin, *TRACKING_RULES)
    deletions = [("DEL", f"key:{number}") for number in range(2000)]
    during_copy(lambda: origin.write(*deletions, *(("SET", f"new:{number}", 1) for number in range(50))))
    result = pod.run("restore", *source(origin), *READER, into=target).result
    assert result == {"copiedKeys": FILLED - 1950, "warnings": []}
    assert target.contents() == origin.contents()


@pytest.mark.parametrize("may_track", [True, False])
def test_single_copy_fails_while_a_client_keeps_writing(
    pod: JobPod, origin: Servers, target: Servers, monkeypatch: pytest.MonkeyPatch, *, may_track: bool
) -> None:
    monkeypatch.setattr(cutover, "QUIET_S", 1.0)
    add_reader(origin, *(TRACKING_RULES if may_track else ()))
    with repeating(lambda: origin.write(("INCR", "counter"))):
        outcome = pod.run("restore", *source(origin), *READER, "--quiet-timeout=1", into=target)
    assert (outcome.code, "does not become quiet" in outcome.error.what) == (EXIT_PERMANENT, True)
    assert ("CLIENT TRACKING" in outcome.error.cause) != may_track


@pytest.mark.parametrize("may_track", [True, False])
def test_rdb_save_is_not_a_write(
    pod: JobPod, origin: Servers, target: Servers, during_copy: DuringCopy, *, may_track: bool
) -> None:
    add_reader(origin, *(TRACKING_RULES if may_track else ()))
    during_copy(lambda: origin.on_all(("SAVE",)))
    assert pod.run("restore", *source(origin), *READER, into=target).result == {"copiedKeys": FILLED, "warnings": []}
    assert target.contents() == origin.contents()


def test_keys_that_expire_during_the_copy_are_not_missing(
    pod: JobPod, origin: Servers, target: Servers, during_copy: DuringCopy
) -> None:
    origin.write(*(("SET", f"brief:{number}", 1, "PX", 2000) for number in range(2000)))
    during_copy(lambda: wait_until(lambda: origin.on_all(("KEYS", "brief:*")) == [[]]))
    assert pod.run("restore", *source(origin), into=target).result["warnings"] == []
    assert target.contents() == origin.contents()


def test_source_whose_keys_keep_expiring_is_copied_once(
    pod: JobPod, origin: Servers, target: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cutover, "QUIET_S", 1.0)
    add_reader(origin)
    origin.write(*(("SET", f"brief:{number}", 1, "PX", 1 + 10 * number) for number in range(3000)))
    wait_until(lambda: int(info(origin.first)["expired_keys"]) >= 50)
    with repeating(lambda: origin.on_all(("GET", "key:1"))):
        assert pod.run("restore", *source(origin), *READER, into=target).result["warnings"] == []
    assert "cmdstat_client|id" not in info(origin.first, "commandstats")


def test_first_ttl_that_is_set_during_the_copy_is_not_dropped(
    pod: JobPod, origin: Servers, target: Servers, during_copy: DuringCopy
) -> None:
    origin.on_all(("FLUSHALL",), ("DEBUG", "POPULATE", 10_000))
    during_copy(lambda: origin.write(*(("PEXPIREAT", f"key:{number}", FAR_FUTURE_MS) for number in range(10_000))))
    assert pod.run("restore", *source(origin), into=target).result["copiedKeys"] == 10_000
    assert Keyspace.of(info(target.first)).expiring[0] > 5000


def test_copy_starts_over_if_slots_of_the_source_move(pod: JobPod, target: Servers, during_copy: DuringCopy) -> None:
    with running(NEWEST, shards=2) as cluster:
        fill(cluster)
        slot = next(slot for slot in range(100) if not execute(cluster.first, ("CLUSTER", "COUNTKEYSINSLOT", slot))[0])
        (new_owner,) = execute(cluster.primaries[1], ("CLUSTER", "MYID"))
        move = ("CLUSTER", "SETSLOT", slot, "NODE", new_owner)
        during_copy(
            lambda: (execute(cluster.primaries[1], move, ("CLUSTER", "BUMPEPOCH")), execute(cluster.first, move))
        )
        outcome = pod.run("restore", *source(cluster), into=target)
        assert outcome.result["copiedKeys"] == FILLED
        assert "moved during the copy" in outcome.log


def test_expiration_times_are_computed_for_a_source_without_pexpiretime(origin: Servers) -> None:
    login = Source(address=Address(origin.first.address, PORT), password=PASSWORD.encode())
    with login.connect(login.address) as server:
        expiry = {key: at for batch in read_database(server, Expiry.RELATIVE) for key, at, _ in batch}
    assert "cmdstat_pexpiretime" not in info(origin.first, "commandstats")
    assert (len(expiry), expiry[b"key:1"]) == (FILLED, 0)
    assert abs(expiry[b"list"] - FAR_FUTURE_MS) < 30_000


def test_documented_acl_rules_are_those_of_the_tests() -> None:
    page = Path(__file__).parents[3] / "docs" / "reference" / "restore.md"
    assert " ".join(f"+{command}" for command in acl.SOURCE_COMMANDS) in page.read_text()
    assert " ".join(TRACKING_RULES) in page.read_text()


def test_batches_of_large_values_have_few_keys(target: Servers) -> None:
    target.on_all(("CONFIG", "SET", "rdbcompression", "no"), ("DEBUG", "POPULATE", 200, "key", BATCH_BYTES // 4))
    login = Source(address=Address(target.first.address, PORT), password=PASSWORD.encode())
    with login.connect(login.address) as server:
        sizes = [payload_bytes(batch) for batch in read_database(server, Expiry.ABSOLUTE)]
    assert sum(sizes) > 50 * BATCH_BYTES
    assert max(sizes) <= BATCH_BYTES
