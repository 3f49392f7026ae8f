"""What a member that loads told last counts for a while after its agent has fallen silent."""

from __future__ import annotations

from dataclasses import replace

from tests.unit.agent.fakes import ONE, OTHER, primary_status, replica_status
from valkeyctl.agent.member_status import MemberStatus, ProcessState
from valkeyctl.agent.peers import STATUS_CACHE_S, RecentStatusCache, is_server_loading


def test_only_who_was_loading_is_remembered_and_not_for_long() -> None:
    now = 0.0
    lately = RecentStatusCache[MemberStatus](is_server_loading, lambda: now)
    loading, up = replica_status(server=ProcessState.LOADING), primary_status(server=ProcessState.UP, held=False)
    assert lately.with_cached({ONE: up, OTHER: loading}) == {ONE: up, OTHER: loading}
    now = STATUS_CACHE_S
    assert lately.with_cached({}) == {OTHER: loading}
    newer = replace(loading, current_epoch=7)
    assert lately.with_cached({OTHER: newer}) == {OTHER: newer}
    now = 2 * STATUS_CACHE_S
    assert lately.with_cached({}) == {OTHER: newer}, "counted from its last word"
    now = 2 * STATUS_CACHE_S + 0.1
    assert lately.with_cached({}) == {}
    assert lately.with_cached({OTHER: replica_status()}) == {OTHER: replica_status()}
    assert lately.with_cached({}) == {}, "what is told of a server that serves is soon over"
