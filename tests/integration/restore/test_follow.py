"""The Job that follows a source, on real servers. tests/integration/restore/test_cutover.py has the side of `up`."""

import random
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from valkey.crc import key_slot

from tests.dataplane.servers import NEWEST, PORT, REDIS, Server
from tests.integration.restore.following import TRACKING_RULES, FollowJob, repeating
from tests.integration.restore.harness import (
    FAR_FUTURE_MS,
    FILLED,
    LIBRARY,
    PASSWORD,
    READER,
    TLS_PORT,
    Command,
    JobPod,
    Servers,
    add_reader,
    endpoints_of,
    execute,
    fill,
    info,
    running,
    source,
    tls_options,
)
from tests.support.certificates import Authority
from tests.support.timeouts import TIMEOUT_S, wait_until
from tests.unit.kube.fake_api import FakeApi
from valkeyctl.backup.follow.cutover import Cutover, MismatchError
from valkeyctl.backup.follow.mirror import Mirror, Sides, open_mirror
from valkeyctl.backup.follow.rules import command_calls
from valkeyctl.backup.follow.shard import SourceShard
from valkeyctl.backup.restore.source import Source
from valkeyctl.backup.restore.target import Instance
from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.model import Address
from valkeyctl.kube.records.follow import Goal, write_follow_request


def random_commands(rng: random.Random) -> list[Command]:
    """Return a write or a transaction, all of whose keys are in one slot."""
    tag = f"{{{rng.randrange(60)}}}"

    def key(kind: str = "") -> str:
        return f"{tag}{kind or rng.choice('slehz')}{rng.randrange(4)}"

    value = rng.randbytes(rng.choice((1, 8, 100)))
    member = rng.randrange(300)
    stream = key("x")
    writes: list[list[Command]] = [
        [("SET", key("s"), value)],
        [("SET", key("s"), value, "PX", rng.randrange(1, 200))],
        [("APPEND", key("s"), value)],
        [("RPUSH", key("l"), value, value)],
        [("LMOVE", key("l"), key("l"), "LEFT", "RIGHT")],
        [("SADD", key("e"), member, value)],
        [("SPOP", key("e"))],
        [("HSET", key("h"), member, value)],
        [("HDEL", key("h"), member)],
        [("ZINCRBY", key("z"), 1.5, member)],
        [("PFADD", key("p"), member)],
        [("XGROUP", "CREATE", stream, "workers", 0, "MKSTREAM"), ("XADD", stream, "*", "field", value)],
        [("XREADGROUP", "GROUP", "workers", f"consumer{member % 3}", "COUNT", 1, "STREAMS", stream, ">")],
        [("PEXPIREAT", key(), FAR_FUTURE_MS + member)],
        [("PERSIST", key())],
        [("DEL", key(), key())],
        [("RENAME", key(), key())],
        [("MULTI",), ("INCR", key("n")), ("DECR", key("n")), ("UNLINK", key()), ("EXEC",)],
        [("EVAL", "redis.call('set', KEYS[1], ARGV[1])", 1, key("s"), value)],
    ]
    return rng.choice(writes)


