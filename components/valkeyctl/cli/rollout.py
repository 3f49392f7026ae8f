"""What `valkeyctl status` shows of an unfinished rollout: the Pods to replace, and the evictions that it holds off."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from valkeyctl.dataplane.model import join_names
from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import EVICTABLE_LABEL, INSTANCE_LABEL, WorkloadKind
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.proven import find_unproven, pods_by_workload, proven_servers, unreliable_copies
from valkeyctl.kube.pods.state import PodState, VolumeChange
from valkeyctl.kube.pods.uptime import crashed_containers
from valkeyctl.kube.pods.volumes import claim_name, read_claims
from valkeyctl.kube.pods.workloads import kind_of, name_of

CONTAINERS_PROVEN = "ContainersProven"


def canary_conditions(discovery: MemberDiscovery) -> Iterator[Condition]:
    """Yield the condition `ContainersProven` while it is false. Raises KubeError."""
    pods = discovery.pods()
    workloads = discovery.workloads()
    unproven = find_unproven(workloads, pods)
    owned = pods_by_workload(workloads, pods)
    unreliable: list[Object] = []
    kept: list[Object] = []
    for workload in workloads:
        own = owned[name_of(workload)]
        if found := unreliable_copies(workload, own, unproven, discovery.api.now()):
            unreliable += found
            kept += proven_servers(own, unproven)
    if not unreliable:
        return
    # A paused Deployment recreates an evicted Pod from the old template, so its agents hold off no eviction.
    refuses_evictions = kind_of(workloads[0]) is WorkloadKind.STATEFULSET and _has_budget_for_copies(discovery)
    effect = f", so a drain cannot evict {_names(kept)}" if refuses_evictions else ""
    crashed = [pod for pod in unreliable if crashed_containers(pod)]
    if crashed or any(map(unproven.has_crashed, workloads)):
        cause = f"of {_names(crashed)} have crashed" if crashed else "have crashed during an update"
        message = (
            f"the new containers {cause}{effect}. Revert the change, and run `pulumi up`. "
            "If the crash was unrelated, just run it again"
        )
        yield Condition(CONTAINERS_PROVEN, Status.FALSE, "Crashed", message)
    else:
        message = (
            f"the new containers of {_names(unreliable)} have not run for `rollout.minReadySeconds` yet{effect}. "
            "If they never do, revert the change, and run `pulumi up`"
        )
        yield Condition(CONTAINERS_PROVEN, Status.FALSE, "Pending", message)


def with_volume_changes(discovery: MemberDiscovery, pods: Sequence[PodState]) -> Sequence[PodState]:
    """Mark the Pods whose PVC an unfinished rollout has yet to replace, as the preview does. Raises KubeError."""
    outdated: set[str] = set()
    with suppress(ApiForbiddenError):
        claims = read_claims(discovery, discovery.namespace) if any(pod.has_claim for pod in pods) else {}
        outdated = {name for name, claim in claims.items() if claim.outdated or claim.terminating}
    return [
        replace(pod, volume_change=VolumeChange.REPLACE) if pod.has_claim and claim_name(pod.pod) in outdated else pod
        for pod in pods
    ]


def _has_budget_for_copies(discovery: MemberDiscovery) -> bool:
    """Return whether the instance is known to have a PodDisruptionBudget that an unproven Pod can leave."""
    budgets: list[Object] = []
    with suppress(ApiForbiddenError):
        path = path_of("policy/v1", "poddisruptionbudgets", discovery.namespace)
        budgets = discovery.items(path, {"labelSelector": f"{INSTANCE_LABEL}={discovery.instance}"})
    selectors: list[Object] = [budget["spec"].get("selector") or {} for budget in budgets]
    return any(term["key"] == EVICTABLE_LABEL for one in selectors for term in one.get("matchExpressions") or ())


def _names(pods: Sequence[Object]) -> str:
    return join_names(sorted(map(name_of, pods)))
