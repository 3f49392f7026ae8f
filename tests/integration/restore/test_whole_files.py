"""A restore reads its input to the last byte and accounts for every key, or refuses it before the first write."""

import subprocess
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random

import pytest

from dev.local.toolchain.servers import cli
from tests.dataplane.servers import BUS_PORT, NEWEST, PORT, Server, new_address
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
from tests.support import dumps
from tests.support.s3 import S3Server
from tests.support.timeouts import wait_until
from valkeyctl.agent.server import rdb as rdb_format
from valkeyctl.backup.report import EXIT_PERMANENT
from valkeyctl.backup.restore import rdb
from valkeyctl.dataplane.errors import ValkeyctlError

FILE = "input"
RESTORE = ("restore", "--rdb", FILE)
LIST_TYPE = 18
TEMPORARY_NODE = {"requirepass": PASSWORD, "cluster-announce-hostname": ""}


def refusal(pod: JobPod, scratch: ScratchServer, target: Servers) -> ValkeyctlError:
    """Return the error of a restore of `FILE`, which must leave the target as it is."""
    target.write(("SET", "present", 1))
    before = target.contents()
    outcome = pod.run(*RESTORE, into=target, scratch=scratch)
    assert (outcome.code, target.contents()) == (EXIT_PERMANENT, before), outcome.log
    return outcome.error


def random_key(random: Random, name: bytes) -> list[Command]:
    """Return the commands for a key of any type and encoding."""
    sizes = random.choices([0, 1, 63, 64, 300, 20_000], k=random.choice([1, 2, 20]))
    values = [random.choice([random.randbytes(size), b"a" * size, b"%d" % size]) for size in sizes]
    pairs = [word for pair in enumerate(values) for word in pair]
    choices: list[list[Command]] = [
        [("SET", name, values[0])],
        [("RPUSH", name, *values)],
        [("SADD", name, *values)],
        [("HSET", name, *pairs)],
        [("ZADD", name, *pairs)],
        [("XADD", name, "1-1", *pairs), ("XGROUP", "CREATE", name, "workers", 0)],
    ]
    return random.choice(choices)


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.core), *range(1, 10)])
def test_every_key_is_restored_or_expired_unless_the_file_is_refused(
    pod: JobPod, scratch: ScratchServer, target: Servers, seed: int
) -> None:
    random = Random(seed)  # noqa: S311 - test data
    policy = random.choice(["noeviction", "allkeys-lru", "allkeys-lfu"])
    with running(NEWEST, **{"maxmemory-policy": policy}) as origin:
        expiring: list[tuple[int, bytes]] = []
        for number in range(200):
            name, database = b"%d" % number + b"x" * random.choice([0, 70]), random.choice([0, 1, 15])
            expiry = [("PEXPIREAT", name, FAR_FUTURE_MS)] if random.random() < 0.3 else []
            origin.write(*random_key(random, name), *expiry, database=database)
            if random.random() < 0.1:
                expiring.append((database, name))
        expected = {key: value for key, value in origin.contents().items() if key not in expiring}
        origin.on_all(("DEBUG", "SET-ACTIVE-EXPIRE", 0))
        for database, name in expiring:
            origin.write(("PEXPIRE", name, 1), database=database)
        file = save(origin.first, pod.storage / FILE)
    whole = file.read_bytes()
    truncated = [whole[: random.randrange(9, len(whole))] for _ in range(3)] + [whole[: -random.randint(1, 9)]]
    extended = [whole + random.randbytes(random.randint(1, 100)), whole + whole]
    for damaged, reason in [(one, "truncated") for one in truncated] + [(one, "continues after") for one in extended]:
        file.write_bytes(damaged)
        assert reason in refusal(pod, scratch, target).what
    file.write_bytes(whole)
    assert pod.run(*RESTORE, into=target, scratch=scratch).result == {
        "copiedKeys": len(expected),
        "warnings": [f"omitted {len(expiring)} of the origin's 200 keys, which had expired"],
    }
    assert target.contents() == expected


@pytest.mark.core
def test_aof_with_a_preamble_is_refused(pod: JobPod, scratch: ScratchServer, target: Servers) -> None:
    (pod.storage / FILE).write_bytes(dumps.REDIS_6_AOF)
    assert "is an append-only file" in refusal(pod, scratch, target).what


