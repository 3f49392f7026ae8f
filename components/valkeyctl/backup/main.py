"""The command line of the Jobs: the subcommands, and the conversion of their outcome to a record and an exit code."""

import argparse
import os
import signal
import sys
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NoReturn

from valkeyctl.backup import bootstrap
from valkeyctl.backup.creation.create import BackupRun
from valkeyctl.backup.deletion import delete_named
from valkeyctl.backup.job import Job
from valkeyctl.backup.keys import restore as restore_keys
from valkeyctl.backup.manifest import Manifest, hold_path, list_backups, read_listing, with_adoptions
from valkeyctl.backup.names import (
    LATEST,
    MAX_SHRINK_PERCENT,
    RECORD_VARIABLE,
    SAFETY_SUFFIX,
    SHRINK_VARIABLE,
    VIA_FILE_VARIABLE,
    BackupKind,
    ViaFile,
)
from valkeyctl.backup.report import EXIT_FAILED, EXIT_PERMANENT, PermanentError, Reporter, timestamp
from valkeyctl.backup.retention import Retention, delete_abandoned, delete_expired
from valkeyctl.backup.selection import find_backup
from valkeyctl.backup.serve import make_offer, serve
from valkeyctl.backup.sources import Servers
from valkeyctl.backup.storage import Storage
from valkeyctl.backup.verify import verify_backup, verify_destination
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.kube.records.status import (
    BackupEvent,
    read_status,
    write_held_backups,
    write_last_backup,
    write_last_verification,
)

Result = Mapping[str, object]
Handler = Callable[[Job, argparse.Namespace], Result]

#: The default `terminationMessagePath` of a container.
TERMINATION_LOG = "/dev/termination-log"
#: Seconds by which an instance may lag behind its source before a backup warns of it.
STALE_COPY_S = 60.0


def main() -> NoReturn:
    """Run the subcommand in `sys.argv`, and exit."""
    signal.signal(signal.SIGTERM, _exit_on_signal)
    report = Reporter(termination_log=Path(os.environ.get("TERMINATION_LOG", TERMINATION_LOG)))
    job = Job(dict(os.environ), report)
    # A proxy is for rclone, which gets the copy above. This process connects to the API server directly.
    os.environ["no_proxy"] = "*"
    sys.exit(run(sys.argv[1:], job))


def run(arguments: Sequence[str], job: Job) -> int:
    """Run a subcommand, report its result or error, and return the exit code."""
    args = _parser().parse_args(arguments)
    handler: Handler = args.handler
    try:
        job.report.result(handler(job, args))
    except ValkeyctlError as error:
        job.report.error(error)
        return EXIT_PERMANENT if isinstance(error, PermanentError) else EXIT_FAILED
    return 0


def _exit_on_signal(number: int, _frame: object) -> NoReturn:
    """Unwind the stack, so that child processes are stopped and unfinished files are deleted."""
    raise SystemExit(128 + number)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="valkeyctl.backup")
    commands = parser.add_subparsers(required=True)
    create = commands.add_parser("create", help="back up the instance, and delete expired backups")
    create.add_argument("--keep", type=int, help="number of backups to keep")
    for tier in ("daily", "weekly", "monthly"):
        create.add_argument(f"--keep-{tier}", type=int, help=f"number of {tier} backups to keep")
    create.add_argument("--max-age-days", type=int, help="days for which a backup is kept")
    create.add_argument("--timeout", type=int, default=86400, help="seconds after which Kubernetes stops such a Job")
    create.add_argument("--kind", type=BackupKind, help="the reason for the backup; by default, from the Job's name")
    create.add_argument("--life", type=int, help="seconds for which a backup that is not scheduled is kept")
    create.add_argument("--adopt", default="", help="the series of a lost instance, to continue from now on")
    create.set_defaults(handler=_create)
    commands.add_parser("list", help="list the complete backups").set_defaults(handler=_list)
    verify = commands.add_parser("verify", help="load the files of a backup into the scratch server")
    verify.add_argument("name", nargs="?", default=LATEST)
    verify.set_defaults(handler=_verify)
    download = commands.add_parser("serve", help="send the files of a backup to `valkeyctl backup download`")
    download.add_argument("name")
    download.add_argument("--token-sha256", required=True, help="the hash of the token that a client must send")
    download.set_defaults(handler=_serve)
    release = commands.add_parser("release", help="return a held backup to retention")
    release.add_argument("name")
    release.set_defaults(handler=_release)
    delete = commands.add_parser("delete", help="delete one backup of the instance")
    delete.add_argument("name")
    delete.set_defaults(handler=_delete)
    commands.add_parser("check", help="test the destination with a small file").set_defaults(handler=_check)
    bootstrap.add_subcommands(commands.add_parser)
    restore_keys.add_subcommand(commands.add_parser)
    return parser


