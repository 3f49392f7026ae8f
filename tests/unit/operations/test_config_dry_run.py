"""A server that is started once to see whether it takes its settings."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.kube.pod_builders import waiting
from tests.unit.operations.fake_dry_run_node import JOBS, DryRunNode, ended
from valkeyctl.dataplane.errors import ReconcileInterruptedError
from valkeyctl.kube.client import Api
from valkeyctl.operations import config_check as trials
from valkeyctl.operations.config_check import DryRun, DryRunResult, run_dry_run_job

GOOD = 'cluster-enabled "yes"\nproc-title-template "$(HOME) $$ {title}"\nappendonly "yes"\n'


def dry_run_of(text: str = GOOD) -> DryRun:
    return DryRun("valkey", "sessions", "acme/valkey/prod/sessions", "valkey/valkey:9.1.2", text)


def ignore_progress(_line: str) -> None:
    pass


def test_kubernetes_ends_it_where_nobody_does(api: Api, fake: FakeApi) -> None:
    node = DryRunNode(fake, lambda _spec: ended(0))
    run_dry_run_job(api, dry_run_of(), ignore_progress)
    spec = node.jobs[0]["spec"]
    assert 0 < spec["activeDeadlineSeconds"] <= 60
    assert 0 < spec["ttlSecondsAfterFinished"] <= 60
    assert spec["backoffLimit"] == 0


def pending(*containers: Any, **more: Any) -> Object:
    return {"phase": "Pending", "containerStatuses": list(containers), **more}


@pytest.mark.parametrize(
    ("status", "why"),
    [
        (ended(137, reason="OOMKilled"), "OOMKilled"),
        (ended(127, "sh: valkey-server: not found"), "not found"),
        (pending(*waiting("ErrImagePull", "no such host")), "ErrImagePull: no such host"),
        (
            pending(
                conditions=[{"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "full"}]
            ),
            "PodUnschedulable: full",
        ),
    ],
    ids=["killed", "no-server", "no-image", "no-room"],
)
def test_what_is_no_word_of_a_server_is_no_refusal(api: Api, fake: FakeApi, status: Object, why: str) -> None:
    DryRunNode(fake, lambda _spec: status)
    outcome = run_dry_run_job(api, dry_run_of(), ignore_progress)
    assert outcome.refusal == ""
    assert why in outcome.skip_reason
    assert not any(path.startswith(JOBS) for path in fake.objects)


def test_who_may_make_no_job_is_told_so(api: Api, fake: FakeApi) -> None:
    fake.fault = lambda method, path: 403 if method == "POST" and path.startswith(JOBS) else None
    assert "jobs" in run_dry_run_job(api, dry_run_of(), ignore_progress).skip_reason


def test_a_pod_that_never_starts_is_not_waited_for_for_ever(
    api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trials, "DRY_RUN_TIMEOUT_S", 0.4)
    DryRunNode(fake, lambda _spec: pending(*waiting("ContainerCreating")))
    assert run_dry_run_job(api, dry_run_of(), ignore_progress) == DryRunResult(
        skip_reason="the dry-run Pod did not start within 0 s"
    )


def test_it_ends_with_whom_it_works_for_and_leaves_nothing(api: Api, fake: FakeApi) -> None:
    def gone(_line: str) -> None:
        raise ReconcileInterruptedError("pulumi has ended")

    with pytest.raises(ReconcileInterruptedError):
        run_dry_run_job(api, dry_run_of(), gone)
    assert ("POST", JOBS) in fake.seen
    assert not any(path.startswith(JOBS) for path in fake.objects)
