"""The names of backups and of the Jobs' settings, which the program and the command line use without the Jobs' code."""

from enum import StrEnum


class ViaFile(StrEnum):
    """The servers that save their snapshot to a file instead of forking. A full emptyDir can get a Pod evicted."""

    NONE = "none"
    REPLICAS = "replicas"
    ALL = "all"


class BackupKind(StrEnum):
    """The reason for a backup. Only scheduled backups count toward `retention`."""

    SCHEDULED = "Scheduled"
    ON_DEMAND = "OnDemand"
    BEFORE_UPGRADE = "BeforeUpgrade"
    BEFORE_RESTORE = "BeforeRestore"


#: The days for which a backup that is not scheduled is kept, unless its Job is given another time.
KEEP_DAYS = 30
#: The name that selects the newest backup.
LATEST = "latest"
#: Ends the name of the backup that precedes a restore in place. Such a backup is never `LATEST`.
SAFETY_SUFFIX = "-before-restore"
#: The Job's option for a location that the spec names as the origin. Only there can `LATEST` be of another instance.
ANY_INSTANCE_OPTION = "--any-instance"
#: The Job's option for an instance that has `rdb-version-check relaxed`.
RELAXED_OPTION = "--relaxed-version-check"
#: The option of the bootstrap Job that names a source in the same stack, which the cutover fences.
SOURCE_INSTANCE_OPTION = "--source-instance"
NAME_PATTERN = r"\d{8}-\d{6}-[0-9a-f]{4}"

#: The environment variable with the percentage by which a backup may be smaller than its predecessor, and its default.
SHRINK_VARIABLE = "BACKUP_MAX_SHRINK_PERCENT"
MAX_SHRINK_PERCENT = 50
#: The environment variable with the `ViaFile` of an instance whose servers have no room for a fork.
VIA_FILE_VARIABLE = "BACKUP_VIA_FILE"
#: The environment variable with the name of the Pod's Job.
JOB_NAME_VARIABLE = "JOB_NAME"
#: The environment variable that makes a Job record a successful verification in the instance's status.
RECORD_VARIABLE = "BACKUP_RECORD_VERIFICATION"
#: The environment variables with an access key, which are also the default keys of `credentialsSecret`.
KEY_ID_VARIABLE = "AWS_ACCESS_KEY_ID"
SECRET_KEY_VARIABLE = "AWS_SECRET_ACCESS_KEY"  # noqa: S105 - a name
#: The default keys of `credentialsSecret` for Azure Blob Storage and Google Cloud Storage.
AZURE_KEY = "AZURE_STORAGE_KEY"
GCS_KEY = "key.json"


def storage_url(root: str, path: str | None, namespace: str, instance: str) -> str:
    """Return the location of the spec's `path` below `root`. None selects the default path."""
    return f"{root}/{f'{namespace}/{instance}' if path is None else path.strip('/')}".rstrip("/")