@dataclass
class Side:
    """Servers whose first primary has a replica."""

    servers: Servers
    is_cluster: bool
    databases: Sequence[int] = (0,)

    def write(self, rng: random.Random, count: int) -> None:
        """Send random writes, of which those to a key of another type fail."""
        commands: list[Command] = []
        for _ in range(count):
            database = 0 if self.is_cluster else rng.choice(self.databases)
            commands += [("SELECT", database), *random_commands(rng)]
        # In a cluster, all but the owner of the slot reject a command.
        for server in self.servers.primaries:
            with ServerConnection(server.address, PORT, TIMEOUT_S) as connection:
                connection.authenticate(PASSWORD.encode())
                connection.execute(*commands)

    def fail_over(self, meanwhile: Callable[[], object]) -> None:
        """Promote the replica, which lacks what its primary has received during `meanwhile`."""
        servers = self.servers
        old, new = servers.first, servers.replicas[0]
        wait_until(lambda: info(new)["master_link_status"] == "up")
        execute(new, ("CONFIG", "SET", "masterauth", "wrong"), ("CLIENT", "KILL", "TYPE", "master"))
        meanwhile()
        execute(new, ("CLUSTER", "FAILOVER", "TAKEOVER") if self.is_cluster else ("REPLICAOF", "NO", "ONE"))
        execute(new, ("CONFIG", "SET", "masterauth", PASSWORD))
        if not self.is_cluster:
            execute(old, ("REPLICAOF", new.address, PORT))
        wait_until(lambda: info(old).get("master_link_status") == "up")
        servers.primaries[0], servers.replicas[0] = new, old


def migrate_slot(giver: Server, taker: Server, slot: int, meanwhile: Callable[[], object]) -> None:
    (giver_id,), (taker_id,) = (execute(server, ("CLUSTER", "MYID")) for server in (giver, taker))
    execute(taker, ("CLUSTER", "SETSLOT", slot, "IMPORTING", giver_id))
    execute(giver, ("CLUSTER", "SETSLOT", slot, "MIGRATING", taker_id))
    if keys := execute(giver, ("CLUSTER", "GETKEYSINSLOT", slot, 1000))[0]:
        execute(giver, ("MIGRATE", taker.address, PORT, "", 0, 5000, "AUTH", PASSWORD, "KEYS", *keys))
    meanwhile()
    for server in (taker, giver):
        execute(server, ("CLUSTER", "SETSLOT", slot, "NODE", taker_id))


@pytest.mark.parametrize(
    ("seed", "version", "source_shards", "target_shards"),
    [
        (1, NEWEST, 0, 2),
        (2, REDIS, 2, 3),
        (3, NEWEST, 3, 0),
        (4, REDIS, 0, 0),
        (5, "8.1", 2, 2),
    ],
)
def test_random_writes_and_faults_leave_equal_copies(
    fake: FakeApi, pod: JobPod, seed: int, version: str, source_shards: int, target_shards: int
) -> None:
    rng = random.Random(seed)  # noqa: S311 - test data
    with running(version, source_shards, 1) as origin, running(NEWEST, target_shards, 1) as target:
        old = Side(origin, source_shards > 0, (0,) if target_shards else (0, 1, 9))
        new = Side(target, target_shards > 0)
        old.write(rng, 3000)
        add_reader(Servers([*origin.primaries, *origin.replicas]), "-@write", *TRACKING_RULES)

        def write() -> None:
            for _ in range(5):
                old.write(rng, 60)
                time.sleep(rng.random() / 20)

        def write_until_copied() -> None:
            write()
            job.ask(Goal.CATCH_UP)

        def kill_job() -> None:
            job.kill()
            write()
            job.start()

        def kill_update() -> None:
            job.ask(Goal.VERIFY)  # Nobody admits the clients, so they return to the source.

        def flush() -> None:
            execute(rng.choice(origin.primaries), (rng.choice(("FLUSHALL", "FLUSHDB")), "ASYNC"))

        def rearrange() -> None:
            if source_shards:
                slot = next(slot for tag in range(60) if (slot := key_slot(b"%d" % tag)) < 5000)
                migrate_slot(origin.first, origin.primaries[1], slot, lambda: time.sleep(0.3))
            elif not target_shards:
                execute(origin.first, ("SWAPDB", 0, 9))

        with FollowJob(fake, pod, (*source(origin), *READER), target) as job:
            faults = [
                kill_job,
                kill_update,
                flush,
                rearrange,
                lambda: old.fail_over(lambda: old.write(rng, 20)),
                lambda: new.fail_over(write_until_copied),
            ]
            rng.shuffle(faults)
            wait_until(lambda: write() or job.passes)
            for fault in faults:
                write()
                fault()
                write()
                job.ask(Goal.VERIFY)
                # After each fault, because the next pass would repair what this one has missed.
                expected = origin.contents()
                assert len(expected) > 50
                assert target.contents() == expected
            assert "differs from the source" not in job.log.read_text()
        assert not any(target.on_all(("ACL", "LOG")))


