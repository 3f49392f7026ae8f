"""What all connections to servers share, whether or not they use valkey-py: the socket and the encoding of commands."""

import socket
from collections.abc import Sequence


def open_tcp(address: str, port: int, timeout_s: float) -> socket.socket:
    """Open a TCP connection with Nagle's algorithm disabled. Raises OSError."""
    opened = socket.create_connection((address, port), timeout_s)
    opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return opened


def encode(command: Sequence[str | int | bytes]) -> bytes:
    """Return a command as a RESP array of strings."""
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
