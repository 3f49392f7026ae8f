"""The server Pods of an instance during one update: their observation, upkeep and replacement."""

import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError
from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.view import join_truncated
from valkeyctl.dataplane.wait import FAST_POLL_S, Poll
from valkeyctl.kube.api.objects import Object, path_of
from valkeyctl.kube.labels import SERVER_CONTAINER, WorkloadKind, config_name
from valkeyctl.kube.pods.quota import Shortfall
from valkeyctl.kube.pods.resize import announce_memory_limits
from valkeyctl.kube.pods.state import DATA_DAMAGED, START_HELD, PodState, pod_state_of, read_pod_states
from valkeyctl.kube.pods.workloads import is_observed, kind_of, name_of, sync_paused
from valkeyctl.operations.inputs.props import ExtraCopyMode
from valkeyctl.operations.inputs.session import Session
from valkeyctl.operations.observe.canaries import observe_canaries
from valkeyctl.operations.observe.quota import find_rollout_shortfall
from valkeyctl.operations.plan.budgets import Bypass, is_undisturbed, server_bypass
from valkeyctl.operations.plan.canary_model import ObservedCanaries
from valkeyctl.operations.plan.rollout_model import ObservedInstance, Replace, rollout_pods
from valkeyctl.operations.plan.stranded import stranded_members
from valkeyctl.operations.plan.waits import Waits
from valkeyctl.operations.steps.pods.dns import DnsExpiry
from valkeyctl.operations.steps.pods.repair import label_temporary_pods
from valkeyctl.operations.steps.pods.watch import PodStartDeadline, SidecarWatch
from valkeyctl.operations.steps.progress import TIMEOUT_REMEDY, ProgressReporter
from valkeyctl.operations.steps.rollout.canary import Canary
from valkeyctl.operations.steps.rollout.evict import CONTROLLER_TIMEOUT_S, Evictor, describe_replacement
from valkeyctl.operations.steps.rollout.temporary_replicas import RoomWatch
from valkeyctl.operations.steps.rollout.volumes import VolumeReplacer

_POD_CACHE_S = 1.0
"""Maximum age in seconds of the cached Pod state during reconciliation."""


