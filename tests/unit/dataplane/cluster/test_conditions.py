"""A cluster's report: its phase, and conditions with their reasons."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.cluster import views
from tests.unit.dataplane.cluster.views import S01, S10, SPEC, change, formed
from valkeyctl.dataplane.cluster.conditions import report as report_of
from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Done
from valkeyctl.dataplane.slots import SlotSet
from valkeyctl.dataplane.view import Phase, Status


def test_at_the_goal_there_is_nothing_to_do() -> None:
    view = formed().view()
    assert plan(SPEC, view) == Done()
    found = report_of(SPEC, view)
    assert found.phase is Phase.READY
    assert all(condition.status == "True" and not condition.message for condition in found.conditions)
    assert found.primaries == {"s0": "t-s0-0", "s1": "t-s1-0", "s2": "t-s2-0"}
    assert found.layout == SPEC.layout
    assert found.server_version == "9.1.2"
    assert all(member.in_sync for member in found.members)


def test_a_full_disk_is_not_ready_with_the_reason() -> None:
    full = change(formed().view(), S01, disk_problem="the last AOF write failed")
    found = report_of(replace(SPEC, persistent=True, formed=True), full)
    assert found.phase is Phase.DEGRADED
    assert found.condition("PersistenceHealthy").reason == found.condition("Ready").reason == "WriteFailed"
    assert "s0-1: the last AOF write failed" in found.condition("Ready").message
    assert report_of(SPEC, full).phase is Phase.READY, "there is no volume"


@pytest.mark.parametrize(("tellers", "told"), [([S01], "s0-1 still lists "), ([S01, S10], "s0-1, s1-0 still list ")])
def test_who_remembers_a_node_that_is_gone_is_told_in_good_english(tellers: list[Member], told: str) -> None:
    gone = views.foreign_peer(5, host="t-s9-0.headless.test.svc", slots=SlotSet(), failed=True, linked=False)
    condition = report_of(SPEC, views.add_peer(formed().view(), gone, tellers)).condition("MembersKnown")
    assert condition.message.startswith(told)


def test_a_member_that_is_away_is_rightly_remembered() -> None:
    world = formed()
    world.remove(S01)
    world._notice_the_dead()
    condition = report_of(SPEC, world.view()).condition("MembersKnown")
    assert (condition.status, condition.reason) == (Status.UNKNOWN, "MembersMissing")
