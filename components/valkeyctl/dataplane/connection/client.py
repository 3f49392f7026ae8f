"""The data plane's use of a `ServerConnection`: credentials, dialers, and errors that name the Pod and the fix."""

import re
import ssl
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Protocol, cast

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.auth.acl import NO_EVICT, OPERATOR
from valkeyctl.dataplane.connection.tls import Certificates, client_context
from valkeyctl.dataplane.connection.wire import (
    MalformedReplyError,
    RawErrorReply,
    ServerConnection,
    StreamOpener,
    TlsHandshake,
    open_socket,
    socket_handshake,
)
from valkeyctl.dataplane.errors import ConnectFailedError, ValkeyctlError
from valkeyctl.dataplane.model import Endpoint, describe_endpoint, one_line

_AUTH_REPLY = re.compile(r"NOAUTH|WRONGPASS|ERR (AUTH <password> called|invalid password|invalid username)", re.I)
#: The reply to a connection beyond `maxclients`. It has no error code of its own.
_TOO_MANY_CLIENTS = "ERR max number of clients"
#: After these error replies, the server accepts no other command either.
_REFUSALS = (errors.AuthFailedError, errors.LoadingError, errors.TooManyClientsError)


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
    """Translate an error from a `ServerConnection`, the OS or a reply parser into a `ValkeyctlError`."""
    location = describe_endpoint(endpoint)
    if isinstance(error, TimeoutError):
        return errors.ReplyTimeoutError("timed out waiting for a reply", where=location)
    # The original error is more precise. For example, a port-forward reports a refused connection in its first read.
    cause = (error.__cause__ or error) if isinstance(error, ConnectionResetError | MalformedReplyError) else error
    if isinstance(cause, ssl.SSLError | ConnectionRefusedError):
        return _not_connected(cause, location)
    if isinstance(error, OSError):
        detail = cause.strerror if isinstance(cause, OSError) and cause.strerror else _short(cause)
        return errors.ConnectFailedError(detail, where=location)
    if isinstance(error, MalformedReplyError) and not isinstance(cause, ValueError):
        return errors.InvalidReplyError("the reply is not valid RESP", where=location)
    return errors.InvalidReplyError(f"cannot parse the reply ({type(cause).__name__})", where=location)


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


def translate_reply(reply: RawErrorReply, endpoint: Endpoint) -> errors.ValkeyctlError:
    """Translate an error reply of the server into a `ValkeyctlError`."""
    location = describe_endpoint(endpoint)
    text = one_line(reply.detail)
    if reply.code == "NOPERM":
        return errors.NoPermissionError(
            "permission denied",
            where=location,
            cause=text,
            remedy="Allow the command in the user's ACL rules, or use another user.",
        )
    if _AUTH_REPLY.match(reply.text):
        return errors.AuthFailedError(
            "authentication failed",
            cause=text,
            where=location,
            remedy="Check that the password in the Secret is the one that the server was started with.",
        )
    if reply.code == "LOADING":
        return errors.LoadingError("the server is still loading its dataset", where=location)
    if reply.code == "BUSY":
        return errors.BusyError("the server is blocked", where=location, cause=text)
    if reply.text.startswith(_TOO_MANY_CLIENTS):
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

    def dial(self, endpoint: Endpoint, timeout_s: float) -> ServerConnection:
        """Return an authenticated connection. The caller must close it.

        `timeout_s` applies to connecting and to each reply. Must be thread-safe. Raises `errors.UnreachableError` or
        `errors.AccessDeniedError`.
        """
        ...


