"""Tests of when the agent stops a busy server, and of the connection that it reserves for a full one."""

import socket
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.agent.fakes import (
    ONE,
    OTHER,
    FakeConnection,
    FakeMonitor,
    fake_local,
    primary_status,
    promoted_status,
    replica_status,
)
from valkeyctl.agent.local_member import ReservedConnection
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.recovery.busy import BUSY_LIMIT_S, ONLY_COPY_FILE, BusyServerGuard, cluster_copy, has_group_copy
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.dataplane.cluster.slots.layout import EMPTY
from valkeyctl.dataplane.connection.wire import RawErrorReply, Reply, ServerConnection
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import DataKind, DataState
from valkeyctl.dataplane.view import Role

BUSY = RawErrorReply("BUSY Valkey is busy running a script")


@pytest.mark.parametrize(
    ("peer", "has_copy"),
    [
        (replica_status(), True),
        (promoted_status(), True),
        (replica_status(synced=False), False),
        (replica_status(synced=None, data=DataState(DataKind.AOF)), False),
        (replica_status(server=ProcessState.DOWN), False),
        (replica_status(primary_id="3" * 40), False),
        (replace(promoted_status(), slots=EMPTY), False),
    ],
    ids=["in sync", "promoted", "out of sync", "restarted", "down", "another node's replica", "new node"],
)
def test_cluster_copy_needs_a_serving_member_with_current_data(peer: MemberStatus, *, has_copy: bool) -> None:
    assert cluster_copy(primary_status(), {OTHER: peer}) == (OTHER if has_copy else None)


def test_successor_in_a_group_must_continue_the_history() -> None:
    me = MemberStatus(ONE, data=DataState(DataKind.IN_MEMORY, "old", 9))
    was_empty = MemberStatus(OTHER, ProcessState.UP, data=DataState(DataKind.IN_MEMORY, "new", 9))
    assert has_group_copy(me, replace(was_empty, second_id="old"), was_replica=False)
    assert not has_group_copy(me, was_empty, was_replica=False)
    assert not has_group_copy(MemberStatus(ONE), was_empty, was_replica=False)
    assert has_group_copy(me, was_empty, was_replica=True)
    assert not has_group_copy(me, replace(was_empty, role=Role.REPLICA), was_replica=True)


class Guard(BusyServerGuard):
    """A guard whose peers always report `copy` as the other copy. `local` is passed to `fake_local`."""

    def __init__(self, run: Path, copy: Member | None, **local: object) -> None:
        super().__init__(fake_local(environment=Mock(run=run), **local), Mock(), Mock())
        self._copy = copy

    def _other_copy(self) -> Member | None:
        return self._copy


@pytest.mark.parametrize(
    ("blocked_s", "copy", "replies", "last_command"),
    [
        (BUSY_LIMIT_S, OTHER, {}, ["SHUTDOWN"]),
        (BUSY_LIMIT_S, OTHER, {"FUNCTION": b"OK"}, ["FUNCTION"]),
        (BUSY_LIMIT_S, OTHER, {"PING": b"PONG"}, ["PING"]),
        (BUSY_LIMIT_S, None, {}, ["PING"]),
        (0.0, OTHER, {}, []),
    ],
    ids=["has written", "read-only", "just finished", "only copy", "within the limit"],
)
def test_busy_server_is_shut_down_only_as_a_last_resort(
    blocked_s: float, copy: Member | None, replies: dict[str, Reply], last_command: list[str], tmp_path: Path
) -> None:
    now = time.monotonic()
    monitor: Any = FakeMonitor(ServerState(1, ServerPhase.UNRESPONSIVE, now, now - blocked_s))
    server = FakeConnection(lambda command: replies.get(str(command[0]), BUSY))
    Guard(tmp_path, copy, monitor=monitor, connect=lambda: server).check()
    assert [command[0] for command in server.received[-1:]] == last_command


@pytest.mark.parametrize(
    ("info", "copy", "exempt"),
    [
        (b"aof_enabled:0", None, True),
        (b"aof_enabled:0", OTHER, False),
        (b"aof_enabled:1", None, False),
    ],
    ids=["only copy", "another copy", "AOF"],
)
def test_unresponsive_server_is_exempt_from_the_liveness_probe_only_if_a_restart_loses_data(
    info: bytes, copy: Member | None, tmp_path: Path, *, exempt: bool
) -> None:
    monitor: Any = FakeMonitor()
    guard = Guard(tmp_path, copy, monitor=monitor, connect=Mock(side_effect=TimeoutError))
    guard.on_poll(ServerState(1, ServerPhase.SERVING, 0, 0, info=info))
    for phase, expected in ((ServerPhase.UNRESPONSIVE, exempt), (ServerPhase.DOWN, False)):
        guard.on_poll(monitor.set_phase(phase))
        guard.check()
        assert (tmp_path / ONLY_COPY_FILE).exists() is expected


class FullServer:
    """A listener that accepts one connection, and rejects all others as a server at `maxclients` does."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self.accepted: socket.socket | None = None

    def connect(self) -> ServerConnection:
        if self.accepted is not None:
            raise PermissionError("ERR max number of clients reached")
        link = ServerConnection("127.0.0.1", self._listener.getsockname()[1], 5.0)
        self.accepted = self._listener.accept()[0]
        return link


@pytest.fixture
def full() -> Iterator[FullServer]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = FullServer(listener)
        yield server
        if server.accepted is not None:
            server.accepted.close()


def test_reserved_connection_is_lent_to_one_user_at_a_time_while_it_is_open(full: FullServer) -> None:
    monitor: Any = FakeMonitor()
    reserve = ReservedConnection(monitor, full.connect)
    reserve.refresh()
    assert full.accepted is not None
    for _ in range(2):
        with reserve.connect() as link:
            full.accepted.sendall(b"+PONG\r\n")
            assert link.execute(("PING",)) == [b"PONG"]
    with reserve.connect() as link, pytest.raises(PermissionError):
        reserve.connect()
    full.accepted.close()
    with pytest.raises(ConnectionResetError):
        link.execute(("PING",))
    with pytest.raises(PermissionError):
        reserve.connect()