@contextmanager
def mirror_of(origin: Servers, target: Servers) -> Iterator[Mirror]:
    """Yield a session in this process, which has copied everything."""
    from_source = Source(address=Address(origin.first.address, PORT), password=PASSWORD.encode())
    endpoints = endpoints_of(target.primaries).values()
    writer, reader = (
        Instance(lambda: endpoints, lambda user=user: Credentials(user, PASSWORD), {})
        for user in (acl.RESTORE, acl.BACKUP)
    )
    with open_mirror(Sides(from_source, writer, reader)) as mirror:
        wait_until(lambda: mirror.step() or mirror.current_at)
        yield mirror


@pytest.mark.core
def test_write_during_the_read_of_its_key_is_copied(
    origin: Servers, target: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = SourceShard.read
    writes = [("SET", "key:1", "after the read")]

    def read_and_write(shard: SourceShard, database: int, keys: list[bytes]) -> object:
        entries = read(shard, database, keys)
        if b"key:1" in keys and writes:
            origin.write(writes.pop())
        return entries

    with mirror_of(origin, target) as mirror:
        monkeypatch.setattr(SourceShard, "read", read_and_write)
        origin.write(("SET", "key:1", "before the read"))
        mirror.step()
        mirror.step()
    assert target.on_all(("GET", "key:1")) == [b"after the read"]


@pytest.mark.parametrize("version", [NEWEST, REDIS])
def test_changes_without_a_report_are_copied_at_the_cutover(target: Servers, version: str) -> None:
    with running(version) as origin:
        fill(origin)
        with mirror_of(origin, target) as mirror:
            origin.write(("XACK", "stream", "workers", "1-1"))
            origin.on_all(("FUNCTION", "DELETE", "greetings"), ("FUNCTION", "LOAD", LIBRARY.replace("greet", "bless")))
            execute(origin.first, ("MOVE", "list", 7))
            wait_until(lambda: mirror.step() or Cutover(mirror, 0).attempt())
        assert target.contents() == origin.contents()
        assert [library[1] for library in target.on_all(("FUNCTION", "LIST"))[0]] == [b"blessings"]


@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        (("DEL", "key:7"), "2,008 keys without a TTL instead of 2,009"),
        (("DEL", "session:7"), "1,000 keys with a TTL instead of 1,001"),
        (("SET", "recent", "21"), "another value"),
    ],
)
def test_cutover_finds_a_difference(origin: Servers, target: Servers, damage: Command, cause: str) -> None:
    origin.write(("DEL", "bitmap"))
    with mirror_of(origin, target) as mirror:
        origin.write(("SET", "recent", "12"))
        mirror.step()
        mirror.observe()
        target.write(damage)
        with pytest.raises(MismatchError) as raised:
            Cutover(mirror, 0).attempt()
    assert cause in raised.value.cause


@pytest.mark.parametrize(
    ("version", "limit"), [(NEWEST, "set-max-listpack-entries"), (REDIS, "hash-max-listpack-entries")]
)
def test_reads_that_reorder_small_collections_are_no_difference(target: Servers, version: str, limit: str) -> None:
    """The source has them in hash tables, whose reads continue a rehash. The instance keeps the payload's order."""
    members = [f"member {number}" for number in range(45)]
    pairs = [word for member in members for word in (member, "value")]
    with running(version, **{limit: "0"}) as origin:
        for number in range(20):
            origin.write(*(("SADD", f"set:{number}", member) for member in members[: 5 + 2 * number]))
            origin.write(("HSET", f"hash:{number}", *pairs[: 10 + 4 * number]))
        with mirror_of(origin, target) as mirror:
            for number in range(20):
                origin.write(*(("SISMEMBER", f"set:{number}", member) for member in members))
                origin.write(*(("HGET", f"hash:{number}", member) for member in members))
            assert Cutover(mirror, 0).attempt()
            origin.write(("SADD", "set:0", "new"))
            mirror.step()
            target.write(("SREM", "set:0", "new"), ("SADD", "set:0", "old"))
            with pytest.raises(MismatchError):
                Cutover(mirror, 0).attempt()


