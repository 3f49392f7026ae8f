"""The subcommand `delete`, which removes one backup of the instance at a person's request."""

from collections.abc import Sequence
from dataclasses import replace

from valkeyctl.backup.job import Job
from valkeyctl.backup.manifest import Creator, Listing, Manifest, read_listing, with_adoptions
from valkeyctl.backup.names import SAFETY_SUFFIX
from valkeyctl.backup.report import PermanentError
from valkeyctl.backup.retention import delete_backup
from valkeyctl.kube.records.status import LastBackup, read_status, write_last_backup


def delete_named(job: Job, name: str) -> Manifest:
    """Delete the backup `name`, and return its manifest. Raises PermanentError, StorageError or KubeError."""
    status = read_status(*job.scope)
    if status and status.bootstrap and status.bootstrap.is_active:
        raise PermanentError(
            f"backup {name} cannot be deleted yet",
            cause=f"the restore from {status.bootstrap.origin} is not complete, and may need it",
            remedy="Run `pulumi up` to its end.",
        )
    storage = job.storage()
    backup, remaining = plan_deletion(read_listing(storage), job.creator(), name)
    # The status goes first, so that it never names a backup that is gone.
    if status and status.last_backup and status.last_backup.name == name and remaining:
        write_last_backup(*job.scope, _in_place_of(status.last_backup, remaining[-1]))
    delete_backup(storage, name, storage.files(name))
    return backup


def plan_deletion(listing: Listing, creator: Creator, name: str) -> tuple[Manifest, Sequence[Manifest]]:
    """Return the backup `name`, and the instance's other backups that can be `latest`, oldest first. Pure.

    Raises PermanentError if the backup is unknown, unreadable, held, of another instance, or the instance's only one.
    """
    stored = with_adoptions(listing.readable)
    backup = next((one for one in stored if one.name == name), None)
    if name in listing.unreadable:
        raise _refused(
            name, "its manifest is unreadable, so its instance is unknown", "Delete its directory in the storage."
        )
    if backup is None:
        raise PermanentError(
            f"there is no backup {name} in {listing.location}", remedy="Name one from `valkeyctl backup list`."
        )
    own_series = creator.series_in(stored)
    if backup.series != own_series:
        raise _refused(
            name,
            f"it belongs to series {backup.series} of {backup.creator}",
            f"If that instance is permanently gone, run `valkeyctl backup create --adopt {backup.series}` first.",
        )
    if backup.held:
        raise _refused(
            name,
            "it is held, because the next backup was far smaller",
            "If no data is missing, run `valkeyctl backup release` first.",
        )
    usable = [one for one in listing.backups if one.series == own_series and not one.name.endswith(SAFETY_SUFFIX)]
    remaining = [one for one in usable if one.name != name]
    if usable and not remaining:
        raise _refused(name, "it is the instance's only backup", "Run `valkeyctl backup create` first.")
    return backup, remaining


def _refused(name: str, cause: str, remedy: str) -> PermanentError:
    return PermanentError(f"backup {name} cannot be deleted", cause=cause, remedy=remedy)


def _in_place_of(deleted: LastBackup, previous: Manifest) -> LastBackup:
    """Return the record of `previous`. A standby's backup is older than its start, so it never becomes fresher."""
    record = previous.as_last_backup()
    return replace(record, time=deleted.time) if deleted.timestamp < record.timestamp else record
