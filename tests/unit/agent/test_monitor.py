"""The own server, watched: what is noticed, and how soon."""

from __future__ import annotations

import io
import socket
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from tests.timeouts import LONG_WAIT_S, TIMEOUT_S
from tests.unit.agent.servers import Scripted
from valkeyctl.agent.env import Log
from valkeyctl.agent.monitor import FAILOVER_S, ServerPhase, ServerPoller, ServerState, is_unattached_primary

NODES = b"a 127.0.0.1:1@2,h myself,master - 0 0 1 connected 0-16383\n"
CLUSTER = b"cluster_state:ok\r\ncluster_size:3\r\ncluster_current_epoch:1\r\n"
PRIMARY = b"role:master\r\nloading:0\r\n"
REPLICA = b"role:slave\r\nloading:0\r\nmaster_link_status:%b\r\nmaster_sync_in_progress:%d\r\n"


def look(info: bytes, cluster: bytes = CLUSTER, nodes: bytes = NODES) -> bytes:
    """The answers to one look."""
    return b"".join(b"$%d\r\n%b\r\n" % (len(text), text) for text in (nodes, cluster, info))


class Watched:
    """A watch on a server that a test plays."""

    def __init__(self) -> None:
        self.look = look(PRIMARY)
        self.sign_in = b"+OK\r\n"
        self.server = Scripted(self._answer)
        self.log = io.StringIO()
        self.stopping = threading.Event()
        self.beats = 0
        self.watch = ServerPoller("127.0.0.1", self.server.port, lambda: (b"x",), Log(to=self.log))
        self.seen: list[ServerState] = []
        self.watch.listeners.append(self.seen.append)
        self.thread = threading.Thread(target=self.watch.run, args=(self.stopping, self._beat))

    def _answer(self, asked: bytes) -> bytes:
        return self.sign_in if b"AUTH" in asked else self.look

    def _beat(self) -> None:
        self.beats += 1

    def until(self, holds: Callable[[ServerState], bool], within_s: float = 10.0) -> ServerState:
        deadline = time.monotonic() + within_s
        state = self.watch.state
        while not holds(state):
            assert time.monotonic() < deadline, state
            state = self.watch.wait(state.number, 1.0)
        return state


@pytest.fixture
def watched() -> Iterator[Watched]:
    made = Watched()
    made.thread.start()
    yield made
    made.stopping.set()
    made.watch.request_poll()
    made.thread.join(10)
    made.server.close()
    assert not made.thread.is_alive()


def test_tells_what_the_server_tells(watched: Watched) -> None:
    state = watched.until(lambda state: state.serving)
    assert (state.nodes, state.cluster_info, state.info) == (NODES, CLUSTER, PRIMARY)
    assert state.not_ready_reason == ""
    assert watched.beats > 0
    assert "monitor: the server is a primary, ready" in watched.log.getvalue()


def test_notices_the_end_of_the_server_at_once(watched: Watched) -> None:
    watched.until(lambda state: state.serving)
    watched.watch._query = replace(watched.watch._query, idle_interval_s=30.0)
    watched.watch.refresh(5.0)
    watched.server.end()
    state = watched.until(lambda state: state.phase is ServerPhase.DOWN)  # Long before the next look is due.
    assert watched.seen[-1].phase is ServerPhase.DOWN
    assert state.nodes == b""


def test_a_broken_connection_is_not_the_end_of_the_server(watched: Watched) -> None:
    before = watched.until(lambda state: state.serving)
    watched.server.hang_up()
    watched.until(lambda state: state.number > before.number + 2)
    assert {state.phase for state in watched.seen} <= {ServerPhase.SERVING, ServerPhase.DOWN}
    assert all(state.serving for state in watched.seen if state.number >= before.number)


def test_who_waits_is_let_go_at_its_end(watched: Watched) -> None:
    state = watched.until(lambda state: state.serving)
    began = time.monotonic()
    threading.Timer(0.1, lambda: (watched.stopping.set(), watched.watch.request_poll())).start()
    watched.watch.wait(after=state.number + 1000, timeout_s=LONG_WAIT_S)
    assert time.monotonic() - began < TIMEOUT_S


def test_a_look_again_is_new(watched: Watched) -> None:
    watched.until(lambda state: state.serving)
    watched.look = look(REPLICA % (b"down", 0))
    state = watched.watch.refresh(5.0)
    assert state.is_replica
    assert not state.link_up


def test_each_phase(watched: Watched) -> None:
    watched.until(lambda state: state.serving)
    for answer, phase in (
        (b"-LOADING server is loading\r\n" * 3, ServerPhase.LOADING),
        (b"-NOAUTH no\r\n" * 3, ServerPhase.REJECTING),
        (b"-BUSY running a script\r\n" * 3, ServerPhase.UNRESPONSIVE),
        (look(b"role:slave\r\nloading:0\r\nasync_loading:1\r\n"), ServerPhase.LOADING),
        (look(PRIMARY), ServerPhase.SERVING),
    ):
        watched.look = answer
        watched.watch.request_poll()
        watched.until(lambda state, phase=phase: state.phase is phase)


