"""The rules for which step of a rollout each wait holds up (ADR 17). Pure."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from valkeyctl.dataplane.info import minor_version
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.pods.quota import QUOTA_REMEDY, Shortfall
from valkeyctl.kube.pods.state import PodState
from valkeyctl.operations.plan.rollout_model import (
    Await,
    Hold,
    ObservedInstance,
    Pods,
    Refuse,
    Replace,
    RolloutStep,
    SwitchPrimaries,
    copy_flaw,
    shard_pods,
)


@dataclass(frozen=True)
class Waits:
    """The waits that have not passed yet, whether or not they apply to the next step. The default has none.

    Attributes:
        failure: The failure of a new Pod, which ends the rollout whatever its next step.
        sidecar: The wait for a sidecar of an up-to-date Pod to become ready.
        crash: The refusal for a new Pod that has crashed during the update, or the wait after an earlier crash.
        code: The wait for one Pod to stay Ready with another agent or other scripts.
        silent: The wait for a canary that is not Ready, or has stopped responding.
        countdowns: By member, the wait for the containers or the volume that the member gets or has just got.
        cannot_follow: The members whose old server may be unable to replicate a new one, as far as the Pods show.
        failover: The wait until a failover could promote the extra copies.
        dns: By member, the wait until clients can find its Pod by name.
        shortfall: The quota that would reject a new Pod.
    """

    failure: Refuse | None = None
    sidecar: Hold | None = None
    crash: Hold | Refuse | None = None
    code: Hold | None = None
    silent: Hold | None = None
    countdowns: Mapping[Member, Hold] = field(default_factory=dict[Member, Hold])
    cannot_follow: frozenset[Member] = frozenset()
    failover: Hold | None = None
    dns: Mapping[Member, Hold] = field(default_factory=dict[Member, Hold])
    shortfall: Shortfall | None = None


NO_WAITS = Waits()


def wait_before(step: RolloutStep, instance: ObservedInstance, pods: Pods, waits: Waits) -> Await | Refuse | None:
    """Return the first wait that applies to `step`. Only a switchover and the stop of a running server have any."""
    is_disruptive = isinstance(step, SwitchPrimaries) or (isinstance(step, Replace) and not step.not_running)
    if not is_disruptive:
        return None
    return (
        _await_extra_copies(step, instance, pods)
        or await_new_pods(step, pods, waits)
        or next(_countdowns_before(step, instance, pods, waits), None)
        or waits.failover
        or await_dns(step, waits)
        or refuse_without_room(step, pods, waits.shortfall)
    )


def await_new_pods(step: RolloutStep, pods: Pods, waits: Waits) -> Hold | Refuse | None:
    """Return the wait for the health of the new Pods, which also applies to Sentinels.

    A sidecar goes before a crash: no Pod stops meanwhile, and the sidecar's own error may be the cause. The replacement
    of a Pod that is not Ready may be just what a new Pod needs to become Ready.
    """
    if hold := waits.sidecar or waits.crash:
        return hold
    if isinstance(step, Replace):
        disrupts_ready_pod = any(pods[member].ready for member in step.members)
    else:
        disrupts_ready_pod = any(pod.ready for pod in pods.values() if pod.outdated)
    return (waits.code or waits.silent) if disrupts_ready_pod else None


def await_dns(step: RolloutStep, waits: Waits) -> Hold | None:
    """Return the wait until clients can follow the switchovers of `step`."""
    targets = step.targets if isinstance(step, SwitchPrimaries) else ()
    return next((waits.dns[target] for target in targets if target in waits.dns), None)


def old_members(instance: ObservedInstance, pods: Pods, shard: int) -> frozenset[Member]:
    """Return the shard's members of which the rollout keeps one until a canary has passed.

    Those are the running Pods that it has yet to replace, except the unproven ones from an unfinished rollout. But a
    server that does not respond or has another minor version than those may lack the data.
    """
    running = [pod for pod in shard_pods(instance, pods, shard) if pod.needs_replacement and _has_server(pod)]
    proven = frozenset(pod.member for pod in running if not pod.unproven)
    if proven and proven <= instance.shards[shard].servers.keys() and _has_one_minor_version(instance, shard):
        return proven
    return frozenset(pod.member for pod in running)


def refuse_without_room(step: RolloutStep, pods: Pods, shortfall: Shortfall | None) -> Refuse | None:
    """Return the refusal to stop a running server or Sentinel whose successor a quota would reject."""
    if shortfall is None or not isinstance(step, Replace) or step.not_running:
        return None
    what = f"the rollout stopped before Pod {pods[step.members[0]].pod}: ResourceQuota {shortfall.quota} has no room"
    return Refuse(what, shortfall.cause, QUOTA_REMEDY)


def _await_extra_copies(step: RolloutStep, instance: ObservedInstance, pods: Pods) -> Await | None:
    """Return a wait if `step` would stop a good copy before the extra copy of that shard is in sync."""
    extra = instance.extra_copies
    stopping = step.members if extra and isinstance(step, Replace) else ()
    shards = {member.shard for member in stopping if copy_flaw(instance, pods, member) is None}
    for member in extra:
        if member.shard in shards and (flaw := copy_flaw(instance, pods, member)):
            return Await(f"the extra copy {member} {flaw}")
    return None


def _countdowns_before(step: RolloutStep, instance: ObservedInstance, pods: Pods, waits: Waits) -> Iterator[Hold]:
    """Yield a wait for each shard whose data would depend on unproven containers alone after the step.

    The copy that a rollout keeps is normally the former primary, so that a new Pod also serves clients meanwhile. If
    that server might be unable to follow the new primary, the switchover waits instead.
    """
    if isinstance(step, Replace):
        for member in step.members:
            if member in waits.countdowns and (hold := _countdown_of_last_copy(member, instance, pods, waits)):
                yield hold
    elif isinstance(step, SwitchPrimaries):
        for target in step.targets:
            shard = instance.shards[target.shard]
            can_follow = shard.primary not in waits.cannot_follow and _has_one_minor_version(instance, shard.index)
            if target in waits.countdowns and not pods[target].needs_replacement and not can_follow:
                yield waits.countdowns[target]


def _countdown_of_last_copy(member: Member, instance: ObservedInstance, pods: Pods, waits: Waits) -> Hold | None:
    """Return a wait if `member` is the last old copy of its shard. No new Pod can run beside an only member."""
    others = [pod for pod in shard_pods(instance, pods, member.shard) if pod.member != member]
    if not others or old_members(instance, pods, member.shard) != frozenset({member}):
        return None
    new_members = [pod.member for pod in others if not pod.needs_replacement and _has_server(pod)]
    if any(other not in waits.countdowns for other in new_members):
        return None
    return waits.countdowns[new_members[0] if new_members else member]


def _has_server(pod: PodState) -> bool:
    return pod.server_running and not pod.terminating


def _has_one_minor_version(instance: ObservedInstance, shard: int) -> bool:
    """Return whether the shard's servers can all read each other's data."""
    return len({minor_version(server.version) for server in instance.shards[shard].servers.values()}) == 1
