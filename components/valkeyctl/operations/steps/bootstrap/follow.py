"""The steps of an update for an instance that follows its source: the wait for the copy, and the cutover (ADR 36).

A cutover has these steps. Only the last one is recorded, so the next update repeats all after a kill, and never relies
on a verification from before the source's clients could resume.

1. Wait until the Job has caught up. If the source is an instance of the same stack, fence it.
2. Wait until the Job has verified the copy of a quiet source, and the replicas have that copy.
3. Withdraw the request, and close the Job's connections.
4. Admit clients.
"""

import secrets
import time
from contextlib import suppress

from valkeyctl.backup.names import SOURCE_INSTANCE_OPTION
from valkeyctl.dataplane.errors import BlockedError, ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.kube.api.errors import ApiNotFoundError, KubeError
from valkeyctl.kube.labels import bootstrap_name
from valkeyctl.kube.records.bootstrap import BootstrapRecord
from valkeyctl.kube.records.follow import FollowAnswer, FollowRequest, Goal, write_follow_request
from valkeyctl.kube.records.history import EntryKind
from valkeyctl.kube.records.serialization import decode
from valkeyctl.kube.records.status import read_status, write_follow
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.steps.backup.diagnosis import JobStalledError
from valkeyctl.operations.steps.backup.runner import AnsweringJob, stop_job
from valkeyctl.operations.steps.bootstrap.lockout import Lockout
from valkeyctl.operations.steps.bootstrap.source_fence import SourceFence
from valkeyctl.operations.steps.pods.jobs import delete_job, job_from, main_container, read_template
from valkeyctl.operations.steps.updater import AnyUpdater, UpdateContext

FORCED_TIMEOUT_S = 10.0
"""Seconds for which a cutover with consent still waits for the source to become quiet."""
MAX_AGE_S = 5.0
"""Seconds after which a verification is outdated, because the source's clients may have resumed."""
MAX_VERIFICATIONS = 3


