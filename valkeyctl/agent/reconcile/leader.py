"""The reconcile loop: checks the local server's health, and reconciles under the Lease if a problem persists.

While the local server is healthy, the loop sends no requests and holds no Lease. The planners are imported only once
the Lease is held. That keeps the agents cheap while `pulumi up` creates an instance, when all of them see problems and
none gets the Lease. An API server outage prevents reconciles, but the servers keep serving.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import Enum

from valkeyctl.agent.env import Environment
from valkeyctl.agent.metrics import counters
from valkeyctl.agent.reconcile.health import HealthDebouncer, HealthResult
from valkeyctl.agent.runtime import Runtime
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.errors import ReconcileInterruptedError, ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.api.client import Api, path_of
from valkeyctl.kube.api.errors import ApiNotFoundError
from valkeyctl.kube.labels import ROLE_LABEL
from valkeyctl.kube.leases.reconcile import AgentLock, Lease, ensure_lease
from valkeyctl.kube.records.desired_state import DesiredState, read_desired_state

SOURCE = "leader"

# ----------------------------------------------------------------------------------------------------------------------
# The outcomes of a reconcile.


class Outcome(Enum):
    """The outcome of a reconcile attempt. The values are log messages."""

    UNCHANGED = "reconcile complete: the instance already matches the spec"
    HEALED = "reconcile complete: the instance matches the spec again"
    LEASE_HELD = "reconcile postponed: another process holds the Lease"
    ALREADY_HANDLED = "reconcile skipped: another process has already handled the problem"
    NO_DESIRED_STATE = "reconcile skipped: no desired state is published"
    DESTROYING = "reconcile skipped: the instance is being destroyed"
    DISABLED = "reconcile skipped: self-healing is disabled; run `pulumi up` to repair the instance"
    PAUSED = "reconcile skipped: the instance is paused or being paused"
    NOT_A_MEMBER = "reconcile skipped: this member is not in the spec"
    OUTDATED = "reconcile skipped: this Pod's failover mode differs from the spec; run `pulumi up` to replace it"
    INTERRUPTED = "reconcile interrupted"
    FAILED = "reconcile failed"

    @property
    def settled(self) -> bool:
        """Return whether this agent has nothing left to report: the instance is healthy, or not its responsibility."""
        return self not in (Outcome.LEASE_HELD, Outcome.INTERRUPTED, Outcome.FAILED)

    @property
    def needs_attention(self) -> bool:
        """Return whether a problem remains that no other process is known to handle."""
        return self in (Outcome.DISABLED, Outcome.OUTDATED, Outcome.FAILED)


for _outcome in Outcome:
    counters.RECONCILES.labels(_outcome.name.lower())


def _count(outcome: Outcome) -> None:
    counters.RECONCILES.labels(outcome.name.lower()).inc()
    if outcome in (Outcome.FAILED, Outcome.OUTDATED):
        counters.RECONCILE_ERRORS.inc()


@dataclass(frozen=True)
class ReconcileResult:
    """The outcome of a reconcile attempt, and its cause if the outcome does not imply one."""

    outcome: Outcome
    cause: str = ""

    def __str__(self) -> str:
        """Return a log message."""
        return f"{self.outcome.value}: {self.cause}" if self.cause else self.outcome.value


def skipped(state: DesiredState | None) -> ReconcileResult:
    """Return the result for a desired state that is missing or does not allow agents to reconcile."""
    if state is None:
        return ReconcileResult(Outcome.NO_DESIRED_STATE)
    return ReconcileResult(Outcome.PAUSED if state.paused else Outcome.DISABLED)


# ----------------------------------------------------------------------------------------------------------------------
# The reconcile Lease.

API_RETRY_TIMEOUT_S = 2.0


@dataclass(frozen=True)
class ReconcileContext:
    """The context of a reconcile that holds the Lease.

    Attributes:
        read_desired_state: Reads the current desired state from the API server.
        missing_since: The monotonic time since which each member has been unreachable.
    """

    runtime: Runtime
    api: Api
    lease: Lease
    read_desired_state: Callable[[], DesiredState | None]
    missing_since: Mapping[Member, float]


@dataclass(frozen=True)
class ReconcileHooks:
    """The topology-specific functions of the reconcile loop.

    Attributes:
        check_health: Checks a poll of the local server, given the members in the spec (empty if not known yet).
        heal: Reconciles. Raises ReconcileInterruptedError if canceled, and KubeError if the API server fails before it
            begins.
        labels_own_pod: Whether the loop maintains the Pod's role label. In a replication group, `routing` does.
        on_desired_state: Receives each desired state that is read from the API server. May raise KubeError.
    """

    check_health: Callable[[ServerState, tuple[Member, ...]], HealthResult]
    heal: Callable[[ReconcileContext], ReconcileResult]
    labels_own_pod: bool
    on_desired_state: Callable[[Api, DesiredState | None], None] = lambda _api, _state: None


class ReconcileLock:
    """A runner of reconciles under the Lease. It remembers the Lease and the desired state between attempts."""

    def __init__(self, runtime: Runtime, api: Api, hooks: ReconcileHooks) -> None:
        """Create the lock without acquiring it."""
        self._hooks = hooks
        self._runtime = runtime
        env = runtime.environment
        self._api = api.with_retries(API_RETRY_TIMEOUT_S)
        self._lease = AgentLock(api, env.namespace, env.instance, pod=env.pod)
        self.desired_state: DesiredState | None = None
        """The desired state as it was last read."""

    def try_reconcile(self, *, after_others: bool, missing_since: Mapping[Member, float]) -> ReconcileResult:
        """Acquire the Lease if it is free, reconcile, and release it. Never waits for another holder.

        `after_others` is as for `AgentLock.try_acquire`, and `missing_since` as for `ReconcileContext`. Raises
        KubeError if the API server fails before the reconcile begins.
        """
        # Check before acquiring the Lease, so that an instance without a desired state causes no write.
        state = self._read_desired_state()
        if state is None or not state.may_heal:
            return skipped(state)
        if self._runtime.environment.member not in state.members:
            # This member's shard is being added or removed. Leave it to `pulumi up` or the other agents.
            return ReconcileResult(Outcome.NOT_A_MEMBER)
        lease = self._acquire(state.owner, after_others=after_others)
        if lease is None:
            return ReconcileResult(Outcome.LEASE_HELD if self._lease.held_by_others else Outcome.ALREADY_HANDLED)
        try:
            return self._hooks.heal(
                ReconcileContext(self._runtime, self._api, lease, self._read_desired_state, missing_since)
            )
        except ReconcileInterruptedError as error:
            return ReconcileResult(Outcome.INTERRUPTED, error.problem)
        finally:
            lease.release()

    def _acquire(self, owner: str, *, after_others: bool) -> Lease | None:
        """Call `AgentLock.try_acquire`, and recreate the Lease if it was deleted."""
        try:
            return self._lease.try_acquire(after_others=after_others)
        except ApiNotFoundError:
            env = self._runtime.environment
            ensure_lease(self._api, env.namespace, env.instance, owner, architecture=env.architecture)
            return self._lease.try_acquire(after_others=after_others)

    def _read_desired_state(self) -> DesiredState | None:
        env = self._runtime.environment
        self.desired_state = read_desired_state(self._api, env.namespace, env.instance)
        self._hooks.on_desired_state(self._api, self.desired_state)
        return self.desired_state


# ----------------------------------------------------------------------------------------------------------------------
# The role label of a cluster member's Pod. It is for users and their selectors; this project does not rely on it.

LABEL_DELAY_S = 3.0
"""Seconds of good health before the first label is written. A starting instance needs the CPU for other work."""
LABEL_MAX_DELAY_S = 30.0
"""Seconds after which the first label is written even if problems remain."""
LABEL_MIN_BACKOFF_S, LABEL_MAX_BACKOFF_S = 5.0, 300.0


class RoleLabel:
    """The Pod's role label, and the schedule for writing it."""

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
        stable = self._healthy_since is not None and now - self._healthy_since >= LABEL_DELAY_S + stagger_s
        changed = self._written is not None
        return health.role if changed or stable or now - self._first_seen_at >= LABEL_MAX_DELAY_S else None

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


