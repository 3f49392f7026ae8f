"""The planners and the interim spec that apply during a rollout. Pure."""

from __future__ import annotations

from dataclasses import replace

from valkeyctl.dataplane.cluster.membership import remind_of_slots
from valkeyctl.dataplane.cluster.plan import Plan, Steps, plan
from valkeyctl.dataplane.cluster.replicas import can_hand_over, hand_over, is_fit, lag_bytes, move_role, owner_of
from valkeyctl.dataplane.cluster.shards import Shard, decide_shards, owns_nothing
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.info import line_of
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Done, PlanBuilder
from valkeyctl.dataplane.view import NodeView, View

# ----------------------------------------------------------------------------------------------------------------------
# Planners for roles, while agents are held off: what else is to be healed meanwhile is for whoever uses them.


def plan_roles(spec: Spec, view: View) -> Plan:
    """What to do next so that the members named in `spec.primaries` have the role, and every node knows it. Pure.

    The former primary need not be in sync again: the new one's version may be one that it can't follow.
    """
    k = ClusterState(spec, view)
    shards = decide_shards(k)
    found = PlanBuilder()
    hand_over(k, shards, found)
    for shard in shards:
        if shard.index in spec.primaries and owner_of(k, shard) is None and not owns_nothing(k, shard):
            found.wait(Member(shard.index, 0), f"shard {shard.index} has one primary that answers")
    remind_of_slots(k, shards, found)
    steps = (*found.actions, *found.waits, *found.symptoms)
    return Steps(steps) if steps else Done()


def plan_retreat(spec: Spec, view: View, *, keep: int) -> Plan:
    """What to do next so that every primary is among the first `keep` members of its shard. Pure.

    `spec` has all members that there are now, those that are to go among them. A shard whose primary can't be told is
    waited for, since it may be one that goes; one without slots has nothing to lose with any of them. Meanwhile the
    members are healed as ever, or who came back empty would be waited for in vain; but no slot changes its shard.
    """
    k = ClusterState(spec, view)
    shards = decide_shards(k)
    found = PlanBuilder()
    for shard in shards:
        _retreat(k, shards, shard, keep, found)
    waits = (*found.waits, *found.symptoms)
    if found.actions or not waits:
        return Steps((*found.actions, *waits)) if found.actions else Done()
    # Nobody has said whether there are volumes: where all is empty, they may be what was lost, and that takes consent.
    healing = plan(replace(spec, slots_stay=True, persistent=True), view)
    return Steps((*(healing.actions if isinstance(healing, Steps) else ()), *waits))


def leaving_primaries(spec: Spec, view: View, *, keep: int) -> tuple[NodeView, ...]:
    """The primaries among those that are to go."""
    k = ClusterState(spec, view)
    owners = (owner_of(k, shard) for shard in decide_shards(k))
    return tuple(owner for owner in owners if owner is not None and owner.member.ordinal >= keep)


def _retreat(k: ClusterState, shards: tuple[Shard, ...], shard: Shard, keep: int, found: PlanBuilder) -> None:
    primary = owner_of(k, shard)
    first = Member(shard.index, 0)
    if primary is None:
        if not owns_nothing(k, shard):
            found.wait(first, f"shard {shard.index} has one primary that answers: it may be a member that goes")
        return
    if primary.member.ordinal < keep:
        for node in shard.nodes:
            if node.member.ordinal >= keep and node.slots:
                found.wait(node.member, f"it hears that {primary.member} has taken over")
        return
    heirs = [node for node in shard.nodes if node.member.ordinal < keep and is_fit(node, primary)]
    best = min(heirs, key=lambda node: (lag_bytes(node, primary), node.member.ordinal), default=None)
    if best is None:
        found.wait(
            first,
            f"a member that stays is in sync with {primary.member}, which is to go, and its disk works",
            WaitReason.REPLICA_SYNC,
        )
    elif not found.actions and can_hand_over(k, shards, primary, best):
        move_role(k, primary, best, found)
    else:
        found.wait(best.member, f"it can take the primary's role over from {primary.member}, which is to go")


# ----------------------------------------------------------------------------------------------------------------------
# What the data plane aims at while Pods are yet to be replaced and servers are of several release lines. Pure.


def upgraded_first(spec: Spec, view: View, *, outdated: bool) -> Spec:
    """The specification; where servers are of several lines and Pods are `outdated`, one by which no slot moves.

    A newer server can't give back what it got from an older one. So all are brought to one line first: whatever is
    declared next, the slots can still get there.
    """
    lines = {line_of(node.version) for node in view.nodes.values()}
    return replace(spec, slots_stay=True) if outdated and len(lines) > 1 else spec
