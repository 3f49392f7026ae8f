"""The subcommand `bootstrap`: a restore that runs once per request, and reports its progress.

See `valkeyctl.operations.bootstrap.lifecycle` for the states of the record.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import cast

from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.job import Job
from valkeyctl.backup.names import LATEST
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.command import add_origin_arguments, instance_of, origin_of
from valkeyctl.backup.restore.copy import Existing, check, restore
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.lockout import LockoutState, read_lockout
from valkeyctl.kube.records.status import read_status, write_bootstrap_progress

_RUN_UP = "Run `pulumi up`, which starts this Job."


def add_subcommand(add_parser: Callable[..., ArgumentParser]) -> None:
    """Add `bootstrap` to the Job's command line."""
    parser = add_parser("bootstrap", help="fill the instance, unless that has been done")
    parser.add_argument("--origin", required=True, help="the description of the origin in the status")
    add_origin_arguments(parser)
    parser.add_argument("--check", action="store_true", help="only check that the origin is intact and fits")
    parser.set_defaults(handler=_bootstrap)


class BackupGuard:
    """The check that no bootstrap overlaps a backup, which could then hold a partial dataset or expire the origin.

    An instance that has had clients is backed up until the restore changes its data, because a killed `pulumi up` can
    leave a request pending for long. The constructor and `endpoints` raise PermanentError if the backup must stop, or
    KubeError.

    Attributes:
        is_restore_pending: Whether retention must not run.
    """

    def __init__(self, job: Job) -> None:
        self._job = job
        self._initial = record = _read_record(job)
        self.is_restore_pending = record is not None and record.is_active
        if record is not None and record.is_active and not (record.was_serving and record.is_preparing):
            raise _backup_refused(f"its bootstrap from {record.origin} is not complete")

    def endpoints(self) -> Mapping[Member, Endpoint]:
        """Return the members' endpoints, unless a bootstrap has begun since the backup did.

        `pulumi up` records the bootstrap of a new instance before it publishes the members, so the check comes second.
        """
        endpoints = self._job.endpoints()
        if _read_record(self._job) != self._initial:
            raise _backup_refused("a bootstrap began during the backup")
        return endpoints


def _backup_refused(cause: str) -> PermanentError:
    return PermanentError("the instance cannot be backed up yet", cause=cause, remedy="Run `pulumi up` to its end.")


def _read_record(job: Job) -> BootstrapRecord | None:
    status = read_status(job.api(), job.namespace, job.instance)
    return status.bootstrap if status else None


def _bootstrap(job: Job, args: Namespace) -> dict[str, object]:
    """Check or restore the origin, and return what was found or copied, or {} if that is done. Idempotent."""
    record = _read_record(job)
    if record is not None and record.state in (BootstrapState.VERIFIED, BootstrapState.COMPLETE):
        return {}
    if record is None or not record.is_active or record.origin != args.origin:
        raise PermanentError(f"no bootstrap from {args.origin} is pending", remedy=_RUN_UP)
    if args.check:
        return {"backup": check(origin_of(job, args), instance_of(job), job.report).backup or ""}
    if args.backup == LATEST:
        args.backup = record.backup or LATEST  # There may be a newer backup by now.
    return _restore(job, args, record)


def _restore(job: Job, args: Namespace, record: BootstrapRecord) -> dict[str, object]:
    def record_start(dataset: Dataset) -> None:
        nonlocal record
        # A Pod that was force-deleted from a frozen Kubernetes node can continue after its successor has finished.
        if read_lockout(job.api(), job.namespace, job.instance) is not LockoutState.DISCARDABLE:
            raise PermanentError("the restore cannot start", cause="the data may not be discarded", remedy=_RUN_UP)
        record = replace(record, state=BootstrapState.STARTED, backup=dataset.backup or "")
        write_bootstrap_progress(job.api(), job.namespace, job.instance, record)

    result = restore(origin_of(job, args), instance_of(job), Existing.DISCARD, job.report, record_start)
    keys, warnings = cast("int", result["copiedKeys"]), tuple(cast("list[str]", result["warnings"]))
    record = replace(record, state=BootstrapState.VERIFIED, keys=keys, warnings=warnings)
    write_bootstrap_progress(job.api(), job.namespace, job.instance, record)
    return result
