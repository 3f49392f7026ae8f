"""The subcommands `inspect` and `bootstrap`, a restore that runs once per request and reports its progress.

See `valkeyctl.operations.steps.bootstrap.lifecycle` for the states of the record.
"""

from argparse import ArgumentParser, Namespace
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.follow.mirror import Sides
from valkeyctl.backup.follow.service import Follower
from valkeyctl.backup.follow.single import copy_source
from valkeyctl.backup.job import Job
from valkeyctl.backup.names import ANY_INSTANCE_OPTION, LATEST, RELAXED_OPTION, SOURCE_INSTANCE_OPTION
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.restore.copy import Restored, check, restore
from valkeyctl.backup.restore.origin import BackupOrigin, Origin, RdbOrigin
from valkeyctl.backup.restore.source import Source
from valkeyctl.backup.restore.target import Instance
from valkeyctl.backup.selection import find_backup
from valkeyctl.dataplane.auth.acl import BACKUP
from valkeyctl.dataplane.model import CLIENT_PORT, Address, Endpoint, Member
from valkeyctl.kube.labels import SOURCE_SECRETS_DIR
from valkeyctl.kube.records.bootstrap import BootstrapRecord, BootstrapState
from valkeyctl.kube.records.follow import FollowReport
from valkeyctl.kube.records.lockout import LockoutState, read_lockout
from valkeyctl.kube.records.serialization import encode
from valkeyctl.kube.records.status import read_status, write_bootstrap_progress

_RUN_UP = "Run `pulumi up`, which starts this Job."


def add_subcommands(add_parser: Callable[..., ArgumentParser]) -> None:
    """Add `inspect` and `bootstrap` to the Job's command line."""
    inspect = add_parser("inspect", help="report the slots of an origin")
    bootstrap = add_parser("bootstrap", help="fill the instance, unless that has been done")
    bootstrap.add_argument("--origin", required=True, help="the description of the origin in the status")
    bootstrap.add_argument("--check", action="store_true", help="only check that the origin is intact and fits")
    bootstrap.add_argument(RELAXED_OPTION, action="store_true", help="the instance accepts newer RDB formats")
    bootstrap.add_argument("--follow", action="store_true", help="keep copying the source until the cutover")
    bootstrap.add_argument("--quiet-timeout", type=int, default=600, help="seconds to wait for the source's last write")
    bootstrap.add_argument(SOURCE_INSTANCE_OPTION, default="", help="the instance that `pulumi up` fences")
    for parser, handler in ((inspect, _inspect), (bootstrap, _bootstrap)):
        parser.set_defaults(handler=handler)
        # The arguments that `origin_of` reads. They contain no secret.
        origin = parser.add_mutually_exclusive_group(required=True)
        origin.add_argument("--backup", metavar="NAME", help="a backup in the Job's storage, or `latest`")
        origin.add_argument("--rdb", metavar="FILE", help="an RDB file in the Job's storage")
        origin.add_argument("--source", metavar="HOST", help="a running server, or any node of a cluster")
        parser.add_argument(ANY_INSTANCE_OPTION, action="store_true", help="`latest` may be of another instance")
        parser.add_argument("--sha256", default="", help="the expected checksum of the RDB file")
        parser.add_argument("--source-port", type=int, default=CLIENT_PORT)
        parser.add_argument("--source-user", default="")
        parser.add_argument("--source-tls", action="store_true")
        parser.add_argument("--source-server-name", default="", help="the name in the source's certificates")


def origin_of(job: Job, args: Namespace) -> Origin:
    """Return the origin that the arguments name. Raises StorageError or PermanentError."""
    if args.source:
        return _source_of(job, args)
    storage = job.storage()
    scratch = job.scratch
    if args.rdb:
        return RdbOrigin(storage, args.rdb, args.sha256, scratch)
    backup = find_backup(
        storage, args.backup, creator=job.creator(), any_instance=args.any_instance, warn=job.report.warn
    )
    return BackupOrigin(storage, backup, scratch)


def _source_of(job: Job, args: Namespace) -> Source:
    secrets = Path(job.variables.get("VALKEY_SOURCE_SECRETS", SOURCE_SECRETS_DIR))
    address = Address(args.source, args.source_port)
    return Source.with_secrets(
        secrets, address, user=args.source_user, tls=args.source_tls, server_name=args.source_server_name
    )


