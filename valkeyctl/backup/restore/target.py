"""The instance that a restore fills: the discovery of its primaries, and pipelined writes to them."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from valkey.crc import key_slot

from valkeyctl.backup.connection import Connection, RejectedError, UnavailableError
from valkeyctl.backup.dataset import MORE_MEMORY, missing_database
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.reader import Entry
from valkeyctl.dataplane.auth.acl import NO_EVICT
from valkeyctl.dataplane.cluster.parse import CLUSTER_NODES, node_table
from valkeyctl.dataplane.cluster.slots.layout import SLOTS, SlotSet, coverage_problem
from valkeyctl.dataplane.connection.client import Command, Credentials
from valkeyctl.dataplane.info import listed_replicas
from valkeyctl.dataplane.model import Endpoint

REPLICA_LAG_BYTES = 32 << 20
"""The bytes after which a primary's replicas may catch up. One that exceeds its output buffer would resynchronize."""
REPLICA_WAIT_MS = 5000

_RESTORE = b"*6\r\n$7\r\nRESTORE\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$7\r\nREPLACE\r\n$6\r\nABSTTL\r\n"
_CHECK_STATUS = "Check the instance with `valkeyctl status`, and run `pulumi up` again."
_VALUE_REMEDY = (
    "If the data is from a newer server, use a newer version for the instance, or set `config.rdb-version-check: "
    "relaxed`, which data from Redis 7.4 and later always needs. If it contains the data of a module, add that module. "
    "If a value is very large, increase `config.proto-max-bulk-len` and `config.client-query-buffer-limit`."
)


@dataclass(frozen=True)
class Primary:
    """A primary of the instance. Outside a cluster, it has all slots."""

    endpoint: Endpoint
    slots: SlotSet


@dataclass(frozen=True)
class Instance:
    """The instance to restore into. Both functions are called repeatedly, because Pods and passwords can change."""

    endpoints: Callable[[], Iterable[Endpoint]]
    credentials: Callable[[], Credentials]

    def discover(self) -> list[Primary]:
        """Return the primaries. Raises UnavailableError unless each slot has exactly one that is reachable."""
        primaries: list[Primary] = []
        unreachable = ""
        for endpoint in self.endpoints():
            try:
                with self._connect(endpoint) as member:
                    if slots := _served_slots(member):
                        primaries.append(Primary(endpoint, slots))
            except UnavailableError as error:
                unreachable = error.problem
        if coverage_problem(tuple(primary.slots for primary in primaries)):
            pods = ", ".join(primary.endpoint.pod for primary in primaries) or "none"
            raise UnavailableError(
                "the instance does not have exactly one primary for each shard",
                cause=unreachable or f"the primaries are: {pods}",
                remedy=_CHECK_STATUS,
            )
        return primaries

    @contextmanager
    def connect(self, primaries: Sequence[Primary]) -> Generator[Target]:
        """Yield connections to the primaries. Raises UnavailableError."""
        with ExitStack() as stack:
            yield Target([(stack.enter_context(self._connect(each.endpoint)), each.slots) for each in primaries])

    @contextmanager
    def _connect(self, endpoint: Endpoint) -> Generator[Connection]:
        login = self.credentials()
        with Connection.open(
            endpoint.pod,
            endpoint.address,
            endpoint.port,
            tls=login.tls,
            server_name=endpoint.host,
            remedy=_CHECK_STATUS,
        ) as connection:
            try:
                connection.call(("AUTH", login.user or "", login.password or ""))
            except RejectedError as error:
                # After a rotation, the kubelet needs a moment to update the mounted password.
                raise UnavailableError(
                    f"{endpoint.pod} rejected the password of {login.user}", cause=error.cause, remedy=_CHECK_STATUS
                ) from error
            connection.call(NO_EVICT)
            yield connection


def _served_slots(member: Connection) -> SlotSet:
    info = member.info()
    if info["role"] != "master":
        return SlotSet()
    # Unlike the addresses in the node table, which may be external ones, a node's own slots are always usable.
    return node_table(member.call(CLUSTER_NODES).decode())[0].slots if info["cluster_enabled"] == "1" else SlotSet.all()


