"""The phase of an update that fills an instance, after its servers are reconciled and before it is reported Ready.

The record in the status ConfigMap lets the next update resume after any step (ADR 29):

1. The update records `Pending`, which suspends retention, and the backups of a new instance.
2. If the instance may have clients, a Job checks the origin while they are still served. The update records `Checked`.
3. The update locks clients out. It takes the safety backup for a restore in place, and otherwise checks that the
   instance is empty. It then marks the data as discardable, in the desired-state ConfigMap.
4. The Job reports `Started`, replaces the data, and reports `Verified`, even if `pulumi up` was killed meanwhile.
5. The update waits for the replicas. If the primaries still have what the Job counted, it admits clients, and records
   `Complete`. Otherwise it records `Started` again.

With `follow`, the Job keeps running after step 3, and the update that removes `bootstrap` does the rest. See `follow`.
"""

import time
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any

from valkeyctl.backup.names import ANY_INSTANCE_OPTION, BackupKind
from valkeyctl.dataplane.cluster.slots.layout import Layout, SlotSet, planned_layout
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.replication.model import History
from valkeyctl.kube.labels import backup_name, bootstrap_name, status_name
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.follow import write_follow_request
from valkeyctl.kube.records.history import EntryKind
from valkeyctl.kube.records.lockout import LockoutState, read_lockout, write_lockout
from valkeyctl.kube.records.serialization import decode
from valkeyctl.kube.records.status import read_status, record_kubernetes_cluster, write_bootstrap, write_empty_restart
from valkeyctl.operations.inputs.props import AssignmentInputs, ClusterInputs
from valkeyctl.operations.inputs.session import API_RETRY_S, kube_client
from valkeyctl.operations.steps.backup.commands import describe_created, require_template
from valkeyctl.operations.steps.backup.diagnosis import JobError
from valkeyctl.operations.steps.backup.runner import run_job, stop_job
from valkeyctl.operations.steps.bootstrap.follow import Following
from valkeyctl.operations.steps.bootstrap.lockout import Lockout, UnconfirmedError
from valkeyctl.operations.steps.bootstrap.plan import (
    canceled,
    discards_data,
    plan_bootstrap,
    recovery_options,
    require_consent,
)
from valkeyctl.operations.steps.pods.jobs import delete_job, job_from, main_container, read_template
from valkeyctl.operations.steps.progress import format_duration
from valkeyctl.operations.steps.updater import AnyUpdater, UpdateContext


def take_safety_backup(desired: AssignmentInputs, context: UpdateContext, alternative: str) -> tuple[str, str]:
    """Back up data that is about to be replaced. Return the backup's name, and a line for the log.

    Raises KubeError, or JobError with `alternative` added to its remedy.
    """
    template = require_template(context.api, desired.namespace, desired.instance, backup_name(desired.instance))
    try:
        result = run_job(
            context.api,
            job_from(template, _safety_job(desired), ["create", f"--kind={BackupKind.BEFORE_RESTORE}"]),
            action="the backup of the current data",
            operation=context,
            stall_timeout_s=desired.timeout_s,
        )
    except JobError as error:
        error.remedy += f" {alternative}"
        raise
    return result["name"], f"created backup {result['name']}: {describe_created(result)}"


def _safety_job(desired: AssignmentInputs) -> str:
    return f"{desired.instance}-safety-backup"