@dataclass
class PodReplacer:
    """The tracker and replacer of one instance's outdated Pods during one update.

    `pods` is the cached state of the desired members' Pods. Each stage calls `begin` before it plans or replaces.
    """

    session: Session[Any, Any]
    operation: Operation
    reporter: ProgressReporter
    start_deadline: PodStartDeadline
    canary: Canary
    pods: Sequence[PodState] = ()
    _observed: ObservedCanaries = field(init=False, repr=False)
    _maintained_at: float = float("-inf")
    _config_changed_at: str = ""
    _total: int = 0
    _resumed: Sequence[str] = ()

    def __post_init__(self) -> None:
        self.api = self.session.api
        self.ref = self.session.ref
        self.discovery = self.session.discovery
        self._evictor = Evictor(self.api, self.ref.namespace, self.ref.instance, self.operation, self.reporter.deadline)
        self._dns = DnsExpiry(self.reporter.deadline)
        self._sidecars = SidecarWatch()
        desired = self.session.desired
        self._room = RoomWatch(desired)
        self._volumes = VolumeReplacer(
            self.discovery, desired.volumes, self.operation, temporary=desired.temporary_members
        )

    @property
    def outdated(self) -> list[PodState]:
        """Return the Pods last seen with an old template or volume, or crash-looping on an old configuration."""
        return [pod for pod in self.pods if pod.needs_replacement]

    @property
    def progress_prefix(self) -> str:
        """Return a prefix for progress lines that counts the replaced Pods, or "" if none has been replaced."""
        replaced = self._total - len(self.outdated)
        return f"{replaced} of {pluralize(self._total, 'Pod')} updated; " if replaced > 0 else ""

    def maintain(self, *, listed: bool = False, if_older_than_s: float = 0.0) -> None:
        """Read the members' Pods into `pods`, and update the objects that depend on them. Idempotent.

        Those are the workloads' records and claim templates, the limits that the agents know, and the pauses of
        Deployments. With `listed`, it bypasses the watched view. Raises NoRoomError if the extra copies must go.
        """
        if listed:
            self.discovery.expire()
        if time.monotonic() - self._maintained_at < if_older_than_s:
            return
        self._observe()
        self.canary.record_results(self._observed)
        self._volumes.repair(self.pods)
        announce_memory_limits(self.api, self.pods)
        self._room.check(self.pods)
        self._maintained_at = time.monotonic()
        if any(pod.workload_kind is WorkloadKind.DEPLOYMENT for pod in self.pods):
            without_pod = {pod.pod for pod in self.pods if not pod.exists}
            self._resumed = sync_paused(self.api, self.ref.namespace, self.discovery.workloads(), without_pod)

    def waits(self, instance: ObservedInstance) -> Waits:
        """Return the planner's input about the Pods as last observed. Raises BlockedError if a sidecar is stuck."""
        by_name = self.pods if self.session.desired.announces_pod_names else ()
        sidecar = self._sidecars.hold(self.pods, _responding(instance))
        dns = self._dns.holds(by_name, self._observed.now)
        return replace(self.canary.state(self._observed).waits(), sidecar=sidecar, dns=dns)

    def find_shortfall(self) -> Shortfall | None:
        """Return the quota that has no room for the rest of the rollout, or None. Raises KubeError.

        `Preflight` has checked that too, but it reserves nothing. Another instance may have taken the room since then.
        """
        desired = self.session.desired
        members = set(desired.members)
        if desired.extra_copy is not ExtraCopyMode.REQUIRED:
            members -= set(desired.extra_members)  # They are removed if a permanent member needs their room.
        return find_rollout_shortfall(self.discovery, members, desired)

    def await_dns(self, targets: Collection[Member]) -> None:
        """Wait until clients can follow a switchover to these members. Raises the errors of the operation."""
        if self.session.desired.announces_pod_names:
            self._dns.wait(self.discovery, targets, self.operation)

    def pause_deployments(self) -> None:
        """Pause the Deployments that are still resumed, waiting up to `CONTROLLER_TIMEOUT_S` seconds for their status.

        A Deployment that stays resumed is harmless: Pulumi pauses it along with the next change to its template.
        """
        for _ in Poll("the Deployment controller", CONTROLLER_TIMEOUT_S, FAST_POLL_S):
            if not self._resumed:
                return
            self.operation.check_interrupted()
            self.maintain()

    def watch(self, instance: ObservedInstance, *, members_missing: bool) -> None:
        """Check the Pods during a reconcile pass, and remove those that are stranded on a lost node.

        The Pod state is polled while a Pod is outdated or a member is missing, because a Pod that fails on old settings
        reports CrashLoopBackOff only between restarts. Raises BlockedError if a new Pod has failed, NoRoomError if the
        extra copies must go, or KubeError.
        """
        if members_missing or self.outdated:
            self.maintain(if_older_than_s=_POD_CACHE_S)
        if failure := self.canary.state(self._observed).failure():
            raise failure.as_error()  # Pods that keep crashing may never be healthy all at once, as a step requires.
        self.canary.record_responses(self.pods, _responding(instance))
        self.replace_stranded(instance)
        if instance.extra_copies:
            self._room.check_syncs(self.reporter.deadline.failing_syncs, instance, rollout_pods(self.pods))

    def wait_for_controller(self) -> None:
        """Wait until the workloads' controller has observed the latest templates. Read-only.

        Outdated Pods cannot be identified before that. Raises BlockedError after `CONTROLLER_TIMEOUT_S` seconds or at
        the deadline.
        """
        pending: list[Object] = []
        timeout_s = min(CONTROLLER_TIMEOUT_S, self.reporter.deadline.remaining_s)
        for _ in Poll("the controller to observe the update", timeout_s, FAST_POLL_S, self.operation):
            if not (pending := [item for item in self.discovery.workloads() if not is_observed(item)]):
                break
        else:
            raise BlockedError(
                f"the {kind_of(pending[0])} controller did not observe {', '.join(map(name_of, pending[:4]))} "
                f"within {CONTROLLER_TIMEOUT_S:.0f} s",
                where=self.ref.instance,
                cause="status.observedGeneration is behind metadata.generation",
                remedy="Check that kube-controller-manager is running.",
            )

    def begin(self) -> None:
        """Read the Pods for the first time in a stage. Raises like `wait_for_controller` and `maintain`."""
        self.wait_for_controller()
        path = path_of("v1", "configmaps", self.ref.namespace, config_name(self.ref.instance))
        self._config_changed_at = _last_changed_at(self.api.find(path) or {})
        self.maintain()

    def timeout_error(self, cause: str) -> DeadlineExceededError:
        """Return the error for a rollout that has stalled. `cause` is what it was waiting for, or ""."""
        outdated = self.outdated
        names = join_truncated(pod.pod for pod in outdated)
        return DeadlineExceededError(
            f"the rollout {self.reporter.deadline.timeout_message}",
            where=self.ref.instance,
            cause="; ".join(filter(None, (cause, f"{len(outdated)} of {self._total} Pods are outdated: {names}"))),
            remedy=TIMEOUT_REMEDY,
        )

    def replace(self, step: Replace) -> bool:
        """Evict the Pods in `step`, or delete them if they run no server. Return whether any Pod was removed.

        Stops at the first Pod that cannot be removed, because the step may no longer be safe by a retry. Raises
        BlockedError if a PodDisruptionBudget has refused for too long, or KubeError.
        """
        if self.session.desired.temporary_members:  # Their Pods may have been recreated without the label.
            label_temporary_pods(self.discovery, self.session.desired)
        pods = rollout_pods(self.pods)
        removed: list[Member] = []
        for member in step.members:
            self.operation.check_interrupted()
            pod = pods[member]
            if not self._remove(pod, step, is_first=not removed):
                break
            removed.append(member)
            self.canary.record_replaced(pod)
            if step.loses_data:
                self.operation.warn(f"DATA LOSS: Pod {pod.pod} had the only copy of its data; `allowDataLoss` is set")
            self.operation.record_step(CompletedStep(describe_replacement(pod, step), frozenset({member.shard})))
        if removed:
            self.reporter.deadline.record_replaced(removed)
            self.start_deadline.reset(removed)
            self.reporter.phases.add_replaced(removed)
            self._maintained_at = float("-inf")
        return bool(removed)

    def replace_stranded(self, instance: ObservedInstance) -> None:
        """Force-delete the Pods on lost Kubernetes nodes that the instance can do without. Raises KubeError."""
        if stranded_members(instance, rollout_pods(self.pods)):
            self.maintain(listed=True)
        pods = stranded_members(instance, rollout_pods(self.pods))
        if steps := self._evictor.force_delete(pods):
            self.reporter.record_steps(steps)
            self.reporter.deadline.record_replaced([pod.member for pod in pods])
            self.maintain()

    def _observe(self) -> None:
        pods = [
            replace(pod, outdated=True) if _crashes_on_old_config(pod, self._config_changed_at) else pod
            for pod in self._volumes.read_pods(self.session.members)
        ]
        self._observed = observe_canaries(self.discovery, pods)
        self.pods = self._observed.pods
        self._total = max(self._total, len(self.outdated))

    def _remove(self, pod: PodState, step: Replace, *, is_first: bool) -> bool:
        """Try to remove a Pod, and return whether it was removed. `is_first` is false if `step` already removed one."""
        if not step.not_running and self._evictor.is_backing_off(pod):
            return False
        self._volumes.before_removal(pod, self.pods)
        may_bypass = partial(self._may_bypass, pod, is_first=is_first)
        if removed := self._evictor.remove(pod, step, may_bypass):
            self._volumes.after_removal(pod, may_hold_data=step.not_running)
        return removed

    def _may_bypass(self, pod: PodState, refusal: str, *, is_first: bool) -> bool:
        leaving = self.session.spec.leaving
        departing = read_pod_states(self.discovery, leaving) if leaving else ()
        bypass = server_bypass(refusal, self.ref.instance, pod, self.pods, departing, is_first=is_first)
        if bypass is not Bypass.IF_SHARD_IS_UNDISTURBED:
            return bypass is Bypass.ALWAYS
        for other in self.pods:
            if other.member.shard == pod.member.shard and other.member != pod.member:
                found = self.api.find(path_of("v1", "pods", self.ref.namespace, other.pod))
                if found is None or not is_undisturbed(other, pod_state_of(other.member, found, workload=None)):
                    return False
        return True


def _responding(instance: ObservedInstance) -> set[Member]:
    return {member for shard in instance.shards.values() for member in shard.servers}


def _last_changed_at(item: Object) -> str:
    """Return the latest timestamp in an object's `managedFields`, or "" if there is none."""
    fields = (item.get("metadata") or {}).get("managedFields") or []
    return max((str(entry.get("time") or "") for entry in fields), default="")


def _crashes_on_old_config(pod: PodState, config_changed_at: str) -> bool:
    """Return whether a Pod's server is crash-looping and the configuration changed after the Pod was created.

    A Pod keeps its initial settings until a running server has accepted new ones. Live settings are not part of the Pod
    template, so correcting them would not otherwise replace the Pod.
    """
    crashes = pod.reason in ("CrashLoopBackOff", DATA_DAMAGED, START_HELD) and pod.container == SERVER_CONTAINER
    return crashes and not pod.server_running and pod.created_at < config_changed_at
