"""Tests of the dry-run Job, which starts a server once to validate its configuration."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from tests.operation import ProgressLog
from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.kube.pod_builders import waiting
from tests.unit.operations.fake_dry_run_node import JOBS, PODS, DryRunNode, ended
from valkeyctl.dataplane.errors import ReconcileInterruptedError
from valkeyctl.dataplane.operation import SILENT
from valkeyctl.kube.api.client import Api
from valkeyctl.operations.config import dry_run_job
from valkeyctl.operations.config.dry_run_job import DryRun, DryRunResult, run_dry_run_job
from valkeyctl.operations.pods.jobs import TemporaryJobs

GOOD = 'cluster-enabled "yes"\nproc-title-template "$(HOME) $$ {title}"\nappendonly "yes"\n'


def dry_run_of(text: str = GOOD) -> DryRun:
    return DryRun("valkey", "sessions", "acme/valkey/prod/sessions", "valkey/valkey:9.1.2", text)


def test_job_has_deadline_ttl_and_no_retries(api: Api, fake: FakeApi) -> None:
    node = DryRunNode(fake, lambda _spec: ended(0))
    run_dry_run_job(api, dry_run_of(), SILENT)
    spec = node.jobs[0]["spec"]
    assert 0 < spec["activeDeadlineSeconds"] <= 60
    assert 0 < spec["ttlSecondsAfterFinished"] <= 60
    assert spec["backoffLimit"] == 0


def pending(*containers: Any, **more: Any) -> Object:
    return {"phase": "Pending", "containerStatuses": list(containers), **more}


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        (ended(137, reason="OOMKilled"), "OOMKilled"),
        (pending(*waiting("ErrImagePull", "no such host")), "ErrImagePull: no such host"),
        (
            pending(
                conditions=[{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "full"}]
            ),
            "PodUnschedulable: full",
        ),
    ],
    ids=["killed", "no-image", "unschedulable"],
)
def test_pod_failure_skips_dry_run_instead_of_rejecting_config(
    api: Api, fake: FakeApi, status: Object, reason: str
) -> None:
    DryRunNode(fake, lambda _spec: status)
    outcome = run_dry_run_job(api, dry_run_of(), SILENT)
    assert outcome.refusal == ""
    assert reason in outcome.skip_reason
    assert not any(path.startswith(JOBS) for path in fake.objects)


def test_image_without_a_shell_is_unsupported(api: Api, fake: FakeApi) -> None:
    message = 'runc create failed: exec: "sh": executable file not found in $PATH: unknown'
    DryRunNode(fake, lambda _spec: ended(128, message, "StartError"))
    assert run_dry_run_job(api, dry_run_of(), SILENT) == DryRunResult(image_problem="it has no sh")


def test_dry_run_is_skipped_without_permission_to_create_jobs(api: Api, fake: FakeApi) -> None:
    fake.fault = lambda method, path: 403 if method == "POST" and path.startswith(JOBS) else None
    assert "jobs" in run_dry_run_job(api, dry_run_of(), SILENT).skip_reason


def test_dry_run_is_skipped_if_pod_does_not_start_in_time(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dry_run_job, "DRY_RUN_TIMEOUT_S", 0.4)
    DryRunNode(fake, lambda _spec: pending(*waiting("ContainerCreating")))
    assert run_dry_run_job(api, dry_run_of(), SILENT) == DryRunResult(
        skip_reason="the dry-run Pod did not start within 0 s"
    )


def test_job_is_deleted_when_update_is_interrupted(api: Api, fake: FakeApi) -> None:
    def interrupt() -> None:
        raise ReconcileInterruptedError("pulumi has ended")

    with pytest.raises(ReconcileInterruptedError):
        run_dry_run_job(api, dry_run_of(), ProgressLog(interrupt))
    assert ("POST", JOBS) in fake.seen
    assert not any(path.startswith(JOBS) for path in fake.objects)


def test_temporary_jobs_are_deleted_after_an_error_and_their_pods_stay_visible(api: Api, fake: FakeApi) -> None:
    jobs = TemporaryJobs(api, "valkey", "sessions", "owner", {})
    with suppress(ZeroDivisionError), jobs:
        names = [jobs.create("trial", {}) for _ in range(2)]
        for name in (*names, "foreign"):
            fake.put(f"{PODS}/{name}-abcde", {"metadata": {"labels": {"batch.kubernetes.io/job-name": name}}})
        assert len(api.items(JOBS)) == 2
        raise ZeroDivisionError
    assert api.items(JOBS) == []
    assert jobs.pods().keys() == set(names)
