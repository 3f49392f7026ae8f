"""Planned switchover in each failover mode: manual, Lease and Sentinel."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Protocol

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.connection.pool import MAX_PARALLEL, TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import EndpointSource, Member, pod_name
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.loop import run as run_loop
from valkeyctl.dataplane.reconcile.plan import Done, Plan, Steps
from valkeyctl.dataplane.reconcile.steps import CompletedStep, Wait
from valkeyctl.dataplane.replication.apply import reconcile_replication
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, SwitchoverState
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.state import ReplicationState
from valkeyctl.dataplane.replication.steps import Action, Promote
from valkeyctl.dataplane.sentinel.apply import MonitorReconciler
from valkeyctl.dataplane.sentinel.model import SentinelOutcome, SentinelSpec, SentinelsView, SentinelView
from valkeyctl.dataplane.sentinel.observe import query_sentinels
from valkeyctl.dataplane.sentinel.plan import plan as plan_sentinels
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, SentinelState, primary_reported_by
from valkeyctl.dataplane.sentinel.steps import Action as SentinelAction
from valkeyctl.dataplane.sentinel.steps import StopMonitoring
from valkeyctl.dataplane.view import Role
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, KubeError
from valkeyctl.kube.endpointslices import DesiredEndpoints, write_endpoints
from valkeyctl.kube.leases.primary import (
    DEFAULT_DURATION_S,
    PrimaryLease,
    assign_holder,
    cancel_switchover,
    clear_holder,
    read_primary_lease,
    record_data_loss_consent,
    request_switchover,
)
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import read_failover_modes, read_pod_states
from valkeyctl.kube.records.status import InstanceStatus, recorded_primary
from valkeyctl.kube.replication import with_lease_holder, with_sentinel_primary
from valkeyctl.kube.sentinels import SentinelAccess
from valkeyctl.operations.props import AssignmentInputs, InstanceRef
from valkeyctl.operations.session import ReplicationSession

if TYPE_CHECKING:
    from valkeyctl.operations.live_instance import LiveGroup

# ----------------------------------------------------------------------------------------------------------------------
# A failover mode defines who chooses the primary: `pulumi up` (manual), the primary Lease, or the Sentinels.
#
# Each mode passes its decision to the planner, prevents promotions that bypass it, and has its own switchover
# procedure.

_DECISION_CACHE_S = 0.5
"""Maximum age in seconds of a cached decision on the primary."""
SWITCHOVER_TIMEOUT_S = 60.0
"""Timeout in seconds for a switchover."""
STALLED_LEASE_DURATIONS = 3
"""Lease durations for which the primary may stay undecided before the update explains the wait or intervenes."""
_ANNOUNCE_TIMEOUT_S = 15.0
"""Seconds to wait for the Sentinels to monitor a primary that was promoted without them."""
_POLL_S = 0.2


GroupPlanner = Callable[[ReplicationSpec, ReplicationView], Plan[Action]]


@dataclass
class GroupLoop:
    """The reconcile loop of a replication group under its failover mode, on behalf of one operation."""

    group: ReplicationSession | LiveGroup
    mode: SwitchoverStrategy
    operation: Operation
    deadline: Deadline

    def reconcile(
        self, decide: GroupPlanner, at_most_s: float = float("inf"), *, wanted: Member | None = None
    ) -> ReplicationView:
        """Reconcile until `decide` returns Done, for at most `at_most_s` seconds. `wanted` is the desired primary."""
        spec = self.group.spec if wanted is None else replace(self.group.spec, primary=wanted.ordinal)
        return self._run(lambda spec, view: self._plan(decide, spec, view), spec, at_most_s)

    def observe_until(self, condition: GroupPlanner) -> None:
        """Observe the servers until `condition` returns Done, without recording a primary or routing clients."""
        self._run(condition, self.group.spec, float("inf"))

    def on_primary_changed(self, primary: Member) -> None:
        """Point the primary Service at a confirmed new primary. A failure is ignored: the agents write it too."""
        group = self.group
        with suppress(KubeError):
            if (endpoint := group.discovery().get(primary)) is not None:
                write_endpoints(group.api, group.ref.namespace, group.ref.instance, DesiredEndpoints(rw=(endpoint,)))

    def remaining_s(self, at_most_s: float) -> float:
        """Return the seconds until the deadline, counted as at least one, and capped at `at_most_s`."""
        return min(at_most_s, max(self.deadline.remaining_s, 1.0))

    def _plan(self, decide: GroupPlanner, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        return self.mode.adapt_plan(decide(spec_with_fresh_primary(view, self.mode, spec), view))

    def _run(self, planner: GroupPlanner, spec: ReplicationSpec, at_most_s: float) -> ReplicationView:
        return reconcile_replication(
            spec,
            self.group.discovery,
            self.group.dialer,
            deadline_s=at_most_s,
            deadline=self.deadline,
            operation=self.operation,
            planner=planner,
        )


class SwitchoverStrategy(Protocol):
    """The interface of a failover mode. `last_primary` is the primary's ordinal in the status, or None."""

    last_primary: int | None

    def with_primary(self, spec: ReplicationSpec, *, refresh: bool = False) -> ReplicationSpec:
        """Return `spec` with the mode's decision on the primary, cached for up to `_DECISION_CACHE_S` seconds.

        `refresh` bypasses the cache, and names no primary while the Sentinels are still deciding. Raises KubeError.
        """
        ...

    def adapt_plan(self, planned: Plan[Action]) -> Plan[Action]:
        """Adapt the plan to the failover mode, e.g. replace `Promote` with assigning the Lease. Raises KubeError."""
        ...

    def switch_over(self, to: Member, current: Member, loop: GroupLoop) -> None:
        """Switch the primary over from `current` to `to`, and return when `current` is no longer primary.

        Raises BlockedError, DeadlineExceededError, KubeError, or the errors of the operation.
        """
        ...


