"""The one connection to a Valkey server or a Sentinel, for the agents, the Jobs and the deployer.

`ServerConnection` opens the stream, does the TLS handshake, authenticates, and applies the timeout. valkey-py encodes
the commands and parses the replies. Its own connection class is not used, because that reconnects after a failure, and
disconnects after LOADING, so that a loading server would be mistaken for one that is down.

A connection never retries a command and never reconnects. Fencing depends on that (ADR 15): a command such as
`REPLICAOF NO ONE` may reach only the server process that was checked over the same connection.
"""

import select
import socket
import ssl
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Self

from valkey import exceptions as valkey_errors
from valkey._parsers import Encoder, _RESP2Parser  # pyright: ignore[reportPrivateUsage]  # The version is pinned.
from valkey._parsers.socket import SocketBuffer
from valkey.connection import PythonRespSerializer

Command = Sequence[str | int | bytes]
StreamOpener = Callable[[str, int, float], socket.socket]
"""A function that opens a stream to an address and a port, with a timeout in seconds. Raises OSError."""
TlsHandshake = Callable[[socket.socket], socket.socket]
"""A function that does the TLS handshake on a new stream. Raises OSError."""

_READ_BYTES = 1 << 16
_SERIALIZER = PythonRespSerializer(buffer_cutoff=6000, encode=Encoder("utf-8", "strict", decode_responses=False).encode)
_TRANSIENT_CODES = {
    "ASK",
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "MOVED",
    "NOREPLICAS",
    "READONLY",
    "TRYAGAIN",
}


@dataclass(frozen=True)
class RawErrorReply:
    """An error reply to one command, verbatim: "LOADING Valkey is loading the dataset in memory"."""

    text: str

    @property
    def code(self) -> str:
        """The error code, which is the first word."""
        return self.text.partition(" ")[0]

    @property
    def detail(self) -> str:
        """The text without a common code such as `ERR`, which tells a user nothing."""
        return str(_RESP2Parser.parse_error(self.text))

    @property
    def is_transient(self) -> bool:
        """Whether the cause is a failover, a slot migration, a restart or a long script."""
        return self.code in _TRANSIENT_CODES


Reply = bytes | int | None | RawErrorReply | list["Reply"]


class MalformedReplyError(Exception):
    """A reply that is not valid RESP, or that has an unexpected type."""


class _Parser(_RESP2Parser):
    """valkey-py's parser on one stream. It returns error replies verbatim, where the base class raises some."""

    def __init__(self, stream: socket.socket, timeout_s: float) -> None:
        super().__init__(_READ_BYTES)
        self._buffer = SocketBuffer(stream, _READ_BYTES, timeout_s)

    @classmethod
    def parse_error(cls, response: str) -> Any:
        """Return the error reply as a value."""
        return RawErrorReply(response)


def encode(*commands: Command) -> bytes:
    """Return the commands as RESP arrays of strings."""
    return b"".join(chunk for command in commands for chunk in _SERIALIZER.pack(*command))


def open_tcp(address: str, port: int, timeout_s: float) -> socket.socket:
    """Open a TCP connection with Nagle's algorithm disabled. Raises OSError."""
    opened = socket.create_connection((address, port), timeout_s)
    opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return opened


def open_socket(address: str, port: int, timeout_s: float) -> socket.socket:
    """Connect over TCP, or to a Unix socket if `address` is an absolute path. Raises OSError."""
    return _open_unix(address, timeout_s) if address.startswith("/") else open_tcp(address, port, timeout_s)


def socket_handshake(context: ssl.SSLContext | None, server_name: str) -> TlsHandshake | None:
    """Return the handshake that verifies the certificate against `server_name`, or None without a `context`."""
    return context and partial(context.wrap_socket, server_hostname=server_name)


class ServerConnection:
    """One connection to one server, for one thread. After a failure, every further command raises OSError."""

    def __init__(
        self,
        address: str,
        port: int,
        timeout_s: float,
        tls: TlsHandshake | None = None,
        open_stream: StreamOpener = open_socket,
    ) -> None:
        """Connect. A stream that is no socket, such as a port-forward, supports neither `fileno` nor `is_closed`.

        `timeout_s` limits connecting, and each read and write. Raises ConnectionRefusedError if no server listens,
        TimeoutError if the server does not accept the connection in time, and other kinds of OSError.
        """
        plain = open_stream(address, port, timeout_s)
        try:
            #: The stream, for a protocol other than commands and replies. Only valid while no reply is outstanding.
            self.stream = plain if tls is None else tls(plain)
        except BaseException:
            plain.close()
            raise
        self._parser: Any = _Parser(self.stream, timeout_s)
        self._is_disconnected = False

    def authenticate(self, password: str | bytes, user: str | None = None) -> RawErrorReply | None:
        """Send AUTH, by default for the `default` user, and return the error reply if any. Raises as `execute`."""
        # Servers before Redis 6.0 accept no user name.
        reply = self.execute(("AUTH", user, password) if user else ("AUTH", password))[0]
        return reply if isinstance(reply, RawErrorReply) else None

    def execute(self, *commands: Command) -> list[Reply]:
        """Send the commands as one pipeline and return their replies in order, error replies included.

        Raises TimeoutError or ConnectionResetError, in which case the commands may have run, and MalformedReplyError.
        The `__cause__` of the last two is the error of the stream or of the parser.
        """
        self.send(*commands)
        return self.receive(len(commands))

    def receive(self, count: int) -> list[Reply]:
        """Read the replies to `count` commands that were sent with `send`. Raises as `execute`."""
        with self._closing_on_error():
            return [self._parser.read_response(disable_decoding=True) for _ in range(count)]

    def send(self, *commands: Command) -> None:
        """Send commands without reading a reply. Raises TimeoutError or ConnectionResetError."""
        request = encode(*commands)
        with self._closing_on_error():
            self.stream.sendall(request)

    def fileno(self) -> int:
        """Return the file descriptor, for `select`. It becomes readable when the server closes the connection."""
        return self.stream.fileno()

    def is_closed(self) -> bool:
        """Return whether either side has closed the connection. Only valid while no reply is outstanding."""
        return self.fileno() < 0 or bool(select.select([self], [], [], 0)[0])

    def close(self) -> None:
        """Close the connection, which ends a read in another thread. Idempotent; never raises."""
        self._disconnect()

    def _disconnect(self) -> None:
        self._is_disconnected = True
        with suppress(OSError):
            self.stream.shutdown(socket.SHUT_RDWR)
        with suppress(OSError):
            self.stream.close()

    @contextmanager
    def _closing_on_error(self) -> Generator[None]:
        """Close the stream after any failure, so that a late reply cannot be taken for that of the next command."""
        try:
            yield
        except BaseException as error:
            was_closed = self._is_disconnected
            self._disconnect()
            if isinstance(error, valkey_errors.TimeoutError | TimeoutError):
                raise TimeoutError("timed out") from None
            if was_closed or isinstance(error, valkey_errors.ConnectionError | OSError):
                cause = error if isinstance(error, OSError) else "end of stream"
                raise ConnectionResetError(f"the server closed the connection: {cause}") from error
            if isinstance(error, valkey_errors.InvalidResponse | ValueError):
                raise MalformedReplyError("the reply is not valid RESP") from error
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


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
