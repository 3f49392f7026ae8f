"""The ways in which the agent opens, keeps and shares a `ServerConnection`, and the replies that it expects."""

from collections.abc import Callable, Iterable

from valkeyctl.dataplane.auth.acl import NO_EVICT, OPERATOR
from valkeyctl.dataplane.connection.wire import (
    Command,
    MalformedReplyError,
    RawErrorReply,
    Reply,
    ServerConnection,
    TlsHandshake,
)
from valkeyctl.dataplane.errors import ConnectFailedError, ReplyError
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.server_info import ServerInfo


class BorrowedConnection(ServerConnection):
    """Exclusive use of another `ServerConnection`, which stays open when this one is closed."""

    def __init__(self, lender: ServerConnection, give_back: Callable[[], None]) -> None:
        """Share the socket of `lender`. The first call of `close` calls `give_back`."""
        vars(self).update(vars(lender))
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
