"""Behavior must not depend on the wording of our own messages.

Each test passes a message with arbitrary text and checks that the typed fields next to it decide what happens.
"""

from __future__ import annotations

import time
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, waiting, workload
from valkeyctl.agent.reconcile.heal import ReconcileReporter
from valkeyctl.cli import collect
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.cluster.steps import AssignSlots, DropSlots, TakeOver
from valkeyctl.dataplane.connection.pool import unreachable
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Endpoint, Member, describe_endpoint
from valkeyctl.dataplane.operation import Progress
from valkeyctl.dataplane.reconcile.plan import PlanLine, Steps
from valkeyctl.dataplane.reconcile.steps import CompletedStep, Wait
from valkeyctl.dataplane.view import Phase
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.pods import state as pods
from valkeyctl.kube.pods.diagnosis import describe_pod_problems, suggest_fixes, unreachable_reason
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.records.status import FailureDetails, InstanceStatus, read_status
from valkeyctl.operations import update
from valkeyctl.operations.output.progress import ProgressReporter
from valkeyctl.operations.primary.lease import LeaseStrategy
from valkeyctl.operations.primary.sentinel import SentinelStrategy
from valkeyctl.operations.props import InstanceRef

TEXT = "any text"
FIRST, SECOND = Member(0, 0), Member(0, 1)
REF = InstanceRef("valkey", "sessions", "owner")
BAD_IMAGE = PodState(FIRST, "sessions-s0-0", "Pending", reason="ErrImagePull")


@pytest.fixture
def reporter(fake: FakeApi) -> Any:
    """A `ProgressReporter` whose engine and Event recorder are mocks."""
    return ProgressReporter(connect(fake.kubeconfig, None), REF, Mock(), Mock(), Deadline(0.0))


@pytest.fixture
def agent_reporter() -> Any:
    """An agent's `ReconcileReporter` whose collaborators are mocks."""
    local = Mock(environment=SimpleNamespace(namespace="valkey", instance="sessions", pod="sessions-s0-0"))
    return ReconcileReporter(Mock(local=local), Mock(), Mock(conditions=()), InstanceStatus("Ready"), _recorder=Mock())


def test_up_warns_about_steps_that_discard_writes(reporter: Any) -> None:
    reporter.record_steps([CompletedStep("TAKE OVER"), CompletedStep(TEXT, frozenset({2}), discards_writes=True)])
    reporter.engine.info.assert_called_once_with("TAKE OVER")
    reporter.engine.warn.assert_called_once_with(TEXT)
    reporter.recorder.step.assert_called_with(TEXT, {2})


def test_up_hides_an_intermediate_ready_report(reporter: Any) -> None:
    reporter.progress(Progress(TEXT, ready=True), more_to_do=True)
    reporter.engine.progress.assert_not_called()
    reporter.progress(Progress(TEXT), more_to_do=True)
    reporter.engine.progress.assert_called_once_with(TEXT)


@pytest.mark.parametrize(("step_type", "warnings"), [(AssignSlots, 1), (DropSlots, 0)])
def test_up_warns_about_data_loss_when_slots_are_reassigned(reporter: Any, step_type: type[Any], warnings: int) -> None:
    reporter.status = InstanceStatus("Ready", formed=True)
    step = step_type(Member(0, 0), SlotSet.parse("0-9")).completed()
    reporter.progress(Progress(TEXT, new=(replace(step, message=TEXT),)))
    assert reporter.engine.warn.call_count == warnings


def test_up_stores_the_pod_problems_of_a_failure_separately(reporter: Any) -> None:
    reporter.fail(errors.BlockedError(TEXT, remedy="Fix it."), Phase.DEGRADED, [BAD_IMAGE])
    status = read_status(reporter.api, "valkey", "sessions")
    assert status is not None
    assert status.failure_details == FailureDetails(
        pod_problems=tuple(describe_pod_problems([BAD_IMAGE])), summary=f"{TEXT}. Fix it."
    )


def test_the_agent_warns_about_a_takeover(agent_reporter: Any) -> None:
    agent_reporter.report(Progress(TEXT, new=(CompletedStep("TAKE OVER"), CompletedStep(TEXT, step_type=TakeOver))))
    agent_reporter.context.local.log.info.assert_called_once_with("leader", "TAKE OVER")
    agent_reporter.context.local.log.warning.assert_called_once_with("leader", TEXT)


