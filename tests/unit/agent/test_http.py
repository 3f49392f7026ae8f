"""Tests of the agent's HTTP server and client, and of their limits on connections, size and time."""

import contextlib
import io
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection

import pytest

from tests.support.floods import BARE_CR_HEADERS
from valkeyctl.agent import http
from valkeyctl.agent.http import MAX_MESSAGE_BYTES, AgentHttpServer, Request, Response, probe, send_all
from valkeyctl.agent.log import Log
from valkeyctl.agent.threads import Worker

Address = tuple[str, int]
WAIT_S = 20.0
#: Within the limits of the standard library (100 headers of 64 KiB), but over ours.
OVERSIZED_HEADERS = (b"X: " + b"x" * 1000 + b"\r\n") * 20


class Server:
    """A running server with a probe, an echo route, a route that raises and a route that blocks."""

    def __init__(self) -> None:
        self.ready = True
        self.log = io.StringIO()
        self.stopping = threading.Event()
        self.unblock = threading.Event()
        routes = {
            "/ready": probe(lambda: (self.ready, "the reason")),
            "/echo": lambda request: Response(200, request.body, {"Echo": request.headers["a-header"]}),
            "/raises": lambda request: Response(200, request.headers["missing"].encode()),
            "/blocks": lambda _: Response(200 if self.unblock.wait(WAIT_S) else 500, b""),
        }
        server = AgentHttpServer("127.0.0.1", 0, routes, Log(to=self.log))
        self.address: Address = server.socket.getsockname()
        self.thread = threading.Thread(target=server.run, args=(Worker(self.stopping),))
        self.thread.start()

    def request(self, method: str, path: str) -> tuple[int, str]:
        with contextlib.closing(HTTPConnection(*self.address, timeout=WAIT_S)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def connect(self, data: bytes = b"", source: str = "127.0.0.1") -> socket.socket:
        client = socket.create_connection(self.address, WAIT_S, (source, 0))
        with contextlib.suppress(ConnectionError):
            client.sendall(data)
        return client


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setattr(http, "_POLL_S", 0.02)
    running = Server()
    yield running
    running.stopping.set()
    running.thread.join(WAIT_S)
    assert not running.thread.is_alive()


@contextlib.contextmanager
def fake_peer(respond: Callable[[socket.socket], object]) -> Iterator[Address]:
    """Accept one connection, call `respond` after the request's headers have arrived, and close the connection."""

    def serve() -> None:
        with contextlib.suppress(OSError), listener.accept()[0] as connection:
            connection.recv(1 << 16)
            respond(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(WAIT_S)
        thread = threading.Thread(target=serve)
        thread.start()
        yield listener.getsockname()
        thread.join()


def is_readable(connection: socket.socket, timeout_s: float) -> bool:
    return bool(select.select([connection], [], [], timeout_s)[0])


def drip(connection: socket.socket) -> bool:
    """Send a byte every 2 ms, for 10 s or more. Return whether the other side closed the connection before the end."""
    with contextlib.suppress(ConnectionError):
        for _ in range(5000):
            connection.sendall(b"x")
            if is_readable(connection, 0.002):
                return connection.recv(1) == b""
        return False
    return True


def receive(connection: socket.socket) -> bytes:
    """Return the first bytes of the response, or b"" if the connection was closed without one."""
    try:
        return connection.recv(1000)
    except ConnectionResetError:
        return b""


def test_probes(server: Server) -> None:
    assert server.request("GET", "/ready?query") == (200, "the reason\n")
    assert server.request("HEAD", "/ready") == (200, "")
    server.ready = False
    assert server.request("GET", "/ready") == (503, "the reason\n")
    assert server.request("POST", "/ready")[0] == 405
    assert server.request("GET", "/other")[0] == 404


def test_a_route_that_raises_is_logged_and_the_server_continues(server: Server) -> None:
    assert server.request("GET", "/raises")[0] == 500
    assert "/raises failed: KeyError" in server.log.getvalue()
    assert server.request("GET", "/ready")[0] == 200


@pytest.mark.parametrize(
    "data",
    [
        b"hello\r\n\r\n",
        b"GET /ready HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
        b"GET /ready HTTP/1.1\r\nContent-Length: 3\r\n\r\nab",
        b"GET /ready HTTP/1.1\r\nContent-Length: \xb2\r\n\r\n",
        b"GET /ready HTTP/1.1\r\nContent-Length: 99999999\r\n\r\n",
        b"GET /ready HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n",
    ],
)
def test_a_malformed_request_is_rejected(server: Server, data: bytes) -> None:
    with server.connect(data) as client:
        client.shutdown(socket.SHUT_WR)
        assert receive(client).startswith(b"HTTP/1.1 400 ")


@pytest.mark.parametrize(
    ("data", "status"),
    [
        pytest.param(b"DELETE /ready HTTP/1.1\r\n\r\n", 501, id="method"),
        pytest.param(b"GET /ready HTTP/1.1\r\n" + b"X: x\r\n" * 101 + b"\r\n", 431, id="too many headers"),
    ],
)
def test_an_unsupported_request_is_rejected(server: Server, data: bytes, status: int) -> None:
    with server.connect(data) as client:
        assert receive(client).startswith(b"HTTP/1.1 %d " % status)


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"GET /ready?" + b"x" * 20_000 + b" HTTP/1.1\r\n", id="long request line"),
        pytest.param(b"GET /ready HTTP/1.1\r\n" + OVERSIZED_HEADERS, id="large headers"),
        pytest.param(b"GET /ready HTTP/1.1\r\n" + BARE_CR_HEADERS, id="many bare CRs"),
        pytest.param(b"GET /ready HTTP/1.1\r\na:\rb:\r\n", id="one bare CR"),
    ],
)
def test_costly_headers_are_dropped(server: Server, data: bytes) -> None:
    with server.connect(data + b"\r\n") as client:
        assert receive(client) == b""


