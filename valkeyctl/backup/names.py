"""The names of backups. The command line validates them without loading the storage code."""

#: The name that selects the newest backup.
LATEST = "latest"
#: Ends the name of the backup that precedes a restore in place. Such a backup is never `LATEST`, and never expires.
SAFETY_SUFFIX = "-before-restore"
NAME_PATTERN = r"\d{8}-\d{6}-[0-9a-f]{4}"
