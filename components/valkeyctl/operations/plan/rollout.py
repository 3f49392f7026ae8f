"""The rollout planner: the order of Pod replacements and switchovers. Pure.

A rollout moves Pods to the latest template without interrupting service (ADR 17). It first replaces Pods that run no
server. Then, for each shard, it replaces the replicas one by one, starting with the next primary, and waits for each to
synchronize. It then switches the primary over, and replaces the old primary. A batch of shards takes these steps
together. A replication group is a single shard with index 0.

Pods that get their first volume go in ascending order, with more switchovers (ADR 32). Every step is planned from
freshly observed state, so a rollout can be interrupted at any point.

`OutdatedShard` has the order within a shard, for `plan_rollout` and for the preview. `waits` has the rules for what
holds a step up, and `canary` those for the new Pods. `sentinels` has the order for Sentinels.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from valkeyctl.dataplane.cluster.rollout import defer_migration_until_upgraded
from valkeyctl.dataplane.info import DiskProblem, minor_version, minor_version_tuple
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.placement.avoidance import describe_avoided
from valkeyctl.dataplane.view import ClusterView, ObservedServer, Role
from valkeyctl.kube.pods.state import OUT_OF_MEMORY, PodState, VolumeChange
from valkeyctl.operations.plan.next_primaries import choose_next_primaries
from valkeyctl.operations.plan.rollout_model import (
    Await,
    Finished,
    Hold,
    ObservedInstance,
    ObservedShard,
    Pods,
    Refuse,
    Replace,
    RolloutOptions,
    RolloutStep,
    SwitchPrimaries,
    copy_flaw,
    is_on_avoided_node,
    is_replaceable,
)
from valkeyctl.operations.plan.waits import NO_WAITS, Waits, await_dns, old_members, wait_before


@dataclass(frozen=True)
class OutdatedShard:
    """A shard that the rollout has yet to finish.

    Attributes:
        primary: The primary, or None if it is unknown.
        members: The members to replace, in the order of preference.
        next_primary: The member that should be the primary afterward.
        old: The result of `old_members`, or none if it has an extra copy, which goes first. One of them goes last.
        lacking_volumes: The members that get their first volume. They go in ascending order (ADR 32).
    """

    shard: ObservedShard
    primary: Member | None
    members: Sequence[Member]
    next_primary: Member | None
    old: frozenset[Member]
    lacking_volumes: frozenset[Member]

    @property
    def next_replica(self) -> Member | None:
        """The replica to replace now, or None if the primary must switch over first."""
        unfinished = self.lacking_volumes.intersection(self.members)
        waiting = {self.primary, self._kept, *sorted(unfinished)[1:]}
        return next((member for member in self.members if member not in waiting), None)

    @property
    def switchover_target(self) -> Member | None:
        """The member to promote if there is no `next_replica`."""
        return self.next_primary if self._kept in (None, self.primary) else self._kept

    @property
    def _kept(self) -> Member | None:
        """The only old member beside the canaries of an unfinished rollout. If it was demoted, it switches back."""
        old = self.old.intersection(self.members)
        is_kept = len(old) == 1 and len(self.members) > 1 and not self.lacking_volumes
        return min(old) if is_kept else None


RUNS_NO_SERVER = "the Pods are outdated, and run no server"
_UNHEALTHY = "every unhealthy member is outdated, so waiting may not repair it"


def plan_rollout(
    instance: ObservedInstance, pods: Pods, options: RolloutOptions, waits: Waits = NO_WAITS
) -> RolloutStep:
    """Return the next rollout step, or Finished if no Pod is outdated. Deterministic.

    The step is safe only in the given state. Observe again after executing it.
    """
    if waits.failure:
        return waits.failure
    step = _due_step(instance, pods, options)
    if await_dns(step, waits):
        step = _replace_meanwhile(instance, pods, options) or step
    return wait_before(step, instance, pods, waits) or step


def _due_step(instance: ObservedInstance, pods: Pods, options: RolloutOptions) -> RolloutStep:
    """Return the next step in the order of the rollout, regardless of the waits."""
    stopped = tuple(member for member in outdated_and_stopped(pods) if not _awaits_failover(instance, pods[member]))
    if stopped:
        return Replace(stopped, RUNS_NO_SERVER, not_running=True)
    outdated = [member for member, pod in pods.items() if pod.needs_replacement]
    if not outdated:
        return Finished()
    pending = instance.pending_work()
    missing = [member for member in instance.spec.members if member not in pods or not pods[member].exists]
    stopping = [member for member, pod in pods.items() if pod.terminating or not pod.server_running]
    batch_size = _batch_size(pods, options)
    refusal = _downgrade_refusal(instance, outdated, options.version)
    if unhealthy := pending.members.union(missing, stopping):
        if replaceable := _replaceable_unhealthy(instance, pods, unhealthy, batch_size):
            if refusal or any(pod.volume_change for pod in pods.values()):
                return Replace(replaceable, _UNHEALTHY)
            queue = in_rollout_order(instance, pods, options)
            return Replace(_with_rest_of_batch(instance, replaceable, queue, batch_size), _UNHEALTHY)
        reason = f"Pods are missing: {', '.join(map(str, missing))}" if missing else "Pods are being replaced"
        return Await(pending.description or reason)
    batch = _next_batch(instance, pods, in_rollout_order(instance, pods, options), batch_size)
    return refusal or _await_new_volumes(pods, batch) or _next_step(instance, pods, batch, options.spread.avoided)


def _replace_meanwhile(instance: ObservedInstance, pods: Pods, options: RolloutOptions) -> Replace | None:
    """Return replicas of later shards to replace while the current batch waits for DNS caches, or None.

    Their own wait for DNS caches then passes at the same time. This does not apply to a change of volumes, which
    reaches only one batch at a time.
    """
    if any(pod.volume_change for pod in pods.values()):
        return None
    queue = in_rollout_order(instance, pods, options)
    later = [entry for entry in queue if _next_replicas([entry])]
    replicas = _next_replicas(_next_batch(instance, pods, later, _batch_size(pods, options)))
    return Replace(replicas, "these replicas are outdated, and the current batch waits for DNS") if later else None


def _batch_size(pods: Pods, options: RolloutOptions) -> int:
    """Return how many shards may be updated together.

    A broken template must cost only one Pod, so batches begin once a Pod works with the new template.
    """
    return options.parallel_shards if has_updated_pod(pods) else 1


def has_updated_pod(pods: Pods) -> bool:
    """Return whether a Pod is up to date."""
    return any(pod.exists and not pod.needs_replacement for pod in pods.values())


def outdated_and_stopped(pods: Pods) -> tuple[Member, ...]:
    """Return the members whose Pod is outdated and runs no server.

    Only a new Pod gets the corrected template or configuration, so waiting does not help these Pods. They hold no data
    in memory, so all of them can be replaced together.

    A bound volume may have the only copy of the data, so the replacement keeps it. A Pod whose PVC is terminating is
    left out, because Kubernetes would delete that volume as soon as the Pod is gone.
    """
    return tuple(
        member
        for member, pod in pods.items()
        if is_replaceable(pod, pods)
        and not pod.server_running
        and not (pod.volume_terminating and pod.scheduled)
        and (pod.outdated or pod.volume_change is VolumeChange.REPLACE_UNBOUND)
    )


def _awaits_failover(instance: ObservedInstance, pod: PodState) -> bool:
    """Return whether the Pod must stay for a failover: its server has just crashed, and may have been the primary.

    The Pod's agent confirms that the server is down, which lets a replica take over at once (ADR 12). The wait is
    short, because the kubelet soon restarts the container or reports a crash loop.
    """
    if pod.phase != "Running" or pod.reason not in ("Error", OUT_OF_MEMORY):
        return False
    shard = instance.shards[pod.member.shard]
    return shard.primary in (None, pod.member) and any(member != pod.member for member in shard.servers)


def _await_new_volumes(pods: Pods, batch: Sequence[OutdatedShard]) -> Await | None:
    """Return a wait if a shard is about to delete a PVC before its updated members have a complete AOF."""
    for entry in batch:
        if any(pods[member].volume_change for member in entry.members):
            for member, server in entry.shard.servers.items():
                if member not in entry.members and (server.disk_problem or server.rewriting_aof):
                    return Await(f"{member}: {server.disk_problem or DiskProblem.AOF_REWRITING}")
    return None


def _next_step(
    instance: ObservedInstance, pods: Pods, batch: Sequence[OutdatedShard], avoided: frozenset[str]
) -> RolloutStep:
    """Return the next step for a healthy instance: replace the shards' replicas, then switch their primaries over.

    Only replicas are replaced together. They have no vote, so a batch of any size leaves the majority intact.
    """
    first = batch[0].shard
    members = batch[0].members
    if instance.spec.replicas == 0 and not first.takes_no_writes and first.primary in (None, members[0]):
        return _replace_only_member(instance, first.servers[members[0]], pods[members[0]])
    if replicas := _next_replicas(batch):
        return Replace(replicas, "these replicas are outdated, and the instance is healthy")
    candidates = (_switchover_target(instance, entry) for entry in batch)
    good = [member for member in candidates if member is not None and copy_flaw(instance, pods, member) is None]
    excluded = [one for one in good if is_on_avoided_node(one, instance.shards[one.shard].primary, pods, avoided)]
    if primaries := {member.shard: member.ordinal for member in good if member not in excluded}:
        return SwitchPrimaries(primaries, "the primaries are the next Pods to replace")
    if excluded:
        # This is no refusal, because a drain is about to move that replica.
        cause = describe_avoided(excluded[0], pods[excluded[0]].node)
        return Hold(f"waiting to switch over until the replica has moved, or its node is back in use: {cause}")
    return Await(f"no replica is eligible for a switchover from {first.primary or 'the primary'}")


def _switchover_target(instance: ObservedInstance, entry: OutdatedShard) -> Member | None:
    """Return the shard's `switchover_target`. If that member is not eligible now, return the best replica that is."""
    target = entry.switchover_target
    if target is None or entry.primary is None:
        return None
    return instance.switchover_candidate(entry.shard.index, target.ordinal)


