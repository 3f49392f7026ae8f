"""The transfer of an RDB snapshot from a server, over the replication protocol, as in `valkey-cli --rdb`.

The server forks, and its child process writes the snapshot to the connection. It touches no disk.

A server that has no room for a fork saves a file without one, and then sends it. Its forkless diskless transfer is no
alternative, because that has commands between the keys, which a restore could not divide.

Source: https://valkey.io/topics/replication/ and https://valkey.io/commands/sync/.
"""

import re
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from io import BufferedReader

from valkeyctl.dataplane.connection.client import Credentials, connect_to, translate_reply, translating_errors
from valkeyctl.dataplane.connection.wire import RawErrorReply
from valkeyctl.dataplane.errors import ConnectFailedError, InvalidReplyError
from valkeyctl.dataplane.model import Endpoint, describe_endpoint

#: Seconds without a byte after which the server counts as lost. It sends a newline every second until it forks.
READ_TIMEOUT_S = 60.0
_CHUNK_BYTES = 1 << 20
_MAX_LINE_BYTES = 4096
#: The start of a diskless transfer. The same 40 bytes follow the data, because its length is not known in advance.
_DISKLESS_HEADER = re.compile(rb"\$EOF:(.{40})\r\n", re.DOTALL)
_FILE_HEADER = re.compile(rb"\$(\d+)\r\n")


class SnapshotEndedError(ConnectFailedError):
    """The server closed the connection early, as it does when the memory guard ends its fork."""


@contextmanager
def open_snapshot(
    endpoint: Endpoint, credentials: Credentials, version: str, *, via_file: bool = False
) -> Generator[Iterator[bytes]]:
    """Request a snapshot, wait until the server has taken it, and yield an iterator over the bytes of the RDB file.

    `version` is the server's own. A client that announces none gets an older RDB format, which cannot hold all types.
    Opening and iterating raise ValkeyctlError, in particular if the transfer ends early.
    """
    with connect_to(endpoint, credentials, READ_TIMEOUT_S) as link, link.stream.makefile("rb") as stream:
        with translating_errors(endpoint):
            # With `rdb-only`, the server buffers no writes for this client, and disconnects after the snapshot.
            link.send(("REPLCONF", *(() if via_file else ("capa", "eof")), "rdb-only", "1", "version", version))
            # Not pipelined, because the server rejects `SYNC` while a reply is pending.
            _read_line(stream, endpoint)
            link.send(("SYNC",))
            header = (_FILE_HEADER if via_file else _DISKLESS_HEADER).fullmatch(_read_line(stream, endpoint))
        if header is None:
            raise InvalidReplyError(
                "the reply to SYNC is not the requested kind of transfer",
                where=describe_endpoint(endpoint),
                cause="repl-diskless-sync may be disabled",
            )
        yield _exactly(stream, int(header[1]), endpoint) if via_file else _until_mark(stream, header[1], endpoint)


def _read_line(stream: BufferedReader, endpoint: Endpoint) -> bytes:
    """Return the next line that is not a keepalive. Raises ValkeyctlError for an error reply."""
    while (line := stream.readline(_MAX_LINE_BYTES)) == b"\n":
        pass
    if not line:
        raise SnapshotEndedError("the server closed the connection", where=describe_endpoint(endpoint))
    if line.startswith(b"-"):
        raise translate_reply(RawErrorReply(line[1:].decode(errors="replace").strip()), endpoint)
    return line


def _until_mark(stream: BufferedReader, mark: bytes, endpoint: Endpoint) -> Iterator[bytes]:
    """Yield the data before `mark`. The last bytes are always held back, because they may be its beginning."""
    tail = b""
    while tail != mark:
        data = tail + _read_chunk(stream, _CHUNK_BYTES, endpoint)
        tail = data[-len(mark) :]
        yield data[: -len(mark)]


def _exactly(stream: BufferedReader, size: int, endpoint: Endpoint) -> Iterator[bytes]:
    while size:
        chunk = _read_chunk(stream, min(size, _CHUNK_BYTES), endpoint)
        size -= len(chunk)
        yield chunk


def _read_chunk(stream: BufferedReader, size: int, endpoint: Endpoint) -> bytes:
    """Return `size` bytes, or fewer if the server then closes the connection. Raises SnapshotEndedError for none."""
    with translating_errors(endpoint):
        chunk = stream.read(size)
    if not chunk:
        what = "the transfer of the snapshot ended early; if memory ran short, `valkeyctl status` suggests a limit"
        raise SnapshotEndedError(what, where=describe_endpoint(endpoint))
    return chunk