def spec_with_fresh_primary(view: ReplicationView, mode: SwitchoverStrategy, spec: ReplicationSpec) -> ReplicationSpec:
    """Return `spec` with a decision on the primary that is fresh enough to change roles in `view`.

    If two servers report the primary role, one may have been promoted after the cached decision was read. Acting on the
    cache would demote it and lose its writes, so the decision is read again. Raises KubeError.
    """
    current = mode.with_primary(spec)
    if current.external_election and len(ReplicationState(current, view).primaries) > 1:
        return mode.with_primary(spec, refresh=True)
    return current


@dataclass
class ManualStrategy:
    """The failover mode in which only `pulumi up` promotes a server."""

    last_primary: int | None = None

    def with_primary(self, spec: ReplicationSpec, *, refresh: bool = False) -> ReplicationSpec:  # noqa: ARG002 - no cache
        """Return `spec` with the recorded primary."""
        return replace(spec, last_primary=self.last_primary)

    def adapt_plan(self, planned: Plan[Action]) -> Plan[Action]:
        """Return the plan unchanged."""
        return planned

    def switch_over(self, to: Member, current: Member, loop: GroupLoop) -> None:
        """Switch over with the server's `FAILOVER` command."""
        loop.reconcile(_until_switched(to, current), SWITCHOVER_TIMEOUT_S, wanted=to)
        self.last_primary = to.ordinal
        loop.on_primary_changed(to)