@pytest.mark.parametrize("has_source_expired", [False, True])
def test_expiring_fields_are_no_difference(
    origin: Servers, target: Servers, monkeypatch: pytest.MonkeyPatch, *, has_source_expired: bool
) -> None:
    """Each side deletes expired fields at its own pace, also between the last round and the sample."""
    drain = Mirror.drain

    def drain_and_expire(mirror: Mirror) -> None:
        drain(mirror)
        for side in (target, origin) if has_source_expired else (target,):
            side.on_all(("DEBUG", "SET-ACTIVE-EXPIRE", 1))
            wait_until(lambda side=side: info(side.first)["expired_fields"] == "2")

    for side in (origin, target):
        side.on_all(("DEBUG", "SET-ACTIVE-EXPIRE", 0))
    with mirror_of(origin, target) as mirror:
        origin.write(("HSET", "shrinking", "kept", "value"))
        origin.write(*(("HSETEX", key, "PX", 100, "FIELDS", 1, "brief", "value") for key in ("shrinking", "vanishing")))
        mirror.step()
        monkeypatch.setattr(Mirror, "drain", drain_and_expire)
        assert Cutover(mirror, 0).attempt()


def test_expiry_saves_and_reads_do_not_delay_the_cutover(origin: Servers, target: Servers) -> None:
    origin.write(*(("SET", f"brief:{number}", 1, "PX", 500 + 20 * number) for number in range(3000)))
    # The server samples few keys at a time, so it takes a while until it finds an expired one in most cycles.
    wait_until(lambda: int(info(origin.first)["expired_keys"]) >= 50)
    with mirror_of(origin, target) as mirror, repeating(lambda: origin.on_all(("GET", "key:1"))):
        origin.on_all(("SAVE",))
        end = Cutover(mirror, 1.0)
        wait_until(lambda: mirror.step() or end.attempt())
        assert origin.on_all(("EXISTS", "brief:2999")) == [1]


def test_large_key_that_keeps_changing_is_read_rarely(origin: Servers, target: Servers) -> None:
    origin.write(("SET", "large", random.randbytes(5_000_000)))  # noqa: S311 - test data
    with mirror_of(origin, target) as mirror:
        dumps = command_calls(info(origin.first, "commandstats"))["dump"]
        for _ in range(20):
            origin.write(("APPEND", "large", "more"), ("INCR", "small"))
            mirror.step()
        mirror.observe()
        assert command_calls(info(origin.first, "commandstats"))["dump"] == dumps + 20
        assert (mirror.backlog, target.on_all(("GET", "small"))) == (1, [b"20"])
        assert Cutover(mirror, 0).attempt()
    assert target.contents() == origin.contents()


def test_copy_is_kept_if_the_source_restarts_empty(
    fake: FakeApi, pod: JobPod, origin: Servers, target: Servers
) -> None:
    with FollowJob(fake, pod, source(origin), target) as job:
        job.ask(Goal.CATCH_UP)
        origin.on_all(("SAVE",))
        restart(origin.first)
        assert job.ask(Goal.CATCH_UP).keys == FILLED, "a restart with the data is no loss"
        (origin.first.directory / "dump.rdb").unlink()
        restart(origin.first)
        assert "0 keys instead of 3,010" in job.await_answer(job.request(Goal.VERIFY)).loss
        job.kill()
        origin.on_all(("DEBUG", "POPULATE", 2 * FILLED, "refilled"))
        job.start()
        assert job.await_answer(job.request(Goal.CATCH_UP)).loss
    assert target.on_all(("DBSIZE",)) == [FILLED]


