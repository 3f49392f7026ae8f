"""Servers, Sentinels and endpoints in one report."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.dataplane.replication.test_plan_rules import SPEC, A, B, C, change, formed, gone
from tests.unit.dataplane.sentinel.views import SPEC as WATCHED
from tests.unit.dataplane.sentinel.views import monitoring
from tests.unit.dataplane.sentinel.world import formed as watched
from valkeyctl.dataplane.replication.conditions import ENDPOINTS, combine_reports, report, report_sentinels
from valkeyctl.dataplane.view import Condition, Phase, Status

SERVERS = report(SPEC, formed().view())
SENTINELS = report_sentinels(WATCHED, watched().view())
RIGHT = Condition(ENDPOINTS, Status.TRUE, "EndpointsCurrent")
ASTRAY = Condition(ENDPOINTS, Status.FALSE, "EndpointsOutdated", "t-rw does not point to s0-0")


def test_all_right_is_ready() -> None:
    found = combine_reports(SERVERS, SENTINELS, RIGHT, formed=True)
    assert found.phase is Phase.READY
    assert {one.status for one in found.conditions} == {Status.TRUE}
    assert found.conditions[0].type == "Ready"
    assert (found.primary, found.primaries, found.server_version) == ("t-s0-0", {"s0": "t-s0-0"}, "9.1.2")


def test_without_sentinels_nobody_asks_for_them() -> None:
    assert {one.type for one in combine_reports(SERVERS, formed=True).conditions} == {
        *("Ready", "MembersPresent", "OnePrimary", "ReplicasInSync")
    }


@pytest.mark.parametrize(("formed_once", "phase"), [(True, Phase.DEGRADED), (False, Phase.INITIALIZING)])
def test_services_that_lead_astray_are_not_ready(formed_once: bool, phase: Phase) -> None:  # noqa: FBT001
    found = combine_reports(SERVERS, SENTINELS, ASTRAY, formed=formed_once)
    assert found.phase is phase
    ready = found.conditions[0]
    assert (ready.type, ready.status, ready.reason) == ("Ready", Status.FALSE, "EndpointsOutdated")
    assert "t-rw does not point to s0-0" in ready.message


def test_sentinels_that_do_not_agree_are_not_ready() -> None:
    view = monitoring(watched().view(), 1, quorum=3)
    found = combine_reports(SERVERS, report_sentinels(WATCHED, view), RIGHT, formed=True)
    assert found.phase is Phase.DEGRADED
    assert found.conditions[0].status is Status.FALSE


def test_a_full_disk_is_not_ready_with_the_reason() -> None:
    full = change(formed().view(), A, disk_problem="the last AOF write failed")
    found = combine_reports(report(replace(SPEC, persistent=True), full), SENTINELS, RIGHT, formed=True)
    assert found.phase is Phase.DEGRADED
    assert found.conditions[0].reason == "WriteFailed"
    assert "s0-0: the last AOF write failed" in found.conditions[0].message
    assert "increase `persistence.size`" in found.conditions[0].message
    assert combine_reports(report(SPEC, full), SENTINELS, RIGHT, formed=True).phase is Phase.READY, "there is no volume"


def test_a_primary_that_is_left_alone_and_refuses_writes_is_told() -> None:
    alone = gone(gone(formed().view(), B), C)
    assert "Writable" not in {one.type for one in report(SPEC, alone).conditions}, "it takes them"
    told = report(SPEC, change(alone, A, good_replicas=0)).condition("Writable")
    assert (told.status, told.reason) == (Status.FALSE, "NotEnoughReplicas")
    assert "s0-0 rejects writes with NOREPLICAS" in told.message
    assert "`minReplicasToWrite: 0`" in told.message
    replica = change(formed().view(), B, good_replicas=0)
    assert "Writable" not in {one.type for one in report(SPEC, replica).conditions}, "nobody writes to it"


def test_what_is_wrong_with_servers_stays_said() -> None:
    found = combine_reports(report(SPEC, gone(formed().view(), C)), SENTINELS, RIGHT, formed=True)
    assert found.phase is Phase.DEGRADED
    assert found.conditions[0].reason == "Reconciling"


def test_a_failover_is_no_failure_until_whoever_works_on_it_gives_up() -> None:
    formed_once = replace(SPEC, formed=True, external_election=True)
    found = combine_reports(report(formed_once, gone(formed().view(), A)), SENTINELS, RIGHT, formed=True)
    assert (found.phase, found.phase_after_failure) == (Phase.DEGRADED, Phase.FAILED)
    found = combine_reports(report(formed_once, gone(formed().view(), C)), SENTINELS, RIGHT, formed=True)
    assert (found.phase, found.phase_after_failure) == (Phase.DEGRADED, Phase.DEGRADED)
