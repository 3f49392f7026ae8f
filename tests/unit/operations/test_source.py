"""Tests of the plans, refusals and preview of an instance that replicates a source."""

import time
from dataclasses import replace
from typing import Any

import pytest

from tests.support.consent import new_code, printed_code
from tests.support.desired_states import group_state
from tests.unit.dataplane.replication.views import DOWN, change, formed, gone
from tests.unit.kube.fake_api import FakeApi
from tests.unit.operations import changes
from tests.unit.operations.group_rollout import A, B, C, next_step, pods
from tests.unit.providers.instance import OWNER, props
from valkeyctl.agent.source.report import Demand, SourceProblem, SourceReport
from valkeyctl.dataplane.errors import BlockedError, ChangeRefusedError
from valkeyctl.dataplane.model import Address
from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Steps
from valkeyctl.dataplane.replication.conditions import report
from valkeyctl.dataplane.replication.model import History, ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.steps import Replicate
from valkeyctl.dataplane.view import Absent, Phase, ReplicaLink, Role
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.desired_state import ReplicationSection, SourceConfig, write_desired_state
from valkeyctl.kube.records.source import SourceRecord
from valkeyctl.operations.check.checks import check_source
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.props import parse_group_inputs, parse_inputs
from valkeyctl.operations.plan.rollout_model import Replace
from valkeyctl.operations.topology.replication import describe_promotion
from valkeyctl.operations.topology.source.earlier_follow import with_earlier_relay
from valkeyctl.operations.topology.source.preview import LiveSource, describe_changes
from valkeyctl.operations.topology.source.reports import promotion_timeout_s
from valkeyctl.operations.topology.source.rules import IDLE_S, cutover_obstacle, promotion_obstacle

SPEC = ReplicationSpec("t", 2, formed=True, has_source=True)
SOURCE = {"host": "old", "port": 6379.0}
STANDBY = {**SOURCE, "standby": True}
CAUGHT_UP = SourceReport(server="Redis 7.0.15", linked=True, lag_bytes=0, comparable=True, idle_s=IDLE_S)


def following() -> ReplicationView:
    """Return a group in which A replicates the relay, and B and C replicate A."""
    link = ReplicaLink(up=True, syncing=False, was_up=True)
    return change(formed().view(), A, role=Role.REPLICA, upstream=Address("127.0.0.1", 40000), link=link)


def test_following_group_is_ready_and_repairs_its_replicas() -> None:
    assert plan(SPEC, following()) == Done()
    assert report(SPEC, following()).phase is Phase.READY
    planned = plan(SPEC, change(following(), B, upstream=Address("elsewhere")))
    assert isinstance(planned, Steps)
    assert [(type(step), step.member) for step in planned.actions] == [(Replicate, B)]


@pytest.mark.parametrize("view", [change(following(), A, link=DOWN), gone(following(), A, for_s=3600)])
def test_no_member_is_promoted_when_the_source_or_its_replica_is_lost(view: ReplicationView) -> None:
    planned = plan(replace(SPEC, accept_data_loss=True), view)
    assert isinstance(planned, Steps)
    assert planned.actions == ()
    assert report(SPEC, view).condition("SourceLinked").status == "False"


def test_member_that_was_promoted_by_hand_is_not_demoted() -> None:
    planned = plan(SPEC, change(following(), B, role=Role.PRIMARY, upstream=None, link=None))
    assert isinstance(planned, Blocked)
    assert (planned.reason.startswith(f"{B} accepts"), "remove `bootstrap`" in planned.remedy) == (True, True)


def test_rollout_replaces_the_replica_of_the_source_without_a_switchover() -> None:
    assert next_step(following(), pods(A, B, C), SPEC) == Replace((C,))
    assert next_step(following(), pods(A), SPEC) == Replace((A,))


def test_rollout_starts_with_the_replica_of_the_source_if_that_cannot_sync() -> None:
    assert next_step(change(following(), A, link=DOWN), pods(A, B, C), SPEC) == Replace((A,))


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"idle_s": 1.0}, "still accepts writes"),
        ({"lag_bytes": 1200}, "1,200 bytes"),
        ({"lag_bytes": None}, "not up"),
        ({"linked": False}, "not up"),
        ({"problem": SourceProblem("cannot connect", "refused")}, "cannot connect: refused"),
    ],
)
def test_cutover_waits_for_an_idle_source_and_a_complete_copy(changes: dict[str, Any], expected: str) -> None:
    assert cutover_obstacle(CAUGHT_UP) == ""
    assert expected in cutover_obstacle(replace(CAUGHT_UP, **changes))


