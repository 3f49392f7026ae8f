"""What `Preflight` plans for one instance must not reach the preview of its namesake in another namespace."""

from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.providers.instance import props
from valkeyctl.operations.check import chain
from valkeyctl.providers import assignment, sentinels
from valkeyctl.providers.preflight import PreflightProvider

CLAIM = Mock()
PLANS = {
    "downtime": chain.CheckResults({}, has_downtime=True, outdated_claims=()),
    "new-volume": chain.CheckResults({}, has_downtime=False, outdated_claims=(CLAIM,)),
    "unchanged": chain.CheckResults({}, has_downtime=False, outdated_claims=()),
}


@pytest.fixture(autouse=True)
def _checked(fake: FakeApi, one_run: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chain, "check", Mock(side_effect=PLANS.values()))
    for namespace in PLANS:
        assert PreflightProvider().check({}, props(fake, namespace=namespace)).failures == []


def test_servers_are_previewed_with_their_own_plan(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    read_drift = Mock(return_value=None)
    monkeypatch.setattr(assignment, "read_drift", read_drift)
    for namespace in PLANS:
        state = props(fake, namespace=namespace, architecture="cluster", shards=1, replicas=1, layout={"s0": "0-16383"})
        assignment.SlotAssignmentProvider().diff("id", state, state)
    calls = [call.args for call in read_drift.call_args_list]
    claims = {topology.desired.namespace: query.pending.claims for topology, query in calls}
    assert claims == {"new-volume": (CLAIM,), "unchanged": ()}


def test_sentinels_are_previewed_with_their_own_plan(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sentinels, "preview_sentinel_rollout", Mock(return_value=[]))
    for namespace, plan in PLANS.items():
        state = props(fake, namespace=namespace, set_name="sessions-sentinel", replicas=3)
        assert sentinels.SentinelMonitorProvider().diff("id", state, state).changes is plan.has_downtime
