"""Tests of the wait after the first Pod with new code."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import Mock

import pytest

from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.pods.state import Crash, PodState
from valkeyctl.operations.plan.rollout_model import Replace, RolloutStep, SwitchPrimaries
from valkeyctl.operations.steps.rollout.canary import Canary
from valkeyctl.operations.steps.rollout.crashes import CrashWatch

OLD = PodState(Member(0, 0), "cache-s0-0", "Running", uid="0", code="old", ready=True, outdated=True)
NEW = PodState(Member(0, 1), "cache-s0-1", "Running", uid="1", code="new", ready=True)

pytestmark = pytest.mark.parametrize("step", [Replace((OLD.member,)), SwitchPrimaries({0: 1})])


def pod(*, ready_s: int = 100, agent_s: int = 100, ready: bool = True, period_s: int = 20) -> Any:
    ready_at, started_at = ((datetime.now(UTC) - timedelta(seconds=age)).isoformat() for age in (ready_s, agent_s))
    agent = {"name": "agent", "state": {"running": {"startedAt": started_at}}}
    probe = {"periodSeconds": period_s, "failureThreshold": 3, "timeoutSeconds": 15}
    server = {"name": "server", "livenessProbe": probe}
    condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": ready_at}
    return {
        "metadata": {"name": NEW.pod, "uid": NEW.uid},
        "spec": {"containers": [server]},
        "status": {"conditions": [condition], "initContainerStatuses": [agent]},
    }


def observing(*states: Any) -> Canary:
    deadline = Deadline(0, 30)
    return Canary(Mock(pods=Mock(side_effect=[[state] for state in states])), deadline, CrashWatch(deadline))


@pytest.mark.parametrize("unproven", [{"ready_s": 76}, {"agent_s": 5}, {"ready": False}, {"period_s": 60}])
def test_the_rollout_waits_until_a_liveness_probe_would_have_failed(step: RolloutStep, unproven: Any) -> None:
    canary = observing(pod(**unproven), pod())
    assert NEW.pod in canary.pending(step, [OLD, NEW])
    assert not canary.deadline.has_passed
    assert canary.pending(step, [OLD, NEW]) == ""


def test_a_restart_during_the_wait_stops_the_rollout(step: RolloutStep) -> None:
    canary = observing(pod(agent_s=5), pod(agent_s=0))
    crashed = replace(NEW, crashes=(Crash("agent", "exited with 1", "2026-01-01T00:00:00Z", 5),))
    assert canary.pending(step, [OLD, NEW])
    with pytest.raises(BlockedError, match=NEW.pod):
        canary.pending(step, [OLD, crashed])


@pytest.mark.parametrize(
    "pods",
    [[OLD], [replace(OLD, code=NEW.code), NEW], [replace(OLD, ready=False), NEW]],
    ids=["first Pod", "same code", "no working Pod at risk"],
)
def test_other_steps_do_not_wait(step: RolloutStep, pods: list[PodState]) -> None:
    assert observing(pod(ready_s=0)).pending(step, pods) == ""
