"""The wait for DNS caches, before clients are sent to a replaced Pod by its host name (ADR 17)."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from valkeyctl.dataplane.deadline import Deadline, Milestone
from valkeyctl.dataplane.model import DNS_CACHE_S, Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.wait import POLL_S, Poll
from valkeyctl.kube.api.objects import age_s
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import PodState, read_pod_states


@dataclass
class DnsExpiry:
    """A check that no DNS cache still has the former address of a Pod. It waits at most `DNS_CACHE_S` for each Pod."""

    deadline: Deadline
    _first_checked_at: dict[str, float] = field(default_factory=dict[str, float])

    def pending(self, pods: Iterable[PodState]) -> str:
        """Return what to wait for before clients can find all these Pods by name, or ""."""
        now = time.monotonic()
        reason = ""
        for pod in pods:
            # The local clock bounds the wait, in case the Kubernetes node's is ahead.
            known_s = now - self._first_checked_at.setdefault(pod.uid, now)
            if pod.started_at and max(known_s, age_s(pod.started_at)) < DNS_CACHE_S:
                self.deadline.record(pod.member, Milestone.DNS_AWAITED, int(known_s))
                reason = f"waiting up to {DNS_CACHE_S} s for DNS caches to get the new address of Pod {pod.pod}"
        return reason

    def wait(self, discovery: MemberDiscovery, targets: Collection[Member], operation: Operation) -> None:
        """Wait until clients can find these members by name. Raises KubeError or the errors of the operation."""
        pods = read_pod_states(discovery, targets)
        for _ in Poll("DNS caches", DNS_CACHE_S, POLL_S):
            if not (reason := self.pending(pods)):
                return
            operation.check_interrupted()
            operation.progress(reason)
