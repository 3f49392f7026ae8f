"""Backups in the CLI: the progress and results of `valkeyctl backup`, and the last backup in `status`."""

import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from rich.console import Console
from rich.filesize import decimal
from rich.status import Status as Spinner
from rich.table import Table
from rich.text import Text

from valkeyctl.backup.names import SAFETY_SUFFIX
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.progress import format_age
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import backup_name, job_selector
from valkeyctl.kube.records.status import BackupEvent, InstanceStatus
from valkeyctl.operations.steps.backup.commands import Backups, describe_contents, describe_created, describe_life
from valkeyctl.operations.steps.backup.diagnosis import failure_of, start_problem
from valkeyctl.operations.steps.pods.jobs import JobState, job_path, job_state, main_container, pods_of, read_template

#: A Job can take long, so its command outlasts a restart of the API server.
_JOB_API_RETRY_S = 30.0


@dataclass(frozen=True)
class BackupOverview:
    """The state of an instance's backups.

    Attributes:
        name: The last good backup, or "" if none is recorded. It has every write before `time`, if that is known.
        problem: Why a later attempt failed or cannot start, or "".
        remedy: How to fix that problem, or "".
        held: The backups that preceded a drop in size. `shrunk_from` are those far larger than the last backup.
        verified: The backup that was last proven restorable, and when.
        verify_problem: Why a later verification failed or cannot start, with the fix, or "".
    """

    name: str = ""
    time: str = ""
    age_seconds: int | None = None
    keys: int | None = None
    size_bytes: int | None = None
    problem: str = ""
    remedy: str = ""
    held: tuple[str, ...] = ()
    shrunk_from: tuple[str, ...] = ()
    verified: BackupEvent | None = None
    verify_problem: str = ""

    def describe(self) -> str:
        """Return the lines for the last good backup and the last verification."""
        text = "last backup: none"
        if self.name:
            age = "of unknown age" if self.age_seconds is None else f"{format_age(self.age_seconds)} ago"
            contents = describe_contents(self.keys or 0, self.size_bytes or 0)
            flag = ", SHRUNK" if self.shrunk_from else ""
            text = f"last backup: {age}, {self.name} ({contents}){flag}"
        if self.verified:
            text += f"\nlast verified: {format_age(time.time() - self.verified.timestamp)} ago, {self.verified.name}"
        return text

    def warnings(self, namespace: str, instance: str) -> Iterator[str]:
        """Yield a line for each finding that needs a person."""
        yield from filter(None, (_with_remedy(self.problem, self.remedy), self.verify_problem))
        for name in self.held:
            yield (
                f"backup {name} is held, because the next one was far smaller. "
                "If data is missing, restore it and take a new backup. "
                f"To end the hold, run `valkeyctl backup release {instance} {name} -n {namespace}`."
            )


def _with_remedy(problem: str, remedy: str) -> str:
    return problem and f"{problem.rstrip('.')}. {remedy}".rstrip()


def backup_overview(api: Api, namespace: str, instance: str, status: InstanceStatus) -> BackupOverview | None:
    """Return the state of the backups, or None if none was taken and none is configured. Never raises KubeError."""
    last = status.last_backup
    is_configured = False
    overview = BackupOverview(
        held=status.held_backups, verified=status.last_verification, shrunk_from=status.shrunk_from
    )
    with suppress(KubeError):  # RBAC may not allow reading CronJobs and Jobs.
        is_configured = read_template(api, namespace, backup_name(instance)) is not None
        if is_configured:
            selector = ",".join(f"{label}={value}" for label, value in job_selector(instance).items())
            jobs = api.items(job_path(namespace), {"labelSelector": selector})
            problem, remedy = _latest_problem(api, jobs, "create", last)
            verify_problem = _with_remedy(*_latest_problem(api, jobs, "verify", overview.verified))
            overview = replace(overview, problem=problem, remedy=remedy, verify_problem=verify_problem)
        else:
            overview = BackupOverview()  # No Job is left that could release a backup.
    if last is None:
        return overview if is_configured else None
    if last.timestamp:  # It is 0 for a standby that has never caught up with its source.
        overview = replace(overview, time=last.time, age_seconds=max(0, round(time.time() - last.timestamp)))
    return replace(overview, name=last.name, keys=last.keys, size_bytes=last.size_bytes)


def _latest_problem(api: Api, jobs: list[Object], command: str, last: BackupEvent | None) -> tuple[str, str]:
    """Return the problem and remedy of the latest Job of a subcommand after its `last` success, or empty strings."""
    attempts = [
        job
        for job in jobs
        if main_container(job).get("args", [])[:1] == [command] and (last is None or _created_at(job) > last.timestamp)
    ]
    for job in sorted(attempts, key=_created_at, reverse=True):
        state = job_state(job)
        name = job["metadata"]["name"]
        if state is JobState.SUCCEEDED:
            break
        pod = next(reversed(pods_of(api, job)), None)
        if state is JobState.FAILED:
            failure = failure_of(job, pod, f"backup Job {name}", "backup")
            return failure.problem, failure.remedy
        if blocked := start_problem(api, job, pod, "backup"):
            return f"backup Job {name} cannot start: {blocked.cause}", blocked.remedy
    return "", ""


