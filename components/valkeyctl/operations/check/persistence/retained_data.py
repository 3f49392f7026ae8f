"""The check that `bootstrap` does not meet the data of a destroyed instance, such as a rehearsal of the same move.

Retained PVCs record that their bootstrap is complete, so the new instance would copy nothing, and serve that data.
"""

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import join_names
from valkeyctl.kube.api.objects import owner_of, terminating
from valkeyctl.kube.pods.volumes import claim_name
from valkeyctl.kube.records.bootstrap import BootstrapState
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.check.lost import existing_workloads
from valkeyctl.operations.inputs.change import Change, PreflightInputs, retained_status


def refuse_bootstrap(change: Change) -> None:
    """Raise ChangeRefusedError if an instance with `bootstrap` would start on retained data. Raises KubeError too."""
    new = change.new
    follows = new.source is not None and not new.source.standby
    if not (new.claims and (new.has_bootstrap or follows)):
        return
    earlier = _destroyed_instance(new)
    if earlier is None or (not follows and _will_run(earlier, new.restore_token)):
        return
    if not (names := _claim_names(change)):
        return
    origin = f", which was filled from {earlier.bootstrap.origin}" if earlier.bootstrap else ""
    finish = "finish `pulumi destroy`, and " if earlier.destroying else ""
    in_place = "" if follows else " To replace it and keep the PVCs, set a new `bootstrap.inPlace.token`."
    raise ChangeRefusedError(
        f"the retained PVCs {join_names(names)} already have data, so nothing would be copied",
        where="bootstrap",
        cause=f"they are from an earlier instance {new.instance}{origin}",
        remedy=f"To discard that data, {finish}run `kubectl -n {new.namespace} delete pvc {' '.join(names)}`."
        f"{in_place} To start with that data, remove `bootstrap`.",
    )


def _destroyed_instance(new: PreflightInputs) -> InstanceStatus | None:
    """Return the status of a destroyed instance whose volumes no update has taken over since, or None."""
    status = new.read_status()
    if status is None or status.destroying:
        earlier = status or retained_status(new)
        return earlier if earlier.formed and not existing_workloads(new.api, new) else None
    if status.finished:
        return None
    # An update that failed has created the status from the PVCs. Their annotation stays after they are used again.
    earlier = retained_status(new)
    return earlier if earlier.formed and earlier.bootstrap == status.bootstrap else None


def _will_run(earlier: InstanceStatus, token: str) -> bool:
    """Return whether the Job will fill the instance. It discards existing data only with consent."""
    record = earlier.bootstrap
    if token and (record is None or token not in record.used_tokens):
        return True
    if record is None:
        return earlier.empty
    return token == record.token and (record.is_preparing or record.state is BootstrapState.STARTED)


def _claim_names(change: Change) -> list[str]:
    """Return the members' PVCs that are not being deleted, including those of members that the spec no longer has."""
    new = change.new
    return sorted(
        key.name
        for key, item in change.listed.items()
        if key.kind == "PersistentVolumeClaim"
        and key.name.startswith(claim_name(f"{new.instance}-"))
        and owner_of(item) in new.owners
        and not terminating(item)
    )