def _next_replicas(batch: Iterable[OutdatedShard]) -> tuple[Member, ...]:
    """Return the next outdated replica of each shard. Skip a shard that takes writes and has no known primary."""
    replicas = (entry.next_replica for entry in batch if entry.primary is not None or entry.shard.takes_no_writes)
    return tuple(member for member in replicas if member is not None)


def in_rollout_order(instance: ObservedInstance, pods: Pods, options: RolloutOptions) -> list[OutdatedShard]:
    """Return each shard whose running servers include outdated ones, in the order of replacement.

    Partly updated shards go first. Within a shard, an extra copy from an earlier template goes first, and then the
    next primary. The other members follow from the highest ordinal down, as with the StatefulSet controller.
    """
    next_primaries = choose_next_primaries(instance, pods, options.spread)

    def priority(member: Member) -> tuple[bool, bool, int]:
        return member in instance.extra_copies, member == next_primaries.get(member.shard), member.ordinal

    outdated = (member for member, pod in pods.items() if pod.needs_replacement and pod.server_running)
    by_shard: dict[int, list[Member]] = {}
    for member in sorted(outdated, key=priority, reverse=True):
        by_shard.setdefault(member.shard, []).append(member)
    queue = (
        OutdatedShard(
            shard=instance.shards[index],
            primary=instance.shards[index].primary,
            members=members,
            next_primary=next_primaries.get(index),
            old=_promotable_old_members(instance, pods, index),
            lacking_volumes=frozenset(member for member in members if pods[member].volume_change is VolumeChange.ADD),
        )
        for index, members in by_shard.items()
    )
    return sorted(queue, key=lambda entry: (not _is_partly_updated(instance, entry), entry.shard.index))


