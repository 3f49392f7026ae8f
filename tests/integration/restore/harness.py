"""Real servers as the origin and the target of a restore, and a Job that runs without Kubernetes."""

import io
import os
import shutil
import subprocess
import tempfile
from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

from valkey.crc import key_slot

from tests.dataplane.servers import NEWEST, PORT, REDIS, Server, binary, new_address
from tests.support.certificates import Authority
from tests.support.process_logs import LOGS
from tests.support.timeouts import TIMEOUT_S, wait_until
from valkeyctl.backup import bootstrap, main, sources
from valkeyctl.backup.creation.create import BackupRun
from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.job import Job
from valkeyctl.backup.manifest import Creator, Manifest, read_manifest
from valkeyctl.backup.names import ViaFile
from valkeyctl.backup.report import Record, RecordType, Reporter, parse_record
from valkeyctl.backup.scratch import CONFIG_FILE, ENVIRONMENT, server_config
from valkeyctl.backup.storage import DirectoryStorage
from valkeyctl.dataplane.auth import acl
from valkeyctl.dataplane.cluster.slots.layout import equal_layout
from valkeyctl.dataplane.connection.client import Credentials
from valkeyctl.dataplane.connection.wire import RawErrorReply, ServerConnection
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.model import Endpoint, Member

PASSWORD = "two words\n"  # noqa: S105 - a test password
BACKUP = "20261130-030000-4f9c"
CREATOR = Creator("test", "sessions", "owner")
LIBRARY = "#!lua name=greetings\nredis.register_function('hello', function() return 'hello' end)"
#: An expiration time in the year 2096, in milliseconds.
FAR_FUTURE_MS = 4_000_000_000_123
#: The number of keys that `fill` writes.
FILLED = 3010
TLS_PORT = PORT + 1
READER = ("--source-user", "reader")

Command = Sequence[str | int | bytes]


def execute(server: Server, *commands: Command, database: int = 0) -> list[Any]:
    """Run commands as `default`, and return their raw replies. None of them may fail."""
    with ServerConnection(server.address, PORT, TIMEOUT_S) as connection:
        assert connection.authenticate(PASSWORD.encode()) is None
        replies = connection.execute(("SELECT", database), *commands)
    assert [reply for reply in replies if isinstance(reply, RawErrorReply)] == []
    return replies[1:]


def info(server: Server, *sections: str) -> dict[str, str]:
    """Return the fields of `INFO`."""
    return parse_info(execute(server, ("INFO", *sections))[0])


@dataclass
class Servers:
    """A standalone primary or the primaries of a cluster, in the order of their slots, and any replicas."""

    primaries: list[Server]
    replicas: list[Server] = field(default_factory=list[Server])

    @property
    def first(self) -> Server:
        return self.primaries[0]

    def on_all(self, *commands: Command) -> list[Any]:
        """Run commands on every primary, and return the reply of each to the last one."""
        return [execute(server, *commands)[-1] for server in self.primaries]

    def write(self, *commands: Command, database: int = 0) -> None:
        """Run each command on the primary of its first argument, or for `XGROUP` and `XREADGROUP` of its stream."""
        for server, slots in zip(self.primaries, equal_layout(len(self.primaries)), strict=True):
            execute(server, *(each for each in commands if key_slot(_key_of(each)) in slots), database=database)

    def contents(self) -> dict[tuple[int, bytes], object]:
        """Return the expiration time and the value of each key, by database and name."""
        return {name: value for server in self.primaries for name, value in contents_of(server).items()}


def _key_of(command: Command) -> bytes:
    key = command[{"XGROUP": 2, "XREADGROUP": -2}.get(str(command[0]), 1)]
    return key if isinstance(key, bytes) else str(key).encode()


#: For each type, the commands that read a whole value. `...` stands for the key.
_READS: Mapping[bytes, Sequence[tuple[Any, ...]]] = {
    b"string": [("GET", ...)],
    b"list": [("LRANGE", ..., 0, -1)],
    b"set": [("SMEMBERS", ...)],
    b"zset": [("ZRANGE", ..., 0, -1, "WITHSCORES")],
    b"hash": [("HGETALL", ...)],
    b"stream": [("XRANGE", ..., "-", "+"), ("XPENDING", ..., "workers")],
}


def contents_of(server: Server) -> dict[tuple[int, bytes], object]:
    """Return the keys of one server, read with the commands of their types instead of `DUMP`."""
    contents: dict[tuple[int, bytes], object] = {}
    for database in Dataset.from_info([info(server)]).databases:
        (keys,) = execute(server, ("KEYS", "*"), database=database)
        types = execute(server, *(("TYPE", key) for key in keys), database=database)
        reads = [[("PEXPIRETIME", ...), *_READS[kind]] for kind in types]
        commands = [
            [key if word is ... else word for word in read]
            for key, each in zip(keys, reads, strict=True)
            for read in each
        ]
        replies = iter(execute(server, *commands, database=database))
        for key, kind, each in zip(keys, types, reads, strict=True):
            expiry, *value = (next(replies) for _ in each)
            if kind in {b"set", b"hash"}:  # Their order differs between servers.
                value = sorted(value[0] if kind == b"set" else zip(value[0][::2], value[0][1::2], strict=True))
            contents[database, key] = (expiry, kind, value)
    return contents


