"""The division of RDB files: all encodings, large keys, and instances that are nearly full."""

import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from tests.dataplane.servers import NEWEST, PORT, REDIS, Server
from tests.integration.restore.harness import (
    FAR_FUTURE_MS,
    FILLED,
    PASSWORD,
    Command,
    JobPod,
    ScratchServer,
    Servers,
    execute,
    fill,
    info,
    running,
    save,
    scratch_server,
    source,
    store_backup,
)
from tests.support import example_module
from tests.support.timeouts import TIMEOUT_S, wait_until
from valkeyctl.backup.report import EXIT_PERMANENT, Reporter
from valkeyctl.backup.restore import rdb
from valkeyctl.backup.restore.counts import Tally
from valkeyctl.backup.scratch import Scratch
from valkeyctl.dataplane.connection.wire import RawErrorReply, ServerConnection
from valkeyctl.dataplane.memory_budget import MIB, MemoryBudget

RESTORE = ("restore", "--backup", "latest")


def digest(server: Server) -> bytes:
    return execute(server, ("DEBUG", "DIGEST"))[0]


def limit_memory(servers: Servers, limit: int) -> None:
    """Apply the directives that the product derives from a memory limit."""
    for server in (*servers.primaries, *servers.replicas):
        execute(server, *(("CONFIG", "SET", *each) for each in MemoryBudget(limit).directives().items()))


def collections(elements: list[bytes], prefix: str = "") -> Iterator[Command]:
    """Yield the commands for a key of each type. Without a prefix, the name of the list is empty."""
    for number, element in enumerate(elements, start=1):
        yield "APPEND", f"{prefix}string", element
        yield "RPUSH", prefix, element
        yield "SADD", f"{prefix}set", element
        yield "ZADD", f"{prefix}zset", str(number / 8), element
        yield "HSET", f"{prefix}hash", number, element
        yield "XADD", f"{prefix}stream", f"{FAR_FUTURE_MS}-{number}", "field", element
    yield "XGROUP", "CREATE", f"{prefix}stream", "workers", 0
    yield "XREADGROUP", "GROUP", "workers", "consumer", "COUNT", 3, "STREAMS", f"{prefix}stream", ">"
    yield "PEXPIREAT", prefix, FAR_FUTURE_MS


@pytest.mark.core
@pytest.mark.parametrize(("version", "shards"), [(NEWEST, 0), pytest.param("8.1", 2, marks=pytest.mark.slow)])
def test_large_keys_of_all_types_arrive_in_small_commands(pod: JobPod, version: str, shards: int) -> None:
    limits = {"maxmemory": "64mb", "client-query-buffer-limit": "1mb"}
    with running(version) as origin, running(version, shards, **limits) as target, scratch_server(version) as scratch:
        fill(origin)
        origin.on_all(("FLUSHALL",))  # The functions remain, and are part of every AOF.
        database = 0 if shards else 3
        origin.write(*collections([os.urandom(50_000) for _ in range(70)]), database=database)
        if has_field_ttls := info(origin.first)["valkey_version"] >= "9":
            origin.write(("HPEXPIREAT", "hash", FAR_FUTURE_MS, "FIELDS", 1, 5), database=database)
        store_backup(origin, pod.storage)
        assert pod.run(*RESTORE, into=target, scratch=scratch).result["copiedKeys"] == 6
        assert target.contents() == origin.contents()
        if has_field_ttls and not shards:
            assert execute(target.first, ("HPEXPIRETIME", "hash", "FIELDS", 1, 5), database=3) == [[FAR_FUTURE_MS]]


def stream_state(server: Server) -> object:
    """Return `XINFO STREAM FULL`, without the times of the consumers and the layout in memory."""

    def relevant(reply: object) -> object:
        if not isinstance(reply, list):
            return reply
        ignored = (b"seen-time", b"active-time", b"radix-tree-keys", b"radix-tree-nodes")
        return [relevant(item) for name, item in zip([None, *reply], reply, strict=False) if name not in ignored]

    return relevant(execute(server, ("XINFO", "STREAM", "stream", "FULL", "COUNT", 0))[0])


