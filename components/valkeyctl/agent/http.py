"""The agent's HTTP client and server, for kubelet probes and the peer API. No request changes the data."""

from __future__ import annotations

import contextlib
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from email.message import Message
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, parse_headers
from typing import Any, TypeVar, cast

from valkeyctl.agent.log import Log
from valkeyctl.agent.threads import Worker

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

    A socket's timeout applies to each read, so a peer that sends a byte now and then could keep a connection open
    indefinitely. `socketserver` and `http.client` read through `recv_into` and write through `sendall`.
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


def _lower_case_headers(headers: Message) -> dict[str, str]:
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
                return Response(response.status, response.read(), _lower_case_headers(response.headers))
    except (OSError, HTTPException):
        return None


TIMEOUT_S = 2.0
"""Seconds that a client has to send its whole request, and again to receive the whole response."""
MAX_CONNECTIONS = 64
"""Connections that are served at the same time; further ones wait in the listen queue."""
_POLL_S = 1.0
_MAX_REQUEST_LINE_BYTES = 4096

Route = Callable[[Request], Response]
Check = Callable[[], tuple[bool, str]]
"""A health check: returns whether it passes, and the reason."""


def probe(check: Check) -> Route:
    """Return a route for a kubelet probe: 200 if `check` passes, else 503, with the reason as the body."""

    def route(request: Request) -> Response:
        if request.method not in ("GET", "HEAD"):
            return Response(405, b"method not allowed: use GET\n", {"Allow": "GET"})
        passed, reason = check()
        return Response(200 if passed else 503, f"{reason}\n".encode(), {"Content-Type": "text/plain; charset=utf-8"})

    return route


class AgentHttpServer(socketserver.ThreadingTCPServer):
    """A server that handles one request per connection, each in its own thread.

    It does not use `http.server`, which is slow to import and looks up its own address in DNS. Both delay the start.
    """

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, address: str, port: int, routes: Mapping[str, Route], log: Log) -> None:
        """Listen on an IP address; `routes` is keyed by path. Raises OSError if the port cannot be bound."""
        self.address_family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self._routes = routes
        self._log = log
        self._free_connections = threading.Semaphore(MAX_CONNECTIONS)
        super().__init__((address, port), _Handler)
        self.socket.settimeout(_POLL_S)

    def run(self, worker: Worker) -> None:
        """Serve until the agent stops, calling `beat` at least every two seconds."""
        with self:
            while worker.keep_running():
                # Only this thread acquires, so a connection that is free now is still free in get_request.
                if self._free_connections.acquire(timeout=_POLL_S):
                    self._free_connections.release()
                    self.handle_request()

    def get_request(self) -> tuple[LimitedSocket, Any]:
        """Accept a connection, count it and start its deadline."""
        accepted, client_address = self.socket.accept()
        connection = LimitedSocket(fileno=accepted.detach())
        connection.deadline = time.monotonic() + TIMEOUT_S
        self._free_connections.acquire()
        return connection, client_address

    def close_request(self, request: Any) -> None:
        """Close a connection and stop counting it."""
        self._free_connections.release()
        super().close_request(request)

    def dispatch(self, request: Request) -> Response:
        """Return the response of the request's route: 404 if there is none, 500 if the route raises."""
        route = self._routes.get(request.path)
        if route is None:
            return Response(404, b"no such path\n")
        try:
            return route(request)
        except Exception as error:  # noqa: BLE001 - one failed request must not stop the agent
            self._log.error("http", f"request for {request.path} failed: {type(error).__name__}: {error}")
            return Response(500, b"internal error; see the agent's log\n")


class _Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self) -> None:
        """Handle a single request. A client that disconnects or exceeds a limit is dropped without a response."""
        with contextlib.suppress(OSError):
            try:
                request = self._read()
            except HTTPException as error:
                self._write(Response(400, f"{error}\n".encode()))
            else:
                self._write(cast("AgentHttpServer", self.server).dispatch(request), with_body=request.method != "HEAD")

    def _read(self) -> Request:
        """Read the request (RFC 9112). Raises HTTPException if it is malformed."""
        match self.rfile.readline(_MAX_REQUEST_LINE_BYTES).decode("latin-1").split(maxsplit=3):
            case ["GET" | "HEAD" | "POST" as method, target, "HTTP/1.0" | "HTTP/1.1"]:
                headers = _lower_case_headers(parse_headers(self.rfile))
            case _:
                raise HTTPException("expected a GET, HEAD or POST request")
        length = headers.get("content-length", "0")
        if "transfer-encoding" in headers:
            raise HTTPException("Transfer-Encoding is not supported")
        if not length.isdecimal() or len(length) > 9 or int(length) > MAX_MESSAGE_BYTES:
            raise HTTPException("Content-Length is invalid or too large")
        body = self.rfile.read(int(length))
        if len(body) < int(length):
            raise HTTPException("the body is shorter than Content-Length")
        return Request(method, target.partition("?")[0], headers, body)

    def _write(self, response: Response, *, with_body: bool = True) -> None:
        # A route may take longer than the deadline of the request, so the response has its own.
        cast("LimitedSocket", self.connection).deadline = time.monotonic() + TIMEOUT_S
        headers = {**response.headers, "Content-Length": len(response.body), "Connection": "close"}
        head = f"HTTP/1.1 {response.status} {HTTPStatus(response.status).phrase}\r\n"
        head += "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self.wfile.write(f"{head}\r\n".encode("latin-1") + (response.body if with_body else b""))