def test_dump_that_the_remedy_gets_from_an_aof_is_restored(
    pod: JobPod, scratch: ScratchServer, target: Servers, tmp_path: Path
) -> None:
    (tmp_path / "appendonly.aof").write_bytes(dumps.REDIS_6_AOF)
    with running(NEWEST, appendonly="yes", dir=str(tmp_path)) as loaded:
        run_cli(loaded, "--rdb", str(pod.storage / FILE))
    assert pod.run(*RESTORE, into=target, scratch=scratch).result == {"copiedKeys": 100, "warnings": []}


def test_base_file_of_an_aof_is_refused(pod: JobPod, scratch: ScratchServer, target: Servers) -> None:
    with running(NEWEST, appendonly="yes") as origin:
        origin.write(("SET", "in the base", 1))
        execute(origin.first, ("BGREWRITEAOF",))
        wait_until(lambda: info(origin.first)["aof_rewrite_in_progress"] == "0")
        origin.write(("DEL", "in the base"))
        (base,) = (origin.first.directory / "appendonlydir").glob("*.base.rdb")
        (pod.storage / FILE).write_bytes(base.read_bytes())
    assert "only the base file" in refusal(pod, scratch, target).cause


@pytest.mark.parametrize(
    ("in_bucket", "directory"), [(False, "appendonlydir"), (False, "renamed"), (True, "appendonlydir")]
)
def test_dump_beside_a_newer_aof_is_refused_until_it_is_saved_again(
    pod: JobPod, scratch: ScratchServer, target: Servers, tmp_path: Path, directory: str, *, in_bucket: bool
) -> None:
    with ExitStack() as stack:
        volume = pod.storage
        if in_bucket:
            s3 = stack.enter_context(S3Server(tmp_path / "s3"))
            pod.variables |= s3.variables("exports")
            volume = s3.bucket / "exports"
        (data := volume / "data").mkdir(parents=True)
        options = {"appendonly": "yes", "appendfsync": "always", "appenddirname": directory, "dir": str(data)}
        origin = stack.enter_context(running(NEWEST, **options))
        origin.on_all(("SET", "saved", 1), ("SAVE",), ("SET", "only in the AOF", 1))
        restore = partial(pod.run, "restore", "--rdb", "data/dump.rdb", into=target, scratch=scratch)
        outcome = restore()
        assert (outcome.code, target.contents()) == (EXIT_PERMANENT, {})
        assert f"{directory}/appendonly.aof.1.incr.aof" in outcome.error.cause

        last_write = int(time.time())
        wait_until(lambda: time.time() > last_write + 1.1)
        origin.on_all(("SAVE",))
        assert restore().result["copiedKeys"] == 2


def test_only_an_aof_of_the_same_server_counts(
    pod: JobPod, scratch: ScratchServer, origin: Servers, target: Servers
) -> None:
    save(origin.first, pod.storage / FILE)
    for other in ("other/appendonly.aof", "other/appendonlydir/appendonly.aof.1.incr.aof"):
        (pod.storage / other).parent.mkdir(exist_ok=True)
        (pod.storage / other).write_bytes(dumps.REDIS_6_AOF)
    assert pod.run(*RESTORE, into=target, scratch=scratch).result["copiedKeys"] == FILLED
    (pod.storage / "appendonly.aof").write_bytes(dumps.REDIS_6_AOF)
    assert "appendonly.aof" in refusal(pod, scratch, target).cause


def run_cli(servers: Servers, *arguments: str) -> bytes:
    command = [cli(NEWEST), "-h", servers.first.address, "-p", str(PORT), *arguments]
    environment = {"REDISCLI_AUTH": PASSWORD}
    done = subprocess.run(command, input=b"yes\n" * 3, env=environment, capture_output=True, check=True, timeout=60)
    return done.stdout


def test_dump_that_was_piped_from_the_cli_is_restored(
    pod: JobPod, scratch: ScratchServer, origin: Servers, target: Servers
) -> None:
    """It ends with the delimiter of the transfer."""
    (pod.storage / FILE).write_bytes(run_cli(origin, "--rdb", "-"))
    assert pod.run(*RESTORE, into=target, scratch=scratch).result == {"copiedKeys": FILLED, "warnings": []}


@pytest.mark.parametrize("checksum", ["yes", "no"])
def test_joined_files_are_refused_although_the_reader_stops_at_an_unknown_type(
    pod: JobPod, scratch: ScratchServer, target: Servers, monkeypatch: pytest.MonkeyPatch, checksum: str
) -> None:
    monkeypatch.delitem(rdb._VALUES, LIST_TYPE)
    with running(NEWEST, rdbchecksum=checksum) as origin:
        fill(origin)
        file = save(origin.first, pod.storage / FILE)
    whole = file.read_bytes()
    file.write_bytes(whole + b"*2\r\n$3\r\nDEL\r\n$4\r\nlist\r\n")
    refusal(pod, scratch, target)
    file.write_bytes(whole + whole)
    refusal(pod, scratch, target)