def test_copy_is_kept_if_the_source_restarts_from_an_old_rdb(fake: FakeApi, pod: JobPod, target: Servers) -> None:
    """The RDB of a server with a replica has its replication ID, which the restarted server reports as its previous."""
    with running(NEWEST, 0, 1) as origin:
        origin.on_all(("SET", "early", "value"), ("SAVE",))
        fill(origin)
        with FollowJob(fake, pod, source(origin), target) as job:
            job.ask(Goal.CATCH_UP)
            restart(origin.first)
            answer = job.await_answer(job.request(Goal.CATCH_UP))
    assert target.on_all(("DBSIZE",)) == [FILLED + 1]
    assert "1 key instead of 3,011" in answer.loss


def restart(server: Server) -> None:
    server.kill()
    server.start()
    server.await_ping()


def test_source_that_denies_tracking_is_refused(fake: FakeApi, pod: JobPod, origin: Servers, target: Servers) -> None:
    add_reader(origin)
    with FollowJob(fake, pod, (*source(origin), *READER), target) as job:
        failure = job.await_answer(job.request(Goal.CATCH_UP)).failure
        assert failure is not None
        assert ("CLIENT TRACKING" in failure.what, "+client|tracking" in failure.remedy) == (True, True)
        assert target.on_all(("DBSIZE",)) == [0]
        add_reader(origin, *TRACKING_RULES)
        assert job.ask(Goal.CATCH_UP).keys == FILLED


def test_frozen_job_writes_nothing_after_the_cutover(
    fake: FakeApi, pod: JobPod, origin: Servers, target: Servers
) -> None:
    with FollowJob(fake, pod, source(origin), target) as job:
        job.ask(Goal.VERIFY)
        assert job.process is not None
        job.process.send_signal(signal.SIGSTOP)
        write_follow_request(*job.scope, None)
        target.on_all(("CLIENT", "KILL", "USER", acl.RESTORE), ("SET", "key:1", "by a new client"))
        origin.write(("SET", "key:1", "by a forgotten client"))
        job.process.send_signal(signal.SIGCONT)
        assert job.process.wait(TIMEOUT_S) == 0
    assert target.on_all(("GET", "key:1")) == [b"by a new client"]


def test_copy_continues_without_the_api_server(fake: FakeApi, pod: JobPod, origin: Servers, target: Servers) -> None:
    with FollowJob(fake, pod, source(origin), target) as job:
        job.ask(Goal.CATCH_UP)
        fake.fault = lambda _method, _path: 503
        for number in range(3):
            origin.write(("SET", "key:1", number))
            wait_until(lambda number=number: target.on_all(("GET", "key:1")) == [b"%d" % number])
        fake.fault = lambda _method, _path: None
        assert (job.ask(Goal.CATCH_UP).keys, job.passes, job.report.obstacle) == (FILLED, 1, "")


def test_tls_source(fake: FakeApi, pod: JobPod, target: Servers, tmp_path: Path) -> None:
    authority = Authority(tmp_path / "old")
    for name, text in authority.secret("client").items():
        (pod.source_secrets / name).write_text(text)
    with running(NEWEST, 2, **tls_options(authority, "redis.old"), **{"tls-cluster": "yes"}) as origin:
        fill(origin)
        arguments = (*source(origin, TLS_PORT), "--source-tls", "--source-server-name", "redis.old")
        with FollowJob(fake, pod, arguments, target) as job:
            job.ask(Goal.CATCH_UP)
            origin.write(("SET", "late", "value"), ("DEL", "key:1"))
            job.ask(Goal.VERIFY)
            assert job.passes == 1
        assert target.contents() == origin.contents()
