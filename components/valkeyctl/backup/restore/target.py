"""The instance that a restore fills: the discovery of its primaries, and pipelined writes to them."""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

from valkey.crc import key_slot

from valkeyctl.backup.connection import REPLY_TIMEOUT_S, Connection, RejectedError, UnavailableError, encode
from valkeyctl.backup.dataset import missing_database
from valkeyctl.backup.restore.pieces import PIECE_BYTES
from valkeyctl.backup.restore.pipeline import Pipeline, explaining_rejections
from valkeyctl.backup.restore.reader import BATCH_BYTES, Entry
from valkeyctl.dataplane.auth.acl import NO_EVICT
from valkeyctl.dataplane.cluster.parse import CLUSTER_NODES, node_table
from valkeyctl.dataplane.cluster.slots.layout import SLOTS, SlotSet, coverage_problem
from valkeyctl.dataplane.connection.client import Command, Credentials
from valkeyctl.dataplane.model import Endpoint
from valkeyctl.dataplane.wait import Poll

_RESTORE = b"*6\r\n$7\r\nRESTORE\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$7\r\nREPLACE\r\n$6\r\nABSTTL\r\n"
_SET = b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
_SET_EXPIRING = b"*5\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n$4\r\nPXAT\r\n$%d\r\n%b\r\n"
_DEL = b"*2\r\n$3\r\nDEL\r\n$%d\r\n%b\r\n"
_CHECK_STATUS = "Check the instance with `valkeyctl status`, and run `pulumi up` again."


@dataclass(frozen=True)
class Primary:
    """A primary of the instance. Outside a cluster, it has all slots."""

    endpoint: Endpoint
    slots: SlotSet


@dataclass(frozen=True)
class Instance:
    """The instance to restore into. Both functions are called repeatedly, because Pods and passwords can change.

    Attributes:
        has_relaxed_check: Whether the servers have `rdb-version-check relaxed`. No Job may run `CONFIG GET`.
    """

    endpoints: Callable[[], Iterable[Endpoint]]
    credentials: Callable[[], Credentials]
    encoding: Mapping[str, str]
    has_relaxed_check: bool = False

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
        """Yield connections to the primaries, and confirm their writes at the end. Raises like `Target`."""
        with ExitStack() as stack:
            target = Target([(stack.enter_context(self._connect(each.endpoint)), each.slots) for each in primaries])
            yield target
            target.finish()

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
                connection.authenticate(login.password or "", login.user)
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
    if info["cluster_enabled"] == "1":
        return node_table(member.call(CLUSTER_NODES).decode()).myself.slots
    return SlotSet.all()


