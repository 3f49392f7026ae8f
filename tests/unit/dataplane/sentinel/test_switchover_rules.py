"""When Sentinels hand the role over, and the priorities that make sure whom they choose."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.sentinel.views import actions, monitoring, remembering, with_sentinel, with_server
from tests.unit.dataplane.sentinel.world import NAME, formed, member, spec_of
from valkeyctl.dataplane.plan import Blocked, Done, Steps
from valkeyctl.dataplane.replication.conditions import AGREE, report_sentinels
from valkeyctl.dataplane.sentinel import steps
from valkeyctl.dataplane.sentinel.model import SentinelView, sentinel
from valkeyctl.dataplane.sentinel.plan import plan
from valkeyctl.dataplane.view import ReplicaLink


def test_no_role_is_handed_over_while_the_sentinels_are_about_to_fail_over() -> None:
    world = formed(spec_of(members=2))
    world.spec = replace(world.spec, requested_primary=member(1))
    view = world.view()
    for ordinal in range(2):
        view = monitoring(view, ordinal, down=True, objectively_down=True)
    what = plan(world.spec, view)
    assert isinstance(what, Steps)
    assert what.actions == ()


def test_no_role_is_handed_over_by_a_sentinel_that_nobody_could_elect() -> None:
    world = formed(spec_of(members=2))
    world.spec = replace(world.spec, requested_primary=member(1))

    def change(told: SentinelView) -> SentinelView:
        return replace(told, others=tuple(replace(other, linked=False) for other in told.others))

    view = with_sentinel(world.view(), 0, change)
    what = plan(world.spec, view)
    assert isinstance(what, Steps)
    assert [step.member for step in what.actions if isinstance(step, steps.CoordinatedSwitchover)] == [sentinel(1)]
    assert (
        "sentinel-0 has not discovered sentinel-1, sentinel-2"
        in report_sentinels(world.spec, view).condition(AGREE).message
    )


def test_no_role_is_handed_to_a_replica_far_behind() -> None:
    world = formed(spec_of(members=2))
    world.spec = replace(world.spec, requested_primary=member(1))
    what = plan(world.spec, with_server(world.view(), 0, offset=1 << 30))
    assert isinstance(what, Steps)
    assert what.actions == ()


@pytest.mark.parametrize(
    ("version", "kind"),
    [("9.1.2", steps.CoordinatedSwitchover), ("8.1.8", steps.SentinelFailover), ("9.1.0", steps.SentinelFailover)],
)
def test_a_handover_makes_its_choice_sure_before(version: str, kind: type[steps.Action]) -> None:
    world = formed(version=version)
    world.spec = replace(world.spec, requested_primary=member(2))
    first = actions(world)
    assert first[0] == steps.SetPriority(member(1), 101), "the primary is no candidate"
    assert first[1:] == tuple(steps.SetInfoPeriod(sentinel(one), 1000) for one in range(3)), "they hear of it soon"
    for one in first:
        world.apply(one)
    assert actions(world) == (), "the Sentinels have yet to hear of it"
    world.settle()
    (step,) = actions(world)
    assert isinstance(step, kind)
    world.apply(step)
    world.settle()
    assert [s.describe() for s in actions(world)] == [
        "s0-1: set replica-priority 100",
        *(f"sentinel-{one}: poll the servers with INFO every 10 s" for one in range(3)),
    ]


def test_what_sentinels_remember_of_an_earlier_choice_is_no_base_for_the_next() -> None:
    """They ask the servers every 10 s: a rival that was worse a moment ago is an equal at the next answer."""
    world = formed()
    world.spec = replace(world.spec, requested_primary=member(2))
    what = plan(world.spec, remembering(world.view(), 1, priority=101))
    assert isinstance(what, Steps)
    assert what.actions[0] == steps.SetPriority(member(1), 101)


def test_with_one_replica_there_is_no_choice_to_be_made_sure() -> None:
    world = formed(spec_of(members=2))
    world.spec = replace(world.spec, requested_primary=member(1))
    assert actions(world) == (steps.CoordinatedSwitchover(sentinel(0), NAME, member(0), member(1)),)


def test_priorities_left_by_a_run_that_died_are_set_back() -> None:
    world = formed(spec_of(priorities={member(1): 7}))
    world.servers[1].priority, world.servers[2].priority = 7, 101
    assert actions(world) == (steps.SetPriority(member(2), 100),)


def test_a_replica_that_has_yet_to_copy_the_primary_stays_no_candidate() -> None:
    """Sentinels would promote it with nothing, were the primary lost meanwhile."""
    world = formed()
    world.servers[1].priority = 0
    assert actions(world) == (steps.SetPriority(member(1), 100),)
    copying = with_server(world.view(), 1, link=ReplicaLink(up=False, syncing=True, was_up=False))
    assert plan(world.spec, copying) == Done()


def test_a_member_that_is_never_to_be_primary_is_refused() -> None:
    world = formed(spec_of(priorities={member(1): 0}))
    world.servers[1].priority = 0
    world.spec = replace(world.spec, requested_primary=member(1))
    what = plan(world.spec, world.view())
    assert isinstance(what, Blocked)
    assert "s0-1" in what.reason


def test_no_role_is_handed_to_a_replica_out_of_sync() -> None:
    world = formed()
    world.spec = replace(world.spec, requested_primary=member(2))
    what = plan(world.spec, with_server(world.view(), 2, link=None))
    assert isinstance(what, Steps)
    assert what.actions == ()
