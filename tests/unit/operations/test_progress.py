"""What a person reads when an `up` hasn't reached its end."""

from __future__ import annotations

import re

import pytest

from tests.unit.kube.fake_api import FakeApi
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError, ValkeyctlError, WaitReason
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile import Deadline
from valkeyctl.dataplane.view import Phase
from valkeyctl.kube.client import connect
from valkeyctl.kube.pods import PodState
from valkeyctl.kube.status import EventRecorder
from valkeyctl.operations.progress import TIMEOUT_REMEDY, ProgressReporter
from valkeyctl.operations.props import InstanceRef
from valkeyctl.providers.pulumi_compat import PulumiEngine

LATE = DeadlineExceededError("the declared state wasn't reached in time. s0-0: move slots 0-9 to s3-0")


@pytest.fixture
def account(fake: FakeApi) -> ProgressReporter:
    api, place = connect(fake.kubeconfig, None), InstanceRef("valkey", "sessions", "o", kubeconfig=fake.kubeconfig)
    return ProgressReporter(api, place, PulumiEngine(None), EventRecorder(api, "valkey", "sessions", []), Deadline(0.0))


def test_one_that_ran_out_of_time_is_told_to_go_on_and_what_gives_it_more(account: ProgressReporter) -> None:
    told = account.fail(LATE, Phase.REBALANCING, [])
    assert told.what.startswith("sessions is Rebalancing: the declared state wasn't reached in time.")
    assert told.remedy.endswith(TIMEOUT_REMEDY)
    assert "`timeoutSeconds`" in told.remedy
    assert account.status.phase == "Rebalancing", "it serves, and only its slots aren't where they are to be"


def test_a_replica_that_never_gets_in_sync_is_told_to_need_more_room(account: ProgressReporter) -> None:
    late = DeadlineExceededError("any text", wait_reasons=frozenset({WaitReason.REPLICA_SYNC}))
    told = account.fail(late, Phase.DEGRADED, []).remedy
    assert "`client-output-buffer-limit`" in told
    assert told.endswith(TIMEOUT_REMEDY)
    assert "client-output-buffer-limit" not in account.fail(LATE, Phase.DEGRADED, []).remedy


def test_an_instance_is_named_once(account: ProgressReporter) -> None:
    late = DeadlineExceededError("the declared state wasn't reached in time", where="sessions")
    assert str(account.fail(late, Phase.DEGRADED, [])).startswith("sessions is Degraded: ")
    elsewhere = BlockedError("it refuses", where="sessions-s0-0 (10.0.0.1:6379)")
    assert str(account.fail(elsewhere, Phase.DEGRADED, [])).startswith("sessions-s0-0 (10.0.0.1:6379): ")


def test_one_whose_slots_can_t_move_has_failed(account: ProgressReporter) -> None:
    account.fail(BlockedError("the slots do not fit", remedy="Declare more memory."), Phase.REBALANCING, [])
    assert account.status.phase == "Failed", "nothing goes on by itself"


def test_what_keeps_its_pods_from_running_comes_before_more_time(account: ProgressReporter) -> None:
    stuck = PodState(Member(3, 0), "sessions-s3-0", "Pending", reason="PodUnschedulable", message="Insufficient cpu")
    assert "timeoutSeconds" not in account.fail(LATE, Phase.DEGRADED, [stuck]).remedy


def test_a_step_that_has_a_time_of_its_own_is_not_given_more(account: ProgressReporter) -> None:
    account.deadline = Deadline(float("inf"))
    assert account.fail(LATE, Phase.DEGRADED, []).remedy.startswith("Fix the cause above")


@pytest.mark.parametrize(
    ("error", "remedy"),
    [
        (BlockedError("odd", remedy="Do it."), "Do it."),
        (ValkeyctlError("odd"), "Fix the cause above and run `pulumi up` again; it resumes where it stopped."),
    ],
)
def test_other_errors_say_what_to_do_themselves_or_are_to_be_corrected(
    account: ProgressReporter, error: ValkeyctlError, remedy: str
) -> None:
    told = account.fail(error, Phase.READY, [])
    assert (told.what, told.remedy) == ("sessions is Failed: odd", remedy)


def test_pod_problems_become_the_cause_of_a_failure(account: ProgressReporter) -> None:
    stuck = PodState(Member(3, 0), "sessions-s3-0", "Pending", reason="PodUnschedulable", message="Insufficient cpu")
    error = account.fail(BlockedError("odd", cause="a reason", remedy="Do it."), Phase.DEGRADED, [stuck], "a risk")
    what, cause, fix = error.render().splitlines()
    assert what == "sessions is Degraded: odd"
    assert re.fullmatch(r"  cause: a reason; .*sessions-s3-0.*Insufficient cpu.*; a risk", cause)
    assert fix.endswith("Do it.")
