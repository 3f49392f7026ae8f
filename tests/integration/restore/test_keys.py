"""`restore-keys` on real servers, with the ACL rules of `_restore`."""

import random
import time
from collections.abc import Iterator
from itertools import islice
from typing import Any

import pytest

from tests.dataplane.servers import NEWEST
from tests.integration.restore.harness import (
    BACKUP,
    FAR_FUTURE_MS,
    FILLED,
    JobPod,
    Outcome,
    ScratchServer,
    Servers,
    execute,
    fill,
    info,
    running,
    scratch_server,
    store_backup,
)
from tests.support.core import core_on_newest, each_version
from valkeyctl.backup.keys import merge, restore
from valkeyctl.backup.keys.pattern import compile_pattern
from valkeyctl.backup.restore import rdb
from valkeyctl.backup.restore.target import Target

OUTCOMES = ("matched", "restored", "overwritten", "kept", "expired")
MEGABYTE = "x" * 10**6


@pytest.fixture(autouse=True)
def _without_api_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restore, "_require_no_bootstrap", lambda _: None)


def restore_keys(pod: JobPod, servers: Servers, scratch: ScratchServer, pattern: str, *flags: str) -> Outcome:
    return pod.run(
        "restore-keys", BACKUP, f"--match-hex={pattern.encode().hex()}", *flags, into=servers, scratch=scratch
    )


def counts_of(outcome: Outcome) -> tuple[int, ...]:
    return tuple(outcome.result[name] for name in OUTCOMES)


@core_on_newest
def test_only_missing_matches_are_restored_unless_they_may_be_overwritten(version: str, pod: JobPod) -> None:
    with running(version, replicas=1) as servers, scratch_server(version) as scratch:
        expires_at = int(time.time() * 1000) + 500
        servers.write(
            *(("SET", f"shop:{number}", number, "PXAT", FAR_FUTURE_MS + number) for number in range(1500)),
            ("HSET", "shop:changed", "field", "old"),
            ("SET", "shop:expired", "old", "PXAT", expires_at),
            ("SET", "other", "old"),
        )
        servers.write(("RPUSH", "shop:list", 1, 2), ("SET", "other", "old"), database=3)
        store_backup(servers, pod.storage)
        time.sleep(max(0, expires_at / 1000 - time.time()))
        original = {name: value for name, value in servers.contents().items() if name[1].startswith(b"shop:")}
        servers.on_all(("FLUSHALL",))
        servers.write(("SET", "shop:changed", "new"), ("SET", "shop:expired", "new"), ("SET", "shop:added", "new"))
        damaged = servers.contents()

        assert counts_of(restore_keys(pod, servers, scratch, "shop:*", "--dry-run")) == (1503, 1501, 0, 1, 1)
        assert counts_of(restore_keys(pod, servers, scratch, "shop:*", "--dry-run", "--overwrite"))[2] == 1
        assert servers.contents() == damaged
        assert counts_of(restore_keys(pod, servers, scratch, "shop:*")) == (1503, 1501, 0, 1, 1)
        assert servers.contents() == Servers(servers.replicas).contents() == original | damaged
        assert counts_of(restore_keys(pod, servers, scratch, "shop:*", "--overwrite")) == (1503, 0, 1502, 0, 1)
        assert servers.contents() == damaged | original
        assert execute(servers.first, ("ACL", "LOG")) == [[]]


@each_version
def test_all_types_and_large_keys_reach_their_shards(version: str, pod: JobPod) -> None:
    with running(version) as origin, running(version, shards=3) as cluster, scratch_server(version) as scratch:
        fill(origin)
        origin.write(
            *(("RPUSH", "large}list{", MEGABYTE) for _ in range(3)),
            ("PEXPIREAT", "large}list{", FAR_FUTURE_MS),
            *(("XADD", "{large}stream", f"1-{number}", "field", MEGABYTE) for number in range(1, 4)),
            ("XGROUP", "CREATE", "{large}stream", "workers", 0),
            ("XREADGROUP", "GROUP", "workers", "consumer", "STREAMS", "{large}stream", ">"),
        )
        store_backup(origin, pod.storage)
        cluster.write(("SET", "large}list{", "new"))
        assert counts_of(restore_keys(pod, cluster, scratch, "*")) == (FILLED + 2, FILLED + 1, 0, 1, 0)
        assert counts_of(restore_keys(pod, cluster, scratch, "large}*", "--overwrite")) == (1, 0, 1, 0, 0)
        assert cluster.contents() == origin.contents()


