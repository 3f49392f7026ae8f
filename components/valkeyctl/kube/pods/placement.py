"""The placement of an instance's Pods on Kubernetes nodes and in zones."""

from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

from valkeyctl.dataplane.placement.tolerance import Placement, fault_tolerance
from valkeyctl.dataplane.sentinel.model import Sentinel, sentinel
from valkeyctl.dataplane.view import Condition, Phase
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError, KubeError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import ZONE_LABEL
from valkeyctl.kube.pods.state import PodState, pod_state_of
from valkeyctl.kube.pods.workloads import name_of
from valkeyctl.kube.records.desired_state import DesiredState

_MAX_PARALLEL = 8
#: The most Nodes that `read_node_zones` lists. Each adds about 100 bytes to the status, which every agent reads.
MAX_LISTED_NODES = 500


@dataclass(frozen=True)
class ToleranceCheck:
    """The source of the condition `FaultTolerant`.

    Attributes:
        zones: The zone of each Kubernetes node. If it is None, `conditions` reads the Nodes.
    """

    api: Api
    namespace: str
    desired: DesiredState
    zones: Mapping[str, str] | None = None

    def conditions(self, phase: str, primaries: Mapping[str, str], pods: Sequence[PodState]) -> tuple[Condition, ...]:
        """Return the condition, given the primary's Pod of each shard. Sentinel Pods are read unless among `pods`.

        Returns () if the spec has no redundancy, a Pod cannot be read, or the instance is not Ready. In the last case,
        other conditions report what it has already lost.
        """
        desired = self.desired
        config = self.desired.sentinel_config
        if phase != Phase.READY or not desired.is_redundant or not pods or not all(pod.node for pod in pods):
            return ()
        pods = [pod for pod in pods if pod.member.shard < desired.shards]
        try:
            if config and not any(isinstance(pod.member, Sentinel) for pod in pods):
                names = (f"{config.set_name}-{ordinal}" for ordinal in range(config.replicas))
                with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
                    found = pool.map(self.api.get, (path_of("v1", "pods", self.namespace, name) for name in names))
                pods += [pod_state_of(sentinel(ordinal), pod, None) for ordinal, pod in enumerate(found)]
            placement = placement_of(self.api, pods, known_zones=self.zones)
        except KubeError:
            return ()
        voters = [pod.member for pod in pods if pod.pod in primaries.values()] if desired.shards > 1 else []
        min_replicas = desired.min_replicas_to_write
        return (fault_tolerance(placement, voters, config.quorum if config else 0, min_replicas),)


def placement_of(
    api: Api, states: Sequence[PodState], *, with_zones: bool = True, known_zones: Mapping[str, str] | None = None
) -> Placement:
    """Return the nodes of these Pods, and their zones unless `with_zones` is false.

    Since Kubernetes 1.35, Pods carry their node's zone label. On older versions the zone is read from the Node, and
    stays unknown if RBAC forbids that. With `known_zones`, no Node is read. Raises KubeError for other API failures.
    """
    nodes = {state.member: state.node for state in states if state.node}
    if not with_zones:
        return Placement(nodes)
    zones = {state.node: state.zone for state in states if state.node and state.zone}
    if known_zones is not None:
        return Placement(nodes, {**known_zones, **zones})
    try:
        zones |= zones_of(read_nodes(api, (name for name in nodes.values() if name not in zones)))
    except ApiForbiddenError:
        return Placement(nodes, zones, can_read_nodes=False)
    return Placement(nodes, zones)


def read_nodes(api: Api, names: Iterable[str]) -> list[Object]:
    """Read the named Nodes that exist, in parallel.

    Raises ApiForbiddenError without permission, or another KubeError.
    """
    with ThreadPoolExecutor(max_workers=_MAX_PARALLEL) as pool:
        found = pool.map(api.find, [path_of("v1", "nodes", None, name) for name in sorted(set(names))])
        return [node for node in found if node is not None]


def read_node_zones(api: Api, names: Iterable[str], *, all_nodes: bool) -> dict[str, str]:
    """Return the zones of the named Nodes, by node name and by node address. Raises as `read_nodes`.

    `all_nodes` adds the other Nodes, to which a Pod may move later, if RBAC allows listing them.
    """
    nodes: list[Object] = []
    if all_nodes:
        with suppress(ApiForbiddenError):
            query = {"labelSelector": ZONE_LABEL, "limit": MAX_LISTED_NODES}
            nodes += api.get(path_of("v1", "nodes", None), query).get("items") or []
    nodes += read_nodes(api, set(names) - set(map(name_of, nodes)))
    by_name = zones_of(nodes)
    return by_name | {
        str(address["address"]): by_name[name_of(node)]
        for node in nodes
        for address in (node.get("status") or {}).get("addresses") or []
        if name_of(node) in by_name and address["type"] == "InternalIP"
    }


def zones_of(nodes: Iterable[Object]) -> dict[str, str]:
    """Return the zone of each Node that has a zone label, by node name."""
    pairs = ((str(node["metadata"]["name"]), (node["metadata"].get("labels") or {}).get(ZONE_LABEL)) for node in nodes)
    return {name: str(zone) for name, zone in pairs if zone}
