"""The check that keeps a lost instance from coming back empty, or with outdated data, without consent (ADR 8).

It runs before the agents get a desired state, so a refused instance accepts no write and takes no backup.
"""

from __future__ import annotations

from collections.abc import Mapping

from valkeyctl.backup.manifest import start_time_of
from valkeyctl.backup.names import LATEST
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.backup.commands import Backups, describe_contents
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.preflight.immutable import ChangeRefusedError
from valkeyctl.operations.props import AssignmentInputs

_MAX_LISTED_BACKUPS = 3


def has_never_had_data(status: InstanceStatus | None, *, formed: bool) -> bool:
    """Return whether neither a client nor a bootstrap can have written a key. `formed` is from Pulumi's state."""
    if status is None or (formed and not status.original):
        return False
    is_pending = status.bootstrap is not None and status.bootstrap.is_preparing
    return not status.formed or (is_pending and not status.finished)


def check_first_contents(desired: AssignmentInputs, api: Api, engine: Engine, *, is_lost: bool) -> None:
    """Check that an instance without any data may start with what its spec declares. Changes no data.

    Args:
        is_lost: Whether Pulumi's state records that the instance has been Ready. In a new stack, only the backups
            reveal that.

    Raises:
        ChangeRefusedError: Earlier data would be abandoned, and `allowDataLoss` is not set.
        JobError, BackupNotConfiguredError, KubeError: The backups cannot be listed.
    """
    spec, location = desired.bootstrap, desired.backup_location
    restores_own_latest = spec is not None and spec.backup == LATEST and spec.location == location
    if desired.source is not None or restores_own_latest:
        return
    backups = _earlier_backups(desired, api, engine) if location else {}
    if spec is None:
        outcome = "start empty"
        is_loss = bool(backups or (is_lost and (location or desired.persistent or desired.bootstrapped)))
    else:
        outcome = f"be filled from {spec.origin}"
        is_loss = bool(backups) and list(backups)[-1] != spec.backup
    if not is_loss:
        return
    cause = _describe(backups, location)
    # An origin that was already in the spec before the loss is no decision about the newer backups.
    if desired.allow_data_loss or (spec is not None and spec.origin != desired.previous_origin):
        engine.warn(f"{desired.instance} existed before, and will {outcome}: {cause}")
        return
    restore = "`bootstrap: {backup: {name: latest}}`" if backups else "`bootstrap` to a copy of the data"
    raise ChangeRefusedError(
        f"the instance existed before, and would {outcome}",
        where=desired.instance,
        cause=cause,
        remedy=f"To restore it, set {restore} and run `pulumi up`. To let it {outcome}, set `allowDataLoss: true` for "
        "one run. See docs/how-to/recover-a-namespace.md.",
    )


def _earlier_backups(desired: AssignmentInputs, api: Api, engine: Engine) -> dict[str, str]:
    """Return the contents of each backup that may be the instance's, by name and oldest first. Runs a Job."""
    names = (desired.namespace, desired.instance)
    listing = Backups(api, *names, engine).list()
    backups = {
        backup["name"]: describe_contents(backup["keys"], backup["sizeBytes"])
        for backup in listing["backups"]
        if (backup["namespace"], backup["instance"]) == names or backup["owner"] == desired.owner
    }
    # Only the name shows the age of an unreadable backup. The Job has logged a warning with the cause.
    newest = max(filter(start_time_of, backups), default="")
    return backups | {name: "unreadable" for name in listing["unreadable"] if name > newest}


def _describe(backups: Mapping[str, str], location: str) -> str:
    if not backups:
        return "its Pods and volumes are gone" + (location and f", and {location} has no backup of it")
    newest = ", ".join(f"{name} ({backups[name]})" for name in reversed(list(backups)[-_MAX_LISTED_BACKUPS:]))
    return f"its newest backups in {location} are {newest}"
