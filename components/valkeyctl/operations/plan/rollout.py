"""The rollout planner: the order of Pod replacements and switchovers, and its preview. Pure.

A rollout moves Pods to the latest template without interrupting service (ADR 17). It first replaces Pods that run no
server. Then, for each shard, it replaces the replicas one by one, starting with the next primary, and waits for each to
synchronize. It then switches the primary over, and replaces the old primary. A batch of shards takes these steps
together. A replication group is a single shard with index 0.

Pods that get their first volume go in ascending order, with more switchovers (ADR 32). Every step is planned from
freshly observed state, so a rollout can be interrupted at any point.

`plan_rollout` and `_next_step` define the order. Sentinels have their own planner in `sentinels`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane.cluster.rollout import defer_migration_until_upgraded
from valkeyctl.dataplane.info import DiskProblem, minor_version, minor_version_tuple
from valkeyctl.dataplane.model import ClusterSpec, Member, pluralize
from valkeyctl.dataplane.view import ClusterView, ObservedServer, Role
from valkeyctl.kube.pods.state import OUT_OF_MEMORY, PodState, VolumeChange
from valkeyctl.operations.plan.next_primaries import choose_next_primaries, predict_final_primaries
from valkeyctl.operations.plan.rollout_model import (
    Await,
    Finished,
    ObservedInstance,
    ObservedShard,
    Pods,
    Refuse,
    Replace,
    RolloutOptions,
    RolloutStep,
    SwitchPrimaries,
    awaits_lower_pod,
    copy_flaw,
    is_replaceable,
)
from valkeyctl.operations.plan.stranded import describe_stranded, stranded_members


@dataclass(frozen=True)
class _OutdatedShard:
    """A shard, its outdated members in the order of replacement, and the member that should be its next primary."""

    shard: ObservedShard
    members: Sequence[Member]
    next_primary: Member | None


def plan_rollout(instance: ObservedInstance, pods: Pods, options: RolloutOptions) -> RolloutStep:
    """Return the next rollout step, or Finished if no Pod is outdated. Deterministic.

    The step is safe only in the given state. Observe again after executing it.
    """
    stopped = tuple(member for member in outdated_and_stopped(pods) if not _awaits_failover(instance, pods[member]))
    if stopped:
        return Replace(stopped, not_running=True)
    outdated = [member for member, pod in pods.items() if pod.needs_replacement]
    if not outdated:
        return Finished()
    pending = instance.pending_work()
    missing = [member for member in instance.spec.members if member not in pods or not pods[member].exists]
    stopping = [member for member, pod in pods.items() if pod.terminating or not pod.server_running]
    # A broken template must cost only one Pod, so batches begin once a Pod works with the new template.
    batch_size = options.parallel_shards if _has_updated_pod(pods) else 1
    refusal = _downgrade_refusal(instance, outdated, options.version)
    if unhealthy := pending.members.union(missing, stopping):
        if replaceable := _replaceable_unhealthy(instance, pods, unhealthy, batch_size):
            if refusal or any(pod.volume_change for pod in pods.values()):
                return Replace(replaceable)
            queue = _in_rollout_order(instance, pods, options)
            return Replace(_with_rest_of_batch(instance, replaceable, queue, batch_size))
        reason = f"Pods are missing: {', '.join(map(str, missing))}" if missing else "Pods are being replaced"
        return Await(pending.description or reason)
    batch = _next_batch(instance, pods, _in_rollout_order(instance, pods, options), batch_size)
    return refusal or _await_new_volumes(pods, batch) or _next_step(instance, pods, batch)


def plan_meanwhile(instance: ObservedInstance, pods: Pods, options: RolloutOptions) -> Replace | None:
    """Return replicas of later shards to replace while the current batch waits for DNS caches, or None.

    Their own wait for DNS caches then passes at the same time. This does not apply to a change of volumes, which
    reaches only one batch at a time.
    """
    if any(pod.volume_change for pod in pods.values()):
        return None
    queue = _in_rollout_order(instance, pods, options)
    later = [entry for entry in queue if _next_replicas([entry])]
    return Replace(_next_replicas(_next_batch(instance, pods, later, options.parallel_shards))) if later else None


def await_extra_copies(instance: ObservedInstance, pods: Pods, step: RolloutStep) -> Await | None:
    """Return a wait if `step` would stop a good copy before the extra copy of that shard is in sync."""
    extra = instance.extra_copies
    stopping = step.members if extra and isinstance(step, Replace) else ()
    shards = {member.shard for member in stopping if copy_flaw(instance, pods, member) is None}
    for member in extra:
        if member.shard in shards and (flaw := copy_flaw(instance, pods, member)):
            return Await(f"the extra copy {member} {flaw}")
    return None


def _has_updated_pod(pods: Pods) -> bool:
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


def _await_new_volumes(pods: Pods, batch: Sequence[_OutdatedShard]) -> Await | None:
    """Return a wait if a shard is about to delete a PVC before its updated members have a complete AOF."""
    for entry in batch:
        if any(pods[member].volume_change for member in entry.members):
            for member, server in entry.shard.servers.items():
                if member not in entry.members and (server.disk_problem or server.rewriting_aof):
                    return Await(f"{member}: {server.disk_problem or DiskProblem.AOF_REWRITING}")
    return None


def _next_step(instance: ObservedInstance, pods: Pods, batch: Sequence[_OutdatedShard]) -> RolloutStep:
    """Return the next step for a healthy instance: replace the shards' replicas, then switch their primaries over.

    Only replicas are replaced together. They have no vote, so a batch of any size leaves the majority intact.
    """
    first = batch[0].shard
    members = batch[0].members
    if instance.spec.replicas == 0 and not first.takes_no_writes and first.primary in (None, members[0]):
        return _replace_only_member(instance, first.servers[members[0]], pods[members[0]])
    due = (
        replace(entry, members=[member for member in entry.members if not awaits_lower_pod(pods[member], pods)])
        for entry in batch
    )
    if replicas := _next_replicas(due):
        return Replace(replicas)
    candidates = (_switchover_target(instance, entry) for entry in batch)
    primaries = {
        candidate.shard: candidate.ordinal
        for candidate in candidates
        if candidate is not None and copy_flaw(instance, pods, candidate) is None
    }
    if primaries:
        return SwitchPrimaries(primaries)
    return Await(f"no replica is eligible for a switchover from {first.primary or 'the primary'}")


def _switchover_target(instance: ObservedInstance, entry: _OutdatedShard) -> Member | None:
    """Return the shard's next primary. If that member is not eligible now, return the best replica that is."""
    if entry.next_primary is None:
        return None
    return instance.switchover_candidate(entry.shard.index, entry.next_primary.ordinal)


