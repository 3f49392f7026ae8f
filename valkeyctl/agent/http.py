"""HTTP between agents: the request and response types, the limits on time and size, and the client."""

from __future__ import annotations

import socket
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from email.message import Message
from http.client import HTTPConnection, HTTPException
from typing import Any, TypeVar

MAX_MESSAGE_BYTES = 1 << 20
"""The limit for a message including its headers. The status of a member of the largest cluster has about 30 KiB."""

Key = TypeVar("Key")


@dataclass(frozen=True)
class Request:
    """An HTTP request. Header names are in lower case; the path has no query."""

    method: str
    path: str
    headers: Mapping[str, str] = field(default_factory=dict[str, str])
    body: bytes = b""


@dataclass(frozen=True)
class Response:
    """An HTTP response. The header names of a received response are in lower case."""

    status: int
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict[str, str])


class LimitedSocket(socket.socket):
    """A socket with one deadline for all operations, and a limit of MAX_MESSAGE_BYTES on what it receives.

    `http.server` and `http.client` apply a timeout to each read, so a peer that sends a byte now and then could keep a
    connection open indefinitely. Both read through `recv_into` and write through `sendall`.
    """

    deadline = 0.0
    """The value of `time.monotonic()` from which operations raise TimeoutError."""
    _received = 0

    def connect(self, address: Any) -> None:
        """Connect before the deadline."""
        self._apply_deadline()
        super().connect(address)

    def sendall(self, data: Any, flags: int = 0) -> None:
        """Send all of `data` before the deadline."""
        self._apply_deadline()
        super().sendall(data, flags)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        """Receive before the deadline. Raises ConnectionAbortedError once the size limit is exceeded."""
        self._apply_deadline()
        count = super().recv_into(buffer, nbytes, flags)
        self._received += count
        if self._received > MAX_MESSAGE_BYTES:
            raise ConnectionAbortedError("the message is too large")
        return count

    def _apply_deadline(self) -> None:
        remaining_s = self.deadline - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError("timed out")
        self.settimeout(remaining_s)


def lower_case_headers(headers: Message) -> dict[str, str]:
    """Return received headers by their names in lower case."""
    return {name.lower(): value.strip() for name, value in headers.items()}


def send_all(requests: Mapping[Key, tuple[tuple[str, int], Request]], timeout_s: float) -> dict[Key, Response]:
    """Send each request to its (IP address, port) concurrently, once, and return the responses by the same keys.

    Returns within `timeout_s` seconds. A request that fails or is not answered in full by then has no entry.
    """
    deadline = time.monotonic() + timeout_s
    # One thread per request, so that unreachable peers cannot delay the others.
    with ThreadPoolExecutor(max(1, len(requests))) as pool:
        futures = {key: pool.submit(_send, address, request, deadline) for key, (address, request) in requests.items()}
    return {key: response for key, future in futures.items() if (response := future.result()) is not None}


def _send(address: tuple[str, int], request: Request, deadline: float) -> Response | None:
    try:
        with LimitedSocket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET) as sock:
            sock.deadline = deadline
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.connect(address)
            connection = HTTPConnection(*address)
            connection.sock = sock
            connection.request(request.method, request.path, request.body, {**request.headers, "connection": "close"})
            with connection.getresponse() as response:
                # `read` allocates the announced length before it receives anything.
                if response.length is None or response.length > MAX_MESSAGE_BYTES:
                    return None
                return Response(response.status, response.read(), lower_case_headers(response.headers))
    except (OSError, HTTPException):
        return None