def _create(job: Job, args: argparse.Namespace) -> Result:
    guard = bootstrap.BackupGuard(job)
    storage = job.storage()
    report = job.report
    # First, so that bad credentials are reported before a server forks, and so that the space is free.
    paths = storage.files()
    with _warning_on_error(report):
        delete_abandoned(storage, paths, timeout_s=args.timeout, now=datetime.now(UTC), report=report)
    if args.adopt:
        _require_series(storage, args.adopt)
    servers = Servers(guard.endpoints, job.credentials)
    retention = Retention(args.keep, args.keep_daily, args.keep_weekly, args.keep_monthly, args.max_age_days)
    kind = args.kind or (BackupKind.ON_DEMAND if job.is_started_by_hand else BackupKind.SCHEDULED)
    life = timedelta(seconds=args.life) if args.life else retention.default_life()
    backup = BackupRun(
        servers, storage, report, job.creator(), job.architecture, job.encoding, adopt=args.adopt, kind=kind, life=life
    )
    backup.via_file = ViaFile(job.variables.get(VIA_FILE_VARIABLE, ViaFile.NONE))
    if kind is BackupKind.BEFORE_RESTORE:
        return backup.run().summary()
    backup.max_shrink_percent = int(job.variables.get(SHRINK_VARIABLE, MAX_SHRINK_PERCENT))
    copied_until = _copied_until(job)
    manifest = backup.run()
    _warn_if_shrunken(manifest, report)
    with _warning_on_error(report):
        write_last_backup(*job.scope, replace(manifest.as_last_backup(), time=copied_until or manifest.started_at))
        write_held_backups(*job.scope, backup.held)
    if guard.is_restore_pending:
        report.warn("retention is suspended until `pulumi up` completes or cancels the pending restore")
    else:
        with _warning_on_error(report):
            delete_expired(storage, retention.expired(backup.earlier, manifest, backup.earliest_time), report)
    return {**manifest.summary(), "location": storage.location}


def _copied_until(job: Job) -> str:
    """Return the time up to which the instance has all writes of its source, or "" if it has none.

    A backup of a standby is only as fresh as that, so the alert on overdue backups must not use its own time.
    """
    status = read_status(*job.scope)
    if status is None:
        return ""
    position = status.source if status.desired and status.desired.source else status.following
    if position is None:
        return ""
    if not position.current_at:
        job.report.warn("the instance has not caught up with its source yet: the backup does not count as fresh")
        return status.last_backup.time if status.last_backup else timestamp(datetime.fromtimestamp(0, UTC))
    copied_until = timestamp(datetime.fromtimestamp(position.current_at, UTC))
    if time.time() - position.current_at > STALE_COPY_S:
        job.report.warn(f"the instance lags behind its source: the backup has its writes only up to {copied_until}")
    return copied_until


def _require_series(storage: Storage, series: str) -> None:
    backups = list_backups(storage)
    if not any(series in (backup.series, *backup.adopted_series) for backup in backups):
        known = ", ".join(sorted({backup.series for backup in backups}))
        raise PermanentError(
            f"there is no series {series} in {storage.location}",
            remedy=f"Name one of {known}; see `valkeyctl backup list`." if known else "Omit `--adopt`.",
        )


def _warn_if_shrunken(manifest: Manifest, report: Reporter) -> None:
    for name in manifest.shrunk_from:
        report.warn(f"backup {manifest.name} is far smaller than {name}, which is held until you release it")


@contextmanager
def _warning_on_error(report: Reporter) -> Generator[None]:
    """Continue after an error. A backup is good even if it cannot be recorded, or older ones cannot be deleted."""
    try:
        yield
    except ValkeyctlError as error:
        report.warn(error.message)


def _list(job: Job, _args: argparse.Namespace) -> Result:
    return read_listing(job.storage(), job.report.warn).summary()


def _verify(job: Job, args: argparse.Namespace) -> Result:
    storage = job.storage()
    manifest = find_backup(storage, args.name, creator=job.creator(), is_drill=True, warn=job.report.warn)
    _warn_if_shrunken(manifest, job.report)
    result = verify_backup(storage, manifest, job.scratch)
    if job.variables.get(RECORD_VARIABLE):
        with _warning_on_error(job.report):
            _record_verification(job, manifest, is_latest=args.name == LATEST)
    return result


def _record_verification(job: Job, manifest: Manifest, *, is_latest: bool) -> None:
    """Record that the newest backup is restorable. An older one proves nothing about the backups that are taken now."""
    status = read_status(*job.scope)
    if status is None:
        return
    is_last_recorded = status.last_backup is not None and status.last_backup.name == manifest.name
    if is_latest or is_last_recorded:
        write_last_verification(*job.scope, BackupEvent(manifest.name, timestamp()))


def _serve(job: Job, args: argparse.Namespace) -> Result:
    storage = job.storage()
    offer = make_offer(storage, args.name, job.creator(), job.report.warn)
    serve(storage, offer, args.token_sha256, job.report)
    return {"backup": offer.backup}


def _release(job: Job, args: argparse.Namespace) -> Result:
    storage = job.storage()
    creator = job.creator()
    stored = with_adoptions(read_listing(storage).readable)
    # A hold protects the last good backup of an instance, so no other instance in the same path may end it.
    series = {backup.series for backup in creator.own_backups(stored)}
    backups = [backup for backup in stored if backup.series in series and not backup.name.endswith(SAFETY_SUFFIX)]
    held = [backup.name for backup in backups if backup.held]
    if args.name not in held:
        raise PermanentError(
            f"backup {args.name} is not held for {creator}",
            remedy=f"Name a held backup: {', '.join(held)}." if held else "There is nothing to release.",
        )
    # The file goes last, so that an interrupted release can be repeated.
    if status := read_status(*job.scope):
        remaining = [name for name in status.held_backups if name != args.name]
        write_held_backups(*job.scope, remaining)
    storage.delete(hold_path(args.name))
    for newest in {backup.series: backup for backup in backups}.values():
        if newest.shrunk_from == (args.name,):
            keys = pluralize(newest.keys, "key")
            job.report.warn(
                f"`{LATEST}` now selects {newest.name}, which has only {keys}. If data is missing, "
                f"restore {args.name} before the next backup expires it. If you have restored it, take a new backup."
            )
    return {"backup": args.name}


def _delete(job: Job, args: argparse.Namespace) -> Result:
    return delete_named(job, args.name).summary()


def _check(job: Job, _args: argparse.Namespace) -> Result:
    storage = job.storage()
    verify_destination(storage, job.report)
    return {"location": storage.location}
