"""The Sentinel rollout planner. Pure.

It replaces one Sentinel at a time, and only while all others are reachable, see every monitored primary as up, and
could fail it over without that Sentinel. The next replacement therefore waits until a restarted Sentinel is back.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace

from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.sentinel.model import majority
from valkeyctl.dataplane.wait import POLL_S
from valkeyctl.operations.plan.rollout import RUNS_NO_SERVER, outdated_and_stopped
from valkeyctl.operations.plan.rollout_model import (
    Await,
    Finished,
    Hold,
    Pods,
    Refuse,
    Replace,
    awaits_lower_pod,
    is_replaceable,
)
from valkeyctl.operations.plan.waits import NO_WAITS, Waits, await_new_pods, refuse_without_room


@dataclass(frozen=True)
class PrimaryStatus:
    """One Sentinel's report on one monitored primary.

    Attributes:
        voters: The number of voting Sentinels that this Sentinel knows.
        down: The Sentinel considers the primary down.
        quorum_error: The error of `SENTINEL CKQUORUM`, or "" if the quorum can be reached.
    """

    voters: int
    down: bool = False
    quorum_error: str = ""

    @property
    def problem(self) -> str:
        """Return the problem for display, or "" if the primary is up and a failover would be possible."""
        return _PRIMARY_DOWN if self.down else self.quorum_error


_PRIMARY_DOWN = "the primary is down"
Monitored = Mapping[str, PrimaryStatus]
"""The primaries that one Sentinel monitors, by name."""


@dataclass(frozen=True)
class ObservedSentinels:
    """One observation of a Sentinel set.

    Attributes:
        pods: The Pods of the desired Sentinels, including the missing ones.
        reports: The primaries that each reachable Sentinel monitors.
        stale_password: The Sentinels that reject the Secret's current password, and need a restart to read it.
        ignored_names: The names whose problems no longer delay the rollout.
        is_template_observed: Whether the controller has observed the StatefulSet, which shows the outdated Pods.
        rejecting_servers: The Pods whose servers reject the password that a new Sentinel would use.
    """

    pods: Pods
    reports: Mapping[Member, Monitored]
    stale_password: Collection[Member] = ()
    ignored_names: Collection[str] = ()
    is_template_observed: bool = True
    rejecting_servers: Collection[str] = ()


SentinelStep = Finished | Replace | Await | Refuse


def plan_sentinel_rollout(sentinels: ObservedSentinels, waits: Waits = NO_WAITS) -> SentinelStep:
    """Return the next rollout step, or Finished if all Sentinels are reachable and up to date."""
    if not sentinels.is_template_observed:
        return Await("waiting for the StatefulSet controller to observe the update")
    step = _due_step(sentinels)
    step = waits.failure or waits.sidecar or _wait_before(step, sentinels, waits) or step
    return replace(step, interval_s=POLL_S) if isinstance(step, Hold) else step  # A query of Sentinels is cheap.


def _wait_before(step: SentinelStep, sentinels: ObservedSentinels, waits: Waits) -> Await | Refuse | None:
    """Return the first wait that applies to `step`. No later stage checks the new Pods, so the end waits for them."""
    pods = sentinels.pods
    if isinstance(step, Finished):
        return await_new_pods(step, pods, waits)
    if not isinstance(step, Replace):
        return None
    new_pods = None if step.not_running else await_new_pods(step, pods, waits)
    return (
        new_pods
        or _await_dns(step, pods, waits)
        or _await_password(sentinels.rejecting_servers)
        or refuse_without_room(step, pods, waits.shortfall)
    )


def _await_password(rejecting: Collection[str]) -> Await | None:
    return Await(f"waiting for {', '.join(rejecting)} to accept the Sentinels' new password") if rejecting else None


def _await_dns(step: Replace, pods: Pods, waits: Waits) -> Hold | None:
    """Return the wait for the oldest Sentinel that stays. Until DNS caches have it, clients need those in `step`."""
    staying = [pod for pod in pods.values() if pod.started_at and pod.member not in step.members]
    if not staying or not any(pods[member].ready for member in step.members):
        return None
    return waits.dns.get(min(staying, key=lambda pod: pod.started_at).member)


def _due_step(sentinels: ObservedSentinels) -> SentinelStep:
    """Return the next step in the order of the rollout, regardless of the waits."""
    pods = sentinels.pods
    if stopped := outdated_and_stopped(pods):
        return Replace(stopped, RUNS_NO_SERVER, not_running=True)
    if stale := [m for m, pod in pods.items() if m in sentinels.stale_password and pod.exists and not pod.terminating]:
        # These cannot be queried for the quorum. Replace them one by one, as their PodDisruptionBudget allows.
        return Replace((max(stale),), "the Sentinel reads a changed password only at startup")
    unreachable = [member for member in pods if member not in sentinels.reports]
    due = (member for member, pod in pods.items() if is_replaceable(pod, pods) and not awaits_lower_pod(pod, pods))
    outdated = sorted(due, reverse=True)
    if not outdated:
        if unreachable:
            return _await_response(unreachable)
        # Pods get their volumes in ascending order, so the remaining ones wait for the Pod that is being replaced.
        return Await("waiting for a Pod to stop") if any(pod.volume_change for pod in pods.values()) else Finished()
    # Replace an unreachable Sentinel first: only a new Pod fixes it.
    candidate = next((member for member in outdated if member in unreachable), outdated[0])
    step = Replace((candidate,), "the Sentinel is outdated, and the others are healthy")
    return _await_quorum_without(candidate, sentinels) or step


def unhealthy_names(reports: Mapping[Member, Monitored]) -> Mapping[str, str]:
    """Return, by monitored name, the problems that replacing a Sentinel would not fix.

    Either a majority of the Sentinels that monitor the name see its primary as down, or some of its voters no longer
    monitor it. A majority is enough because a Sentinel that has just started considers the primary up.
    """
    problems: dict[str, str] = {}
    for name in {name for monitored in reports.values() for name in monitored}:
        statuses = [monitored[name] for monitored in reports.values() if name in monitored]
        if sum(status.down for status in statuses) * 2 > len(statuses):
            problems[name] = _PRIMARY_DOWN
        elif len(statuses) < min(len(reports), _voters(reports, name)):
            problems[name] = "not all Sentinels monitor it"
    return problems


def _voters(reports: Mapping[Member, Monitored], name: str) -> int:
    """Return the number of voters for a name. Removed or reset Sentinels count until the others forget them."""
    return max((monitored[name].voters for monitored in reports.values() if name in monitored), default=0)


def _await_response(unreachable: Iterable[Member]) -> Await:
    return Await(f"waiting for {', '.join(map(str, unreachable))} to respond")


def _await_quorum_without(candidate: Member, sentinels: ObservedSentinels) -> Await | None:
    """Return what to wait for before the Sentinel `candidate` may stop, or None if it may stop now."""
    reports = sentinels.reports
    others = [member for member in sentinels.pods if member != candidate]
    if unreachable := [member for member in others if member not in reports]:
        return _await_response(unreachable)
    if len(others) < majority(len(sentinels.pods)):
        return None  # With one or two Sentinels, no failover is possible during a replacement, so waiting is pointless.
    for name in sorted({name for member in others for name in reports[member]} - set(sentinels.ignored_names)):
        monitoring = {member: reports[member][name] for member in others if name in reports[member]}
        for member, status in monitoring.items():
            if status.problem:
                return Await(f"waiting for {member} to report {name} as healthy: {status.problem}")
        missing = [member for member in others if member not in monitoring]
        # A Sentinel that this update adds monitors nothing until `PrimaryAssignment` runs, which is after this rollout.
        # So wait for the missing Sentinels only if the others are not a majority.
        if missing and len(monitoring) < majority(_voters(reports, name)):
            return Await(f"waiting for {missing[0]} to monitor {name} again")
    return None
