"""Waiting for Pods: detects stuck Pods and blocked egress, and repairs drift of Pod labels and workload sizes."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Self

from valkeyctl.agent import connectivity
from valkeyctl.agent.connectivity import Destination
from valkeyctl.agent.env import AGENT_PORT
from valkeyctl.dataplane.cluster.state import MISSING_MEMBER_TIMEOUT_S, ClusterState
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError
from valkeyctl.dataplane.model import Member, pluralize
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.view import Absent, Unreachable
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError, ApiNotFoundError, KubeError
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.api.portforward import open_tunnel
from valkeyctl.kube.labels import AGENT_CONTAINER, WorkloadKind
from valkeyctl.kube.pods.diagnosis import (
    Rejection,
    as_remedy,
    describe_pod_problems,
    overload_advice,
    rejection_of,
    suggest_fixes,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery, is_ready
from valkeyctl.kube.pods.state import (
    DATA_DAMAGED,
    NO_CAPACITY_REASONS,
    NO_WORKLOAD_REASONS,
    NOT_SELECTED,
    SCALED_DOWN,
    START_HELD,
    PodState,
    read_pod_states,
)
from valkeyctl.kube.pods.workloads import kind_of, name_of, replicas_of, scale, shard_of

# ----------------------------------------------------------------------------------------------------------------------
# Timeouts for Pods that cannot start.

#: Seconds for which a Pod may report each reason, while its server does not respond, before the update fails.
#: Problems that only a user can fix fail quickly. So does a workload that is missing, is scaled down or no longer
#: selects its Pod, because the update has already tried to repair that. The other timeouts allow for a second image
#: pull, for a server that crashes because of another server, and for someone to raise a quota.
STUCK_POD_TIMEOUT_S: dict[str, float] = {
    **dict.fromkeys(NO_WORKLOAD_REASONS, 4.0),
    SCALED_DOWN: 4.0,
    NOT_SELECTED: 4.0,
    "InvalidImageName": 4.0,
    "ErrImageNeverPull": 4.0,
    "ErrImagePull": 20.0,
    "ImagePullBackOff": 20.0,
    "CreateContainerConfigError": 20.0,
    "CreateContainerError": 20.0,
    "RunContainerError": 20.0,
    "CrashLoopBackOff": 25.0,
    # Long enough for another member to take over after `MAX_FAILED_STARTS`, and for `repair.sh` to become usable.
    DATA_DAMAGED: 100.0,
    START_HELD: 60.0,
    "FailedCreate": 120.0,
}
#: Registry messages for an image that does not exist. Retrying such a pull does not help.
_IMAGE_NOT_FOUND = ("not found", "manifest unknown", "does not exist", "name unknown")
#: Rejections of a Pod that persist until the spec or the namespace changes.
_LASTING_REJECTIONS = (Rejection.QUOTA_REQUIREMENT, Rejection.POD_SECURITY, Rejection.NO_PRIORITY_CLASS)
#: The timeout for these two cases. It is not 0, because a FailedCreate Event may remain from an earlier template.
_LASTING_TIMEOUT_S = 4.0


@dataclass
class PodStartDeadline:
    """A timer per member that measures how long its Pod has been unable to start.

    A crash-looping container runs from time to time, so a running container does not reset the timer. A response from
    the server does.
    """

    _since: dict[Member, float] = field(default_factory=dict[Member, float])

    def reset_responding(self, members: Collection[Member]) -> None:
        """Reset the timers of members whose servers responded."""
        for member in members:
            self._since.pop(member, None)

    def check(self, pods: Sequence[PodState]) -> None:
        """Raise BlockedError if a Pod has been stuck beyond its timeout.

        Ignore outdated Pods: the rollout replaces them.
        """
        now = time.monotonic()
        expired: list[PodState] = []
        for pod in pods:
            if not pod.stuck or pod.outdated:
                continue
            since = self._since.setdefault(pod.member, now)
            if now - since >= stuck_timeout_s(pod):
                expired.append(pod)
        if expired:
            raise _stuck_error(expired)

    def reset_replaced(self, members: Collection[Member]) -> None:
        """Reset the timers of members whose Pods were replaced."""
        for member in members:
            self._since.pop(member, None)


def stuck_timeout_s(pod: PodState) -> float:
    """Return the number of seconds to wait for this Pod's problem to clear."""
    timeout_s = STUCK_POD_TIMEOUT_S.get(pod.reason, 120.0)
    if pod.reason in ("ErrImagePull", "ImagePullBackOff") and any(word in pod.message for word in _IMAGE_NOT_FOUND):
        return _LASTING_TIMEOUT_S
    if pod.reason == "FailedCreate" and rejection_of(pod.message) in _LASTING_REJECTIONS:
        return _LASTING_TIMEOUT_S
    return timeout_s


