"""The runner of the Jobs that back up, verify and restore data: starts one or re-attaches to it, and follows it.

The Job does not depend on the process that follows it. If that process is killed, the Job continues, and the next call
with the same manifest returns its result.
"""

import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from valkeyctl.backup.report import Record, RecordType, parse_record
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.client import READ_TIMEOUT_S, Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiForbiddenError, KubeError
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.operations.steps.backup.diagnosis import (
    JobFailedError,
    JobStalledError,
    JobStartError,
    failure_of,
    start_problem,
    termination_message,
)
from valkeyctl.operations.steps.pods.jobs import (
    JobState,
    container_state,
    delete_job,
    follow_job,
    is_same_job,
    job_path,
    job_state,
    main_container,
    phase_of,
    unfinished_pods,
)

STALL_TIMEOUT_S = 600.0
STOP_TIMEOUT_S = 120.0
#: Seconds from the moment at which a Job fails until its log shows the error.
_ERROR_DELAY_S = 3.0


def run_job(
    api: Api,
    job: Object,
    operation: Operation,
    *,
    action: str,
    spec_key: str = "backup",
    stall_timeout_s: float = STALL_TIMEOUT_S,
    keep: bool = False,
) -> Mapping[str, Any]:
    """Run a Job to its end, and return the result that it reported. Idempotent while the Job exists.

    A Job of the same name is reused if it has the same manifest and has not failed. Any other is replaced once its
    Pods have stopped, so two such Jobs never run at the same time.

    The Job is deleted if it succeeds, cannot start or stalls. A failed Job is kept for its log. After any other error,
    such as one from `operation`, the Job keeps running.

    Args:
        job: A manifest from `job_from`.
        action: The Job's work as errors name it, such as "the backup".
        operation: Receives the Job's progress and warnings, and may interrupt at every poll.
        spec_key: The key of the instance's spec that configures the Job, for remedies.
        stall_timeout_s: Seconds for which the Job may report no new progress.
        keep: Whether to keep a Job that succeeded, until the caller deletes it or `FINISHED_TTL_S` have passed.

    Raises:
        JobStartError, JobStalledError, JobFailedError: See these classes.
        KubeError: A request failed.
    """
    run = _Run(api, job, action, spec_key, stall_timeout_s, operation)
    try:
        result = run.follow(run.start(), awaits_exit=keep)
    except JobStartError, JobStalledError:
        run.delete()
        raise
    if not keep:
        run.delete()
    return result


@dataclass(frozen=True)
class ReadyJob:
    """A Job whose Pod waits for a client. `details` are those of its ready record."""

    namespace: str
    pod: str
    details: Mapping[str, Any]
    _action: str
    _log: _RecordLog

    def raise_if_failed(self) -> None:
        """Raise JobFailedError if the Job reports an error within a few seconds."""
        for _ in Poll(f"the log of Pod {self.pod}", _ERROR_DELAY_S, POLL_S):
            for record in self._log.read_new():
                if record.type is RecordType.ERROR:
                    error = record.error
                    raise JobFailedError(f"{self._action} failed", cause=error.problem, remedy=error.remedy)


@contextmanager
def ready_job(api: Api, job: Object, operation: Operation, *, action: str) -> Generator[ReadyJob]:
    """Start a Job that serves this process, and yield it once it is ready. Raises as `run_job`.

    The Job is deleted at the end of the block, unless it has failed before it was ready and is kept for its log.
    """
    run = _Run(api, job, action, "backup", STALL_TIMEOUT_S, operation)
    with ExitStack() as cleanup:
        cleanup.callback(run.delete)
        try:
            run.follow(run.start())
        except JobFailedError:
            cleanup.pop_all()
            raise
        if run.ready is None:
            raise JobFailedError(f"{action} failed", cause="its Job has ended early", remedy="Run the command again.")
        yield run.ready


class AnsweringJob:
    """A Job that outlives this process, and answers each request with a ready record that has its ID."""

    def __init__(self, api: Api, job: Object, operation: Operation, *, action: str, spec_key: str) -> None:
        self._run = _Run(api, job, action, spec_key, STALL_TIMEOUT_S, operation)

    def await_answer(self, request: str, stall_timeout_s: float) -> Mapping[str, Any]:
        """Start the Job unless it runs, and return its answer. Raises like `run_job`, but leaves a stalled Job."""
        run = self._run
        run.expect(request, stall_timeout_s)
        # The Job may have ended just before the request, because an earlier one was withdrawn.
        for _ in range(2):
            answer = run.follow(run.start())
            if run.ready is not None:
                return answer
            run.delete()
        raise JobFailedError(f"{run.action} failed", cause="its Job has ended early", remedy="Run `pulumi up` again.")