def connect_to(
    endpoint: Endpoint,
    credentials: Credentials,
    timeout_s: float,
    open_stream: StreamOpener = open_socket,
    handshake: Callable[[ssl.SSLContext | None, str], TlsHandshake | None] = socket_handshake,
) -> ServerConnection:
    """Return an authenticated connection, over TCP by default. Raises as `Dialer.dial`.

    The server's certificate is verified against `endpoint.host`, however the stream is routed. A stream that is no OS
    socket needs its own `handshake`.
    """
    with translating_errors(endpoint):
        tls = handshake(credentials.tls, endpoint.host)
        link = ServerConnection(endpoint.address, endpoint.port, timeout_s, tls, open_stream)
        has_login = credentials.user or credentials.password
        refusal = link.authenticate(credentials.password or "", credentials.user) if has_login else None
    if refusal is not None:
        link.close()
        raise translate_reply(refusal, endpoint)
    return link


@dataclass(frozen=True)
class DirectDialer:
    """A dialer that connects to the Pod IP, for use inside Kubernetes or wherever Pod IPs are routable."""

    credentials: Credentials

    def dial(self, endpoint: Endpoint, timeout_s: float) -> ServerConnection:
        """Connect over TCP. See `Dialer.dial`."""
        return connect_to(endpoint, self.credentials, timeout_s)


Command = tuple[str | int | bytes, ...]
Reply = bytes | int | list[object] | ValkeyctlError | None


def raise_errors(replies: list[Reply]) -> list[Reply]:
    """Raise the first error among the replies, or return them if there is none."""
    for reply in replies:
        if isinstance(reply, ValkeyctlError):
            raise reply
    return replies


class Client:
    """A connection to a member. Not thread-safe. Any error closes it, except an error reply to a single command."""

    def __init__(self, endpoint: Endpoint, dialer: Dialer, timeout_s: float) -> None:
        """Connect and authenticate. Raises `errors.UnreachableError` or `errors.AccessDeniedError`."""
        self.endpoint = endpoint
        #: Whether the server supports `CLUSTER MIGRATESLOTS`. None until the caller has read the version.
        self.supports_atomic_migration: bool | None = None
        self.is_closed = False
        #: Sent with the first pipeline, which saves a round trip.
        self._preamble: list[Command] = [NO_EVICT] if dialer.credentials.user == OPERATOR else []
        with translating_errors(endpoint):
            self.connection = dialer.dial(endpoint, timeout_s)

    def execute(self, commands: Sequence[Command]) -> list[Reply]:
        """Send the commands in one pipeline and return their replies in order.

        An error reply is returned as a `ValkeyctlError`, not raised, and does not stop the other commands.

        Raises:
            errors.UnreachableError: The connection failed. Some of the commands may have run.
            errors.AuthFailedError, errors.LoadingError: The server does not accept commands on this connection now.
        """
        replies: list[Reply] = []
        preamble, self._preamble = self._preamble, []
        with self._closing_on_error():
            self.connection.send(*preamble, *commands)
            for _ in (*preamble, *commands):
                # One at a time, because a server at `maxclients` closes the connection after its first reply.
                (reply,) = self.connection.receive(1)
                if isinstance(reply, RawErrorReply):
                    reply = translate_reply(reply, self.endpoint)
                if isinstance(reply, _REFUSALS):
                    raise reply
                replies.append(cast("Reply", reply))
        return replies[len(preamble) :]

    def call(self, command: Command) -> Any:
        """Send one command and return its reply. Raises like `execute`, and also raises an error reply."""
        return raise_errors(self.execute([command]))[0]

    def send(self, command: Command) -> None:
        """Send a command that has no reply. Raises `errors.UnreachableError`."""
        with self._closing_on_error():
            self.connection.send(command)

    def close(self) -> None:
        """Close the connection. Another thread may call this to abort a pending read. Never raises."""
        self.is_closed = True
        self.connection.close()

    @contextmanager
    def _closing_on_error(self) -> Generator[None]:
        if self.is_closed:
            raise ConnectFailedError("the connection was closed", where=describe_endpoint(self.endpoint))
        try:
            with translating_errors(self.endpoint):
                yield
        except ValkeyctlError:
            self.close()
            raise
