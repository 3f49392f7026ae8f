"""Execution of a resize in place, under the Lease of `pulumi up`.

Each Pod is marked, patched, and counted as up to date once its kubelet reports the new size. A Pod at which any of
that fails stays outdated, so the rollout replaces it. A full quota stops the update instead.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from valkeyctl.dataplane.connection.pool import ConnectionPool
from valkeyctl.dataplane.errors import BlockedError
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.wait import CLOCK, POLL_S, Clock, Poll
from valkeyctl.kube.api.objects import Object, terminating
from valkeyctl.kube.pods.diagnosis import Rejection, rejection_of
from valkeyctl.kube.pods.discovery import MemberDiscovery, is_server_running
from valkeyctl.kube.pods.quota import QUOTA_REMEDY
from valkeyctl.kube.pods.resize import (
    ResizePhase,
    announce_memory_limits,
    mark_resized,
    mark_resizing,
    request_size,
    resize_status,
)
from valkeyctl.kube.pods.size import server_status, size_of
from valkeyctl.kube.pods.state import read_pod_states
from valkeyctl.operations.inputs.props import AssignmentInputs
from valkeyctl.operations.observe.limits import is_lower, maxmemory_of, read_limits
from valkeyctl.operations.observe.resize import (
    Resize,
    ResizePlan,
    describe_obstacles,
    in_rounds,
    name_members,
    shrink_obstacle,
)
from valkeyctl.operations.observe.servers import read_servers

KUBELET_TIMEOUTS_S: Mapping[ResizePhase, float] = {
    ResizePhase.NO_ROOM: 5.0,
    # The kubelet compares a lower limit with usage statistics that can be 15 s old.
    ResizePhase.FAILING: 20.0,
    # A kubelet syncs each Pod at least every 90 s.
    ResizePhase.WAITING: 100.0,
}
"""Seconds from the request after which a resize in this phase is given up."""
SILENT_KUBELET_TIMEOUT_S = 10.0
"""The same on a Kubernetes node whose kubelet has already left a resize `WAITING` in this update."""
SERVER_TIMEOUT_S = 15.0
"""Seconds for a server to get its `maxmemory`, or to return its free memory."""


@dataclass
class Resizer:
    """The resizer of one instance's Pods during one update."""

    desired: AssignmentInputs
    discovery: MemberDiscovery
    pool: ConnectionPool
    operation: Operation
    clock: Clock = CLOCK
    _resized: list[Member] = field(default_factory=list[Member])
    _obstacles: dict[Member, str] = field(default_factory=dict[Member, str])
    _silent_nodes: set[str] = field(default_factory=set[str])

    def run(self, plan: ResizePlan) -> None:
        """Resize the Pods of the plan, and warn of those that are left to the rollout. Idempotent and resumable.

        Raises BlockedError if a quota refuses a resize, or if a server stops under a lower limit. Also raises
        KubeError, or the errors of the operation.
        """
        started_at = self.clock.now()
        self._obstacles.update(plan.obstacles)
        endpoints = self._endpoints(plan.resizes)
        servers = read_servers(self.pool, endpoints)
        primaries = {member for member, server in servers.items() if server.is_primary}
        for members in in_rounds(plan.resizes, primaries):
            self._stop_if_harmed([plan.resizes[member] for member in self._resized])
            self._resize([plan.resizes[member] for member in members])
        if self._resized:
            self._raise_maxmemory(endpoints)
            message = f"resized {name_members(self._resized)} in place ({self.clock.now() - started_at:.1f}s)"
            self.operation.record_step(CompletedStep(message, frozenset(member.shard for member in self._resized)))
        for line in describe_obstacles(self._obstacles):
            self.operation.warn(line)

    def _resize(self, resizes: Sequence[Resize]) -> None:
        too_large = self._free_memory(resizes)
        self._obstacles.update(too_large)
        pending: list[Resize] = []
        for resize in resizes:
            if resize.pod.member in too_large:
                continue
            self.operation.check_interrupted()
            mark_resizing(self.discovery.api, resize.pod)
            if refusal := request_size(self.discovery.api, resize.pod, resize.size):
                self._stop_if_quota_is_full(resize, refusal)
                self._obstacles[resize.pod.member] = refusal
            else:
                pending.append(resize)
        requested_at = self.clock.now()
        names = name_members(resize.pod.member for resize in pending)
        for _ in self._poll(f"the kubelet to resize {names}", float("inf")):  # `_settle` has the timeouts.
            pods = self._read_pods()
            waited_s = self.clock.now() - requested_at
            pending = [resize for resize in pending if not self._settle(resize, pods.get(resize.pod.uid), waited_s)]
            if not pending:
                return

    def _stop_if_quota_is_full(self, resize: Resize, refusal: str) -> None:
        """Raise BlockedError if a quota has refused the resize, because it would also refuse the Pod's successor.

        The successor may still fit if the update removes other Pods, or changes more than the size. The rollout then
        checks the quota before it evicts the Pod.
        """
        if rejection_of(refusal) is not Rejection.QUOTA_FULL or resize.stays_outdated:
            return
        permanent = set(self.desired.members) - set(self.desired.temporary_members)
        removes_pods = not permanent.issuperset(self.discovery.existing_members())
        if not removes_pods:
            raise BlockedError(
                f"cannot resize Pod {resize.pod.pod}; no Pod was replaced", cause=refusal, remedy=QUOTA_REMEDY
            )

    def _settle(self, resize: Resize, pod: Object | None, waited_s: float) -> bool:
        """Complete or give up a requested resize, and return False if it is too early for either."""
        if pod is None:
            return True  # Its successor has the new size.
        status = resize_status(pod, resize.size)
        if status.phase is ResizePhase.DONE:
            if not resize.stays_outdated:
                mark_resized(self.discovery.api, resize.pod, resize.workload)
            self._resized.append(resize.pod.member)
            return True
        timeout_s = KUBELET_TIMEOUTS_S[status.phase]
        if resize.pod.node in self._silent_nodes:
            timeout_s = min(timeout_s, SILENT_KUBELET_TIMEOUT_S)
        if waited_s < timeout_s:
            return False
        if status.phase is ResizePhase.WAITING:
            self._silent_nodes.add(resize.pod.node)
        # Otherwise the scheduler would reserve the room, and the kubelet could lower the limit during a full sync.
        # After a killed update, only the status has the former size.
        request_size(self.discovery.api, resize.pod, size_of(server_status(resize.manifest)))
        self._obstacles[resize.pod.member] = status.cause
        return True

    def _free_memory(self, resizes: Sequence[Resize]) -> dict[Member, str]:
        """Wait until the servers fit into their lower limits, if any. Return the obstacle of each that does not."""
        limits = {resize.pod.member: resize.lower_limit for resize in resizes if resize.lower_limit}
        obstacles: dict[Member, str] = {}
        if not limits:
            return obstacles
        endpoints = self._endpoints(limits)
        maxmemory = maxmemory_of(self.desired.live_settings)
        self.pool.each(endpoints, lambda client: client.execute([("MEMORY", "PURGE")]))
        for _ in self._poll(f"{name_members(limits)} to free memory", SERVER_TIMEOUT_S):
            servers = read_servers(self.pool, endpoints)
            obstacles = {
                member: obstacle
                for member, limit in limits.items()
                if (obstacle := shrink_obstacle(servers.get(member), limit, maxmemory))
            }
            if not obstacles:
                break
        return obstacles

    def _stop_if_harmed(self, resized: Sequence[Resize]) -> None:
        """Raise BlockedError if a server has stopped since its limit was lowered. More memory harms none."""
        shrunk = [resize for resize in resized if resize.lower_limit]
        if not shrunk:
            return
        self.discovery.expire()
        pods = self._read_pods()
        for resize in shrunk:
            pod = pods.get(resize.pod.uid, resize.manifest)
            has_restarted = server_status(pod)["restartCount"] > server_status(resize.manifest)["restartCount"]
            if has_restarted or not is_server_running(pod["status"]):
                raise BlockedError(
                    f"the resize stopped at Pod {resize.pod.pod}",
                    cause="its server exited after its memory limit was lowered",
                    remedy="Restore `resources.limits.memory`, and run `pulumi up` again.",
                )

    def _raise_maxmemory(self, endpoints: Mapping[Member, Endpoint]) -> None:
        """Announce the new limits, and wait briefly for the agents, because slots may migrate into that memory next."""
        pods = read_pod_states(self.discovery, self.desired.members)
        announce_memory_limits(self.discovery.api, pods)
        expected = {
            member: maxmemory_of(limits.fit(self.desired.live_settings))
            for member, limits in read_limits(self.discovery).items()
            if member in self._resized and limits.spec == self.desired.memory_limit
        }
        for _ in self._poll("the agents to raise `maxmemory`", SERVER_TIMEOUT_S):
            servers = read_servers(self.pool, {member: endpoints[member] for member in expected.keys() & endpoints})
            if not any(is_lower(server.memory.limit, expected[member]) for member, server in servers.items()):
                return

    def _read_pods(self) -> dict[str, Object]:
        return {pod["metadata"]["uid"]: pod for pod in self.discovery.pods() if not terminating(pod)}

    def _endpoints(self, members: Collection[Member]) -> dict[Member, Endpoint]:
        return {member: endpoint for member, endpoint in self.discovery().items() if member in members}

    def _poll(self, description: str, timeout_s: float) -> Poll:
        return Poll(description, timeout_s, POLL_S, self.operation, self.clock)