@dataclass
class LeaseStrategy:
    """The failover mode in which the agents promote the holder of the primary Lease.

    It acts like `ManualStrategy` while the Lease has no holder. The update appoints the first holder, whose agent then
    promotes it; the update itself promotes a member whose agent does not use the Lease. If the last holder is lost with
    writes that no other member has, the agents wait for it until the user sets `allowDataLoss: true`.
    """

    api: Api
    ref: InstanceRef
    members: Sequence[Member]
    last_primary: int | None = None
    _holder: Member | None = None
    _requested: Member | None = None
    _yield_finished: bool = True
    _lease_duration_s: float = DEFAULT_DURATION_S
    _accepts_data_loss: bool = False
    _persistent: bool = False
    _undecided_since: float | None = None
    _resource_version: str = ""
    _written_at: float = field(default=float("-inf"))
    _read_at: float = field(default=float("-inf"))

    def with_primary(self, spec: ReplicationSpec, *, refresh: bool = False) -> ReplicationSpec:
        """Return `spec` with the Lease holder as the decision on the primary."""
        self._accepts_data_loss, self._persistent = spec.accept_data_loss, spec.persistent
        if refresh or time.monotonic() - self._read_at >= _DECISION_CACHE_S:
            self._read_lease()
        return with_lease_holder(spec, self._holder, self.last_primary)

    def adapt_plan(self, planned: Plan[Action]) -> Plan[Action]:
        """Replace a `Promote` step with appointing that member as the Lease holder."""
        if not isinstance(planned, Steps):
            return planned
        promoted = [step.member for step in planned.actions if isinstance(step, Promote)]
        if not promoted:
            return self._resolve_stalled_election(planned)
        ref = self.ref
        self._vacate_if_abandoned()
        if self._holder is None and self._ignores_leases(promoted[0]):
            return planned
        assign_holder(self.api, ref.namespace, ref.instance, promoted[0], candidates=self.members)
        self._read_lease()
        other_actions = tuple(step for step in planned.actions if not isinstance(step, Promote))
        waits = (*planned.waits, *(Wait(member, "its agent has promoted it") for member in promoted))
        return Steps(other_actions, waits, planned.blocked)

    def switch_over(self, to: Member, current: Member, loop: GroupLoop) -> None:
        """Request the switchover on the Lease, and wait for the holder's agent to perform it."""
        ref, lease = self.ref, self._read_lease()
        if lease is not None and self._ignores_leases(current):
            clear_holder(self.api, ref.namespace, lease)
            self._read_lease()
        # Switch over directly if the Lease has no holder, or names the target although it is not primary. The latter
        # means that the agents run another failover mode, as after an interrupted topology change.
        if self._holder in (None, to):
            decide = _until_switched(to, current)
            loop.reconcile(
                lambda spec, view: decide(replace(spec, external_election=False), view), SWITCHOVER_TIMEOUT_S, wanted=to
            )
            self.last_primary = to.ordinal
            loop.on_primary_changed(to)
            return
        requested_of = current
        for _ in Poll("the switchover", loop.remaining_s(SWITCHOVER_TIMEOUT_S), _POLL_S):
            self._read_lease()
            # The former holder may accept writes until it has finished yielding.
            if self._holder == to and self._yield_finished:
                break
            loop.operation.check_interrupted()
            if self._holder is not None and to not in (self._holder, self._requested):
                # A change of holder clears the request. Repeat it if another member took over, or if the former holder
                # took the role back because the target was not ready.
                requested_of = self._holder
                request_switchover(self.api, ref.namespace, ref.instance, to)
        else:
            cancel_switchover(self.api, ref.namespace, ref.instance)
            raise errors.BlockedError(
                f"the switchover from {requested_of} to {to} did not finish within {SWITCHOVER_TIMEOUT_S:.0f} s",
                where=ref.instance,
                remedy=f"Check the agent's log: `kubectl -n {ref.namespace} logs "
                f"{pod_name(ref.instance, requested_of)} -c agent`.",
            )
        loop.operation.record_step(CompletedStep(f"{current}: switch over to {to} (primary Lease)"))
        loop.on_primary_changed(to)

    def _resolve_stalled_election(self, planned: Steps[Action]) -> Steps[Action]:
        """Handle a primary that has been undecided for `STALLED_LEASE_DURATIONS` Lease durations.

        Vacate the Lease or abandon its holder if that is allowed. Otherwise explain the wait in the returned plan.
        """
        undecided = [wait.member for wait in planned.waits if wait.reason is WaitReason.PRIMARY_UNDECIDED]
        now = time.monotonic()
        self._undecided_since = (self._undecided_since or now) if undecided else None
        holder = self._holder
        stalled_after_s = STALLED_LEASE_DURATIONS * self._lease_duration_s
        if self._undecided_since is None or holder is None or now - self._undecided_since < stalled_after_s:
            return planned
        without_lease_mode = [item for item in undecided if self._ignores_leases(item)]
        holder_missing = any(
            item.member == holder and item.reason is not WaitReason.PRIMARY_UNDECIDED for item in planned.waits
        )
        # Only the user may abandon a volume that could still come back.
        awaits_volume = self._persistent and holder_missing
        # No plan waits for a member that is being removed, so it is unknown whether such a holder is reachable.
        is_back = not holder_missing and holder in self.members
        self._vacate_if_abandoned(
            () if awaits_volume and not self._accepts_data_loss else without_lease_mode, is_back=is_back
        )
        if self._holder != holder:
            self._undecided_since = None
            return planned
        # Not while a candidate's agent ignores the Lease: the others would skip it and promote one with less data.
        if self._accepts_data_loss and not without_lease_mode:
            record_data_loss_consent(self.api, self.ref.namespace, self.ref.instance, holder)
            self._undecided_since = None
            return planned
        reason = (
            f"{holder} returns or another agent acquires the primary Lease (see the agents' logs); {holder} may have "
            "unreplicated writes, which `allowDataLoss: true` discards"
        )
        waits = (
            Wait(item.member, reason) if item.reason is WaitReason.PRIMARY_UNDECIDED else item for item in planned.waits
        )
        return replace(planned, waits=tuple(waits))

    def _vacate_if_abandoned(self, ignoring: Sequence[Member] = (), *, is_back: bool = False) -> None:
        """Vacate the Lease if no other member would ever acquire it, so that the update chooses the primary again.

        This applies in three cases:

        - The holder's agent does not use the Lease.
        - The holder is the only candidate, its Pod is gone, and `allowDataLoss` is set.
        - The holder has stopped renewing, and the members that should take over (`ignoring`) do not use the Lease. Such
          candidates also cannot keep the holder writable in failsafe mode. A holder that is the only candidate does not
          need them for that, so it must be reachable again as a replica (`is_back`).
        """
        lease = self._read_lease()
        if lease is None or lease.holder is None:
            return
        holder = lease.holder.member
        is_lost = self._accepts_data_loss and lease.candidates <= {holder} and self._is_gone(holder)
        is_stale = time.monotonic() - self._written_at >= STALLED_LEASE_DURATIONS * self._lease_duration_s
        has_no_successor = is_stale and bool(ignoring) and (is_back or not lease.candidates.isdisjoint(ignoring))
        if is_lost or has_no_successor or self._ignores_leases(holder):
            with suppress(ApiConflictError):  # Another member has just acquired the Lease.
                clear_holder(self.api, self.ref.namespace, lease)
            self._read_lease()

    def _ignores_leases(self, member: Member) -> bool:
        mode = read_failover_modes(MemberDiscovery(self.api, self.ref.namespace, self.ref.instance)).get(member)
        return mode is not None and mode.ignores_leases

    def _is_gone(self, member: Member) -> bool:
        """Return whether the member has no Pod on any Kubernetes node.

        A Pod on an unreachable node does not count as gone: an only candidate there may accept writes indefinitely.
        """
        (pod,) = read_pod_states(MemberDiscovery(self.api, self.ref.namespace, self.ref.instance), [member])
        return not pod.scheduled and not pod.missing_labels

    def _read_lease(self) -> PrimaryLease | None:
        lease = read_primary_lease(self.api, self.ref.namespace, self.ref.instance)
        if lease is not None and lease.version != self._resource_version:
            self._resource_version, self._written_at = lease.version, time.monotonic()
        self._lease_duration_s = lease.duration_s if lease is not None else self._lease_duration_s
        self._holder = lease.holder.member if lease is not None and lease.holder is not None else None
        self._requested = lease.switchover_target if lease is not None else None
        self._yield_finished = lease is None or lease.previous_holder is None
        self._read_at = time.monotonic()
        return lease


