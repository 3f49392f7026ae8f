"""What is waited for before members go or stop."""

from __future__ import annotations

from dataclasses import replace

from tests.unit.dataplane.replication.test_plan_rules import SPEC, A, B, C, change, formed, gone
from valkeyctl.dataplane.plan import Done, Steps
from valkeyctl.dataplane.replication.model import ReplicationView
from valkeyctl.dataplane.replication.plan import Switchover
from valkeyctl.operations.pause import group_in_sync, plan_group_pause
from valkeyctl.operations.rollout_plan import serving_primary
from valkeyctl.operations.scale_in import plan_group_scale_in


def behind(view: ReplicationView, by_bytes: int) -> ReplicationView:
    """The same view with B so many bytes behind."""
    node = view.nodes[B]
    return change(view, B, history=replace(node.history, offset=node.history.offset - by_bytes))


def waits(what: object) -> list[str]:
    assert isinstance(what, Steps), what
    assert what.actions == ()
    return [wait.describe() for wait in what.waits]


def test_all_may_stop_when_all_have_the_same() -> None:
    view = formed().view()
    assert plan_group_pause(SPEC, view, members=SPEC.members, exactly=True) == Done()
    assert serving_primary(SPEC, view) == A
    assert group_in_sync(SPEC, view) == {A, B, C}


def test_what_is_in_flight_is_no_matter_until_writes_are_held() -> None:
    view = behind(formed().view(), 10)
    assert plan_group_pause(SPEC, view, members=SPEC.members) == Done()
    assert waits(plan_group_pause(SPEC, view, members=SPEC.members, exactly=True)) == [
        "s0-1: wait until it has caught up with its primary s0-0"
    ]


def test_who_is_not_to_stop_now_is_not_asked_for() -> None:
    view = gone(formed().view(), C)
    assert plan_group_pause(SPEC, view, members={A, B}) == Done()
    assert group_in_sync(SPEC, view) == {A, B}


def test_without_a_primary_nothing_may_stop_or_go() -> None:
    view = gone(formed().view(), A, for_s=1.0)
    assert waits(plan_group_pause(SPEC, view, members=SPEC.members)) == [
        "s0-0: wait until exactly one primary is reachable"
    ]
    assert "it may be a departing member" in waits(plan_group_scale_in(SPEC, view, keep=1))[0]
    assert serving_primary(SPEC, view) is None
    assert group_in_sync(SPEC, view) == frozenset()


def test_an_instance_none_of_whose_servers_are_asked_for_may_rest() -> None:
    view = ReplicationView("orders", {})
    assert plan_group_pause(SPEC, view, members=()) == plan_group_pause(SPEC, view, members=(), exactly=True) == Done()


def test_a_primary_that_stays_needs_nobody() -> None:
    assert plan_group_scale_in(SPEC, gone(formed().view(), B), keep=1) == Done()


def test_a_primary_goes_when_one_that_stays_is_in_sync() -> None:
    world = formed()
    world.apply(Switchover(A, C, world.address(C)))
    world.settle()
    world.current[B].upstream = C
    world.settle()
    view = world.view()
    assert serving_primary(SPEC, view) == C
    assert plan_group_scale_in(SPEC, view, keep=2) == Done()
    assert waits(plan_group_scale_in(SPEC, gone(view, A), keep=1)) == [
        "s0-0: wait until it is in sync with the departing primary s0-2"
    ]
