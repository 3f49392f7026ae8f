"""How long the pings before a switchover wait for peers that are slow or down."""

from dataclasses import dataclass, field

import pytest

from tests.unit.clock import Clock
from valkeyctl.dataplane import wait
from valkeyctl.dataplane.cluster import parse, pings
from valkeyctl.dataplane.connection.client import Command

CANDIDATE, PRIMARY, PEER = (letter * 40 for letter in "abc")
TICK_S = 0.1
NEVER = float("inf")


@dataclass
class Candidate:
    """A replica whose primary replies to a ping at once, and whose other peer replies after `reply_s`."""

    clock: Clock
    reply_s: float
    peer_follows: str = PRIMARY
    peer_is_down: bool = False
    pinged_at: float = NEVER
    intervals: list[object] = field(default_factory=list[object])

    def call(self, *commands: Command) -> list[object]:
        return [self._reply(command) for command in commands]

    def _reply(self, command: Command) -> bytes:
        has_pinged = self.clock.now >= self.pinged_at
        if command == parse.CLUSTER_INFO:
            return b"cluster_stats_messages_ping_sent:2\r\n" if has_pinged else b"cluster_state:ok\r\n"
        if command == parse.CLUSTER_NODES:
            owes_reply = self.peer_is_down or (has_pinged and self.clock.now < self.pinged_at + self.reply_s)
            return (
                f"{CANDIDATE} 10.0.0.1:6379@16379 myself,slave {PRIMARY} 0 0 1 connected\n"
                f"{PRIMARY} 10.0.0.2:6379@16379 master - 0 1 1 connected 0-16383\n"
                f"{PEER} 10.0.0.3:6379@16379 slave {self.peer_follows} {int(owes_reply)} 1 1 connected\n"
            ).encode()
        self.intervals.append(command[-1])
        self.pinged_at = min(self.pinged_at, self.clock.now + TICK_S)
        return b"OK"


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    fake = Clock()
    monkeypatch.setattr(wait, "time", fake)
    return fake


def seconds_to_correct(candidate: Candidate) -> float:
    started_at = candidate.clock.now
    pings.correct_shard_ids(candidate)
    return candidate.clock.now - started_at


@pytest.mark.parametrize(("reply_s", "waited_s"), [(0.0, 0.0), (0.7, 0.7), (NEVER, pings.REPLY_TIMEOUT_S)])
def test_switchover_waits_for_the_replies_within_a_bound(clock: Clock, reply_s: float, waited_s: float) -> None:
    candidate = Candidate(clock, reply_s)
    assert seconds_to_correct(candidate) == pytest.approx(TICK_S + waited_s, abs=0.05)
    assert candidate.intervals == [1, 0]


def test_peer_that_was_down_before_is_not_awaited(clock: Clock) -> None:
    assert seconds_to_correct(Candidate(clock, NEVER, peer_is_down=True)) == pytest.approx(TICK_S, abs=0.05)


def test_shard_with_one_replica_switches_over_at_once(clock: Clock) -> None:
    candidate = Candidate(clock, NEVER, peer_follows="d" * 40)
    assert seconds_to_correct(candidate) == 0
    assert candidate.intervals == []
