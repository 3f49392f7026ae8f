"""Tests of the error and the phase that a failed `pulumi up` reports."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.cluster.slots.layout import SlotSet
from valkeyctl.dataplane.cluster.steps import AssignSlots
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError, WaitReason
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Phase
from valkeyctl.kube.api.client import connect
from valkeyctl.kube.events import EventRecorder
from valkeyctl.kube.pods.state import PodState
from valkeyctl.operations.output.progress import TIMEOUT_REMEDY, ProgressReporter
from valkeyctl.operations.props import InstanceRef
from valkeyctl.providers.pulumi_compat import PulumiEngine

TIMEOUT = DeadlineExceededError("timed out. s0-0: move slots 0-9 to s3-0")


@pytest.fixture
def reporter(fake: FakeApi) -> ProgressReporter:
    api, ref = connect(fake.kubeconfig, None), InstanceRef("valkey", "sessions", "o", kubeconfig=fake.kubeconfig)
    return ProgressReporter(api, ref, PulumiEngine(None), EventRecorder(api, "valkey", "sessions", []), Deadline(0.0))


def test_timeout_suggests_rerun_and_timeout_seconds(reporter: ProgressReporter) -> None:
    reported = reporter.fail(TIMEOUT, Phase.REBALANCING, [])
    assert reported.what.startswith("sessions is Rebalancing: timed out.")
    assert reported.remedy.endswith(TIMEOUT_REMEDY)
    assert "`timeoutSeconds`" in reported.remedy
    assert reporter.status.phase == "Rebalancing", "the cluster still serves all slots"


def test_replica_sync_timeout_suggests_larger_output_buffer(reporter: ProgressReporter) -> None:
    timeout = DeadlineExceededError("any text", wait_reasons=frozenset({WaitReason.REPLICA_SYNC}))
    reported = reporter.fail(timeout, Phase.DEGRADED, []).remedy
    assert "`client-output-buffer-limit`" in reported
    assert reported.endswith(TIMEOUT_REMEDY)
    assert "client-output-buffer-limit" not in reporter.fail(TIMEOUT, Phase.DEGRADED, []).remedy


def test_error_names_instance_once(reporter: ProgressReporter) -> None:
    timeout = DeadlineExceededError("timed out", where="sessions")
    assert str(reporter.fail(timeout, Phase.DEGRADED, [])).startswith("sessions is Degraded: ")
    elsewhere = BlockedError("command rejected", where="sessions-s0-0 (10.0.0.1:6379)")
    assert str(reporter.fail(elsewhere, Phase.DEGRADED, [])).startswith("sessions-s0-0 (10.0.0.1:6379): ")


def test_blocked_migration_sets_phase_failed(reporter: ProgressReporter) -> None:
    reporter.fail(BlockedError("the slots do not fit", remedy="Add memory."), Phase.REBALANCING, [])
    assert reporter.status.phase == "Failed", "the migration does not resume by itself"


def test_stuck_pod_suppresses_timeout_advice(reporter: ProgressReporter) -> None:
    stuck = PodState(Member(3, 0), "sessions-s3-0", "Pending", reason="PodUnschedulable", message="Insufficient cpu")
    assert "timeoutSeconds" not in reporter.fail(TIMEOUT, Phase.DEGRADED, [stuck]).remedy


def test_step_timeout_does_not_suggest_timeout_seconds(reporter: ProgressReporter) -> None:
    reporter.deadline = Deadline(float("inf"))
    assert reporter.fail(TIMEOUT, Phase.DEGRADED, []).remedy.startswith("Fix the cause above")


def test_pod_problems_become_the_cause_of_a_failure(reporter: ProgressReporter) -> None:
    stuck = PodState(Member(3, 0), "sessions-s3-0", "Pending", reason="PodUnschedulable", message="Insufficient cpu")
    error = reporter.fail(BlockedError("odd", cause="a reason", remedy="Do it."), Phase.DEGRADED, [stuck], "a risk")
    what, cause, fix = error.render().splitlines()
    assert what == "sessions is Degraded: odd"
    assert re.fullmatch(r"  cause: a reason; .*sessions-s3-0.*Insufficient cpu.*; a risk", cause)
    assert fix.endswith("Do it.")


@pytest.mark.parametrize("owner_known_lost", [True, False])
def test_reassigning_slots_of_formed_cluster_warns_of_data_loss_once(
    reporter: ProgressReporter, capsys: pytest.CaptureFixture[str], *, owner_known_lost: bool
) -> None:
    reporter.status = replace(reporter.status, formed=True)
    reporter.record_steps([AssignSlots(Member(0, 0), SlotSet.parse("0-9"), lost=owner_known_lost).completed()])
    assert capsys.readouterr().err.count("DATA LOSS") == 1