class _Pipeline:
    """The `RESTORE` commands for one primary. A batch is confirmed only after the next one has been sent."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.queued: list[bytes] = []
        self._unconfirmed = 0
        self._unreplicated_bytes = 0

    def send(self) -> None:
        """Send the queued commands, and confirm the earlier ones."""
        commands = b"".join(self.queued)
        self.connection.send(commands)
        self.connection.expect_ok(self._unconfirmed)
        self._unconfirmed = len(self.queued)
        self.queued.clear()
        self._unreplicated_bytes += len(commands)
        if self._unreplicated_bytes > REPLICA_LAG_BYTES:
            self.finish()

    def finish(self) -> None:
        """Confirm all commands, and give the connected replicas `REPLICA_WAIT_MS` to apply them."""
        self.connection.expect_ok(self._unconfirmed)
        if self._unreplicated_bytes:
            replicas = sum(replica.online for replica in listed_replicas(self.connection.info()))
            self.connection.call(("WAIT", replicas, REPLICA_WAIT_MS))
        self._unconfirmed = self._unreplicated_bytes = 0


class Target:
    """Open connections to all primaries. All methods are idempotent, and raise UnavailableError or PermanentError."""

    def __init__(self, primaries: Sequence[tuple[Connection, SlotSet]]) -> None:
        self._pipelines = [_Pipeline(connection) for connection, _ in primaries]
        self._queue_of_slot: list[list[bytes]] = [[]] * SLOTS
        for pipeline, (_, slots) in zip(self._pipelines, primaries, strict=True):
            for first, last in slots.ranges:
                self._queue_of_slot[first : last + 1] = [pipeline.queued] * (last + 1 - first)

    def info(self) -> list[dict[str, str]]:
        """Return the `INFO` fields of each primary."""
        return [pipeline.connection.info() for pipeline in self._pipelines]

    def discard(self) -> None:
        """Delete all keys and functions."""
        self._call_on_all(("FLUSHALL", "SYNC"))
        self._call_on_all(("FUNCTION", "FLUSH", "SYNC"))

    def select(self, database: int) -> None:
        """Select the database for the following keys."""
        try:
            self._call_on_all(("SELECT", database))
        except RejectedError as error:
            raise missing_database(database, error.cause) from error

    def restore_functions(self, payload: bytes) -> None:
        """Load a reply to `FUNCTION DUMP` on every primary, because a cluster does not propagate functions."""
        with _explaining_rejections("the functions"):
            self._call_on_all(("FUNCTION", "RESTORE", payload, "REPLACE"))

    def restore_keys(self, batches: Iterable[list[Entry]]) -> None:
        """Write the keys to the primaries of their slots, replacing existing ones, and wait for the replicas."""
        sharded, queues = len(self._pipelines) > 1, self._queue_of_slot
        for batch in batches:
            for key, expires_at, payload in batch:
                expiry = b"%d" % expires_at
                command = _RESTORE % (len(key), key, len(expiry), expiry, len(payload), payload)
                queues[key_slot(key) if sharded else 0].append(command)
            with _explaining_rejections("a key"):
                for pipeline in self._pipelines:
                    if pipeline.queued:
                        pipeline.send()
        with _explaining_rejections("a key"):
            for pipeline in self._pipelines:
                pipeline.finish()

    def _call_on_all(self, command: Command) -> None:
        for pipeline in self._pipelines:
            pipeline.connection.call(command)


@contextmanager
def _explaining_rejections(what: str) -> Generator[None]:
    try:
        yield
    except RejectedError as error:
        if error.code == "OOM":
            raise PermanentError(f"{error.server} is full", cause=error.cause, remedy=MORE_MEMORY) from error
        if error.code == "MISCONF":
            raise PermanentError(
                f"{error.server} cannot write to its volume", cause=error.cause, remedy="Increase `persistence.size`."
            ) from error
        raise PermanentError(f"{error.server} rejected {what}", cause=error.cause, remedy=_VALUE_REMEDY) from error
