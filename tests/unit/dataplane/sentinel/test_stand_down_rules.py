"""Sentinels that could make nobody the primary leave it to others; those that can decide are waited for."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.unit.dataplane.sentinel.views import (
    SPEC,
    STRANGER,
    monitoring,
    remembering,
    unreachable_sentinel,
    with_sentinel,
    with_server,
    without_server,
)
from tests.unit.dataplane.sentinel.world import address, formed, spec_of
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Steps
from valkeyctl.dataplane.sentinel import steps
from valkeyctl.dataplane.sentinel.model import SentinelSpec, SentinelsView, SentinelView, sentinel
from valkeyctl.dataplane.sentinel.plan import plan
from valkeyctl.dataplane.view import ReplicaLink, Role


def without_a_primary(view: SentinelsView | None = None) -> SentinelsView:
    """The primary was told to follow somebody who isn't there, as by hand."""
    link = ReplicaLink(up=False, syncing=False, was_up=True)
    return with_server(view or formed().view(), 0, role=Role.REPLICA, primary=STRANGER, link=link)


def strangers_to_each_other(view: SentinelsView) -> SentinelsView:
    """Each Sentinel is alone, as where the servers let none of them in."""
    for ordinal in range(3):
        view = with_sentinel(view, ordinal, lambda told: replace(told, others=()))
    return view


def never_to_be_promoted(view: SentinelsView) -> SentinelsView:
    def change(told: SentinelView) -> SentinelView:
        return replace(told, replicas=tuple(replace(replica, priority=0) for replica in told.replicas))

    for ordinal in range(3):
        view = with_sentinel(view, ordinal, change)
    return view


def scattered(view: SentinelsView) -> SentinelsView:
    """Each monitors another server."""
    return monitoring(monitoring(view, 1, address=address(1)), 2, address=address(2))


def standing_down(view: SentinelsView, spec: SentinelSpec = SPEC) -> list[Member]:
    what = plan(spec, view)
    return [s.member for s in what.actions if isinstance(s, steps.StopMonitoring)] if isinstance(what, Steps) else []


STUCK = pytest.mark.parametrize("stuck", [strangers_to_each_other, never_to_be_promoted, scattered])


@STUCK
def test_sentinels_that_could_make_nobody_the_primary_leave_it_to_others(
    stuck: Callable[[SentinelsView], SentinelsView],
) -> None:
    view = stuck(without_a_primary())
    assert standing_down(view) == list(SPEC.members)
    assert steps.StopMonitoring.confirm_after_s >= 3 * 2, "they have had three chances to hear of each other"
    # Interrupted after any of them, it goes on with the rest.
    view = with_sentinel(view, 1, lambda told: SentinelView(told.endpoint, told.sentinel_id, told.version))
    assert standing_down(view) == [sentinel(0), sentinel(2)]


def test_sentinels_that_can_decide_do() -> None:
    assert standing_down(without_a_primary()) == []
    # One of three is lost: the two others can.
    assert standing_down(monitoring(without_a_primary(), 2, address=address(1))) == []


@STUCK
@pytest.mark.parametrize(
    "change",
    [
        lambda view: with_server(view, 1, role=Role.PRIMARY, primary=None, link=None),
        lambda view: with_server(view, 1, failing_over=True),
        lambda view: monitoring(view, 1, failing_over=True),
        lambda view: monitoring(view, 1, address=STRANGER),
        lambda view: unreachable_sentinel(view, 1),
        lambda view: without_server(view, 1),
    ],
    ids=["a primary", "a handover", "a failover", "a stranger that lives", "a silent Sentinel", "a server away"],
)
def test_none_stands_down_while_somebody_may_be_the_primary_or_become_it(
    stuck: Callable[[SentinelsView], SentinelsView], change: Callable[[SentinelsView], SentinelsView]
) -> None:
    assert standing_down(change(stuck(without_a_primary()))) == []


