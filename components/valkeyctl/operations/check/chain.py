"""The checks of `Preflight` in their order, with the phases in which each of them runs.

A refusal must come from `Preflight`, because Pulumi writes the instance's other resources as soon as it has passed.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from enum import Flag, auto
from typing import Any, NamedTuple

from valkeyctl.kube.pods.volumes import Claim
from valkeyctl.kube.records.serialization import encode
from valkeyctl.operations.check import (
    checks,
    conflicts,
    immutable,
    loadable,
    lost,
    memory,
    mutations,
    neighbors,
    open_users,
    overrides,
    pod_templates,
    port_forward,
    prefetch,
    quota,
    retention,
    temporary_replicas,
)
from valkeyctl.operations.check.network import client_auth, restricted_ingress, sentinel_tls, tls
from valkeyctl.operations.check.persistence import deleted_claims, retained_data, storage, volumes
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.inputs.session import reading_once
from valkeyctl.operations.observe.temporary_replicas import has_leftover_copies
from valkeyctl.operations.steps import added_selector
from valkeyctl.operations.steps.auth import secret_distribution, secret_switch
from valkeyctl.operations.steps.manual_changes import plan_reverts, refuse_ignored_insertions


class Phase(Flag):
    """A call of the provider. `check` runs in a preview too, and is partial while an input is unknown."""

    PARTIAL_CHECK = auto()
    CHECK = auto()
    CREATE = auto()
    UPDATE = auto()


class Check(NamedTuple):
    """A read-only function that raises a ValkeyctlError to refuse the change.

    Attributes:
        needs_servers: Whether a standalone set of Sentinels skips it.
    """

    run: Callable[[Change], None]
    phases: Phase
    needs_servers: bool = False


PARTIAL_CHECK, CHECK, CREATE, UPDATE = Phase

#: The checks that the instance exists where the inputs say, and belongs to this stack.
IDENTITY_CHECKS = (
    Check(immutable.refuse_move, PARTIAL_CHECK | CHECK),
    Check(immutable.refuse_unaliased_claims, PARTIAL_CHECK | CHECK),
    Check(immutable.refuse_replaced_provider, PARTIAL_CHECK | CHECK),
    Check(immutable.refuse_workload_kind_change, PARTIAL_CHECK | CHECK),
    Check(immutable.refuse_access_change, PARTIAL_CHECK | CHECK),
    Check(lost.refuse_lost_instance, UPDATE),
    # `create` and `update` repeat the checks of what another writer may have changed since `check`.
    Check(checks.check_platform, CHECK | CREATE | UPDATE),
    Check(prefetch.prefetch_for_checks, CHECK, needs_servers=True),
    Check(checks.refuse_foreign_objects, CHECK | CREATE | UPDATE),
    Check(immutable.refuse_kubernetes_cluster_change, CHECK),
    Check(neighbors.check_selectors, CHECK),
    Check(tls.refuse_issuer_change, CHECK),
    Check(client_auth.refuse_ca_change, CHECK),
)
#: The checks that the change is safe. They depend on whether it has a downtime.
SAFETY_CHECKS = (
    Check(port_forward.require_permission, CHECK),  # Before the checks that query the servers.
    Check(overrides.warn_of_overrides, PARTIAL_CHECK | CHECK, needs_servers=True),
    Check(overrides.refuse_conflicts, CHECK | CREATE | UPDATE, needs_servers=True),
    Check(immutable.refuse_topology_change, CHECK, needs_servers=True),  # Before the volumes, whose fix would not help.
    Check(immutable.refuse_primary_name_change, CHECK, needs_servers=True),
    Check(checks.refuse_orphan_removal, CHECK),  # Before the checks that treat orphaned Pods as missing.
    Check(storage.refuse_mismatch_with_existing, CHECK),
    Check(checks.warn_of_adoption, CHECK),
    Check(deleted_claims.refuse_unless_movable, CHECK | CREATE | UPDATE, needs_servers=True),
    Check(deleted_claims.warn_of_deleted_claims, CHECK),
    Check(volumes.refuse_stale_claims, CHECK),
    Check(retained_data.refuse_bootstrap, CHECK, needs_servers=True),
    Check(volumes.refuse_unsafe_plans, CHECK),
    Check(volumes.warn_of_unused_claims, CHECK, needs_servers=True),
    Check(temporary_replicas.check_obstacles, CHECK),
    Check(checks.check_source, CHECK, needs_servers=True),
    Check(checks.refuse_unsafe_changes, CHECK, needs_servers=True),
    Check(checks.refuse_downgrade, CHECK, needs_servers=True),
    Check(loadable.refuse_unloadable_data, CHECK, needs_servers=True),  # `prepare_data` repeats it.
    Check(memory.check_lower_memory, CHECK, needs_servers=True),
    Check(retention.refuse_shorter_retention, CHECK, needs_servers=True),
    Check(tls.check_own_certificate, CHECK | CREATE | UPDATE),
    Check(client_auth.check_client_cas, CHECK | CREATE | UPDATE),
    Check(client_auth.refuse_valid_certificates, CHECK, needs_servers=True),
    Check(sentinel_tls.check_sentinel_tls, CHECK),
    Check(secret_switch.check, CHECK | CREATE | UPDATE, needs_servers=True),
    Check(checks.check_user_secrets, CHECK | CREATE | UPDATE),
    Check(open_users.preview_open_users, PARTIAL_CHECK | CHECK),
    Check(checks.warn_of_newlines, CHECK, needs_servers=True),
    Check(secret_distribution.check, CHECK | CREATE | UPDATE),
    Check(restricted_ingress.refuse_widening, CHECK),
    Check(added_selector.check, CHECK),
    Check(refuse_ignored_insertions, CHECK),
    Check(storage.warn_of_missing_classes, CHECK),
    Check(storage.warn_of_unfinished_expansions, CHECK),
    Check(pod_templates.check_pod_templates, CHECK),
    Check(pod_templates.require_priority_classes, CREATE | UPDATE),
    Check(quota.refuse_growth_beyond_quota, CHECK),
)


class CheckResults(NamedTuple):
    """What the checks have observed: further inputs of `Preflight`, and the PVCs that it will mark as outdated."""

    inputs: Mapping[str, Any]
    has_downtime: bool
    outdated_claims: Sequence[Claim]


def run(phase: Phase, change: Change, rows: Sequence[Check] = (*IDENTITY_CHECKS, *SAFETY_CHECKS)) -> None:
    """Run the checks of one phase, in order. Read-only. Raises the error of the first that fails."""
    for row in rows:
        if phase in row.phases and (change.new.has_servers or not row.needs_servers):
            row.run(change)


@reading_once()
def check(change: Change) -> CheckResults | None:
    """Run the checks, and return what they observe, or None after a partial check. Read-only."""
    change = replace(change, is_planning=True)
    if change.new.unknown - {"provider_id", "job_templates", "open_ingress", "retention"}:
        run(PARTIAL_CHECK, change)
        return None
    run(CHECK, change, IDENTITY_CHECKS)
    change = conflicts.with_downtime(change)
    run(CHECK, change, SAFETY_CHECKS)
    observed = {
        "credentials_until_downtime": change.new.credentials_until_downtime,
        "has_leftover_copies": change.new.has_servers and has_leftover_copies(change.new.api, change.new),
        "larger_claims": storage.larger_claims(change),
        "mutations": mutations.find_mutations(change),
        "restricted_endpoints": pod_templates.check_restricted_endpoints(change.new),
        "retention": encode(retention.remembered_retention(change)),
        "reverts": plan_reverts(change),
    }
    return CheckResults(
        inputs={key: value for key, value in observed.items() if value},
        has_downtime=change.new.credentials_until_downtime is not None,
        outdated_claims=volumes.replaced_claims(change),
    )
