"""The placement of an instance's Pods on Kubernetes nodes and in zones."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import ZONE_LABEL
from valkeyctl.kube.pods.state import PodState

_MAX_PARALLEL = 8


@dataclass(frozen=True)
class Placement:
    """The Kubernetes nodes and zones of an instance's members.

    Attributes:
        nodes: The node of each scheduled member.
        zones: The zone of each node whose zone is known.
        can_read_nodes: False if a zone had to be read from a Node object and RBAC forbade that.
    """

    nodes: Mapping[Member, str] = field(default_factory=dict[Member, str])
    zones: Mapping[str, str] = field(default_factory=dict[str, str])
    can_read_nodes: bool = True


def placement_of(api: Api, states: Sequence[PodState], *, with_zones: bool = True) -> Placement:
    """Return the nodes of these Pods, and their zones unless `with_zones` is false.

    Since Kubernetes 1.35, Pods carry their node's zone label. On older versions the zone is read from the Node, and
    stays unknown if RBAC forbids that. Raises KubeError for other API failures.
    """
    nodes = {state.member: state.node for state in states if state.node}
    if not with_zones:
        return Placement(nodes)
    zones = {state.node: state.zone for state in states if state.node and state.zone}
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


def zones_of(nodes: Iterable[Object]) -> dict[str, str]:
    """Return the zone of each Node that has a zone label, by node name."""
    pairs = ((str(node["metadata"]["name"]), (node["metadata"].get("labels") or {}).get(ZONE_LABEL)) for node in nodes)
    return {name: str(zone) for name, zone in pairs if zone}
