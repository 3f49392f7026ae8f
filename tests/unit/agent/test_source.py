"""Tests of the checks of a source, and of the relay's handshake with a scripted source."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from tests.timeouts import TIMEOUT_S
from valkeyctl.agent.server.client import ServerConnection
from valkeyctl.agent.source.follower import MAX_FULL_SYNCS, SourceSession
from valkeyctl.agent.source.relay import Relay
from valkeyctl.agent.source.report import capacity_problem, incompatibility
from valkeyctl.kube.records.desired_state import SourceConfig

REDIS = {"redis_version": "7.2.5", "redis_mode": "standalone"}


@pytest.mark.parametrize(
    ("info", "local", "expected"),
    [
        (REDIS, "8.1.8", ""),
        ({**REDIS, "valkey_version": "8.1.8"}, "8.0.2", ""),
        ({**REDIS, "valkey_version": "8.1.8"}, "9.1.2", ""),
        ({**REDIS, "master_link_status": "up"}, "9.1.2", ""),
        ({**REDIS, "valkey_version": "9.0.1"}, "8.1.8", 'Set `version: "9.0"`'),
        ({**REDIS, "redis_version": "7.4.0"}, "9.1.2", "cannot read the RDB format of Redis 7.4.0"),
        ({**REDIS, "redis_version": "8.2.1"}, "9.1.2", "cannot read the RDB format of Redis 8.2.1"),
        ({**REDIS, "redis_mode": "sentinel"}, "9.1.2", "is a Sentinel"),
        ({**REDIS, "cluster_enabled": "1"}, "9.1.2", "cluster mode"),
        ({**REDIS, "master_link_status": "down"}, "9.1.2", "link to its primary is down"),
    ],
)
def test_compatibility_of_a_source(info: dict[str, str], local: str, expected: str) -> None:
    problem = incompatibility(info, local)
    assert expected in str(problem) if expected else problem is None


def test_source_must_fit_into_maxmemory_and_databases() -> None:
    info = {"used_memory_dataset": "9000000", "db20": "keys=1,expires=0"}
    assert capacity_problem(info, {"maxmemory": "0", "databases": "21"}) is None
    assert "about 9 MB" in str(capacity_problem(info, {"maxmemory": "8000000", "databases": "21"}))
    assert "at least 21" in str(capacity_problem(info, {"maxmemory": "9000000", "databases": "16"}))


@dataclass
class Link:
    """A relay, a connection to it in the role of the local server, and the listener that it takes for the source."""

    relay: Relay
    server: ServerConnection
    listener: socket.socket


@pytest.fixture
def link() -> Iterator[Link]:
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(TIMEOUT_S)
        port: int = listener.getsockname()[1]
        relay = Relay(lambda: ServerConnection("127.0.0.1", port, TIMEOUT_S), lambda: [b"own\r\nsecret"], lambda: None)
        stack.callback(relay.close)
        server = stack.enter_context(ServerConnection(relay.address.host, relay.address.port, TIMEOUT_S))
        yield Link(relay, server, listener)


@pytest.mark.parametrize("command", [("AUTH", "_replication", "guess"), ("PSYNC", "?", "-1")])
def test_relay_does_not_connect_without_the_replication_password(link: Link, command: tuple[str, ...]) -> None:
    with pytest.raises(ConnectionResetError):
        link.server.execute(command)
    link.listener.settimeout(0)
    with pytest.raises(BlockingIOError):
        link.listener.accept()


def test_relay_withholds_password_and_address_and_ends_the_stream_when_closed(link: Link) -> None:
    replies = link.server.execute(("PING",), ("AUTH", "u", "own\r\nsecret"), ("REPLCONF", "listening-port", 6379))
    assert replies == [b"PONG", b"OK", b"OK"]
    link.server.send(("PSYNC", "?", "-1"))
    request, stream = b"*3\r\n$5\r\nPSYNC\r\n$1\r\n?\r\n$2\r\n-1\r\n", b"\n+FULLRESYNC id 0\r\n$3\r\nRDB"
    with link.listener.accept()[0] as source, link.server.stream.makefile("rb") as received:
        assert source.recv(len(request), socket.MSG_WAITALL) == request
        source.sendall(stream)
        assert received.read(len(stream)) == stream
        assert link.relay.full_syncs == 1
        link.relay.close()
        assert received.read() == b""


def test_repeated_full_syncs_are_delayed(link: Link, monkeypatch: pytest.MonkeyPatch) -> None:
    session = SourceSession(SourceConfig(host="old"), link.relay)
    session.is_usable, link.relay.full_syncs = True, MAX_FULL_SYNCS
    assert not session.may_connect
    monkeypatch.setattr("valkeyctl.agent.source.follower.FULL_SYNC_RETRY_S", 0.0)
    assert session.retry_problem() is None
    assert session.may_connect
    link.relay.full_syncs += 1
    monkeypatch.undo()
    assert "failed 3 times" in str(session.retry_problem())
    assert not session.may_connect