# ----------------------------------------------------------------------------------------------------------------------
# The loop.

POLL_TIMEOUT_S = 0.5
LEASE_RETRY_S = 2.0
"""Seconds before the next attempt when another process holds the Lease."""
LOOKUP_MIN_BACKOFF_S, LOOKUP_MAX_BACKOFF_S = 1.0, 30.0
"""The bounds, in seconds, of the backoff between address lookups for peers that do not respond."""


class Leader:
    """The reconcile loop. Every agent runs it; the one that acquires the Lease leads that reconcile."""

    def __init__(self, runtime: Runtime, api: Callable[[], Api], hooks: ReconcileHooks) -> None:
        """Create the loop. `api` returns the Kubernetes API client, the same one on every call."""
        self._runtime = runtime
        self._api = api
        self._hooks = hooks
        self._cached_lock: ReconcileLock | None = None
        self._debouncer = HealthDebouncer()
        self._label = RoleLabel(runtime.environment) if hooks.labels_own_pod else None
        self._missing_since: dict[Member, float] = {}
        self._looked_up_at, self._lookup_backoff_s = float("-inf"), LOOKUP_MIN_BACKOFF_S
        self._last_message = ""

    def run(self) -> None:
        """Process each poll of the local server until the agent stops."""
        number = -1
        while not self._runtime.stopping.is_set():
            state = self._runtime.server.wait(after=number, timeout_s=POLL_TIMEOUT_S)
            number = state.number
            if self._runtime.stopping.is_set():
                return
            self._runtime.beat(SOURCE)
            self._process(state)

    def _process(self, state: ServerState) -> None:
        """Check one poll of the local server, then update the label, reconcile and refresh addresses as due."""
        health = self._hooks.check_health(state, self._desired_members())
        self._track_missing(health, state)
        # Update the label first, because a reconcile may take long.
        if self._label is not None:
            self._update_label(self._label, health)
        now = time.monotonic()
        if self._debouncer.is_due(health, self._runtime.environment.member, now):
            self._reconcile(health)
        self._refresh_addresses(health)

    def _desired_members(self) -> tuple[Member, ...]:
        state = self._cached_lock.desired_state if self._cached_lock is not None else None
        return () if state is None else state.members

    def _update_label(self, label: RoleLabel, health: HealthResult) -> None:
        role = label.role_to_write(health, time.monotonic())
        if role is None:
            return
        try:
            label.write(self._api(), role)
            self._runtime.log.info(SOURCE, f"labeled this Pod as {role}")
        except ValkeyctlError as error:
            label.back_off(time.monotonic())
            self._runtime.log.warning(SOURCE, f"cannot write the role label: {error.problem}")

    def _track_missing(self, health: HealthResult, state: ServerState) -> None:
        """Track since when each member has been unreachable. Reset while the local server is not serving."""
        if not state.serving:
            self._missing_since.clear()
            return
        self._missing_since = {
            member: self._missing_since.get(member, state.at)
            for member in self._desired_members()
            if member not in health.alive
        }

    def _reconcile(self, health: HealthResult) -> None:
        if health.problems:
            self._log_once(f"health check failed: {'; '.join(health.problems[:5])}")
        try:
            # A new problem always gets a reconcile. Otherwise, skip it if another process has held the Lease since the
            # last attempt, because that process has reported the state.
            after_others = self._debouncer.first_attempt and bool(health.problems)
            result = self._reconcile_lock().try_reconcile(
                after_others=after_others, missing_since=dict(self._missing_since)
            )
        except ValkeyctlError as error:
            _count(Outcome.FAILED)
            self._debouncer.record_attempt(time.monotonic(), settled=False)
            self._log_once(f"cannot reconcile: {error.problem}")
            return
        self._handle_result(result)

    def _handle_result(self, result: ReconcileResult) -> None:
        now, outcome = time.monotonic(), result.outcome
        _count(outcome)
        if outcome is Outcome.LEASE_HELD:
            self._debouncer.postpone(now, LEASE_RETRY_S)
            return
        self._debouncer.record_attempt(now, settled=outcome.settled)
        if outcome in (Outcome.UNCHANGED, Outcome.HEALED):
            self._last_message = ""  # Log a recurrence of the same problem, and each completed reconcile.
        self._log_once(str(result), warning=outcome.needs_attention)

    def _refresh_addresses(self, health: HealthResult) -> None:
        """Look up the addresses of unresponsive peers in the API server, unless the local server is healthy.

        A recreated Pod has a new address. A server that is held until such a peer responds cannot learn that address
        from its own node table.
        """
        missing, now = self._runtime.peers.unresponsive, time.monotonic()
        if not missing or (health.role is not None and not health.problems):
            self._lookup_backoff_s = LOOKUP_MIN_BACKOFF_S
            return
        if now - self._looked_up_at < self._lookup_backoff_s:
            return
        self._looked_up_at = now
        self._lookup_backoff_s = min(LOOKUP_MAX_BACKOFF_S, 1.5 * self._lookup_backoff_s)
        try:
            endpoints = self._runtime.environment.discovery(self._api(), sorted(missing), skip_forbidden=True)()
        except ValkeyctlError as error:
            self._log_once(f"cannot look up the peers' addresses: {error.problem}")
            return
        self._runtime.peers.update_addresses({member: endpoint.address for member, endpoint in endpoints.items()})

    def _log_once(self, text: str, *, warning: bool = True) -> None:
        """Log a message, unless it repeats the previous one."""
        if text != self._last_message:
            self._last_message = text
            (self._runtime.log.warning if warning else self._runtime.log.info)(SOURCE, text)

    def _reconcile_lock(self) -> ReconcileLock:
        if self._cached_lock is None:
            self._cached_lock = ReconcileLock(self._runtime, self._api(), self._hooks)
        return self._cached_lock
