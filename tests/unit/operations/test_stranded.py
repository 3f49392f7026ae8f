"""Which Pods on a lost Kubernetes node an update replaces by force."""

from dataclasses import replace
from typing import Any
from unittest.mock import MagicMock

import pytest

from tests.unit.dataplane.replication.views import SPEC, formed
from tests.unit.kube.pod_builders import in_seconds, pod, terminating
from tests.unit.operations.rollout_world import pod_of, simulate_rollout, spec_of
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import sentinel
from valkeyctl.dataplane.view import Unreachable, UnreachableReason
from valkeyctl.kube.pods.state import NODE_LOST, pod_state_of
from valkeyctl.operations.plan.rollout_model import ObservedCluster, ObservedGroup, ObservedInstance
from valkeyctl.operations.plan.stranded import may_be_stranded, stranded_members, stranded_sentinels
from valkeyctl.operations.steps.rollout.replacer import PodReplacer

PRIMARY, REPLICA = Member(0, 0), Member(0, 1)
LOST = {"reason": NODE_LOST}


def without(view: Any, silent: Member | None) -> Any:
    if silent is None:
        return view
    outcome = Unreachable(view.nodes[silent].endpoint, UnreachableReason.TIMEOUT, "timed out", for_s=600.0)
    return replace(view, outcomes={**view.outcomes, silent: outcome})


def replaced(instance: ObservedInstance, fields: dict[Member, Any]) -> list[Member]:
    pods = {member: pod_of(member, **fields.get(member, {})) for member in instance.spec.members}
    return [state.member for state in stranded_members(instance, pods)]


@pytest.mark.parametrize(
    ("silent", "fields", "expected"),
    [
        pytest.param(REPLICA, {REPLICA: LOST}, [REPLICA], id="replica"),
        pytest.param(REPLICA, {REPLICA: {**LOST, "terminating": True}}, [REPLICA], id="evicted replica"),
        pytest.param(REPLICA, {REPLICA: {**LOST, "has_claim": True}}, [], id="volume"),
        pytest.param(REPLICA, {REPLICA: LOST, PRIMARY: {"terminating": True}}, [], id="no good copy"),
        pytest.param(REPLICA, {}, [], id="healthy node"),
        pytest.param(None, {REPLICA: LOST}, [], id="responds"),
        pytest.param(PRIMARY, {PRIMARY: LOST}, [], id="primary"),
    ],
)
def test_only_a_dispensable_member_is_replaced(
    silent: Member | None, fields: dict[Member, Any], expected: list[Member]
) -> None:
    cluster = simulate_rollout(spec_of(3, 1))
    assert replaced(ObservedCluster(cluster.spec, without(cluster.world.view(), silent)), fields) == expected
    assert replaced(ObservedGroup(SPEC, without(formed().view(), silent)), fields) == expected


def test_elected_primary_stays_although_another_server_claims_the_role() -> None:
    spec = replace(SPEC, external_election=True, last_primary=REPLICA.ordinal)
    assert replaced(ObservedGroup(spec, without(formed().view(), REPLICA)), {REPLICA: LOST}) == []


@pytest.mark.parametrize("ready", [True, False])
def test_standby_needs_another_ready_member(*, ready: bool) -> None:
    standby = ObservedGroup(replace(SPEC, has_source=True), without(formed().view(), PRIMARY))
    assert bool(replaced(standby, {PRIMARY: LOST, REPLICA: {"ready": ready}})) is ready


@pytest.mark.parametrize(("responding", "expected"), [(3, 0), (2, 1), (1, 0)])
def test_sentinels_are_replaced_only_while_a_majority_responds(responding: int, expected: int) -> None:
    members = [sentinel(ordinal) for ordinal in range(3)]
    assert len(stranded_sentinels([pod_of(member, **LOST) for member in members], members[:responding])) == expected


def test_unready_pod_is_stranded_once_its_eviction_for_a_taint_is_overdue() -> None:
    evicted = pod(0, conditions=[{"type": "DisruptionTarget", "status": "True", "reason": "DeletionByTaintManager"}])
    assert may_be_stranded(pod_state_of(PRIMARY, terminating(evicted, in_seconds(-120)), None))
    assert not may_be_stranded(pod_state_of(PRIMARY, terminating(evicted, in_seconds(30)), None))


def test_pod_whose_node_has_returned_unseen_by_the_watch_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    session = MagicMock()
    replacer = PodReplacer(session, MagicMock(), MagicMock(), MagicMock(), MagicMock())
    replacer.pods = [pod_of(PRIMARY), replace(pod_of(REPLICA), reason=NODE_LOST)]
    monkeypatch.setattr(replacer, "maintain", lambda **_: setattr(replacer, "pods", [pod_of(PRIMARY), pod_of(REPLICA)]))
    replacer.replace_stranded(ObservedGroup(SPEC, without(formed().view(), REPLICA)))
    assert session.api.mock_calls == []
