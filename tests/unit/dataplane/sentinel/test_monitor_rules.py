"""Which server Sentinels are told to monitor, by who is the primary, and that no failover is disturbed."""

from __future__ import annotations

import pytest

from tests.unit.dataplane.sentinel.views import (
    SPEC,
    STRANGER,
    actions,
    monitoring,
    remembering,
    unreachable_sentinel,
    with_server,
    without_server,
)
from tests.unit.dataplane.sentinel.world import NAME, address, formed, member, spec_of
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.plan import Blocked, Done, Steps
from valkeyctl.dataplane.replication.conditions import AGREE, report_sentinels
from valkeyctl.dataplane.sentinel import steps
from valkeyctl.dataplane.sentinel.model import Parameters, SentinelsView, sentinel
from valkeyctl.dataplane.sentinel.plan import plan
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.view import Role


def test_at_the_goal_nothing_is_done() -> None:
    world = formed()
    assert plan(world.spec, world.view()) == Done()


def test_all_are_told_at_once_where_nobody_knows_the_name() -> None:
    world = formed()
    world.sentinels = dict.fromkeys(world.sentinels)
    assert [type(step) for step in actions(world)] == [steps.Monitor] * 3
    assert actions(world)[0] == steps.Monitor(sentinel(0), NAME, address(0), 2, Parameters())


@pytest.mark.parametrize("elsewhere", [address(1), STRANGER], ids=["a replica", "a stranger"])
def test_who_is_astray_is_told_anew_one_at_a_time_after_a_while(elsewhere: Address) -> None:
    world = formed(spec_of(sentinels=5))
    view = monitoring(monitoring(world.view(), 1, address=elsewhere), 3, address=elsewhere)
    what = plan(world.spec, view)
    assert isinstance(what, Steps)
    assert what.actions == (steps.Remonitor(sentinel(1), NAME, address(0), 3, Parameters()),)
    assert what.actions[0].confirm_after_s >= 3 * 2, "the Sentinels have had three chances to mend it themselves"


def test_one_who_is_astray_with_a_newer_configuration_would_turn_the_others_round() -> None:
    world = formed()
    view = monitoring(world.view(), 2, address=STRANGER, config_epoch=4)
    what = plan(world.spec, view)
    assert isinstance(what, Steps)
    assert what.actions == (steps.RemoveWrongPrimary(sentinel(2), NAME),)


def test_nobody_is_told_anew_while_most_are_silent() -> None:
    world = formed(spec_of(sentinels=5))
    view = monitoring(world.view(), 0, address=STRANGER)
    for ordinal in (2, 3, 4):
        view = unreachable_sentinel(view, ordinal)
    what = plan(world.spec, view)
    assert isinstance(what, Steps)
    assert what.actions == ()


@pytest.mark.parametrize("at_most", ["down", "objectively_down", "failing_over"])
def test_a_failover_is_never_disturbed(at_most: str) -> None:
    """Between the death of a primary and the word of who is the next, nobody is told anything."""
    world = formed()
    world.sentinels[1] = None  # else it would be told to monitor
    view = monitoring(without_server(world.view(), 0), 0, **{at_most: True})
    what = plan(world.spec, view)
    assert isinstance(what, Steps)
    assert what.actions == ()
    assert what.waits


@pytest.mark.parametrize("ordinal", [0, 1])
def test_while_a_sentinel_or_a_server_says_that_it_fails_over_nothing_is_done(ordinal: int) -> None:
    world = formed()
    view = monitoring(world.view(), 2, parameters=Parameters(1, 1, 1))
    busy = monitoring(view, 0, failing_over=True) if ordinal else with_server(view, 0, failing_over=True)
    assert isinstance(plan(world.spec, view), Steps)
    what = plan(world.spec, busy)
    assert isinstance(what, Steps)
    assert what.actions == ()
    assert report_sentinels(world.spec, busy).condition(AGREE).reason == "FailingOver"


def two_primaries(newer: int, older: int) -> SentinelsView:
    """Member 1 was promoted: some have heard of it, and the former primary takes writes yet."""
    view = with_server(formed().view(), 1, role=Role.PRIMARY, primary=None, link=None)
    view = monitoring(view, 0, address=address(1), config_epoch=newer)
    for ordinal in (1, 2):
        view = monitoring(view, ordinal, config_epoch=older)
    return view


@pytest.mark.parametrize(
    ("newer", "older", "live"),
    [
        pytest.param(5, 4, 1, id="the newest configuration wins"),
        pytest.param(3, 4, 0, id="on either side"),
        pytest.param(4, 4, 0, id="of equally new ones, what most say"),
    ],
)
def test_who_is_the_primary(newer: int, older: int, live: int) -> None:
    found = SentinelState(SPEC, two_primaries(newer, older)).primary
    assert found is not None
    assert found.member == member(live)


def test_the_newest_word_counts_only_if_a_server_agrees() -> None:
    view = monitoring(formed().view(), 0, address=address(1), config_epoch=9)
    found = SentinelState(SPEC, view).primary
    assert found is not None
    assert found.member == member(0), "member 1 calls itself a replica"


def test_two_primaries_without_a_word_are_for_a_person() -> None:
    world = formed()
    view = with_server(world.view(), 1, role=Role.PRIMARY, primary=None, link=None)
    for ordinal in range(3):
        view = monitoring(view, ordinal, address=STRANGER)
    what = plan(world.spec, view)
    assert isinstance(what, Blocked)
    assert "all report the primary role" in what.reason
    assert "s0-0" in what.reason
    assert report_sentinels(world.spec, view).condition(AGREE).reason == "NoPrimary"


def test_an_empty_server_is_not_taken_for_the_primary_while_the_monitored_one_is_silent() -> None:
    """One that started as primary while the real one is away, before the Sentinels fail over."""
    view = with_server(without_server(formed().view(), 0), 1, role=Role.PRIMARY, primary=None, link=None)
    assert SentinelState(SPEC, view).primary is None
    what = plan(SPEC, view)
    assert isinstance(what, Steps)
    assert what.actions == ()


def test_a_stranger_that_all_monitor_is_dropped_and_then_the_primary_monitored() -> None:
    world = formed()
    for ordinal in range(3):
        watch = world.sentinels[ordinal]
        assert watch is not None
        watch.at, watch.epoch, watch.replicas = STRANGER, 3, {}
    assert [type(step) for step in actions(world)] == [steps.RemoveWrongPrimary] * 3
    world.apply(actions(world)[0])
    assert [type(step) for step in actions(world)] == [steps.RemoveWrongPrimary] * 2, (
        "not monitored while others would turn it round"
    )


def test_a_role_that_moved_is_followed_only_when_the_choice_is_sure() -> None:
    world = formed()
    for server in world.servers.values():
        server.follows = 2
    world.servers[2].follows = None
    assert [(type(s), s.member) for s in actions(world)] == [
        (steps.SetPriority, member(0)),
        (steps.SetPriority, member(1)),
    ]
    what = plan(world.spec, remembering(remembering(world.view(), 0, priority=101), 1, priority=101))
    assert isinstance(what, Steps)
    assert {type(step) for step in what.actions} == {steps.SetPriority}, "they may forget at any moment"
    for step in actions(world):
        world.apply(step)
    world.settle()
    assert actions(world) == (steps.FollowPrimary(sentinel(0), NAME, member(2)),)