def stop_job(api: Api, namespace: str, name: str, operation: Operation) -> None:
    """Delete a Job, unless it has failed and is kept for its log, and wait until none of its Pods runs. Idempotent.

    Raises JobStalledError after `STOP_TIMEOUT_S`, or KubeError.
    """
    job = api.find(job_path(namespace, name))
    if job is not None and job_state(job) is not JobState.FAILED:
        delete_job(api, namespace, name)
    poll = Poll(f"Job {name} to stop", STOP_TIMEOUT_S, POLL_S, operation)
    if not poll.until(lambda: not unfinished_pods(api, namespace, name)):
        raise JobStalledError(
            f"Job {name} did not stop within {STOP_TIMEOUT_S:.0f} s",
            remedy=f"Check its Pod with `kubectl -n {namespace} get pods`, and run `pulumi up` again.",
        )


@dataclass
class _Run:
    """The state of one call of `run_job` or `ready_job`."""

    api: Api
    manifest: Object
    action: str
    spec_key: str
    stall_timeout_s: float
    operation: Operation

    def __post_init__(self) -> None:
        self._namespace: str = self.manifest["metadata"]["namespace"]
        self._name: str = self.manifest["metadata"]["name"]
        self._progress = ""
        self._deadline = Deadline.after(self.stall_timeout_s)
        self._is_reattaching = False
        self._blocked_since: float | None = None
        self._logs: dict[str, _RecordLog] = {}
        self._request: str | None = None
        self.ready: ReadyJob | None = None

    def expect(self, request: str, stall_timeout_s: float) -> None:
        """Begin a new wait, in which only the ready record for `request` counts."""
        self.stall_timeout_s = stall_timeout_s
        self.ready = None
        self._request = request
        self._deadline.at = time.monotonic() + stall_timeout_s

    def start(self) -> Object:
        """Return the Job to follow, which is created unless a usable one exists."""
        for _ in Poll(f"Job {self._name}", self._deadline, POLL_S):
            self.operation.check_interrupted()
            existing = self.api.find(job_path(self._namespace, self._name))
            if existing is not None:
                if is_same_job(existing, self.manifest) and job_state(existing) is not JobState.FAILED:
                    self._is_reattaching = True
                    return existing
                delete_job(self.api, self._namespace, self._name)
            elif pods := unfinished_pods(self.api, self._namespace, self._name):
                self._advance(f"waiting for Pod {pods[0]} of an earlier Job to stop")
            else:
                with suppress(ApiConflictError):  # Another process has just created it.
                    return self.api.create(job_path(self._namespace), self.manifest)
        raise self._stalled()

    def follow(self, started: Object, *, awaits_exit: bool = True) -> Mapping[str, Any]:
        """Report the Job's progress until it ends or is ready for a client, and return that record's result.

        Without `awaits_exit`, a result in the log ends the wait. The kubelet reports the exit seconds later, and may
        never do so, so the caller must delete the Job. Otherwise its controller could run it again.
        """
        self._advance(f"starting Job {self._name}")
        for job, pod in follow_job(self.api, started, Poll(f"Job {self._name}", self._deadline, POLL_S)):
            self.operation.check_interrupted()
            if job is None:
                raise JobFailedError(f"{self.action} failed", cause=f"Job {self._name} was deleted while it ran")
            last = self._read_log(job, pod) if pod is not None else None
            if self.ready is not None:
                return self.ready.details
            if last is not None and last.type is RecordType.RESULT and not awaits_exit:
                return last.result
            # The Pod succeeds a moment before the Job does.
            if pod is not None and phase_of(pod) == "Succeeded":
                return self._result(job, pod)
            if job_state(job) is JobState.SUCCEEDED:
                self.delete()
                raise self._no_result("its Pod was deleted")
            if job_state(job) is JobState.FAILED:
                raise failure_of(job, pod, self.action, self.spec_key)
            self._check_start(job, None if pod is None or phase_of(pod) == "Failed" or terminating(pod) else pod)
        raise self._stalled()

    def delete(self) -> None:
        """Delete the Job. If that fails, Kubernetes deletes it later."""
        with suppress(KubeError):
            delete_job(self.api, self._namespace, self._name)

    def _read_log(self, job: Object, pod: Object) -> Record | None:
        """Pass on the Pod's new records, and return its latest one."""
        name = pod["metadata"]["name"]
        if not container_state(job, pod).keys() & {"running", "terminated"}:
            return None
        if name not in self._logs:
            self._logs[name] = _RecordLog(self.api, self._namespace, name, main_container(job)["name"])
        records = self._logs[name].read_new()
        latest = self._progress
        may_retry = job["spec"].get("backoffLimit") != 0  # Otherwise the error is raised, and would appear twice.
        for record in records:
            if record.type is RecordType.WARNING:
                self.operation.warn(record.message)
            elif record.type is RecordType.PROGRESS:
                latest = record.message
            elif record.type is RecordType.READY and record.result.get("request") == self._request:
                self.ready = ReadyJob(self._namespace, name, record.result, self.action, self._logs[name])
            elif record.type is RecordType.ERROR and may_retry:
                latest = f"attempt failed: {record.error.problem}"
            # After re-attaching, the log starts with old progress, of which only the latest matters.
            if not self._is_reattaching:
                self._advance(latest)
        self._is_reattaching = False
        self._advance(latest)
        return self._logs[name].last

    def _result(self, job: Object, pod: Object) -> Mapping[str, Any]:
        log = self._logs.get(pod["metadata"]["name"])
        # A result that is too long for the termination message is only in the log.
        for record in (parse_record(termination_message(job, pod)), log.last if log else None):
            if record is not None and record.type is RecordType.RESULT:
                return record.result
        self.delete()
        raise self._no_result(log.problem if log and log.problem else "its log has no result")

    def _no_result(self, cause: str) -> JobFailedError:
        return JobFailedError(
            f"the result of {self.action} is unknown",
            cause=f"Job {self._name} succeeded, but {cause}",
            remedy="Run the command again.",
        )

    def _check_start(self, job: Object, pod: Object | None) -> None:
        """Raise JobStartError if the Pod has been unable to run for too long."""
        problem = start_problem(self.api, job, pod, self.spec_key)
        now = time.monotonic()
        if problem is None:
            # A crash-looping sidecar runs from time to time, so only the main container resets the timer.
            if pod is None or "running" in container_state(job, pod):
                self._blocked_since = None
            return
        if self._blocked_since is None:
            self._blocked_since = now
        if now - self._blocked_since >= min(problem.timeout_s, self.stall_timeout_s):
            raise JobStartError(f"{self.action} cannot start", cause=problem.cause, remedy=problem.remedy)
        self._advance(f"waiting for the Pod of Job {self._name}: {problem.cause}")

    def _advance(self, message: str) -> None:
        if message != self._progress:
            self._progress = message
            self._deadline.at = time.monotonic() + self.stall_timeout_s
            self.operation.progress(message)

    def _stalled(self) -> JobStalledError:
        causes = [f"last progress: {self._progress or 'none'}", *(log.problem for log in self._logs.values())]
        return JobStalledError(
            f"{self.action} made no progress for {self.stall_timeout_s:.0f} s, and was stopped",
            cause="; ".join(filter(None, causes)),
            remedy=f"Check `kubectl -n {self._namespace} get events`, and that the Job's Pod can reach the servers "
            "and the storage.",
        )


