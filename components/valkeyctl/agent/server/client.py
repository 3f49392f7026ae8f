"""The agent's connections to Valkey servers and Sentinels.

`ServerConnection` adapts a valkey-py connection to what the agent's safety rules need. It exposes the socket, whose
closing shows at once that the server has exited. It returns error replies verbatim, and stays open while the server
replies LOADING, so that a loading server is not mistaken for one that is down.

A connection never retries a command and never reconnects. Fencing depends on that (ADR 15): a command such as
`REPLICAOF NO ONE` may reach only the server process that was checked over the same connection.
"""

import contextlib
import select
import socket
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, cast

import valkey
from valkey._parsers import _RESP2Parser  # pyright: ignore[reportPrivateUsage]  # The version is pinned exactly.

from valkeyctl.dataplane.auth.acl import NO_EVICT, OPERATOR
from valkeyctl.dataplane.connection.client import SocketConnection
from valkeyctl.dataplane.connection.wire import open_tcp
from valkeyctl.dataplane.errors import ConnectFailedError, ReplyError
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.server_info import ServerInfo

Command = Sequence[str | int | bytes]
TlsHandshake = Callable[[socket.socket], socket.socket]
"""A function that does the TLS handshake on a new connection. Raises OSError."""


@dataclass(frozen=True)
class RawErrorReply:
    """An error reply to one command, verbatim: "LOADING Valkey is loading the dataset in memory"."""

    text: str

    @property
    def code(self) -> str:
        """The error code, which is the first word."""
        return self.text.partition(" ")[0]


Reply = bytes | int | None | RawErrorReply | list["Reply"]


class MalformedReplyError(Exception):
    """A reply that is not valid RESP, or that has an unexpected type."""


class _VerbatimErrorParser(_RESP2Parser):
    """A parser that returns error replies. By default, valkey-py strips their codes, and disconnects after some."""

    @classmethod
    def parse_error(cls, response: str) -> Any:
        """Return the error reply as a value."""
        return RawErrorReply(response)


class ServerConnection:
    """One connection to one server, for one thread. After a failure, every further command raises OSError."""

    def __init__(self, address: str, port: int, timeout_s: float, tls: TlsHandshake | None = None) -> None:
        """Connect over TCP, or to a Unix socket if `address` is a path.

        `timeout_s` limits connecting, and each read and write. Raises ConnectionRefusedError if no server listens,
        TimeoutError if the server does not accept the connection in time, and other kinds of OSError.
        """
        plain = _open_unix(address, timeout_s) if address.startswith("/") else open_tcp(address, port, timeout_s)
        try:
            sock = plain if tls is None else tls(plain)
        except BaseException:
            plain.close()
            raise
        self._socket = sock
        # valkey-py reconnects silently after a failure. It then gets the same, closed socket, so the command fails.
        self._connection = SocketConnection(
            open_socket=lambda: sock,
            host=address,
            port=port,
            socket_timeout=timeout_s,
            parser_class=_VerbatimErrorParser,
            lib_name=None,
            lib_version=None,
        )
        self._connection.connect()

    def authenticate(self, password: bytes, user: str = "") -> RawErrorReply | None:
        """Send AUTH, by default for the `default` user, and return the error reply if any. Raises as `execute`."""
        reply = self.execute(("AUTH", user, password) if user else ("AUTH", password))[0]
        return reply if isinstance(reply, RawErrorReply) else None

    def execute(self, *commands: Command) -> list[Reply]:
        """Send the commands as one pipeline and return their replies in order, error replies included.

        Raises TimeoutError or ConnectionResetError, in which case the commands may have run, and MalformedReplyError.
        """
        self.send(*commands)
        return self.receive(len(commands))

    def receive(self, count: int) -> list[Reply]:
        """Read the replies to `count` commands that were sent with `send`. Raises as `execute`."""
        with self._closing_on_error():
            return [cast("Reply", self._connection.read_response(disconnect_on_error=False)) for _ in range(count)]

    def send(self, *commands: Command) -> None:
        """Send commands without reading a reply. Raises TimeoutError or ConnectionResetError."""
        request = self._connection.pack_commands(commands)
        with self._closing_on_error():
            self._connection.send_packed_command(request, check_health=False)

    def fileno(self) -> int:
        """Return the file descriptor, for `select`. It becomes readable when the server closes the connection."""
        return self._socket.fileno()

    @property
    def stream(self) -> socket.socket:
        """The socket, for a protocol other than commands and replies. Only valid while no reply is outstanding."""
        return self._socket

    def is_closed(self) -> bool:
        """Return whether either side has closed the connection. Only valid while no reply is outstanding."""
        return self.fileno() < 0 or bool(select.select([self], [], [], 0)[0])

    def close(self) -> None:
        """Close the connection. Idempotent; never raises."""
        self._disconnect()

    def _disconnect(self) -> None:
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)  # Ends a read in another thread.
        with contextlib.suppress(OSError):
            self._socket.close()

    @contextmanager
    def _closing_on_error(self) -> Generator[None]:
        """Close the socket after any failure, so that a late reply cannot be taken for that of the next command."""
        try:
            yield
        except BaseException as error:
            was_closed = self.fileno() < 0
            self._disconnect()
            if isinstance(error, valkey.TimeoutError):
                raise TimeoutError("timed out") from error
            if was_closed or isinstance(error, valkey.ConnectionError):
                # valkey-py wraps an OS error in a message of its own.
                cause = error.__context__ if isinstance(error.__context__, OSError) else "end of stream"
                raise ConnectionResetError(f"the server closed the connection: {cause}") from error
            if isinstance(error, valkey.InvalidResponse | ValueError):
                raise MalformedReplyError("the reply is not valid RESP") from error
            raise

    def __enter__(self) -> ServerConnection:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class BorrowedConnection(ServerConnection):
    """Exclusive use of another `ServerConnection`, which stays open when this one is closed."""

    def __init__(self, lender: ServerConnection, give_back: Callable[[], None]) -> None:
        """Share the socket of `lender`. The first call of `close` calls `give_back`."""
        self._socket, self._connection = lender._socket, lender._connection  # noqa: SLF001 - the base class
        self._give_back: Callable[[], None] | None = give_back

    def close(self) -> None:
        """Give the connection back. Idempotent; never raises."""
        give_back, self._give_back = self._give_back, None
        if give_back is not None:
            give_back()