def test_a_refused_password_is_told(watched: Watched) -> None:
    watched.sign_in = b"-WRONGPASS no such user\r\n"
    watched.server.hang_up()
    state = watched.until(lambda state: state.phase is ServerPhase.REJECTING)
    assert state.not_ready_reason == "the server is rejecting commands: WRONGPASS no such user"


def test_a_silent_server_is_told_as_such(watched: Watched) -> None:
    watched.until(lambda state: state.serving)
    watched.look = b""
    watched.watch.request_poll()
    state = watched.until(lambda state: state.phase is ServerPhase.UNRESPONSIVE)
    assert "no reply" in state.not_ready_reason


def test_a_server_is_waited_for(watched: Watched) -> None:
    watched.server.end()
    watched.until(lambda state: state.phase is ServerPhase.DOWN)
    since = watched.watch.state.since
    with socket.create_server(("127.0.0.1", watched.server.port)):
        watched.until(lambda state: state.phase is not ServerPhase.DOWN)
        assert watched.watch.state.since > since


@pytest.mark.parametrize(
    ("info", "cluster", "why"),
    [
        (PRIMARY, CLUSTER, ""),
        (PRIMARY, b"cluster_size:0\r\n", "is not in a cluster that serves slots"),
        (REPLICA % (b"up", 0), CLUSTER, ""),
        (REPLICA % (b"down", 0), CLUSTER, "is a replica whose link to its primary is down"),
        (REPLICA % (b"up", 1), CLUSTER, "is a replica that is not yet in sync"),
        (REPLICA % (b"up", 0), b"", "is not in a cluster that serves slots"),
    ],
)
def test_ready_is_who_serves(info: bytes, cluster: bytes, why: str) -> None:
    assert ServerState(1, ServerPhase.SERVING, 0, 0, NODES, cluster, info).not_ready_reason == why


@pytest.mark.parametrize(
    ("info", "may_be"),
    [
        (PRIMARY, False),
        (REPLICA % (b"up", 0), False),
        (REPLICA % (b"down", 0) + b"master_link_down_since_seconds:0\r\n", True),
        (REPLICA % (b"down", 0) + b"master_link_down_since_seconds:%d\r\n" % (FAILOVER_S - 1), True),
        (REPLICA % (b"down", 0) + b"master_link_down_since_seconds:%d\r\n" % FAILOVER_S, False),
        (REPLICA % (b"down", 0) + b"master_link_down_since_seconds:-1\r\n", False),
        (REPLICA % (b"down", 1) + b"master_link_down_since_seconds:3\r\n", False),
    ],
    ids=["primary", "in sync", "just lost it", "a failover may be due", "none came", "never in sync", "copies anew"],
)
def test_who_may_be_promoted_has_lost_its_primary_and_nothing_else(info: bytes, *, may_be: bool) -> None:
    assert ServerState(1, ServerPhase.SERVING, 0, 0, NODES, CLUSTER, info).may_be_promoted is may_be


def test_whose_replica_it_is() -> None:
    nodes = b"b h:1@2 master - 0 0 1 connected 5\na h:1@2 myself,slave b 0 0 1 connected\n"
    assert ServerState(1, ServerPhase.SERVING, 0, 0, nodes).primary_id == "b"
    assert ServerState(1, ServerPhase.SERVING, 0, 0, b"c \xff:1@2 slave b 0\n" + nodes).primary_id == "b"
    assert ServerState(1, ServerPhase.SERVING, 0, 0, NODES).primary_id == ""
    assert ServerState(1, ServerPhase.DOWN, 0, 0).primary_id == ""


def test_a_new_pod_is_not_ready_before_it_is_a_copy() -> None:
    """Else the budget would let the last copy be evicted while it is introduced."""
    other = "b 10.0.0.2:1@2,sessions-s0-1.h.svc master - 0 0 1 connected 0-5460\n"
    elsewhere = "c 10.0.0.3:1@2,sessions-s1-0.h.svc master - 0 0 1 connected 5461-9999\n"
    own = "a 10.0.0.1:1@2,sessions-s0-0.h.svc myself,master - 0 0 0 connected"

    def waits(*lines: str) -> bool:
        return is_unattached_primary("".join(lines).encode(), "sessions-s0-0")

    assert waits(f"{own}\n", elsewhere, other)
    assert not waits(f"{own}\n", elsewhere), "a shard that is new has no slots yet"
    assert not waits(f"{own} 0-5460\n", elsewhere)
    assert not waits(f"{own.replace('master', 'slave')}\n", other)
    assert not waits()
