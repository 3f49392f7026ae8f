"""Tests for the Sentinel conditions: presence, agreement and quorum."""

from __future__ import annotations

from dataclasses import replace

from tests.unit.dataplane.sentinel.views import FOREIGN_ADDRESS, SPEC, monitoring, unreachable_sentinel, with_sentinel
from tests.unit.dataplane.sentinel.world import formed
from valkeyctl.dataplane.sentinel.conditions import AGREE, PRESENT, QUORUM, report_sentinels
from valkeyctl.dataplane.sentinel.model import SentinelsView, sentinel
from valkeyctl.dataplane.view import Absent


def test_sentinel_conditions_report_their_cause() -> None:
    world = formed()
    view = world.view()
    assert [c.reason for c in report_sentinels(SPEC, view).conditions] == ["AllReachable", "AllAgree", "Reachable"]
    missing = report_sentinels(SPEC, unreachable_sentinel(view, 2))
    assert not missing.ready
    assert missing.condition(PRESENT).message == "sentinel-2: no answer"
    assert missing.condition(AGREE).status.value == "Unknown"
    absent = SentinelsView({**view.outcomes, sentinel(0): Absent(sentinel(0))}, view.servers)
    assert report_sentinels(SPEC, absent).condition(PRESENT).reason == "PodAbsent"
    no_quorum = with_sentinel(
        view, 1, lambda sentinel_view: replace(sentinel_view, reaches_quorum=False, quorum_error="1 usable")
    )
    assert report_sentinels(SPEC, no_quorum).condition(QUORUM).message == "sentinel-1: 1 usable"
    assert not report_sentinels(SPEC, no_quorum).ready
    disagreeing = monitoring(view, 1, address=FOREIGN_ADDRESS)
    assert (
        report_sentinels(SPEC, disagreeing).condition(AGREE).message == "sentinel-1 monitors elsewhere:6379, not s0-0"
    )