def test_keys_after_an_unknown_type_are_found(
    pod: JobPod, scratch: ScratchServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rdb, "_VALUES", {0: rdb._VALUES[0]})
    with running(NEWEST) as servers:
        fill(servers)
        store_backup(servers, pod.storage)
        servers.on_all(("FLUSHALL",))
        assert counts_of(restore_keys(pod, servers, scratch, "session:*")) == (1000, 1000, 0, 0, 0)
        assert len(servers.contents()) == 1000


@pytest.mark.parametrize("value", ["old", MEGABYTE * 3], ids=["small", "large"])
def test_key_that_a_client_creates_meanwhile_is_kept(
    value: str, pod: JobPod, scratch: ScratchServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with running(NEWEST) as servers:
        servers.write(("SET", "cart", value))
        store_backup(servers, pod.storage)
        servers.on_all(("FLUSHALL",))
        # This runs between the test for the key and its write.
        monkeypatch.setattr(merge.Merge, "_require_memory", lambda *_: servers.write(("SET", "cart", "new")))
        assert counts_of(restore_keys(pod, servers, scratch, "cart")) == (1, 0, 0, 1, 0)
        assert execute(servers.first, ("GET", "cart"), ("DBSIZE",)) == [b"new", 1]


def test_interrupted_large_key_leaves_nothing(
    pod: JobPod, scratch: ScratchServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    build = Target.build

    def stop_halfway(*arguments: Any) -> Iterator[int]:
        yield from islice(build(*arguments), 2)
        (staged,) = execute(servers.first, ("KEYS", "*"))[0]
        assert staged != b"list"
        assert execute(servers.first, ("TTL", staged))[0] > 0
        raise SystemExit

    with running(NEWEST) as servers:
        servers.write(*(("RPUSH", "list", MEGABYTE) for _ in range(5)))
        store_backup(servers, pod.storage)
        servers.on_all(("FLUSHALL",))
        monkeypatch.setattr(Target, "build", stop_halfway)
        with pytest.raises(SystemExit):
            restore_keys(pod, servers, scratch, "*")
        assert servers.contents() == {}


@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru", "allkeys-lru"])
def test_only_a_cache_evicts_other_keys_and_only_on_request(policy: str, pod: JobPod, scratch: ScratchServer) -> None:
    # The backup creates a replication backlog, whose default size is all of this `maxmemory`.
    with running(NEWEST, **{"repl-backlog-size": "256kb"}) as servers:
        servers.write(*(("SET", f"shop:{number}", "x" * 2000) for number in range(6000)))
        store_backup(servers, pod.storage)
        servers.on_all(("FLUSHALL",), ("CONFIG", "SET", "maxmemory", "10mb", "maxmemory-policy", policy))
        servers.write(*(("SET", f"session:{number}", "x", "EX", 3600) for number in range(1000)))
        dry_run = restore_keys(pod, servers, scratch, "shop:*", "--dry-run")
        outcome = restore_keys(pod, servers, scratch, "shop:*")
        assert info(servers.first, "stats")["evicted_keys"] == "0"
        assert ("may not fit" in dry_run.log, "maxmemory" in outcome.error.cause) == (True, True)
        assert "after writing at least" in outcome.error.what
        assert ("--allow-data-loss" in outcome.error.remedy) == (policy == "allkeys-lru")
        servers.write(("SET", "client", "can still write"))

        outcome = restore_keys(pod, servers, scratch, "shop:*", "--allow-eviction")
        if policy == "allkeys-lru":
            assert (outcome.result["matched"], "evicted" in outcome.log) == (6000, True)
        else:
            assert "maxmemory" in outcome.error.cause
            assert info(servers.first, "stats")["evicted_keys"] == "0"


def test_patterns_mean_what_they_mean_to_the_server() -> None:
    choose = random.Random(1).choices  # noqa: S311
    keys = {"".join(choose("ab[]^-\\*\n", k=length)).encode() for length in (1, 2, 3) for _ in range(200)}
    with running(NEWEST) as servers:
        servers.write(*(("SET", key, "") for key in keys))
        patterns = ["".join(choose("ab[[]]^-\\*?", k=length)).encode() for length in range(1, 8) for _ in range(400)]
        replies = execute(servers.first, *(("KEYS", pattern) for pattern in patterns))
    for pattern, expected in zip(patterns, replies, strict=True):
        assert set(filter(compile_pattern(pattern).fullmatch, keys)) == set(expected), pattern
