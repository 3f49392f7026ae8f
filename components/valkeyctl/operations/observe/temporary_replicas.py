"""The temporary replicas that an unfinished update has left, and the obstacles to extra copies.

Functions raise KubeError.
"""

from collections.abc import Collection
from contextlib import suppress

from valkeyctl.dataplane.connection.tls import verify_certificates
from valkeyctl.dataplane.model import Member, join_names, pod_name
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.labels import (
    WorkloadKind,
    pod_host,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.pods.volumes import claim_name, read_claims
from valkeyctl.kube.records.desired_state import EXTRA_ORDINAL
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.kube.secrets import read_certificates
from valkeyctl.operations.inputs.props import InstanceRef, SharedInputs
from valkeyctl.operations.inputs.session import read_published_state
from valkeyctl.operations.observe.quota import find_rollout_shortfall
from valkeyctl.operations.plan.model import SpecOverrides


def read_temporary_replicas(api: Api, ref: InstanceRef, replicas: int, status: InstanceStatus | None) -> int:
    """Return how many temporary replicas each shard still has from an earlier update.

    If the spec has raised `replicas` since, the members that have become permanent do not count.
    """
    if replicas >= EXTRA_ORDINAL:
        return 0
    # Agents can write the status, so it counts only if the published state is lost.
    state = read_published_state(api, ref) or (status and status.desired)
    if state is None or not state.temporary_members:
        return 0
    return min(state.replicas, EXTRA_ORDINAL) - replicas


def has_leftover_copies(api: Api, ref: InstanceRef) -> bool:
    """Return whether an update has added extra copies, and none has removed them."""
    published = read_published_state(api, ref)
    return published is not None and published.has_extra_copy


def find_obstacle(desired: SharedInputs, discovery: MemberDiscovery, pods: Collection[PodState]) -> str:
    """Return why the instance cannot have extra copies, or "". Only the scheduler knows the nodes' room."""
    api = discovery.api
    if any(pod.workload_kind is WorkloadKind.DEPLOYMENT for pod in pods):
        return "`workloadType: Deployment` has no temporary replicas"
    if desired.access is not None and str(Member(0, 0)) in desired.access.services:
        return "outside clients could not reach a temporary replica"
    names = [pod_name(desired.instance, Member(shard, EXTRA_ORDINAL)) for shard in range(desired.shards)]
    if any(pod.has_claim or pod.volume_change for pod in pods):
        claims = read_claims(api, desired.namespace)
        if retained := [name for name in map(claim_name, names) if name in claims and not claims[name].temporary]:
            return f"it would overwrite the retained PVC {join_names(retained)}"
    return certificate_obstacle(desired, api, names) or _quota_obstacle(desired, discovery)


def certificate_obstacle(desired: SharedInputs, api: Api, names: Collection[str]) -> str:
    """Return why the temporary replicas with these names could not use the instance's certificate, or "". Read-only."""
    if secret := (desired.credentials or {}).get("tls"):
        hosts = [pod_host(desired.instance, desired.namespace, name, desired.cluster_domain) for name in names]
        with suppress(SecretMissingError):  # The update that is being previewed may create it.
            if missing := verify_certificates(read_certificates(api, desired.namespace, secret), hosts).missing_names:
                return f"the certificate in Secret {secret} is not valid for {min(missing)}"
    return ""


def _quota_obstacle(desired: SharedInputs, discovery: MemberDiscovery) -> str:
    """Return why a quota has no room for three new Pods per shard, or "". The third would take a member's room."""
    peak = SpecOverrides(EXTRA_ORDINAL - desired.replicas).apply_to(desired)
    shortfall = find_rollout_shortfall(discovery, peak.members, peak)
    return f"ResourceQuota {shortfall.quota} has no room: {shortfall.cause}" if shortfall else ""
