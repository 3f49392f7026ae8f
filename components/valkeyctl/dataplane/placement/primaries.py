"""The switchovers that spread the primaries of an observed cluster. Pure. See ADR 17."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from valkeyctl.dataplane.cluster.plan import plan
from valkeyctl.dataplane.cluster.replicas import is_switchover_candidate, owner_of
from valkeyctl.dataplane.cluster.shards import decide_shards
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.placement.spread import ShardRoles, spread
from valkeyctl.dataplane.placement.tolerance import Placement
from valkeyctl.dataplane.reconcile.plan import Done
from valkeyctl.dataplane.view import ClusterView


def settled_roles(spec: ClusterSpec, view: ClusterView) -> ShardRoles | None:
    """Return the roles in the shards that own slots, with the pins of `spec`.

    Returns None while the cluster needs any other work. The set of synchronized replicas and their locations would be
    about to change, and a primary might move twice.
    """
    state = ClusterState(replace(spec, primaries={}), view)
    if not isinstance(plan(state.spec, view), Done):
        return None
    owners = [(shard, owner) for shard in decide_shards(state) if (owner := owner_of(state, shard)) is not None]
    return ShardRoles(
        primaries={shard.index: owner.member.ordinal for shard, owner in owners},
        eligible={
            shard.index: [node.member.ordinal for node in shard.nodes if is_switchover_candidate(node, owner)]
            for shard, owner in owners
        },
        pinned=spec.primaries,
    )


def with_spread_primaries(
    spec: ClusterSpec, view: ClusterView, placement: Placement, *, prefer_zero: bool, nodes_first: bool = False
) -> ClusterSpec:
    """Return `spec` with the most evenly spread primaries, or unchanged without `settled_roles`. Pins are kept."""
    if (roles := settled_roles(spec, view)) is None:
        return spec
    roles = replace(roles, prefer_zero=prefer_zero, nodes_first=nodes_first)
    return replace(spec, primaries={**spec.primaries, **spread(roles, placement)})


def with_protected_majority(spec: ClusterSpec, view: ClusterView, placement: Placement) -> ClusterSpec:
    """Return `spec` with the `majority_switchovers` that are necessary once its pins are applied."""
    if (roles := settled_roles(spec, view)) is None:
        return spec
    after_pins = {shard: roles.pinned.get(shard, ordinal) for shard, ordinal in roles.primaries.items()}
    targets = majority_switchovers(replace(roles, primaries=after_pins), placement)
    return replace(spec, primaries={**spec.primaries, **{target.shard: target.ordinal for target in targets}})


def majority_switchovers(roles: ShardRoles, placement: Placement, axes: Sequence[str] = ()) -> list[Member]:
    """Return the replicas to promote, in order, so that a majority of the primaries survives the loss of any zone.

    If that is impossible, they protect against the loss of a Kubernetes node. The result is empty if neither can be
    gained. A pinned shard moves only to its pin. `axes` are those of `spread.primaries`, if the spec has it: using the
    same objectives ensures that the result of `pulumi up` is never changed.
    """
    if not placement.spans_zones or (axes and "zone" not in axes):
        placement = replace(placement, zones={})

    def exposure(primaries: Mapping[int, int]) -> tuple[int, int]:
        """Return how many kinds of loss (node, zone) cost the majority, and how many primaries those losses take."""
        critical = placement.critical_domains([Member(shard, ordinal) for shard, ordinal in primaries.items()])
        return len(critical), sum(count for _, count in critical)

    current = dict(roles.primaries)
    targets = list[Member]()
    if not exposure(current)[0]:
        return targets
    pinned = {
        shard: pin if pin in roles.eligible.get(shard, ()) else current[shard]
        for shard, pin in roles.pinned.items()
        if shard in current
    }
    orders = (axes[0] == "node",) if axes else (False, True)
    best = min((spread(replace(roles, pinned=pinned, nodes_first=order), placement) for order in orders), key=exposure)
    while exposure(current)[0] > exposure(best)[0]:
        _, shard = min((exposure({**current, shard: to}), shard) for shard, to in best.items() if to != current[shard])
        current[shard] = best[shard]
        targets.append(Member(shard, best[shard]))
    return targets
