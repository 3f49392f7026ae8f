"""The Valkey client on valkey-py: dialers, pipelines and error translation."""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Protocol, cast

import valkey
from valkey import exceptions as theirs
from valkey.connection import Connection, ConnectionPool

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.errors import ConnectFailed, ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, one_line, where
from valkeyctl.dataplane.tls import Certificates, client_context

# ----------------------------------------------------------------------------------------------------------------------
# The edge to valkey-py: its errors and the operating system's become ours, with the cause chained.

_AUTH_REPLY = re.compile(
    r"^(NOAUTH|WRONGPASS|ERR AUTH|ERR invalid password|AUTH <password> called|invalid username)", re.I
)


@contextmanager
def translated(endpoint: Endpoint) -> Generator[None]:
    """Turn whatever a talk with a server raises into our errors, naming the Pod. Ours pass through unchanged."""
    try:
        yield
    except errors.ValkeyctlError:
        raise
    except Exception as e:
        raise ours(e, endpoint) from e


def ours(error: Exception, endpoint: Endpoint) -> errors.ValkeyctlError:
    """Our error for one of valkey-py, of the operating system, or of a parser that got nonsense.

    The most specific comes first: valkey-py's AuthenticationError and BusyLoadingError are ConnectionErrors to it.
    """
    place = where(endpoint)
    if isinstance(error, theirs.ResponseError | theirs.AuthenticationError | theirs.BusyLoadingError):
        return of_reply(error, endpoint)
    if isinstance(error, theirs.TimeoutError | TimeoutError):
        return errors.NoAnswer("no answer in time", where=place)
    # valkey-py puts the operating system's error into a sentence of its own; what lies under it says it better.
    under = error.__context__ if isinstance(error.__context__, OSError) else error
    if isinstance(under, ssl.SSLError | ConnectionRefusedError):
        return _not_connected(under, place)
    if isinstance(error, theirs.InvalidResponse):
        return errors.NotUnderstood("what answers there doesn't speak the protocol", where=place)
    if isinstance(error, theirs.ConnectionError | OSError):
        told = under.strerror if isinstance(under, OSError) and under.strerror else _short(under)
        return errors.ConnectFailed(told, where=place)
    return errors.NotUnderstood(f"the answer couldn't be read ({type(error).__name__})", where=place)


def _not_connected(error: ssl.SSLError | ConnectionRefusedError, place: str) -> errors.ConnectFailed:
    if isinstance(error, ConnectionRefusedError):
        return errors.NotListening("the server isn't running, or doesn't listen at its port yet", where=place)
    told = _short(error)
    renew = "Renew the certificate in the Secret: servers load it." if "expired" in told else ""
    return errors.ConnectFailed(
        f"TLS failed: {told}", where=place, remedy=renew or "See whether the server speaks TLS and who signed it."
    )


def of_reply(error: Exception, endpoint: Endpoint) -> errors.ValkeyctlError:
    """Our error for an error reply of the server.

    valkey-py cuts the code word off the replies that it has a class for, so the class counts before the text does.
    """
    place, text = where(endpoint), _short(error)
    if isinstance(error, theirs.NoPermissionError) or text.startswith("NOPERM"):
        return errors.RightMissing(text, where=place, remedy="Grant the user the right, or name another user.")
    if isinstance(error, theirs.AuthenticationError | theirs.AuthenticationWrongNumberOfArgsError) or _AUTH_REPLY.match(
        text
    ):
        return errors.AuthFailed(
            f"the server refused to let us in: {text}",
            where=place,
            remedy="Compare the password in the Secret with the one that the server was started with.",
        )
    if isinstance(error, theirs.BusyLoadingError) or text.startswith("LOADING"):
        return errors.Loading("the server still reads its dataset", where=place)
    return errors.ErrorReply(f"the server answered: {text}", where=place)


def _short(error: BaseException) -> str:
    return one_line(str(error)) or type(error).__name__


# ----------------------------------------------------------------------------------------------------------------------
# How to get a client to a server: the dialer that others implement, and the direct one over TCP.


@dataclass(frozen=True)
class Credentials:
    """Who we are to a server: `user` is None for the default user, `password` None where none is set.

    With `certificates` the server speaks TLS, and proves that it is who it should be. `repr` and `str` never show the
    password, nor a key.
    """

    user: str | None = None
    password: str | None = field(default=None, repr=False)
    certificates: Certificates | None = field(default=None, repr=False)

    @property
    def tls(self) -> ssl.SSLContext | None:
        """How to make sure of the server; None where it speaks in plaintext. Raises ssl.SSLError."""
        return None if self.certificates is None else client_context(self.certificates)


class Dialer(Protocol):
    """Opens connections to servers."""

    @property
    def credentials(self) -> Credentials:
        """With what it signs in."""
        ...

    def dial(self, endpoint: Endpoint, timeout_s: float) -> valkey.Valkey:
        """A connected client with one connection of its own, to be closed by the caller.

        Connecting, and each answer after it, may take `timeout_s`. Called from several threads at once. Raises the
        errors of valkey-py, OSError or `errors.Unreachable` and `errors.Refused`.
        """
        ...