def _promotable_old_members(instance: ObservedInstance, pods: Pods, shard: int) -> frozenset[Member]:
    old = old_members(instance, pods, shard)
    return old if old.isdisjoint(instance.extra_copies) else frozenset()


def _is_partly_updated(instance: ObservedInstance, entry: OutdatedShard) -> bool:
    return len(entry.members) <= instance.spec.replicas


def _next_batch(
    instance: ObservedInstance, pods: Pods, queue: Sequence[OutdatedShard], size: int
) -> list[OutdatedShard]:
    """Return at most `size` shards to update now: the partly updated ones, and then others from the `queue`.

    Prefers shards whose primaries are on different Kubernetes nodes, and then in different zones. That spreads the load
    of the full synchronizations, and limits the shards that one failure can hit while they lack a replica.
    """
    per_node = Counter[str]()
    per_zone = Counter[str]()

    def location(entry: OutdatedShard) -> tuple[str, str]:
        pod = pods.get(entry.shard.primary) if entry.shard.primary is not None else None
        return (pod.node, pod.zone) if pod is not None else ("", "")

    def rank(entry: OutdatedShard) -> tuple[bool, int, int]:
        node, zone = location(entry)
        return (False, 0, 0) if _is_partly_updated(instance, entry) else (True, per_node[node], per_zone[zone])

    batch: list[OutdatedShard] = []
    waiting = {entry.shard.index: entry for entry in queue}
    while waiting and len(batch) < size:
        batch.append(waiting.pop(min(waiting.values(), key=rank).shard.index))
        node, zone = location(batch[-1])
        per_node[node] += 1
        per_zone[zone] += 1
    return batch