@dataclass
class BootstrapPhase:
    """The bootstrap within one update, which holds the instance's Lease. All methods raise KubeError.

    Attributes:
        is_locked: Whether clients are locked out after `prepare`.
    """

    desired: AssignmentInputs
    context: UpdateContext
    is_locked: bool = False

    def __post_init__(self) -> None:
        self._record = self.context.previous.bootstrap if self.context.previous else None
        self._scope = self.context.api, self.desired.namespace, self.desired.instance
        self._job = bootstrap_name(self.desired.instance)
        self._backup_job = _safety_job(self.desired)

    @property
    def is_due(self) -> bool:
        """Whether `run` must be called. Valid after `prepare`."""
        return self._record is not None and self._record.is_active

    @property
    def outputs(self) -> dict[str, object]:
        """The outputs that record the finished requests in Pulumi's state."""
        if (record := self._record) is None:
            return {}
        origin = {"bootstrapped": record.origin} if record.state is BootstrapState.COMPLETE else {}
        # A Pod may have removed tokens from the record.
        spec = self.desired.bootstrap
        tokens = (*self.desired.previous_bootstrap.tokens, *record.used_tokens, spec and spec.token)
        return {**origin, "restore_tokens": list(dict.fromkeys(filter(None, tokens)))}

    def prepare(self, updater: AnyUpdater) -> None:
        """Update the record and the lockout to match the spec. Raises ChangeRefusedError."""
        lockout = read_lockout(*self._scope)
        planned = plan_bootstrap(self.desired, self.context.previous, lockout)
        require_consent(self.desired, planned, lockout)
        if self.is_due and planned != self._record:
            # The Job of a killed update may have advanced since the status was read.
            self._stop_jobs()
            planned = plan_bootstrap(self.desired, read_status(*self._scope), lockout)
            require_consent(self.desired, planned, lockout)
        stays_active = planned is not None and planned.is_active
        self.is_locked = lockout in (LockoutState.ACTIVE, LockoutState.DISCARDABLE)
        if self._record and self._record.state is BootstrapState.STARTED and self.is_locked and not stays_active:
            self.context.warn(f"canceled the bootstrap: the instance keeps an incomplete copy of {self._record.origin}")
        if planned != self._record:
            if self.is_locked and planned is not None and planned.is_preparing:
                write_lockout(*self._scope, locked=True)  # The permission to discard was for the previous request.
            self._write(planned)
        if self.is_locked and not stays_active:
            write_lockout(*self._scope, locked=False)
            self.is_locked = False
        elif stays_active and not (self.is_locked or self.context.formed):
            # The Pods predate the request, so they started unlocked, and the reconcile is about to make them writable.
            with suppress(UnconfirmedError):  # It may have to repair a Pod first. `run` confirms the lockout again.
                Lockout(updater.session, self.context).begin()
            self.is_locked = True
        self.is_locked = self.is_locked or lockout is LockoutState.MOVED

    def run(self, updater: AnyUpdater) -> None:
        """Run or resume the bootstrap, and return when clients can use the verified data.

        `timeout_s` limits the time for which each Job makes no progress. Raises a ValkeyctlError whose remedy gives the
        state of the data, or the errors of `UpdateContext.check_interrupted`, after which a Job keeps running.
        """
        lockout = Lockout(updater.session, self.context)
        started_at = time.monotonic()
        # Not the stored record: any Job can report progress, and the preview has shown the planned steps.
        record = self._record or self._read()
        if record.follows:
            self._follow(record, lockout, updater)
            return
        duration = "in an earlier run"
        if record.state is BootstrapState.VERIFIED:
            delete_job(self.context.api, self.desired.namespace, self._job)
        else:
            with self._recovering():
                record = self._restore(self._lock(record, lockout))
            duration = format_duration(time.monotonic() - started_at)
        self._write(record)  # No Job can withdraw this.
        # The agents could not repair the instance meanwhile, because this update holds the Lease.
        self.context.reporter.deadline.restart()
        updater.reconcile()
        self._require_intact(record, lockout.await_replicas())
        lockout.end()
        write_empty_restart(*self._scope, None)
        self._write(replace(record, state=BootstrapState.COMPLETE, positions=()))
        self._report(record, duration)

    def _follow(self, record: BootstrapRecord, lockout: Lockout, updater: AnyUpdater) -> None:
        """Return when the instance has caught up with its source, or without `bootstrap` when it has cut over."""
        following = Following(self.desired, self.context, updater, record)
        with self._recovering():
            record = self._lock(record, lockout)
            if self.desired.bootstrap is not None:
                following.catch_up()
                self._write(replace(record, state=BootstrapState.STARTED, has_copy=True))
                self.context.reporter.deadline.restart()
                updater.reconcile()
                return
            keys = following.cut_over()
        write_empty_restart(*self._scope, None)
        self._write(replace(record, state=BootstrapState.COMPLETE, keys=keys))

    @contextmanager
    def _recovering(self) -> Generator[None]:
        """Add the state of the data to the remedy of an error."""
        try:
            yield
        except ReconcileInterruptedError:
            raise
        except ValkeyctlError as error:
            self.context.check_interrupted()
            error.remedy = f"{error.remedy}\n{self._recover()}".strip()
            raise

    def _require_intact(self, record: BootstrapRecord, primaries: Sequence[History]) -> None:
        """Raise ValkeyctlError, and make the next update copy again, unless the primaries have the verified data."""
        is_intact = all(any(primary.includes(counted) for primary in primaries) for counted in record.positions)
        # If a killed update has admitted the clients already, their writes must not be discarded.
        if is_intact or read_lockout(*self._scope) is not LockoutState.DISCARDABLE:
            return
        record = replace(record, state=BootstrapState.STARTED, keys=0, warnings=(), positions=())
        self._write(record)
        raise ValkeyctlError(
            f"the copy of {record.origin} must be repeated",
            cause="a primary restarted or failed over after its keys were counted, and its successor may lack some",
            remedy=recovery_options(self.desired, record),
        )

    def _lock(self, planned: BootstrapRecord, lockout: Lockout) -> BootstrapRecord:
        """Do steps 2 and 3 of the request that `prepare` has checked. The stored record may have changed since."""
        desired = self.desired
        state = read_lockout(*self._scope)
        is_resumed = state is LockoutState.DISCARDABLE
        has_consent = discards_data(desired, planned, state)
        require_consent(desired, planned, state)
        if planned.was_serving and planned.state is BootstrapState.PENDING:
            backup = self._run_job("the check before the restore", "--check")["backup"]
            planned = replace(planned, state=BootstrapState.CHECKED, backup=backup)
            self._write(planned)
            origin = f"backup {backup}" if backup else planned.origin
            self.context.log(f"checked {origin}")
        lockout.begin(discardable=is_resumed)
        if planned.was_serving and not planned.is_following:
            self.context.log("locked clients out")
        if not is_resumed:
            if not has_consent:
                lockout.require_empty()
            elif planned.is_preparing and desired.bootstrap is not None and desired.bootstrap.backup_first:
                planned = replace(planned, safety_backup=self._back_up())
                self._write(planned)
            write_lockout(*self._scope, locked=True, discardable=True)
        return planned

    def _restore(self, planned: BootstrapRecord) -> BootstrapRecord:
        result = self._run_job("the bootstrap")
        backup = result["backup"] or ""
        if creator := result.get("creator"):
            self.context.log(f"read backup {backup} of {creator}")
        return replace(
            planned,
            state=BootstrapState.VERIFIED,
            backup=backup,
            written_at=result.get("writtenAt", ""),
            keys=result["copiedKeys"],
            warnings=tuple(result["warnings"]),
            positions=tuple(decode(History, position) for position in result.get("positions", ())),
        )

    def _run_job(self, action: str, *flags: str) -> Mapping[str, Any]:
        """Run the Job, or re-attach to that of a killed update. Return its result, which no other Job can forge."""
        desired = self.desired
        context = self.context
        template = read_template(context.api, desired.namespace, self._job)
        if template is None:
            raise ValkeyctlError(
                f"{action} cannot start",
                cause=f"its template, CronJob {self._job}, does not exist",
                remedy="Run `pulumi up --refresh` to create it.",
            )
        job = job_from(template, self._job, [*main_container(template["spec"]["jobTemplate"])["args"], *flags])
        result = run_job(
            context.api, job, action=action, operation=context, spec_key="bootstrap", stall_timeout_s=desired.timeout_s
        )
        if not result:
            raise ValkeyctlError(
                f"the result of {action} is unknown",
                cause=f"Job {self._job} did nothing, because another Pod has reported the restore as verified",
                remedy="Check the data, and run `pulumi up` again to admit clients.",
            )
        return result

    def _back_up(self) -> str:
        """Take the safety backup, and return its name. Clients are locked out, so it has every acknowledged write."""
        alternative = "To restore without that backup, set `bootstrap.inPlace.backupFirst: false`."
        name, message = take_safety_backup(self.desired, self.context, alternative)
        self.context.log(message)
        return name

    def _recover(self) -> str:
        """Return an instance to its clients if the failed request has changed no data. Returns a part of the remedy."""
        record = self._read()
        if record.is_preparing and (record.was_serving or record.follows):
            self._stop_jobs()
            record = self._read()
            if record.is_preparing and record.was_serving:
                # The record goes first: once clients write again, no attempt may rely on the safety backup.
                self._write(canceled(record))
                write_lockout(*self._scope, locked=False)
                return "The data is unchanged, and clients have access."
        if record.state is not BootstrapState.STARTED:
            return ""
        self._write(record)  # No Job can withdraw this.
        return "" if record.follows else recovery_options(self.desired, record)

    def _stop_jobs(self) -> None:
        if self._record is not None and self._record.follows:
            write_follow_request(*self._scope, None)
        for name in (self._job, self._backup_job):
            stop_job(self.context.api, self.desired.namespace, name, self.context)

    def _report(self, record: BootstrapRecord, when: str) -> None:
        selected = "" if record.backup in record.origin else f"{record.backup}, "
        amount = f"{pluralize(record.keys, 'key')} from " if record.keys else ""
        previous = f"; backup {record.safety_backup} has the previous data" if record.safety_backup else ""
        written = f", written at {record.written_at}" if record.written_at else ""
        message = f"restored {amount}{record.origin}{written} ({selected}{when}){previous}"
        self.context.log(message)
        self.context.reporter.record_history(EntryKind.RESTORE, message)
        for warning in record.warnings:
            self.context.warn(warning)

    def _read(self) -> BootstrapRecord:
        status = read_status(*self._scope)
        if status is None or status.bootstrap is None:
            raise ValkeyctlError(
                "the progress of the bootstrap is unknown",
                cause=f"its record was deleted from ConfigMap {status_name(self.desired.instance)}",
            )
        return status.bootstrap

    def _write(self, record: BootstrapRecord | None) -> None:
        write_bootstrap(*self._scope, record)
        self._record = record