def fill(servers: Servers) -> None:
    """Write `FILLED` keys of all types and encodings to database 0, and a function library."""
    servers.write(
        *(("SET", f"key:{number}", f"value {number}") for number in range(2000)),
        *(("SET", f"session:{number}", number, "PXAT", FAR_FUTURE_MS + number) for number in range(1000)),
        ("SET", b"\x00\xff{\r\n}\x80%b", b"\r\n-ERR \x00"),
        ("SET", "", ""),
        ("HSET", "small hash", "field", "value"),
        ("HSET", "large hash", *(word for number in range(2000) for word in (f"field {number}", "x" * 100))),
        ("RPUSH", "list", *range(1000)),
        ("PEXPIREAT", "list", FAR_FUTURE_MS),
        ("SADD", "set", "a", "b", 3),
        ("ZADD", "sorted set", 1.5, "a", "-inf", "b"),
        ("PFADD", "hyperloglog", *range(100)),
        ("SETBIT", "bitmap", 3_000_000 * 8, 1),
        ("XADD", "stream", "1-1", "field", "value"),
        ("XGROUP", "CREATE", "stream", "workers", 0),
        ("XREADGROUP", "GROUP", "workers", "consumer", "STREAMS", "stream", ">"),
    )
    servers.on_all(("FUNCTION", "LOAD", LIBRARY))


@contextmanager
def running(version: str, shards: int = 0, replicas: int = 0, **options: str) -> Iterator[Servers]:
    """Run a cluster with `shards` primaries, or for 0 a standalone primary. The first has `replicas`.

    The servers have the product's users `_restore` and `_backup`. `default` is unrestricted.
    """
    with ExitStack() as stack:
        started: list[Server] = []
        for _ in range(max(shards, 1) + replicas):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            address = new_address()
            directives = {"requirepass": PASSWORD, "masterauth": PASSWORD, "cluster-announce-hostname": "", **options}
            started.append(Server(version, "servers.test", address, directory, directives, cluster_mode=shards > 0))
            started[-1].start()
            stack.callback(started[-1].kill)
        for server in started:
            server.await_ping()
            for user in (acl.RESTORE,) if version == REDIS else (acl.RESTORE, acl.BACKUP):
                rules = acl.server_rules(cluster=shards > 0)[user]
                execute(server, ("ACL", "SETUSER", user, "on", "sanitize-payload", f">{PASSWORD}", *rules))
        servers = Servers(started[: max(shards, 1)], started[max(shards, 1) :])
        if shards:
            _form_cluster(servers)
        for replica in servers.replicas:
            if shards:
                (first,) = execute(servers.first, ("CLUSTER", "MYID"))
                wait_until(lambda replica=replica, first=first: first in execute(replica, ("CLUSTER", "NODES"))[0])
                execute(replica, ("CLUSTER", "REPLICATE", first))
            else:
                execute(replica, ("REPLICAOF", servers.first.address, PORT))
            wait_until(lambda replica=replica: info(replica)["master_link_status"] == "up")
        wait_until(lambda: execute(servers.first, ("INFO", "replication"))[0].count(b"state=online") == replicas)
        yield servers


def _form_cluster(servers: Servers) -> None:
    for server, slots in zip(servers.primaries, equal_layout(len(servers.primaries)), strict=True):
        execute(server, ("CLUSTER", "ADDSLOTSRANGE", *slots.bounds))
    own_line = execute(servers.first, ("CLUSTER", "NODES"))[0].decode()
    port, _, bus_port = own_line.split()[1].partition(",")[0].rpartition(":")[2].partition("@")
    for server in (*servers.primaries[1:], *servers.replicas):
        execute(server, ("CLUSTER", "MEET", servers.first.address, port, bus_port))
    healthy = (b"cluster_state:ok", b"cluster_slots_ok:16384")
    wait_until(lambda: all(line in reply for reply in servers.on_all(("CLUSTER", "INFO")) for line in healthy))


@dataclass
class ScratchServer:
    """A scratch server with the product's config file."""

    directory: Path
    process: subprocess.Popen[bytes]


@contextmanager
def scratch_server(
    version: str = NEWEST, config: Mapping[str, str] | None = None, modules: Sequence[Sequence[str]] = ()
) -> Iterator[ScratchServer]:
    """Run a scratch server. Its directory is not under `tmp_path`, which is too long for a Unix socket."""
    with tempfile.TemporaryDirectory() as directory:
        config_file = Path(directory, CONFIG_FILE)
        config_file.write_text(server_config(config or {}, modules, directory))
        environment = {**os.environ, **ENVIRONMENT}
        with (
            tempfile.NamedTemporaryFile(prefix="scratch-", suffix=".log") as log,
            subprocess.Popen([binary(version), config_file], stdout=log, env=environment) as process,
        ):
            LOGS.keep(Path(log.name))
            try:
                yield ScratchServer(Path(directory), process)
            finally:
                process.kill()


