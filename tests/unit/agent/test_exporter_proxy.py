"""The agent's proxy in front of the exporter."""

import io
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import pytest

from valkeyctl.agent.http import AgentHttpServer, Request, Response
from valkeyctl.agent.log import Log
from valkeyctl.agent.metrics import exporter

ACCEPT_TIMEOUT_S = 20
CHUNKED = (
    b"HTTP/1.1 200 OK\r\nContent-Encoding: gzip\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n2\r\ncd\r\n0\r\n\r\n"
)


@pytest.fixture
def listener(monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The exporter's socket."""
    with socket.create_server(("127.0.0.1", 0)) as created:
        created.settimeout(ACCEPT_TIMEOUT_S)
        monkeypatch.setattr(exporter, "EXPORTER_LOOPBACK", created.getsockname())
        yield created


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[AgentHttpServer]:
    monkeypatch.setattr(exporter, "EXPORTER_PORT", 0)
    server = exporter.exporter_proxy(Mock(proxies_exporter=True, address="127.0.0.1"), Log(to=io.StringIO()))
    assert server is not None
    with server:
        yield server


def scrape(proxy: AgentHttpServer, listener: socket.socket, reply: bytes) -> tuple[bytes, Response]:
    """Return the request that the exporter receives, and the proxy's response if the exporter sends `reply`."""
    with ThreadPoolExecutor(1) as thread:
        response = thread.submit(proxy.dispatch, Request("GET", "/metrics", {"accept-encoding": "gzip", "other": "x"}))
        with listener.accept()[0] as connection:
            request = connection.recv(1000)
            connection.sendall(reply)
        return request, response.result()


def test_a_scrape_is_forwarded_with_its_encoding(proxy: AgentHttpServer, listener: socket.socket) -> None:
    request, response = scrape(proxy, listener, CHUNKED)
    assert b"accept-encoding: gzip" in request
    assert b"other" not in request
    assert response == Response(200, b"abcd", {"Content-Encoding": "gzip"})


def test_a_partial_response_fails_the_scrape(
    proxy: AgentHttpServer, listener: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert scrape(proxy, listener, CHUNKED[:-8])[1].status == 502
    monkeypatch.setattr(exporter, "MAX_SCRAPE_BYTES", 3)
    assert scrape(proxy, listener, CHUNKED)[1].status == 502


def test_a_stopped_exporter_fails_the_scrape(proxy: AgentHttpServer, listener: socket.socket) -> None:
    listener.close()
    assert proxy.dispatch(Request("GET", "/metrics")).status == 502


@pytest.mark.parametrize("path", ["/scrape", "/-/reload"])
def test_other_paths_are_not_forwarded(proxy: AgentHttpServer, path: str) -> None:
    assert proxy.dispatch(Request("GET", path)).status == 404
