"""The role labels of the Pods. They are for users and their selectors; this project does not rely on them."""

import time
from contextlib import suppress

from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.desired_state import DesiredStateCache
from valkeyctl.agent.reconcile.health import HealthResult
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import pod_name
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.api.errors import ApiForbiddenError
from valkeyctl.kube.api.objects import path_of
from valkeyctl.kube.labels import ROLE_LABEL

SOURCE = "routing"
FIRST_LABEL_DELAY_S = 3.0
"""Seconds of good health before the first label is written. A starting instance needs the CPU for other work."""
FIRST_LABEL_MAX_DELAY_S = 30.0
"""Seconds after which the first label is written even if problems remain."""
LABEL_MIN_BACKOFF_S = 5.0
LABEL_MAX_BACKOFF_S = 300.0


class ClusterRoleLabel:
    """The role label of a cluster member's Pod, and the schedule for writing it."""

    def __init__(self, local: LocalMember) -> None:
        self._local = local
        self._environment = local.environment
        self._written: Role | None = None
        self._first_seen_at: float | None = None
        self._healthy_since: float | None = None
        self._not_before = 0.0
        self._backoff_s = LABEL_MIN_BACKOFF_S

    def update(self, health: HealthResult) -> None:
        """Patch the label if that is due, and back off after a failure. Never raises."""
        if (role := self._role_to_write(health, time.monotonic())) is None:
            return
        try:
            _patch_label(self._local, self._environment.pod, role)
            self._written = role
            self._backoff_s = LABEL_MIN_BACKOFF_S
        except ValkeyctlError as error:
            self._not_before = time.monotonic() + self._backoff_s
            self._backoff_s = min(LABEL_MAX_BACKOFF_S, 2 * self._backoff_s)
            self._local.log.warning(SOURCE, f"cannot write the role label: {error.problem}")

    def _role_to_write(self, health: HealthResult, now: float) -> Role | None:
        """Return the role to write now, or None if the label is current or the write is not due yet."""
        if health.role is None:
            return None
        if self._first_seen_at is None:
            self._first_seen_at = now
        if health.problems:
            self._healthy_since = None
        elif self._healthy_since is None:
            self._healthy_since = now
        if health.role is self._written or now < self._not_before:
            return None
        stagger_s = 0.5 * health.rank(self._environment.member)
        stable = self._healthy_since is not None and now - self._healthy_since >= FIRST_LABEL_DELAY_S + stagger_s
        changed = self._written is not None
        overdue = now - self._first_seen_at >= FIRST_LABEL_MAX_DELAY_S
        return health.role if changed or stable or overdue else None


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
        self._local = local
        self._environment = local.environment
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
            self._role = role
            self._due_at = now + LABEL_DELAY_S
        if now < self._due_at:
            return
        self._due_at = now + LABEL_CHECK_S
        self._label(self._environment.pod, role)

    def _label(self, pod: str, role: Role) -> None:
        """Set a Pod's role label, unless it is already correct or the Pod does not exist."""
        current = self._local.api().find(path_of("v1", "pods", self._environment.namespace, pod))
        if current is not None and (current["metadata"].get("labels") or {}).get(ROLE_LABEL) != role:
            _patch_label(self._local, pod, role)


def _patch_label(local: LocalMember, pod: str, role: Role) -> None:
    path = path_of("v1", "pods", local.environment.namespace, pod)
    local.api().merge(path, {"metadata": {"labels": {ROLE_LABEL: str(role)}}})
    local.log.info(SOURCE, f"labeled Pod {pod} as {role}")
