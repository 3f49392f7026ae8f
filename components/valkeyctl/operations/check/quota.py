"""The check that the ResourceQuotas have room for the peak of an update."""

from __future__ import annotations

from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.pods.volumes import claim_name, read_claims
from valkeyctl.operations.check.surge import required_surge
from valkeyctl.operations.check.volumes import replaced_claims
from valkeyctl.operations.inputs.change import Change
from valkeyctl.operations.observe.quota import as_admitted, find_shortfall, usage_of
from valkeyctl.operations.plan.model import Shape


def refuse_growth_beyond_quota(change: Change) -> None:
    """Raise ChangeRefusedError if a quota has no room for the members and the required surge. Read-only.

    The plan omits an optional surge that does not fit. Only warns if the quotas may not be read.
    """
    old = change.old
    new = change.new
    if new.paused or not new.pod_templates:
        return
    surge = required_surge(change)
    peak = Shape(surge).of(new)
    adds_pods = len(peak.members) > old.shards * (1 + old.replicas)
    replaces_volumes = bool(replaced_claims(change))
    may_grow = adds_pods or replaces_volumes or old.workload_revision != new.workload_revision
    if not may_grow or not (pods := new.discovery.pods()):
        return
    claims = read_claims(new.api, new.namespace) if replaces_volumes else {}
    sizes = {name: claim.size for name, claim in claims.items()}
    members = [usage_of(pod["spec"], sizes.get(claim_name(pod["metadata"]["name"]), "")) for pod in pods]
    wanted = usage_of(new.pod_templates[0].template["spec"], new.storage.size if replaces_volumes else "")
    before = usage_of(old.pod_templates[0].template["spec"] if old.pod_templates else {})
    try:
        shortfall = find_shortfall(new.discovery, members, as_admitted(wanted, before, members[0]), peak)
    except ApiForbiddenError as error:
        change.engine.warn(f"skipped the check that the Pods fit into the ResourceQuotas: {error.cause}")
        return
    if shortfall is not None:
        temporary = f"; {surge} per shard would be temporary" if surge else ""
        raise ChangeRefusedError(
            f"ResourceQuota {shortfall.quota} has no room for the update; nothing was changed",
            where=new.instance,
            cause=shortfall.cause + temporary,
            remedy="Raise the quota first, or lower `resources`, `persistence.size` or the number of Pods.",
        )