class KeptConnection:
    """A connection that stays open between uses. `connect` opens it, as `connect_authenticated`. Not thread-safe."""

    def __init__(self, connect: Callable[[], ServerConnection]) -> None:
        self._connect = connect
        self.link: ServerConnection | None = None

    def open(self) -> ServerConnection:
        """Return the connection, after opening a new one if either side has closed it. Raises as `connect`."""
        if self.link is None or self.link.is_closed():
            self.close()
            self.link = self._connect()
        return self.link

    def close(self) -> None:
        """Close the connection. Idempotent; never raises."""
        if self.link is not None:
            self.link.close()
            self.link = None


class ServerLink:
    """The `Server` that `connect` reaches. It connects at the first call, and never again after a success."""

    def __init__(self, connect: Callable[[], ServerConnection]) -> None:
        self._connect = connect
        self._link: ServerConnection | None = None

    def call(self, *commands: Command) -> list[object]:
        """Send the commands, as `Server.call` describes."""
        try:
            self._link = self._link or self._connect()
            replies = self._link.execute(*commands)
        except (OSError, MalformedReplyError) as error:
            raise ConnectFailedError("the connection to the server failed", cause=str(error)) from error
        for reply in replies:
            if isinstance(reply, RawErrorReply):
                raise ReplyError("the server returned an error", cause=reply.text)
        return [*replies]

    def close(self) -> None:
        """Close the connection. Idempotent; never raises."""
        if self._link is not None:
            self._link.close()


def connect_authenticated(
    address: str,
    port: int,
    passwords: Iterable[bytes],
    timeout_s: float,
    *,
    user: str = OPERATOR,
    tls: TlsHandshake | None = None,
) -> ServerConnection:
    """Return a connection that is authenticated as `user`, with the first password that the server accepts.

    Raises PermissionError if the server accepts none, and otherwise as `ServerConnection` and
    `ServerConnection.execute`.
    """
    candidates = tuple(passwords)
    if not candidates:
        ServerConnection(address, port, timeout_s, tls).close()  # A server that is down is reported as such, even so.
    reason = "no password is known"
    for password in candidates:
        link = ServerConnection(address, port, timeout_s, tls)
        try:
            error = link.authenticate(password, user)
            if error is None and user == OPERATOR:
                link.execute(NO_EVICT)
        except BaseException:
            link.close()
            raise
        if error is None or error.code == "LOADING":
            return link
        link.close()
        reason = error.text
    raise PermissionError(reason)


def string_reply(reply: Reply) -> bytes:
    """Return a string reply. Raises MalformedReplyError for any other type."""
    if not isinstance(reply, bytes):
        raise MalformedReplyError("expected a string reply")
    return reply


def info_fields(reply: Reply) -> dict[str, str]:
    """Return the fields of a reply to `INFO`. Raises MalformedReplyError if the reply is not a string."""
    return parse_info(string_reply(reply))


def replication_info(link: ServerConnection) -> ServerInfo:
    """Query `INFO replication`. Raises as `ServerConnection.execute` and `info_fields`."""
    return ServerInfo(info_fields(link.execute(("INFO", "replication"))[0]))


def _open_unix(path: str, timeout_s: float) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(timeout_s)
    try:
        sock.connect(path)
    except FileNotFoundError as error:  # The server has not created the socket yet.
        sock.close()
        raise ConnectionRefusedError(*error.args) from error
    except BlockingIOError as error:  # The listen queue is full.
        sock.close()
        raise TimeoutError(*error.args) from error
    except BaseException:
        sock.close()
        raise
    return sock