def lost_primary(count: int = 3) -> SentinelsView:
    """It is silent, for the Sentinels and for its replicas, too."""
    view = without_server(formed(spec_of(sentinels=count)).view(), 0)
    for ordinal in (1, 2):
        view = with_server(view, ordinal, link=ReplicaLink(up=False, syncing=False, was_up=True))
    for ordinal in range(count):
        view = monitoring(view, ordinal, down=True)
    return view


def forgotten(view: SentinelsView, *ordinals: int) -> SentinelsView:
    """These Sentinels don't know the name any more; the others know them still."""
    for ordinal in ordinals:
        view = with_sentinel(view, ordinal, lambda told: SentinelView(told.endpoint, told.sentinel_id, told.version))
    return view


def test_sentinels_that_were_reset_while_the_primary_was_away_leave_it_to_others() -> None:
    """They know no replica any more, and only the primary could name them one."""
    view = lost_primary()
    assert standing_down(view) == [], "they can fail over"
    for ordinal in range(3):
        view = with_sentinel(view, ordinal, lambda told: replace(told, replicas=(), others=()))
    assert standing_down(view) == list(SPEC.members)
    assert_none_stands_down_where_the_primary_may_live(view)


def assert_none_stands_down_where_the_primary_may_live(view: SentinelsView) -> None:
    """`view`: Sentinel 0 monitors it, server 0, and server 1 followed it."""
    for change in (
        monitoring(view, 0, down=False),
        monitoring(view, 0, address=address(1)),
        monitoring(view, 0, failing_over=True),
        unreachable_sentinel(view, 1),
        with_server(view, 1, link=ReplicaLink(up=True, syncing=False, was_up=True)),
        with_server(view, 1, role=Role.PRIMARY, primary=None, link=None),
        without_server(view, 1),
        without_server(without_server(view, 1), 2),
    ):
        assert standing_down(change) == []


@pytest.mark.parametrize(
    ("count", "forgetful", "stuck"),
    [(3, (2,), False), (3, (1, 2), True), (5, (3, 4), False), (5, (2, 3, 4), True), (5, (1, 2, 3, 4), True)],
)
def test_sentinels_too_few_of_which_know_a_lost_primary_leave_it_to_others(
    count: int, forgetful: tuple[int, ...], *, stuck: bool
) -> None:
    """Those that lost what they knew, as Pods without volumes do, don't vote."""
    spec = spec_of(sentinels=count)
    left = [member for member in spec.members if member.ordinal not in forgetful]
    assert standing_down(forgotten(lost_primary(count), *forgetful), spec) == (left if stuck else [])


def test_a_sentinel_that_is_alone_leaves_no_primary_that_may_live() -> None:
    view = forgotten(lost_primary(), 1, 2)
    assert standing_down(view) == [sentinel(0)]
    assert_none_stands_down_where_the_primary_may_live(view)


def test_sentinels_that_do_not_find_each_other_leave_a_lost_primary_to_others() -> None:
    assert standing_down(strangers_to_each_other(lost_primary())) == list(SPEC.members)

    def cut_off(told: SentinelView) -> SentinelView:
        return replace(told, others=tuple(replace(other, down=True) for other in told.others))

    view = lost_primary()
    for ordinal in range(3):
        view = with_sentinel(view, ordinal, cut_off)
    assert standing_down(view) == list(SPEC.members)
    # Two of them reach each other: these can decide.
    assert standing_down(with_sentinel(view, 1, lambda _: lost_primary().sentinels[sentinel(1)])) == []


def test_sentinels_with_the_votes_are_waited_for_though_they_have_nobody_to_promote_yet() -> None:
    """A replica that has just started is no candidate until its agent says so, or has been cut off with its primary."""
    assert standing_down(never_to_be_promoted(lost_primary())) == []
    assert standing_down(remembering(remembering(lost_primary(), 1, link_down_ms=90_000), 2, link_down_ms=90_000)) == []
