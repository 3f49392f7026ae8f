"""The relay through which the local server replicates the source.

The server replicates a loopback port with its usual settings. The relay completes the handshake with the source on its
behalf, and then copies bytes in both directions. The server therefore never has the source's password or CA, and cannot
reach the source once the relay is closed. Protocol: https://valkey.io/topics/replication/.
"""

import hmac
import io
import select
import socket
import ssl
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from itertools import batched, chain

from valkeyctl.agent.local_member import StreamCredit
from valkeyctl.dataplane.connection.wire import MalformedReplyError, ServerConnection, encode
from valkeyctl.dataplane.model import Address

HANDSHAKE_TIMEOUT_S = 60.0
"""Seconds that either side may be silent during the handshake. It equals Valkey's default `repl-timeout`."""
POLL_S, HELD_POLL_S = 0.2, 0.01
"""Seconds between checks of whether the relay was closed, and of whether it has new credit."""
CHUNK_BYTES = 256 << 10
MAX_LINE_BYTES = 4096
_OK = b"+OK\r\n"
ANNOUNCED_PORT = 65536
"""The port that the source lists for this replica. It is out of range, so the source's Sentinels ignore the entry."""
_DUAL_CHANNEL = (b"capa", b"dual-channel")
"""The capability that is withheld. With it, a full sync takes two connections and names no replication ID in the reply
to `PSYNC`, and the local server buffers the stream in memory while it loads the RDB."""
_TRANSIENT_REPLIES = (b"-NOMASTERLINK", b"-LOADING")
"""The errors of a source that is failing over or starting. The server retries after them by itself."""