def test_the_agent_marks_only_its_own_failures(agent_reporter: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(agent_reporter, "_conditions", lambda found, _failure: found.conditions)
    agent_reporter.status = InstanceStatus("Failed", failure="failure of up")
    agent_reporter.write_status(agent_reporter.status, "", "", in_progress=True)
    assert not agent_reporter.status.failure_details.by_agent
    agent_reporter.write_status(agent_reporter.status, "", TEXT)
    assert agent_reporter.status.failure_details.by_agent


@pytest.mark.parametrize("reason", [WaitReason.PRIMARY_UNDECIDED, WaitReason.OTHER])
def test_sentinels_are_checked_only_while_the_primary_is_undecided(reason: WaitReason) -> None:
    sentinels = Mock(**{"_stop_stalled_sentinels.return_value": []})
    SentinelStrategy.adapt_plan(sentinels, Steps((), (Wait(FIRST, TEXT, reason),)))
    assert sentinels._stop_stalled_sentinels.called is (reason is WaitReason.PRIMARY_UNDECIDED)


@pytest.mark.parametrize("reason", [WaitReason.PRIMARY_UNDECIDED, WaitReason.OTHER])
def test_the_lease_is_freed_only_while_the_primary_is_undecided(
    reason: WaitReason, monkeypatch: pytest.MonkeyPatch
) -> None:
    mode = LeaseStrategy(Mock(), REF, (FIRST, SECOND), _holder=FIRST, _undecided_since=time.monotonic() - 3600)
    free = Mock()
    monkeypatch.setattr(mode, "_vacate_if_abandoned", free)
    monkeypatch.setattr(mode, "_ignores_leases", lambda _member: False)
    mode.adapt_plan(Steps((), (Wait(SECOND, TEXT, reason),)))
    assert free.called is (reason is WaitReason.PRIMARY_UNDECIDED)


def test_status_omits_waits_for_pods_that_cannot_start() -> None:
    report: Any = SimpleNamespace(phase=Phase.DEGRADED, conditions=(), server_version="")
    todo = [PlanLine(TEXT, wait_reason=WaitReason.POD_MISSING), PlanLine("wait until it has a running Pod")]
    observation = collect._Observation(Mock(), report, [BAD_IMAGE], {}, {}, todo)
    assert collect._current(collect.Overview("valkey", "sessions", ""), None, observation, {}).todo == (todo[1],)


def test_status_shows_the_cause_of_an_unreachable_member_without_its_address() -> None:
    endpoint = Endpoint(FIRST, "sessions-s0-0", "host", "10.0.0.1")
    outcome = replace(
        unreachable(endpoint, errors.ReplyTimeoutError("timed out", where=describe_endpoint(endpoint))), detail=TEXT
    )
    assert unreachable_reason(PodState(FIRST, "sessions-s0-0", "Running"), outcome) == "timed out"


@pytest.mark.parametrize("reason", ["OOMKilled", "Error"])
def test_more_memory_is_advised_only_after_an_oom_kill(reason: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pods, "_describe_exit", lambda _terminated: TEXT)
    last = {"terminated": {"exitCode": 137, "reason": reason}}
    state = pods.pod_state_of(FIRST, pod(0, containerStatuses=waiting("CrashLoopBackOff", lastState=last)), workload(0))
    (line,) = suggest_fixes([state])
    assert ("resources.limits" in line) is (reason == "OOMKilled")


def test_a_pause_that_times_out_does_not_list_terminating_pods_as_problems(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(update, "describe_pod_problems", lambda states: [f"problem of {state.pod}" for state in states])
    terminating, crashing = pod(0, 0), pod(0, 1, containerStatuses=waiting("CrashLoopBackOff"))
    terminating["metadata"]["deletionTimestamp"] = "2026-11-30T12:00:00Z"
    fake.put(f"{SETS}/sessions-s0", workload(0))
    fake.put(f"{PODS}/sessions-s0-0", terminating)
    fake.put(f"{PODS}/sessions-s0-1", crashing)
    discovery = MemberDiscovery(connect(fake.kubeconfig, None), "valkey", "sessions")
    error = update._pause_timed_out(discovery, [terminating, crashing])
    assert "problem of sessions-s0-0" not in error.problem
    assert "problem of sessions-s0-1" in error.problem
