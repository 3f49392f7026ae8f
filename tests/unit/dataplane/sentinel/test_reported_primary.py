"""Tests for the primary that Sentinels report, and for the names that they monitor."""

from __future__ import annotations

from tests.unit.dataplane.sentinel.views import FOREIGN_ADDRESS, SPEC, monitoring, unreachable_sentinel, with_sentinel
from tests.unit.dataplane.sentinel.world import address, formed, member
from valkeyctl.dataplane.sentinel import observe
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, primary_reported_by


def test_converged_sentinels_report_primary() -> None:
    assert primary_reported_by(SPEC, formed().view().outcomes) == ReportedPrimary(authoritative=True, primary=member(0))


def test_highest_config_epoch_wins() -> None:
    view = monitoring(formed().view(), 2, address=address(1), config_epoch=7)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(authoritative=True, primary=member(1))


def test_foreign_primary_is_authoritative_but_maps_to_no_member() -> None:
    view = monitoring(formed().view(), 0, address=FOREIGN_ADDRESS, config_epoch=9)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(authoritative=True, primary=None)


def test_unconfigured_sentinels_are_not_authoritative() -> None:
    view = formed().view()
    for ordinal in range(3):
        view = with_sentinel(view, ordinal, lambda old: old.__class__(old.endpoint, old.sentinel_id, old.version))
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(authoritative=False)


def test_unconfigured_minority_is_uncertain() -> None:
    view = formed().view()
    view = with_sentinel(view, 0, lambda old: old.__class__(old.endpoint, old.sentinel_id, old.version))
    view = unreachable_sentinel(unreachable_sentinel(view, 1), 2)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(authoritative=True, primary=None, uncertain=True)


def test_report_is_uncertain_during_failover() -> None:
    view = monitoring(formed().view(), 1, failing_over=True)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(
        authoritative=True, primary=member(0), uncertain=True
    )


def test_report_of_minority_is_uncertain() -> None:
    view = unreachable_sentinel(unreachable_sentinel(formed().view(), 1), 2)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(
        authoritative=True, primary=member(0), uncertain=True
    )


def test_unreachable_sentinels_remain_authoritative() -> None:
    view = formed().view()
    for ordinal in range(3):
        view = unreachable_sentinel(view, ordinal)
    assert primary_reported_by(SPEC, view.outcomes) == ReportedPrimary(authoritative=True, primary=None, uncertain=True)


def test_monitored_names_are_parsed() -> None:
    info = (
        b"# Sentinel\r\nsentinel_masters:2\r\nsentinel_tilt:0\r\n"
        b"master0:name=a.orders,status=ok,address=10.0.0.1:6379,slaves=2,sentinels=3\r\n"
        b"master1:name=b.carts,status=odown,address=10.0.0.2:6379,slaves=0,sentinels=3\r\n"
    )
    assert observe.parse_monitored_names(info) == {"a.orders": (True, 3), "b.carts": (False, 3)}
    assert observe.parse_monitored_names(b"# Sentinel\r\nsentinel_masters:0\r\n") == {}
