"""Retention: which backups expire, which are held because the data shrank after them, and their deletion (ADR 26).

Only directories and files with the names that a backup creates are deleted, so the storage can hold other data.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

from valkeyctl.backup.manifest import (
    HOLD_FILE,
    MANIFEST_FILE,
    SHARD_FILE_PATTERN,
    Manifest,
    backup_names,
    hold_path,
    start_time_of,
)
from valkeyctl.backup.names import KEEP_DAYS, SAFETY_SUFFIX, BackupKind
from valkeyctl.backup.report import Reporter
from valkeyctl.backup.storage import PARTIAL_SUFFIX, Storage

_OWN_FILE = re.compile(rf"({SHARD_FILE_PATTERN}|{re.escape(MANIFEST_FILE)})({re.escape(PARTIAL_SUFFIX)})?")
#: Added to a Job's time limit, for its termination grace period and for clock skew between Kubernetes nodes.
ABANDONED_MARGIN = timedelta(minutes=5)
#: Smaller losses are the normal fluctuation of a nearly empty instance or shard.
_MIN_LOST_KEYS = 10
_MIN_LOST_BYTES = 64 << 10


@dataclass(frozen=True)
class Retention:
    """The rules for the backups to keep. None turns a rule off.

    A backup is kept if `count` or a tier selects it, or if none of them is set. A tier selects the last backup of
    each of the most recent UTC days, ISO weeks or months that have one, as `restic forget` does. `max_age_days`
    limits the result.

    Scheduled backups are selected only among each other. Any other backup is kept until its `keep_until`, and from
    then on while the rules select it among all backups. An instance without a schedule thus keeps its newest ones.
    """

    count: int | None = None
    daily: int | None = None
    weekly: int | None = None
    monthly: int | None = None
    max_age_days: int | None = None

    def expired(self, backups: Sequence[Manifest], newest: Manifest, now: datetime | None = None) -> list[Manifest]:
        """Return those of `backups`, which are ordered oldest first, that expire now that `newest` is complete.

        These are only older backups of the same series that are not held, and never `newest` itself or the newest
        snapshot, which no key-by-key copy replaces. A scheduled backup expires only if `newest` is scheduled too.
        Ages are measured at `now`, by default the start of `newest`.
        """
        now = now or newest.start_time
        older = [backup for backup in backups if _precedes(backup, newest)]
        regular = [backup for backup in older if backup.kind is not BackupKind.BEFORE_RESTORE]
        expired = {backup.name for backup in self._surplus([*regular, newest], now) if backup.has_outlived(now)}
        if newest.kind is BackupKind.SCHEDULED:
            scheduled = [backup for backup in older if backup.kind is BackupKind.SCHEDULED]
            expired |= {backup.name for backup in self._surplus([*scheduled, newest], now)}
        # A safety backup is never `latest`, so it must not take the place of another backup in the selections above.
        expired |= {
            backup.name
            for backup in self._surplus([*older, newest], now)
            if backup.kind is BackupKind.BEFORE_RESTORE and backup.has_outlived(now)
        }
        return [backup for backup in older if backup.name in expired and not backup.held]

    def default_life(self) -> timedelta:
        """Return the time for which a backup that is not scheduled is kept, unless a person has chosen another."""
        return timedelta(days=min(KEEP_DAYS, self.max_age_days or KEEP_DAYS))

    def _surplus(self, backups: Sequence[Manifest], now: datetime) -> list[Manifest]:
        """Return those of `backups` that the rules do not keep, except the newest snapshot."""
        selected = self._selected(backups)
        max_age = timedelta.max if self.max_age_days is None else timedelta(days=self.max_age_days)
        newest_snapshot = next((backup for backup in reversed(backups) if backup.is_snapshot), None)
        return [
            backup
            for backup in backups
            if backup is not newest_snapshot and (backup.name not in selected or now - backup.start_time > max_age)
        ]

    def _selected(self, backups: Sequence[Manifest]) -> set[str]:
        names = [backup.name for backup in backups]
        selected = names[-self.count :] if self.count else []
        for periods, period_format in ((self.daily, "%Y-%j"), (self.weekly, "%G-%V"), (self.monthly, "%Y-%m")):
            if periods:
                last = {backup.start_time.astimezone(UTC).strftime(period_format): backup.name for backup in backups}
                selected += list(last.values())[-periods:]
        return set(selected or names)


def _precedes(backup: Manifest, newest: Manifest) -> bool:
    """Return whether `backup` is an older backup of the same series, and not a copy under another name."""
    return (
        backup.series == newest.series
        and backup.start_time < newest.start_time
        and start_time_of(backup.name.removesuffix(SAFETY_SUFFIX)) is not None
    )


def has_shrunk(before: Manifest, after: Manifest, max_percent: int) -> bool:
    """Return whether more than `max_percent` of the keys or bytes are gone, in total or from one shard. Pure.

    In a cluster, `FLUSHALL` empties only the shard that receives it. Shards are compared only if their slots are equal.
    """
    shards = {shard.slots: shard for shard in before.shards}
    pairs = [(before, after), *((shards[shard.slots], shard) for shard in after.shards if shard.slots in shards)]
    min_keys = _MIN_LOST_KEYS if after.keys else 1
    return any(
        had - has >= minimum and 100 * (had - has) > max_percent * had
        for old, new in pairs
        for had, has, minimum in ((old.keys, new.keys, min_keys), (old.size_bytes, new.size_bytes, _MIN_LOST_BYTES))
    )


def hold_before_drop(
    storage: Storage, backups: Sequence[Manifest], newest: Manifest, max_percent: int
) -> tuple[Manifest, list[str]]:
    """Hold the predecessor of `newest` among `backups`, which are ordered oldest first, if it is far larger.

    Returns `newest` with its `shrunk_from`, and the names of all held backups of its series. Call it before writing
    the manifest, so that no drop exists without its hold. Idempotent. Raises StorageError.
    """
    # `start_time_of` accepts neither a safety backup nor a copy under another name.
    regular = [backup for backup in backups if start_time_of(backup.name)] if start_time_of(newest.name) else []
    older = [backup for backup in regular if _precedes(backup, newest)]
    held = [backup for backup in older if backup.held]
    if older and not older[-1].held and has_shrunk(older[-1], newest, max_percent):
        storage.write(hold_path(older[-1].name), ())
        held.append(older[-1])
    larger = tuple(backup.name for backup in held if has_shrunk(backup, newest, max_percent))
    return replace(newest, shrunk_from=larger), [backup.name for backup in held]


def delete_expired(storage: Storage, expired: Iterable[Manifest], report: Reporter) -> None:
    """Delete a result of `Retention.expired`, except what has been held since. Idempotent. Raises StorageError."""
    for backup in expired:
        if HOLD_FILE not in (files := storage.files(backup.name)):
            delete_backup(storage, backup.name, files)
            report.progress(f"deleted the expired backup {backup.name}")


def delete_abandoned(
    storage: Storage, paths: Iterable[str], *, timeout_s: float, now: datetime, report: Reporter
) -> None:
    """Delete the backups without a manifest whose Jobs must have ended. Idempotent. Raises StorageError.

    `paths` is the result of `storage.files()`, and `timeout_s` the time limit of a Job.
    """
    paths = list(paths)
    max_age = timedelta(seconds=timeout_s) + ABANDONED_MARGIN
    complete = set(backup_names(paths))
    abandoned: dict[str, list[str]] = {}
    for name, _, file in (path.partition("/") for path in paths):
        start = start_time_of(name.removesuffix(SAFETY_SUFFIX))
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
