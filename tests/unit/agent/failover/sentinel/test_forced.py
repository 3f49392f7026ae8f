"""The conditions under which the agent of an exited primary sends `SENTINEL FAILOVER`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.agent.replication_statuses import COMPLETE_AOF, ME, SECOND, THIRD, down, replica
from valkeyctl.agent.failover.sentinel.client import SentinelQuorum, SentinelReply
from valkeyctl.agent.failover.sentinel.forced import may_force, selects_newest
from valkeyctl.agent.failover.sentinel.rules import StartupState
from valkeyctl.dataplane.model import Address

LEADER = SentinelReply(Address("s"), Address("me"), 1, offsets=(("second", 900), ("third", 1000)))
PEERS = {SECOND: replica(SECOND, offset=900), THIRD: replica(THIRD, offset=1000)}


def is_forced(leader: SentinelReply = LEADER, **changes: Any) -> bool:
    state = StartupState(down(), PEERS, SentinelQuorum((leader, LEADER), 3), ME, (ME, SECOND, THIRD))
    state = replace(state, **changes)
    return may_force(state) and selects_newest(state, leader, {"second": SECOND, "third": THIRD}.get)


OBSTACLES: dict[str, dict[str, Any]] = {
    "the server may be running": {"me": replace(down(), held=False)},
    "a replica is stopping": {"peers": {**PEERS, THIRD: replace(PEERS[THIRD], stopping=True)}},
    "the local AOF has every write": {"me": down(data=COMPLETE_AOF)},
    "another member is the primary": {"reported_primary": SECOND},
    "no majority": {"quorum": SentinelQuorum((LEADER,), 3)},
    "a failover is running": {"leader": replace(LEADER, failing_over=True)},
    "an election is imminent": {"leader": replace(LEADER, silent_s=3.0)},
    "old epoch": {"leader": replace(LEADER, epoch=0)},
    "old offset": {"leader": replace(LEADER, offsets=(("second", 900), ("third", 800)))},
    "the newest replica is not eligible": {"leader": replace(LEADER, offsets=LEADER.offsets[:1])},
    "foreign replica": {"leader": replace(LEADER, offsets=(*LEADER.offsets, ("foreign", 1000)))},
    "missing replica": {"peers": {SECOND: PEERS[SECOND]}, "leader": replace(LEADER, offsets=LEADER.offsets[:1])},
    "a replica is still reading": {"peers": {**PEERS, SECOND: replica(SECOND, offset=900, linked=True)}},
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_failover_is_forced_unless(obstacle: str) -> None:
    assert is_forced()
    assert not is_forced(**OBSTACLES[obstacle])