def _with_rest_of_batch(
    instance: ObservedInstance, unhealthy: tuple[Member, ...], queue: Sequence[OutdatedShard], size: int
) -> tuple[Member, ...]:
    """Return the `unhealthy` members and the next replicas of other partly updated shards, at most `size` in all.

    After a batch's switchovers, only the last demoted primaries may still be resynchronizing. Replacing those alone
    would split the batch, and add a round of waiting.
    """
    skipped = {member.shard for member in unhealthy}
    # Also skip a shard that reports `cluster_state:fail`. It may be missing from `unhealthy`, because the reconcile
    # plan reports that state only if nothing else is wrong.
    skipped |= {entry.shard.index for entry in queue if entry.shard.reports_cluster_down}
    others = (entry for entry in queue if entry.shard.index not in skipped and _is_partly_updated(instance, entry))
    return (*unhealthy, *_next_replicas(others))[:size]


def _replaceable_unhealthy(
    instance: ObservedInstance, pods: Pods, unhealthy: frozenset[Member], max_shards: int
) -> tuple[Member, ...]:
    """Return the unhealthy members to replace now: one per shard, for at most `max_shards` shards.

    Returns none unless every unhealthy member is outdated and its shard has a healthy primary or takes no writes. This
    covers a server that hangs or that cannot replicate from a newer primary; waiting fixes neither. The number is
    limited because the members may only be slow for a moment, and hold valid copies.
    """
    if instance.has_lost_slots:
        return ()
    for member in unhealthy:
        if member not in pods or not is_replaceable(pods[member], pods):
            return ()  # Includes members being removed, which are not part of the rollout.
        shard = instance.shards[member.shard]
        is_safe = shard.takes_no_writes if shard.primary is None else shard.primary not in unhealthy
        if not is_safe:
            return ()
    highest_by_shard = {member.shard: member for member in sorted(unhealthy)}
    return tuple(highest_by_shard[index] for index in sorted(highest_by_shard)[:max_shards])


def _replace_only_member(instance: ObservedInstance, server: ObservedServer, pod: PodState) -> RolloutStep:
    """Plan the replacement of a shard's only member. The shard is unavailable while it restarts."""
    member = server.member
    if instance.spec.persistent and pod.volume_change is None:
        if server.rewriting_aof:
            return Await(f"{member} is still writing its AOF")
        return Replace((member,), "the only member is outdated, and its volume keeps the data")
    if instance.accepts_data_loss and not pod.volume_terminating:
        return Replace((member,), "the only member is outdated, and `allowDataLoss` is set", loses_data=True)
    alternative = "" if pod.volume_terminating else f". To start empty instead, set {instance.spec.consent_line}"
    return Refuse(
        f"cannot replace the Pod of {member} without losing data",
        f"{member} has the only copy of its data: there is no replica, and no volume that it keeps",
        f"Set `replicas: 1` and run `pulumi up` first{alternative}.",
    )


def nodes_blocking_downgrade(
    persistent: bool,  # noqa: FBT001
    nodes: Iterable[ObservedServer],
    desired: tuple[int, int],
) -> list[ObservedServer]:
    """Return the nodes whose data a server of the `desired` (major, minor) version could not read.

    These are the primaries that run a newer version, because replicas synchronize from them. With persistence, newer
    replicas count too, because they reload their own files. A replica without persistence restarts empty, so an upgrade
    that has reached only such replicas can still be reverted.

    A server cannot read data that a newer minor version has written.
    """
    newer = [node for node in nodes if (minor_version_tuple(node.version) or desired) > desired]
    return [node for node in newer if persistent or node.role is Role.PRIMARY]


def _downgrade_refusal(
    instance: ObservedInstance, outdated: Collection[Member], version: tuple[int, int] | None
) -> Refuse | None:
    if version is None:
        return None
    affected_shards = sorted({member.shard for member in outdated})
    servers = [server for index in affected_shards for server in instance.shards[index].servers.values()]
    newer = nodes_blocking_downgrade(instance.spec.persistent, servers, version)
    if not newer:
        return None
    return Refuse(
        f"cannot downgrade from Valkey {newer[0].version} to {version[0]}.{version[1]}",
        f"an older minor version cannot read the data of {', '.join(str(server.member) for server in newer[:4])}",
        f'Set `version: "{minor_version(newer[0].version)}"` again. '
        "Until then, a Pod that restarts will fail to start.",
    )


def migration_waits_for_rollout(spec: ClusterSpec, view: ClusterView, version: str) -> bool:
    """Return whether slot migration will wait for a pending rollout (see `defer_migration_until_upgraded`).

    New shards start with the desired `version` ("" if unknown), and receive no slots before they run.
    """
    if defer_migration_until_upgraded(spec, view, outdated=True).keep_slots:
        return True
    adds_shard = any(
        slots and not any(member in view.nodes for member in spec.shard_members(shard))
        for shard, slots in enumerate(spec.layout)
    )
    other_versions = {minor_version(node.version) for node in view.nodes.values()} - {minor_version(version)}
    return adds_shard and bool(minor_version(version) and other_versions)
