"""One server of a followed source: the keys that it reports as changed, and the reads of their current values.

Source: https://valkey.io/topics/client-side-caching/, "Broadcasting mode".
"""

from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager

from valkeyctl.backup.connection import Connection, RejectedError, UnavailableError, encode
from valkeyctl.backup.follow.rules import Info, identity_of, is_written, swap_count
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.counts import Keyspace
from valkeyctl.backup.restore.reader import Entry, Expiry, request_entries
from valkeyctl.backup.restore.source import Source
from valkeyctl.dataplane.auth.acl import INVALIDATION_CHANNEL, SOURCE_COMMANDS, TRACKING_COMMANDS
from valkeyctl.dataplane.cluster.parse import CLUSTER_NODES, node_table
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.server_info import ServerInfo

MAX_BACKLOG_KEYS = 300_000
"""The most changed keys that may wait. It bounds the Job's memory."""

_PTTL = Expiry.RELATIVE.value
_NO_KEY = -2
_LATER = "Try again when no failover, restart or slot migration of the source is in progress."


class TrackingDeniedError(PermanentError):
    """The source does not report changed keys to this user, so it can be copied only while it is quiet."""


def too_many_changes() -> UnavailableError:
    """Return the error for a backlog above `MAX_BACKLOG_KEYS`."""
    return UnavailableError(
        "the source changes faster than it can be copied",
        cause=f"more than {MAX_BACKLOG_KEYS:,} changed keys are waiting",
        remedy="Give the Job more CPU in `bootstrap.resources`, or move when the applications write less.",
    )


def scan(server: Connection, cursor: bytes, count: int, *options: str) -> tuple[bytes, list[bytes]]:
    """Return the next cursor and keys of the selected database. The first cursor is b"0", and the last one is b""."""
    (cursor, keys) = server.call(("SCAN", cursor, "COUNT", count, *options))
    return (b"" if cursor == b"0" else cursor), keys


