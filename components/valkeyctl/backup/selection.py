"""The choice of the backup to restore or verify: the one with a given name, or `latest` (ADR 26).

Where `latest` could return older data than expected, or the data of another instance, it raises an error instead.
"""

import re
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from itertools import islice

from valkeyctl.backup.manifest import (
    MANIFEST_FILE,
    Creator,
    Listing,
    Manifest,
    backup_names,
    is_future,
    read_listing,
    read_manifest,
    start_time_of,
    with_adoptions,
)
from valkeyctl.backup.names import LATEST, NAME_PATTERN, SAFETY_SUFFIX
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.storage import NotFoundError, Storage, StorageError
from valkeyctl.dataplane.model import join_names, pluralize

_MAX_LISTED_NAMES = 5
_MAX_LISTED_PATHS = 10
#: Ten requests to a bucket, which may hold any amount of other data.
_MAX_SEARCHED_FILES = 10_000
_MANIFEST_PATH = re.compile(rf"((?P<path>.+)/)?{NAME_PATTERN}({SAFETY_SUFFIX})?/{re.escape(MANIFEST_FILE)}")


def find_backup(
    storage: Storage,
    name: str = LATEST,
    *,
    creator: Creator | None = None,
    any_instance: bool = False,
    is_drill: bool = False,
    warn: Callable[[str], None] | None = None,
) -> Manifest:
    """Return the backup `name`, or the newest one for `LATEST`. Read-only. The keyword arguments apply to `LATEST`.

    Args:
        creator: The instance among whose backups to choose, or None to choose among all.
        any_instance: Whether another instance's backups are used if `creator` has none. Set it only if the user has
            named the location as the origin.
        is_drill: Whether the backup is only verified. It may then be a key-by-key copy, far smaller than an earlier
            one, or older than a backup of another instance with the same namespace and name.
        warn: Receives a message for each backup that does not count.

    Raises:
        NotFoundError: There is no such backup.
        PermanentError: The newest backup is unreadable, incomplete, shrunken or no snapshot, several instances qualify,
            or an instance with the namespace and name of `creator` has a newer backup.
        StorageError: The storage cannot be read.
    """
    if name != LATEST:
        return _find_named(storage, name)
    listing = read_listing(storage, warn)
    # Incomplete backups stay in this list. To skip one would restore older data, and let a restore drill pass.
    backups = with_adoptions([backup for backup in listing.readable if not is_future(backup.start_time)])
    backups = [backup for backup in backups if not backup.name.endswith(SAFETY_SUFFIX)]
    candidates = backups if creator is None else creator.own_backups(backups)
    if any_instance and not candidates:
        candidates = backups
    _refuse_ambiguous(candidates, listing)
    latest = candidates[-1] if candidates else None
    _refuse_unreadable_after(latest, listing)
    if latest is None:
        raise _no_backup_error(storage, creator, backups)
    if creator is not None and not is_drill:
        _refuse_newer_namesake(latest, [backup for backup in backups if creator.has_same_names(backup)], listing)
    if latest.name in listing.excluded:
        raise _incomplete_error(candidates, listing)
    if latest.shrunk_from and not is_drill:
        raise _shrunken_error(latest, backups)
    if not latest.is_snapshot and not is_drill:
        raise _key_by_key_error(candidates, listing)
    return latest


def _find_named(storage: Storage, name: str) -> Manifest:
    names = backup_names(storage.files())
    if name in names:
        return read_manifest(storage, name)
    if not names:
        raise _empty_path_error(storage, name)
    newest = f"the newest backups are {', '.join(names[-_MAX_LISTED_NAMES:])}"
    raise NotFoundError(
        f"there is no complete backup {name} in {storage.location}",
        cause="; ".join(filter(None, (newest, _describe_paths(storage)))),
        remedy="Check the name and `path`.",
    )


def _refuse_ambiguous(candidates: Sequence[Manifest], listing: Listing) -> None:
    if len({backup.series for backup in candidates}) > 1:
        raise PermanentError(
            f"`{LATEST}` is ambiguous, because {listing.location} has the backups of several instances",
            cause=f"their newest backups are {_describe_series(candidates)}",
            remedy="Name a backup from `valkeyctl backup list`, and give each instance a `path` of its own.",
        )


