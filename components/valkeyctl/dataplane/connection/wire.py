"""Sockets and RESP2, for replication streams and bulk copies: https://valkey.io/topics/protocol/."""

import socket
from collections.abc import Callable, Sequence
from typing import Any, BinaryIO

_BULK, _INTEGER, _ARRAY, _SIMPLE, _ERROR = b"$:*+-"


def open_tcp(address: str, port: int, timeout_s: float) -> socket.socket:
    """Open a TCP connection with Nagle's algorithm disabled. Raises OSError."""
    opened = socket.create_connection((address, port), timeout_s)
    opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return opened


def encode(command: Sequence[str | int | bytes]) -> bytes:
    """Return a command as a RESP array of strings."""
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def read_replies(reader: BinaryIO, count: int, on_error: Callable[[str], object]) -> list[Any]:
    """Read `count` replies, each of which is bytes, an integer, None or a list of replies.

    `on_error` gets the text of an error reply, and either returns its value or raises. Raises OSError, EOFError if the
    stream ends, and ValueError for a reply that is invalid.
    """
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
            replies.append(read_replies(reader, int(value), on_error))
        elif kind == _SIMPLE:
            replies.append(value)
        elif kind == _ERROR:
            replies.append(on_error(value.decode(errors="replace")))
        else:
            raise ValueError("unknown type of reply")
    return replies
