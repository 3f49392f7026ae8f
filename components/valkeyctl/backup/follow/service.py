"""The Job that follows a source until `pulumi up` withdraws its request.

The Job never decides that the copy is complete. It answers each request once, in its log, and keeps following. An
answer that no update reads therefore has no effect, and the Job outlives every error that a user could correct.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from valkeyctl.backup.connection import UnavailableError
from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.follow import cutover
from valkeyctl.backup.follow.mirror import Mirror, Sides, open_mirror
from valkeyctl.backup.follow.rules import describe_loss, keys_by_history
from valkeyctl.backup.report import PermanentError, Reporter, Throttle
from valkeyctl.backup.restore.copy import check_instance
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.info import key_count
from valkeyctl.dataplane.wait import FAST_POLL_S
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.follow import Failure, FollowAnswer, FollowReport, FollowRequest, Goal, read_follow_request
from valkeyctl.kube.records.serialization import encode
from valkeyctl.kube.records.status import write_bootstrap_progress, write_follow

REQUEST_INTERVAL_S = 0.5
REPORT_INTERVAL_S = 5.0
PROBLEM_TIMEOUT_S = 30.0
"""Seconds for which sessions must keep failing before a request does. That outlasts a failover."""
MIN_FAILURES = 3
"""The number of sessions that must fail before a request does, however long each of them takes."""
FIRST_DELAY_S = 0.5
MAX_DELAY_S = 5.0
PERMANENT_DELAY_S = 60.0
"""Seconds before a new session after an error that needs a correction. A new request ends the delay."""

_API_TIMEOUT_S = 3.0
#: How many times longer than a failed request to the API server the Job copies before the next one.
_API_BACKOFF = 10


class _WithdrawnError(Exception):
    """The request is gone, so clients may be about to write to the instance."""


@dataclass
class Follower:
    """The state of the Job.

    Attributes:
        sides: Returns both sides with their current credentials.
        record: The bootstrap that the Job serves.
        last: The latest report, at first that of an earlier Pod.
    """

    sides: Callable[[], Sides]
    scope: tuple[Api, str, str]
    log: Reporter
    record: BootstrapRecord
    last: FollowReport
    _request: FollowRequest | None = None
    _answered: str = ""
    _requested_at: float = 0.0
    _read_due_at: float = 0.0
    _report_due_at: float = 0.0
    _failures: list[float] = field(default_factory=list[float])
    _mismatches: int = 0

    def run(self) -> None:
        """Follow the source, and return when the request is withdrawn."""
        with suppress(_WithdrawnError):
            while True:
                try:
                    self._follow()
                except ValkeyctlError as error:
                    self._fail(error)

    def _follow(self) -> None:
        """Run one session until it fails."""
        sides = self.sides()
        with open_mirror(sides) as mirror:
            # After the connections are open: an update withdraws the request, and then closes all connections of this
            # user. A Pod that returns from a frozen Kubernetes node therefore cannot overwrite what clients wrote.
            self._accept(read_follow_request(*self.scope))
            self._require_same_data(mirror)
            dataset = Dataset.from_info(mirror.source_info)
            check_instance(dataset, sides.writer, self.log)
            self._record_start()
            self._write_report(self._describe(mirror))
            self.log.progress(f"copying {self.record.origin}: {dataset.describe()}")
            self._serve(mirror)

    def _serve(self, mirror: Mirror) -> None:
        throttle = Throttle(self.log)
        served = None
        end = None
        while True:
            mirror.step()
            self._exchange(mirror)
            request = self._request
            if not mirror.current_at:
                throttle.progress(mirror.describe())
            elif request is not None and request.id != self._answered:
                if request != served:
                    served = request
                    end = self._begin(mirror, request)
                self._try_to_answer(mirror, end)
            if mirror.current_at:
                self._failures.clear()
            if not mirror.is_busy:
                time.sleep(FAST_POLL_S)

    def _begin(self, mirror: Mirror, request: FollowRequest) -> cutover.Cutover | None:
        mirror.release_large_keys()
        if request.goal is Goal.CATCH_UP:
            self.log.progress("copying the latest changes")
            return None
        self.log.progress("waiting for the writes to the source to stop")
        return cutover.Cutover(mirror, 0 if request.goal is Goal.VERIFY_FENCED else cutover.QUIET_S)

    def _try_to_answer(self, mirror: Mirror, end: cutover.Cutover | None) -> None:
        if end is None:
            if mirror.current_at >= self._requested_at:
                self._write_report(self._describe(mirror))
                self._answer(FollowAnswer(keys=self.last.keys))
        elif copy := end.attempt():
            self._answer(FollowAnswer(keys=copy.keys, warnings=tuple(copy.warnings), positions=copy.positions))

    def _require_same_data(self, mirror: Mirror) -> None:
        """Raise PermanentError if the source has lost its data, of which the instance may have the only copy."""
        # The loss stays recorded, because clients refill a source that has restarted empty.
        if loss := self.last.loss or describe_loss(self.last, self.record.origin, mirror.source_info):
            self.last = replace(self.last, loss=loss)
            raise PermanentError(f"{self.record.origin} lacks the data that the instance has copied", cause=loss)

    def _record_start(self) -> None:
        if self.record.is_preparing:
            started = replace(self.record, state=BootstrapState.STARTED)
            write_bootstrap_progress(*self.scope, started)
            self.record = started

    def _describe(self, mirror: Mirror) -> FollowReport:
        return FollowReport(
            origin=self.record.origin,
            histories=keys_by_history(mirror.source_info),
            keys=sum(map(key_count, mirror.copy_info)),
            backlog=mirror.backlog + mirror.unpassed_keys,
            current_at=mirror.current_at or self.last.current_at,
            idle_s=int(time.monotonic() - mirror.written_at),
        )

    def _exchange(self, mirror: Mirror | None) -> None:
        """Read the request and write the report, if they are due. The copy continues without the API server."""
        started_at = time.monotonic()
        if started_at < self._read_due_at:
            return
        if mirror is not None:
            self.last = self._describe(mirror)
        (api, *names) = self.scope
        try:
            self._accept(read_follow_request(api.with_timeout(_API_TIMEOUT_S), *names))
            if started_at >= self._report_due_at:
                self._write_report(self.last)
            self._read_due_at = time.monotonic() + REQUEST_INTERVAL_S
        except KubeError:
            self._read_due_at = time.monotonic() + max(1.0, _API_BACKOFF * (time.monotonic() - started_at))

    def _accept(self, request: FollowRequest | None) -> None:
        if request is None:
            raise _WithdrawnError
        if request != self._request:
            self._request = request
            self._requested_at = time.time()
            self._mismatches = 0

    def _write_report(self, report: FollowReport) -> None:
        self.last = report
        write_follow(*self.scope, replace(report, reported_at=time.time()))
        self._report_due_at = time.monotonic() + REPORT_INTERVAL_S

    def _answer(self, answer: FollowAnswer) -> None:
        if self._request is not None and self._request.id != self._answered:
            self._answered = self._request.id
            self.log.ready(encode(replace(answer, request=self._answered)))

    def _fail(self, error: ValkeyctlError) -> None:
        """Report why a session has ended, and wait before the next one."""
        now = time.monotonic()
        self._failures.append(now)
        self._mismatches += isinstance(error, cutover.MismatchError)
        is_permanent = not isinstance(error, UnavailableError | KubeError)
        persists = len(self._failures) >= MIN_FAILURES and now - self._failures[0] >= PROBLEM_TIMEOUT_S
        del self._failures[1:-MIN_FAILURES]
        if error.problem != self.last.problem:
            self.log.progress(f"starting a new pass: {error.problem}")
        self.last = replace(self.last, problem=error.problem)
        self._report_due_at = self._read_due_at = 0.0
        request = self._request
        self._exchange(None)
        # A newer request may come with a correction, so it gets a session of its own.
        is_current = request is None or request == self._request
        if is_current and (is_permanent or persists or self._mismatches > 1):
            self._answer(FollowAnswer(failure=Failure(error.what, error.cause, error.remedy), loss=self.last.loss))
            request = self._request
        delay_s = PERMANENT_DELAY_S if is_permanent else min(FIRST_DELAY_S * 2 ** len(self._failures), MAX_DELAY_S)
        while self._request == request and time.monotonic() < now + delay_s:
            time.sleep(FAST_POLL_S)
            self._exchange(None)
