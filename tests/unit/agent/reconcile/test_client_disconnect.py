"""Tests of which clients are disconnected (`CLIENT KILL`) after a primary is demoted, and when."""

from __future__ import annotations

from dataclasses import dataclass, field
from unittest.mock import Mock

from tests.unit.agent.fakes import fake_local
from valkeyctl.agent.reconcile.routing import ROUNDS_S, ClientDisconnector, external_client_ids
from valkeyctl.agent.server.client import Command, Reply

POD = "10.0.0.1"
CLIENTS = (
    "id=3 addr=10.0.9.9:4000 laddr=10.0.0.1:6379 fd=8 name= age=9 flags=N user=default lib-name=\n"
    "id=4 addr=10.0.0.2:4000 laddr=10.0.0.1:6379 fd=9 name= age=9 flags=N user=default lib-name=\n"
    "id=5 addr=10.0.9.8:4000 laddr=10.0.0.1:6379 fd=10 name= age=9 flags=N user=_sentinel lib-name=\n"
    "id=6 addr=127.0.0.1:4000 laddr=127.0.0.1:6379 fd=11 name= age=9 flags=N user=default lib-name=\n"
    "id=7 addr=[fd00::9]:4000 laddr=[fd00::1]:6379 fd=12 name= age=9 flags=N user=default lib-name=\n"
)


def test_members_system_users_and_loopback_clients_are_exempt() -> None:
    assert list(external_client_ids(CLIENTS, (POD, "10.0.0.2"))) == ["3", "7"]
    assert list(external_client_ids("", ())) == []


@dataclass
class FakeServer:
    """A server with one client. `routed_here` is whether the read-write Service points to it."""

    routed_here: bool = True
    killed: list[str] = field(default_factory=list[str])
    unreachable: bool = False
    kind: str = "normal"

    def __enter__(self) -> FakeServer:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def execute(self, *commands: Command) -> list[Reply]:
        if self.unreachable:
            raise ConnectionResetError
        self.killed += [str(command[3]) for command in commands if command[1] == "KILL"]
        return [CLIENTS.splitlines()[0].encode() if command[3] == self.kind else b"" for command in commands]

    def disconnector(self) -> ClientDisconnector:
        local = fake_local(environment=Mock(address=POD), connect=lambda: self)
        disconnector = ClientDisconnector(local, Mock(addresses=dict))
        disconnector._is_selected = lambda: self.routed_here
        return disconnector


def test_clients_are_killed_in_rounds_after_service_moves() -> None:
    server = FakeServer()
    disconnector = server.disconnector()
    disconnector.update(0, is_primary=True)
    disconnector.update(1, is_primary=False)
    assert server.killed == [], "they would reconnect to this server"
    server.routed_here = False
    disconnector.update(2, is_primary=False)
    for done, after_s in enumerate(ROUNDS_S):
        assert (len(server.killed), disconnector.due_at) == (done, 2 + after_s)
        disconnector.update(2 + after_s, is_primary=False)
    disconnector.update(9, is_primary=False)
    assert server.killed == ["3"] * len(ROUNDS_S)


def test_pubsub_clients_are_killed_too() -> None:
    """With RESP3 a subscriber can write on the same connection, and a replica sends no expiry events."""
    server = FakeServer(routed_here=False, kind="pubsub")
    disconnector = server.disconnector()
    disconnector.update(0, is_primary=True)
    disconnector.update(1, is_primary=False)
    disconnector.update(2, is_primary=False)
    assert server.killed == ["3"]


def test_clients_are_killed_only_while_demoted() -> None:
    server = FakeServer(routed_here=False)
    disconnector = server.disconnector()
    disconnector.update(0, is_primary=False)
    disconnector.update(1, is_primary=True)
    assert server.killed == []
    disconnector.update(2, is_primary=False)
    disconnector.update(2.2, is_primary=False)
    disconnector.update(3, is_primary=True)
    disconnector.update(9, is_primary=True)
    assert server.killed == ["3"], "no second kill once it is the primary again"


def test_kill_is_retried_after_connection_error() -> None:
    server = FakeServer(routed_here=False, unreachable=True)
    disconnector = server.disconnector()
    disconnector.update(0, is_primary=True)
    disconnector.update(1, is_primary=False)
    disconnector.update(1.2, is_primary=False)
    server.unreachable = False
    disconnector.update(2, is_primary=False)
    assert server.killed == ["3"]
