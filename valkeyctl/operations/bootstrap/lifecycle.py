"""The phase of an update that fills a new instance, after its servers are reconciled and before it is reported Ready.

The record in the status ConfigMap makes the operation run once:

1. The update records `Pending` before the agents get the desired state, so that they never report Ready early.
2. The Job records `Started` after it has found the instance empty, and before it writes the first key.
3. The Job records `Complete` after it has verified the key counts, even if `pulumi up` was killed meanwhile.

Pulumi's state and retained PVCs have copies, which replace a lost record. If all are lost, the Job refuses the data
that it finds.
"""

from __future__ import annotations

import time
from dataclasses import dataclass

from valkeyctl.backup.dataset import format_keys
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.kube.labels import bootstrap_name, status_name
from valkeyctl.kube.records.status import BootstrapRecord, BootstrapState, read_status, write_bootstrap
from valkeyctl.operations.backup.jobs import delete_job, job_from, main_container, read_template
from valkeyctl.operations.backup.runner import run_job
from valkeyctl.operations.output.progress import format_duration
from valkeyctl.operations.props import AssignmentInputs
from valkeyctl.operations.topology.base import UpdateContext


@dataclass
class BootstrapPhase:
    """The bootstrap within one update, which holds the instance's Lease. All methods raise KubeError."""

    desired: AssignmentInputs
    context: UpdateContext

    def __post_init__(self) -> None:
        self._record = self.context.previous.bootstrap if self.context.previous else None

    @property
    def is_due(self) -> bool:
        """Whether `run` must be called. Valid after `prepare`."""
        return self._record is not None and self._record.state is not BootstrapState.COMPLETE

    @property
    def outputs(self) -> dict[str, str]:
        """The output that records a complete bootstrap in Pulumi's state."""
        return {} if self._record is None or self.is_due else {"bootstrapped": self._record.origin}

    def prepare(self) -> None:
        """Update the record to match the spec, and cancel an incomplete bootstrap whose key was removed."""
        spec, record = self.desired.bootstrap, self._record
        if record is not None and record.state is BootstrapState.COMPLETE:
            if spec is not None and not self.desired.bootstrapped:
                self._report(record, "in an earlier run")
                self._delete_job()
        elif self.desired.bootstrapped:
            self._write(BootstrapRecord(BootstrapState.COMPLETE, self.desired.bootstrapped))
        elif spec is not None and record is None:
            self._write(BootstrapRecord(BootstrapState.PENDING, spec.origin))
        elif spec is None and record is not None:
            self._cancel(record)

    def run(self) -> None:
        """Run the Job, or re-attach to that of a killed update, and wait until the data is copied and verified.

        The update's deadline does not apply: `timeout_s` limits the time without progress. Raises JobError, or the
        errors of `UpdateContext.check_interrupted`, after which the Job keeps running.
        """
        desired, context, name = self.desired, self.context, bootstrap_name(self.desired.instance)
        template = read_template(context.api, desired.namespace, name)
        if template is None:
            raise ValkeyctlError(
                "the bootstrap cannot start",
                cause=f"its template, CronJob {name}, does not exist",
                remedy="Run `pulumi up --refresh` to create it.",
            )
        args: list[str] = main_container(template["spec"]["jobTemplate"])["args"]
        started_at = time.monotonic()
        run_job(
            context.api,
            job_from(template, name, [*args, "--allow-data-loss"] if desired.allow_data_loss else args),
            action="the bootstrap",
            operation=context,
            spec_key="bootstrap",
            stall_timeout_s=desired.timeout_s,
        )
        status = read_status(context.api, desired.namespace, desired.instance)
        self._record = status.bootstrap if status else None
        if self._record is None or self.is_due:
            raise ValkeyctlError(
                "the result of the bootstrap is unknown",
                cause=f"Job {name} succeeded, but ConfigMap {status_name(desired.instance)} has no record of that",
            )
        self._report(self._record, format_duration(time.monotonic() - started_at))

    def _report(self, record: BootstrapRecord, when: str) -> None:
        selected = "" if record.backup in record.origin else f"{record.backup}, "
        amount = f"{format_keys(record.keys)} from " if record.keys else ""
        message = f"restored {amount}{record.origin} ({selected}{when})"
        self.context.reporter.record_steps([CompletedStep(message)])
        for warning in record.warnings:
            self.context.engine.warn(warning)

    def _cancel(self, record: BootstrapRecord) -> None:
        self._delete_job()
        self._write(None)
        if record.state is BootstrapState.STARTED:
            self.context.engine.warn(
                f"canceled the bootstrap: the instance keeps an incomplete copy of {record.origin}"
            )

    def _delete_job(self) -> None:
        delete_job(self.context.api, self.desired.namespace, bootstrap_name(self.desired.instance))

    def _write(self, record: BootstrapRecord | None) -> None:
        write_bootstrap(self.context.api, self.desired.namespace, self.desired.instance, record)
        self._record = record