def _next_replicas(batch: Iterable[_OutdatedShard]) -> tuple[Member, ...]:
    """Return the next outdated replica of each shard. Skip a shard that takes writes and has no known primary."""
    replicas = (
        next((member for member in entry.members if member != entry.shard.primary), None)
        for entry in batch
        if entry.shard.primary is not None or entry.shard.takes_no_writes
    )
    return tuple(member for member in replicas if member is not None)


def _in_rollout_order(instance: ObservedInstance, pods: Pods, options: RolloutOptions) -> list[_OutdatedShard]:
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
        _OutdatedShard(instance.shards[index], members, next_primaries.get(index))
        for index, members in by_shard.items()
    )
    return sorted(queue, key=lambda entry: (not _is_partly_updated(instance, entry), entry.shard.index))


def _is_partly_updated(instance: ObservedInstance, entry: _OutdatedShard) -> bool:
    return len(entry.members) <= instance.spec.replicas


def _next_batch(
    instance: ObservedInstance, pods: Pods, queue: Sequence[_OutdatedShard], size: int
) -> list[_OutdatedShard]:
    """Return at most `size` shards to update now: the partly updated ones, and then others from the `queue`.

    Prefers shards whose primaries are on different Kubernetes nodes, and then in different zones. That spreads the load
    of the full synchronizations, and limits the shards that one failure can hit while they lack a replica.
    """
    per_node = Counter[str]()
    per_zone = Counter[str]()

    def location(entry: _OutdatedShard) -> tuple[str, str]:
        pod = pods.get(entry.shard.primary) if entry.shard.primary is not None else None
        return (pod.node, pod.zone) if pod is not None else ("", "")

    def rank(entry: _OutdatedShard) -> tuple[bool, int, int]:
        node, zone = location(entry)
        return (False, 0, 0) if _is_partly_updated(instance, entry) else (True, per_node[node], per_zone[zone])

    batch: list[_OutdatedShard] = []
    waiting = {entry.shard.index: entry for entry in queue}
    while waiting and len(batch) < size:
        batch.append(waiting.pop(min(waiting.values(), key=rank).shard.index))
        node, zone = location(batch[-1])
        per_node[node] += 1
        per_zone[zone] += 1
    return batch