def save(server: Server, file: Path) -> Path:
    """Save the server's dataset as `file`, and return that path."""
    execute(server, ("SAVE",))
    file.parent.mkdir(parents=True, exist_ok=True)
    return Path(shutil.move(server.directory / "dump.rdb", file))


def endpoints_of(members: Sequence[Server], port: int = PORT) -> dict[Member, Endpoint]:
    """Return an endpoint for each server, as the first member of a shard of its own."""
    return {
        Member(index, 0): Endpoint(Member(index, 0), f"target-{index}", server.host, server.address, port)
        for index, server in enumerate(members)
    }


def store_backup(
    servers: Servers, directory: Path, name: str = BACKUP, via_file: ViaFile = ViaFile.NONE, **encoding: str
) -> Manifest:
    """Back up the primaries as the product does, and rename the backup to `name`."""
    access = sources.Servers(lambda: endpoints_of(servers.primaries), lambda: Credentials(password=PASSWORD))
    storage = DirectoryStorage(directory)
    manifest = BackupRun(
        access, storage, Reporter(io.StringIO()), CREATOR, "cluster", encoding, via_file=via_file
    ).run()
    (directory / manifest.name).rename(directory / name)
    return read_manifest(storage, name)


@dataclass(frozen=True)
class LocalJob(Job):
    """A Job whose instance consists of local servers."""

    members: Sequence[Server] = ()
    port: int = PORT

    def endpoints(self) -> Mapping[Member, Endpoint]:
        return endpoints_of(self.members, self.port)

    def creator(self) -> Creator:
        return replace(CREATOR, namespace=self.variables.get("POD_NAMESPACE", CREATOR.namespace))


@dataclass(frozen=True)
class Outcome:
    """The exit code and the log of a Job."""

    code: int
    log: str

    @property
    def records(self) -> list[Record]:
        return [record for line in self.log.splitlines() if (record := parse_record(line))]

    @property
    def result(self) -> dict[str, Any]:
        assert self.code == 0, self.log
        return self.records[-1].result

    @property
    def error(self) -> ValkeyctlError:
        assert self.records[-1].type is RecordType.ERROR, self.log
        assert self.records[-1].error.remedy
        return self.records[-1].error


def _restore_without_record(job: Job, args: Namespace) -> dict[str, object]:
    copy = bootstrap.copy_origin(job, args, lambda _: None)
    return {"copiedKeys": copy.keys, "warnings": copy.warnings}


@dataclass
class JobPod:
    """The volumes and the environment of a Job's Pod, in `root`."""

    root: Path
    variables: dict[str, str] = field(default_factory=dict[str, str])

    def __post_init__(self) -> None:
        for directory in (self.storage, self.source_secrets, self.root / "system"):
            directory.mkdir()
        (self.source_secrets / "password").write_text(PASSWORD)
        for user in (acl.RESTORE, acl.BACKUP):
            (self.root / "system" / user).write_text(PASSWORD)
        self.variables |= {
            "STORAGE_URL": str(self.storage),
            "VALKEY_USER": acl.RESTORE,
            "VALKEY_SYSTEM_SECRET": str(self.root / "system"),
            "VALKEY_SOURCE_SECRETS": str(self.source_secrets),
        }

    @property
    def storage(self) -> Path:
        return self.root / "backups"

    @property
    def source_secrets(self) -> Path:
        return self.root / "source"

    def run(
        self, *arguments: str, into: Servers | None = None, scratch: ScratchServer | None = None, port: int = PORT
    ) -> Outcome:
        """Run a subcommand here. `restore` is `bootstrap` without its record, and `port` that of the servers `into`."""
        log = io.StringIO()
        variables = self.variables | ({"SCRATCH_DIR": str(scratch.directory)} if scratch else {})
        members = [*into.replicas, *into.primaries] if into else []
        words = ("bootstrap", "--origin=any", *arguments[1:]) if arguments[0] == "restore" else arguments
        with patch.object(bootstrap, "_bootstrap", _restore_without_record):
            code = main.run(words, LocalJob(variables, Reporter(log), members, port))
        assert PASSWORD.strip() not in log.getvalue()
        return Outcome(code, log.getvalue())


def add_reader(servers: Servers, *rules: str) -> None:
    """Add a user with only the documented permissions."""
    commands = (f"+{command}" for command in acl.SOURCE_COMMANDS)
    servers.on_all(("ACL", "SETUSER", "reader", "on", f">{PASSWORD}", "~*", *commands, *rules))


def tls_options(authority: Authority, name: str) -> dict[str, str]:
    certificate, key = authority.pair(name)
    files = {"tls-cert-file": certificate, "tls-key-file": key, "tls-ca-cert-file": authority.ca}
    return {"tls-port": str(TLS_PORT), **{directive: str(path) for directive, path in files.items()}}


def source(servers: Servers, port: int = PORT) -> tuple[str, ...]:
    """Return the arguments that name running servers as the origin."""
    return "--source", servers.first.address, "--source-port", str(port)
