"""The arguments of `inspect` and `restore`."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from pathlib import Path

from valkeyctl.backup.job import Job
from valkeyctl.backup.manifest import find_backup
from valkeyctl.backup.restore.copy import Existing, inspect, restore
from valkeyctl.backup.restore.origin import BackupOrigin, Origin, RdbOrigin, SourceOrigin
from valkeyctl.backup.restore.source import Source
from valkeyctl.backup.restore.target import Instance
from valkeyctl.backup.scratch import Scratch
from valkeyctl.dataplane.model import CLIENT_PORT, Address
from valkeyctl.kube.labels import SOURCE_SECRETS_DIR


def add_subcommands(add_parser: Callable[..., ArgumentParser]) -> None:
    """Add `inspect` and `restore` to the Job's command line."""
    parser = add_parser("inspect", help="report the size of an origin")
    add_origin_arguments(parser)
    parser.set_defaults(handler=_inspect)
    parser = add_parser("restore", help="copy an origin into the instance")
    add_origin_arguments(parser)
    parser.add_argument("--existing", type=Existing, choices=list(Existing), default=Existing.REFUSE)
    parser.set_defaults(handler=_restore)


def add_origin_arguments(parser: ArgumentParser) -> None:
    """Add the arguments that `origin_of` reads. They contain no secret."""
    origin = parser.add_mutually_exclusive_group(required=True)
    origin.add_argument("--backup", metavar="NAME", help="a backup in the Job's storage, or `latest`")
    origin.add_argument("--rdb", metavar="FILE", help="an RDB file in the Job's storage")
    origin.add_argument("--source", metavar="HOST", help="a running server, or any node of a cluster")
    parser.add_argument("--sha256", default="", help="the expected checksum of the RDB file")
    parser.add_argument("--source-port", type=int, default=CLIENT_PORT)
    parser.add_argument("--source-user", default="")
    parser.add_argument("--source-tls", action="store_true")
    parser.add_argument("--source-server-name", default="", help="the name in the source's certificates")


def origin_of(job: Job, args: Namespace) -> Origin:
    """Return the origin that the arguments name. Raises StorageError or PermanentError."""
    if args.source:
        secrets = Path(job.variables.get("VALKEY_SOURCE_SECRETS", SOURCE_SECRETS_DIR))
        address = Address(args.source, args.source_port)
        return SourceOrigin(
            Source.with_secrets(
                secrets, address, user=args.source_user, tls=args.source_tls, server_name=args.source_server_name
            )
        )
    storage, scratch = job.storage(), Scratch(job.scratch, job.report)
    if args.rdb:
        return RdbOrigin(storage, args.rdb, args.sha256, scratch)
    return BackupOrigin(storage, find_backup(storage, args.backup, creator=job.creator()), scratch)


def instance_of(job: Job) -> Instance:
    """Return the Job's instance as the target of a restore."""
    return Instance(lambda: job.endpoints().values(), job.credentials, job.encoding)


def _inspect(job: Job, args: Namespace) -> dict[str, object]:
    return inspect(origin_of(job, args), job.report)


def _restore(job: Job, args: Namespace) -> dict[str, object]:
    return restore(origin_of(job, args), instance_of(job), args.existing, job.report)