class Following:
    """The steps of one update, which holds the Lease and has locked clients out. They raise ValkeyctlError."""

    def __init__(
        self, desired: AssignmentInputs, context: UpdateContext, updater: AnyUpdater, record: BootstrapRecord
    ) -> None:
        self._desired = desired
        self._context = context
        self._updater = updater
        self._record = record
        self._lockout = Lockout(updater.session, context)
        self._scope = context.api, desired.namespace, desired.instance
        self._name = bootstrap_name(desired.instance)
        self._job: AnsweringJob | None = None
        self._fence: SourceFence | None = None
        # Pulumi deletes the template only after the cutover has succeeded.
        if template := read_template(context.api, desired.namespace, self._name):
            job = job_from(template, self._name)
            self._job = AnsweringJob(context.api, job, context, action="the copy", spec_key="bootstrap")
            options = dict(argument.partition("=")[::2] for argument in main_container(job)["args"])
            if source := options.get(SOURCE_INSTANCE_OPTION):
                self._fence = SourceFence(context.api, desired.ref, source, context)

    def catch_up(self) -> None:
        """Return when the instance has all writes up to now. The Job continues."""
        if self._fence is not None and self._fence.lift():
            self._context.log(f"canceled the cutover: {self._fence.source} admits clients again")
        self._accept_loss()
        answer = self._ask(Goal.CATCH_UP)
        if not self._record.has_copy:
            keys = pluralize(answer.keys, "key")
            self._context.log(f"copied {keys} from {self._record.origin}; following it until `bootstrap` is removed")

    def cut_over(self) -> int:
        """Admit clients to the verified copy, and return its number of keys, or 0 if consent has waived the checks."""
        consent = self._desired.consent_to(Loss.FORCED_CUTOVER)
        answer = None
        try:
            answer = self._verify(FORCED_TIMEOUT_S if consent.is_given else self._desired.timeout_s)
        except ReconcileInterruptedError:
            raise
        except ValkeyctlError as error:
            self._context.check_interrupted()
            if not consent.is_given or isinstance(error, KubeError):
                self._resume_following()
                raise BlockedError(
                    f"the cutover from {self._record.origin} could lose writes, so clients stay locked out",
                    cause=error.problem,
                    # The template of the Job and its Role keep the settings of the last update with `bootstrap`.
                    remedy=f"{error.remedy} If more than `bootstrap` has changed, add that key again and apply "
                    f"the other changes first. To cut over with the data that has arrived so far, set {consent.line}.",
                ) from error
            self._context.warn(f"DATA LOSS: cutting over although {error.problem}; `allowDataLoss` is set")
            if self._fence is not None:
                with suppress(ApiNotFoundError):  # The source is gone.
                    self._fence.request()
        self._context.check_interrupted()
        write_follow_request(*self._scope, None)
        self._lockout.disconnect_job()
        self._lockout.end()
        delete_job(self._context.api, self._desired.namespace, self._name)
        with suppress(KubeError):  # Pulumi may be about to delete its ConfigMap anyway.
            write_follow(*self._scope, None)
        if answer is None:
            return 0
        keys = pluralize(answer.keys, "key")
        message = f"cut over from {self._record.origin}: counted {keys}, and compared a sample"
        self._context.log(message)
        self._context.reporter.record_history(EntryKind.RESTORE, message)
        for warning in answer.warnings:
            self._context.warn(warning)
        return answer.keys

    def _verify(self, timeout_s: float) -> FollowAnswer:
        """Do steps 1 and 2. `timeout_s` limits the wait for the last write."""
        self._ask(Goal.CATCH_UP)
        self._lockout.await_replicas()
        if self._fence is not None:
            self._fence.apply()
            self._context.log(f"fenced {self._fence.source}: its clients are locked out, and it keeps its data")
        for _ in range(MAX_VERIFICATIONS):
            answer = self._await_quiet(timeout_s)
            verified_at = time.monotonic()
            primaries = self._lockout.await_replicas()
            is_intact = all(any(one.includes(counted) for one in primaries) for counted in answer.positions)
            if is_intact and (self._fence is not None or time.monotonic() - verified_at < MAX_AGE_S):
                return answer
            # The agents cannot repair the instance meanwhile, because this update holds the Lease.
            self._context.reporter.deadline.restart()
            self._updater.reconcile()
        raise ValkeyctlError(
            "the instance keeps failing over, or its replicas lag behind",
            remedy="Check it with `valkeyctl status`, and run `pulumi up` again.",
        )

    def _await_quiet(self, timeout_s: float) -> FollowAnswer:
        if self._fence is not None:
            return self._ask(Goal.VERIFY_FENCED)
        try:
            return self._ask(Goal.VERIFY, timeout_s)
        except JobStalledError as error:
            raise ValkeyctlError(
                f"the source did not become quiet within {timeout_s:g} s",
                remedy="Stop the clients that write to the source, and run `pulumi up` again.",
            ) from error

    def _resume_following(self) -> None:
        """Return the source to its clients after a failed cutover. Nothing has written to the instance but the Job."""
        if self._fence is not None and self._fence.lift():
            self._context.log(f"{self._fence.source} admits clients again")
        write_follow_request(*self._scope, FollowRequest(secrets.token_hex(8), Goal.CATCH_UP))

    def _accept_loss(self) -> None:
        """With consent, make the Job forget the data that the source has lost."""
        status = read_status(*self._scope)
        loss = status.follow.loss if status and status.follow else ""
        if loss and self._desired.consent_to(Loss.REPLACED_BY_SOURCE, loss).is_given:
            self._context.warn(f"DATA LOSS: replacing the copy with {self._record.origin}; `allowDataLoss` is set")
            stop_job(self._context.api, self._desired.namespace, self._name, self._context)
            write_follow(*self._scope, None)

    def _ask(self, goal: Goal, timeout_s: float | None = None) -> FollowAnswer:
        """Return the Job's answer to a new request. `timeout_s` limits the time without progress."""
        if self._job is None:
            raise ValkeyctlError(
                "the copy cannot continue",
                cause=f"its template, CronJob {self._name}, does not exist",
                remedy="Run `pulumi up --refresh` with `bootstrap` in the spec, which creates it.",
            )
        request = FollowRequest(secrets.token_hex(8), goal)
        write_follow_request(*self._scope, request)
        try:
            answer = decode(FollowAnswer, self._job.await_answer(request.id, timeout_s or self._desired.timeout_s))
        except JobStalledError as error:
            error.what = f"the copy made no progress for {timeout_s or self._desired.timeout_s:g} s"
            raise
        if (failure := answer.failure) is None:
            return answer
        remedy = failure.remedy
        if answer.loss:
            line = self._desired.consent_to(Loss.REPLACED_BY_SOURCE, answer.loss).line
            remedy = (
                f"The instance keeps its copy. To replace it with the source's data, keep `bootstrap` and set {line}."
            )
        raise ValkeyctlError(failure.what, cause=failure.cause, remedy=remedy)
