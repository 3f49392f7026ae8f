"""The agent's HTTP client and server, for probes, the peer API and `pulumi up`. No request changes the data."""

import contextlib
import io
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from email.message import Message
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler
from typing import Any, cast

from valkeyctl.agent.log import Log
from valkeyctl.agent.threads import Worker

MAX_MESSAGE_BYTES = 1 << 20
"""The limit for a message including its headers. The status of a member of the largest cluster has about 30 KiB."""
MAX_HEADER_BYTES = 16 << 10
"""The limit for the start line and the headers together. Parsing them takes many times their size in memory."""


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


class _MessageReader(io.BufferedReader):
    """A reader that checks headers before they are parsed. The standard library reads them through `readline`."""

    _remaining = MAX_HEADER_BYTES

    def readline(self, _size: int | None = -1, /) -> bytes:
        """Return the next line. Raises ConnectionAbortedError if it exceeds MAX_HEADER_BYTES or has a bare CR."""
        line = super().readline(self._remaining + 1)
        self._remaining -= len(line)
        if self._remaining < 0:
            raise ConnectionAbortedError("the headers are too large")
        # The library allows 100 lines, but its parser also splits them at each CR (invalid by RFC 9112, section 2.2).
        if b"\r" in line.removesuffix(b"\r\n"):
            raise ConnectionAbortedError("a header contains a bare CR")
        return line


class LimitedSocket(socket.socket):
    """A socket with one deadline for all operations, and a limit of MAX_MESSAGE_BYTES on what it receives.

    A socket's timeout applies to each read, so a peer that sends a byte now and then could keep a connection open
    indefinitely. `http.server` and `http.client` read through `recv_into` and write through `sendall`.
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

    def makefile(self, *_args: Any, **_options: Any) -> Any:
        """Return a binary reader for one HTTP message."""
        return _MessageReader(super().makefile("rb", buffering=0))

    def _apply_deadline(self) -> None:
        remaining_s = self.deadline - time.monotonic()
        if remaining_s <= 0:
            raise TimeoutError("timed out")
        self.settimeout(remaining_s)


def _lower_case_headers(headers: Message) -> dict[str, str]:
    """Return received headers by their names in lower case."""
    return {name.lower(): value.strip() for name, value in headers.items()}


def send_all[Key](requests: Mapping[Key, tuple[tuple[str, int], Request]], timeout_s: float) -> dict[Key, Response]:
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
    except OSError, HTTPException:
        return None


TIMEOUT_S = 2.0
"""Seconds that a client has to send its whole request, and again to receive the whole response."""
_POLL_S = 1.0


@dataclass(frozen=True)
class Limits:
    """The limits of one port.

    Attributes:
        connections: Connections that are served at the same time; further ones wait in the listen queue.
        per_address: Connections that one IP address may have while half of `connections` are in use; further ones are
            closed. One client therefore cannot lock out the others, such as the kubelet.
        body_bytes: The size of a request's body.
    """

    connections: int
    per_address: int
    body_bytes: int


PEER_LIMITS = Limits(connections=64, per_address=4, body_bytes=MAX_MESSAGE_BYTES)
SCRAPE_LIMITS = Limits(connections=8, per_address=1, body_bytes=0)
"""The limits of the ports that are open to everyone by default. Each busy thread delays the agent's other threads."""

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


def wildcard_address(address: str) -> str:
    """Return the address that covers a Pod's IP `address` and its loopback address, which a port-forward uses."""
    return "::" if ":" in address else "0.0.0.0"  # noqa: S104 - the Pod has its own network namespace


class AgentHttpServer(socketserver.ThreadingTCPServer):
    """A server that handles one request per connection, each in its own thread.

    The base class is not `HTTPServer`, which only adds a DNS lookup of its own address. That lookup would block the
    agent's start during a DNS outage.
    """

    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 1024  # With a full queue, the kernel would also drop the connections of probes.

    def __init__(
        self, address: str, port: int, routes: Mapping[str, Route], log: Log, limits: Limits = PEER_LIMITS
    ) -> None:
        """Listen on an IP address; `routes` is keyed by path. Raises OSError if the port cannot be bound."""
        self.address_family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self._routes = routes
        self._log = log
        self.limits = limits
        self._free_connections = threading.Semaphore(limits.connections)
        self._client_addresses: dict[socket.socket, str] = {}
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

    def verify_request(self, request: Any, client_address: Any) -> bool:
        """Return whether to serve an accepted connection, according to `Limits.per_address`."""
        addresses = list(self._client_addresses.copy().values())  # Other threads remove entries.
        is_crowded = len(addresses) >= self.limits.connections // 2
        if is_crowded and addresses.count(client_address[0]) >= self.limits.per_address:
            return False
        self._client_addresses[request] = client_address[0]
        return True

    def close_request(self, request: Any) -> None:
        """Close a connection and stop counting it."""
        self._client_addresses.pop(request, None)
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


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    default_request_version = "HTTP/1.0"  # In HTTP/0.9, the response to a malformed request would have no status.
    disable_nagle_algorithm = True
    error_content_type = "text/plain; charset=utf-8"
    error_message_format = "%(message)s\n"

    def handle(self) -> None:
        """Handle a single request. A client that disconnects or exceeds a limit is dropped without a response."""
        with contextlib.suppress(OSError):
            self.handle_one_request()

    def do_GET(self) -> None:
        """Respond with the result of the request's route."""
        try:
            body = self._read_body()
        except HTTPException as error:
            self.send_error(HTTPStatus.BAD_REQUEST, str(error))
            return
        request = Request(self.command, self.path.partition("?")[0], _lower_case_headers(self.headers), body)
        self._write(cast("AgentHttpServer", self.server).dispatch(request))

    do_HEAD = do_POST = do_GET  # noqa: N815 - the base class defines the names

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the base class defines the name
        """Log nothing, so that neither probes nor other clients can flood the log."""

    def _read_body(self) -> bytes:
        """Read the request's body. Raises HTTPException unless it has the announced length, within the limit."""
        if "Transfer-Encoding" in self.headers:
            raise HTTPException("Transfer-Encoding is not supported")
        length = self.headers.get("Content-Length", "0").strip()
        limit = cast("AgentHttpServer", self.server).limits.body_bytes
        if not length.isdecimal() or len(length) > 9 or int(length) > limit:
            raise HTTPException("Content-Length is invalid or too large")
        body = self.rfile.read(int(length))
        if len(body) < int(length):
            raise HTTPException("the body is shorter than Content-Length")
        return body

    def _write(self, response: Response) -> None:
        # A route may take longer than the deadline of the request, so the response has its own.
        cast("LimitedSocket", self.connection).deadline = time.monotonic() + TIMEOUT_S
        self.send_response_only(response.status)
        for name, value in response.headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(response.body)))
        self.send_header("Connection", "close")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)