def _created_at(job: Object) -> float:
    return datetime.fromisoformat(job["metadata"]["creationTimestamp"]).timestamp()


@dataclass
class _ConsoleOutput(Operation):
    console: Console
    spinner: Spinner | None

    def progress(self, message: str) -> None:
        (self.spinner.update if self.spinner else self.console.print)(Text(message))

    def warn(self, message: str) -> None:
        self.console.print(Text(f"warning: {message}", style="yellow"))


@contextmanager
def console_output() -> Generator[Operation]:
    """Yield a receiver of messages that writes to standard error: on a terminal, in one changing line."""
    console = Console(stderr=True, soft_wrap=True)
    with console.status("") if console.is_terminal else nullcontext() as spinner:
        yield _ConsoleOutput(console, spinner)


@contextmanager
def backups_with_progress(api: Api, namespace: str, instance: str) -> Generator[Backups]:
    """Yield an instance's backups, whose Jobs report to standard error."""
    with console_output() as output:
        try:
            yield Backups(api.with_retries(_JOB_API_RETRY_S), namespace, instance, output)
        except KeyboardInterrupt:
            output.warn(f"The Job continues; see `kubectl -n {namespace} get jobs`.")
            raise


def print_created(result: Mapping[str, Any]) -> None:
    """Print the result of `Backups.create`."""
    contents = describe_created(result)
    Console(soft_wrap=True).print(Text(f"Created backup {result['name']} in {result['location']}: {contents}."))


def print_backups(result: Mapping[str, Any]) -> None:
    """Print the result of `Backups.list` as one table per series, oldest first."""
    console = Console(soft_wrap=True, width=200)  # In a narrow terminal, rich would truncate the names.
    if not result["backups"]:
        has_others = result.get("unreadable") or result.get("excluded")
        console.print(Text(f"No {'usable ' if has_others else ''}backups in {result['location']}."))
        return
    console.print(Text(result["location"], style="bold"))
    for series, newest in {backup["series"]: backup for backup in result["backups"]}.items():
        stack = newest["owner"].rpartition("/")[0] or "unknown"
        console.print(Text(f"\ninstance {newest['namespace']}/{newest['instance']}, stack {stack}, series {series}"))
        console.print(_backup_table([backup for backup in result["backups"] if backup["series"] == series]))
    for note in _retention_notes(result["backups"]):
        Console(stderr=True, soft_wrap=True).print(Text(f"note: {note}"))


def _retention_notes(backups: list[Mapping[str, Any]]) -> Iterator[str]:
    """Yield how to dispose of the backups that no retention may delete."""
    if len({backup["series"] for backup in backups}) > 1:
        yield (
            "each instance expires only its own series. To continue that of an instance that is permanently gone, run "
            "`valkeyctl backup create <instance> --adopt <series>`."
        )
    for backup in backups:
        if backup["name"].endswith(SAFETY_SUFFIX) and not backup.get("keepUntil"):
            command = f"valkeyctl backup delete {backup['instance']} {backup['name']} -n {backup['namespace']}"
            yield f"an earlier release's safety backup never expires. When you no longer need it, run `{command}`."


def _backup_table(backups: list[Mapping[str, Any]]) -> Table:
    table = _table(["name", "age", "kind", "kept until", "architecture", "version"], ["shards", "keys", "size"])
    if any(map(_note, backups)):
        table.add_column("note", style="red", no_wrap=True)
    for backup in backups:
        age = format_age(time.time() - datetime.fromisoformat(backup["startedAt"]).timestamp())
        numbers = (str(backup["shards"]), f"{backup['keys']:,}", decimal(backup["sizeBytes"]), *_note(backup))
        life = (backup.get("kind", ""), describe_life(backup))  # The Job of an earlier release reports neither.
        table.add_row(*map(Text, (backup["name"], age, *life, backup["architecture"], backup["version"], *numbers)))
    return table


def _note(backup: Mapping[str, Any]) -> list[str]:
    """Return the cell with the flags of a listed backup, or no cell."""
    names = {"shrunkFrom": "SHRUNK", "held": "HELD", "keyByKey": "KEY-BY-KEY"}
    flags = [flag for key, flag in names.items() if backup.get(key)]
    return [",".join(flags)] if flags else []


def print_verified(result: Mapping[str, Any]) -> None:
    """Print the result of `Backups.verify`: the key counts of each file, and a summary."""
    console = Console(soft_wrap=True)
    table = _table(["file"], ["keys", "expired"])
    console.print(Text(f"instance {result['creator']}"))
    if result["keys"] is None:
        console.print(Text(f"The checksums of backup {result['backup']} match. To load it too, install valkey-server."))
        return
    for shard in result["shards"]:
        table.add_row(Text(shard["file"]), f"{shard['keys']:,}", f"{shard['expired']:,}")
    console.print(table)
    keys = pluralize(result["keys"], "key")
    files = pluralize(len(result["shards"]), "file")
    console.print(Text(f"Backup {result['backup']} is intact: loaded {keys} from {files}."))


def _table(text_columns: list[str], number_columns: list[str]) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 1))
    for column in text_columns:
        table.add_column(column, no_wrap=True)
    for column in number_columns:
        table.add_column(column, justify="right", no_wrap=True)
    return table
