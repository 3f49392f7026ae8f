"""The choice of a cluster's primaries from the Kubernetes nodes and zones on which their Pods run (ADR 17)."""

from collections.abc import Sequence
from dataclasses import replace

from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.dataplane.placement.avoidance import AVOIDANCE_REMEDY, describe_avoided
from valkeyctl.dataplane.placement.primaries import with_protected_majority, with_spread_primaries
from valkeyctl.dataplane.placement.tolerance import Placement
from valkeyctl.dataplane.view import ClusterView
from valkeyctl.kube.avoided_nodes import read_avoided_nodes
from valkeyctl.kube.pods.placement import placement_of
from valkeyctl.kube.pods.state import PodState
from valkeyctl.operations.inputs.session import ClusterSession

_NO_ZONES = "spreading primaries over Kubernetes nodes but not zones: RBAC does not allow `get` on `nodes`"


def with_placed_primaries(
    session: ClusterSession,
    view: ClusterView,
    pods: Sequence[PodState],
    operation: Operation = SILENT,
    *,
    is_new: bool = False,
    is_update: bool = True,
) -> ClusterSpec:
    """Return the session's spec with `primaries` set to the best placement for the Pods' current locations.

    The primaries are spread evenly if the spec requests that, or if the cluster was just formed (`is_new`): a Pod that
    started late loses its slots to another member. Otherwise an update makes only the switchovers that the agents would
    make right after it. Those are not drift, so they are omitted unless `is_update` is set.

    No primary moves to a cordoned node, or to one in an override. `operation` is warned of a pin that has to wait.
    If spreading is enabled and RBAC forbids reading Nodes, `operation` receives a notice. Raises KubeError.
    """
    desired = session.desired
    default_axes = ("zone", "node") if is_new else ()
    axes = desired.cluster.spread_primaries or default_axes
    protects_majority = is_update and desired.protects_majority
    placement = placement_of(session.api, pods, with_zones="zone" in axes if axes else protects_majority)
    if not placement.can_read_nodes and desired.cluster.spread_primaries:
        operation.progress(_NO_ZONES)

    def place(spec: ClusterSpec, placement: Placement) -> ClusterSpec:
        if not axes:
            return with_protected_majority(spec, view, placement) if protects_majority else spec
        return with_spread_primaries(
            spec, view, placement, prefer_zero=desired.prefer_ordinal_zero, nodes_first=axes[0] == "node"
        )

    spec = place(session.spec, placement)
    primaries = {member.shard: member for member, node in view.nodes.items() if node.slots}
    if all(primaries.get(shard) in (None, Member(shard, ordinal)) for shard, ordinal in spec.primaries.items()):
        return spec  # No primary moves, which saves two requests in most previews.
    placement = replace(placement, avoided=read_avoided_nodes(session.api, desired.namespace, desired.instance))
    pins = dict(session.spec.primaries)
    for shard, ordinal in session.spec.primaries.items():
        pinned = Member(shard, ordinal)
        if shard in primaries and placement.avoids(pinned, primaries[shard]):
            del pins[shard]
            operation.warn(postponed_pin_warning(pinned, placement.nodes[pinned]))
    return place(replace(session.spec, primaries=pins), placement)


def postponed_pin_warning(pinned: Member, node: str) -> str:
    """Return the warning that an update leaves the primary where it is, although the spec pins another member."""
    return f"not switching over to the pinned primary: {describe_avoided(pinned, node)}. {AVOIDANCE_REMEDY}"
