"""The interim spec of an update whose rollout cannot run under the final one (ADR 32).

An update first rolls out under the interim spec, and then reconciles to the final one. The two differ in three cases:

- With `replicas: 0`, each shard has a temporary replica, which serves while the only Pod is replaced.
- A shard with one replica and no persisted data has a second, temporary one. See `extra_copy`.
- An instance that is getting its volumes does not count as persistent until every member has one.

All follow from the live objects, so a killed update resumes, and a reverted one finds its way back. The functions
that send requests raise KubeError.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace

from valkeyctl.dataplane.connection.tls import verify_certificates
from valkeyctl.dataplane.errors import ChangeRefusedError
from valkeyctl.dataplane.model import Member, join_names, pod_name
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.api.objects import Object, terminating
from valkeyctl.kube.api.quantity import quantity
from valkeyctl.kube.labels import INSTANCE_LABEL, OWNER_ANNOTATION, RECLAIM_ANNOTATION, instance_labels, pod_host
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import PodState, VolumeChange
from valkeyctl.kube.pods.volumes import TEMPORARY, Claim, claim_name, create_claim, read_claims
from valkeyctl.kube.pods.workloads import name_of, shard_of, storage_of
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.kube.secrets import read_certificates
from valkeyctl.operations.pods.repair import is_temporary
from valkeyctl.operations.props import AssignmentInputs, InstanceRef
from valkeyctl.operations.session import read_published_state

_STOP_TIMEOUT_S = 30.0
_POLL_S = 0.25
#: The remedy for a temporary replica that cannot start or synchronize.
IN_PLACE_REMEDY = "To restart the Pods without a temporary replica instead, set `allowDowntime: true`."


def interim_spec(
    desired: AssignmentInputs, pods: Collection[PodState], *, formed: bool, is_resumed: bool
) -> AssignmentInputs:
    """Return the spec under which `pods` must be replaced, without any extra copy. It may be `desired`. Pure.

    `is_resumed` is whether an earlier update has left temporary replicas.
    """
    interim = desired
    if any(pod.volume_change is VolumeChange.ADD for pod in pods):
        interim = replace(interim, persistent=False)
    if is_resumed:
        needs_replica = is_unfinished(pods)
    else:
        needs_replica = any(
            pod.volume_change is VolumeChange.REPLACE or (pod.server_running and not pod.terminating)
            for pod in filter(is_due, pods)
        )
    if desired.may_add_replica and formed and needs_replica:
        interim = with_temporary_replica(interim)
    return interim


def is_due(pod: PodState) -> bool:
    """Return whether the rollout will replace the Pod, even if the controller has not observed the template yet."""
    return pod.revision != pod.template_revision or pod.needs_replacement


def is_unfinished(pods: Collection[PodState]) -> bool:
    """Return whether the permanent members' `pods` still need the temporary replicas, which may have the only data."""
    return any(is_due(pod) or pod.terminating or not pod.ready for pod in pods)


def has_extra_copy(api: Api, ref: InstanceRef) -> bool:
    """Return whether an update has added extra copies, and none has removed them."""
    published = read_published_state(api, ref)
    return published is not None and published.has_extra_copy


def has_temporary_replica(status: InstanceStatus | None) -> bool:
    """Return whether an update has added temporary replicas, and none has removed them."""
    return status is not None and status.desired is not None and status.desired.has_temporary_replica


def with_temporary_replica(desired: AssignmentInputs) -> AssignmentInputs:
    """Return the spec with one replica per shard, under which no primary moves except for the rollout."""
    return replace(_without_placement(desired), replicas=1, has_temporary_replica=True)


def with_extra_copy(desired: AssignmentInputs) -> AssignmentInputs:
    """Return the spec with two replicas per shard, under which no primary moves except for the rollout."""
    base = _without_placement(desired) if desired.replicas else with_temporary_replica(desired)
    return replace(base, replicas=EXTRA_ORDINAL, has_extra_copy=True)


def with_remaining_replicas(desired: AssignmentInputs, api: Api, status: InstanceStatus | None) -> AssignmentInputs:
    """Return the spec with the temporary replicas that an unfinished update has left, if any. Read-only."""
    if desired.replicas < EXTRA_ORDINAL and has_extra_copy(api, desired.ref):
        return with_extra_copy(desired)
    if not desired.replicas and has_temporary_replica(status):
        return with_temporary_replica(desired)
    return desired


def _without_placement(desired: AssignmentInputs) -> AssignmentInputs:
    cluster = desired.cluster and replace(desired.cluster, spread_primaries=(), automatic_switchover=False)
    return replace(desired, cluster=cluster)


def refuse_retained_claims(names: Collection[str], claims: Mapping[str, Claim], namespace: str) -> None:
    """Raise ChangeRefusedError if the existing `claims` have a retained PVC with a temporary replica's name. Pure."""
    if stale := sorted(name for name in names if name in claims and not claims[name].temporary):
        raise ChangeRefusedError(
            f"cannot add a temporary replica on PVC {join_names(stale)}",
            where="replicas",
            cause="it was retained from a former replica, and its data would be overwritten",
            remedy=f"Run `kubectl -n {namespace} delete pvc {' '.join(stale)}`. {IN_PLACE_REMEDY}",
        )


def certificate_obstacle(desired: AssignmentInputs, api: Api, names: Collection[str]) -> str:
    """Return why the temporary Pods with these names could not use the instance's certificate, or "". Read-only."""
    if secret := (desired.credentials or {}).get("tls"):
        hosts = [pod_host(desired.instance, desired.namespace, name, desired.cluster_domain) for name in names]
        with suppress(SecretMissingError):  # The update that is being previewed may create it.
            if missing := verify_certificates(read_certificates(api, desired.namespace, secret), hosts).missing_names:
                return f"the certificate in Secret {secret} is not valid for {min(missing)}"
    return ""


def create_temporary_claims(desired: AssignmentInputs, discovery: MemberDiscovery) -> None:
    """Create the PVCs of the temporary replicas, which the controller would create without a mark. Idempotent."""
    if not desired.temporary_members:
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
            for member in desired.temporary_members:
                if member.shard == shard:
                    create_claim(discovery.api, desired.namespace, _claim_metadata(desired, member), storage)


def _claim_metadata(desired: AssignmentInputs, member: Member) -> Object:
    return {
        "name": claim_name(pod_name(desired.instance, member)),
        "labels": instance_labels(desired.instance, desired.architecture),
        "annotations": {OWNER_ANNOTATION: desired.owner, RECLAIM_ANNOTATION: TEMPORARY},
    }


def clean_up_temporary_replicas(desired: AssignmentInputs, discovery: MemberDiscovery, operation: Operation) -> None:
    """Wait briefly until the Pods of the former temporary replicas are gone, and delete their PVCs. Idempotent."""
    api = discovery.api
    poll = Poll("the temporary Pods to stop", _STOP_TIMEOUT_S, _POLL_S, operation)
    poll.until(lambda: not any(is_temporary(pod) and terminating(pod) for pod in discovery.pods()))
    in_use = {claim_name(pod_name(desired.instance, member)) for member in desired.members}
    for claim in read_claims(api, desired.namespace).values():
        if claim.temporary and claim.labels.get(INSTANCE_LABEL) == desired.instance and claim.name not in in_use:
            api.delete(claim.path, uid=claim.uid)
