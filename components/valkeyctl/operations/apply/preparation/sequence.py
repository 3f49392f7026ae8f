"""The order of the preparations. A preview runs none of them.

The dry runs belong here rather than to the checks, because they start Jobs or send commands to a server.
"""

from valkeyctl.operations.apply.preparation import objects
from valkeyctl.operations.apply.preparation.capacity import dry_run_capacity
from valkeyctl.operations.apply.preparation.expansion import expand_claims
from valkeyctl.operations.apply.preparation.loadable import prepare_data
from valkeyctl.operations.check.immutable import refuse_topology_change
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.steps import added_selector
from valkeyctl.operations.steps.auth import secret_distribution
from valkeyctl.operations.steps.config.agent_image import dry_run_agent_image
from valkeyctl.operations.steps.config.dry_run import dry_run_config, dry_run_sentinel_image
from valkeyctl.operations.steps.manual_changes import release_changed_fields
from valkeyctl.operations.steps.pause import pause_or_resume
from valkeyctl.operations.steps.scale_in.replicas import prepare_scale_in
from valkeyctl.operations.steps.scale_in.shards import require_shard_capacity


def prepare_creation(change: Change) -> None:
    """Prepare a new or adopted instance. Idempotent. Raises the ValkeyctlError of the first step that fails."""
    objects.wait_for_terminating(change)
    objects.update_added_metadata(change)
    objects.release_field_managers(change)
    if change.new.has_servers:
        refuse_topology_change(change)  # Again, now that the terminating objects are gone.

    dry_run_config(change)
    dry_run_sentinel_image(change)
    dry_run_agent_image(change)

    expand_claims(change)
    if change.new.has_servers:
        objects.ensure_shared_objects(change)
        prepare_data(change)
        pause_or_resume(change)


def prepare_update(change: Change) -> None:
    """Prepare an instance for new workloads. Idempotent. Raises the ValkeyctlError of the first step that fails.

    A scale-in or a pause must be prepared here. Pulumi scales the workloads down next, and their controller stops Pods
    regardless of which one is the primary.
    """
    objects.retain_deleted_volumes(change)
    objects.wait_for_terminating(change)
    objects.update_added_metadata(change)

    dry_run_config(change)
    dry_run_sentinel_image(change)
    dry_run_agent_image(change)
    if change.new.cluster is not None:
        require_shard_capacity(change.as_pause, change.new.cluster, change.engine)
    dry_run_capacity(change)

    if change.new.has_servers:
        objects.ensure_shared_objects(change)
        prepare_data(change)
        added_selector.remove(change)  # Before the first switchover.
        prepare_scale_in(change)
    # Mark the PVCs after the slow steps. If the update is killed before Pulumi has saved this resource, a revert shows
    # no change, and would leave the marks in place.
    objects.mark_outdated(change)
    expand_claims(change)
    if change.new.has_servers:
        pause_or_resume(change)
        secret_distribution.release(change)
    release_changed_fields(change)
    # This comes last, so that an update that is refused above leaves the Pods with their PodDisruptionBudget.
    objects.delete_replaced_budgets(change)
