"""The checks and steps of `Preflight` in one ordered table, which says in which phases each of them runs.

A refusal must come from `Preflight`, because Pulumi writes the instance's other resources as soon as it has passed.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Flag, auto
from typing import Any, NamedTuple

from valkeyctl.operations.auth import secret_distribution
from valkeyctl.operations.change import Change
from valkeyctl.operations.config import dry_run
from valkeyctl.operations.pause import pause_or_resume
from valkeyctl.operations.preflight import (
    checks,
    conflicts,
    immutable,
    memory,
    pod_templates,
    quota,
    steps,
    storage,
    tls,
    trial,
    volumes,
)
from valkeyctl.operations.scale_in import replicas, shards


class Phase(Flag):
    """A call of the provider. `check` runs in a preview too, and is partial while an input is unknown."""

    PARTIAL_CHECK = auto()
    CHECK = auto()
    CREATE = auto()
    UPDATE = auto()
    DELETE = auto()


class Step(NamedTuple):
    """A check or a step. It raises a ValkeyctlError to stop the chain. Those of a `check` are read-only.

    Attributes:
        needs_servers: Whether a standalone set of Sentinels skips it.
    """

    run: Callable[[Change], None]
    phases: Phase
    needs_servers: bool = False


PARTIAL_CHECK, CHECK, CREATE, UPDATE, DELETE = Phase

CHAIN = (
    Step(immutable.refuse_move, PARTIAL_CHECK | CHECK),
    Step(immutable.refuse_replaced_provider, PARTIAL_CHECK | CHECK),
    Step(immutable.refuse_workload_kind_change, PARTIAL_CHECK | CHECK),
    Step(immutable.refuse_access_change, PARTIAL_CHECK | CHECK),
    Step(steps.refuse_lost_instance, UPDATE),
    # `create` and `update` repeat the checks of what another writer may have changed since `check`.
    Step(checks.check_platform, CHECK | CREATE | UPDATE),
    Step(checks.refuse_foreign_objects, CHECK | CREATE | UPDATE),
    Step(immutable.refuse_kubernetes_cluster_change, CHECK),
    Step(tls.refuse_issuer_change, CHECK),
    Step(conflicts.plan_downtime, CHECK),  # Before the checks that `allowDataLoss` can override, and any `as_pause`.
    Step(immutable.refuse_topology_change, CHECK, needs_servers=True),  # Before the volumes, whose fix would not help.
    Step(checks.refuse_orphan_removal, CHECK),  # Before the checks that treat orphaned Pods as missing.
    Step(storage.refuse_mismatch_with_existing, CHECK),
    Step(checks.warn_of_adoption, CHECK),
    Step(volumes.refuse_stale_claims, CHECK),
    Step(volumes.refuse_unsafe_plans, CHECK),
    Step(trial.check_temporary_replicas, CHECK),
    Step(checks.check_source, CHECK, needs_servers=True),
    Step(checks.refuse_unsafe_changes, CHECK, needs_servers=True),
    Step(checks.refuse_downgrade, CHECK, needs_servers=True),
    Step(memory.check_lower_memory, CHECK, needs_servers=True),
    Step(tls.check_own_certificate, CHECK | CREATE | UPDATE),
    Step(checks.check_user_secrets, CHECK | CREATE | UPDATE),
    Step(checks.warn_of_newlines, CHECK, needs_servers=True),
    Step(secret_distribution.check, CHECK | CREATE | UPDATE),
    Step(storage.warn_of_missing_classes, CHECK),
    Step(pod_templates.check_pod_templates, CHECK),
    Step(quota.refuse_growth_beyond_quota, CHECK, needs_servers=True),
    # The preparation of the first write.
    Step(steps.wait_for_terminating, CREATE | UPDATE),
    Step(steps.update_added_metadata, CREATE | UPDATE),
    Step(steps.release_field_managers, CREATE),
    Step(immutable.refuse_topology_change, CREATE, needs_servers=True),
    Step(steps.delete_replaced_budgets, UPDATE),
    Step(dry_run.dry_run_config, CREATE | UPDATE),
    Step(dry_run.dry_run_sentinel_image, CREATE | UPDATE),
    Step(shards.require_shard_capacity, UPDATE),
    Step(trial.run_trials, UPDATE),
    Step(storage.resize_claims, CREATE),
    Step(steps.ensure_shared_objects, CREATE | UPDATE, needs_servers=True),
    # Switchovers and a pause cannot wait: the workloads are updated next, and they stop Pods regardless of role.
    Step(replicas.prepare_scale_in, UPDATE, needs_servers=True),
    # After the steps that can take long, because only a saved update lets a revert remove the marks.
    Step(volumes.mark_outdated, UPDATE),
    Step(storage.resize_claims, UPDATE),
    Step(pause_or_resume, CREATE | UPDATE, needs_servers=True),
    Step(secret_distribution.release, UPDATE, needs_servers=True),
    # All other resources of the instance are gone by now.
    Step(secret_distribution.delete, DELETE),
    Step(steps.delete_leftovers, DELETE),
    Step(steps.delete_orphans, DELETE),
    Step(steps.delete_shared_objects, DELETE, needs_servers=True),
)


def run(phase: Phase, change: Change) -> None:
    """Run the checks and steps of one phase, in order. Idempotent. Raises the error of the first that fails."""
    change.is_planning = phase in PARTIAL_CHECK | CHECK
    for step in CHAIN:
        if phase in step.phases and (change.new.has_servers or not step.needs_servers):
            step.run(change)


def check(change: Change) -> dict[str, Any] | None:
    """Run the checks, and return the inputs that they observe, or None after a partial check. Read-only."""
    if change.new.unknown - {"provider_id", "job_templates"}:
        run(PARTIAL_CHECK, change)
        return None
    run(CHECK, change)
    observed = {
        "credentials_until_downtime": change.new.credentials_until_downtime,
        "larger_claims": storage.larger_claims(change),
        "mutations": pod_templates.find_mutations(change),
        "restricted_endpoints": pod_templates.check_restricted_endpoints(change.new),
    }
    return {key: value for key, value in observed.items() if value}
