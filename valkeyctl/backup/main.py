"""The command line of the Jobs: the subcommands, and the conversion of their outcome to a record and an exit code."""

from __future__ import annotations

import argparse
import os
import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NoReturn

from valkeyctl.backup.job import Job
from valkeyctl.backup.manifest import list_backups
from valkeyctl.backup.report import EXIT_FAILED, EXIT_PERMANENT, PermanentError, Reporter
from valkeyctl.dataplane.errors import ValkeyctlError

Result = Mapping[str, object]
Handler = Callable[[Job, argparse.Namespace], Result]

#: The default `terminationMessagePath` of a container.
TERMINATION_LOG = "/dev/termination-log"


def main() -> NoReturn:
    """Run the subcommand in `sys.argv`, and exit."""
    signal.signal(signal.SIGTERM, _exit_on_signal)
    report = Reporter(termination_log=Path(os.environ.get("TERMINATION_LOG", TERMINATION_LOG)))
    sys.exit(run(sys.argv[1:], Job(os.environ, report)))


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
    commands.add_parser("list", help="list the complete backups").set_defaults(handler=_list)
    return parser


def _list(job: Job, _args: argparse.Namespace) -> Result:
    storage = job.storage()
    backups = list_backups(storage, job.report.warning)
    return {"location": storage.location, "backups": [manifest.summary() for manifest in backups]}
