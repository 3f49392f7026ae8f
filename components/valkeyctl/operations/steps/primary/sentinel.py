"""Planned switchover through the Sentinels, and the reconcile of what they monitor."""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.reconcile.loop import run as run_loop
from valkeyctl.dataplane.reconcile.plan import Done, Plan, Steps
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.steps import Action
from valkeyctl.dataplane.sentinel.apply import MonitorReconciler
from valkeyctl.dataplane.sentinel.model import (
    DEFAULT_PRIORITY,
    SentinelOutcome,
    SentinelSpec,
    SentinelsView,
    SentinelView,
    majority,
)
from valkeyctl.dataplane.sentinel.observe import query_sentinels
from valkeyctl.dataplane.sentinel.plan import plan as plan_sentinels
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, SentinelState, primary_reported_by
from valkeyctl.dataplane.sentinel.steps import Action as SentinelAction
from valkeyctl.dataplane.sentinel.steps import StopMonitoring
from valkeyctl.dataplane.view import Unreachable
from valkeyctl.kube.replication import with_sentinel_primary
from valkeyctl.operations.steps.pods.dns import DnsExpiry
from valkeyctl.operations.steps.primary.switchover import (
    DECISION_CACHE_S,
    SWITCHOVER_TIMEOUT_S,
    GroupLoop,
    SwitchoverStrategy,
)

_DISCOVERY_TIMEOUT_S = 45.0
"""Seconds to wait for the Sentinels to connect to a new replica. They read the primary's `INFO` every 10 s."""
_ANNOUNCE_TIMEOUT_S = 15.0
"""Seconds to wait for the Sentinels to monitor a primary that was promoted without them, or for default priorities."""


