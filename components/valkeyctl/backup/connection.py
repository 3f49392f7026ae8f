"""The connection over which keys are copied, and the errors of a copy.

It opens and authenticates a `ServerConnection`, and then encodes and parses RESP2 by itself, because valkey-py is too
slow for the commands of every key (ADR 1). Source: https://valkey.io/topics/protocol/.
"""

import select
import ssl
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, BinaryIO, NoReturn, Self, cast

from valkeyctl.backup.report import PermanentError
from valkeyctl.dataplane.connection.client import Command
from valkeyctl.dataplane.connection.wire import MalformedReplyError, RawErrorReply, ServerConnection, socket_handshake
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.model import one_line

CONNECT_TIMEOUT_S = 10.0
REPLY_TIMEOUT_S = 120.0
"""Seconds to wait for a reply. `DUMP` and `RESTORE` of a key with millions of elements take many seconds."""

_BULK, _INTEGER, _ARRAY, _SIMPLE, _ERROR = b"$:*+-"
_OK = b"+OK\r\n"
_BUFFER_BYTES = 1 << 18


class UnavailableError(ValkeyctlError):
    """A server is unreachable, or its role or slots have changed. Another attempt may succeed."""


class RejectedError(PermanentError):
    """A server returned an error that another attempt would get too.

    Attributes:
        server: The `name` of the connection.
        code: The first word of the reply, such as `OOM`.
    """

    def __init__(self, server: str, reply: str) -> None:
        super().__init__(f"{server} rejected a command", cause=reply)
        self.server = server
        self.code = reply.partition(" ")[0]


def encode(command: Sequence[str | int | bytes]) -> bytes:
    """Return a command as a RESP array of strings, for `Connection.send`."""
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


class Connection:
    """One connection to one server, for one thread. It never reconnects, and is unusable after any error.

    All methods raise `UnavailableError` or `RejectedError`.

    Attributes:
        name: How messages refer to the server, such as "the source redis:6379".
    """

    def __init__(self, name: str, link: ServerConnection, *, remedy: str) -> None:
        """Take ownership of a new connection. `remedy` is the fix to suggest if the connection fails."""
        self.name = name
        self._remedy = remedy
        self._link = link
        link.stream.settimeout(REPLY_TIMEOUT_S)
        self._reader = cast("BinaryIO", link.stream.makefile("rb", _BUFFER_BYTES))

    @classmethod
    def open(
        cls, name: str, address: str, port: int, *, tls: ssl.SSLContext | None, server_name: str, remedy: str
    ) -> Self:
        """Connect over TCP. With `tls`, raises PermanentError unless the certificate is valid for `server_name`."""
        try:
            link = ServerConnection(address, port, CONNECT_TIMEOUT_S, socket_handshake(tls, server_name))
        except ssl.SSLCertVerificationError as error:
            raise PermanentError(
                f"the TLS certificate of {name} is not trusted",
                cause=error.verify_message,
                remedy=f"Provide the CA that signed the certificate, and check that it is valid for {server_name}.",
            ) from error
        except OSError as error:
            raise UnavailableError(f"cannot connect to {name}", cause=_describe(error), remedy=remedy) from error
        return cls(name, link, remedy=remedy)

    def authenticate(self, password: str | bytes, user: str | None) -> None:
        """Send `AUTH`, which must be the first command."""
        with self._translating_errors():
            refusal = self._link.authenticate(password, user)
        if refusal is not None:
            self._raise_reply(refusal.text)

    def call(self, command: Command) -> Any:
        """Send one command and return its reply."""
        self.send(encode(command))
        return self.read()

    def info(self) -> dict[str, str]:
        """Return the fields of the default `INFO` sections."""
        return parse_info(self.call(("INFO",)))

    def full_info(self) -> dict[str, str]:
        """Return the fields of all `INFO` sections, which include the calls of each command."""
        return parse_info(self.call(("INFO", "all")))

    def send(self, commands: bytes) -> None:
        """Send encoded commands without reading their replies."""
        # A server closes the connection after a protocol error. The next read returns that error, which is more useful.
        with self._translating_errors(), suppress(BrokenPipeError, ConnectionResetError):
            self._link.stream.sendall(commands)

    def read(self) -> Any:
        """Return the next reply: bytes, an integer, None or a list of those."""
        return self.read_many(1)[0]

    def read_many(self, count: int) -> list[Any]:
        """Return the next `count` replies."""
        with self._translating_errors():
            # A `DUMP` payload has no size limit.
            return self._read_replies(count)

    def expect_ok(self, count: int) -> None:
        """Read `count` replies that must all be `OK`. Much faster than `read_many`."""
        with self._translating_errors():
            # No reply is shorter than `OK`, so this cannot wait for more than the server sends.
            replies = self._reader.read(count * len(_OK))
            if replies != _OK * count:
                line = next((line for line in replies.splitlines(keepends=True) if line != _OK), b"")
                if not line.endswith(b"\n"):
                    line += self._reader.readline()
                if not line.endswith(b"\n"):
                    raise EOFError
                if not line.startswith(b"-"):
                    raise ValueError("the reply is not OK")
                self._raise_reply(line[1:].decode(errors="replace"))

    def has_reply(self, timeout_s: float) -> bool:
        """Wait until the reply to the only outstanding command starts to arrive, and return whether it has."""
        return bool(select.select([self._link], [], [], timeout_s)[0])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._reader.close()
        self._link.close()

    def _read_replies(self, count: int) -> list[Any]:
        reader = self._reader
        replies: list[Any] = []
        for _ in range(count):
            line = reader.readline()
            if line[-1:] != b"\n":
                raise EOFError("end of stream")
            kind = line[0]
            value = line[1:-2]
            if kind == _INTEGER:
                replies.append(int(value))
            elif value == b"-1" and kind in (_BULK, _ARRAY):
                replies.append(None)
            elif kind == _BULK and (size := int(value)) >= 0:
                replies.append(reader.read(size))
                if reader.read(2) != b"\r\n":
                    raise EOFError("end of stream")
            elif kind == _ARRAY:
                replies.append(self._read_replies(int(value)))
            elif kind == _SIMPLE:
                replies.append(value)
            elif kind == _ERROR:
                self._raise_reply(value.decode(errors="replace"))
            else:
                raise ValueError("unknown type of reply")
        return replies

    def _raise_reply(self, text: str) -> NoReturn:
        reply = one_line(text)
        if RawErrorReply(reply).is_transient:
            raise UnavailableError(
                f"{self.name} is not available",
                cause=reply,
                remedy="Try again when no failover, restart or slot migration is in progress.",
            )
        raise RejectedError(self.name, reply)

    @contextmanager
    def _translating_errors(self) -> Generator[None]:
        try:
            yield
        except (OSError, EOFError) as error:
            raise UnavailableError(
                f"the connection to {self.name} failed", cause=_describe(error), remedy=self._remedy
            ) from error
        except (ValueError, MalformedReplyError) as error:
            raise PermanentError(f"{self.name} does not use the Valkey protocol", remedy=self._remedy) from error


def _describe(error: OSError | EOFError) -> str:
    cause = error.__cause__ or error
    return (cause.strerror or str(cause)) if isinstance(cause, OSError) else "closed by the server"