class SourceShard:
    """Two connections to one server. The methods raise UnavailableError or PermanentError, which ends their use.

    Attributes:
        info: The `INFO` fields at the last observation, including `commandstats`.
        first_info: Those at the start of the tracking.
        databases: The databases that have had keys at any observation.
    """

    def __init__(self, reports: Connection, server: Connection, slots: SlotSet) -> None:
        self.slots = slots
        self.server = server
        self._reports = reports
        self._database = 0
        self.info = self._read_info()
        self.first_info = self.info
        self.databases = set(Keyspace.of(self.info).databases)
        self.expiry = Expiry.of(self.info)

    def observe(self, changed: set[bytes]) -> bool:
        """Add the keys of all writes before this call to `changed`. Return whether a client has written since the last.

        Raises UnavailableError after a change that has no list of keys, because only a new pass can copy that.
        """
        has_reports = self._read_reports(changed)
        before = self.info
        # After the reports, which name no database: the database of each reported key is listed, or lacks the key.
        self.info = self._read_info()
        self.databases.update(Keyspace.of(self.info).databases)
        if identity_of(self.info) != identity_of(before):
            raise UnavailableError(f"{self.server.name} has failed over or changed its history", remedy=_LATER)
        if swap_count(self.info) != swap_count(before):
            raise self._replaced()
        self.require_settled()
        return is_written(before, self.info, has_reports=has_reports)

    def require_settled(self) -> None:
        """Raise UnavailableError unless the server has all keys of its slots, and no other server serves any."""
        name = self.server.name
        if self.info.get("loading", "0") != "0" or ServerInfo(self.info).link_status not in (None, "up"):
            raise UnavailableError(f"{name} is loading, or is not in sync with its primary", remedy=_LATER)
        if self.info.get("cluster_enabled") != "1":
            return
        table = node_table(self.server.call(CLUSTER_NODES).decode())
        # The keys of an open slot are on two nodes, of which one may have no slot yet, and so is not followed.
        if table.migrating or table.importing or table.myself.slots != self.slots:
            raise UnavailableError(f"slots of {name} are moving", remedy=_LATER)

    def select(self, database: int) -> None:
        """Select the database for the following commands."""
        if database != self._database:  # Some managed services have no `SELECT`.
            self.server.call(("SELECT", database))
            self._database = database

    def read(self, database: int, keys: list[bytes]) -> list[Entry]:
        """Return the payload and the expiration time of each of the keys that exists."""
        if database not in self.databases:
            return []
        self.select(database)
        return request_entries(self.server, keys, self.expiry)

    def missing(self, database: int, keys: Sequence[bytes]) -> Iterator[bytes]:
        """Return those of the keys that do not exist."""
        if database not in self.databases:
            return iter(keys)
        self.select(database)
        self.server.send(b"".join([_PTTL % (len(key), key) for key in keys]))
        return (key for key, ttl in zip(keys, self.server.read_many(len(keys)), strict=True) if ttl == _NO_KEY)

    def _read_reports(self, changed: set[bytes]) -> bool:
        """Read the reports up to a reply to `PING`, and return whether there were any."""
        has_reports = False
        # The server sends its reports at the end of an iteration of its event loop, so they can follow the first reply.
        for _ in range(2):
            self._reports.send(encode(("PING",)))
            while (message := self._reports.read())[0] != b"pong":
                if not isinstance(keys := message[2], list):
                    raise self._replaced()
                changed.update(keys)  # pyright: ignore[reportUnknownArgumentType]
                has_reports = True
                if len(changed) > MAX_BACKLOG_KEYS:
                    raise too_many_changes()
        return has_reports

    def _read_info(self) -> Info:
        self.server.send(encode(("INFO",)) + encode(("INFO", "commandstats")))
        return parse_info(b"\r\n".join(self.server.read_many(2)))

    def _replaced(self) -> UnavailableError:
        return UnavailableError(
            f"a database of {self.server.name} was flushed or swapped",
            remedy="Stop the clients that run FLUSHALL, FLUSHDB or SWAPDB more often than a whole copy takes.",
        )


@contextmanager
def track(source: Source, address: Address, slots: SlotSet) -> Generator[SourceShard]:
    """Yield a server that reports its changes from now on. Raises TrackingDeniedError, or like `Source.connect`.

    The reports arrive as Pub/Sub messages. The server's `client-output-buffer-limit pubsub` therefore protects it
    from a Job that has stopped reading.
    """
    with source.connect(address) as reports, source.connect(address) as server:
        run_id = reports.info().get("run_id")
        try:
            reports.call(("PING",))
            own_id = reports.call(("CLIENT", "ID"))
            reports.call(("CLIENT", "TRACKING", "ON", "REDIRECT", own_id, "BCAST"))
            reports.call(("SUBSCRIBE", INVALIDATION_CHANNEL))
            shard = SourceShard(reports, server, slots)
            if shard.info.get("run_id") != run_id:
                raise UnavailableError(
                    f"{server.name} leads to several servers",
                    remedy="Set `bootstrap.source.host` to an address that leads only to the primary.",
                )
            shard.require_settled()
            server.call(("RANDOMKEY",))  # The cutover needs it, and must not be the first to find it denied.
        except RejectedError as error:
            raise _denied(source, error) from error
        yield shard


def _denied(source: Source, error: RejectedError) -> TrackingDeniedError:
    commands = " ".join(f"+{command}" for command in (*SOURCE_COMMANDS, *TRACKING_COMMANDS))
    return TrackingDeniedError(
        f"{error.server} does not report changed keys (CLIENT TRACKING), so it cannot be followed",
        cause=error.cause,
        remedy=f"Give the user `{source.user or 'default'}` the ACL rules `~* &{INVALIDATION_CHANNEL} {commands}`. If "
        "the server is older than Redis 6.0, or its provider denies these commands, omit `bootstrap.source.follow`, "
        "and stop the applications' writes for a single copy.",
    )
