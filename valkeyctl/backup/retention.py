"""The deletion of expired backups, and of the files of backups that never completed.

Only directories and files with the names that a backup creates are deleted, so the storage can hold other data. To
exempt a backup from retention, copy it to a directory with another name.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from valkeyctl.backup.manifest import (
    MANIFEST_FILE,
    SHARD_FILE_PATTERN,
    Manifest,
    backup_names,
    list_backups,
    start_time_of,
)
from valkeyctl.backup.report import Reporter
from valkeyctl.backup.storage import PARTIAL_SUFFIX, Storage

_OWN_FILE = re.compile(rf"({SHARD_FILE_PATTERN}|{re.escape(MANIFEST_FILE)})({re.escape(PARTIAL_SUFFIX)})?")
#: Added to a Job's time limit, for its termination grace period and for clock skew between Kubernetes nodes.
ABANDONED_MARGIN = timedelta(minutes=5)


@dataclass(frozen=True)
class Retention:
    """The limits beyond which a backup expires. None means no limit."""

    count: int | None = None
    max_age_days: int | None = None

    def expired(self, backups: Sequence[Manifest], newest: Manifest) -> list[Manifest]:
        """Return those of `backups`, which are ordered oldest first, that expire now that `newest` is complete.

        These are only older backups of the same series, never `newest` itself. The last backup that has
        keys never expires either, because empty ones follow a `FLUSHALL` or the loss of all data.
        """
        older = [
            backup
            for backup in backups
            if backup.series == newest.series
            and backup.start_time < newest.start_time
            and start_time_of(backup.name) is not None
        ]
        surplus = 0 if self.count is None else len(older) + 1 - self.count
        max_age = timedelta.max if self.max_age_days is None else timedelta(days=self.max_age_days)
        last_with_keys = next((backup for backup in (newest, *reversed(older)) if backup.keys), None)
        return [
            backup
            for index, backup in enumerate(older)
            if backup is not last_with_keys and (index < surplus or newest.start_time - backup.start_time > max_age)
        ]


def delete_expired(storage: Storage, retention: Retention, newest: Manifest, report: Reporter) -> None:
    """Delete the backups that expire now that `newest` is complete. Idempotent. Raises StorageError."""
    if retention == Retention():
        return
    for backup in retention.expired(list_backups(storage, report.warning), newest):
        delete_backup(storage, backup.name, storage.files(backup.name))
        report.progress(f"deleted the expired backup {backup.name}")


def delete_abandoned(
    storage: Storage, paths: Iterable[str], *, timeout_s: float, now: datetime, report: Reporter
) -> None:
    """Delete the backups without a manifest whose Jobs must have ended. Idempotent. Raises StorageError.

    `paths` is the result of `storage.files()`, and `timeout_s` the time limit of a Job.
    """
    paths, max_age = list(paths), timedelta(seconds=timeout_s) + ABANDONED_MARGIN
    complete = set(backup_names(paths))
    abandoned: dict[str, list[str]] = {}
    for name, _, file in (path.partition("/") for path in paths):
        start = start_time_of(name)
        if name not in complete and start is not None and now - start > max_age and _OWN_FILE.fullmatch(file):
            abandoned.setdefault(name, []).append(file)
    for name, files in sorted(abandoned.items()):
        delete_backup(storage, name, files)
        report.progress(f"deleted the incomplete backup {name}")


def delete_backup(storage: Storage, name: str, files: Iterable[str]) -> None:
    """Delete `files` of the backup `name`. Idempotent. Raises StorageError.

    The manifest goes first, so that an interrupted deletion leaves an incomplete backup and not a damaged one.
    """
    for file in sorted(filter(_OWN_FILE.fullmatch, files), key=lambda file: file != MANIFEST_FILE):
        storage.delete(f"{name}/{file}")
