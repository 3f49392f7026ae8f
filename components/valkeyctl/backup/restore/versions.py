"""The versions between which data can be copied. Pure, so that the preview and the Job apply the same rule.

An RDB file and a `DUMP` payload both have the RDB version of their writer. A server rejects a newer one, unless it has
`rdb-version-check relaxed`. Even then, it rejects the types that it does not know. Source: `valkey.conf`.
"""

from collections.abc import Mapping

from valkeyctl.backup.dataset import Dataset
from valkeyctl.backup.report import PermanentError
from valkeyctl.dataplane.info import FIRST_FOREIGN_REDIS, has_newer_rdb_format, minor_version, minor_version_tuple

_FIRST_WITH_RELAXED_CHECK = (8, 1)
_FIRST_WITH_FIELD_TTLS = (9, 0)
_RELAXED = "`config: {rdb-version-check: relaxed}`"


def has_relaxed_check(config: Mapping[str, str]) -> bool:
    """Return whether a server with these directives tries to load a newer RDB format."""
    return config.get("rdb-version-check") == "relaxed"


def require_readable(dataset: Dataset, version: str, *, is_relaxed: bool) -> None:
    """Raise PermanentError if Valkey `version` would reject the dataset. An unknown version on either side passes."""
    product, _, written_by = dataset.server.partition(" ")
    writer = minor_version_tuple(written_by)
    reader = minor_version_tuple(version)
    if writer is None or reader is None:
        return
    is_redis = product == "Redis"
    is_newer = writer >= FIRST_FOREIGN_REDIS if is_redis else has_newer_rdb_format(writer, reader)
    if not is_newer:
        return
    what = f"Valkey {version} cannot read the data of {dataset.server}"
    if dataset.volatile_hashes and (is_redis or reader < _FIRST_WITH_FIELD_TTLS):
        raise PermanentError(
            what,
            cause=f"it cannot decode hashes with field TTLs, and the data has {dataset.volatile_hashes:,}",
            remedy="Remove those TTLs with `HPERSIST`, or delete those hashes, before you copy or back up the data.",
        )
    if not is_relaxed:
        newer_version = '`version: "8.1"` or later, and ' if reader < _FIRST_WITH_RELAXED_CHECK else ""
        raise PermanentError(
            what,
            cause="the data has a newer RDB format",
            remedy=f"Set {newer_version}{_RELAXED} until the copy is complete.",
        )


def downgrade_remedy(running: str, desired: tuple[int, int]) -> str:
    """Return how to get the data of the version `running`, such as "9.1.5", to the older minor version `desired`."""
    keep = f'Set `version: "{minor_version(running)}"` again.'
    copy = f"To return to {desired[0]}.{desired[1]} after that, copy the data to a new instance"
    guide = "See docs/how-to/upgrade.md#return-to-an-older-version."
    if not has_newer_rdb_format(minor_version_tuple(running) or desired, desired):
        return f"{keep} {copy}. {guide}"
    if desired < _FIRST_WITH_RELAXED_CHECK:
        return f"{keep} The oldest version to which you can copy the data is 8.1. {guide}"
    return f"{keep} {copy} with {_RELAXED}. {guide}"
