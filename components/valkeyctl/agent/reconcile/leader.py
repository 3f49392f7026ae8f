"""The reconcile loop: checks the local server's health, and reconciles under the Lease if a problem persists.

While the instance is undisturbed, the loop sends no requests and holds no Lease. An API server outage prevents
reconciles, but the servers keep serving.
"""

import time

from valkeyctl.agent import counters
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import ChangeLog
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.reconcile.health import HealthDebouncer, HealthResult
from valkeyctl.agent.reconcile.lock import (
    SOURCE,
    Outcome,
    ReconcileLock,
    ReconcilePolicy,
    ReconcileResult,
)
from valkeyctl.agent.reconcile.placement import PlacementCheck
from valkeyctl.agent.reconcile.role_labels import ClusterRoleLabel
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member

POLL_TIMEOUT_S = 0.5
LEASE_RETRY_S = 2.0
"""Seconds before the next attempt when another process holds the Lease."""
HOLD_RETRY_S = 5.0
"""The same during a hold. There is no backoff, so that the repairs resume soon after its end."""
LOOKUP_MIN_BACKOFF_S, LOOKUP_MAX_BACKOFF_S = 1.0, 30.0
"""The bounds, in seconds, of the backoff between address lookups for peers that do not respond."""
# Each series exists from the start, because `increase()` misses the first increment of a new one.
_RECONCILES = {outcome: counters.RECONCILES.labels(outcome.name.lower()) for outcome in Outcome}


def _count(outcome: Outcome) -> None:
    _RECONCILES[outcome].inc()
    if outcome in (Outcome.FAILED, Outcome.OUTDATED):
        counters.RECONCILE_ERRORS.inc()


class Leader:
    """The reconcile loop. Every agent runs it; the one that acquires the Lease leads that reconcile."""

    def __init__(self, local: LocalMember, peers: Peers, policy: ReconcilePolicy) -> None:
        self._local = local
        self._peers = peers
        self._policy = policy
        self._cached_lock: ReconcileLock | None = None
        self._debouncer = HealthDebouncer()
        self._placement = PlacementCheck()
        self._label = ClusterRoleLabel(local) if policy.labels_own_pod else None
        self._missing_since: dict[Member, float] = {}
        self._looked_up_at = float("-inf")
        self._lookup_backoff_s = LOOKUP_MIN_BACKOFF_S
        self._changes = ChangeLog(local.log, SOURCE)

    def run(self, worker: Worker) -> None:
        """Process each poll of the local server until the agent stops."""
        state = self._local.monitor.state
        while worker.keep_running():
            self._process(state, worker)
            state = self._local.monitor.wait(after=state.number, timeout_s=POLL_TIMEOUT_S)

    def _process(self, state: ServerState, worker: Worker) -> None:
        """Check one poll of the local server, then update the label, reconcile and refresh addresses as due."""
        health = self._policy.check_health(state, self._desired_members())
        self._track_missing(health, state)
        # Update the label first, because a reconcile may take long.
        if self._label is not None:
            self._label.update(health)
        now = time.monotonic()
        is_placement_due = self._placement.is_due(health, self._local.environment.member, now)
        if self._debouncer.is_due(health, self._local.environment.member, now):
            self._reconcile(health, worker)
        elif is_placement_due:
            self._check_placement(worker)
        self._refresh_addresses(health)

    def _desired_members(self) -> tuple[Member, ...]:
        state = self._cached_lock.desired_state if self._cached_lock is not None else None
        return () if state is None else state.members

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

    def _reconcile(self, health: HealthResult, worker: Worker) -> None:
        if health.problems:
            self._changes.write(f"health check failed: {'; '.join(health.problems[:5])}", warning=True)
        try:
            result = self._attempt(health, worker)
        except ValkeyctlError as error:
            _count(Outcome.FAILED)
            self._debouncer.record_attempt(time.monotonic(), settled=False)
            self._changes.write(f"cannot reconcile: {error.problem}", warning=True)
            return
        now = time.monotonic()
        outcome = result.outcome
        _count(outcome)
        if outcome is Outcome.LEASE_HELD:
            self._debouncer.postpone(now, LEASE_RETRY_S)
            return
        if outcome is Outcome.ON_HOLD:
            self._debouncer.postpone(now, HOLD_RETRY_S)
        else:
            self._debouncer.record_attempt(now, settled=outcome.settled)
        if outcome in (Outcome.UNCHANGED, Outcome.HEALED):
            self._changes.last = ""  # Log a recurrence of the same problem, and each completed reconcile.
        self._changes.write(str(result), warning=outcome.needs_attention)

    def _attempt(self, health: HealthResult, worker: Worker) -> ReconcileResult:
        lock = self._reconcile_lock()
        # With a problem, the desired state is read even under another holder, because a new spec may explain it.
        is_healthy = health.role is not None and not health.problems
        if is_healthy and lock.is_still_held():
            return ReconcileResult(Outcome.LEASE_HELD)
        # A new problem always gets a reconcile. Otherwise, skip it if another process has held the Lease since the
        # last attempt, because that process has reported the state.
        after_others = self._debouncer.first_attempt and bool(health.problems)
        return lock.try_reconcile(worker, after_others=after_others, missing_since=dict(self._missing_since))

    def _check_placement(self, worker: Worker) -> None:
        try:
            lock = self._reconcile_lock()
            result = lock.try_reconcile(worker, after_others=True, missing_since={}, placement=self._placement)
        except ValkeyctlError as error:
            result = ReconcileResult(Outcome.POSTPONED, error.problem)
        self._placement.record_attempt(time.monotonic(), settled=result.outcome.settled)
        if result.outcome in (Outcome.HEALED, Outcome.POSTPONED, Outcome.FAILED):
            _count(result.outcome)
            self._changes.write(str(result), warning=result.outcome.needs_attention)

    def _refresh_addresses(self, health: HealthResult) -> None:
        """Look up the addresses of unresponsive peers in the API server, unless the local server is healthy.

        A recreated Pod has a new address. A server that is held until such a peer responds cannot learn that address
        from its own node table.
        """
        missing = self._peers.unresponsive
        now = time.monotonic()
        if not missing or (health.role is not None and not health.problems):
            self._lookup_backoff_s = LOOKUP_MIN_BACKOFF_S
            return
        if now - self._looked_up_at < self._lookup_backoff_s:
            return
        self._looked_up_at = now
        self._lookup_backoff_s = min(LOOKUP_MAX_BACKOFF_S, 1.5 * self._lookup_backoff_s)
        try:
            endpoints = self._local.environment.discovery(self._local.api(), sorted(missing), skip_forbidden=True)()
        except ValkeyctlError as error:
            self._changes.write(f"cannot look up the peers' addresses: {error.problem}", warning=True)
            return
        self._peers.update_addresses({member: endpoint.address for member, endpoint in endpoints.items()})

    def _reconcile_lock(self) -> ReconcileLock:
        if self._cached_lock is None:
            self._cached_lock = ReconcileLock(self._local, self._peers, self._policy)
        return self._cached_lock