class SocketConnection(Connection):
    """A valkey-py connection over the socket that `open_socket` returns."""

    def __init__(self, *, open_socket: Callable[[], socket.socket], **options: object) -> None:
        super().__init__(**options)  # pyright: ignore[reportArgumentType]  # valkey-py types none of its options
        self._open_socket = open_socket

    def _connect(self) -> socket.socket:
        opened = self._open_socket()
        opened.settimeout(self.socket_timeout)
        return opened


def client_over(
    open_socket: Callable[[], socket.socket],
    *,
    endpoint: Endpoint,
    credentials: Credentials,
    timeout_s: float,
    tls: ssl.SSLContext | None = None,
) -> valkey.Valkey:
    """A client on top of any stream that `open_socket` gives: a TCP socket, a port-forward.

    With `tls` the server's certificate is verified against the endpoint's `host`, whatever way the stream goes; that
    needs a socket of the operating system, so another kind of stream brings its own TLS and leaves this None. The
    client has one connection, is authenticated when this returns, and answers raw replies as bytes. Raises
    `errors.Unreachable` and `errors.Refused`.
    """

    def opened() -> socket.socket:
        plain = open_socket()
        if tls is None:
            return plain
        plain.settimeout(timeout_s)
        try:
            return tls.wrap_socket(plain, server_hostname=endpoint.host)
        except BaseException:
            plain.close()
            raise

    pool = ConnectionPool(
        connection_class=SocketConnection,
        open_socket=opened,
        host=endpoint.address,
        port=endpoint.port,
        username=credentials.user,
        password=credentials.password,
        socket_timeout=timeout_s,
        # Naming the library would cost two more round trips on every connection.
        lib_name=None,
        lib_version=None,
    )
    client = valkey.Valkey(connection_pool=pool)
    client.response_callbacks.clear()
    # Made by hand: taken from the pool, it would be probed with a read of zero seconds, which not every stream stands.
    connection = pool.make_connection()
    with translated(endpoint):
        connection.connect()
    client.connection = connection
    return client


@dataclass(frozen=True)
class DirectDialer:
    """Connects to the Pod's address: inside the cluster, or where Pods are routed."""

    credentials: Credentials

    def dial(self, endpoint: Endpoint, timeout_s: float) -> valkey.Valkey:
        """See Dialer."""

        def tcp() -> socket.socket:
            opened = socket.create_connection((endpoint.address, endpoint.port), timeout=timeout_s)
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return opened

        who = self.credentials
        return client_over(tcp, endpoint=endpoint, credentials=who, timeout_s=timeout_s, tls=who.tls)


# ----------------------------------------------------------------------------------------------------------------------
# A talk with one server: commands in one round trip, raw replies out.

Command = tuple[str | int | bytes, ...]
Reply = bytes | int | list[object] | ValkeyctlError | None


class Session:
    """One open connection. Not for several threads at once; after an error other than a reply it is of no more use."""

    def __init__(self, endpoint: Endpoint, dialer: Dialer, timeout_s: float) -> None:
        """Connect. Raises `errors.Unreachable` and `errors.Refused`."""
        self.endpoint = endpoint
        #: Whether the server is known to move slots by itself; set by who has asked for its version.
        self.moves_atomically = False
        self._closed = False
        with translated(endpoint):
            self._client: valkey.Valkey = dialer.dial(endpoint, timeout_s)
            # A client that has no connection of its own takes one from its pool.
            own = self._client.connection or self._client.connection_pool.get_connection("")
            self._connection = cast("Connection", own)

    def ask(self, commands: Sequence[Command]) -> list[Reply]:
        """Send all commands at once and return their replies in order.

        An error reply is returned, as our error, not raised; the other commands have run nevertheless. Raises
        `errors.Unreachable` when the talk breaks off (some of the commands may have run then), `errors.AuthFailed` and
        `errors.Loading` when the server takes no commands from us now.
        """
        replies: list[Reply] = []
        if self._closed:  # valkey-py would connect again and go on after we were told to stop
            raise ConnectFailed("the connection was closed", where=where(self.endpoint))
        with translated(self.endpoint):
            packed = self._connection.pack_commands(commands)
            self._connection.send_packed_command(packed, check_health=False)
            for _ in commands:
                try:
                    replies.append(cast("Reply", self._connection.read_response(disable_decoding=True)))
                except theirs.ResponseError as e:
                    replies.append(of_reply(e, self.endpoint))
        return replies

    def tell(self, command: Command) -> None:
        """Send a command that servers don't answer. Raises `errors.Unreachable`."""
        if self._closed:
            raise ConnectFailed("the connection was closed", where=where(self.endpoint))
        with translated(self.endpoint):
            self._connection.send_packed_command(self._connection.pack_command(*command), check_health=False)

    def close(self) -> None:
        """Hang up for good. Also from another thread, to end a wait for an answer. Never raises."""
        self._closed = True
        try:
            self._connection.disconnect()
            self._client.close()
        except Exception:  # noqa: BLE001, S110  # whatever a broken connection says on its way out is of no interest
            pass
