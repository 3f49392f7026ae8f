"""The decision to move replicas, which the preview and the update share. Read-only.

A move is optional, so a missing permission for Nodes or PersistentVolumes only prevents it. Other failed requests raise
KubeError.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane.model import Member, join_names, pod_name
from valkeyctl.dataplane.placement.moves import Move, MovePlanner
from valkeyctl.dataplane.view import Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError, ApiNotFoundError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.placement import MAX_LISTED_NODES, placement_of, read_nodes, zones_of
from valkeyctl.kube.pods.state import PodState
from valkeyctl.kube.pods.volumes import claim_name, read_claims
from valkeyctl.kube.pods.workloads import name_of
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.operations.move.nodes import admits, is_selected, is_spread
from valkeyctl.operations.props import AssignmentInputs
from valkeyctl.operations.rollout.extra_copy import find_obstacle, needs_extra_copy, preview_extra_copy
from valkeyctl.operations.updater import Observation

_MAX_CANDIDATES = 6
"""The most replicas whose PersistentVolumes are read."""


@dataclass(frozen=True)
class Vacancy:
    """The `empty_nodes` that could take a Pod of an instance that no switchover can make fault tolerant."""

    desired: AssignmentInputs
    api: Api
    pods: Sequence[PodState]
    planner: MovePlanner
    empty_nodes: Sequence[Object]

    def plan(self, observed: Observation) -> Move | None:
        """Return the move that restores the tolerance, or None if there is none or the instance needs other work."""
        desired = self.desired
        names = {*observed.outputs.get("primaries", {}).values(), observed.outputs.get("primary")}
        primaries = {pod.member.shard: pod.member.ordinal for pod in self.pods if pod.pod in names}
        is_at_risk = any(condition.status is Status.FALSE for condition in observed.tolerance)
        if not (is_at_risk and observed.up_to_date) or len(primaries) < desired.shards:
            return None
        may_switch_over = desired.protects_majority or desired.spread_primaries
        planner = replace(self.planner, primaries=primaries, pinned=desired.primaries if may_switch_over else primaries)
        try:
            move = planner.plan(self._targets(planner.candidates()[:_MAX_CANDIDATES]))
        except (ApiForbiddenError, ApiNotFoundError):
            return None
        if move is None:
            return None
        pods = self._pods_during(move)
        risks_data = needs_extra_copy(desired, pods) and find_obstacle(desired, self.api, pods)
        return None if risks_data else move

    def preview(self, move: Move) -> tuple[str, ...]:
        """Return the preview lines."""
        extra = preview_extra_copy(self.desired, self.api, self._pods_during(move), formed=True)
        switchovers = ", and switch over as needed" if self.desired.cluster else ""
        return (*extra.lines, f"restore fault tolerance: {describe_move(move)}{switchovers}")

    def _pods_during(self, move: Move) -> list[PodState]:
        return [replace(pod, outdated=pod.member in move.members) for pod in self.pods]

    def _targets(self, members: Sequence[Member]) -> dict[Member, list[str]]:
        """Return the empty nodes that each member's volume, if any, can be attached to."""
        claims = read_claims(self.api, self.desired.namespace) if self.pods[0].has_claim else {}
        targets: dict[Member, list[str]] = {}
        for member in members:
            selector = None
            if claim := claims.get(claim_name(pod_name(self.desired.instance, member))):
                volume = self.api.get(path_of("v1", "persistentvolumes", name=claim.volume))
                selector = volume["spec"].get("nodeAffinity", {}).get("required")
            targets[member] = [name_of(node) for node in self.empty_nodes if is_selected(node, selector)]
        return targets


def describe_move(move: Move) -> str:
    """Return a move as an imperative phrase."""
    replicas = join_names([f"replica {member}" for member in move.members])
    node, *others = move.nodes
    alternative = " or a similar one" if others else ""
    return f"move {replicas} to node {node}{alternative}"


def find_vacancy(
    desired: AssignmentInputs, discovery: MemberDiscovery, status: InstanceStatus | None, pods: Sequence[PodState]
) -> Vacancy | None:
    """Return the vacancy of an instance whose members have these `pods`, or None. Queries no server."""
    if not _is_at_rest(desired, status, pods):
        return None
    api = discovery.api
    placement = placement_of(api, pods)
    planner = MovePlanner(
        placement,
        primaries=dict.fromkeys(range(desired.shards), 0),
        axes=desired.spread_primaries,
        min_replicas=desired.replication.min_replicas_to_write if desired.replication else 0,
    )
    if planner.is_tolerant():
        return None
    manifests = discovery.pods()
    if len(manifests) != len(pods) or not is_spread(manifests[0]["spec"]):
        return None
    try:
        empty = _read_empty_nodes(api, manifests[0]["spec"], {pod.node for pod in pods})
    except ApiForbiddenError:
        return None
    placement = replace(placement, zones={**placement.zones, **zones_of(empty)})
    return Vacancy(desired, api, pods, replace(planner, placement=placement), empty) if empty else None


def _is_at_rest(desired: AssignmentInputs, status: InstanceStatus | None, pods: Sequence[PodState]) -> bool:
    """Return whether a move would neither delay another change nor repeat an attempt. Pure."""
    if status is None or not status.finished or status.incomplete_bootstrap:
        return False
    has_same_spec = status.desired == desired.published(formed=False)
    has_failover = desired.is_redundant and desired.source is None
    are_current = all(pod.revision == desired.workload_revision and not pod.needs_replacement for pod in pods)
    are_ready = all(pod.ready and not pod.terminating for pod in pods)
    return has_same_spec and has_failover and are_current and are_ready and not any(pod.move for pod in pods)


def _read_empty_nodes(api: Api, pod_spec: Object, used: set[str]) -> list[Object]:
    """Return the other Nodes that admit the Pod. Returns none while it could not return to a `used` one."""
    if not all(admits(node, pod_spec) for node in read_nodes(api, used)):
        return []
    selector = ",".join(f"{key}={value}" for key, value in pod_spec.get("nodeSelector", {}).items())
    page = api.get(path_of("v1", "nodes", None), {"labelSelector": selector, "limit": MAX_LISTED_NODES})
    return [node for node in page["items"] if name_of(node) not in used and admits(node, pod_spec)]