@dataclass
class SentinelStrategy:
    """The failover mode in which the Sentinels promote a server.

    It acts like `ManualStrategy` while no Sentinel monitors the group. Sentinels that can no longer fail over are made
    to stop monitoring it, which has the same effect.
    """

    access: SentinelAccess
    servers: EndpointSource
    server_pool: ConnectionPool
    sentinel_pool: ConnectionPool
    last_primary: int | None = None
    _reported: ReportedPrimary = field(default_factory=lambda: ReportedPrimary(authoritative=False))
    _read_at: float = field(default=float("-inf"))
    _bypassed: bool = False
    _planned_since: dict[StopMonitoring, float] = field(default_factory=dict[StopMonitoring, float])

    def with_primary(self, spec: ReplicationSpec, *, refresh: bool = False) -> ReplicationSpec:
        """Return `spec` with the primary that the Sentinels report."""
        if refresh or time.monotonic() - self._read_at >= _DECISION_CACHE_S:
            self._reported, self._read_at = (
                primary_reported_by(self.access.spec, self._query_sentinels()),
                time.monotonic(),
            )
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

    def switch_over(self, to: Member, current: Member, loop: GroupLoop) -> None:
        """Switch over through a Sentinel.

        If no Sentinel knows the servers yet, the servers switch over directly. This happens when Sentinels are added to
        a group whose primary still runs an old template that does not let them authenticate.
        """
        if not any(isinstance(item, SentinelView) and item.knows_servers for item in self._query_sentinels().values()):
            self._bypassed = True
            try:
                loop.reconcile(_until_switched(to, current), SWITCHOVER_TIMEOUT_S, wanted=to)
            finally:
                self._bypassed = False
            self.last_primary = to.ordinal
            loop.on_primary_changed(to)
            self._announce_primary(to, loop)
            return
        self._run_until(_SentinelSwitchover, to, loop, SWITCHOVER_TIMEOUT_S)
        loop.on_primary_changed(to)

    def work(self) -> MonitorReconciler:
        """Return the work item that reconciles the Sentinels."""
        return self._work(MonitorReconciler, self.access.spec)

    def _announce_primary(self, primary: Member, loop: GroupLoop) -> None:
        """Make the Sentinels monitor a primary that was promoted without them. Starting members query them for it.

        A failure is ignored, because the end of the update reconciles the Sentinels again.
        """
        with suppress(errors.DeadlineExceededError, errors.BlockedError):
            self._run_until(_Announcement, primary, loop, _ANNOUNCE_TIMEOUT_S)

    def _run_until(self, kind: type[_PrimaryChange], primary: Member, loop: GroupLoop, at_most_s: float) -> None:
        work = self._work(kind, replace(self.access.spec, requested_primary=primary))
        run_loop(work, deadline_s=loop.remaining_s(at_most_s), operation=loop.operation)
        self._read_at = float("-inf")

    def _work(self, kind: type[MonitorReconciler], spec: SentinelSpec) -> MonitorReconciler:
        pools = self.sentinel_pool, self.server_pool
        return kind(spec, self.access.discovery, self.servers, pools, self.access.monitor_as)

    def _stop_stalled_sentinels(self) -> Sequence[StopMonitoring]:
        """Execute the `StopMonitoring` steps that were planned for `confirm_after_s`. Return all planned ones."""
        work = self.work()
        planned, now = work.plan(work.observe()), time.monotonic()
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
        return query_sentinels(self.sentinel_pool, self.access.spec, self.access.discovery())


