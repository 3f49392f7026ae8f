"""What the agent of a dataset that Sentinels watch makes of the others' words."""

from __future__ import annotations

import io
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

import pytest

from tests.unit.agent.replication_statuses import ME, SECOND, THIRD
from valkeyctl.agent.env import Log
from valkeyctl.agent.failover import sentinel
from valkeyctl.agent.failover.sentinel import SentinelMode
from valkeyctl.agent.failover.sentinel_client import SentinelQuorum, SentinelReply
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.monitor import ReplicationServerState, ServerPhase
from valkeyctl.dataplane.candidates import DataKind, DataState
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.view import Role

if TYPE_CHECKING:
    pass

OLDER, NEWER = DataState(DataKind.AOF, written_at=1.0), DataState(DataKind.AOF, written_at=9.0)


def test_one_answer_that_does_not_come_is_no_leave_to_be_promoted_with_older_data(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The primary's machine is lost, and a replica reads the newest data from its disk, which takes long."""
    loading = {THIRD: MemberStatus(THIRD, ProcessState.LOADING, data=NEWER, role=Role.REPLICA)}
    told = dict(loading)
    known = SimpleNamespace(
        current=SimpleNamespace(formed=True, persistent=True, sentinel_config=None),
        members=(ME, SECOND, THIRD),
        others=(SECOND, THIRD),
        member_at=lambda _host: SECOND,
    )
    parts = SimpleNamespace(
        desired=known,
        peers=SimpleNamespace(query=lambda _members, _timeout_s: dict(told)),
        reporter=SimpleNamespace(
            current_or_placeholder=lambda: MemberStatus(ME, ProcessState.UP, data=OLDER, role=Role.REPLICA)
        ),
        log=Log(to=io.StringIO()),
    )
    decider = SentinelMode(cast("sentinel.SentinelModeDeps", parts), lambda _deadline: "")
    found = SentinelQuorum(tuple(SentinelReply(Address(f"s{n}"), Address("second"), 1, others=2) for n in range(3)), 3)
    now = 1000.0
    monkeypatch.setattr(sentinel, "time", SimpleNamespace(monotonic=lambda: now))
    assert not decider._may_replace(found)
    now += 100.0
    assert not decider._may_replace(found)
    told.clear()
    assert not decider._may_replace(found)
    told.update(loading)
    assert not decider._may_replace(found)


def test_a_former_primary_is_passed_over_until_it_has_copied_its_successor(monkeypatch: pytest.MonkeyPatch) -> None:
    """It was promoted with its old data when its successor was lost for some seconds, and that one copied it."""
    decider = SentinelMode(cast("sentinel.SentinelModeDeps", SimpleNamespace(log=None)), lambda _deadline: "")
    told: list[int] = []
    monkeypatch.setattr(decider, "_send", lambda _why, command: told.append(command[-1]))
    monkeypatch.setattr(decider, "_query_if_due", lambda _pause_s: None)

    def step(link: str, priority: int) -> None:
        info = f"role:slave\r\nmaster_link_status:{link}\r\nmaster_sync_in_progress:0\r\nslave_priority:{priority}\r\n"
        decider._step_as_replica(ReplicationServerState(1, ServerPhase.SERVING, 0.0, 0.0, info=info.encode()))

    step("down", 100)
    assert told == [], "a replica whose link breaks stays a candidate"
    decider._confirmed_epoch = 3
    step("down", 100)
    step("down", 0)
    step("down", 100)
    assert told == [0], "once: it may be promoted later where nobody has more"
    step("up", 0)
    assert told == [0, 100]
