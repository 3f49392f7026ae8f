"""The planners and the spec that apply during a rollout. Pure."""

from collections.abc import Collection
from dataclasses import replace

from valkeyctl.dataplane.cluster.membership import announce_slots
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.replicas import (
    can_switch_over,
    is_switchover_candidate,
    owner_of,
    plan_switchovers,
    start_switchover,
)
from valkeyctl.dataplane.cluster.shards import Shard, decide_shards, owns_nothing
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.cluster.steps import Action
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.info import minor_version
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.placement.avoidance import describe_avoided, is_avoided
from valkeyctl.dataplane.ranking import Candidate, switchover_target
from valkeyctl.dataplane.reconcile.plan import Done, PlanBuilder, Steps
from valkeyctl.dataplane.view import ClusterView, NodeView


def plan_roles(spec: ClusterSpec, view: ClusterView) -> ClusterPlan:
    """Plan the switchovers to the members in `spec.primaries`, until every node knows the new primaries. Pure.

    Does not wait for the former primary to resynchronize, because it may be unable to replicate a newer version.
    """
    state = ClusterState(spec, view)
    shards = decide_shards(state)
    builder = PlanBuilder[Action]()
    plan_switchovers(state, shards, builder)
    for shard in shards:
        if shard.index in spec.primaries and owner_of(state, shard) is None and not owns_nothing(state, shard):
            builder.wait(Member(shard.index, 0), f"shard {shard.index} has exactly one reachable primary")
    announce_slots(state, shards, builder)
    waits = (*builder.waits, *builder.symptoms)
    return Steps(tuple(builder.actions), waits) if builder.actions or waits else Done()


def plan_scale_in(spec: ClusterSpec, view: ClusterView, *, keep: int, avoided: Collection[str] = ()) -> ClusterPlan:
    """Plan the switchovers before a scale-in, so that every primary has an ordinal below `keep`. Pure.

    `spec` must include the members that will be removed. A shard whose primary is unknown is waited for, because that
    primary may be one of them; a shard without slots is not. While waiting, the plan includes the normal repairs, or a
    member that came back empty would never synchronize. No slots migrate, and no primary moves to an `avoided` node.
    """
    state = ClusterState(spec, view)
    shards = decide_shards(state)
    builder = PlanBuilder[Action]()
    for shard in shards:
        _plan_shard_scale_in(state, shards, shard, builder, keep=keep, avoided=avoided)
    waits = (*builder.waits, *builder.symptoms)
    if builder.actions or not waits:
        return Steps(tuple(builder.actions), waits) if builder.actions else Done()
    # It is unknown here whether there are PVCs. Assume so, so that re-forming an empty cluster needs `allowDataLoss`.
    repair = plan(replace(spec, keep_slots=True, persistent=True), view)
    return Steps(repair.actions if isinstance(repair, Steps) else (), waits)


def leaving_primaries(spec: ClusterSpec, view: ClusterView, *, keep: int) -> tuple[NodeView, ...]:
    """Return the primaries that the scale-in would remove: those with an ordinal of `keep` or higher."""
    state = ClusterState(spec, view)
    owners = (owner_of(state, shard) for shard in decide_shards(state))
    return tuple(owner for owner in owners if owner is not None and owner.member.ordinal >= keep)


def _plan_shard_scale_in(
    state: ClusterState,
    shards: tuple[Shard, ...],
    shard: Shard,
    builder: PlanBuilder[Action],
    *,
    keep: int,
    avoided: Collection[str],
) -> None:
    primary = owner_of(state, shard)
    first = Member(shard.index, 0)
    if primary is None:
        if not owns_nothing(state, shard):
            builder.wait(first, f"shard {shard.index} has exactly one reachable primary, which may be scaled in")
        return
    if primary.member.ordinal < keep:
        for node in shard.nodes:
            if node.member.ordinal >= keep and node.slots:
                builder.wait(node.member, f"it learns that {primary.member} has taken over")
        return
    candidates = [node for node in shard.nodes if node.member.ordinal < keep and is_switchover_candidate(node, primary)]
    allowed = [one for one in candidates if not is_avoided(one.endpoint.node_name, primary.endpoint.node_name, avoided)]
    best = switchover_target(allowed, lambda node: Candidate(node.member, node.offset), primary_offset=primary.offset)
    if best is None and candidates:
        excluded = candidates[0]
        builder.wait(first, f"it may be promoted: {describe_avoided(excluded.member, excluded.endpoint.node_name)}")
    elif best is None:
        builder.wait(
            first,
            f"a remaining member with a healthy disk is in sync with {primary.member}, which is being removed",
            WaitReason.REPLICA_SYNC,
        )
    elif not builder.actions and can_switch_over(state, shards, primary, best):
        start_switchover(state, primary, best, builder)
    else:
        builder.wait(best.member, f"it is ready for a switchover from {primary.member}, which is being removed")


def defer_migration_until_upgraded(spec: ClusterSpec, view: ClusterView, *, outdated: bool) -> ClusterSpec:
    """Return the spec, with `keep_slots` set if Pods are `outdated` and the servers run different minor versions.

    Slots cannot migrate back from a newer server to an older one. Upgrading all members first keeps every later layout
    reachable.
    """
    minor_versions = {minor_version(node.version) for node in view.nodes.values()}
    return replace(spec, keep_slots=True) if outdated and len(minor_versions) > 1 else spec