def _sides_of(job: Job, args: Namespace) -> Sides:
    writer = instance_of(job, args)
    return Sides(_source_of(job, args), writer, replace(writer, credentials=partial(job.credentials, BACKUP)))


def copy_origin(job: Job, args: Namespace, before_write: Callable[[Dataset], None]) -> Restored:
    """Replace the instance's data with that of the origin, once. Raises like `restore`."""
    if args.source:
        return copy_source(_sides_of(job, args), job.report, before_write, timeout_s=args.quiet_timeout)
    return restore(origin_of(job, args), instance_of(job, args), job.report, before_write)


def instance_of(job: Job, args: Namespace) -> Instance:
    """Return the Job's instance as the target of a restore."""
    return Instance(lambda: job.endpoints().values(), job.credentials, job.encoding, args.relaxed_version_check)


class BackupGuard:
    """The check that no bootstrap overlaps a backup, which could then hold a partial dataset or expire the origin.

    An instance that has had clients is backed up until the restore changes its data, because a killed `pulumi up` can
    leave a request pending for long. One that follows its source is backed up once it has a whole copy.
    The constructor and `endpoints` raise PermanentError if the backup must stop, or
    KubeError.

    Attributes:
        is_restore_pending: Whether retention must not run.
    """

    def __init__(self, job: Job) -> None:
        self._job = job
        record = _read_record(job)
        self._initial = record
        self.is_restore_pending = record is not None and record.is_active and not record.is_following
        if record is None or not self.is_restore_pending:
            return
        has_previous_data = record.was_serving and record.is_preparing
        if not has_previous_data:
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
    status = read_status(*job.scope)
    return status.bootstrap if status else None


def _inspect(job: Job, args: Namespace) -> dict[str, object]:
    """Return the name of the selected backup, and the slots of each of its shards. Changes nothing."""
    with origin_of(job, args).open() as contents:
        return {"backup": contents.dataset.backup, "slots": contents.dataset.slots}


def _bootstrap(job: Job, args: Namespace) -> dict[str, object]:
    """Check or restore the origin, and return what was found or copied, or {} if that is done. Idempotent."""
    record = _read_record(job)
    if record is not None and record.state in (BootstrapState.VERIFIED, BootstrapState.COMPLETE):
        return {}
    if record is None or not record.is_active or record.origin != args.origin:
        raise PermanentError(f"no bootstrap from {args.origin} is pending", remedy=_RUN_UP)
    if args.check:
        return {"backup": check(origin_of(job, args), instance_of(job, args), job.report).backup or ""}
    if args.follow:
        status = read_status(*job.scope)
        last = (status and status.follow) or FollowReport()
        Follower(partial(_sides_of, job, args), job.scope, job.report, record, last).run()
        return {}
    if args.backup == LATEST:
        args.backup = record.backup or LATEST  # There may be a newer backup by now.
    return _restore(job, args, record)


def _restore(job: Job, args: Namespace, record: BootstrapRecord) -> dict[str, object]:
    creator = ""

    def record_start(dataset: Dataset) -> None:
        nonlocal record, creator
        creator = dataset.creator
        # A Pod that was force-deleted from a frozen Kubernetes node can continue after its successor has finished.
        if read_lockout(*job.scope) is not LockoutState.DISCARDABLE:
            raise PermanentError("the restore cannot start", cause="the data may not be discarded", remedy=_RUN_UP)
        record = replace(
            record, state=BootstrapState.STARTED, backup=dataset.backup or "", written_at=dataset.written_at
        )
        write_bootstrap_progress(*job.scope, record)

    copy = copy_origin(job, args, record_start)
    record = replace(
        record, state=BootstrapState.VERIFIED, keys=copy.keys, warnings=tuple(copy.warnings), positions=copy.positions
    )
    write_bootstrap_progress(*job.scope, record)
    return {
        "backup": record.backup,
        "creator": creator,
        "writtenAt": record.written_at,
        "copiedKeys": copy.keys,
        "warnings": copy.warnings,
        "positions": encode(copy.positions),
    }
