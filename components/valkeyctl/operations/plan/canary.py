"""The steps of a rollout that must wait until a new Pod has proven itself (ADR 17). Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from valkeyctl.dataplane.info import minor_version
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.pods.state import PodState, VolumeChange
from valkeyctl.operations.plan.rollout_model import ObservedInstance, Pods, Replace, RolloutStep, SwitchPrimaries


def disrupts_ready_pod(step: RolloutStep, pods: Sequence[PodState]) -> bool:
    """Return whether the step puts a working Pod at risk. Replacing another Pod may be what the canary needs."""
    if isinstance(step, Replace):
        return any(pod.ready for pod in pods if pod.member in step.members)
    return isinstance(step, SwitchPrimaries) and any(pod.ready for pod in pods if pod.outdated)


def last_old_pods(step: Replace, pods: Pods, untried: Collection[Member]) -> list[PodState]:
    """Return the Pods that `step` replaces although no other old server of their shard is running.

    The `untried` members, which an unfinished rollout has left, do not count as old. The only member of a shard is left
    out, because no new Pod can run beside it.
    """
    found: list[PodState] = []
    for member in step.members:
        others = [pod for pod in pods.values() if pod.member.shard == member.shard and pod.member != member]
        if others and not any(is_running_old_pod(pod) and pod.member not in untried for pod in others):
            found.append(pods[member])
    return found


def may_switch_back(old: PodState, pods: Pods, instance: ObservedInstance, untried: Collection[Member]) -> bool:
    """Return whether a shard's last old Pod should become its primary again, so that the rollout replaces it last.

    That does not help if the shard gets its first volumes, because its Pods then go in ascending order (ADR 32).
    """
    shard = old.member.shard
    gets_volumes = any(pod.volume_change is VolumeChange.ADD for pod in pods.values() if pod.member.shard == shard)
    if instance.shards[shard].primary not in untried or gets_volumes:
        return False
    return instance.switchover_candidate(shard, old.member.ordinal) == old.member


def promotions_of_new_pods(
    step: SwitchPrimaries, pods: Pods, instance: ObservedInstance
) -> list[tuple[PodState, PodState]]:
    """Return the Pods of the old and the new primary, for each switchover that makes a new Pod lead an old one."""
    found: list[tuple[PodState, PodState]] = []
    for shard, ordinal in step.primaries.items():
        primary = instance.shards[shard].primary
        target = pods[Member(shard, ordinal)]
        if primary is not None and not target.needs_replacement:
            found.append((pods[primary], target))
    return found


def has_one_minor_version(instance: ObservedInstance, shard: int) -> bool:
    """Return whether the shard's servers can all read each other's data."""
    return len({minor_version(server.version) for server in instance.shards[shard].servers.values()}) == 1


def is_running_old_pod(pod: PodState) -> bool:
    """Return whether the Pod has a server, and the rollout has yet to replace it."""
    return pod.needs_replacement and pod.server_running and not pod.terminating