class Relay:
    """A listener on the loopback interface that serves each connection in its own thread.

    Attributes:
        address: The address for `REPLICAOF`.
        received_bytes: The bytes received from the source since the last handshake.
        full_syncs: The number of full syncs that the source has begun. The caller may reset it.
        stream_id: The replication ID of the last full sync, or "".
        refusal: The error reply with which the source last refused to replicate, or "". The caller may reset it.
    """

    def __init__(
        self,
        connect: Callable[[], ServerConnection],
        passwords: Callable[[], Collection[bytes]],
        tls: Callable[[], ssl.SSLContext | None],
        credit: StreamCredit,
    ) -> None:
        """Listen on a free port. Raises OSError.

        Args:
            connect: Returns an authenticated connection to the source, or raises OSError to refuse the local server.
            passwords: Returns the passwords with which the local server may authenticate.
            tls: Returns the server-side context if the local server replicates over TLS, and otherwise None.
            credit: While it is used up, the stream stays in the source's output buffer.
        """
        self._connect = connect
        self._passwords = passwords
        self._tls = tls
        self._credit = credit
        self._closed = threading.Event()
        self._streams: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.settimeout(POLL_S)
        self.address = Address(*self._listener.getsockname())
        self.received_bytes = 0
        self.full_syncs = 0
        self.refusal = ""
        self.stream_id = ""
        threading.Thread(target=self._accept, name="relay", daemon=True).start()

    @property
    def is_connected(self) -> bool:
        """Return whether a connection to the source is open."""
        return bool(self._streams)

    def disconnect(self) -> None:
        """End the open connections to the source, so that the local server connects again."""
        for stream in tuple(self._streams):
            with suppress(OSError):
                socket.socket.shutdown(stream, socket.SHUT_RDWR)  # `SSLSocket.shutdown` is not thread-safe.

    def close(self) -> None:
        """Stop listening and relaying within `POLL_S` seconds. Idempotent."""
        self._closed.set()

    def _accept(self) -> None:
        with self._listener:
            while not self._closed.is_set():
                with suppress(OSError):
                    replica, _ = self._listener.accept()
                    threading.Thread(target=self._serve, args=(replica,), name="relay", daemon=True).start()

    def _serve(self, replica: socket.socket) -> None:
        # After a failure the server reconnects by itself. The follower's own queries report the cause.
        with suppress(OSError, ValueError, MalformedReplyError), ExitStack() as sockets:
            sockets.enter_context(replica).settimeout(HANDSHAKE_TIMEOUT_S)
            replica.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            replica.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, CHUNK_BYTES)  # Little may arrive after a hold.
            if (context := self._tls()) is not None:
                replica = sockets.enter_context(context.wrap_socket(replica, server_side=True))
            self._authenticate(replica)
            source = sockets.enter_context(self._connect()).stream
            self._streams.add(source)
            sockets.callback(self._streams.discard, source)
            source.settimeout(HANDSHAKE_TIMEOUT_S)
            self._handshake(replica, source)
            self._copy(replica, source)

    def _authenticate(self, replica: socket.socket) -> None:
        """Require the instance's replication password, because other containers share the loopback interface."""
        while (command := _read_command(replica)) == [b"PING"]:
            replica.sendall(b"+PONG\r\n")
        if command[0] != b"AUTH" or not any(hmac.compare_digest(command[-1], known) for known in self._passwords()):
            raise PermissionError("the replication password is wrong")
        replica.sendall(_OK)

    def _handshake(self, replica: socket.socket, source: socket.socket) -> None:
        """Forward `REPLCONF` and the request for a sync, and return when the source has accepted that request."""
        while (command := _read_command(replica))[0] == b"REPLCONF":
            if command[1:2] == [b"listening-port"]:
                _forward([*command[:2], b"%d" % ANNOUNCED_PORT], replica, source)
            elif command[1:2] == [b"ip-address"]:
                # Not forwarded: a member of the source can have the same name, in a namespace of the same name.
                replica.sendall(_OK)
            else:
                options = (pair for pair in batched(command[1:], 2, strict=True) if pair != _DUAL_CHANNEL)
                _forward([command[0], *chain.from_iterable(options)], replica, source)
        if command[0] not in {b"PSYNC", b"SYNC"}:
            raise ValueError("unexpected command in the replication handshake")
        reply = _forward(command, replica, source)
        if reply.startswith(_TRANSIENT_REPLIES):
            raise ConnectionRefusedError("the source cannot be replicated at the moment")
        if reply.startswith(b"-"):
            self.refusal = reply[1:].decode(errors="replace").strip()
            raise ConnectionRefusedError(self.refusal)
        self.received_bytes = 0
        if reply.startswith(b"+FULLRESYNC"):
            self.full_syncs += 1
            self.stream_id = b"".join(reply.split()[1:2]).decode(errors="replace")

    def _copy(self, replica: socket.socket, source: socket.socket) -> None:
        """Copy in both directions until a side disconnects or the relay is closed.

        Neither direction may block the other. A server that is loading an RDB reads nothing, but sends newlines to keep
        the source from timing out. Two threads cannot share a TLS socket, so one thread uses nonblocking sockets.
        """
        unsent = {replica: b"", source: b""}
        for side in unsent:
            side.setblocking(False)  # noqa: FBT003 - a positional-only argument
        while not self._closed.is_set():
            progressed = False
            is_held = self._credit.remaining <= 0
            directions = [(replica, source)] if is_held else [(source, replica), (replica, source)]
            for sender, receiver in directions:
                with suppress(BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError):
                    data = unsent[receiver] or sender.recv(CHUNK_BYTES)
                    unsent[receiver] = data
                    if not data:
                        return
                    count = receiver.send(data)
                    unsent[receiver] = data[count:]
                    progressed = True
                    if sender is source:
                        self.received_bytes += count
                        self._credit.remaining -= count
            if not progressed:
                readable = [sender for sender, receiver in directions if not unsent[receiver]]
                writable = [receiver for _, receiver in directions if unsent[receiver]]
                select.select(readable, writable, [], HELD_POLL_S if is_held else POLL_S)


def _forward(command: Sequence[bytes], replica: socket.socket, source: socket.socket) -> bytes:
    """Send a command to the source, pass the first line of the reply to the replica, and return that line."""
    source.sendall(encode(command))
    while True:
        line = _read_line(source)
        replica.sendall(line)
        if line.strip():  # The source sends empty lines while it prepares the RDB.
            return line


def _read_command(replica: socket.socket) -> list[bytes]:
    """Read one RESP array of bulk strings. Raises OSError, or ValueError if it is malformed."""
    command: list[bytes] = []
    for _ in range(int(_read_line(replica).removeprefix(b"*"))):
        size = int(_read_line(replica).removeprefix(b"$"))
        word = b""
        while len(word) < min(size, MAX_LINE_BYTES) + 2:
            word += _read_line(replica)
        command.append(word[:size])
    if not command:
        raise ValueError("empty command")
    return command


def _read_line(sock: socket.socket) -> bytes:
    """Read one line without buffering, so that the bytes after the handshake stay in the socket. Raises OSError."""
    line = io.BytesIO()
    while line.tell() < MAX_LINE_BYTES and (byte := sock.recv(1)):
        line.write(byte)
        if byte == b"\n":
            return line.getvalue()
    raise ConnectionResetError("the connection was closed, or a line is too long")