def layout_of_backup(desired: ClusterInputs, operation: Operation) -> Layout:
    """Return the balanced layout that is closest to the backup's, or `desired.layout` for another number of shards.

    Scaling leaves another layout than a new cluster has. Large keys or hash tags from two shards of the backup could
    then meet in one shard, and not fit.

    A Job reads the manifest, because this machine may have no access to it. Idempotent. Raises JobError or KubeError.
    """
    api = kube_client(desired.ref, retry_s=API_RETRY_S)
    template = read_template(api, desired.namespace, bootstrap_name(desired.instance))
    if template is None or desired.bootstrap is None:
        return desired.layout  # The bootstrap reports the missing template.
    record_kubernetes_cluster(api, desired.namespace, desired.instance)  # `latest` depends on it.
    arguments = ["inspect", f"--backup={desired.bootstrap.backup}"]
    if desired.bootstrap.any_instance:
        arguments.append(ANY_INSTANCE_OPTION)
    job = job_from(template, f"{desired.instance}-layout", arguments)
    result = run_job(
        api, job, operation, action="the bootstrap", spec_key="bootstrap", stall_timeout_s=desired.timeout_s
    )
    slots = tuple(map(SlotSet.parse, result["slots"]))
    return planned_layout(desired.shards, slots) if len(slots) == desired.shards else desired.layout
