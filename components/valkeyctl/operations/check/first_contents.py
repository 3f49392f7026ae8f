"""The check that keeps a lost instance from starting again without its data (ADR 8)."""

from collections.abc import Mapping

from valkeyctl.backup.manifest import start_time_of
from valkeyctl.backup.names import LATEST
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.status import (
    InstanceStatus,
)
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.engine import Engine
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.steps.backup.commands import Backups, describe_contents

_MAX_LISTED_BACKUPS = 3


def has_never_had_data(status: InstanceStatus | None, *, formed: bool) -> bool:
    """Return whether neither a client nor a bootstrap can have written a key. `formed` is from Pulumi's state."""
    if status is None or (formed and not status.original):
        return False
    is_pending = status.bootstrap is not None and status.bootstrap.is_preparing
    return not status.formed or (is_pending and not status.finished)


def check_first_contents(desired: AssignmentInputs, api: Api, engine: Engine, *, is_lost: bool) -> None:
    """Refuse to start a recreated instance empty, or from an origin that is older than its backups. Changes no data.

    This runs before the agents get a desired state, so a refused instance accepts no write and takes no backup (ADR 8).

    Args:
        is_lost: Whether Pulumi's state records that the instance has been Ready. In a new stack, only the backups
            reveal that.

    Raises:
        ChangeRefusedError: Earlier data would be abandoned, and that has no consent.
        JobError, BackupNotConfiguredError, KubeError: The backups cannot be listed.
    """
    spec = desired.bootstrap
    location = desired.backup_location
    restores_own_latest = spec is not None and spec.backup == LATEST and spec.location == location
    if desired.published().source is not None or restores_own_latest:
        return
    backups = _earlier_backups(desired, api, engine) if location else {}
    if spec is None:
        outcome = "start empty"
        expects_data = location or desired.persistent or desired.previous_bootstrap.completed
        is_loss = bool(backups or (is_lost and expects_data))
    else:
        outcome = f"be filled from {spec.origin}"
        is_loss = bool(backups) and list(backups)[-1] != spec.backup
    if not is_loss:
        return
    cause = _describe_backups(backups, location)
    consent = desired.consent_to(Loss.IGNORED_BACKUPS, f"{outcome} instead of {max(backups, default='')}")
    # A new `bootstrap` shows that the user has chosen the contents. One that was in the spec before the loss does not,
    # because the instance may have taken newer backups since.
    if consent.is_given or (spec is not None and spec.origin != desired.previous_bootstrap.requested):
        engine.warn(f"{desired.instance} existed before, and will {outcome}: {cause}")
        return
    restore = "`bootstrap: {backup: {name: <backup>}}`" if backups else "`bootstrap` to a copy of the data"
    raise ChangeRefusedError(
        f"the instance existed before, and would {outcome}",
        where=desired.instance,
        cause=cause,
        remedy=f"To restore it, set {restore} and run `pulumi up`. To let it {outcome}, set {consent.line}. "
        "See docs/how-to/restore.md#recover-a-lost-namespace.",
    )


def _earlier_backups(desired: AssignmentInputs, api: Api, engine: Engine) -> dict[str, str]:
    """Return the contents of each backup that may be the instance's, by name and oldest first. Runs a Job.

    If there is none, warns of the backups that the instance may have taken in another namespace.
    """
    names = (desired.namespace, desired.instance)
    listing = Backups(api, *names, engine).list()
    # An incomplete or misdated backup also shows that the instance had data. Neither counts as the newest.
    listed = [*listing.get("excluded", ()), *listing["backups"]]
    backups = {
        backup["name"]: describe_contents(backup["keys"], backup["sizeBytes"])
        for backup in listed
        if (backup["namespace"], backup["instance"]) == names
    }
    namesakes = {backup["namespace"]: backup["name"] for backup in listed if backup["instance"] == desired.instance}
    if namesakes and not backups and desired.bootstrap is None:
        found = sorted((f"{name} of {other}/{desired.instance}" for other, name in namesakes.items()), reverse=True)
        engine.warn(
            f"{desired.instance} starts empty, although {desired.backup_location} has backups from another namespace: "
            f"{', '.join(found[:_MAX_LISTED_BACKUPS])}. If it has moved, name its backup in `bootstrap.backup.name`."
        )
    # Only the name shows the age of an unreadable backup. The Job has logged a warning with the cause.
    newest = max(filter(start_time_of, backups), default="")
    return backups | {name: "unreadable" for name in listing["unreadable"] if name > newest}


def _describe_backups(backups: Mapping[str, str], location: str) -> str:
    if not backups:
        no_backup = f", and {location} has no backup of it" if location else ""
        return f"its Pods and volumes are gone{no_backup}"
    newest = ", ".join(f"{name} ({backups[name]})" for name in reversed(list(backups)[-_MAX_LISTED_BACKUPS:]))
    return f"its newest backups in {location} are {newest}"
