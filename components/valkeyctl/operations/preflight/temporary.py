"""The checks and the preview of the temporary replicas that a rollout adds (ADR 32)."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from valkeyctl.dataplane.model import Member, join_names, pod_name
from valkeyctl.kube.pods.volumes import claim_name, read_claims
from valkeyctl.operations.change import Change
from valkeyctl.operations.preflight.tls import check_certificates
from valkeyctl.operations.preflight.volumes import plan_volumes
from valkeyctl.operations.resize.plan import replaces_running_pods
from valkeyctl.operations.rollout.interim import has_temporary_replica, refuse_retained_claims


def temporary_replicas(change: Change) -> list[Member]:
    """Return the temporary replicas that the update will add. Read-only.

    Raises ChangeRefusedError if one would start on a retained PVC.
    """
    old = change.old
    new = change.new
    if not new.may_add_replica:
        return []
    status = new.read_status()
    if status is None or not status.formed or has_temporary_replica(status):
        return []
    running = [member for member in new.discovery() if member.ordinal == 0]
    replaces_volumes = running and any(plan.holds_data and plan.provisions for plan in plan_volumes(change))
    if not replaces_volumes and not replaces_running_pods(new, running):
        return []
    members = [Member(shard, 1) for shard in range(new.shards or 1)]
    claims = read_claims(new.api, new.namespace) if old.storage.size or new.storage.size else {}
    # The PVC of a replica that this update removes is not stale.
    names = {claim_name(pod_name(new.instance, member)) for member in members} - {claim.name for claim in old.claims}
    refuse_retained_claims(names, claims, new.namespace)
    return members


def check_temporary_replicas(change: Change) -> None:
    """Raise ChangeRefusedError if the temporary replicas could not use their PVCs or the certificate. Read-only."""
    tls = change.new.tls
    if temporary_replicas(change) and tls and not tls.issuer:
        names = tuple(name.replace("-0.", "-1.", 1) for name in tls.members)
        check_certificates(change, replace(tls, members=names, services=()))


def describe_temporary_replicas(members: Sequence[Member]) -> str:
    """Return the preview line, or "" if there are no such members."""
    noun = "temporary replicas" if len(members) > 1 else "temporary replica"
    return f"add {noun} {join_names([str(one) for one in members])} for the rollout (full sync)" if members else ""
