"""The Valkey client on valkey-py: dialers, pipelines and error translation."""

import re
import socket
import ssl
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol, cast

import valkey
from valkey import exceptions as valkey_errors
from valkey._parsers import _RESP2Parser  # pyright: ignore[reportPrivateUsage]  # The version is pinned exactly.
from valkey.connection import Connection, ConnectionPool

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.auth.acl import NO_EVICT, OPERATOR
from valkeyctl.dataplane.connection.tls import Certificates, client_context
from valkeyctl.dataplane.connection.wire import open_tcp
from valkeyctl.dataplane.errors import ConnectFailedError, ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, describe_endpoint, one_line

_AUTH_REPLY = re.compile(
    r"^(NOAUTH|WRONGPASS|ERR AUTH|ERR invalid password|AUTH <password> called|invalid username)", re.I
)
#: The reply to a connection beyond `maxclients`. It has no error code of its own.
_TOO_MANY_CLIENTS = "max number of clients"


@contextmanager
def translating_errors(endpoint: Endpoint) -> Generator[None]:
    """Re-raise any exception as a `ValkeyctlError` that names the Pod. A `ValkeyctlError` passes through unchanged."""
    try:
        yield
    except errors.ValkeyctlError:
        raise
    except Exception as e:
        raise translate_error(e, endpoint) from e


def translate_error(error: Exception, endpoint: Endpoint) -> errors.ValkeyctlError:
    """Translate an error from valkey-py, the OS or a reply parser into a `ValkeyctlError`.

    The order of the checks matters: valkey-py's AuthenticationError and BusyLoadingError are ConnectionErrors.
    """
    location = describe_endpoint(endpoint)
    if isinstance(
        error, valkey_errors.ResponseError | valkey_errors.AuthenticationError | valkey_errors.BusyLoadingError
    ) or str(error).startswith(_TOO_MANY_CLIENTS):
        return translate_reply(error, endpoint)
    if isinstance(error, valkey_errors.TimeoutError | TimeoutError):
        return errors.ReplyTimeoutError("timed out waiting for a reply", where=location)
    # valkey-py wraps OS errors in its own message. The original error is more precise.
    cause = error.__context__ if isinstance(error.__context__, OSError) else error
    if isinstance(cause, ssl.SSLError | ConnectionRefusedError):
        return _not_connected(cause, location)
    if isinstance(error, valkey_errors.InvalidResponse):
        return errors.InvalidReplyError("the reply is not valid RESP", where=location)
    if isinstance(error, valkey_errors.ConnectionError | OSError):
        detail = cause.strerror if isinstance(cause, OSError) and cause.strerror else _short(cause)
        return errors.ConnectFailedError(detail, where=location)
    return errors.InvalidReplyError(f"cannot parse the reply ({type(error).__name__})", where=location)


def _not_connected(error: ssl.SSLError | ConnectionRefusedError, location: str) -> errors.ConnectFailedError:
    if isinstance(error, ConnectionRefusedError):
        return errors.NotListeningError(
            "connection refused: the server is not running or not listening yet", where=location
        )
    detail = _short(error)
    if isinstance(error, ssl.SSLEOFError):
        # A full server cannot send its error reply, because that would need the handshake.
        return errors.ConnectFailedError(
            "the server closed the connection during the TLS handshake, as it does at `maxclients`", where=location
        )
    renew = "Renew the certificate in the Secret; the servers reload it." if "expired" in detail else ""
    return errors.ConnectFailedError(
        "TLS failed",
        where=location,
        cause=detail,
        remedy=renew
        or "Check that the server has TLS enabled and that `ca.crt` holds the CA that signed its certificate.",
    )


def translate_reply(error: Exception, endpoint: Endpoint) -> errors.ValkeyctlError:
    """Translate an error reply of the server into a `ValkeyctlError`.

    Checks the exception class as well as the text, because valkey-py strips the error code from replies that it maps to
    a class.
    """
    location = describe_endpoint(endpoint)
    text = _short(error)
    if isinstance(error, valkey_errors.NoPermissionError) or text.startswith("NOPERM"):
        return errors.NoPermissionError(
            "permission denied",
            where=location,
            cause=text,
            remedy="Allow the command in the user's ACL rules, or use another user.",
        )
    if isinstance(
        error, valkey_errors.AuthenticationError | valkey_errors.AuthenticationWrongNumberOfArgsError
    ) or _AUTH_REPLY.match(text):
        return errors.AuthFailedError(
            "authentication failed",
            cause=text,
            where=location,
            remedy="Check that the password in the Secret is the one that the server was started with.",
        )
    if isinstance(error, valkey_errors.BusyLoadingError) or text.startswith("LOADING"):
        return errors.LoadingError("the server is still loading its dataset", where=location)
    if text.startswith("BUSY "):
        return errors.BusyError("the server is blocked", where=location, cause=text)
    if text.startswith(_TOO_MANY_CLIENTS):
        return errors.TooManyClientsError("the server has reached `maxclients`", where=location, cause=text)
    return errors.ReplyError("the server returned an error", where=location, cause=text)


def _short(error: BaseException) -> str:
    return one_line(str(error)) or type(error).__name__


@dataclass(frozen=True)
class Credentials:
    """Credentials for connecting to a server. `repr` and `str` omit the password and the private key.

    Attributes:
        user: The ACL user, or None for the default user.
        password: The password, or None if none is set.
        certificates: If set, connections use TLS and verify the server's certificate.
    """

    user: str | None = None
    password: str | None = field(default=None, repr=False)
    certificates: Certificates | None = field(default=None, repr=False)

    @property
    def tls(self) -> ssl.SSLContext | None:
        """Return the TLS client context, or None for plaintext. Raises ssl.SSLError if the CA bundle is invalid."""
        return None if self.certificates is None else client_context(self.certificates)


