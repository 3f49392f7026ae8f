"""`TakeoverLoop`: when it queries peers, and which commands it sends to the local replica."""

import io
import time
from collections.abc import Mapping
from unittest.mock import Mock

import pytest

from tests.support.timeouts import LONG_WAIT_S, TIMEOUT_S
from tests.unit.agent.fakes import (
    ONE,
    ONE_ID,
    FakeMonitor,
    FakePeers,
    FakeReporter,
    Running,
    eventually,
    fake_local,
    primary_status,
    replica_status,
)
from tests.unit.agent.servers import Scripted
from valkeyctl.agent.failover.cluster.takeover import TakeoverLoop
from valkeyctl.agent.log import Log
from valkeyctl.agent.member_status import MemberStatus, ProcessState, SlotOwner
from valkeyctl.agent.server.state import ServerPhase
from valkeyctl.agent.timeouts import Timeouts
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.model import Member

BROKEN = b"role:slave\r\nmaster_link_status:down\r\n"
LINKED = b"role:slave\r\nmaster_link_status:up\r\n"


class Replica:
    """A `TakeoverLoop` with a scripted replica server."""

    def __init__(self) -> None:
        self.watch = FakeMonitor()
        self.reporter = FakeReporter(replica_status())
        self.peer_statuses: Mapping[Member, MemberStatus] = {}
        self.peers = FakePeers(lambda: self.peer_statuses)
        self.server = Scripted(lambda _: self.answer)
        self.answer = b"+OK\r\n"
        self.log = io.StringIO()
        local = fake_local(
            monitor=self.watch,
            log=Log(to=self.log),
            connect=lambda: ServerConnection("127.0.0.1", self.server.port, TIMEOUT_S),
            files=Mock(startup_rules=lambda: Timeouts(force_s=0.3)),
        )
        self.loop = TakeoverLoop(local, self.reporter, self.peers)  # type: ignore[arg-type]

    def running(self) -> Running:
        return Running(self.loop.run)

    def link(self, info: bytes) -> None:
        self.loop.on_poll(self.watch.set_phase(ServerPhase.SERVING, info=info))

    @property
    def received(self) -> bytes:
        return b"".join(self.server.received)


@pytest.fixture
def replica() -> Replica:
    return Replica()


def test_force_is_tried_before_takeover(replica: Replica) -> None:
    others = (
        SlotOwner("3" * 40, Member(1, 0), 2, SlotSet.span(8, 9)),
        SlotOwner("4" * 40, Member(2, 0), 3, SlotSet.span(6, 7)),
    )
    slots = SlotSet.span(0, 5)
    replica.reporter.status = replica_status(owners=(SlotOwner(ONE_ID, ONE, 1, slots), *others))
    replica.link(LINKED)
    replica.peer_statuses = {ONE: primary_status(slots=slots)}
    # The other primaries report no status, so they might vote, but do not.
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: b"TAKEOVER" in replica.received)
    first, second = replica.received.split(b"*3\r\n$7\r\nCLUSTER\r\n$8\r\nFAILOVER\r\n")[1:3]
    assert (first.split(b"*")[0], second.split(b"*")[0]) == (b"$5\r\nFORCE\r\n", b"$8\r\nTAKEOVER\r\n")
    assert "WARNING failover: promoting self" in replica.log.getvalue()


def test_no_takeover_unless_primary_is_held(replica: Replica) -> None:
    replica.link(LINKED)
    replica.peer_statuses = {ONE: primary_status(held=False)}
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: len(replica.peers.queries) > 3)
    assert replica.received == b""
    assert replica.log.getvalue().count("may start at any moment") == 1, "logged once"


def test_pushed_status_triggers_query_but_is_not_trusted(replica: Replica, monkeypatch: pytest.MonkeyPatch) -> None:
    """A pushed status may be a replay of an old one."""
    monkeypatch.setattr("valkeyctl.agent.failover.cluster.takeover.IDLE_INTERVAL_S", LONG_WAIT_S)
    replica.watch.set_phase(ServerPhase.SERVING, info=BROKEN)
    replica.peer_statuses = {ONE: primary_status(server=ProcessState.UP, held=False)}
    with replica.running() as running:
        replica.loop.on_peer_status(primary_status())
        eventually(lambda: replica.peers.queries)
        running.stopping.set()
        replica.loop.on_peer_status(primary_status())  # Ends the idle wait.
    assert replica.received == b""


def test_no_takeover_with_cluster_replica_no_failover(replica: Replica) -> None:
    """Pausing sets this directive on all members, which then stop at about the same time."""
    replica.answer = b"*2\r\n$27\r\ncluster-replica-no-failover\r\n$3\r\nyes\r\n"
    replica.link(LINKED)
    replica.peer_statuses = {ONE: primary_status()}
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: "not failing over: cluster-replica-no-failover" in replica.log.getvalue())
        eventually(lambda: len(replica.server.received) > 2)
    assert b"FAILOVER\r\n$" not in replica.received
    assert replica.log.getvalue().count("not failing over: cluster-replica-no-failover") == 1, "logged once"


def test_no_takeover_if_primary_status_expires_before_command(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The guarantee that the primary is held is short-lived, so the primary may have started meanwhile."""
    monkeypatch.setattr("valkeyctl.agent.failover.cluster.takeover.MAX_STATUS_AGE_S", 0.2)
    slow = [True]

    def slow_failover_disabled(_link: ServerConnection) -> bool:
        if slow:
            slow.pop()
            replica.peer_statuses = {ONE: primary_status(server=ProcessState.LOADING, held=False)}
            time.sleep(0.3)
        return False

    monkeypatch.setattr("valkeyctl.agent.failover.cluster.takeover.failover_disabled", slow_failover_disabled)
    replica.link(LINKED)
    replica.peer_statuses = {ONE: primary_status()}
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: replica.reporter.out_of_sync_calls)
    assert replica.received == b""
