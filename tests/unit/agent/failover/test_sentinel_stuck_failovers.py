"""When Sentinels are told to give a failover up, and when to begin one."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import cast

import pytest

from valkeyctl.agent.client import Command, ReplyError, ServerConnection
from valkeyctl.agent.env import Log
from valkeyctl.agent.failover import sentinel_client
from valkeyctl.agent.failover.sentinel_client import (
    OVERDUE_S,
    STUCK_AFTER_S,
    SentinelQuorum,
    SentinelReply,
    StuckFailovers,
)
from valkeyctl.dataplane.model import Address

NAME = "test.ds"
DECLARED_MS = 60_000


def council(**said: bool) -> SentinelQuorum:
    """Of three, the last of which says this."""
    words = [SentinelReply(Address(f"s{n}"), Address("ds-s0-0"), 1, others=2) for n in range(2)]
    return SentinelQuorum((*words, SentinelReply(Address("s2"), Address("ds-s0-0"), 1, others=2, **said)), 3)


@dataclass
class Sentinels:
    """Who takes note of what he is told."""

    refusal: str = ""
    away: bool = False
    clock: float = 100.0
    told: list[tuple[str, str]] = field(default_factory=list[tuple[str, str]])

    def signed_in(self, at: Address) -> ServerConnection:
        if self.away:
            raise ConnectionRefusedError("nobody is there")
        return cast("ServerConnection", _Line(self, at.host))

    def time(self) -> float:
        return self.clock


@dataclass
class _Line:
    sentinels: Sentinels
    host: str

    def execute(self, *commands: Command) -> list[ReplyError | bytes]:
        self.sentinels.told += [(self.host, " ".join(map(str, command))) for command in commands]
        return [ReplyError(self.sentinels.refusal) if self.sentinels.refusal else b"OK" for _ in commands]

    def __enter__(self) -> _Line:
        return self

    def __exit__(self, *_: object) -> None:
        pass


@pytest.fixture
def sentinels(monkeypatch: pytest.MonkeyPatch) -> Sentinels:
    monkeypatch.setattr(sentinel_client, "COMMAND_PAUSE_S", 0.0)
    return Sentinels()


def made(sentinels: Sentinels) -> StuckFailovers:
    return StuckFailovers(sentinels.signed_in, Log(), sentinels.time)


def test_one_that_stays_hopeless_is_given_up_and_its_timeout_set_back(sentinels: Sentinels) -> None:
    told = made(sentinels)
    for stuck, seconds in (
        (True, STUCK_AFTER_S / 2),
        (False, 0.1),
        (True, STUCK_AFTER_S / 2),
        (True, STUCK_AFTER_S / 2),
    ):
        told.abort_if_stuck(NAME, council(failing_over=True), DECLARED_MS, stuck=stuck)
        assert sentinels.told == []
        sentinels.clock += seconds
    told.abort_if_stuck(NAME, council(failing_over=True), DECLARED_MS, stuck=True)
    assert sentinels.told == [
        ("s2", f"SENTINEL SET {NAME} failover-timeout {sentinel_client.ABORT_TIMEOUT_MS}"),
        ("s2", f"SENTINEL SET {NAME} failover-timeout {DECLARED_MS}"),
    ]


def _nothing(_told: StuckFailovers) -> None: ...


@pytest.mark.parametrize(
    ("between", "found"),
    [
        pytest.param(_nothing, council(failing_over=True, objectively_down=True), id="they fail over"),
        pytest.param(_nothing, council(), id="it isn't down any more"),
        pytest.param(StuckFailovers.reset, council(objectively_down=True), id="there was a primary"),
    ],
)
def test_one_that_is_overdue_is_asked_for_once(
    sentinels: Sentinels, between: Callable[[StuckFailovers], None], found: SentinelQuorum
) -> None:
    told = made(sentinels)
    told.start_if_overdue(NAME, council(objectively_down=True), lambda: True)
    between(told)
    sentinels.clock += OVERDUE_S
    told.start_if_overdue(NAME, found, lambda: True)
    assert sentinels.told == [], "the time begins anew"
    told.start_if_overdue(NAME, council(objectively_down=True), lambda: True)
    sentinels.clock += OVERDUE_S
    told.start_if_overdue(NAME, council(objectively_down=True), lambda: True)
    told.start_if_overdue(NAME, council(objectively_down=True), lambda: True)
    assert sentinels.told == [("s2", f"SENTINEL FAILOVER {NAME}")]


@pytest.mark.parametrize("trouble", [{"refusal": "NOGOODSLAVE No suitable replica to promote"}, {"away": True}])
def test_a_sentinel_that_refuses_or_is_away_is_told_again_later(
    sentinels: Sentinels, trouble: dict[str, str | bool]
) -> None:
    told = made(sentinels)
    for name, value in trouble.items():
        setattr(sentinels, name, value)
    for _ in range(4):
        told.start_if_overdue(NAME, council(objectively_down=True), lambda: True)
        sentinels.clock += OVERDUE_S
    assert len(sentinels.told) == (0 if sentinels.away else 2)


def test_whoever_asks_for_one_is_asked_whether_it_may(sentinels: Sentinels) -> None:
    told = made(sentinels)
    for may in (False, True):
        told.start_if_overdue(NAME, council(objectively_down=True), lambda: pytest.fail("too early"))
        sentinels.clock += OVERDUE_S
        told.start_if_overdue(NAME, council(objectively_down=True), lambda may=may: may)
        assert len(sentinels.told) == int(may)
