"""What a member that loads told last counts for a while after its agent has fallen silent."""

from __future__ import annotations

from dataclasses import replace

from tests.unit.agent.fakes import ONE, OTHER, primary_tale, replica_tale
from valkeyctl.agent.member_status import MemberStatus, Server
from valkeyctl.agent.peers import SILENT_S, RecentStatusCache, loads


def test_only_who_was_loading_is_remembered_and_not_for_long() -> None:
    now = 0.0
    lately = RecentStatusCache[MemberStatus](loads, lambda: now)
    loading, up = replica_tale(server=Server.LOADING), primary_tale(server=Server.UP, held=False)
    assert lately.added_to({ONE: up, OTHER: loading}) == {ONE: up, OTHER: loading}
    now = SILENT_S
    assert lately.added_to({}) == {OTHER: loading}
    newer = replace(loading, current_epoch=7)
    assert lately.added_to({OTHER: newer}) == {OTHER: newer}
    now = 2 * SILENT_S
    assert lately.added_to({}) == {OTHER: newer}, "counted from its last word"
    now = 2 * SILENT_S + 0.1
    assert lately.added_to({}) == {}
    assert lately.added_to({OTHER: replica_tale()}) == {OTHER: replica_tale()}
    assert lately.added_to({}) == {}, "what is told of a server that serves is soon over"
