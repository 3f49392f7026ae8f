"""`valkeyctl backup restore-keys`: its refusals, its question, its entry in the history, and its result."""

from collections.abc import Mapping
from typing import Any

from valkeyctl.backup.names import LATEST
from valkeyctl.cli.backup.backups import backups_with_progress
from valkeyctl.cli.confirmation import confirm
from valkeyctl.cli.load.slow_log import escape
from valkeyctl.cli.lookup import FoundInstance
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.progress import format_bytes
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.labels import restore_keys_name
from valkeyctl.kube.records.history import EntryKind, HistoryEntry, append_history
from valkeyctl.operations.steps.backup.commands import Backups, KeySelection, require_template


def restore_keys(found: FoundInstance, keys: KeySelection, *, dry_run: bool, yes: bool) -> Mapping[str, Any]:
    """Restore the keys once the user has agreed, or count them. Returns the Job's result. Raises ValkeyctlError."""
    _require_primary(found)
    require_template(found.api, found.namespace, found.instance, restore_keys_name(found.instance))
    origin = "its latest backup" if keys.backup == LATEST else f"backup {keys.backup}"
    what = f"keys that match '{escape(keys.pattern)}'"
    if not dry_run:
        existing = "will be OVERWRITTEN, and their current values are lost" if keys.overwrite else "are left alone"
        eviction = " A full cache makes room for them, so other keys may be EVICTED." if keys.allow_eviction else ""
        confirm(
            f"{found.namespace}/{found.instance} will get the {what} from {origin}, in every database. "
            f"Those that exist {existing}.{eviction}",
            yes=yes,
        )
    with backups_with_progress(found.api, found.namespace, found.instance) as backups:
        if dry_run:
            return _run_job(backups, keys, dry_run=True)
        # The Job outlives a command that is killed or loses its connection.
        verb = "overwrite" if keys.overwrite else "restore"
        _record(found, f"began to {verb} the {what} from {origin}", backups.operation)
        result = _run_job(backups, keys, dry_run=False)
        counts = ", ".join(f"{result[name]:,} {name}" for name in ("restored", "overwritten", "kept", "expired"))
        _record(found, f"{what} from backup {result['backup']}: {counts}", backups.operation)
    return result


def _run_job(backups: Backups, keys: KeySelection, *, dry_run: bool) -> Mapping[str, Any]:
    try:
        return backups.restore_keys(keys, dry_run=dry_run)
    except KeyboardInterrupt:
        raise ValkeyctlError(
            "the restore of the keys was interrupted",
            cause="its Job is stopping, and any keys that it has written stay",
            remedy="To finish it, run the command again.",
        ) from None


def _require_primary(found: FoundInstance) -> None:
    if found.desired.paused:
        cause = "the instance is paused"
        remedy = "Remove `paused`, and run `pulumi up`."
    elif found.desired.source is not None:
        cause = "the instance replicates a source, so it accepts no writes"
        remedy = "Restore the keys into the source."
    else:
        return
    raise ValkeyctlError("cannot restore keys", where=found.instance, cause=cause, remedy=remedy)


def _record(found: FoundInstance, message: str, output: Operation) -> None:
    try:
        entry = HistoryEntry(EntryKind.RESTORE, message, found.api.username())
        append_history(found.api, found.namespace, found.instance, entry)
    except KubeError as error:
        output.warn(f"the restore is missing from `valkeyctl history`: {error.problem}")


def describe_restored(result: Mapping[str, Any]) -> str:
    """Format the result of `restore_keys`: a line for each thing that has become of the matching keys."""
    origin = f"backup {result['backup']} of {result['creator']}"
    if not result["matched"]:
        return f"No key in {origin} matches. Check the pattern, or name an earlier backup from `valkeyctl backup list`."
    verb = "would be " if result["dryRun"] else ""
    outcomes = {
        "restored": f"missing, {verb}restored",
        "overwritten": f"existing, {verb}overwritten",
        "kept": f"existing, {verb}left alone",
        "expired": "expired since the backup",
    }
    width = len(f"{result['matched']:,}")
    lines = [f"  {result[name]:>{width},}  {text}" for name, text in outcomes.items() if result[name]]
    size = format_bytes(result["sizeBytes"])
    summary = f"Dry run: nothing was changed. It would write {size}." if result["dryRun"] else f"Wrote {size}."
    return "\n".join((f"The pattern matches {pluralize(result['matched'], 'key')} in {origin}:", *lines, summary))
