"""The Sentinels' word for who is the primary, and what they monitor altogether."""

from __future__ import annotations

from tests.unit.dataplane.sentinel.views import SPEC, STRANGER, monitoring, unreachable_sentinel, with_sentinel
from tests.unit.dataplane.sentinel.world import address, formed, member
from valkeyctl.dataplane.sentinel import observe
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, primary_reported_by


def test_at_the_goal_they_name_the_primary() -> None:
    assert primary_reported_by(SPEC, formed().view().outcomes) == ReportedPrimary(authoritative=True, primary=member(0))


def test_the_newest_configuration_counts() -> None:
    view = monitoring(formed().view(), 2, address=address(1), config_epoch=7)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(authoritative=True, primary=member(1))


def test_a_stranger_is_nobody_and_yet_it_is_theirs_to_say() -> None:
    view = monitoring(formed().view(), 0, address=STRANGER, config_epoch=9)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(authoritative=True, primary=None)


def test_those_who_monitor_nothing_decide_nothing() -> None:
    view = formed().view()
    for ordinal in range(3):
        view = with_sentinel(view, ordinal, lambda told: told.__class__(told.endpoint, told.sentinel_id, told.version))
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(authoritative=False)


def test_a_few_who_monitor_nothing_are_not_all() -> None:
    view = formed().view()
    view = with_sentinel(view, 0, lambda told: told.__class__(told.endpoint, told.sentinel_id, told.version))
    view = unreachable_sentinel(unreachable_sentinel(view, 1), 2)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(authoritative=True, primary=None, uncertain=True)


def test_while_one_fails_over_the_word_is_open() -> None:
    view = monitoring(formed().view(), 1, failing_over=True)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(
        authoritative=True, primary=member(0), uncertain=True
    )


def test_one_of_three_may_not_have_heard_of_a_newer_configuration() -> None:
    view = unreachable_sentinel(unreachable_sentinel(formed().view(), 1), 2)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(
        authoritative=True, primary=member(0), uncertain=True
    )


def test_those_who_are_silent_may_decide_without_being_heard() -> None:
    view = formed().view()
    for ordinal in range(3):
        view = unreachable_sentinel(view, ordinal)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(authoritative=True, primary=None, uncertain=True)


def test_the_names_that_a_sentinel_monitors() -> None:
    info = (
        b"# Sentinel\r\nsentinel_masters:2\r\nsentinel_tilt:0\r\n"
        b"master0:name=a.orders,status=ok,address=10.0.0.1:6379,slaves=2,sentinels=3\r\n"
        b"master1:name=b.carts,status=odown,address=10.0.0.2:6379,slaves=0,sentinels=3\r\n"
    )
    assert observe.parse_monitored_names(info) == {"a.orders": (True, 3), "b.carts": (False, 3)}
    assert observe.parse_monitored_names(b"# Sentinel\r\nsentinel_masters:0\r\n") == {}