def _stuck_error(pods: Sequence[PodState]) -> BlockedError:
    """Return the error for Pods that cannot start, with a remedy."""
    names = ", ".join(pod.pod for pod in pods[:4])
    more = f" and {len(pods) - 4} more" if len(pods) > 4 else ""
    remedy = as_remedy(suggest_fixes(pods) or ["check the Pods with `kubectl describe pod`"])
    if any(pod.reason not in (*NO_WORKLOAD_REASONS, SCALED_DOWN, NOT_SELECTED, DATA_DAMAGED) for pod in pods):
        remedy += " Then run `pulumi up` again, which replaces these Pods."
    # Pods that only lack their selector labels are running, but discovery cannot find them.
    summary = (
        "Pods do not match their StatefulSet's selector"
        if all(pod.reason == NOT_SELECTED for pod in pods)
        else "Pods cannot start"
    )
    return BlockedError(f"{summary}: {names}{more}", remedy=remedy)


# ----------------------------------------------------------------------------------------------------------------------
# Sidecars. A server responds even if a sidecar fails, but its Pod is not Ready and leaves the Services. A rollout must
# therefore stop at the first such Pod, and an update must not report success.

_SIDECAR_POLL_S = 0.3


@dataclass
class SidecarWatch:
    """A check that the sidecars of all up-to-date Pods are ready."""

    _start_deadline: PodStartDeadline = field(default_factory=PodStartDeadline)

    def pending(self, pods: Sequence[PodState]) -> str:
        """Return what to wait for, or "" if the sidecars are ready. Raises BlockedError if one is stuck."""
        unready = [pod for pod in pods if pod.unready_sidecars and not pod.outdated and not pod.terminating]
        self._start_deadline.check(unready)
        if not unready:
            return ""
        return f"waiting for container {unready[0].unready_sidecars[0]} of Pod {unready[0].pod} to become ready"


def wait_for_sidecars(pods: PodWatch, members: Collection[Member], deadline: Deadline, operation: Operation) -> None:
    """Wait until the sidecars of all up-to-date Pods are ready. Read-only.

    Raises BlockedError if a sidecar is stuck, DeadlineExceededError, or the errors of `operation`.
    """
    sidecars, reason = SidecarWatch(), ""
    for _ in Poll("the sidecars", deadline, _SIDECAR_POLL_S):
        if not (reason := sidecars.pending(pods.read_pods(members))):
            return
        operation.check_interrupted()
        operation.progress(reason)
    raise DeadlineExceededError(
        f"timed out {reason}",
        remedy="Check the container's log and readiness probe with `kubectl describe pod`, then run `pulumi up` again.",
    )


def has_failing_sidecar(pods: Sequence[PodState]) -> bool:
    """Return whether a sidecar keeps an outdated Pod unready. That uses up the budget which its replacement needs."""
    return any(pod.outdated and pod.unready_sidecars and not pod.terminating for pod in pods)


# ----------------------------------------------------------------------------------------------------------------------
# Diagnosis of the Pods of unreachable members.

#: Seconds for which a member must be unreachable before its Pod is checked, and the interval between checks.
POD_CHECK_INTERVAL_S = 2.0