def test_key_that_the_reader_misnames_does_not_count_as_expired(
    pod: JobPod, scratch: ScratchServer, origin: Servers, target: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    origin.write(("SADD", "compressible" * 10, 1))
    store_backup(origin, pod.storage)
    monkeypatch.setattr(rdb_format, "_decompress", lambda _: b"another name")
    assert "not all keys" in pod.run("restore", "--backup", "latest", into=target, scratch=scratch).error.what


@pytest.mark.parametrize("in_bucket", [False, True], ids=["PVC", "bucket"])
def test_directory_with_the_dumps_of_a_cluster_is_refused(
    pod: JobPod, scratch: ScratchServer, target: Servers, tmp_path: Path, *, in_bucket: bool
) -> None:
    with S3Server(tmp_path / "s3") as s3, running(NEWEST, shards=3) as cluster:
        cluster.write(*(("SET", number, number) for number in range(300)))
        pod.variables |= s3.variables("exports") if in_bucket else {}
        for shard, server in enumerate(cluster.primaries):
            save(server, (s3.bucket / "exports" if in_bucket else pod.storage) / FILE / f"{shard}.rdb")
        error = refusal(pod, scratch, target)
    assert "0.rdb, 1.rdb, 2.rdb" in error.cause
    assert "bootstrap.source" in error.remedy


def test_dumps_of_a_cluster_are_imported_through_a_temporary_cluster(
    pod: JobPod, target: Servers, tmp_path: Path
) -> None:
    """The steps of docs/how-to/restore.md#restore-an-rdb-file."""
    keys = 50_000  # `--cluster fix` needs several commands for each slot that has no key.
    with running(NEWEST, shards=3) as lost:
        lost.write(*(("SET", number, number) for number in range(keys)))
        files = [save(server, tmp_path / str(shard) / "dump.rdb") for shard, server in enumerate(lost.primaries)]
    with ExitStack() as stack:
        nodes = [Server(NEWEST, "", new_address(), file.parent, TEMPORARY_NODE) for file in files]
        for node in nodes:
            node.start()
            stack.callback(node.kill)
            node.await_ping()
            execute(node, ("CLUSTER", "MEET", nodes[0].address, PORT, BUS_PORT))
        temporary = Servers(nodes)
        wait_until(lambda: all(b"known_nodes:3" in reply for reply in temporary.on_all(("CLUSTER", "INFO"))))
        wait_until(lambda: all(b"handshake" not in reply for reply in temporary.on_all(("CLUSTER", "NODES"))))
        run_cli(temporary, "--cluster", "fix", f"{nodes[0].address}:{PORT}")
        wait_until(lambda: all(b"slots_ok:16384" in reply for reply in temporary.on_all(("CLUSTER", "INFO"))))
        assert pod.run("restore", *source(temporary), into=target).result["copiedKeys"] == keys


def test_large_key_of_a_redis_8_cluster_arrives_in_pieces(pod: JobPod) -> None:
    (pod.storage / FILE).write_bytes(dumps.REDIS_8_CLUSTER_30_MB)
    relaxed = {"rdb-version-check": "relaxed"}
    with running(NEWEST, maxmemory="64mb", **relaxed) as target, scratch_server(config=relaxed) as scratch:
        assert pod.run(*RESTORE, into=target, scratch=scratch).result["copiedKeys"] >= dumps.KEYS - 1
        assert target.on_all(("LRANGE", "list", 0, -1)) == [[b"x" * 300_000] * 100]
        assert b"cmdstat_rpush" in target.on_all(("INFO", "commandstats"))[0]


def test_file_without_a_checksum_is_restored_as_a_server_loads_it(
    pod: JobPod, scratch: ScratchServer, target: Servers
) -> None:
    (pod.storage / FILE).write_bytes(dumps.REDIS_2)
    with running(NEWEST, dir=str(pod.storage), dbfilename=FILE) as loaded:
        expected = loaded.contents()
    assert pod.run(*RESTORE, into=target, scratch=scratch).result["copiedKeys"] == len(expected) >= dumps.KEYS - 1
    assert target.contents() == expected
