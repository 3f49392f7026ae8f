"""The subcommand `bootstrap`: a restore that runs once per instance, and records its progress in the status.

See `valkeyctl.operations.bootstrap.lifecycle` for the states of the record.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from dataclasses import replace
from typing import cast

from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.job import Job
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.command import add_origin_arguments, instance_of, origin_of
from valkeyctl.backup.restore.copy import Existing, NotEmptyError, not_empty, restore
from valkeyctl.kube.records.status import BootstrapRecord, BootstrapState, read_status, write_bootstrap


def add_subcommand(add_parser: Callable[..., ArgumentParser]) -> None:
    """Add `bootstrap` to the Job's command line."""
    parser = add_parser("bootstrap", help="fill a new instance, unless that has been done")
    parser.add_argument("--origin", required=True, help="the description of the origin in the status")
    add_origin_arguments(parser)
    parser.add_argument("--allow-data-loss", action="store_true", help="delete the keys of an earlier attempt")
    parser.set_defaults(handler=_bootstrap)


def treatment_of_existing_keys(record: BootstrapRecord | None, origin: str, *, allow_data_loss: bool) -> Existing:
    """Return what a bootstrap from `origin` does if the instance has keys. Pure.

    Only an attempt that found the instance empty can have written keys. Deleting those still requires consent, because
    clients may have added their own since then.
    """
    if record is None or record.state is not BootstrapState.STARTED:
        return Existing.REFUSE
    if allow_data_loss:
        return Existing.DISCARD
    return Existing.OVERWRITE if record.origin == origin else Existing.REFUSE


def refusal(record: BootstrapRecord | None, cause: str) -> PermanentError:
    """Return the error for an instance whose keys the bootstrap may neither overwrite nor delete."""
    if record is None or record.state is not BootstrapState.STARTED:
        return not_empty(cause)
    return PermanentError(
        "the instance has data from an earlier attempt with another origin",
        cause=f"{cause}, and an incomplete copy of {record.origin} is among that data",
        remedy="Set `allowDataLoss: true` for one `pulumi up`. It deletes all keys and functions, also those that "
        "clients have written, and starts over.",
    )


def require_complete(job: Job) -> None:
    """Raise PermanentError during a bootstrap, because a backup of the incomplete data would become the latest."""
    status = read_status(job.api(), job.namespace, job.instance)
    if status is not None and (record := status.incomplete_bootstrap):
        raise PermanentError(
            "the instance cannot be backed up yet",
            cause=f"its bootstrap from {record.origin} is not complete",
            remedy="Run `pulumi up` to its end, or remove `bootstrap`.",
        )


def _bootstrap(job: Job, args: Namespace) -> dict[str, object]:
    """Restore the origin, and return the result of `restore`, or {} if it is complete already. Idempotent."""
    status = read_status(job.api(), job.namespace, job.instance)
    previous = status.incomplete_bootstrap if status else None
    if previous is None:
        if status is not None and status.bootstrap is not None:
            return {}
        raise PermanentError("no bootstrap is pending", remedy="Run `pulumi up`, which starts this Job.")
    existing = treatment_of_existing_keys(previous, args.origin, allow_data_loss=args.allow_data_loss)
    if existing is Existing.OVERWRITE and previous.backup:
        args.backup = previous.backup  # `latest` may be another backup by now.
    record = BootstrapRecord(BootstrapState.STARTED, args.origin)

    def record_start(dataset: Dataset) -> None:
        nonlocal record
        record = replace(record, backup=dataset.backup or "")
        write_bootstrap(job.api(), job.namespace, job.instance, record)

    try:
        result = restore(origin_of(job, args), instance_of(job), existing, job.report, record_start)
    except NotEmptyError as error:
        raise refusal(previous, error.cause) from error
    keys, warnings = cast("int", result["copiedKeys"]), tuple(cast("list[str]", result["warnings"]))
    record = replace(record, state=BootstrapState.COMPLETE, keys=keys, warnings=warnings)
    write_bootstrap(job.api(), job.namespace, job.instance, record)
    return result
