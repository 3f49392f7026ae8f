"""Standing in for a primary: when it is asked, and what the own server is told."""

from __future__ import annotations

import io
import time
from collections.abc import Mapping

import pytest

from tests.unit.agent.fakes import (
    ONE,
    ONE_ID,
    OTHER,
    FakeMonitor,
    FakePeers,
    FakeReporter,
    Running,
    eventually,
    primary_status,
    replica_status,
)
from tests.unit.agent.servers import Scripted
from valkeyctl.agent.client import ServerConnection
from valkeyctl.agent.env import Log
from valkeyctl.agent.failover.cluster_startup import Timeouts
from valkeyctl.agent.failover.cluster_takeover import TakeoverLoop
from valkeyctl.agent.member_status import MemberStatus, ProcessState, SlotOwner
from valkeyctl.agent.monitor import ServerPhase
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.slots import SlotSet

BROKEN = b"role:slave\r\nmaster_link_status:down\r\n"
LINKED = b"role:slave\r\nmaster_link_status:up\r\n"


class Replica:
    """A promotion, and the replica's server that it commands."""

    def __init__(self) -> None:
        self.watch = FakeMonitor()
        self.telling = FakeReporter(replica_status())
        self.tales: Mapping[Member, MemberStatus] = {}
        self.peers = FakePeers(lambda: self.tales)
        self.server = Scripted(lambda _: self.answer)
        self.answer = b"+OK\r\n"
        self.log = io.StringIO()
        self.promotion = TakeoverLoop(
            self.watch,  # type: ignore[arg-type]
            self.telling,  # type: ignore[arg-type]
            self.peers,  # type: ignore[arg-type]
            Log(to=self.log),
            connect=lambda: ServerConnection("127.0.0.1", self.server.port, 5.0),
            timeouts=lambda: Timeouts(force_s=0.3),
        )

    def running(self) -> Running:
        return Running(lambda stopping: self.promotion.run(stopping, lambda: None))

    def link(self, info: bytes) -> None:
        self.promotion.on_poll(self.watch.set_phase(ServerPhase.SERVING, info=info))

    @property
    def told(self) -> bytes:
        return b"".join(self.server.received)


@pytest.fixture
def replica() -> Replica:
    return Replica()


def test_an_election_first_then_without_votes(replica: Replica) -> None:
    others = (
        SlotOwner("3" * 40, Member(1, 0), 2, SlotSet.span(8, 9)),
        SlotOwner("4" * 40, Member(2, 0), 3, SlotSet.span(6, 7)),
    )
    mine = SlotSet.span(0, 5)
    replica.telling.status = replica_status(owners=(SlotOwner(ONE_ID, ONE, 1, mine), *others))
    replica.link(LINKED)
    replica.tales = {ONE: primary_status(slots=mine)}
    # Nothing is told of the other primaries: they may vote, and don't.
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: b"TAKEOVER" in replica.told)
    first, second = replica.told.split(b"*3\r\n$7\r\nCLUSTER\r\n$8\r\nFAILOVER\r\n")[1:3]
    assert (first.split(b"*")[0], second.split(b"*")[0]) == (b"$5\r\nFORCE\r\n", b"$8\r\nTAKEOVER\r\n")
    assert "WARNING failover: promoting self" in replica.log.getvalue()


def test_no_election_where_nobody_can_vote(replica: Replica) -> None:
    replica.link(LINKED)
    replica.tales = {ONE: primary_status()}
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: replica.told)
    assert b"TAKEOVER" in replica.told
    assert b"FORCE" not in replica.told


def test_a_running_primary_is_left_to_the_servers(replica: Replica) -> None:
    replica.link(LINKED)
    replica.tales = {ONE: primary_status(server=ProcessState.UP, held=False)}
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: replica.telling.out_of_sync_calls)
    assert replica.told == b""


def test_without_a_promise_nothing_is_done(replica: Replica) -> None:
    replica.link(LINKED)
    replica.tales = {ONE: primary_status(held=False)}
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: len(replica.peers.queries) > 3)
    assert replica.told == b""
    assert replica.log.getvalue().count("may start at any moment") == 1, "told once"


def test_a_primary_that_tells_nothing_is_left_to_the_servers(replica: Replica) -> None:
    replica.link(LINKED)
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: len(replica.peers.queries) > 3)
    assert replica.told == b""


def test_a_link_that_stands_asks_nobody(replica: Replica) -> None:
    replica.link(LINKED)
    with replica.running():
        replica.promotion.on_peer_status(primary_status())
        eventually(lambda: not replica.promotion._hint.is_set())
    assert replica.peers.queries == []


def test_a_hint_has_it_asked_at_once_and_is_not_believed_by_itself(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The letter may be an old one, sent again by somebody."""
    monkeypatch.setattr("valkeyctl.agent.failover.cluster_takeover.IDLE_INTERVAL_S", 3.0)
    replica.watch.set_phase(ServerPhase.SERVING, info=BROKEN)
    replica.tales = {ONE: primary_status(server=ProcessState.UP, held=False)}
    with replica.running():
        replica.promotion.on_peer_status(primary_status())
        eventually(lambda: replica.peers.queries, within_s=2.5)
    assert replica.told == b""


def test_a_server_that_is_told_to_take_over_from_nobody_is_not_asked_to(replica: Replica) -> None:
    """All members of an instance that is being paused are, and stop at about the same time."""
    replica.answer = b"*2\r\n$27\r\ncluster-replica-no-failover\r\n$3\r\nyes\r\n"
    replica.link(LINKED)
    replica.tales = {ONE: primary_status()}
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: "not failing over: cluster-replica-no-failover" in replica.log.getvalue())
        eventually(lambda: len(replica.server.received) > 2)
    assert b"FAILOVER\r\n$" not in replica.told
    assert replica.log.getvalue().count("not failing over: cluster-replica-no-failover") == 1, "told once"


def test_a_refusal_of_the_own_server_is_told(replica: Replica) -> None:
    replica.answer = b"-ERR no\r\n"
    replica.link(LINKED)
    replica.tales = {ONE: primary_status()}
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: "rejected CLUSTER FAILOVER: ERR no" in replica.log.getvalue())


def test_everybody_who_may_know_is_asked(replica: Replica) -> None:
    replica.link(LINKED)
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: replica.peers.queries)
    assert replica.peers.queries[0] == {ONE}
    assert OTHER not in replica.peers.queries[0]


def test_a_server_that_is_slow_to_be_told_is_not_told_what_may_be_over(
    replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The primary's promise lasts for a moment only; meanwhile it may have been let start."""
    monkeypatch.setattr("valkeyctl.agent.failover.cluster_takeover.MAX_STATUS_AGE_S", 0.2)
    slow = [True]

    def must_not(_link: ServerConnection) -> bool:
        if slow:
            slow.pop()
            replica.tales = {ONE: primary_status(server=ProcessState.LOADING, held=False)}
            time.sleep(0.3)
        return False

    monkeypatch.setattr("valkeyctl.agent.failover.cluster_takeover.failover_disabled", must_not)
    replica.link(LINKED)
    replica.tales = {ONE: primary_status()}
    with replica.running():
        replica.link(BROKEN)
        eventually(lambda: replica.telling.out_of_sync_calls)
    assert replica.told == b""
