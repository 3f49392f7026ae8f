"""The label that takes a Pod out of its PodDisruptionBudget, which then counts it as unavailable.

An agent sets it while its member is no copy to rely on, and stopping it loses nothing. That has two uses:

- The budget refuses to evict an unready Pod while any other of its Pods is unready too, because either may have the
  last copy. It cannot tell shards apart, so two broken replicas would block a drain for good (ADR 20).
- A canary is Ready, also between two crashes. The budget would let a drain evict the last old Pod, whose successor
  has the same containers (ADR 17).

A Pod whose agent has failed stays protected.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.shard import read_shard
from valkeyctl.agent.readiness.probes import Readiness
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.copies import Copy, is_good
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.labels import EVICTABLE_LABEL
from valkeyctl.kube.pods.discovery import is_ready
from valkeyctl.kube.pods.proven import find_unproven, proven_servers, unreliable_copies
from valkeyctl.kube.pods.workloads import name_of

BROKEN_AFTER_S = 15.0
"""Seconds for which a member must be unready to count as broken. A failover or an ordinary start takes less."""
INTERVAL_S = 2.0
"""Seconds between checks. Those of a Ready member send no request, unless it is a canary."""
CANARY_INTERVAL_S = 5.0
"""Seconds between the reads of the shard by a canary. A large rollout has hundreds of them."""
SOURCE = "eviction"
_BROKEN = "this Pod is not Ready, and not the last copy"
_UNPROVEN = "the containers of this Pod are unproven, so the old Pods must stay"


def may_have_data_in_memory(state: ServerState) -> bool:
    """Return whether stopping the server may discard keys. A server that does not respond may have some. Pure."""
    if state.serving:
        return state.has_keys
    return state.phase is not ServerPhase.DOWN


def copy_in(pod: Object) -> Copy:
    """Return the copy of another member. Its agent has evaluated the data and the lag for the readiness probe. Pure."""
    return Copy(has_data=is_ready(pod), pod_terminating=terminating(pod))


@dataclass(frozen=True)
class ShardCopies:
    """The Pods of the local member's shard, by whether their containers make them a copy to rely on.

    Attributes:
        is_canary: The local Pod has unproven containers, and another Pod has proven ones.
        is_unreliable: The local Pod is among the `unreliable_copies`.
        proven: The other Pods that run a server in proven containers.
        reliable: The other Pods that are not among the `unreliable_copies`.
        has_labeled_peer: One of the other `unreliable_copies` has left the budget.
    """

    is_canary: bool = False
    is_unreliable: bool = False
    proven: Sequence[Object] = ()
    reliable: Sequence[Object] = ()
    has_labeled_peer: bool = False

    @classmethod
    def of(cls, name: str, workload: Object, pods: Sequence[Object], now: datetime) -> ShardCopies:
        """Evaluate the record of the StatefulSet for its Pod `name`. Pure."""
        unproven = find_unproven([workload], pods)
        unreliable = {name_of(pod) for pod in unreliable_copies(workload, pods, unproven, now)}
        others = [pod for pod in pods if name_of(pod) != name]
        return cls(
            is_canary=name in unproven.pods and any(name_of(pod) not in unproven.pods for pod in others),
            is_unreliable=name in unreliable,
            proven=proven_servers(others, unproven),
            reliable=[pod for pod in others if name_of(pod) not in unreliable],
            has_labeled_peer=any(name_of(pod) in unreliable and _has_label(pod) for pod in others),
        )


def must_spare_old_pods(copies: ShardCopies, state: ServerState) -> bool:
    """Return whether the local Pod must leave the budget, so that no drain evicts a proven Pod. Pure.

    A drain may then evict the local Pod at any time, so it must not have the last copy. One labeled Pod is enough, and
    a replica is preferred: a drain would otherwise evict several primaries of a cluster at once.
    """
    if not copies.is_unreliable:
        return False
    if not may_have_data_in_memory(state) or (state.is_replica and state.link_up):
        return True
    return not copies.has_labeled_peer and any(is_good(copy_in(pod)) for pod in copies.proven)


def _has_label(pod: Object) -> bool:
    return EVICTABLE_LABEL in (pod["metadata"].get("labels") or {})


class EvictionLabeler:
    """The loop that sets `EVICTABLE_LABEL` on the agent's Pod while its member is broken or unreliable."""

    def __init__(self, local: LocalMember, readiness: Readiness) -> None:
        self._local = local
        self._readiness = readiness
        self._path = path_of("v1", "pods", local.environment.namespace, local.environment.pod)
        self._ready_at = time.monotonic()
        self._is_labeled: bool | None = None
        self._copies: ShardCopies | None = None
        self._read_at = 0.0

    def run(self, worker: Worker) -> None:
        """Call `update` periodically until the agent stops. The first call precedes the Pod's readiness."""
        self.update()
        while worker.keep_running(INTERVAL_S):
            self.update()

    def update(self) -> None:
        """Add or remove the label. Idempotent. A failed request is logged, and the next call repeats it."""
        cause = self._cause_to_leave()
        try:
            if self._is_labeled is None:  # A previous agent may have left the label.
                self._is_labeled = _has_label(self._local.api().get(self._path))
            if cause is not None and bool(cause) != self._is_labeled:
                self._write_label(cause)
        except ValkeyctlError as error:
            self._local.log.warning(SOURCE, f"cannot update the label {EVICTABLE_LABEL} of this Pod: {error.problem}")

    def _cause_to_leave(self) -> str | None:
        """Return why the Pod must be outside the budget, "" if it must be inside, or None to leave it as it is."""
        state = self._local.monitor.state
        is_broken = self._is_broken()
        if is_broken and not may_have_data_in_memory(state):
            return _BROKEN
        try:
            copies = self._read_copies(is_needed=is_broken)
        except ValkeyctlError:
            return "" if is_broken else None  # A broken member may have become the last copy.
        if is_broken and any(is_good(copy_in(pod)) for pod in copies.reliable):
            return _BROKEN
        return _UNPROVEN if must_spare_old_pods(copies, state) else ""

    def _is_broken(self) -> bool:
        now = time.monotonic()
        ready, _ = self._readiness.ready()
        if ready:
            self._ready_at = now
            return False
        return now - self._ready_at >= BROKEN_AFTER_S

    def _read_copies(self, *, is_needed: bool) -> ShardCopies:
        """Return the shard's copies. Read them again if `is_needed`, or as a canary. Raises KubeError."""
        now = time.monotonic()
        known = self._copies
        if known and not is_needed and not (known.is_canary and now - self._read_at >= CANARY_INTERVAL_S):
            return known
        environment = self._local.environment
        api = self._local.api()
        workloads, members = read_shard(environment, api)
        pods = [pod for pod in members.values() if pod is not None]
        copies = ShardCopies.of(environment.pod, workloads[0], pods, api.now()) if workloads else ShardCopies()
        self._copies = copies
        self._read_at = now
        return copies

    def _write_label(self, cause: str) -> None:
        self._is_labeled = None  # A request that times out may still be applied.
        self._local.api().merge(self._path, {"metadata": {"labels": {EVICTABLE_LABEL: "true" if cause else None}}})
        self._is_labeled = bool(cause)
        if cause:
            self._local.log.info(SOURCE, f"leaving the PodDisruptionBudget: {cause}")
        else:
            self._local.log.info(SOURCE, "rejoining the PodDisruptionBudget")
