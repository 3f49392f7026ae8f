"""The wait for DNS caches, before clients are sent to a replaced Pod by its host name (ADR 17)."""

import time
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from datetime import datetime

from valkeyctl.dataplane.deadline import Deadline, Milestone
from valkeyctl.dataplane.model import DNS_CACHE_S, Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import FAST_POLL_S, POLL_S, SLOW_POLL_S, Poll
from valkeyctl.kube.api.objects import age_s
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import PodState, read_pod_states
from valkeyctl.operations.plan.rollout_model import Hold


@dataclass
class DnsExpiry:
    """A check that no DNS cache still has the former address of a Pod. It waits at most `DNS_CACHE_S` for each Pod."""

    deadline: Deadline
    _first_checked_at: dict[str, float] = field(default_factory=dict[str, float])

    def holds(self, pods: Iterable[PodState], now: datetime) -> dict[Member, Hold]:
        """Return the wait for each of these Pods that clients may not find by name yet. `now` is the API server's."""
        checked_at = time.monotonic()
        holds: dict[Member, Hold] = {}
        for pod in pods:
            if not pod.started_at:
                continue
            # The local clock bounds the wait, in case the Kubernetes node's is ahead.
            known_s = checked_at - self._first_checked_at.setdefault(pod.uid, checked_at)
            remaining_s = DNS_CACHE_S - max(known_s, age_s(pod.started_at, now))
            if remaining_s > 0:
                reason = f"waiting up to {DNS_CACHE_S} s for DNS caches to get the new address of Pod {pod.pod}"
                interval_s = min(max(remaining_s, FAST_POLL_S), SLOW_POLL_S)
                holds[pod.member] = Hold(reason, interval_s, (pod.member, Milestone.DNS_AWAITED, int(known_s)))
        return holds

    def pending(self, pods: Iterable[PodState], now: datetime) -> str:
        """Return what to wait for before clients can find all these Pods by name, or "". That extends the deadline."""
        reason = ""
        for hold in self.holds(pods, now).values():
            hold.extend(self.deadline)
            reason = hold.reason
        return reason

    def wait(self, discovery: MemberDiscovery, targets: Collection[Member], operation: Operation) -> None:
        """Wait until clients can find these members by name. Raises KubeError or the errors of the operation."""
        pods = read_pod_states(discovery, targets)
        for _ in Poll("DNS caches", DNS_CACHE_S, POLL_S):
            if not (reason := self.pending(pods, discovery.api.now())):
                return
            operation.check_interrupted()
            operation.progress(reason)
