"""Tests of the temporary Jobs of `Preflight`: the dry run of a config or an image, and the trial Pods."""

import json
from contextlib import nullcontext
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.operation import ProgressLog
from tests.unit.components.recording import declare
from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.kube.pod_builders import pod, waiting
from tests.unit.operations.changes import change
from tests.unit.operations.dry_runs import dry_run
from tests.unit.operations.fake_dry_run_node import JOBS, PODS, DryRunNode, ended
from tests.unit.providers.instance import props
from tests.unit.providers.requests import first_request
from valkeyctl.dataplane.errors import ChangeRefusedError, ReconcileInterruptedError
from valkeyctl.dataplane.model import Member
from valkeyctl.operations.apply.preparation import capacity
from valkeyctl.operations.inputs.change import parse_preflight
from valkeyctl.operations.steps.config.dry_run import ConfigRejectedError, dry_run_sentinel_image
from valkeyctl.providers.preflight import PreflightProvider


def test_job_has_deadline_ttl_and_no_retries(fake: FakeApi) -> None:
    node = DryRunNode(fake, lambda _spec: ended(0))
    dry_run(fake)
    spec = node.jobs[0]["spec"]
    assert 0 < spec["activeDeadlineSeconds"] <= 90
    assert 0 < spec["ttlSecondsAfterFinished"] <= 60
    assert spec["backoffLimit"] == 0
    assert {method for method, path in fake.seen if path.startswith(JOBS)} == {"POST", "DELETE"}, "as RBAC allows"


def test_dry_run_is_skipped_without_permission_to_create_jobs(fake: FakeApi) -> None:
    fake.fault = lambda method, path: 403 if method == "POST" and path.startswith(JOBS) else None
    assert "jobs" in dry_run(fake).skip_reason


def test_skipped_dry_run_names_the_quota_that_rejects_its_pod(fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("valkeyctl.operations.steps.config.dry_run_job.DRY_RUN_TIMEOUT_S", 0.0)
    monkeypatch.setattr("secrets.token_hex", lambda _size: "abc")
    job = {"kind": "Job", "name": "sessions-dry-run-abc"}
    event = {"involvedObject": job, "reason": "FailedCreate", "message": "exceeded quota: team"}
    fake.put("/api/v1/namespaces/valkey/events/rejected", event)
    assert "exceeded quota: team" in dry_run(fake).skip_reason


def pending(*containers: Any, **more: Any) -> Object:
    return {"phase": "Pending", "containerStatuses": list(containers), **more}


UNSCHEDULABLE = pending(
    conditions=[{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "full"}]
)


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        (ended(137, reason="OOMKilled"), "OOMKilled"),
        (pending(*waiting("ErrImagePull", "no such host")), "ErrImagePull: no such host"),
        (UNSCHEDULABLE, "PodUnschedulable: full"),
        (pending(*waiting("ContainerCreating")), "the dry-run Pod did not start within 0 s"),
    ],
)
def test_pod_failure_skips_dry_run_instead_of_rejecting_config(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, status: Object, reason: str
) -> None:
    monkeypatch.setattr("valkeyctl.operations.steps.config.dry_run_job.DRY_RUN_TIMEOUT_S", 0.0)
    DryRunNode(fake, lambda _spec: status)
    outcome = dry_run(fake)
    assert outcome.refusal == ""
    assert reason in outcome.skip_reason
    assert not any(path.startswith(JOBS) for path in fake.objects)


def test_server_that_starts_and_does_not_respond_fails_the_dry_run(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("valkeyctl.operations.steps.config.dry_run_job.DRY_RUN_TIMEOUT_S", 0.0)
    running = {"phase": "Running", "containerStatuses": [{"name": "dry-run", "state": {"running": {}}}]}
    DryRunNode(fake, lambda _spec: running)
    inputs = parse_preflight(props(fake))
    with pytest.raises(ConfigRejectedError, match="did not respond; nothing was written"):
        dry_run_sentinel_image(Mock(new=replace(inputs, sentinel_start=Mock(placement={}, image="valkey:9.1"))))
    assert not any(path.startswith(JOBS) for path in fake.objects)


def test_job_is_deleted_when_update_is_interrupted(fake: FakeApi) -> None:
    def interrupt() -> None:
        raise ReconcileInterruptedError("pulumi has ended")

    with pytest.raises(ReconcileInterruptedError):
        dry_run(fake, operation=ProgressLog(interrupt))
    assert ("POST", JOBS) in fake.seen
    assert not any(path.startswith(JOBS) for path in fake.objects)


def test_sentinel_image_without_a_shell_is_refused_before_the_update(fake: FakeApi) -> None:
    program = declare(
        "failover", sentinel={"image": "example.com/sentinel:stable", "imagePullSecrets": [{"name": "pull"}]}
    )
    olds = props(fake, objects=[], architecture="failover")
    news = {**olds, "sentinel_start": program["Preflight sessions"].inputs["sentinel_start"]}
    node = DryRunNode(fake, lambda _spec: ended(128, 'exec: "sh": executable file not found in $PATH', "StartError"))
    with pytest.raises(ConfigRejectedError, match=r"sentinel:stable is not a supported Valkey.*it has no sh"):
        PreflightProvider().on_update(olds, news, first_request())
    assert node.jobs[0]["spec"]["template"]["spec"]["imagePullSecrets"] == [{"name": "pull"}]


@pytest.mark.parametrize("has_room", [True, False])
def test_trial_needs_room_for_every_temporary_replica(
    fake: FakeApi, monkeypatch: pytest.MonkeyPatch, *, has_room: bool
) -> None:
    monkeypatch.setattr(capacity, "first_replicas", lambda _: [Member(0, 1), Member(1, 1)])
    started = pod(0)["status"]
    statuses = iter((started, started if has_room else UNSCHEDULABLE))
    node = DryRunNode(fake, lambda _spec: next(statuses))
    templates = json.dumps([["sessions-s0", "", {"metadata": {"labels": {}}, "spec": {"containers": [{"name": "a"}]}}]])
    with nullcontext() if has_room else pytest.raises(ChangeRefusedError, match=r"replica s1-1.*PodUnschedulable"):
        capacity.dry_run_capacity(change({}, props(fake, pod_templates=templates, timeout_s=0.1)))
    assert len(node.jobs) == 2
    assert not any(path.startswith((JOBS, PODS) if has_room else JOBS) for path in fake.objects)