def publish(api: Api, *, has_source: bool) -> None:
    section = ReplicationSection(source=SourceConfig(host="old") if has_source else None)
    state = replace(group_state(OWNER, "sessions", "replica", 1, formed=True), replication=section)
    write_desired_state(api, "valkey", state)


def inputs(fake: FakeApi, **more: Any) -> dict[str, Any]:
    return props(fake, **{"architecture": "replica", "replicas": 1.0, "objects": [], **more})


def test_follow_of_an_earlier_release_keeps_its_relay_until_the_cutover(fake: FakeApi, api: Api) -> None:
    news = inputs(fake, bootstrap={"origin": "the source old:6379", "source": SOURCE, "follow": True})
    assert with_earlier_relay({}, news) == news, "a new instance gets the Job"
    publish(api, has_source=True)
    for olds in (inputs(fake, source=SOURCE), {}):  # The first update of the earlier release may have failed.
        relayed = parse_group_inputs(with_earlier_relay(olds, news))
        assert (relayed.bootstrap, relayed.replication.source) == (None, SourceConfig(host="old"))
    publish(api, has_source=False)
    assert with_earlier_relay(inputs(fake, source=SOURCE), news) == news, "a killed cutover is not undone"


@pytest.mark.parametrize("more", [{"paused": True}, {"architecture": "failover"}])
def test_cutover_cannot_be_combined_with(fake: FakeApi, api: Api, more: dict[str, Any]) -> None:
    publish(api, has_source=True)
    check_source(changes.change(inputs(fake, source=SOURCE), inputs(fake)))
    with pytest.raises(ChangeRefusedError, match=f"cannot change `{next(iter(more))}`"):
        check_source(changes.change(inputs(fake, source=SOURCE), inputs(fake, **more)))


@pytest.mark.parametrize("more", [{"replicas": 2.0}, {"workload_revision": "new"}, {"architecture": "failover"}])
def test_fence_must_be_an_update_of_its_own(fake: FakeApi, api: Api, more: dict[str, Any]) -> None:
    publish(api, has_source=False)
    check_source(changes.change(inputs(fake), inputs(fake, source=STANDBY)))
    with pytest.raises(ChangeRefusedError, match="in the update that makes the instance a standby"):
        check_source(changes.change(inputs(fake), inputs(fake, source=STANDBY, **more)))


FENCED = SourceRecord(replication_id="id", offset=100, was_primary=True, awaits_promotion=True)
TOKEN = FENCED.promotion_token
READ_ONLY = SourceReport(history=History("id", 100))


@pytest.mark.parametrize(
    ("token", "record", "source", "expected"),
    [
        ("id:100", None, READ_ONLY, ""),
        ("id:100", None, SourceReport(history=History("restarted", 0)), ""),
        ("id:100", None, None, "no agent has reported"),
        ("id:100", None, SourceReport(history=History("promoted", 130, "id", 100)), "has accepted writes"),
        ("id:100", None, replace(READ_ONLY, is_primary=True), "not fenced"),
        ("id:130", None, READ_ONLY, "last 30 bytes"),
        ("earlier:50", None, None, "not from the last fence"),
        ("id:10", None, None, "not from the last fence"),
        ("id:", None, None, "not from the last fence"),
        ("", None, READ_ONLY, "is not set"),
        ("id:100", FENCED, READ_ONLY, ""),
        ("id:100", FENCED, SourceReport(), "may be active"),
        ("id:100", replace(FENCED, is_committed=True), READ_ONLY, "may still proceed"),
    ],
)
def test_promotion_needs_the_position_of_a_fenced_source(
    token: str, record: SourceRecord | None, source: SourceReport | None, expected: str
) -> None:
    obstacle = promotion_obstacle(token, record, change(following(), B, history=History("id", 100)), source)
    assert expected in obstacle if expected else not obstacle


@pytest.mark.parametrize(
    ("more", "source", "expected_s"),
    [
        ({"promotion_token": "id:100"}, None, 60),
        ({"promotion_token": "id:100"}, SourceReport(), 10),
        ({"promotion_token": "id:100", "consent": new_code(Loss.FORCED_PROMOTION)}, None, 10),
        ({}, None, 10),
    ],
)
def test_only_a_planned_promotion_waits_longer_for_a_missing_report(
    fake: FakeApi, more: dict[str, Any], source: SourceReport | None, expected_s: float
) -> None:
    assert promotion_timeout_s(parse_inputs(inputs(fake, **more)), source) == expected_s


