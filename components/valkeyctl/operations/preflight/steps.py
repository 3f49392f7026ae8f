"""The steps of `Preflight` that prepare the Kubernetes objects for an update, and that remove what remains of them."""

from __future__ import annotations

from contextlib import suppress

from valkeyctl.dataplane.errors import ChangeRefusedError, ValkeyctlError
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.objects import owner_of, path_of, terminating
from valkeyctl.kube.labels import selector, status_name
from valkeyctl.kube.leases.reconcile import ensure_lease
from valkeyctl.kube.ownership import (
    ObjectRef,
    delete_owned,
    find_objects,
    release_fields,
    replace_added_metadata,
    wait_for_deletion,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.eviction import delete_pod
from valkeyctl.kube.pods.workloads import kind_of, name_of, shard_of
from valkeyctl.kube.records.desired_state import ensure_desired_state
from valkeyctl.kube.records.lockout import write_lockout
from valkeyctl.kube.records.status import ORIGINAL_STATUS, delete_runtime_objects, ensure_status, read_status
from valkeyctl.operations.change import Change, PreflightInputs
from valkeyctl.operations.preflight.checks import orphans_of
from valkeyctl.operations.preflight.immutable import workloads_of_other_kind
from valkeyctl.operations.props import InstanceRef
from valkeyctl.operations.teardown import read_retained_state, save_retained_state


def wait_for_terminating(change: Change) -> None:
    """Wait until the terminating objects are gone, such as after a recent scale-in or destroy.

    Also waits for workloads of another `workloadType`, whose Pods have the same host names as the new ones.
    """
    new = change.new
    wait_for_deletion(new.api, new.namespace, {**change.found, **workloads_of_other_kind(new)}, change.engine)


def update_added_metadata(change: Change) -> None:
    """Apply changed `labels` and `annotations` to the existing objects. Idempotent.

    This precedes all other writes, which a new admission policy may reject until then. That includes Pulumi's objects,
    because its provider patches their field managers before it applies a change.
    """
    old, new = change.old, change.new
    if old.added_metadata != new.added_metadata:
        api = new.retrying_api
        replace_added_metadata(api, new.namespace, change.found, new.owners, old.added_metadata)


def release_field_managers(change: Change) -> None:
    """Release the fields that Pulumi's field managers from a lost state still own, so that Pulumi can write them."""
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
    api, architecture = new.retrying_api, new.architecture
    status_missing = read_status(api, new.namespace, new.instance) is None
    retained = read_retained_state(api, new.namespace, [claim.name for claim in new.claims]) if status_missing else None
    initial = ORIGINAL_STATUS if status_missing and _has_no_data(new) else retained
    ensure_status(api, new.namespace, new.instance, new.owner, architecture=architecture, initial=initial)
    for ensure in (ensure_desired_state, ensure_lease):
        ensure(api, new.namespace, new.instance, new.owner, architecture=architecture)
    if (new.has_bootstrap or retained) and not _workloads_of(api, new):
        status = read_status(api, new.namespace, new.instance)
        if status is None or not status.formed or status.incomplete_bootstrap:
            write_lockout(api, new.namespace, new.instance, locked=True)


def refuse_lost_instance(change: Change) -> None:
    """Reject the update of an instance whose loss no refresh has recorded."""
    if change.old.lost is False and is_lost(change.new):
        raise ChangeRefusedError(
            "cannot recreate the lost instance",
            where=change.new.instance,
            cause="its objects are gone, but Pulumi's state still has them",
            remedy="Run `pulumi up --refresh`. See docs/how-to/restore.md#recover-a-lost-namespace.",
        )


def is_lost(new: PreflightInputs) -> bool:
    """Return whether the instance's status, Pods and volumes are all gone. False if that cannot be determined."""
    with suppress(ValkeyctlError):  # Other checks report an unreachable API server.
        return new.read_status() is None and _has_no_data(new)
    return False


def _has_no_data(new: PreflightInputs) -> bool:
    """Return whether no workload, Pod or PVC of the instance exists. Raises KubeError."""
    api, claims = new.api, new.claims
    pods = api.items(
        path_of("v1", "pods", new.namespace), {"labelSelector": selector(new.instance)}, metadata_only=True
    )
    return all(map(terminating, pods)) and not _workloads_of(api, new) and not find_objects(api, new.namespace, claims)


def _workloads_of(api: Api, ref: InstanceRef) -> set[ObjectRef]:
    """Return the instance's existing server workloads, whether declared or not. Raises API errors."""
    found = MemberDiscovery(api, ref.namespace, ref.instance).workloads()
    return {ObjectRef("apps/v1", kind_of(item), name_of(item)) for item in found}


def delete_leftovers(change: Change) -> None:
    """Delete the objects that an interrupted run created without recording them in Pulumi's state. Idempotent.

    PVCs are never deleted here, because they may be retained.
    """
    new = change.new
    leftovers = {*new.objects, *(_workloads_of(new.api, new) if new.has_servers else ())} - set(new.claims)
    for item in delete_owned(new.api, new.namespace, leftovers, new.owners):
        change.engine.info(f"deleted {item.kind} {item.name}, left over from an interrupted update")


def delete_orphans(change: Change) -> None:
    """Delete the orphaned Pods of a destroyed instance, unless another stack owns it. Idempotent."""
    new, found = change.new, orphans_of(change.new)
    # Pods have no owner annotation, so the status ConfigMap decides.
    status = new.api.find(path_of("v1", "configmaps", new.namespace, status_name(new.instance))) if found else None
    if status is not None and owner_of(status) not in new.owners:
        return
    for orphan in found:
        delete_pod(new.api, new.namespace, orphan.pod, uid=orphan.uid)
        change.engine.info(f"deleted orphaned Pod {orphan.pod}")


def delete_shared_objects(change: Change) -> None:
    """Save what a recreated instance needs on the retained PVCs, and delete the ConfigMaps and Leases. Idempotent."""
    new = change.new
    save_retained_state(new.api, new.namespace, new.instance, new.owner, [claim.name for claim in new.claims])
    delete_runtime_objects(new.api, new.namespace, new.instance, new.owners)
