"""The Sentinels are heard while DNS is away, and nobody is taken for another who has his former address."""

from __future__ import annotations

import socket
import socketserver
import threading
from collections.abc import Generator
from contextlib import contextmanager

import pytest

from valkeyctl.agent.failover import sentinel_client
from valkeyctl.agent.failover.sentinel_client import SentinelAddresses
from valkeyctl.dataplane.model import Address

HOSTS = ("sentinel-0.data.svc", "sentinel-1.data.svc")


class Answers(socketserver.StreamRequestHandler):
    """A Sentinel that knows nobody. Each command comes in one piece, and has a length before each of its words."""

    def handle(self) -> None:
        unknown = b"-ERR No such master\r\n"
        for own in (b"+OK\r\n", b"$%d\r\n%b\r\n" % (len(self.own_id), self.own_id), *[unknown] * 3):
            for _ in range(2 * int(self.rfile.readline()[1:])):
                self.rfile.readline()
            self.wfile.write(own)

    @property
    def own_id(self) -> bytes:
        return str(self.connection.getsockname()[0]).encode()


@contextmanager
def sentinel(address: str, port: int = 0) -> Generator[int]:
    with socketserver.ThreadingTCPServer((address, port), Answers) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield int(server.socket.getsockname()[1])
        server.shutdown()


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """What DNS says; nobody is found in an empty one."""
    known: dict[str, str] = {}
    real = socket.getaddrinfo

    def find(host: str, *args: int, **more: int) -> object:
        if host in HOSTS and host not in known:
            raise socket.gaierror(socket.EAI_AGAIN, "DNS is away")
        return real(known.get(host, host), *args, **more)

    monkeypatch.setattr(socket, "getaddrinfo", find)
    return known


def heard(places: SentinelAddresses, port: int) -> list[str]:
    found = sentinel_client.query_all([Address(host, port) for host in HOSTS], "any", [b"secret"], places, timeout_s=5)
    return [word.sentinel.host for word in found.replies]


def test_they_are_heard_while_dns_is_away(dns: dict[str, str]) -> None:
    places = SentinelAddresses()
    with sentinel("127.0.0.61") as port, sentinel("127.0.0.62", port):
        assert heard(places, port) == []
        dns |= dict(zip(HOSTS, ("127.0.0.61", "127.0.0.62"), strict=True))
        assert heard(places, port) == list(HOSTS)
        dns.clear()
        assert heard(places, port) == list(HOSTS)
        assert heard(SentinelAddresses(), port) == []


def test_who_moved_is_found_again(dns: dict[str, str]) -> None:
    places = SentinelAddresses()
    dns[HOSTS[0]] = "127.0.0.61"
    with sentinel("127.0.0.61") as port:
        assert heard(places, port) == [HOSTS[0]]
    dns[HOSTS[0]] = "127.0.0.62"
    with sentinel("127.0.0.62", port):
        assert heard(places, port) == []
        for _ in range(100):
            if heard(places, port) == [HOSTS[0]]:
                return
    pytest.fail("nobody looked for it again")


def test_one_that_has_the_former_address_of_another_counts_once(dns: dict[str, str]) -> None:
    places = SentinelAddresses()
    dns |= dict.fromkeys(HOSTS, "127.0.0.61")
    with sentinel("127.0.0.61") as port:
        assert len(heard(places, port)) == 1