def _refuse_newer_namesake(latest: Manifest, namesakes: Sequence[Manifest], listing: Listing) -> None:
    """Raise PermanentError if one of the `namesakes` is newer than `latest`.

    It may be of a second site that has served the clients, or of a rehearsal. Only a person can tell which.
    """
    if newer := [backup for backup in namesakes if backup.start_time > latest.start_time]:
        raise PermanentError(
            f"`{LATEST}` is ambiguous, because {listing.location} has a newer backup of another instance with the same "
            "namespace and name",
            cause=f"its own newest backup is {latest.name}, which is older than {_describe_series(newer)}",
            remedy="Set `bootstrap.backup.name` to the backup that has the data you want.",
        )


def _refuse_unreadable_after(latest: Manifest | None, listing: Listing) -> None:
    """Raise the error of an unreadable backup that may be newer than `latest`, because `LATEST` must not skip data."""
    for name in sorted(listing.unreadable, reverse=True):
        start = start_time_of(name)
        if start is None or is_future(start):
            continue
        if latest is None or start >= latest.start_time.replace(microsecond=0):
            error = listing.unreadable[name]
            error.remedy += " To use an older backup instead, name it."
            raise error


def _describe_series(backups: Sequence[Manifest]) -> str:
    """Name the newest backup of each series, and its instance. `backups` are ordered oldest first."""
    newest = {backup.series: backup for backup in backups}
    choices = sorted((f"{backup.name} of {backup.creator}" for backup in newest.values()), reverse=True)
    return ", ".join(choices[:_MAX_LISTED_NAMES])


def _no_backup_error(storage: Storage, creator: Creator | None, others: Sequence[Manifest]) -> NotFoundError:
    if creator is not None and others:
        return NotFoundError(
            f"{creator} has no backup in {storage.location}",
            cause=f"the backups there belong to other instances: {_describe_series(others)}",
            remedy=f"Check `path`. If you want that data, name the backup instead of `{LATEST}`.",
        )
    return _empty_path_error(storage, LATEST)


def _empty_path_error(storage: Storage, name: str) -> NotFoundError:
    wanted = "backup" if name == LATEST else f"backup {name}"
    other_paths = _describe_paths(storage)
    remedy = (
        "Check `path`. It defaults to <namespace>/<instance>, so it must be set to read the backups of "
        "another namespace or instance."
    )
    if name == LATEST and not other_paths:
        remedy += " If no backup has been taken yet, run `valkeyctl backup create` first."
    return NotFoundError(f"there is no complete {wanted} in {storage.location}", cause=other_paths, remedy=remedy)


def _describe_paths(storage: Storage) -> str:
    """Name the values of `path` under which the bucket or volume has backups, or return "" if none are found."""
    paths = set[str]()
    # The credentials may be limited to one path.
    with suppress(StorageError), closing(storage.all_files()) as files:
        for file in islice(files, _MAX_SEARCHED_FILES):
            if match := _MANIFEST_PATH.fullmatch(file):
                paths.add(f"`{match['path']}`" if match["path"] else '`""`')
    return f"there are backups in the paths {join_names(sorted(paths), _MAX_LISTED_PATHS)}" if paths else ""


def _incomplete_error(candidates: Sequence[Manifest], listing: Listing) -> PermanentError:
    complete = [backup.name for backup in candidates if backup.name not in listing.excluded]
    alternative = f"name the newest complete backup, {complete[-1]}" if complete else "use another origin"
    return PermanentError(
        f"`{LATEST}` is refused, because the newest backup is incomplete",
        cause=listing.excluded[candidates[-1].name],
        remedy=f"Copy its files again, or {alternative}.",
    )


def _shrunken_error(latest: Manifest, backups: Sequence[Manifest]) -> PermanentError:
    compared = (backup for backup in backups if backup.name in (*latest.shrunk_from, latest.name))
    return PermanentError(
        f"`{LATEST}` is refused, because the newest backup is far smaller than an earlier one",
        cause="; ".join(f"{one.name} has {pluralize(one.keys, 'key')} in {one.size_bytes:,} bytes" for one in compared),
        remedy=f"Name the backup: {latest.shrunk_from[-1]} for the data before the drop, or {latest.name}.",
    )


def _key_by_key_error(candidates: Sequence[Manifest], listing: Listing) -> PermanentError:
    copy = candidates[-1].name
    snapshots = [backup.name for backup in candidates if backup.is_snapshot and backup.name not in listing.excluded]
    alternative = f"{snapshots[-1]} for the newest snapshot" if snapshots else "use another origin"
    return PermanentError(
        f"`{LATEST}` is refused, because the newest backup is not a snapshot",
        cause=f"{copy} was copied key by key, so it can have a part of a transaction",
        remedy=f"Name the backup: {copy} for the newest data, or {alternative}.",
    )
