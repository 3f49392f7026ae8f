"""Tests for choosing the server that Sentinels monitor, without disturbing a failover."""

import pytest

from tests.unit.dataplane.sentinel.views import (
    FOREIGN_ADDRESS,
    SPEC,
    actions,
    monitoring,
    planned,
    unreachable_sentinel,
    with_cached_replica,
    with_server,
    without_server,
)
from tests.unit.dataplane.sentinel.world import NAME, address, formed, member, spec_of
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.reconcile.plan import Blocked
from valkeyctl.dataplane.replication.model import SwitchoverState
from valkeyctl.dataplane.sentinel import steps
from valkeyctl.dataplane.sentinel.conditions import AGREE, report_sentinels
from valkeyctl.dataplane.sentinel.model import Parameters, SentinelsView, sentinel
from valkeyctl.dataplane.sentinel.plan import lost_monitors, plan
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.view import Role


def test_unconfigured_sentinels_are_all_configured_at_once() -> None:
    world = formed()
    world.sentinels = dict.fromkeys(world.sentinels)
    assert [type(step) for step in actions(world)] == [steps.Monitor] * 3
    assert actions(world)[0] == steps.Monitor(sentinel(0), NAME, address(0), 2, Parameters())


def test_lost_monitors_return_only_to_an_undisputed_primary() -> None:
    world = formed()
    assert lost_monitors(world.spec, world.view()) == []
    world.sentinels = dict.fromkeys(world.sentinels)
    view = world.view()
    assert lost_monitors(world.spec, view) == list(actions(world))
    assert lost_monitors(world.spec, with_server(view, 1, role=Role.PRIMARY, upstream=None)) == []
    assert lost_monitors(world.spec, without_server(without_server(view, 1), 2)) == []
    assert lost_monitors(world.spec, unreachable_sentinel(unreachable_sentinel(view, 1), 2)) == []


@pytest.mark.parametrize("wrong_address", [address(1), FOREIGN_ADDRESS], ids=["a replica", "a foreign server"])
def test_wrong_sentinels_are_corrected_one_at_a_time_after_delay(wrong_address: Address) -> None:
    world = formed(spec_of(sentinels=5))
    view = monitoring(monitoring(world.view(), 1, address=wrong_address), 3, address=wrong_address)
    assert planned(view, world.spec) == (steps.Remonitor(sentinel(1), NAME, address(0), 3, Parameters()),)
    assert steps.Remonitor.confirm_after_s >= 3 * 2, "the Sentinels get three hello periods to correct it themselves"


def test_wrong_primary_with_higher_epoch_is_removed_first() -> None:
    world = formed()
    view = monitoring(world.view(), 2, address=FOREIGN_ADDRESS, config_epoch=4)
    assert planned(view, world.spec) == (steps.RemoveWrongPrimary(sentinel(2), NAME),)


def test_no_correction_while_majority_is_unreachable() -> None:
    world = formed(spec_of(sentinels=5))
    view = monitoring(world.view(), 0, address=FOREIGN_ADDRESS)
    for ordinal in (2, 3, 4):
        view = unreachable_sentinel(view, ordinal)
    assert planned(view, world.spec) == ()


@pytest.mark.parametrize("flag", ["down", "objectively_down", "failing_over"])
def test_failover_is_not_disturbed(flag: str) -> None:
    """No step runs between the loss of a primary and the election of the next."""
    world = formed()
    world.sentinels[1] = None  # would otherwise get a Monitor step
    view = monitoring(without_server(world.view(), 0), 0, **{flag: True})
    assert planned(view) == ()


@pytest.mark.parametrize("ordinal", [0, 1])
def test_no_steps_while_sentinel_or_server_reports_failover(ordinal: int) -> None:
    world = formed()
    view = monitoring(world.view(), 2, parameters=Parameters(1, 1, 1))
    busy = (
        monitoring(view, 0, failing_over=True) if ordinal else with_server(view, 0, switchover=SwitchoverState.WAITING)
    )
    assert planned(view)
    assert planned(busy, world.spec) == ()
    assert report_sentinels(world.spec, busy).condition(AGREE).reason == "FailingOver"


def two_primaries(newer: int, older: int) -> SentinelsView:
    """Return a view in which member 1 was promoted, one Sentinel knows it, and member 0 is still a primary."""
    view = with_server(formed().view(), 1, role=Role.PRIMARY, upstream=None, link=None)
    view = monitoring(view, 0, address=address(1), config_epoch=newer)
    for ordinal in (1, 2):
        view = monitoring(view, ordinal, config_epoch=older)
    return view


@pytest.mark.parametrize(
    ("newer", "older", "expected"),
    [
        pytest.param(5, 4, 1, id="new primary has higher epoch"),
        pytest.param(3, 4, 0, id="old primary has higher epoch"),
        pytest.param(4, 4, 0, id="majority breaks tie"),
    ],
)
def test_primary_is_chosen_by_epoch_then_majority(newer: int, older: int, expected: int) -> None:
    primary = SentinelState(SPEC, two_primaries(newer, older)).primary
    assert primary is not None
    assert primary.member == member(expected)


def test_highest_epoch_is_ignored_if_server_is_not_primary() -> None:
    view = monitoring(formed().view(), 0, address=address(1), config_epoch=9)
    primary = SentinelState(SPEC, view).primary
    assert primary is not None
    assert primary.member == member(0), "member 1 reports the replica role"


def test_two_unmonitored_primaries_block() -> None:
    world = formed()
    view = with_server(world.view(), 1, role=Role.PRIMARY, upstream=None, link=None)
    for ordinal in range(3):
        view = monitoring(view, ordinal, address=FOREIGN_ADDRESS)
    next_plan = plan(world.spec, view)
    assert isinstance(next_plan, Blocked)
    assert "all report the primary role" in next_plan.reason
    assert "s0-0" in next_plan.reason
    assert report_sentinels(world.spec, view).condition(AGREE).reason == "NoPrimary"


def test_other_primary_is_not_adopted_while_monitored_one_is_absent() -> None:
    """An empty server may start as a primary before the Sentinels fail over."""
    view = with_server(without_server(formed().view(), 0), 1, role=Role.PRIMARY, upstream=None, link=None)
    assert SentinelState(SPEC, view).primary is None
    assert planned(view) == ()


def test_foreign_primary_is_removed_everywhere_before_monitoring() -> None:
    world = formed()
    for ordinal in range(3):
        state = world.at(ordinal)
        state.at, state.epoch, state.replicas = FOREIGN_ADDRESS, 3, {}
    assert [type(step) for step in actions(world)] == [steps.RemoveWrongPrimary] * 3
    world.apply(actions(world)[0])
    assert [type(step) for step in actions(world)] == [steps.RemoveWrongPrimary] * 2, (
        "no Monitor step while other Sentinels could override it"
    )


def test_moved_primary_is_followed_after_priorities_are_set() -> None:
    world = formed()
    for server in world.servers.values():
        server.upstream = 2
    world.servers[2].upstream = None
    assert [(type(s), s.member) for s in actions(world)] == [
        (steps.SetPriority, member(0)),
        (steps.SetPriority, member(1)),
    ]
    cached = with_cached_replica(with_cached_replica(world.view(), 0, priority=101), 1, priority=101)
    assert {type(step) for step in planned(cached)} == {steps.SetPriority}, "cached priorities can change at any time"
    for step in actions(world):
        world.apply(step)
    world.settle()
    assert actions(world) == (steps.FollowPrimary(sentinel(0), NAME, member(2)),)