def _with_rest_of_batch(
    instance: ObservedInstance, unhealthy: tuple[Member, ...], queue: Sequence[_OutdatedShard], size: int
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
        return Await(f"{member} is still writing its AOF") if server.rewriting_aof else Replace((member,))
    if instance.accepts_data_loss and not pod.volume_terminating:
        return Replace((member,), loses_data=True)
    alternative = "" if pod.volume_terminating else ", or set `allowDataLoss: true` for this update"
    return Refuse(
        f"cannot replace the Pod of {member} without losing data",
        f"{member} has the only copy of its data: there is no replica, and no volume that it keeps",
        f"Set `replicas: 1` and run `pulumi up` first{alternative}.",
    )


def nodes_blocking_downgrade(
    persistent: bool,  # noqa: FBT001
    nodes: Iterable[ObservedServer],
    desired: tuple[int, int] | None,
) -> list[ObservedServer]:
    """Return the nodes whose data a server of the `desired` (major, minor) version could not read.

    These are the primaries that run a newer version, because replicas synchronize from them. With persistence, newer
    replicas count too, because they reload their own files. A replica without persistence restarts empty, so an upgrade
    that has reached only such replicas can still be reverted.

    A server cannot read data that a newer minor version has written.
    """
    if desired is None:
        return []
    newer = [node for node in nodes if (minor_version_tuple(node.version) or desired) > desired]
    return [node for node in newer if persistent or node.role is Role.PRIMARY]


def _downgrade_refusal(
    instance: ObservedInstance, outdated: Collection[Member], version: tuple[int, int] | None
) -> Refuse | None:
    affected_shards = sorted({member.shard for member in outdated})
    servers = [server for index in affected_shards for server in instance.shards[index].servers.values()]
    newer = nodes_blocking_downgrade(instance.spec.persistent, servers, version)
    if version is None or not newer:
        return None
    return Refuse(
        f"cannot downgrade from Valkey {newer[0].version} to {version[0]}.{version[1]}",
        f"an older minor version cannot read the data of {', '.join(str(server.member) for server in newer[:4])}",
        f'Set `version: "{minor_version(newer[0].version)}"` again. '
        "Until then, a Pod that restarts will fail to start.",
    )


def migration_waits_for_rollout(spec: ClusterSpec, view: ClusterView, pods: Pods, version: str) -> bool:
    """Return whether slot migration will wait for the rollout (see `defer_migration_until_upgraded`).

    New shards start with the desired `version` ("" if unknown), and receive no slots before they run.
    """
    if not any(pod.needs_replacement for pod in pods.values()):
        return False
    if defer_migration_until_upgraded(spec, view, outdated=True).keep_slots:
        return True
    adds_shard = any(
        slots and not any(member in view.nodes for member in spec.shard_members(shard))
        for shard, slots in enumerate(spec.layout)
    )
    other_versions = {minor_version(node.version) for node in view.nodes.values()} - {minor_version(version)}
    return adds_shard and bool(minor_version(version) and other_versions)


def preview_rollout(
    instance: ObservedInstance, pods: Pods, options: RolloutOptions, *, adds_replica: bool = False
) -> tuple[str, ...]:
    """Return preview lines: the batch size if above 1, one line per outdated shard, and the remaining switchovers.

    `adds_replica` is whether a shard's only member gets a temporary replica.
    """
    stranded = stranded_members(instance, pods)
    pods = {member: pod for member, pod in pods.items() if pod not in stranded}
    lines = describe_stranded(stranded) + describe_image_drift(pods)
    if stopped := sorted(member for member, pod in pods.items() if pod.needs_replacement and not pod.server_running):
        lines.append(f"replace Pods that are not running: {', '.join(map(str, stopped))}")
    outdated = {member for member, pod in pods.items() if pod.needs_replacement and pod.server_running}
    queue = _in_rollout_order(instance, pods, options)
    final_primaries = predict_final_primaries(instance, pods, options.spread)
    if instance.spec.replicas and (batch_size := min(options.parallel_shards, len(queue))) > 1:
        first = "" if _has_updated_pod(pods) else ", after a single Pod has started with the new template"
        lines.append(f"update {batch_size} of {len(queue)} shards at a time{first}")
    for entry in queue:
        shard = entry.shard
        members = entry.members
        scope = f" of shard {shard.index}" if isinstance(instance.spec, ClusterSpec) else ""
        if instance.spec.replicas == 0:
            order = _describe_only_member(instance, shard, pods[members[0]], adds_replica=adds_replica)
        elif pods[min(members)].volume_change is VolumeChange.ADD:
            order = [f"{', then '.join(map(str, sorted(members)))}; a primary switches over first"]
        else:
            order = _describe_order(entry, final_primaries.get(shard.index))
        lines.append(f"replace Pods{scope}: {', then '.join(order)}")
    for shard in instance.shards.values():
        primary = shard.primary
        final = final_primaries.get(shard.index)
        if primary is not None and primary not in outdated and final not in (None, primary):
            lines.append(describe_switchover(primary, final))
    return tuple(lines)


def describe_image_drift(pods: Pods) -> list[str]:
    """Return one preview line for each image that was changed on a Pod."""
    return [f"revert drift on {member}: {image}" for member, pod in pods.items() for image in pod.changed_images]


def describe_switchover(primary: Member, target: Member | None) -> str:
    """Return the preview text for a switchover. `target` is None if no replica is eligible yet."""
    return f"switch over from {primary} to {target or 'a replica'}"


def _describe_only_member(
    instance: ObservedInstance, shard: ObservedShard, pod: PodState, *, adds_replica: bool
) -> Iterator[str]:
    member = pod.member
    if adds_replica:
        yield from (describe_switchover(member, Member(shard.index, 1)), str(member), f"switch back to {member}")
    elif member != shard.primary or (instance.spec.persistent and pod.volume_change is None):
        yield str(member)
    else:
        yield f"{member} (DATA LOSS: only copy of {pluralize(shard.servers[member].keys, 'key')})"


def _describe_order(entry: _OutdatedShard, final_primary: Member | None) -> Iterator[str]:
    """Yield a shard's steps: the replicas, the switchover, the old primary, and any switch back to it."""
    primary = entry.shard.primary
    yield from (str(member) for member in entry.members if member != primary)
    if primary is None or primary not in entry.members:
        return
    yield describe_switchover(primary, None if entry.next_primary == primary else entry.next_primary)
    yield str(primary)
    if final_primary == primary:
        yield f"switch back to {primary}"


def restart_warning(instance: ObservedInstance, pods: Pods) -> str:
    """Return a warning that lists the outdated Pods that may fail if they restart now, or "" if there are none.

    This applies if a Pod with the latest template runs no server, or has crashed. Members that are the only reachable
    copy of their shard are listed first, then primaries.
    """
    up_to_date = (pod for pod in pods.values() if pod.exists and not pod.needs_replacement)
    new_pods_fail = any(pod.crashes or not pod.server_running for pod in up_to_date)
    # A paused Deployment would recreate its Pod from the old template.
    at_risk = (pod for pod in pods.values() if pod.server_running and not pod.held_by)
    outdated = [pod.member for pod in at_risk if is_replaceable(pod, pods)]
    if not new_pods_fail or not outdated:
        return ""
    only_copies = [member for member in outdated if instance.shards[member.shard].servers.keys() <= {member}]
    primaries = [member for member in outdated if instance.shards[member.shard].primary == member]
    notes = dict.fromkeys(primaries, " (primary)") | dict.fromkeys(only_copies, " (only reachable copy)")
    outdated.sort(key=lambda member: (member not in only_copies, member not in primaries, member))
    return (
        "These Pods still run the previous template, and may fail to start if they restart before this is fixed: "
        + ", ".join(f"{member}{notes.get(member, '')}" for member in outdated)
    )
