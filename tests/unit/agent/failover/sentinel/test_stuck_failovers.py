"""`StuckFailovers`: aborting a stuck Sentinel failover, and requesting an overdue one."""

from unittest.mock import Mock

import pytest

from tests.unit.agent.fakes import FakeConnection
from tests.unit.agent.sentinel_replies import quorum_from, reply
from valkeyctl.agent.failover.sentinel import client
from valkeyctl.agent.failover.sentinel.client import OVERDUE_S, STUCK_AFTER_S, SentinelQuorum, StuckFailovers
from valkeyctl.dataplane.connection.wire import RawErrorReply
from valkeyctl.dataplane.model import Address


def quorum_of(**flags: bool) -> SentinelQuorum:
    """Return the replies of three Sentinels. Only the last has `flags` set."""
    return quorum_from(reply("ds-s0-0"), reply("ds-s0-0"), reply("ds-s0-0", 1, None, **flags))


def test_stuck_failover_is_aborted_and_timeout_restored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "COMMAND_PAUSE_S", 0.0)
    connect, clock = Mock(return_value=(link := FakeConnection())), Mock(return_value=100.0)
    failovers = StuckFailovers(connect, Mock(), clock)
    for stuck in (True, False, True, True, True):
        assert link.received == []
        failovers.abort_if_stuck("name", quorum_of(failing_over=True), 60_000, stuck=stuck)
        clock.return_value += STUCK_AFTER_S / 2
    connect.assert_called_once_with(Address("s2"))
    setting = ("SENTINEL", "SET", "name", "failover-timeout")
    assert link.received == [(*setting, client.ABORT_TIMEOUT_MS), (*setting, 60_000)]


DOWN = quorum_of(objectively_down=True)
INTERRUPTIONS = {
    "failover in progress": (quorum_of(failing_over=True, objectively_down=True), True),
    "primary recovered": (quorum_of(), True),
    "no majority": (quorum_from(reply("ds-s0-0", objectively_down=True)), True),
    "not allowed": (DOWN, False),
    "reset": (DOWN, True),
}


@pytest.mark.parametrize("interruption", INTERRUPTIONS)
def test_overdue_failover_is_requested_once_per_interval(interruption: str) -> None:
    link, clock = FakeConnection(lambda _: RawErrorReply("NOGOODSLAVE")), Mock(return_value=100.0)
    failovers = StuckFailovers(Mock(return_value=link), Mock(), clock)
    quorum, is_allowed = INTERRUPTIONS[interruption]
    failovers.start_if_overdue("name", DOWN, lambda: pytest.fail("too early"))
    if interruption == "reset":
        failovers.reset()
    clock.return_value += OVERDUE_S
    failovers.start_if_overdue("name", quorum, lambda: is_allowed)
    for requests in range(3):
        failovers.start_if_overdue("name", DOWN, lambda: True)
        assert link.received == [("SENTINEL", "FAILOVER", "name")] * requests
        clock.return_value += OVERDUE_S
        failovers.start_if_overdue("name", DOWN, lambda: True)
