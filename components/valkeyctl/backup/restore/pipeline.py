"""Pipelined writes to one primary, at a pace that its memory and its replicas allow."""

from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from valkeyctl.backup.connection import Connection, RejectedError, encode
from valkeyctl.backup.dataset import MORE_MEMORY, OVERDRAFT_RATIO
from valkeyctl.backup.report import PermanentError
from valkeyctl.dataplane.connection.client import Command
from valkeyctl.dataplane.info import FORKLESS_FIELD, listed_replicas
from valkeyctl.dataplane.memory_budget import FORKLESS_PERCENT, FORKLESS_SYNC_PERCENT, MIB, limit_for
from valkeyctl.dataplane.reconcile.progress import format_bytes

MAX_WINDOW_BYTES = 32 * MIB
"""The most bytes between two checks. A replica that exceeds its output buffer would resynchronize."""
REPLICA_WAIT_MS = 5000

#: How many times more memory than bytes of commands the data may need, as a set of short members does.
_EXPANSION = 16
#: The copies of a value that `RESTORE` needs: the request, the key, and buffers. With an AOF, it needs five.
_COPIES = 4
#: The first three words of a command that runs the remaining words even above `maxmemory`. ACL rules still apply.
_ALLOW_OOM = encode(("EVAL", "#!lua flags=allow-oom\nreturn redis.call(unpack(ARGV))", 0)).partition(b"\r\n")[2]
_MAX_LUA_ARGUMENTS = 7000
_DEFAULT_BACKLOG_BYTES = 10 * MIB
_VALUE_REMEDY = (
    "If the data is from a newer server, use a newer version for the instance, or set `config.rdb-version-check: "
    "relaxed`, which data from Redis 7.4 and later always needs. If it contains the data of a module, add that module. "
    "If a value is very large, increase `config.proto-max-bulk-len` and `config.client-query-buffer-limit`."
)


def large_key_bytes(info: Mapping[str, str]) -> int:
    """Return the size above which the buffers for a whole key could endanger the server with these `INFO` fields."""
    return max(MIB, min(int(info["maxmemory"]) // 64 or 8 * MIB, 8 * MIB))


class Pipeline:
    """The commands for one primary. A batch is confirmed only after the next one has been sent.

    All methods raise UnavailableError or PermanentError.

    Attributes:
        queued: The encoded commands for the next `send`.
    """

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.queued: list[bytes] = []
        self._unconfirmed = 0
        self._unchecked_bytes = 0
        self._info = connection.info()

    def send(self, *, replies_are_ok: bool = True) -> None:
        """Send the queued commands, and confirm the earlier ones. Replies other than `OK` are awaited at once."""
        free = self._free_bytes
        large = large_key_bytes(self._info)
        if free < 8 * large and not self._info["maxmemory_policy"].startswith("allkeys-"):
            self._require_overdraft()
            # Lua copies its arguments.
            self.queued[:] = [_allowing_oom(each) if len(each) < 2 * large else each for each in self.queued]
        commands = b"".join(self.queued)
        count = len(self.queued)
        self.queued.clear()
        with explaining_rejections("a key"):
            self.connection.send(commands)
            self.connection.expect_ok(self._unconfirmed)
            self._unconfirmed = count if replies_are_ok else 0
            self.connection.read_many(count - self._unconfirmed)
        self._unchecked_bytes += len(commands)
        if self._unchecked_bytes > min(free // _EXPANSION, MAX_WINDOW_BYTES):
            self.finish()

    def run(self, commands: Sequence[Command], *, writes: bool) -> list[Any]:
        """Send commands at once, and return their replies. With `writes`, then wait for the replicas as in `finish`."""
        self.finish()
        encoded = list(map(encode, commands))
        self.require_buffers(max(map(len, encoded)))
        self.connection.send(b"".join(encoded))
        replies = self.connection.read_many(len(encoded))
        if writes:
            self._unchecked_bytes += sum(map(len, encoded))
            self.finish()
        return replies

    def finish(self) -> None:
        """Confirm all commands that were sent, and give the connected replicas `REPLICA_WAIT_MS` to apply them."""
        with explaining_rejections("a key"):
            self.connection.expect_ok(self._unconfirmed)
        if self._unchecked_bytes:
            self._info = self.connection.info()
            replicas = sum(replica.online for replica in listed_replicas(self._info))
            self.connection.call(("WAIT", replicas, REPLICA_WAIT_MS))
        self._unconfirmed = self._unchecked_bytes = 0

    def require_buffers(self, size: int) -> None:
        """Raise PermanentError if a `RESTORE` of `size` bytes could get the server and its replicas OOM-killed."""
        resident = max(int(self._info["used_memory_rss"]), int(self._info["used_memory"]))
        maxmemory = int(self._info["maxmemory"])
        peak = resident + (_COPIES + int(self._info["aof_enabled"])) * size
        # The Job cannot read the limit, so it assumes the lowest one whose default is this `maxmemory`.
        percent = FORKLESS_PERCENT if self._info["aof_enabled"] == "0" else FORKLESS_SYNC_PERCENT
        limit = limit_for(maxmemory, raised_percent=percent if FORKLESS_FIELD in self._info else 0)
        if maxmemory and size > 2 * large_key_bytes(self._info) and peak > limit:
            raise PermanentError(
                f"a key of {format_bytes(size)} is too large to copy to {self.connection.name}",
                cause=f"a key of a running source or of a module arrives whole, which needs {format_bytes(peak)}",
                remedy="Increase `resources.limits.memory`, and `config.maxmemory` if it is set. Instead of a running "
                "source, you can restore its RDB file with `bootstrap.rdb`, which divides large keys.",
            )

    @property
    def _free_bytes(self) -> int:
        used = int(self._info["used_memory"]) - int(self._info["mem_not_counted_for_evict"])
        return (int(self._info["maxmemory"]) or 1 << 62) - used

    def _require_overdraft(self) -> None:
        maxmemory = int(self._info["maxmemory"])
        # The copy fills the replication backlog, which may have been empty when the data fitted.
        backlog = min(int(self._info["mem_replication_backlog"]), _DEFAULT_BACKLOG_BYTES, maxmemory // 6)
        if maxmemory - self._free_bytes - backlog > OVERDRAFT_RATIO * maxmemory:
            raise _full(self.connection.name, f"the data exceeds its `maxmemory` of {format_bytes(maxmemory)}")


def _allowing_oom(command: bytes) -> bytes:
    header, _, words = command.partition(b"\r\n")
    count = int(header[1:])
    return command if count > _MAX_LUA_ARGUMENTS else b"*%d\r\n%b%b" % (count + 3, _ALLOW_OOM, words)


def _full(server: str, cause: str) -> PermanentError:
    return PermanentError(f"{server} is full", cause=cause, remedy=MORE_MEMORY)


@contextmanager
def explaining_rejections(what: str) -> Generator[None]:
    """Turn a server's rejection of `what`, such as "a key", into a PermanentError with a remedy."""
    try:
        yield
    except RejectedError as error:
        if error.code == "OOM":
            raise _full(error.server, error.cause) from error
        if error.code == "MISCONF":
            raise PermanentError(
                f"{error.server} cannot write to its volume", cause=error.cause, remedy="Increase `persistence.size`."
            ) from error
        raise PermanentError(f"{error.server} rejected {what}", cause=error.cause, remedy=_VALUE_REMEDY) from error
