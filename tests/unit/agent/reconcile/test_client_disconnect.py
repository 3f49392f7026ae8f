"""Tests of which clients are disconnected (`CLIENT KILL`) after a primary is demoted, and when."""

from dataclasses import dataclass, field

from tests.unit.agent.fakes import fake_local
from valkeyctl.agent.reconcile.routing import ROUNDS_S, ClientDisconnector
from valkeyctl.dataplane.connection.wire import Command, Reply


@dataclass
class FakeServer:
    """A server with one client. `routed_here` is whether the read-write Service points to it."""

    routed_here: bool = True
    killed: list[object] = field(default_factory=list[object])

    def close(self) -> None:
        pass

    def execute(self, *commands: Command) -> list[Reply]:
        self.killed += [command[3] for command in commands if command[:2] == ("CLIENT", "KILL")]
        return [[1] if len(commands) > 1 else [b"user _operator on", b"user app on"]]

    def disconnector(self) -> ClientDisconnector:
        local = fake_local(connect=lambda: self)
        disconnector = ClientDisconnector(local)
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
    assert server.killed == [b"app"] * len(ROUNDS_S)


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
    assert server.killed == [b"app"], "no second kill once it is the primary again"
