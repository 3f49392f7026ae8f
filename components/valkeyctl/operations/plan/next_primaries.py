"""The choice of the replica that takes over from each outdated primary in a rollout (ADR 17). Pure.

The rollout replaces that replica first, so DNS caches get its new address while the other Pods are replaced. In a
cluster, the choice also spreads the primaries, so that no shard needs a second switchover afterward.

The choice is not stored. Each plan derives it from the Pods, so it adapts if the scheduler moves a Pod.
"""

from collections.abc import Mapping, Sequence

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.placement.spread import ShardRoles, spread
from valkeyctl.dataplane.placement.tolerance import Placement
from valkeyctl.kube.pods.state import PodState, VolumeChange
from valkeyctl.operations.plan.rollout_model import (
    ObservedInstance,
    ObservedShard,
    Pods,
    SpreadOptions,
    is_on_avoided_node,
    shard_pods,
)


def choose_next_primaries(instance: ObservedInstance, pods: Pods, options: SpreadOptions) -> dict[int, Member]:
    """Return, by shard, the member that should be the primary once the last outdated Pod is replaced.

    A primary whose Pod is up to date keeps its role. A shard without a known primary has no entry.
    """
    candidates = {
        shard.index: _candidates(instance, pods, shard, shard.primary, options.avoided)
        for shard in instance.shards.values()
        if shard.primary is not None
    }
    chosen = {index: ordinals[0] for index, ordinals in candidates.items()}
    has_choice = any(len(ordinals) > 1 for ordinals in candidates.values())
    if has_choice and len(chosen) > 1:
        pins = _pins(instance)
        best = _best_spread(chosen, candidates, pins, pods, options)
        chosen |= {index: ordinal for index, ordinal in best.items() if index not in pins}
    return {index: Member(index, ordinal) for index, ordinal in chosen.items()}


def predict_final_primaries(instance: ObservedInstance, pods: Pods, options: SpreadOptions) -> dict[int, Member]:
    """Return, by shard, the primary that the pins and `spread.primaries` will require after the rollout.

    It assumes that each new Pod runs on the Kubernetes node of the old one. A shard without a requirement has no entry.
    """
    final = _pins(instance)
    if options.axes and any(pod.needs_replacement for pod in pods.values()):
        chosen = {index: member.ordinal for index, member in choose_next_primaries(instance, pods, options).items()}
        members = {index: [pod.member.ordinal for pod in _promotable_pods(instance, pods, index)] for index in chosen}
        final = _best_spread(chosen, members, final, pods, options)
    return {index: Member(index, ordinal) for index, ordinal in final.items()}


def _candidates(
    instance: ObservedInstance, pods: Pods, shard: ObservedShard, primary: Member, avoided: frozenset[str]
) -> list[int]:
    """Return the ordinals of the members that could be the shard's next primary, the preferred one first."""
    is_outdated = primary in pods and pods[primary].needs_replacement
    replicas = [pod for pod in _promotable_pods(instance, pods, shard.index) if pod.member != primary]
    if not is_outdated or not replicas:
        return [primary.ordinal]
    excluded = {pod.member.ordinal for pod in replicas if is_on_avoided_node(pod.member, primary, pods, avoided)}
    if shard.desired_primary is not None and shard.desired_primary not in (primary.ordinal, *excluded):
        return [shard.desired_primary]
    replicas = [pod for pod in replicas if pod.member.ordinal not in excluded] or replicas
    ordinals = [pod.member.ordinal for pod in sorted(replicas, key=_preference)]
    # Pods get their first volumes in a fixed order, which takes several switchovers anyway (ADR 32).
    if pods[primary].volume_change is VolumeChange.ADD:
        return ordinals[:1]
    return ordinals


def _preference(pod: PodState) -> tuple[bool, str, int]:
    """Return a sort key: updated Pods go first, the oldest before the others, and then the lowest ordinal."""
    is_updated = pod.exists and not pod.needs_replacement
    return not is_updated, pod.created_at if is_updated else "", pod.member.ordinal


def _promotable_pods(instance: ObservedInstance, pods: Pods, shard: int) -> list[PodState]:
    return [pod for pod in shard_pods(instance, pods, shard) if pod.member not in instance.extra_copies]


def _pins(instance: ObservedInstance) -> dict[int, int]:
    shards = instance.shards.values()
    return {shard.index: shard.desired_primary for shard in shards if shard.desired_primary is not None}


def _best_spread(
    preferred: Mapping[int, int],
    candidates: Mapping[int, Sequence[int]],
    pins: Mapping[int, int],
    pods: Pods,
    options: SpreadOptions,
) -> dict[int, int]:
    """Return the most evenly spread `candidates`. Among equal spreads, keep as many of `preferred` as possible."""
    nodes = {member: pod.node for member, pod in pods.items() if pod.node}
    zones = {**options.zones, **{pod.node: pod.zone for pod in pods.values() if pod.node and pod.zone}}
    axes = options.axes or ("zone", "node")
    roles = ShardRoles(preferred, candidates, pins, prefer_zero=options.prefer_zero, nodes_first=axes[0] == "node")
    return spread(roles, Placement(nodes, zones if "zone" in axes else {}))