@dataclass
class PodWatch:
    """A rate-limited check of the Pods that one update waits for."""

    discovery: MemberDiscovery
    operation: Operation
    start_deadline: PodStartDeadline = field(default_factory=PodStartDeadline)
    _checked_at: float = 0.0

    def check(
        self,
        missing_for_s: Iterable[float],
        all_members: Collection[Member],
        awaited: Callable[[], Collection[Member]],
        leaving: Collection[Member] = (),
    ) -> bool:
        """Report the problems of the awaited Pods, and return whether one of them lacks cluster capacity.

        Returns False without a request if no check is due. Raises BlockedError if a Pod is stuck beyond its timeout.

        Args:
            missing_for_s: Seconds for which each unreachable member has been unreachable.
            all_members: All members, including those being removed.
            awaited: Returns the members that the update is waiting for.
            leaving: The members being removed, whose workload may already be gone or scaled down.
        """
        now = time.monotonic()
        if now - self._checked_at < POD_CHECK_INTERVAL_S or not any(
            for_s >= POD_CHECK_INTERVAL_S for for_s in missing_for_s
        ):
            return False
        self._checked_at = now
        awaited_members = awaited()
        all_pods = self.read_pods(all_members)
        removed = {pod.member for pod in all_pods if pod.reason in (SCALED_DOWN, *NO_WORKLOAD_REASONS)} & set(leaving)
        pods = [pod for pod in all_pods if pod.member in awaited_members and pod.member not in removed]
        lines = describe_pod_problems(pods)
        if lines:
            self.operation.progress(f"waiting for Pods: {'; '.join(lines[:3])}{' …' if len(lines) > 3 else ''}")
        # Pods that are being removed may still free capacity, so do not time out on capacity while any exist.
        tolerated_reasons = (
            NO_CAPACITY_REASONS if any(pod.member in leaving and pod.phase != "Absent" for pod in all_pods) else ()
        )
        self.start_deadline.check([pod for pod in pods if pod.reason not in tolerated_reasons])
        return any(pod.reason in NO_CAPACITY_REASONS for pod in pods)

    def read_pods(self, members: Collection[Member]) -> list[PodState]:
        """Return the state of these members' Pods, or an empty list if the Kubernetes request fails."""
        try:
            return read_pod_states(self.discovery, members)
        except KubeError:
            return []


#: Seconds for which a server may reply BUSY or reject connections before the update fails. Its agent needs less to
#: restart it, or to apply a higher `maxclients`.
OVERLOAD_TIMEOUT_S = 45.0


def check_overloaded(namespace: str, missing: Iterable[Unreachable | Absent]) -> None:
    """Raise BlockedError if a server has been blocked by a script, or at `maxclients`, for `OVERLOAD_TIMEOUT_S`."""
    for outcome in missing:
        advice = overload_advice(namespace, [outcome]) if outcome.for_s >= OVERLOAD_TIMEOUT_S else []
        if advice and isinstance(outcome, Unreachable):
            raise BlockedError(
                f"cannot query {outcome.endpoint.pod}", cause=outcome.cause or outcome.detail, remedy=as_remedy(advice)
            )


# ----------------------------------------------------------------------------------------------------------------------
# Detection of blocked egress.
#
# `pulumi up` reaches the Pods through the kubelet, so it would only observe that they never connect to each other. The
# agents test their connections, because NetworkPolicy objects do not show what the network plugin enforces.

#: Seconds before the first test and between tests. Most updates need none.
EGRESS_TEST_INTERVAL_S = 3.0
#: Seconds for which a destination must stay unreachable. A network plugin needs time to admit a new Pod.
EGRESS_TIMEOUT_S = 12.0
_EGRESS_REQUEST_TIMEOUT_S = connectivity.TIMEOUT_S + 2.5
_DESTINATION_NAMES = {
    Destination.API_SERVER: "the Kubernetes API server",
    Destination.PEER: "their peers",
    Destination.DNS: "DNS",
}


