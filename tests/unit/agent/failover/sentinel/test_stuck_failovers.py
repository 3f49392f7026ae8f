"""`StuckFailovers`: aborting a stuck Sentinel failover, and requesting an overdue one."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import cast

import pytest

from tests.unit.agent.sentinel_replies import quorum_from, reply
from valkeyctl.agent.failover.sentinel import client as sentinel_client
from valkeyctl.agent.failover.sentinel.client import (
    OVERDUE_S,
    STUCK_AFTER_S,
    SentinelQuorum,
    StuckFailovers,
)
from valkeyctl.agent.log import Log
from valkeyctl.agent.server.client import Command, RawErrorReply, ServerConnection
from valkeyctl.dataplane.model import Address

NAME = "test.ds"
FAILOVER_TIMEOUT_MS = 60_000


def quorum_of(**flags: bool) -> SentinelQuorum:
    """Return the replies of three Sentinels. Only the last has `flags` set."""
    return quorum_from(reply("ds-s0-0"), reply("ds-s0-0"), reply("ds-s0-0", 1, None, **flags))


@dataclass
class Sentinels:
    """Fake Sentinels that record the commands that they receive."""

    refusal: str = ""
    unreachable: bool = False
    clock: float = 100.0
    commands: list[tuple[str, str]] = field(default_factory=list[tuple[str, str]])

    def connect(self, at: Address) -> ServerConnection:
        if self.unreachable:
            raise ConnectionRefusedError("connection refused")
        return cast("ServerConnection", _Connection(self, at.host))

    def time(self) -> float:
        return self.clock


@dataclass
class _Connection:
    sentinels: Sentinels
    host: str

    def execute(self, *commands: Command) -> list[RawErrorReply | bytes]:
        self.sentinels.commands += [(self.host, " ".join(map(str, command))) for command in commands]
        return [RawErrorReply(self.sentinels.refusal) if self.sentinels.refusal else b"OK" for _ in commands]

    def __enter__(self) -> _Connection:
        return self

    def __exit__(self, *_: object) -> None:
        pass


@pytest.fixture
def sentinels(monkeypatch: pytest.MonkeyPatch) -> Sentinels:
    monkeypatch.setattr(sentinel_client, "COMMAND_PAUSE_S", 0.0)
    return Sentinels()


def stuck_failovers(sentinels: Sentinels) -> StuckFailovers:
    return StuckFailovers(sentinels.connect, Log(), sentinels.time)


def test_stuck_failover_is_aborted_and_timeout_restored(sentinels: Sentinels) -> None:
    failovers = stuck_failovers(sentinels)
    for stuck, seconds in (
        (True, STUCK_AFTER_S / 2),
        (False, 0.1),
        (True, STUCK_AFTER_S / 2),
        (True, STUCK_AFTER_S / 2),
    ):
        failovers.abort_if_stuck(NAME, quorum_of(failing_over=True), FAILOVER_TIMEOUT_MS, stuck=stuck)
        assert sentinels.commands == []
        sentinels.clock += seconds
    failovers.abort_if_stuck(NAME, quorum_of(failing_over=True), FAILOVER_TIMEOUT_MS, stuck=True)
    assert sentinels.commands == [
        ("s2", f"SENTINEL SET {NAME} failover-timeout {sentinel_client.ABORT_TIMEOUT_MS}"),
        ("s2", f"SENTINEL SET {NAME} failover-timeout {FAILOVER_TIMEOUT_MS}"),
    ]


def _nothing(_failovers: StuckFailovers) -> None: ...


@pytest.mark.parametrize(
    ("between", "quorum"),
    [
        pytest.param(_nothing, quorum_of(failing_over=True, objectively_down=True), id="failover in progress"),
        pytest.param(_nothing, quorum_of(), id="primary recovered"),
        pytest.param(StuckFailovers.reset, quorum_of(objectively_down=True), id="reset"),
    ],
)
def test_overdue_failover_is_requested_once(
    sentinels: Sentinels, between: Callable[[StuckFailovers], None], quorum: SentinelQuorum
) -> None:
    failovers = stuck_failovers(sentinels)
    failovers.start_if_overdue(NAME, quorum_of(objectively_down=True), lambda: True)
    between(failovers)
    sentinels.clock += OVERDUE_S
    failovers.start_if_overdue(NAME, quorum, lambda: True)
    assert sentinels.commands == [], "the timer restarts"
    failovers.start_if_overdue(NAME, quorum_of(objectively_down=True), lambda: True)
    sentinels.clock += OVERDUE_S
    failovers.start_if_overdue(NAME, quorum_of(objectively_down=True), lambda: True)
    failovers.start_if_overdue(NAME, quorum_of(objectively_down=True), lambda: True)
    assert sentinels.commands == [("s2", f"SENTINEL FAILOVER {NAME}")]


@pytest.mark.parametrize("fault", [{"refusal": "NOGOODSLAVE No suitable replica to promote"}, {"unreachable": True}])
def test_failover_request_is_retried_after_error(sentinels: Sentinels, fault: dict[str, str | bool]) -> None:
    failovers = stuck_failovers(sentinels)
    for name, value in fault.items():
        setattr(sentinels, name, value)
    for _ in range(4):
        failovers.start_if_overdue(NAME, quorum_of(objectively_down=True), lambda: True)
        sentinels.clock += OVERDUE_S
    assert len(sentinels.commands) == (0 if sentinels.unreachable else 2)


def test_overdue_failover_requires_caller_permission(sentinels: Sentinels) -> None:
    failovers = stuck_failovers(sentinels)
    for allowed in (False, True):
        failovers.start_if_overdue(NAME, quorum_of(objectively_down=True), lambda: pytest.fail("too early"))
        sentinels.clock += OVERDUE_S
        failovers.start_if_overdue(NAME, quorum_of(objectively_down=True), lambda allowed=allowed: allowed)
        assert len(sentinels.commands) == int(allowed)