def _until_switched(to: Member, previous: Member) -> GroupPlanner:
    """Return a planner that is Done as soon as `to` is primary and `previous` is a replica or unreachable.

    It does not wait for the former primary to synchronize, which it may be unable to do from a newer version.
    """

    def decide(spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        target, source = view.nodes.get(to), view.nodes.get(previous)
        settled = target is not None and target.role is Role.PRIMARY and target.switchover is SwitchoverState.NONE
        if settled and (source is None or source.role is Role.REPLICA):
            return Done()
        return plan(spec, view)

    return decide


def open_strategy(
    discovery: MemberDiscovery,
    ref: InstanceRef,
    dialer: Dialer,
    members: Sequence[Member],
    stack: ExitStack,
    *,
    access: SentinelAccess | None,
    uses_lease: bool,
    recorded: int | None,
) -> SwitchoverStrategy:
    """Return the failover mode of a replication group. Its connections close with `stack`."""
    if access is not None:
        server_pool = stack.enter_context(ConnectionPool(dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL))
        sentinel_pool = stack.enter_context(
            ConnectionPool(access.dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL)
        )
        return SentinelStrategy(access, discovery, server_pool, sentinel_pool, recorded)
    return LeaseStrategy(discovery.api, ref, members, recorded) if uses_lease else ManualStrategy(recorded)


class _PrimaryChange(MonitorReconciler):
    """Sentinel work that ends once the desired member is primary and `is_finished` holds. Other repairs can wait."""

    def plan(self, view: SentinelsView) -> Plan[SentinelAction]:
        state = SentinelState(self.spec, view)
        if (
            state.primary is not None
            and state.primary.member == self.spec.requested_primary
            and self.is_finished(state)
        ):
            return Done()
        return plan_sentinels(self.spec, view)

    def is_finished(self, state: SentinelState) -> bool:
        raise NotImplementedError


class _SentinelSwitchover(_PrimaryChange):
    """Sentinel work that ends when the Sentinel-led switchover has finished."""

    def is_finished(self, state: SentinelState) -> bool:
        return not state.failing_over


class _Announcement(_PrimaryChange):
    """Sentinel work that ends when all reachable Sentinels agree on the new primary."""

    def is_finished(self, state: SentinelState) -> bool:
        return state.agreeing == tuple(state.sentinels)


def reconcile_sentinels(loop: GroupLoop) -> None:
    """Reconcile the group's Sentinels, if it has any.

    Afterward they monitor the primary with the desired parameters, know each other, and have forgotten removed members.
    Raises BlockedError, DeadlineExceededError, KubeError, or the errors of the operation.
    """
    if isinstance(loop.mode, SentinelStrategy):
        run_loop(loop.mode.work(), deadline_s=float("inf"), deadline=loop.deadline, operation=loop.operation)


# ----------------------------------------------------------------------------------------------------------------------
# Cleanup of a stale `<instance>-primary` Lease, which names a former primary after a promotion that bypassed it.
#
# If Lease failover were enabled again, as when a change of failover mode is reverted, that member would become primary
# with outdated data. A vacant Lease is acquired by the current primary instead.


def vacate_unused_lease(api: Api, desired: AssignmentInputs) -> None:
    """Vacate the Lease before the update promotes a server, unless Lease failover is enabled. Idempotent.

    A conflict with a concurrent renewal is ignored: a promotion needs a second observation, which calls this again.
    Raises KubeError.
    """
    if desired.automatic_failover_s is None:
        _vacate(api, desired, None)


def vacate_stale_lease(api: Api, desired: AssignmentInputs, before: InstanceStatus | None) -> None:
    """Vacate a stale Lease when Lease failover is enabled again. Idempotent.

    Call this before the agents receive the new failover mode. Raises KubeError.
    """
    previous_spec, primary = before.desired if before else None, recorded_primary(before)
    lease_reenabled = (
        desired.automatic_failover_s is not None
        and previous_spec is not None
        and previous_spec.automatic_failover_s is None
    )
    if lease_reenabled and primary is not None:
        _vacate(api, desired, primary)


def _vacate(api: Api, desired: AssignmentInputs, primary: int | None) -> None:
    """Vacate the Lease unless the agent of the member with ordinal `primary` acquired it itself.

    An appointed holder whose agent does not use the Lease never renews it, so another member would acquire it and be
    promoted. If `primary` is None, any holder is removed.
    """
    ref = desired.ref
    lease = read_primary_lease(api, ref.namespace, ref.instance)
    holder = None if lease is None else lease.holder
    if lease is not None and holder is not None and (holder.member.ordinal != primary or not holder.token):
        with suppress(ApiConflictError):
            clear_holder(api, ref.namespace, lease)