class EgressWatch:
    """A context manager that tests, in a background thread, the connections of the Pods that an update waits for.

    An agent that does not respond proves nothing, and is ignored.
    """

    def __init__(self, discovery: MemberDiscovery, members: Collection[Member], *, formed: bool) -> None:
        """Watch the Pods of `members`: all of them in a new instance, and otherwise those that are not ready."""
        self._discovery, self._members, self._formed = discovery, members, formed
        self._stopped = threading.Event()
        self._passed: set[str] = set()
        self._failing_since: dict[tuple[str, Destination], float] = {}
        self._error: BlockedError | None = None

    def __enter__(self) -> Self:
        threading.Thread(target=self._run, name="egress", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopped.set()

    def check(self) -> None:
        """Raise BlockedError if a Pod has been unable to reach a destination for `EGRESS_TIMEOUT_S`."""
        if self._error is not None:
            raise self._error

    def test_once(self, now: float) -> None:
        """Test the connections of one Pod that has not passed yet. `now` is a monotonic time in seconds."""
        pod, unreachable = None, None
        with suppress(KubeError):
            pod, unreachable = self._test_next_pod()
        if pod is None or unreachable is None:
            self._failing_since = {}
            return
        uid = str(pod["metadata"]["uid"])
        self._failing_since = {(uid, one): self._failing_since.get((uid, one), now) for one in unreachable}
        if any(now - since >= EGRESS_TIMEOUT_S for since in self._failing_since.values()):
            self._error = _egress_error(pod, unreachable)

    def _run(self) -> None:
        while not self._stopped.wait(EGRESS_TEST_INTERVAL_S) and self._error is None:
            self.test_once(time.monotonic())

    def _test_next_pod(self) -> tuple[Object | None, set[Destination] | None]:
        pods = [
            pod
            for pod in self._discovery.pods()
            if self._discovery.member_of(pod) in self._members and _agent_runs(pod) and not terminating(pod)
        ]
        awaited = (pod for pod in pods if not (self._formed and is_ready(pod)))
        pod = next((pod for pod in awaited if pod["metadata"]["uid"] not in self._passed), None)
        if pod is None:
            return None, None
        peer = next((other for other in pods if other is not pod), None)
        unreachable = request_connectivity_test(self._discovery.api, pod, peer["status"]["podIP"] if peer else "")
        if unreachable is None:
            return pod, None
        if self._formed:  # A DNS outage need not prevent an update. In a new instance, it means a wrong setting.
            unreachable.discard(Destination.DNS)
        if not unreachable and (peer is not None or len(self._members) == 1):
            self._passed.add(pod["metadata"]["uid"])
        if peer and Destination.PEER in unreachable and request_connectivity_test(self._discovery.api, peer) is None:
            unreachable.discard(Destination.PEER)  # The peer itself is down.
        return pod, unreachable


def request_connectivity_test(api: Api, pod: Object, peer_address: str = "") -> set[Destination] | None:
    """Return the destinations that a Pod's agent cannot reach, or None if the agent does not respond."""
    metadata, response = pod["metadata"], b""
    request = f"POST {connectivity.PATH} HTTP/1.1\r\nContent-Length: {len(peer_address)}\r\n\r\n{peer_address}"
    with suppress(OSError, ValueError, TypeError):
        tunnel = open_tunnel(api, metadata["namespace"], metadata["name"], AGENT_PORT, _EGRESS_REQUEST_TIMEOUT_S)
        with closing(tunnel):
            tunnel.sendall(request.encode())
            # The body is a flat JSON list, so its closing bracket ends the response.
            while not response.endswith(b"]") and (chunk := tunnel.recv(4096)):
                response += chunk
        return set(map(Destination, json.loads(response.partition(b"\r\n\r\n")[2])))
    return None


def _agent_runs(pod: Object) -> bool:
    status: Object = pod.get("status") or {}
    sidecars: list[Object] = status.get("initContainerStatuses") or []
    running = any(c.get("name") == AGENT_CONTAINER and "running" in (c.get("state") or {}) for c in sidecars)
    return running and bool(status.get("podIP"))


def _egress_error(pod: Object, unreachable: Collection[Destination]) -> BlockedError:
    name, namespace = pod["metadata"]["name"], pod["metadata"]["namespace"]
    remedy = (
        f"If a NetworkPolicy denies egress (`kubectl -n {namespace} get networkpolicies`), set "
        "`networking.policy.egress: true`, and run `pulumi up` again."
    )
    if Destination.API_SERVER in unreachable:
        remedy += " If it is already set, check `networking.policy.apiServer`."
    elif Destination.DNS in unreachable:
        remedy += " Also check that `networking.clusterDomain`, if it is set, is the cluster's DNS domain."
    destinations = " or ".join(text for key, text in _DESTINATION_NAMES.items() if key in unreachable)
    return BlockedError(
        f"the agents cannot reach {destinations}",
        cause=f"every attempt from Pod {name} has failed for {EGRESS_TIMEOUT_S:.0f} s",
        remedy=remedy,
    )


# ----------------------------------------------------------------------------------------------------------------------
# Repair of Pod selector labels.
#
# A StatefulSet orphans a Pod that lacks a selector label, and cannot create another Pod with the same name. The member
# then appears absent while its server keeps running. Pulumi does not manage Pods, so it cannot repair this.


def restore_selector_labels(api: Api, pods: Iterable[PodState]) -> list[CompletedStep]:
    """Restore missing selector labels, and return one step per patched Pod. Idempotent.

    A Pod that is gone, or that RBAC forbids patching, is skipped; the stuck-Pod error later gives the user the command
    to run. Raises KubeError for other failures.
    """
    steps: list[CompletedStep] = []
    for pod in pods:
        if pod.missing_labels:
            path = path_of("v1", "pods", pod.namespace, pod.pod)
            with suppress(ApiForbiddenError, ApiNotFoundError):
                api.merge(path, {"metadata": {"labels": dict(label.split("=", 1) for label in pod.missing_labels)}})
                message = f"restored selector labels of Pod {pod.pod}: {' '.join(pod.missing_labels)}"
                steps.append(CompletedStep(message, frozenset({pod.member.shard})))
    return steps


# ----------------------------------------------------------------------------------------------------------------------
# Scaling of workloads that Pulumi would not scale, or would scale too late.
#
# Callers that scale must hold the instance's Lease. Failed requests raise KubeError.


def restore_replica_counts(discovery: MemberDiscovery, members: Collection[Member]) -> list[CompletedStep]:
    """Scale the workloads of the desired shards to run `members`, and return one step for each. Idempotent.

    Pulumi updates the workloads before this runs, but only if they differ from its state. After an interrupted pause or
    a `kubectl scale`, that state is stale until the next refresh. Only Deployments are scaled down: Pulumi deletes
    those of removed replicas after the update, which in turn waits until their servers have stopped.
    """
    steps: list[CompletedStep] = []
    for workload in discovery.workloads():
        kind, name, current = kind_of(workload), name_of(workload), replicas_of(workload)
        in_shard = [member for member in members if member.shard == shard_of(name, discovery.instance)]
        desired = sum(discovery.workload_of(member, kind) == name for member in in_shard)
        if current < desired or (in_shard and current > desired and kind is WorkloadKind.DEPLOYMENT):
            change = f"from {current} back to {pluralize(desired, 'Pod')}" if desired else "to 0: its member is removed"
            steps.append(_scale(discovery, workload, desired, change))
    return steps


def scale_down_drained_shards(
    discovery: MemberDiscovery, state: ClusterState, *, unreachable_after_s: float = MISSING_MEMBER_TIMEOUT_S
) -> list[CompletedStep]:
    """Scale the workloads of drained shards to zero, and return one step for each. Idempotent.

    This is needed in two cases:

    - New Pods lack cluster capacity. Pulumi deletes the old workloads only after the `SlotAssignment` has finished,
      which in turn waits for the new Pods.
    - The workloads are not in Pulumi's state because the update that created them was killed. Their Pods never
      become Ready, and would block the eviction of other Pods.

    If the shards are added again, `restore_replica_counts` scales them up. `unreachable_after_s` is as for
    `drained_shards`.
    """
    drained = drained_workloads(discovery, state, unreachable_after_s=unreachable_after_s)
    return [_scale(discovery, workload, 0, "to 0: its shard is drained") for workload in drained]


def drained_workloads(discovery: MemberDiscovery, state: ClusterState, *, unreachable_after_s: float) -> list[Object]:
    """Return the workloads of drained shards that are not yet scaled to zero."""
    shards = drained_shards(state, unreachable_after_s)
    return [
        workload
        for workload in discovery.workloads()
        if shard_of(name_of(workload), discovery.instance) in shards and replicas_of(workload)
    ]


def drained_shards(state: ClusterState, unreachable_after_s: float = MISSING_MEMBER_TIMEOUT_S) -> tuple[int, ...]:
    """Return the shards being removed whose nodes hold no keys and have no peers. Pure.

    A member also counts as drained if it has been unreachable for `unreachable_after_s` seconds and no node knows it,
    because its own Pod may be unschedulable. This applies only if the reachable nodes know the owner of every slot;
    otherwise the member might own some.
    """
    drained = {member for member, node in state.released.items() if not node.keys and not node.peers}
    if not state.free and all(state.stale_by_id[node_id].member is not None for node_id in state.lost):
        drained |= {
            m
            for m in state.unknown_members
            if m.shard not in state.draining and state.missing_for(m, unreachable_after_s)
        }
    staying = {member.shard for member in state.spec.leaving if member not in drained}
    return tuple(shard for shard in state.spec.leaving_shards if shard not in staying)


def _scale(discovery: MemberDiscovery, workload: Object, replicas: int, change: str) -> CompletedStep:
    """Scale a workload, and return the step that reports it. `change` ends the step's message."""
    scale(discovery.api, discovery.namespace, workload, replicas)
    name = name_of(workload)
    shard = shard_of(name, discovery.instance)
    return CompletedStep(f"scaled {kind_of(workload)} {name} {change}", frozenset(() if shard is None else (shard,)))
