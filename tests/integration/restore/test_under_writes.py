"""A full sync and a backup give an exact copy while every kind of key is being changed.

The servers have the component's method of saving: a fork or, from Valkey 9.2 on, a thread.
"""

import random
import threading
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.dataplane.servers import PORT, Server
from tests.integration.restore.harness import (
    BACKUP,
    Command,
    JobPod,
    Servers,
    execute,
    fill,
    info,
    running,
    scratch_server,
    store_backup,
)
from tests.support.core import each_version
from tests.support.timeouts import wait_until
from valkey_components.config.forkless import forkless_defaults
from valkey_components.config.versions import image_of, is_at_least
from valkeyctl.agent.server.datadir import read_data
from valkeyctl.backup.names import ViaFile
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.rdb import RdbFile

pytestmark = [pytest.mark.core, pytest.mark.slow]

NAMES = 1500
DATABASES = (0, 3)
MIN_BATCHES = 5
_SCRIPT = "server.call('APPEND', KEYS[1], server.call('INCR', KEYS[2]))"


def options(version: str) -> dict[str, str]:
    """Return the directives of a server whose saves take some seconds."""
    return {**forkless_defaults(image_of(version), {}), "rdb-key-save-delay": "50", "repl-diskless-sync-delay": "0"}


def changes(version: str, one: int, other: int) -> Iterator[Command]:
    """Yield commands that change keys of every type. Most are not idempotent, and some have several keys."""
    yield ("INCR", f"counter:{one}")
    yield ("APPEND", f"string:{one}", "x" * 600)
    yield ("RPUSH", f"list:{one}", one, other)
    yield ("LMOVE", f"list:{one}", f"list:{other}", "LEFT", "RIGHT")
    yield ("SADD", f"set:{one}", f"member {other}")
    yield ("SUNIONSTORE", f"union:{other}", f"set:{one}", f"set:{other}")
    yield ("ZINCRBY", f"sorted:{one}", "1.5", other)
    yield ("HINCRBY", f"hash:{one}", other, 1)
    yield ("XADD", f"stream:{one}", "*", "field", other)
    yield ("COPY", f"hash:{one}", f"copy:{other}", "DB", 3, "REPLACE")
    yield ("SET", f"moved:{one}", other, "EX", 3600)
    yield ("RENAME", f"moved:{one}", f"moved:{other}")
    yield ("MOVE", f"moved:{other}", 5)
    yield ("UNLINK", f"string:{other}")
    yield ("EVAL", _SCRIPT, 2, f"string:{one}", f"counter:{other}")
    if is_at_least(image_of(version), 9, 2):
        yield ("PHSET", f"paths:{one}", f"/a/{other}", "FIELDS", 2, "field", one, "other", other)


@contextmanager
def origin_of(version: str) -> Generator[Servers]:
    with running(version, **options(version)) as origin:
        fill(origin)
        for database in DATABASES:
            commands = (command for one in range(NAMES // 3) for command in changes(version, 3 * one, one))
            execute(origin.first, *commands, database=database)
        yield origin


@contextmanager
def changing(version: str, server: Server) -> Generator[None]:
    """Change random keys from the start of the server's next save until the end of the block."""
    done = threading.Event()
    numbers = random.Random(1)  # noqa: S311 - no secret

    def write() -> int:
        wait_until(lambda: info(server, "persistence")["rdb_bgsave_in_progress"] == "1")
        batches = 0
        while not done.wait(0.005):
            pairs = [(numbers.randrange(NAMES), numbers.randrange(NAMES)) for _ in range(10)]
            execute(server, *(command for pair in pairs for command in changes(version, *pair)))
            batches += info(server, "persistence")["rdb_bgsave_in_progress"] == "1"
        return batches

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        assert writer.result() >= MIN_BATCHES, "the writes must overlap the save"


def digest(server: Server) -> bytes:
    return execute(server, ("DEBUG", "DIGEST"))[0]


def has_forked(server: Server) -> bool:
    return info(server, "stats")["total_forks"] != "0"


@each_version
@pytest.mark.parametrize("load", ["on-empty-db", "disabled"], ids=["from the socket", "from a file"])
def test_replica_equals_its_primary(version: str, load: str) -> None:
    is_forkless = bool(forkless_defaults(image_of(version), {}))
    with origin_of(version) as origin, running(version, **options(version), **{"repl-diskless-load": load}) as other:
        primary, replica = origin.first, other.first
        with changing(version, primary):
            execute(replica, ("REPLICAOF", primary.address, PORT))
            wait_until(lambda: info(replica)["master_link_status"] == "up")
        wait_until(lambda: info(replica)["master_repl_offset"] == info(primary)["master_repl_offset"])
        assert digest(replica) == digest(primary)
        assert (info(primary)["sync_full"], has_forked(primary)) == ("1", not is_forkless)
        if load == "disabled":
            stored = read_data(replica.directory, appendonly=False, always=False)
            assert (stored.replication_id, stored.offset is None) == (info(primary)["master_replid"], False)
        if load == "disabled" and is_forkless:
            with pytest.raises(PermanentError, match="forkless full sync"):
                list(RdbFile((replica.directory / "dump.rdb").read_bytes()).batches(1 << 20))


@each_version
@pytest.mark.parametrize("via_file", [ViaFile.NONE, ViaFile.ALL])
def test_restored_backup_equals_the_data_at_its_start(version: str, via_file: ViaFile, pod: JobPod) -> None:
    is_forkless = bool(forkless_defaults(image_of(version), {})) and via_file is ViaFile.ALL
    with origin_of(version) as origin:
        expected = digest(origin.first)
        with changing(version, origin.first):
            store_backup(origin, pod.storage, via_file=via_file)
        assert digest(origin.first) != expected
        assert has_forked(origin.first) is not is_forkless
    with scratch_server(version) as scratch, running(version) as target:
        assert pod.run("verify", scratch=scratch).result["backup"] == BACKUP
        assert pod.run("restore", "--backup", BACKUP, into=target, scratch=scratch).result["warnings"] == []
        assert digest(target.first) == expected
