"""The label that lets a drain evict a broken member.

The PodDisruptionBudget refuses to evict an unready Pod while any other of its Pods is unready too, because either may
have the last copy. It cannot tell shards apart, so two broken replicas would block a drain for good. An agent therefore
takes its Pod out of the budget while stopping it loses nothing. A Pod whose agent has failed stays protected (ADR 20).
"""

from __future__ import annotations

import time

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.shard import other_members
from valkeyctl.agent.readiness.probes import Readiness
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.copies import Copy, is_good
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.kube.api.objects import Object, path_of, terminating
from valkeyctl.kube.labels import EVICTABLE_LABEL
from valkeyctl.kube.pods.discovery import is_ready

BROKEN_AFTER_S = 15.0
"""Seconds for which a member must be unready to count as broken. A failover or an ordinary start takes less."""
INTERVAL_S = 2.0
"""Seconds between checks. Those of a Ready member send no request."""
SOURCE = "eviction"


def may_have_data_in_memory(state: ServerState) -> bool:
    """Return whether stopping the server may discard keys. A server that does not respond may have some. Pure."""
    if state.serving:
        return state.has_keys
    return state.phase is not ServerPhase.DOWN


def copy_in(pod: Object) -> Copy:
    """Return the copy of another member. Its agent has evaluated the data and the lag for the readiness probe. Pure."""
    return Copy(has_data=is_ready(pod), pod_terminating=terminating(pod))


class EvictionLabeler:
    """The loop that sets `EVICTABLE_LABEL` on the agent's Pod while its member is broken and not the last copy."""

    def __init__(self, local: LocalMember, readiness: Readiness) -> None:
        self._local = local
        self._readiness = readiness
        self._path = path_of("v1", "pods", local.environment.namespace, local.environment.pod)
        self._ready_at = time.monotonic()
        self._is_labeled: bool | None = None

    def run(self, worker: Worker) -> None:
        """Call `update` periodically until the agent stops."""
        while worker.keep_running(INTERVAL_S):
            self.update()

    def update(self) -> None:
        """Add or remove the label. Idempotent. A failed request is logged, and the next call repeats it."""
        is_evictable = self._is_broken() and not self._may_be_last_copy()
        try:
            if self._is_labeled is None:  # A previous agent may have left the label.
                labels = self._local.api().get(self._path)["metadata"].get("labels") or {}
                self._is_labeled = EVICTABLE_LABEL in labels
            if is_evictable != self._is_labeled:
                self._write_label(is_evictable=is_evictable)
        except ValkeyctlError as error:
            self._local.log.warning(SOURCE, f"cannot update the label {EVICTABLE_LABEL} of this Pod: {error.problem}")

    def _is_broken(self) -> bool:
        now = time.monotonic()
        ready, _ = self._readiness.ready()
        if ready:
            self._ready_at = now
            return False
        return now - self._ready_at >= BROKEN_AFTER_S

    def _may_be_last_copy(self) -> bool:
        if not may_have_data_in_memory(self._local.monitor.state):
            return False
        try:
            others = other_members(self._local.environment, self._local.api())
        except ValkeyctlError:
            return True
        return not any(is_good(copy_in(pod)) for pod in others.values() if pod is not None)

    def _write_label(self, *, is_evictable: bool) -> None:
        self._is_labeled = None  # A request that times out may still be applied.
        value = "true" if is_evictable else None
        self._local.api().merge(self._path, {"metadata": {"labels": {EVICTABLE_LABEL: value}}})
        self._is_labeled = is_evictable
        if is_evictable:
            self._local.log.info(
                SOURCE, "leaving the PodDisruptionBudget: this Pod is not Ready, and not the last copy"
            )
        else:
            self._local.log.info(SOURCE, "rejoining the PodDisruptionBudget")
