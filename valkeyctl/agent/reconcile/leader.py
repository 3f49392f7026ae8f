"""The loop that starts a reconcile when the health check fails, and maintains the Pod's role label."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, TypeAlias

from valkeyctl.agent.env import Environment
from valkeyctl.agent.monitor import ServerState
from valkeyctl.agent.reconcile.health import HealthDebouncer, HealthResult, judge
from valkeyctl.agent.runtime import Runtime
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member

if TYPE_CHECKING:
    from valkeyctl.agent.reconcile.lock import ReconcileLock
    from valkeyctl.agent.reconcile.outcome import Declared, ReconcileResult
    from valkeyctl.dataplane.view import Role
    from valkeyctl.kube.client import Api

# ----------------------------------------------------------------------------------------------------------------------
# The role label of a cluster member's Pod. It is for users and their selectors; this project does not rely on it.

CALM_S = 3.0
"""Seconds of good health before the first label is written. A starting instance needs the CPU for other work."""
LATEST_S = 30.0
SHORTEST_S, LONGEST_S = 5.0, 300.0


class RoleLabel:
    """The Pod's role label, and the schedule for writing it."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._written: Role | None = None
        self._first_seen_at: float | None = None
        self._healthy_since: float | None = None
        self._not_before = 0.0
        self._backoff_s = SHORTEST_S

    def wanted(self, judgement: HealthResult, now: float) -> Role | None:
        """Return the role to write now, or None if the label is current or the write is not due yet."""
        if judgement.role is None:
            return None
        self._first_seen_at = now if self._first_seen_at is None else self._first_seen_at
        if judgement.troubles:
            self._healthy_since = None
        elif self._healthy_since is None:
            self._healthy_since = now
        if judgement.role is self._written or now < self._not_before:
            return None
        stagger_s = 0.5 * judgement.rank(self._environment.member)
        stable = self._healthy_since is not None and now - self._healthy_since >= CALM_S + stagger_s
        changed = self._written is not None
        return judgement.role if changed or stable or now - self._first_seen_at >= LATEST_S else None

    def write(self, api: Api, role: Role) -> None:
        """Patch the label on the Pod. Idempotent. Raises KubeError."""
        from valkeyctl.kube.client import path_of  # noqa: PLC0415 - slow import
        from valkeyctl.kube.labels import ROLE_LABEL  # noqa: PLC0415 - slow import

        env = self._environment
        path = path_of("v1", "pods", env.namespace, env.pod)
        api.merge(path, {"metadata": {"labels": {ROLE_LABEL: str(role)}}})
        self._written, self._backoff_s = role, SHORTEST_S

    def failed(self, now: float) -> None:
        """Back off after a failed write."""
        self._not_before = now + self._backoff_s
        self._backoff_s = min(LONGEST_S, 2 * self._backoff_s)


# ----------------------------------------------------------------------------------------------------------------------
# The reconcile loop.
#
# While the local server is healthy, the loop sends no requests and holds no Lease. Slow modules are imported on first
# use. An API server outage prevents reconciles, but the servers keep serving.

Judge: TypeAlias = Callable[[Environment, ServerState, Collection[Member]], HealthResult]

SOURCE = "leader"
LOOK_S = 0.5
HELD_S = 2.0
"""Seconds before the next attempt when another process holds the Lease."""
ADDRESSES_S, ADDRESSES_LONGEST_S = 1.0, 30.0
"""The bounds, in seconds, of the backoff between address lookups for peers that do not respond."""