@pytest.mark.parametrize("version", [NEWEST, pytest.param("8.1", marks=pytest.mark.slow)])
@pytest.mark.parametrize("deleted", [(), ("7-0", "31-0", "60-0")], ids=["trimmed", "trimmed and deleted"])
def test_large_stream_keeps_the_pending_entries_of_deleted_messages(
    pod: JobPod, version: str, deleted: tuple[str, ...]
) -> None:
    def read(group: str, consumer: str, count: int) -> Command:
        return "XREADGROUP", "GROUP", group, consumer, "COUNT", count, "STREAMS", "stream", ">"

    limits = {"maxmemory": "64mb", "client-query-buffer-limit": "1mb"}
    with running(version) as origin, running(version, 0, 1, **limits) as target, scratch_server(version) as scratch:
        origin.write(
            *(("XADD", "stream", f"{number}-0", "field", os.urandom(50_000)) for number in range(1, 61)),
            *(("XGROUP", "CREATE", "stream", group, 0) for group in ("workers", "audit", "unused")),
            ("XGROUP", "CREATECONSUMER", "stream", "workers", "idle"),
            *(read("workers", consumer, 10) for consumer in ("b", "a", "b", "c", "a")),
            read("audit", "a", 60),
            ("XTRIM", "stream", "MINID", "3-0"),
            *(("XDEL", "stream", message) for message in deleted),
        )
        store_backup(origin, pod.storage)
        assert pod.run(*RESTORE, into=target, scratch=scratch).result["copiedKeys"] == 1
        for server in (target.first, *target.replicas):
            assert execute(server, ("XPENDING", "stream", "workers"))[0][0] == 50
            assert stream_state(server) == stream_state(origin.first)


@pytest.mark.parametrize("is_large", [False, True])
def test_hash_whose_last_field_expires_during_the_restore_is_not_missing(
    pod: JobPod, scratch: ScratchServer, monkeypatch: pytest.MonkeyPatch, *, is_large: bool
) -> None:
    note = Tally.note_field_expiry

    def note_and_await_expiry(tally: Tally, database: int, expires_at: int, last_field_expires_at: int) -> None:
        note(tally, database, expires_at, last_field_expires_at)
        assert last_field_expires_at == deadline_ms
        wait_until(lambda: time.time() * 1000 > deadline_ms and target.on_all(("DBSIZE",)) == [0])

    monkeypatch.setattr(Tally, "note_field_expiry", note_and_await_expiry)
    with running(NEWEST) as origin, running(NEWEST, maxmemory="64mb") as target:
        fields = {"compressed": "a" * 500, 7: 70_000, "random": os.urandom(2 * MIB if is_large else 100)}
        origin.write(*(("HSET", "hash " * 20, *field) for field in fields.items()))
        deadline_ms = int(time.time() * 1000) + 5000
        origin.write(("HPEXPIREAT", "hash " * 20, deadline_ms, "FIELDS", 3, *fields))
        save(origin.first, pod.storage / "dump.rdb")
        assert pod.run("restore", "--rdb", "dump.rdb", into=target, scratch=scratch).result["copiedKeys"] == 1
        assert info(target.first)["expired_fields"] == "3"


@pytest.mark.parametrize(
    ("version", "policy"),
    [(REDIS, "noeviction"), ("8.1", "allkeys-lru"), pytest.param(NEWEST, "allkeys-lfu", marks=pytest.mark.core)],
)
def test_every_encoding_is_divided_correctly(
    pod: JobPod, scratch: ScratchServer, target: Servers, version: str, policy: str
) -> None:
    random = Random(0)  # noqa: S311 - test data
    texts = [b"%d" % (sign * 2**bits) for bits in (0, 7, 8, 15, 16, 31, 32) for sign in (1, -1)]
    texts += [random.randbytes(size) for size in (63, 64, 16383, 16384)]
    texts += [b"".join(random.choices([b"a" * 300, b"bc", random.randbytes(40)], k=size)) for size in range(1, 200)]
    with running(version, **{"maxmemory-policy": policy}) as origin:
        origin.write(*(("SET", text, text) for text in texts), database=9)
        origin.write(*collections(texts, "many "), *collections(texts[:9], "numbers "), *collections([b"a"], "one "))
        file = rdb.RdbFile(save(origin.first, pod.storage / "dump.rdb").read_bytes())
        assert list(file.batches(MIB))
        assert (file.keys, file.rest) == (len(origin.contents()), [])
        assert pod.run("restore", "--rdb", "dump.rdb", into=target, scratch=scratch).result["warnings"] == []
        assert target.contents() == origin.contents()


def test_keys_and_auxiliary_data_of_a_module_are_divided_correctly(pod: JobPod, tmp_path: Path) -> None:
    module = (str(example_module.compile_module(tmp_path)), example_module.WITH_TYPE)
    options = {"enable-module-command": "yes"}
    with running(NEWEST, **options) as origin, running(NEWEST, **options) as target:
        Servers([origin.first, target.first]).on_all(("MODULE", "LOAD", *module))
        fill(origin)
        origin.write((example_module.CREATE, "of a module"))
        store_backup(origin, pod.storage)
        with scratch_server() as scratch:
            assert "example-t" in pod.run(*RESTORE, into=target, scratch=scratch).error.cause
        with scratch_server(modules=[module]) as scratch:
            assert pod.run(*RESTORE, into=target, scratch=scratch).result["copiedKeys"] == FILLED + 1
        assert digest(target.first) == digest(origin.first)


