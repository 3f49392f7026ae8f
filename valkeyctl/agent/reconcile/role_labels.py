"""The role labels of the Pods. They are for users and their selectors; this project does not rely on them."""

from __future__ import annotations

from contextlib import suppress

from valkeyctl.agent.env import Environment
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.desired_state import DesiredStateCache
from valkeyctl.agent.reconcile.health import HealthResult
from valkeyctl.dataplane.model import pod_name
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.labels import ROLE_LABEL

FIRST_LABEL_DELAY_S = 3.0
"""Seconds of good health before the first label is written. A starting instance needs the CPU for other work."""
FIRST_LABEL_MAX_DELAY_S = 30.0
"""Seconds after which the first label is written even if problems remain."""
LABEL_MIN_BACKOFF_S, LABEL_MAX_BACKOFF_S = 5.0, 300.0


class ClusterRoleLabel:
    """The role label of a cluster member's Pod, and the schedule for writing it."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._written: Role | None = None
        self._first_seen_at: float | None = None
        self._healthy_since: float | None = None
        self._not_before = 0.0
        self._backoff_s = LABEL_MIN_BACKOFF_S

    def role_to_write(self, health: HealthResult, now: float) -> Role | None:
        """Return the role to write now, or None if the label is current or the write is not due yet."""
        if health.role is None:
            return None
        self._first_seen_at = now if self._first_seen_at is None else self._first_seen_at
        if health.problems:
            self._healthy_since = None
        elif self._healthy_since is None:
            self._healthy_since = now
        if health.role is self._written or now < self._not_before:
            return None
        stagger_s = 0.5 * health.rank(self._environment.member)
        stable = self._healthy_since is not None and now - self._healthy_since >= FIRST_LABEL_DELAY_S + stagger_s
        changed = self._written is not None
        return health.role if changed or stable or now - self._first_seen_at >= FIRST_LABEL_MAX_DELAY_S else None

    def write(self, api: Api, role: Role) -> None:
        """Patch the label on the Pod. Idempotent. Raises KubeError."""
        env = self._environment
        path = path_of("v1", "pods", env.namespace, env.pod)
        api.merge(path, {"metadata": {"labels": {ROLE_LABEL: str(role)}}})
        self._written, self._backoff_s = role, LABEL_MIN_BACKOFF_S

    def back_off(self, now: float) -> None:
        """Back off after a failed write."""
        self._not_before = now + self._backoff_s
        self._backoff_s = min(LABEL_MAX_BACKOFF_S, 2 * self._backoff_s)


LABEL_CHECK_S = 15.0
"""Seconds between checks of the local Pod's label."""
LABEL_DELAY_S = 20.0
"""Seconds from a role change to the first check. By then, the primary's agent has written the label."""


class RoleLabels:
    """The role labels of a replication group's Pods. Not thread-safe. Its methods raise KubeError.

    The primary's agent labels all Pods, because a former primary on a lost Kubernetes node cannot relabel itself. It
    labels the others first, so that two Pods never have the primary label. Each agent also repairs its own Pod's label.
    """

    def __init__(self, local: LocalMember, desired_state: DesiredStateCache) -> None:
        self._local, self._environment = local, local.environment
        self._desired_state = desired_state
        self._role: Role | None = None
        self._due_at = float("-inf")

    def label_all(self) -> None:
        """Label the other Pods as replicas, and then this Pod as the primary. Idempotent."""
        for member in self._desired_state.others:
            # A scale-in revokes access to a Pod before it deletes the Pod.
            with suppress(ApiForbiddenError):
                self._label(pod_name(self._environment.instance, member), Role.REPLICA)
        self._label(self._environment.pod, Role.PRIMARY)

    def update(self, role: Role, now: float) -> None:
        """Repair the local Pod's label if a check is due."""
        if role is not self._role:
            self._role, self._due_at = role, now + LABEL_DELAY_S
        if now < self._due_at:
            return
        self._due_at = now + LABEL_CHECK_S
        self._label(self._environment.pod, role)

    def _label(self, pod: str, role: Role) -> None:
        """Set a Pod's role label, unless it is already correct or the Pod does not exist."""
        path = path_of("v1", "pods", self._environment.namespace, pod)
        current = self._local.api().find(path)
        if current is None or (current["metadata"].get("labels") or {}).get(ROLE_LABEL) == role:
            return
        self._local.api().merge(path, {"metadata": {"labels": {ROLE_LABEL: str(role)}}})
        self._local.log.info("routing", f"labeled Pod {pod} as {role}")