class Leader:
    """The loop that checks the local server's health, and reconciles under the Lease if a problem persists."""

    def __init__(
        self,
        runtime: Runtime,
        *,
        api: Callable[[], Api],
        judge: Judge = judge,
        turns: Callable[[Runtime, Api], ReconcileLock[Any]] | None = None,
        labels: bool = True,
    ) -> None:
        """Create the loop. The defaults are those of a cluster.

        Args:
            runtime: The agent's shared context.
            api: Returns the Kubernetes API client, the same one on every call.
            judge: The health check.
            turns: Creates the `ReconcileLock`.
            labels: Whether this loop maintains the Pod's role label.
        """
        self._runtime = runtime
        self._api = api
        self._judge = judge
        self._make_lock = turns or _make_cluster_lock
        self._cached_lock: ReconcileLock[Any] | None = None
        self._debouncer = HealthDebouncer()
        self._label = RoleLabel(runtime.environment) if labels else None
        self._missing_since: dict[Member, float] = {}
        self._addresses_at, self._addresses_backoff_s = float("-inf"), ADDRESSES_S
        self._last_warning = ""

    def run(self) -> None:
        """Process each poll of the local server until the agent stops."""
        number = -1
        while not self._runtime.stopping.is_set():
            state = self._runtime.server.wait(after=number, timeout_s=LOOK_S)
            number = state.number
            if self._runtime.stopping.is_set():
                return
            self._runtime.beat(SOURCE)
            self.look(state)

    def look(self, state: ServerState) -> None:
        """Check one poll of the local server, then update the label, reconcile and refresh addresses as due."""
        health = self._judge(self._runtime.environment, state, self._declared())
        self._track_missing(health, state)
        # Update the label first, because a reconcile may take long.
        if self._label is not None:
            self._update_label(self._label, health)
        now = time.monotonic()
        if self._debouncer.due(health, self._runtime.environment.member, now):
            self._reconcile(health)
        self._learn_addresses(health)

    def _declared(self) -> tuple[Member, ...]:
        state: Declared | None = self._cached_lock.declared if self._cached_lock is not None else None
        return () if state is None else state.members

    def _update_label(self, label: RoleLabel, judgement: HealthResult) -> None:
        role = label.wanted(judgement, time.monotonic())
        if role is None:
            return
        try:
            label.write(self._api(), role)
            self._runtime.log.info(SOURCE, f"this Pod is labelled {role}")
        except ValkeyctlError as error:
            label.failed(time.monotonic())
            self._runtime.log.warning(SOURCE, f"the role label could not be written: {error}")

    def _track_missing(self, judgement: HealthResult, state: ServerState) -> None:
        """Track since when each member has been unreachable. Reset while the local server is not serving."""
        if not state.serving:
            self._missing_since.clear()
            return
        self._missing_since = {
            member: self._missing_since.get(member, state.at)
            for member in self._declared()
            if member not in judgement.alive
        }

    def _reconcile(self, judgement: HealthResult) -> None:
        if judgement.troubles:
            self._warn_once(f"something is off: {'; '.join(judgement.troubles[:5])}")
        try:
            # A new problem always gets a reconcile. Otherwise, skip it if another process has held the Lease since the
            # last attempt, because that process has reported the state.
            after_others = self._debouncer.fresh and bool(judgement.troubles)
            result = self._reconcile_lock().take(after_others=after_others, missing_since=dict(self._missing_since))
        except ValkeyctlError as error:
            self._debouncer.tried(time.monotonic(), well=False)
            self._warn_once(f"nothing can be healed now: {error}")
            return
        self._handle_result(result)

    def _handle_result(self, turn: ReconcileResult) -> None:
        from valkeyctl.agent.reconcile.outcome import End  # noqa: PLC0415 - already imported

        now = time.monotonic()
        if turn.end is End.HELD:
            self._debouncer.postpone(now, HELD_S)
            return
        # A settled outcome needs no further report from this agent.
        self._debouncer.tried(now, well=turn.end.settled)
        why = f": {turn.why}" if turn.why else ""
        if turn.end in (End.RIGHT, End.HEALED):
            self._last_warning = ""
            self._runtime.log.info(SOURCE, f"{turn.end.value}{why}")
        else:
            self._warn_once(f"{turn.end.value}{why}")

    def _learn_addresses(self, judgement: HealthResult) -> None:
        """Look up the addresses of unresponsive peers in the API server, unless the local server is healthy.

        A recreated Pod has a new address. A server that is held until such a peer responds cannot learn that address
        from its own node table.
        """
        missing, now = self._runtime.peers.missing, time.monotonic()
        if not missing or (judgement.role is not None and not judgement.troubles):
            self._addresses_backoff_s = ADDRESSES_S
            return
        if now - self._addresses_at < self._addresses_backoff_s:
            return
        self._addresses_at = now
        self._addresses_backoff_s = min(ADDRESSES_LONGEST_S, 1.5 * self._addresses_backoff_s)
        try:
            from valkeyctl.kube.discovery import NamedDirectory  # noqa: PLC0415 - slow import

            env = self._runtime.environment
            scope = env.namespace, env.instance
            endpoints = NamedDirectory(self._api(), *scope, sorted(missing), env.client_port, partly=True)()
        except ValkeyctlError as error:
            self._warn_once(f"addresses can't be asked for: {error}")
            return
        self._runtime.peers.learn({member: endpoint.address for member, endpoint in endpoints.items()})

    def _warn_once(self, text: str) -> None:
        """Log a warning, unless it repeats the previous one."""
        if text != self._last_warning:
            self._last_warning = text
            self._runtime.log.warning(SOURCE, text)

    def _reconcile_lock(self) -> ReconcileLock[Any]:
        if self._cached_lock is None:
            self._cached_lock = self._make_lock(self._runtime, self._api())
        return self._cached_lock


def _make_cluster_lock(runtime: Runtime, api: Api) -> ReconcileLock[Any]:
    from valkeyctl.agent.reconcile.lock import CLUSTER_DUTY, ReconcileLock  # noqa: PLC0415 - slow import

    return ReconcileLock(runtime, api, CLUSTER_DUTY)