def preview(fake: FakeApi, live: LiveSource, **more: Any) -> list[str]:
    """Return the lines of the preview. Warnings begin with an exclamation mark."""
    lines = describe_changes(parse_inputs(inputs(fake, automatic_failover_s=10.0, **more)), live)
    return [f"{'!' * warns}{line}" for line, warns in lines]


def test_preview_of_the_cutover_warns_of_writes(fake: FakeApi) -> None:
    live = LiveSource(SourceConfig(host="old"), None, following(), CAUGHT_UP)
    (line,) = preview(fake, live)
    assert line.startswith("cut over from old:6379")
    assert all(fact in line for fact in ("automatic failover", "cannot be undone"))
    busy = replace(live, report=replace(CAUGHT_UP, idle_s=0.0))
    warning = preview(fake, busy)[1]
    assert warning.startswith("!the cutover cannot finish yet: the source still accepts writes")
    assert "DATA LOSS" in preview(fake, busy, consent=printed_code(warning))[1]


def test_preview_of_a_forced_promotion_shows_the_last_contact(fake: FakeApi) -> None:
    record = SourceRecord(replication_id="id", heard_at=time.time() - 130, current_at=time.time() - 430)
    live = LiveSource(SourceConfig(host="old", standby=True), record, following(), None)
    with pytest.raises(BlockedError, match="last heard from the source 2m ago") as raised:
        preview(fake, live)
    loss, risk = preview(fake, live, consent=printed_code(raised.value))
    assert all(fact in loss for fact in ("!accept DATA LOSS", "2m ago", "up to 7m ago"))
    assert "NOT fenced" in risk
    silent = replace(live.view, outcomes={**live.view.outcomes, B: Absent(B)})
    assert preview(fake, replace(live, view=silent))[0].startswith("!wait up to")
    assert preview(fake, replace(live, view=silent), promotion_token=TOKEN)[0].startswith("!promote the standby once")


def test_preview_of_a_promotion_without_a_token(fake: FakeApi) -> None:
    active = replace(CAUGHT_UP, history=History("id", 100), is_primary=True)
    view = change(following(), B, history=History("id", 100))
    live = LiveSource(SourceConfig(host="old", standby=True), None, view, active)
    assert preview(fake, live, timeout_s=90.0)[0].startswith("wait up to 90 s for the fence of old:6379")
    with pytest.raises(BlockedError, match="link is not up"):
        preview(fake, replace(live, report=replace(active, linked=False)))
    with pytest.raises(BlockedError, match="read-only already"):
        preview(fake, replace(live, report=READ_ONLY))
    committed = replace(READ_ONLY, is_committed=True)
    assert preview(fake, replace(live, report=committed))[0].startswith("promote the standby: it has every write")
    with pytest.raises(BlockedError, match="lacks the last 30 bytes"):
        preview(fake, replace(live, report=replace(committed, history=History("id", 130))))


def test_only_the_holder_of_the_password_can_announce_a_promotion() -> None:
    body = Demand.AWAIT_FENCE.signed(b"password").encode()
    assert Demand.verified(body, [b"previous", b"password"]) is Demand.AWAIT_FENCE
    assert Demand.verified(body, [b"other"]) is None
    assert Demand.verified(Demand.OBSERVE.signed(b"password").encode(), [b"password"]) is Demand.OBSERVE


def test_preview_shows_the_member_that_a_promotion_abandons() -> None:
    restarted = ReplicaLink(up=False, syncing=False, was_up=False)
    view = change(change(gone(formed().view(), A, for_s=0), B, link=restarted), C, link=restarted)

    def line(*, allowed: bool) -> str:
        spec = ReplicationSpec("t", 2, formed=True, persistent=True, accept_data_loss=allowed)
        return describe_promotion(spec, view, is_shown=True)

    assert line(allowed=False) == ""
    assert all(fact in line(allowed=True) for fact in ("DATA LOSS", "promote s0-1", "s0-0 may have newer data"))


def test_preview_shows_data_that_a_standby_would_discard(fake: FakeApi) -> None:
    diverged = SourceReport(problem=SourceProblem("it keeps its data"), diverged=True)
    standby = LiveSource(SourceConfig(host="old", standby=True), None, following(), diverged)
    active = LiveSource(None, None, formed().view(), None)
    assert "DATA LOSS" not in preview(fake, standby, source=STANDBY)[0]
    with pytest.raises(BlockedError, match="without discarding its data") as raised:
        preview(fake, active, source=STANDBY)
    for live in (standby, active):
        lines = preview(fake, live, source=STANDBY, consent=printed_code(raised.value))
        assert lines[0].startswith("!accept DATA LOSS")