@dataclass
class SentinelStrategy(SwitchoverStrategy):
    """The failover mode in which the Sentinels promote a server.

    It acts like the manual mode while no Sentinel monitors the group. Sentinels that can no longer fail over are made
    to stop monitoring it, which has the same effect. Each reconcile uses a copy of `work`, with the same connections.
    """

    work: MonitorReconciler
    _reported: ReportedPrimary = field(default_factory=lambda: ReportedPrimary(authoritative=False))
    _read_at: float = field(default=float("-inf"))
    _bypassed: bool = False
    _discovery: Deadline | None = None
    _planned_since: dict[StopMonitoring, float] = field(default_factory=dict[StopMonitoring, float])

    def with_primary(self, spec: ReplicationSpec, *, refresh: bool = False) -> ReplicationSpec:
        """Return `spec` with the primary that the Sentinels report."""
        if refresh or time.monotonic() - self._read_at >= DECISION_CACHE_S:
            self._reported = primary_reported_by(self.work.spec, self._query_sentinels())
            self._read_at = time.monotonic()
        reported = replace(self._reported, authoritative=False) if self._bypassed else self._reported
        if refresh and reported.authoritative and reported.uncertain:
            return replace(spec, external_election=True, last_primary=None)
        return with_sentinel_primary(spec, reported, self.last_primary)

    def adapt_plan(self, planned: Plan[Action]) -> Plan[Action]:
        """If the plan waits for the Sentinels' decision, make those that cannot reach one stop monitoring."""
        if not isinstance(planned, Steps) or WaitReason.PRIMARY_UNDECIDED not in {w.reason for w in planned.waits}:
            return planned
        stop_waits = [
            Wait(step.member, f"it has stopped monitoring {step.name}, which it cannot fail over")
            for step in self._stop_stalled_sentinels()
        ]
        return replace(planned, waits=(*stop_waits, *planned.waits))

    def pending_discovery(self, replica: Member) -> str:
        """Return a wait while a working Sentinel is not connected to `replica`, for at most `_DISCOVERY_TIMEOUT_S`."""
        self._discovery = self._discovery or Deadline.after(_DISCOVERY_TIMEOUT_S)
        if self._discovery.has_passed:
            return ""
        state = SentinelState(self.work.spec, replace(self.work).observe())
        if all(server.member != replica for server in state.replicas):
            return ""
        entries = [state.replica_of(view, replica) for view in state.sentinels.values() if view.knows_servers]
        if all(entry is not None and entry.linked and not entry.down for entry in entries):
            return ""
        return f"waiting for the Sentinels to discover {replica}"

    def await_reachable(self, target: Member, loop: GroupLoop) -> None:
        """Wait for DNS caches, because the Sentinels send clients to the target's host name."""
        group = loop.group
        if group.spec.formed and not group.spec.external:
            DnsExpiry(loop.deadline).wait(group.discovery, [target], loop.operation)

    def switch_over(self, to: Member, current: Member, loop: GroupLoop) -> None:
        """Switch over through a Sentinel.

        If no Sentinel knows the servers yet, the servers switch over directly. This happens when Sentinels are added to
        a group whose primary still runs an old template that does not let them authenticate.
        """
        if not self._may_fail_over():
            self._bypassed = True
            try:
                super().switch_over(to, current, loop)
            finally:
                self._bypassed = False
            self._announce_primary(to, loop)
            return
        self._run_until(lambda state: not state.failing_over, to, loop, SWITCHOVER_TIMEOUT_S)
        # Sentinels rank by priority before offset, so a later failover would pass over the replica with the most data.
        with suppress(errors.DeadlineExceededError, errors.BlockedError):  # The end of the update tries again.
            self._run_until(_has_default_priorities, to, loop, _ANNOUNCE_TIMEOUT_S)

    def _may_fail_over(self) -> bool:
        """Return whether the Sentinels could react to a direct switchover with a failover of their own.

        Sentinels that do not respond to this process may still monitor the servers. A failover needs a majority.
        """
        outcomes = self._query_sentinels().values()
        if any(isinstance(outcome, SentinelView) and outcome.knows_servers for outcome in outcomes):
            return True
        unreachable = sum(isinstance(outcome, Unreachable) for outcome in outcomes)
        return unreachable >= majority(self.work.spec.sentinels)

    def _announce_primary(self, primary: Member, loop: GroupLoop) -> None:
        """Make the Sentinels monitor a primary that was promoted without them. Starting members query them for it.

        A failure is ignored, because the end of the update reconciles the Sentinels again.
        """
        with suppress(errors.DeadlineExceededError, errors.BlockedError):
            self._run_until(lambda state: state.agreeing == tuple(state.sentinels), primary, loop, _ANNOUNCE_TIMEOUT_S)

    def _run_until(
        self, is_finished: Callable[[SentinelState], bool], primary: Member, loop: GroupLoop, at_most_s: float
    ) -> None:
        """Reconcile the Sentinels until `primary` is the primary and `is_finished` holds. Other repairs can wait."""

        def planner(spec: SentinelSpec, view: SentinelsView) -> Plan[SentinelAction]:
            state = SentinelState(spec, view)
            is_primary = state.primary is not None and state.primary.member == primary
            return Done() if is_primary and is_finished(state) else plan_sentinels(spec, view)

        spec = replace(self.work.spec, requested_primary=primary)
        work = replace(self.work, spec=spec, routing=loop, planner=planner)
        run_loop(work, deadline_s=loop.remaining_s(at_most_s), operation=loop.operation)
        self._read_at = float("-inf")

    def _stop_stalled_sentinels(self) -> Sequence[StopMonitoring]:
        """Execute the `StopMonitoring` steps that were planned for `confirm_after_s`. Return all planned ones."""
        work = replace(self.work)
        planned = work.plan(work.observe())
        now = time.monotonic()
        steps = (
            [step for step in planned.actions if isinstance(step, StopMonitoring)] if isinstance(planned, Steps) else []
        )
        self._planned_since = {step: self._planned_since.get(step, now) for step in steps}
        due = [step for step, since in self._planned_since.items() if now - since >= step.confirm_after_s]
        if due:
            work.apply(due)
            self._read_at = float("-inf")
        return steps

    def _query_sentinels(self) -> Mapping[Member, SentinelOutcome]:
        return query_sentinels(self.work.sentinel_pool, self.work.spec, self.work.sentinels())


def _has_default_priorities(state: SentinelState) -> bool:
    """Return whether no server is still deprioritized for a switchover. A starting replica has priority 0."""
    return all(server.priority <= DEFAULT_PRIORITY for server in state.servers.values())


def reconcile_sentinels(loop: GroupLoop) -> None:
    """Reconcile the group's Sentinels, if it has any.

    Afterward they monitor the primary with the desired parameters, know each other, and have forgotten removed members.
    Raises BlockedError, DeadlineExceededError, KubeError, or the errors of the operation.
    """
    if isinstance(loop.mode, SentinelStrategy):
        run_loop(replace(loop.mode.work), deadline_s=float("inf"), deadline=loop.deadline, operation=loop.operation)