def test_a_silent_client_is_dropped_and_delays_no_other(server: Server) -> None:
    with server.connect() as silent:
        assert server.request("GET", "/ready")[0] == 200
        assert not is_readable(silent, 0)
        assert receive(silent) == b""


@pytest.mark.parametrize(
    "start",
    [b"GET /", b"GET /ready HTTP/1.1\r\nX: ", b"POST /echo HTTP/1.1\r\nContent-Length: 100000\r\n\r\n"],
    ids=["request line", "header", "body"],
)
def test_a_slow_client_is_dropped_at_the_deadline(
    server: Server, monkeypatch: pytest.MonkeyPatch, start: bytes
) -> None:
    monkeypatch.setattr(http, "TIMEOUT_S", 0.5)
    connected_at = time.monotonic()
    with server.connect(start) as client:
        assert drip(client)
    assert time.monotonic() - connected_at >= http.TIMEOUT_S


def test_a_route_may_take_longer_than_the_deadline(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "TIMEOUT_S", 1.0)
    threading.Timer(1.5, server.unblock.set).start()
    assert server.request("GET", "/blocks")[0] == 200


def test_connections_over_the_limit_wait_for_a_free_one(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "TIMEOUT_S", WAIT_S)
    with contextlib.ExitStack() as stack:
        sources = [f"127.0.1.{number + 1}" for number in range(http.PEER_LIMITS.connections)]
        idle = [stack.enter_context(server.connect(source=source)) for source in sources]
        waiting = stack.enter_context(server.connect(b"GET /ready HTTP/1.1\r\n\r\n"))
        assert not is_readable(waiting, 1.0)
        idle[0].close()
        assert receive(waiting).startswith(b"HTTP/1.1 200 ")


def test_one_address_gets_half_of_the_connections(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "TIMEOUT_S", 2 * WAIT_S)
    with contextlib.ExitStack() as stack:
        idle = [stack.enter_context(server.connect(source="127.0.0.2")) for _ in range(100)]
        assert server.request("GET", "/ready")[0] == 200
        half = http.PEER_LIMITS.connections // 2
        assert all(receive(client) == b"" for client in idle[half:])
        for client in idle[:half]:
            client.sendall(b"GET /ready HTTP/1.1\r\n\r\n")
            assert receive(client).startswith(b"HTTP/1.1 200 ")


def test_closed_connections_and_bodies_count_toward_no_other_limit(server: Server) -> None:
    echo = Request("POST", "/echo", {"a-header": ""}, b"\r" * 2 * http.MAX_HEADER_BYTES)
    for _ in range(http.PEER_LIMITS.connections):
        assert send_all({"peer": (server.address, echo)}, WAIT_S)["peer"].body == echo.body


def test_the_client_returns_the_responses_that_arrive_in_time(server: Server) -> None:
    echo = Request("POST", "/echo", {"a-header": "one: two"}, b"\r\n\r\nbody")
    with socket.create_server(("127.0.0.1", 0)) as silent, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        addresses = {"silent": silent.getsockname(), "refused": closed.getsockname(), "up": server.address}
        responses = send_all({name: (address, echo) for name, address in addresses.items()}, 2.0)
    assert list(responses) == ["up"]
    assert (responses["up"].status, responses["up"].body) == (200, echo.body)
    assert responses["up"].headers["echo"] == "one: two"


@pytest.mark.parametrize(
    "start", [b"HTTP/1.1 200 OK\r\nX: ", b"HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\n"], ids=["header", "body"]
)
def test_the_client_gives_up_on_a_slow_peer_at_the_deadline(start: bytes) -> None:
    dropped: list[bool] = []

    def respond(connection: socket.socket) -> None:
        connection.sendall(start)
        dropped.append(drip(connection))

    with fake_peer(respond) as address:
        sent_at = time.monotonic()
        assert send_all({"peer": (address, Request("GET", "/"))}, 1.0) == {}
        assert time.monotonic() - sent_at >= 1.0
    assert dropped == [True]


@pytest.mark.parametrize(
    "data",
    [
        b"-ERR not HTTP\r\n",
        b"HTTP/1.1 200 OK\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nab",
        b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (MAX_MESSAGE_BYTES << 30),
        b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n" + OVERSIZED_HEADERS + b"\r\n",
    ],
    ids=["not HTTP", "truncated headers", "truncated body", "large body", "large headers"],
)
def test_the_client_discards_an_invalid_response(data: bytes) -> None:
    with fake_peer(lambda connection: connection.sendall(data)) as address:
        assert send_all({"peer": (address, Request("GET", "/"))}, WAIT_S) == {}
