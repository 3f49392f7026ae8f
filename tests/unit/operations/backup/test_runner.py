"""The Job runner: progress and results, re-attaching, diagnosis, and what it deletes."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support.operation import ProgressLog
from tests.unit.kube.fake_api import FakeApi, Object
from tests.unit.operations.backup.fake_jobs import JOBS, PODS, FakeJobs, cron_job
from valkeyctl.dataplane import deadline, wait
from valkeyctl.dataplane.errors import ReconcileInterruptedError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.operations.steps.backup import runner
from valkeyctl.operations.steps.backup.diagnosis import JobFailedError, JobStalledError, JobStartError
from valkeyctl.operations.steps.pods.jobs import job_from, main_container

NAME = "carts-job"
SECONDS_PER_POLL = 60


@dataclass
class Caller:
    """A caller of `run_job` that records the output."""

    api: Api
    template: Object
    progress: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def run(self, *args: str, on_check: Callable[[], None] = lambda: None, **options: Any) -> Mapping[str, Any]:
        job = job_from(self.template, NAME, args or None)
        operation = ProgressLog(on_check, messages=self.progress, warnings=self.warnings)
        return runner.run_job(self.api, job, operation, action="the backup", **options)

    def run_until_killed(self, jobs: FakeJobs) -> None:
        polls = count()

        def check_interrupted() -> None:
            if next(polls) == 2:
                raise ReconcileInterruptedError("killed")

        jobs.play(jobs.add_pod)
        with pytest.raises(ReconcileInterruptedError):
            self.run(on_check=check_interrupted)


@pytest.fixture
def caller(api: Api, fake: FakeApi, monkeypatch: pytest.MonkeyPatch) -> Caller:
    clock = SimpleNamespace(now=0.0)
    clock.monotonic = lambda: clock.now
    clock.sleep = lambda _: setattr(clock, "now", clock.now + SECONDS_PER_POLL)
    for module in (runner, wait, deadline):
        monkeypatch.setattr(module, "time", clock)
    return Caller(api, cron_job(fake))


def test_job_keeps_the_template_and_is_deleted_with_the_cron_job(fake: FakeApi) -> None:
    template = cron_job(fake)
    job = job_from(template, NAME, ["verify", "latest"])
    assert main_container(job)["args"] == ["verify", "latest"]
    assert main_container(job_from(template, NAME))["args"] == ["create", "--keep", "7"]
    (owner,) = job["metadata"]["ownerReferences"]
    assert (owner["uid"], owner.get("controller")) == (template["metadata"]["uid"], None)
    assert job["spec"]["ttlSecondsAfterFinished"] > 0


def test_progress_and_warnings_are_shown_once_and_the_job_is_deleted(caller: Caller, jobs: FakeJobs) -> None:
    jobs.play(
        jobs.add_pod,
        lambda: jobs.log("warning", message="no replica"),
        lambda: [jobs.log("progress", message=f"shard {shard}") for shard in (0, 1)],
        lambda: jobs.exit(0, jobs.log("result", result={"name": "b1"})),
    )
    assert caller.run() == {"name": "b1"}
    assert (caller.progress, caller.warnings) == ([f"starting Job {NAME}", "shard 0", "shard 1"], ["no replica"])
    assert jobs.existing == []


def test_result_that_does_not_fit_the_termination_message_is_read_from_the_log(caller: Caller, jobs: FakeJobs) -> None:
    jobs.play(jobs.add_pod, lambda: jobs.log("result", result={"backups": ["x"] * 2000}), lambda: jobs.exit(0))
    assert len(caller.run(keep=True)["backups"]) == 2000


def test_result_ends_the_wait_before_the_kubelet_reports_the_exit(caller: Caller, jobs: FakeJobs) -> None:
    jobs.play(jobs.add_pod, lambda: jobs.log("result", result={"name": "b1"}))
    assert (caller.run(), jobs.existing) == ({"name": "b1"}, [])


def test_job_that_is_kept_must_exit_or_it_could_run_again(caller: Caller, jobs: FakeJobs) -> None:
    jobs.play(jobs.add_pod, lambda: jobs.log("result", result={"name": "b1"}))
    with pytest.raises(JobStalledError):
        caller.run(keep=True)


def test_unreadable_log_does_not_hide_the_result(caller: Caller, jobs: FakeJobs, fake: FakeApi) -> None:
    fake.fault = lambda method, path: 500 if "/log?" in path else jobs.on_request(method, path)
    jobs.play(lambda: jobs.succeed(name="b1"))
    assert caller.run() == {"name": "b1"}


def test_forbidden_log_is_reported_and_the_job_continues(caller: Caller, jobs: FakeJobs, fake: FakeApi) -> None:
    fake.fault = lambda method, path: 403 if "/log?" in path else jobs.on_request(method, path)
    jobs.play(jobs.add_pod)
    with pytest.raises(ApiForbiddenError, match="/log"):
        caller.run()
    assert jobs.existing == [NAME]


def test_second_call_follows_the_job_of_a_killed_caller(caller: Caller, jobs: FakeJobs) -> None:
    caller.run_until_killed(jobs)
    jobs.play(lambda: None, lambda: jobs.succeed(name="b1"))
    assert caller.run(keep=True) == caller.run() == {"name": "b1"}
    assert (jobs.created, jobs.existing) == (1, [])


def test_answering_job_outlives_each_wait_and_old_answers_do_not_count(caller: Caller, jobs: FakeJobs) -> None:
    job = runner.AnsweringJob(caller.api, job_from(caller.template, NAME), ProgressLog(), action="it", spec_key="key")
    jobs.play(jobs.add_pod, lambda: jobs.log("ready", result={"request": "a", "keys": 1}))
    assert job.await_answer("a", 600)["keys"] == 1
    with pytest.raises(JobStalledError):
        job.await_answer("b", 600)
    jobs.play(
        lambda: jobs.log("ready", result={"request": "b", "keys": 2}),
        lambda: jobs.log("ready", result={"request": "c", "keys": 3}),
    )
    assert job.await_answer("c", 600)["keys"] == 3
    assert (jobs.created, jobs.existing) == (1, [NAME])


def test_answering_job_that_has_ended_is_started_again(caller: Caller, jobs: FakeJobs) -> None:
    job = runner.AnsweringJob(caller.api, job_from(caller.template, NAME), ProgressLog(), action="it", spec_key="key")
    jobs.play(jobs.succeed, jobs.add_pod, lambda: jobs.log("ready", result={"request": "a"}))
    assert (job.await_answer("a", 600), jobs.created) == ({"request": "a"}, 2)


def test_other_job_is_replaced_only_after_its_pod_has_stopped(caller: Caller, jobs: FakeJobs, fake: FakeApi) -> None:
    caller.run_until_killed(jobs)
    old_pod = f"{PODS}/{jobs.pod['metadata']['name']}"

    def remove_pod_once_awaited() -> None:
        if "earlier Job" in caller.progress[-1] and old_pod in fake.objects:
            assert jobs.created == 1
            fake.remove(old_pod)

    jobs.play(lambda: None, lambda: jobs.succeed(name="b2"))
    assert caller.run("create", "--keep", "1", on_check=remove_pod_once_awaited) == {"name": "b2"}
    assert jobs.created == 2
    assert old_pod not in fake.objects


def test_error_of_the_job_is_raised_and_the_next_call_retries(caller: Caller, jobs: FakeJobs) -> None:
    jobs.play(lambda: jobs.fail("cannot write to s3://b", "InvalidAccessKeyId", "Check the Secret."))
    with pytest.raises(JobFailedError) as raised:
        caller.run()
    error = raised.value
    assert (error.what, error.remedy) == ("the backup failed", "Check the Secret.")
    assert error.cause == "cannot write to s3://b: InvalidAccessKeyId"
    assert jobs.existing == [NAME]
    jobs.play(lambda: None, lambda: jobs.succeed(name="b1"))
    assert caller.run() == {"name": "b1"}


def test_retries_of_the_job_controller_are_followed(caller: Caller, jobs: FakeJobs) -> None:
    def fail_attempt() -> None:
        jobs.exit(1, jobs.log("error", what="connection lost", where="", cause="", remedy=""))

    jobs.play(jobs.add_pod, fail_attempt, lambda: jobs.succeed(name="b1"))
    assert caller.run() == {"name": "b1"}
    assert "attempt failed: connection lost" in caller.progress


def _evict(jobs: FakeJobs) -> None:
    jobs.exit(137)
    jobs.pod["status"] |= {"reason": "Evicted", "message": "The node was low on ephemeral-storage."}


KILLS: dict[str, tuple[Callable[[FakeJobs], object], str, str, str]] = {
    "out of memory": (lambda jobs: jobs.exit(137, reason="OOMKilled"), "", "OOMKilled", "`backup.resources.limits`"),
    "crash": (lambda jobs: jobs.exit(1, "Traceback\nKeyError: 'x'"), "", "KeyError", "kubectl -n shop logs"),
    "eviction": (_evict, "", "ephemeral-storage", "describe pod"),
    "deadline": (lambda jobs: jobs.exit(143), "DeadlineExceeded", "3600 s", "`backup.timeoutSeconds`"),
}


@pytest.mark.parametrize("kill", KILLS)
def test_job_that_dies_without_an_error_record_is_diagnosed(caller: Caller, jobs: FakeJobs, kill: str) -> None:
    step, reason, cause, remedy = KILLS[kill]
    jobs.play(jobs.add_pod, lambda: step(jobs), lambda: jobs.finish("Failed", reason))
    with pytest.raises(JobFailedError) as raised:
        caller.run()
    assert cause in raised.value.cause
    assert remedy in raised.value.remedy


def test_deleted_job_is_reported(caller: Caller, jobs: FakeJobs, fake: FakeApi) -> None:
    jobs.play(jobs.add_pod, lambda: fake.remove(f"{JOBS}/{NAME}"))
    with pytest.raises(JobFailedError, match="was deleted"):
        caller.run()


def _waiting(container: str, reason: str, message: str) -> Callable[[FakeJobs], None]:
    status = {"name": container, "state": {"waiting": {"reason": reason, "message": message}}}
    return lambda jobs: jobs.add_pod("Pending", initContainerStatuses=[status])


def _unschedulable(message: str) -> Callable[[FakeJobs], None]:
    condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message}
    return lambda jobs: jobs.add_pod("Pending", node="", conditions=[condition])


def _unmounted(jobs: FakeJobs) -> None:
    jobs.add_pod("Pending")
    jobs.event(jobs.pod, "FailedMount", 'MountVolume.SetUp failed for volume "ca" : secret "s3-ca" not found')


BLOCKED: dict[str, tuple[Callable[[FakeJobs], None], str, str]] = {
    "quota": (lambda jobs: jobs.event(jobs.job, "FailedCreate", "exceeded quota: q"), "quota: q", "Raise the quota"),
    "image": (_waiting("rclone", "ErrImagePull", "not found"), "container rclone", "`backup.rcloneImage`: rclone/"),
    "credentials": (_waiting("job", "CreateContainerConfigError", 'secret "s3" not found'), '"s3"', "namespace shop"),
    "CA": (_unmounted, '"s3-ca"', "Create the missing object"),
    "PVC": (_unschedulable('persistentvolumeclaim "b" not found'), '"b"', "Create the missing object"),
    "capacity": (_unschedulable("3 Insufficient memory"), "Insufficient memory", "node capacity"),
}


@pytest.mark.parametrize("problem", BLOCKED)
def test_pod_that_cannot_start_is_diagnosed_and_deleted(caller: Caller, jobs: FakeJobs, problem: str) -> None:
    step, cause, remedy = BLOCKED[problem]
    jobs.play(lambda: step(jobs))
    with pytest.raises(JobStartError) as raised:
        caller.run()
    assert cause in raised.value.cause
    assert remedy in raised.value.remedy
    assert jobs.existing == []


def test_pod_may_wait_for_a_new_node(caller: Caller, jobs: FakeJobs) -> None:
    jobs.play(
        lambda: _unschedulable("3 Insufficient memory")(jobs), *[lambda: None] * 3, lambda: jobs.succeed(name="b")
    )
    assert caller.run() == {"name": "b"}
    assert "Insufficient memory" in caller.progress[-1]


def test_only_a_lack_of_progress_times_out(caller: Caller, jobs: FakeJobs) -> None:
    advances = [lambda size=size: jobs.log("progress", message=f"{size} MB") for size in range(6)]
    repeats = [lambda: jobs.log("progress", message="5 MB")] * 6
    jobs.play(jobs.add_pod, *advances, *repeats, lambda: jobs.succeed(name="too late"))
    with pytest.raises(JobStalledError, match=r"for 180 s.*last progress: 5 MB"):
        caller.run(stall_timeout_s=3 * SECONDS_PER_POLL)
    assert jobs.existing == []
