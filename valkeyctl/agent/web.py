"""The agent's HTTP server, for the kubelet's probes and the peer API. No request changes the instance."""

from __future__ import annotations

import contextlib
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Mapping
from http.server import BaseHTTPRequestHandler
from typing import Any, cast

from valkeyctl.agent.http import MAX_MESSAGE_BYTES, LimitedSocket, Request, Response, lower_case_headers
from valkeyctl.agent.logs import Log

TIMEOUT_S = 2.0
"""Seconds that a client has to send its whole request, and again to receive the whole response."""
MAX_CONNECTIONS = 64
"""Connections that are served at the same time; further ones wait in the listen queue."""
_POLL_S = 1.0

Route = Callable[[Request], Response]
Check = Callable[[], tuple[bool, str]]
"""A health check: returns whether it passes, and the reason."""


def probe(check: Check) -> Route:
    """Return a route for a kubelet probe: 200 if `check` passes, else 503, with the reason as the body."""

    def route(request: Request) -> Response:
        if request.method not in ("GET", "HEAD"):
            return Response(405, b"probes are asked by GET\n", {"Allow": "GET"})
        passed, reason = check()
        return Response(200 if passed else 503, f"{reason}\n".encode(), {"Content-Type": "text/plain; charset=utf-8"})

    return route


class Web(socketserver.ThreadingTCPServer):
    """A server that handles one request per connection, each in its own thread.

    Not an `http.server.HTTPServer`, which looks up its own address in DNS and would delay the start if DNS is down.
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

    def run(self, stopping: threading.Event, beat: Callable[[], None]) -> None:
        """Serve until `stopping` is set, calling `beat` at least every two seconds."""
        with self:
            while not stopping.is_set():
                beat()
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
            self._log.error("web", f"a request for {request.path} failed: {type(error).__name__}: {error}")
            return Response(500, b"the agent has a fault\n")


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    default_request_version = "HTTP/1.1"  # With the default, HTTP/0.9, a malformed request gets no status line.
    disable_nagle_algorithm = True

    def handle(self) -> None:
        """Handle a single request. A client that disconnects or exceeds a limit is dropped without a response."""
        with contextlib.suppress(OSError):
            self.handle_one_request()

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002
        """Write no access log."""

    def _respond(self) -> None:
        response = self._read_and_dispatch()
        # A route may take longer than the deadline of the request, so the response has its own.
        cast("LimitedSocket", self.connection).deadline = time.monotonic() + TIMEOUT_S
        self.send_response_only(response.status)
        headers = {**response.headers, "Content-Length": str(len(response.body)), "Connection": "close"}
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)

    do_GET = do_HEAD = do_POST = _respond  # noqa: N815

    def _read_and_dispatch(self) -> Response:
        headers = lower_case_headers(self.headers)
        length = headers.get("content-length", "0")
        if "transfer-encoding" in headers:
            return Response(400, b"Transfer-Encoding is not supported\n")
        if not length.isdecimal() or len(length) > 9 or int(length) > MAX_MESSAGE_BYTES:
            return Response(400, b"Content-Length is invalid or too large\n")
        body = self.rfile.read(int(length))
        if len(body) < int(length):
            return Response(400, b"the body is shorter than Content-Length\n")
        return cast("Web", self.server).dispatch(Request(self.command, self.path.partition("?")[0], headers, body))
