"""How long Pods that don't start are waited for."""

from __future__ import annotations

import pytest

from tests.unit.dataplane.cluster.views import S00, S01, absent, formed
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.kube.pods import NO_STATEFULSET, NOT_SELECTED, SCALED_DOWN, STUCK_REASONS, PodState
from valkeyctl.operations import pod_wait
from valkeyctl.operations.pod_wait import STUCK_POD_TIMEOUT_S, PodStartDeadline, stuck_timeout_s


def stuck(reason: str, message: str = "", *, outdated: bool = False) -> PodState:
    return PodState(S01, "sessions-s0-1", "Pending", reason=reason, message=message, outdated=outdated)


def test_every_reason_that_no_waiting_heals_has_its_time() -> None:
    assert set(STUCK_POD_TIMEOUT_S) == STUCK_REASONS


@pytest.mark.parametrize("message", ['image "valkey:9.9" not found', "manifest unknown", "repository does not exist"])
def test_an_image_that_the_registry_does_not_have_is_told_sooner_than_one_it_fails_to_give(message: str) -> None:
    assert stuck_timeout_s(stuck("ErrImagePull", message)) < stuck_timeout_s(
        stuck("ErrImagePull", "connection reset by peer")
    )


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    now = [100.0]
    monkeypatch.setattr(pod_wait.time, "monotonic", lambda: now[0])
    return now


@pytest.mark.parametrize("reason", sorted(STUCK_REASONS))
def test_it_ends_when_its_time_is_over_and_no_sooner(clock: list[float], reason: str) -> None:
    judge = PodStartDeadline()
    judge.check([stuck(reason)])
    clock[0] += STUCK_POD_TIMEOUT_S[reason] - 0.1
    judge.check([stuck(reason)])
    clock[0] += 0.2
    with pytest.raises(
        BlockedError, match=r"Pods (cannot start|do not match their StatefulSet's selector): sessions-s0-1"
    ) as raised:
        judge.check([stuck(reason)])
    # A StatefulSet that went meanwhile, or was scaled, is put right by the next run: there is nothing to correct.
    by_itself = reason in (NO_STATEFULSET, SCALED_DOWN)
    replaced = not by_itself and reason != NOT_SELECTED
    assert ("which replaces these Pods" in str(raised.value)) is replaced
    assert ("`pulumi up --refresh`" in str(raised.value)) is by_itself


def test_a_server_that_crashes_again_and_again_runs_now_and_then(clock: list[float]) -> None:
    judge = PodStartDeadline()
    judge.check([stuck("CrashLoopBackOff")])
    judge.check([stuck("")])
    judge.reset_responding(absent(formed().view(), S01).nodes)
    clock[0] += STUCK_POD_TIMEOUT_S["CrashLoopBackOff"]
    with pytest.raises(BlockedError):
        judge.check([stuck("CrashLoopBackOff")])


def test_one_that_answers_is_well(clock: list[float]) -> None:
    judge = PodStartDeadline()
    judge.check([stuck("CrashLoopBackOff")])
    judge.reset_responding(absent(formed().view(), S00).nodes)
    clock[0] += STUCK_POD_TIMEOUT_S["CrashLoopBackOff"]
    judge.check([stuck("CrashLoopBackOff")])


def test_one_of_a_former_template_is_about_to_be_replaced(clock: list[float]) -> None:
    judge = PodStartDeadline()
    for _ in range(2):
        judge.check([stuck("ImagePullBackOff", outdated=True)])
        clock[0] += 1000


def test_a_new_pod_has_its_own_time(clock: list[float]) -> None:
    judge = PodStartDeadline()
    judge.check([stuck("ImagePullBackOff")])
    judge.reset_replaced([S01])
    clock[0] += STUCK_POD_TIMEOUT_S["ImagePullBackOff"]
    judge.check([stuck("ImagePullBackOff")])