def test_scratch_server_reads_the_file_from_an_unknown_type_on(
    pod: JobPod, scratch: ScratchServer, origin: Servers, target: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(rdb._VALUES, 18)  # The list, which has a TTL.
    origin.on_all(("SWAPDB", 0, 2), ("SET", "before", 1), ("SELECT", 4), ("SET", "after", 1))
    store_backup(origin, pod.storage)
    result = pod.run(*RESTORE, into=target, scratch=scratch).result
    assert result == {"copiedKeys": FILLED + 2, "warnings": []}
    assert target.contents() == origin.contents()


def fill_memory(origin: Servers, keys: int) -> None:
    with ServerConnection(origin.first.address, PORT, TIMEOUT_S) as client:
        client.authenticate(PASSWORD.encode())
        replies = (client.execute(("RPUSH", number % keys, os.urandom(20_000)))[0] for number in range(5000))
        assert any(isinstance(reply, RawErrorReply) for reply in replies)


def test_full_server_fits_in_place_although_its_backup_gave_it_a_backlog(pod: JobPod, scratch: ScratchServer) -> None:
    with running(NEWEST) as servers:
        limit_memory(servers, 128 * MIB)
        fill_memory(servers, 100_000)
        keys = store_backup(servers, pod.storage).keys
        assert pod.run(*RESTORE, into=servers, scratch=scratch).result["copiedKeys"] == keys
        assert int(info(servers.first)["used_memory_peak"]) < MemoryBudget(128 * MIB).throttle_at


@pytest.mark.parametrize(("shards", "keys"), [(0, 1), (0, 100_000), (1, 1)])
def test_instance_that_rejected_writes_fits_into_the_same_limits(
    pod: JobPod, scratch: ScratchServer, shards: int, keys: int
) -> None:
    limit, replicas = 64 * MIB, 1 - shards
    with running(NEWEST, shards, replicas) as origin, running(NEWEST, shards, replicas, appendonly="yes") as target:
        limit_memory(origin, limit)
        limit_memory(target, limit)
        fill_memory(origin, keys)
        store_backup(origin, pod.storage)
        assert pod.run(*RESTORE, into=target, scratch=scratch).result["warnings"] == []
        for server in (target.first, *target.replicas):
            assert digest(server) == digest(origin.first)
            assert int(info(server)["used_memory_peak"]) < MemoryBudget(limit).throttle_at
        assert int(info(target.first)["sync_full"]) == replicas


def push(servers: Servers, megabytes: int) -> None:
    servers.write(*(("RPUSH", "list", os.urandom(100_000)) for _ in range(10 * megabytes)))


def test_large_key_that_is_evicted_halfway_leaves_no_part(pod: JobPod, scratch: ScratchServer) -> None:
    options = {"maxmemory": "8mb", "maxmemory-policy": "allkeys-lru", "lazyfree-lazy-eviction": "no"}
    with running(NEWEST) as origin, running(NEWEST, **options) as cache:
        push(origin, 10)
        store_backup(origin, pod.storage)
        (warning,) = pod.run(*RESTORE, into=cache, scratch=scratch).result["warnings"]
        assert "evicted 1 key" in warning
        assert cache.on_all(("LLEN", "list")) == [0]


@pytest.mark.parametrize(("megabytes", "limit_mib", "aof"), [(20, 64, "no"), (58, 256, "yes")])
def test_key_of_a_running_source_that_would_kill_the_server_is_refused_at_once(
    pod: JobPod, megabytes: int, limit_mib: int, aof: str
) -> None:
    with running(NEWEST) as origin, running(NEWEST, appendonly=aof) as target:
        push(origin, megabytes)
        limit_memory(target, limit_mib * MIB)
        outcome = pod.run("restore", *source(origin), into=target)
    assert (outcome.code, "bootstrap.rdb" in outcome.error.remedy) == (EXIT_PERMANENT, True)


@pytest.mark.core
def test_size_estimate_holds_with_the_listpack_settings_of_the_backup(pod: JobPod, scratch: ScratchServer) -> None:
    raised = {"zset-max-listpack-entries": "200"}
    with running(NEWEST, **raised) as origin, running(NEWEST, **raised) as same, running(NEWEST) as default:
        origin.write(("ZADD", "first", *range(400)), *(("COPY", "first", number) for number in range(2000)))
        manifest = store_backup(origin, pod.storage, **raised, requirepass="ignored")
        assert pod.run("verify", scratch=scratch).result["keys"] == 2001
        with Scratch(scratch.directory, Reporter()).downloaded("-", lambda to: to.write_text("REDIS0011"), {}) as file:
            assert int(file.server.info()["used_memory_dataset"]) < 2 * manifest.memory_bytes
        assert "zset-max-listpack-entries: 200" in pod.run(*RESTORE, into=default, scratch=scratch).log
        pod.variables["VALKEY_ENCODING"] = json.dumps(manifest.encoding)
        assert "listpack-entries: 200" not in pod.run(*RESTORE, into=same, scratch=scratch).log
