"""The changes to Kubernetes objects that must precede Pulumi's own writes."""

from valkeyctl.kube.labels import OUTDATED_ANNOTATION
from valkeyctl.kube.leases.reconcile import ensure_lease
from valkeyctl.kube.ownership import (
    ObjectRef,
    delete_owned,
    release_fields,
    replace_added_metadata,
    wait_for_deletion,
)
from valkeyctl.kube.pods.workloads import shard_of
from valkeyctl.kube.records.desired_state import ensure_desired_state
from valkeyctl.kube.records.lockout import write_lockout
from valkeyctl.kube.records.status import ORIGINAL_STATUS, ensure_status, read_status
from valkeyctl.kube.retained_state import read_retained_state
from valkeyctl.operations.check.immutable import workloads_of_other_kind
from valkeyctl.operations.check.lost import existing_workloads, has_no_data
from valkeyctl.operations.check.persistence.deleted_claims import deleted_claim_names, deleted_claims
from valkeyctl.operations.check.persistence.volumes import plan_volumes
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.steps.pods.deleted_claims import retain_volumes


def wait_for_terminating(change: Change) -> None:
    """Wait until the terminating objects are gone, such as after a recent scale-in or destroy.

    Also waits for workloads of another `workloadType`, whose Pods have the same host names as the new ones. A PVC
    that a Pod still uses is left to the rollout.
    """
    new = change.new
    in_use = {ObjectRef("v1", "PersistentVolumeClaim", name) for name in deleted_claim_names(change)}
    found = {key: item for key, item in change.found.items() if key not in in_use}
    wait_for_deletion(new.api, new.namespace, {**found, **workloads_of_other_kind(new)}, change.engine)


def retain_deleted_volumes(change: Change) -> None:
    """Apply `reclaimPolicy: Retain` to the volumes of deleted PVCs, in case the update fails later. Idempotent."""
    if change.new.storage.retain:
        retain_volumes(change.new.retrying_api, deleted_claims(change, for_sentinels=False).values(), change.engine)


def update_added_metadata(change: Change) -> None:
    """Apply changed `labels` and `annotations` to the existing objects. Idempotent.

    A new admission policy may reject every write to an object that lacks a required label, so this write comes first.
    It also covers Pulumi's own objects, because Pulumi patches their field managers before it applies the new labels.
    """
    old = change.old
    new = change.new
    if old.added_metadata != new.added_metadata:
        api = new.retrying_api
        replace_added_metadata(api, new.namespace, change.found, new.owners, old.added_metadata)


def release_field_managers(change: Change) -> None:
    """Let Pulumi write objects that exist but are not in its state. Idempotent.

    Their fields still belong to the field managers of the earlier state, which would cause server-side apply conflicts.
    """
    new = change.new
    if not change.is_in_state:
        release_fields(new.retrying_api, new.namespace, change.found)


def delete_replaced_budgets(change: Change) -> None:
    """Delete the PodDisruptionBudgets of the previous `podDisruptionBudget.mode`. Idempotent.

    Kubernetes refuses to evict a Pod that two budgets select, and Pulumi would delete these only after the rollout.
    With `Disabled`, the second budget is the user's own. The budgets of shards that are being removed are kept.
    """
    new = change.new
    before, after = ({item for item in one.objects if item.kind == "PodDisruptionBudget"} for one in (change.old, new))
    keeps_shard_mode = any(shard_of(item.name, new.instance) is not None for item in before & after)
    if before - after and not keeps_shard_mode:
        delete_owned(new.retrying_api, new.namespace, before - after, new.owners)


def ensure_shared_objects(change: Change) -> None:
    """Create the status ConfigMap, the desired-state ConfigMap and the Lease if they are missing. Idempotent.

    If the instance is recreated on retained PVCs, the status is restored from their annotations. If it is about to be
    filled, its first Pods start with clients locked out.
    """
    new = change.new
    api = new.retrying_api
    architecture = new.architecture
    status_missing = read_status(api, new.namespace, new.instance) is None
    retained = read_retained_state(api, new.namespace, [claim.name for claim in new.claims]) if status_missing else None
    initial = ORIGINAL_STATUS if status_missing and has_no_data(new) else retained
    ensure_status(api, new.namespace, new.instance, new.owner, architecture=architecture, initial=initial)
    for ensure in (ensure_desired_state, ensure_lease):
        ensure(api, new.namespace, new.instance, new.owner, architecture=architecture)
    if (new.has_bootstrap or retained) and not existing_workloads(api, new):
        status = read_status(api, new.namespace, new.instance)
        if status is None or not status.formed or status.incomplete_bootstrap:
            write_lockout(api, new.namespace, new.instance, locked=True)


def mark_outdated(change: Change) -> None:
    """Annotate each PVC that the rollout must replace. Idempotent.

    The other PVCs lose the annotation, which they have if an earlier change was reverted.
    """
    api = change.new.retrying_api
    for plan in plan_volumes(change):
        for claim in plan.claims:
            mark = str(plan.after) if claim in plan.outdated else None
            api.merge(claim.path, {"metadata": {"annotations": {OUTDATED_ANNOTATION: mark}}})
