"""The operations on an instance's backups. Each runs a Job made from a CronJob's template."""

import secrets
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import Object
from valkeyctl.kube.labels import backup_name, restore_keys_name, verify_name
from valkeyctl.operations.steps.backup.runner import ReadyJob, ready_job, run_job
from valkeyctl.operations.steps.pods.jobs import delete_job, job_from, main_container, read_template

#: The duration of a download depends on the user's network, so `backup.timeoutSeconds` does not apply to it.
_DOWNLOAD_DEADLINE_S = 24 * 3600


class BackupNotConfiguredError(ValkeyctlError):
    """The instance has no CronJob for backups."""


@dataclass(frozen=True)
class KeySelection:
    """The keys to restore: those of `backup` that match the glob `pattern` and, without `overwrite`, are missing.

    With `allow_eviction`, a full cache evicts other keys for them.
    """

    backup: str
    pattern: bytes
    overwrite: bool
    allow_eviction: bool


@dataclass(frozen=True)
class Backups:
    """The backups of one instance. `operation` receives the messages of the Jobs.

    The methods that run a Job raise BackupNotConfiguredError, JobError or KubeError.
    """

    api: Api
    namespace: str
    instance: str
    operation: Operation

    def create(self, adopt: str | None = None, life_s: int | None = None) -> Mapping[str, Any]:
        """Take a backup on demand, which expires no scheduled one. Returns its `Manifest.summary`.

        Args:
            adopt: A series that becomes a part of the instance's own, so that the retention applies to it too.
            life_s: The seconds for which the backup is kept, or None for the default.
        """
        cron_job = backup_name(self.instance)
        args = None
        if options := [f"--{name}={value}" for name, value in (("adopt", adopt), ("life", life_s)) if value]:
            args = create_arguments(require_template(self.api, self.namespace, self.instance, cron_job), *options)
        return self._run(cron_job, "backup", "the backup", args)

    def list(self) -> Mapping[str, Any]:
        """Return the `Listing.summary` of the destination."""
        return self._run(backup_name(self.instance), "list", "listing the backups", ["list"])

    def verify(self, name: str) -> Mapping[str, Any]:
        """Check a backup's checksums, load its files into a scratch server, and return the key counts."""
        return self._run(verify_name(self.instance), "verify", "the verification", ["verify", name])

    def serve(self, name: str, token_sha256: str) -> AbstractContextManager[ReadyJob]:
        """Run a Job that sends a backup's files to the holder of a token, until the end of the block."""
        job = self._job(backup_name(self.instance), "download", ["serve", name, f"--token-sha256={token_sha256}"])
        job["spec"]["activeDeadlineSeconds"] = _DOWNLOAD_DEADLINE_S
        return ready_job(self.api, job, self.operation, action="the download")

    def restore_keys(self, keys: KeySelection, *, dry_run: bool) -> Mapping[str, Any]:
        """Add keys of a backup to the running instance, or only count them. Returns what has become of each match.

        A KeyboardInterrupt deletes the Job, which would otherwise go on changing the data.
        """
        options = {"--overwrite": keys.overwrite, "--allow-eviction": keys.allow_eviction, "--dry-run": dry_run}
        flags = [flag for flag, is_set in options.items() if is_set]
        args = ["restore-keys", keys.backup, f"--match-hex={keys.pattern.hex()}", *flags]
        job = self._job(restore_keys_name(self.instance), "keys", args)
        try:
            return run_job(self.api, job, self.operation, action="the restore of the keys")
        except KeyboardInterrupt:
            delete_job(self.api, self.namespace, job["metadata"]["name"])
            raise

    def release(self, name: str) -> Mapping[str, Any]:
        """Return a held backup to retention, which also clears the flag of the smaller backups after it."""
        return self._run(backup_name(self.instance), "release", "releasing the backup", ["release", name])

    def delete(self, name: str) -> Mapping[str, Any]:
        """Delete a backup, and return its `Manifest.summary`."""
        return self._run(backup_name(self.instance), "delete", "deleting the backup", ["delete", name])

    def check_destination(self) -> Mapping[str, Any]:
        """Write, list, read and delete a small file, and return the destination's `location`."""
        return self._run(backup_name(self.instance), "check", "the test of `backup.destination`", ["check"])

    def _run(self, cron_job: str, kind: str, action: str, args: Sequence[str] | None) -> Mapping[str, Any]:
        return run_job(self.api, self._job(cron_job, kind, args), self.operation, action=action)

    def _job(self, cron_job: str, kind: str, args: Sequence[str] | None) -> Object:
        template = require_template(self.api, self.namespace, self.instance, cron_job)
        # A unique name, so that the result never comes from a Job that an interrupted command left behind.
        job = job_from(template, f"{self.instance}-{kind}-{secrets.token_hex(3)}", args)
        job["spec"]["backoffLimit"] = 0  # A person is waiting for the cause, and can repeat the command.
        return job


def require_template(api: Api, namespace: str, instance: str, cron_job: str) -> Object:
    """Read one of an instance's CronJobs. Raises BackupNotConfiguredError if it does not exist, or KubeError."""
    template = read_template(api, namespace, cron_job)
    if template is None:
        raise BackupNotConfiguredError(
            "backups are not configured",
            where=instance,
            cause=f"CronJob {cron_job} does not exist in namespace {namespace}",
            remedy="Set `backup.destination`, and run `pulumi up --refresh`. See docs/how-to/back-up.md.",
        )
    return template


def create_arguments(template: Object, *options: str) -> list[str]:
    """Return the arguments of the CronJob that takes backups, which include the retention, followed by `options`."""
    return [*main_container(template["spec"]["jobTemplate"])["args"], *options]


def describe_created(result: Mapping[str, Any]) -> str:
    """Format the contents and the life in a `Manifest.summary`: `2,000 keys, about 5 MB, kept until …`."""
    contents = describe_contents(result["keys"], result["sizeBytes"])
    return f"{contents}, kept until {describe_life(result)}" if result.get("keepUntil") else contents


def describe_life(backup: Mapping[str, Any]) -> str:
    """Format the end of the life in a `Manifest.summary`, or return "" if the backup has no life of its own."""
    end = backup.get("keepUntil")
    return f"{datetime.fromisoformat(end):%Y-%m-%d %H:%M %Z}" if end else ""


def describe_contents(keys: int, size_bytes: int) -> str:
    """Format the contents of a backup: `203,114 keys, about 240 MB`."""
    return f"{pluralize(keys, 'key')}, {format_bytes(size_bytes)}"