class Dialer(Protocol):
    """A factory for connections to servers."""

    @property
    def credentials(self) -> Credentials:
        """Return the credentials that the connections authenticate with."""
        ...

    def dial(self, endpoint: Endpoint, timeout_s: float) -> valkey.Valkey:
        """Return a connected client with one dedicated connection. The caller must close it.

        `timeout_s` applies to connecting and to each reply. Must be thread-safe. Raises valkey-py errors, OSError,
        `errors.UnreachableError` or `errors.AccessDeniedError`.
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
    """Return an authenticated client over the stream that `open_socket` opens, e.g. a TCP socket or a port-forward.

    The client has one connection and returns raw replies as bytes. With `tls`, the server's certificate is verified
    against `endpoint.host`, however the stream is routed. That requires an OS socket; any other stream must implement
    TLS itself and pass None. Raises `errors.UnreachableError` or `errors.AccessDeniedError`.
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
        # If libvalkey is installed, valkey-py prefers its parser, which cannot read from a port-forward.
        parser_class=_RESP2Parser,
        # CLIENT SETINFO would cost two more round trips per connection.
        lib_name=None,
        lib_version=None,
    )
    client = valkey.Valkey(connection_pool=pool)
    client.response_callbacks.clear()
    # Bypass the pool's checkout: it probes the connection with a zero-timeout read, which some streams do not support.
    connection = pool.make_connection()
    with translating_errors(endpoint):
        connection.connect()
    client.connection = connection
    return client


@dataclass(frozen=True)
class DirectDialer:
    """A dialer that connects to the Pod IP, for use inside Kubernetes or wherever Pod IPs are routable."""

    credentials: Credentials

    def dial(self, endpoint: Endpoint, timeout_s: float) -> valkey.Valkey:
        """Connect over TCP. See `Dialer.dial`."""
        tcp = partial(open_tcp, endpoint.address, endpoint.port, timeout_s)
        credentials = self.credentials
        return client_over(tcp, endpoint=endpoint, credentials=credentials, timeout_s=timeout_s, tls=credentials.tls)


Command = tuple[str | int | bytes, ...]
Reply = bytes | int | list[object] | ValkeyctlError | None


def raise_errors(replies: list[Reply]) -> list[Reply]:
    """Raise the first error among the replies, or return them if there is none."""
    for reply in replies:
        if isinstance(reply, ValkeyctlError):
            raise reply
    return replies


class Client:
    """One open connection to a server. Not thread-safe, and unusable after any error other than an error reply."""

    def __init__(self, endpoint: Endpoint, dialer: Dialer, timeout_s: float) -> None:
        """Connect and authenticate. Raises `errors.UnreachableError` or `errors.AccessDeniedError`."""
        self.endpoint = endpoint
        #: Whether the server supports `CLUSTER MIGRATESLOTS`. None until the caller has read the version.
        self.supports_atomic_migration: bool | None = None
        self._closed = False
        #: Sent with the first pipeline, which saves a round trip.
        self._preamble: list[Command] = [NO_EVICT] if dialer.credentials.user == OPERATOR else []
        with translating_errors(endpoint):
            #: The result of `Dialer.dial`.
            self.dialed: valkey.Valkey = dialer.dial(endpoint, timeout_s)
            # A client without a dedicated connection takes one from its pool.
            connection = self.dialed.connection or self.dialed.connection_pool.get_connection("")
            self._connection = cast("Connection", connection)

    def execute(self, commands: Sequence[Command]) -> list[Reply]:
        """Send the commands in one pipeline and return their replies in order.

        An error reply is returned as a `ValkeyctlError`, not raised, and does not stop the other commands.

        Raises:
            errors.UnreachableError: The connection failed. Some of the commands may have run.
            errors.AuthFailedError, errors.LoadingError: The server does not accept commands on this connection now.
        """
        replies: list[Reply] = []
        if self._closed:  # otherwise valkey-py would reconnect and continue after `close`
            raise ConnectFailedError("the connection was closed", where=describe_endpoint(self.endpoint))
        preamble, self._preamble = self._preamble, []
        with translating_errors(self.endpoint):
            packed = self._connection.pack_commands([*preamble, *commands])
            self._connection.send_packed_command(packed, check_health=False)
            for _ in (*preamble, *commands):
                try:
                    replies.append(cast("Reply", self._connection.read_response(disable_decoding=True)))
                except valkey_errors.ResponseError as e:
                    replies.append(translate_reply(e, self.endpoint))
        return replies[len(preamble) :]

    def call(self, command: Command) -> Any:
        """Send one command and return its reply. Raises like `execute`, and also raises an error reply."""
        return raise_errors(self.execute([command]))[0]

    def send(self, command: Command) -> None:
        """Send a command that has no reply. Raises `errors.UnreachableError`."""
        if self._closed:
            raise ConnectFailedError("the connection was closed", where=describe_endpoint(self.endpoint))
        with translating_errors(self.endpoint):
            self._connection.send_packed_command(self._connection.pack_command(*command), check_health=False)

    def close(self) -> None:
        """Close the connection permanently. Another thread may call this to abort a pending read. Never raises."""
        self._closed = True
        try:
            self._connection.disconnect()
            self.dialed.close()
        except Exception:  # noqa: BLE001, S110  # errors from closing a broken connection are irrelevant
            pass