class _RecordLog:
    """An incremental reader of the records in a container's log.

    Attributes:
        last: The latest record.
        problem: Why the last read failed, or "".
    """

    def __init__(self, api: Api, namespace: str, pod: str, container: str) -> None:
        self._api = api
        self._container = container
        self._path = f"{path_of('v1', 'pods', namespace, pod)}/log"
        self._read_until = ""
        self.last: Record | None = None
        self.problem = ""

    def read_new(self) -> list[Record]:
        """Return the records since the previous call. Raises only ApiForbiddenError: a kubelet may be down briefly."""
        records: list[Record] = []
        since = self._read_until
        self.problem = ""
        try:
            for timestamp, text in self._lines(since):
                record = parse_record(text)
                self._read_until = timestamp
                self.last = record or self.last
                # `sinceTime` has a resolution of one second, so lines repeat. The timestamps have a fixed width.
                if record is not None and timestamp > since:
                    records.append(record)
        except ApiForbiddenError:
            raise
        except KubeError as error:
            self.problem = f"its log cannot be read: {error.cause or error.what}"
        return records

    def _lines(self, since: str) -> Iterator[tuple[str, str]]:
        query = {"container": self._container, "timestamps": "true", **({"sinceTime": since} if since else {})}
        with self._api.stream(self._path, query, read_timeout_s=READ_TIMEOUT_S) as stream:
            for line in stream.lines():
                timestamp, _, text = line.decode(errors="replace").partition(" ")
                yield timestamp, text