class Target:
    """Open connections to primaries. All methods are idempotent, and raise UnavailableError or PermanentError."""

    def __init__(self, primaries: Sequence[tuple[Connection, SlotSet]]) -> None:
        self._pipelines = [Pipeline(connection) for connection, _ in primaries]
        self._pipeline_of_slot = self._pipelines[:1] * SLOTS
        for pipeline, (_, slots) in zip(self._pipelines, primaries, strict=True):
            for first, last in slots.ranges:
                self._pipeline_of_slot[first : last + 1] = [pipeline] * (last + 1 - first)
        self._database = 0

    @property
    def connections(self) -> list[Connection]:
        """The connection to each primary. Call `finish` before using one."""
        return [pipeline.connection for pipeline in self._pipelines]

    def info(self) -> list[dict[str, str]]:
        """Return the `INFO` fields of each primary."""
        return [pipeline.connection.info() for pipeline in self._pipelines]

    def discard(self) -> None:
        """Delete all keys and functions."""
        # A synchronous flush of a large dataset blocks the primary for long enough to cause a failover.
        self._call_on_all(("FLUSHALL", "ASYNC"))
        self._call_on_all(("FUNCTION", "FLUSH", "SYNC"))
        poll = Poll("the memory to be free", REPLY_TIMEOUT_S, 0.05)
        if not poll.until(lambda: all(info["lazyfree_pending_objects"] == "0" for info in self.info())):
            raise UnavailableError("the instance is still freeing the memory of its former keys", remedy=_CHECK_STATUS)

    def select(self, database: int) -> None:
        """Select the database for the following keys."""
        if database == self._database:
            return
        self._database = database
        try:
            self._call_on_all(("SELECT", database))
        except RejectedError as error:
            raise missing_database(database, error.cause) from error

    def restore_functions(self, payload: bytes, policy: str = "REPLACE") -> None:
        """Load a reply to `FUNCTION DUMP` on every primary, because a cluster does not propagate functions."""
        with explaining_rejections("the functions"):
            self._call_on_all(("FUNCTION", "RESTORE", payload, policy))

    def replace_functions(self, payloads: Sequence[bytes]) -> None:
        """Make the libraries in these replies to `FUNCTION DUMP` the only ones of every primary."""
        if not payloads:
            self._call_on_all(("FUNCTION", "FLUSH", "SYNC"))
        for index, payload in enumerate(payloads):
            self.restore_functions(payload, "REPLACE" if index else "FLUSH")

    def delete(self, keys: Iterable[bytes]) -> None:
        """Delete keys, and confirm that."""
        for key in keys:
            self._pipeline_of_slot[key_slot(key)].queued.append(_DEL % (len(key), key))
        for pipeline in self._pipelines:
            if pipeline.queued:
                pipeline.send(replies_are_ok=False)

    def write(self, *, strings: Iterable[Entry] = (), dumped: Iterable[Entry] = ()) -> None:
        """Send keys with string values or `DUMP` payloads to the primaries of their slots, replacing existing ones."""
        sharded = len(self._pipelines) > 1
        pipelines = self._pipeline_of_slot
        for key, expires_at, value in strings:
            if expires_at:
                expiry = b"%d" % expires_at
                command = _SET_EXPIRING % (len(key), key, len(value), value, len(expiry), expiry)
            else:
                command = _SET % (len(key), key, len(value), value)
            pipelines[key_slot(key) if sharded else 0].queued.append(command)
        for key, expires_at, payload in dumped:
            pipeline = pipelines[key_slot(key) if sharded else 0]
            expiry = b"%d" % expires_at
            if len(payload) > BATCH_BYTES:
                pipeline.require_buffers(len(payload))
            pipeline.queued.append(_RESTORE % (len(key), key, len(expiry), expiry, len(payload), payload))
        for pipeline in self._pipelines:
            if pipeline.queued:
                pipeline.send()

    def build(
        self, key: bytes, expires_at: int, pieces: Iterable[list[bytes]], length: tuple[str, int]
    ) -> Iterator[int]:
        """Replace a key by running `pieces`, and yield the number of bytes each time that some are confirmed.

        `length` is a command such as `LLEN`, and its reply for the complete key.
        """
        pipeline = self._pipeline_of_slot[key_slot(key)]
        size = 0
        server = pipeline.connection
        (measure, expected) = length
        evicted = server.info()["evicted_keys"]
        server.call(("DEL", key))
        for piece in map(encode, pieces):
            pipeline.queued.append(piece)
            size += len(piece)
            if size >= PIECE_BYTES:
                pipeline.send(replies_are_ok=False)
                yield size
                size = 0
        if expires_at:
            pipeline.queued.append(encode(("PEXPIREAT", key, expires_at)))
        pipeline.send(replies_are_ok=False)
        # If the server evicted the key halfway, the remaining pieces have created a value that never existed.
        if server.call((measure, key)) != expected and server.info()["evicted_keys"] != evicted:
            server.call(("DEL", key))
        yield size

    def run(self, commands: Sequence[Command], *, writes: bool = False) -> list[Any]:
        """Run commands on the only primary, and return their replies. With `writes`, wait for its replicas too."""
        (pipeline,) = self._pipelines
        return pipeline.run(commands, writes=writes)

    def finish(self) -> None:
        """Confirm all writes, and wait for the replicas."""
        for pipeline in self._pipelines:
            pipeline.finish()

    def _call_on_all(self, command: Command) -> None:
        self.finish()
        for pipeline in self._pipelines:
            pipeline.connection.call(command)
