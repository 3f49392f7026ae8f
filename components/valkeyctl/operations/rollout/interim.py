"""The interim spec of an update whose rollout cannot run under the final one (ADR 32).

An update first rolls out under the interim spec, and then reconciles to the final one. The two differ in two cases:

- With `replicas: 0`, each shard has a temporary replica, which serves while the only Pod is replaced.
- An instance that is getting its volumes does not count as persistent until every member has one.

Both follow from the live objects, so a killed update resumes, and a reverted one finds its way back. The functions
that send requests raise KubeError.
"""

from __future__ import annotations

from dataclasses import replace

from valkeyctl.dataplane.model import Member, pod_name
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import INSTANCE_LABEL, OWNER_ANNOTATION, RECLAIM_ANNOTATION, instance_labels
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import VolumeChange
from valkeyctl.kube.pods.volumes import TEMPORARY, claim_name, create_claim, read_claims
from valkeyctl.kube.pods.workloads import name_of, shard_of, storage_of
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.props import AssignmentInputs
from valkeyctl.operations.rollout.volumes import VolumeReplacer

#: The remedy for a temporary replica that cannot start or synchronize.
IN_PLACE_REMEDY = "To restart the Pods without a temporary replica instead, set `allowDowntime: true`."


def interim_spec(
    desired: AssignmentInputs, discovery: MemberDiscovery, status: InstanceStatus | None, *, formed: bool
) -> AssignmentInputs | None:
    """Return the spec under which the Pods must be replaced, or None if `desired` will do. Read-only."""
    may_add_replica = desired.may_add_replica and formed
    if not (may_add_replica or desired.persistent):
        return None
    states = VolumeReplacer(discovery, desired.volumes).read_pods(desired.members)
    interim = desired
    if any(pod.volume_change is VolumeChange.ADD for pod in states):
        interim = replace(interim, persistent=False)
    # The revision is compared directly, because the controller may not have observed the new template yet.
    outdated = [pod for pod in states if pod.revision != pod.template_revision or pod.needs_replacement]
    if has_temporary_replica(status):
        # The temporary replica may be the primary, so it stays until the member that remains can take over.
        needs_replica = bool(outdated) or not all(pod.ready for pod in states)
    else:
        needs_replica = any(
            pod.volume_change is VolumeChange.REPLACE or (pod.server_running and not pod.terminating)
            for pod in outdated
        )
    if may_add_replica and needs_replica:
        interim = with_temporary_replica(interim)
    return None if interim is desired else interim


def has_temporary_replica(status: InstanceStatus | None) -> bool:
    """Return whether an update has added temporary replicas, and none has removed them."""
    return status is not None and status.desired is not None and status.desired.has_temporary_replica


def with_temporary_replica(desired: AssignmentInputs) -> AssignmentInputs:
    """Return the spec with one replica per shard, under which no primary moves except for the rollout."""
    cluster = desired.cluster and replace(desired.cluster, spread_primaries=(), automatic_switchover=False)
    return replace(desired, replicas=1, has_temporary_replica=True, cluster=cluster)


def create_temporary_claims(desired: AssignmentInputs, discovery: MemberDiscovery) -> None:
    """Create the PVCs of the temporary replicas, which the controller would create without a mark. Idempotent."""
    if not desired.has_temporary_replica:
        return
    claims = read_claims(discovery.api, desired.namespace)
    for workload in discovery.workloads():
        shard = shard_of(name_of(workload), desired.instance)
        storage = desired.volumes if desired.volumes and desired.volumes.size else storage_of(workload)
        if storage.size and shard is not None and shard < desired.shards:
            # An autoscaler may have expanded the member's own volume, because the data needs that.
            own = claims.get(claim_name(pod_name(desired.instance, Member(shard, 0))))
            if own is not None and not own.is_replaced_by(storage):
                storage = replace(storage, size=max(storage.size, own.size, key=quantity))
            metadata = {
                "name": claim_name(pod_name(desired.instance, Member(shard, 1))),
                "labels": instance_labels(desired.instance, desired.architecture),
                "annotations": {OWNER_ANNOTATION: desired.owner, RECLAIM_ANNOTATION: TEMPORARY},
            }
            create_claim(discovery.api, desired.namespace, metadata, storage)


def delete_temporary_claims(api: Api, namespace: str, instance: str) -> None:
    """Delete the PVCs of an instance's former temporary replicas. Idempotent."""
    for claim in read_claims(api, namespace).values():
        if claim.temporary and claim.labels.get(INSTANCE_LABEL) == instance:
            api.delete(claim.path, uid=claim.uid)
