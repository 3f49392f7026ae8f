"""Planned switchover in each failover mode: manual, Lease and Sentinel."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import Protocol

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Dialer
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.plan import Done, Plan, Round
from valkeyctl.dataplane.pool import MAX_PARALLEL, TIMEOUT_S, ConnectionPool
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.reconcile import run as run_loop
from valkeyctl.dataplane.replication.election import ReplicationState
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, SwitchoverState
from valkeyctl.dataplane.replication.plan import Action, Promote, plan
from valkeyctl.dataplane.sentinel.apply import SentinelWork
from valkeyctl.dataplane.sentinel.model import SentinelOutcome, SentinelSpec, SentinelsView, SentinelView
from valkeyctl.dataplane.sentinel.observe import sentinels_over
from valkeyctl.dataplane.sentinel.plan import plan as plan_sentinels
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, SentinelState, word_of
from valkeyctl.dataplane.sentinel.steps import Action as SentinelAction
from valkeyctl.dataplane.sentinel.steps import StandDown
from valkeyctl.dataplane.steps import CompletedStep, Wait
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.client import Api
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.errors import ApiConflict
from valkeyctl.kube.pods import decided_by, pod_facts
from valkeyctl.kube.primary_lease import (
    DEFAULT_DURATION_S,
    PrimaryLease,
    appoint,
    drop_wish,
    give_up,
    read_primacy,
    vacate,
    wish_for,
)
from valkeyctl.kube.replication import SentinelSide, by_holder, by_word
from valkeyctl.kube.status import InstanceStatus, recorded_primary
from valkeyctl.operations.props import Declaration, Place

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


Decide = Callable[[ReplicationSpec, ReplicationView], Plan[Action]]


class ReconcileCall(Protocol):
    """A function that runs the reconcile loop on the servers."""

    def __call__(
        self,
        decide: Decide,
        at_most_s: float = float("inf"),
        *,
        wanted: Member | None = None,
    ) -> ReplicationView:
        """Reconcile until `decide` returns Done, for at most `at_most_s` seconds. `wanted` is the desired primary."""
        ...


@dataclass(frozen=True)
class SwitchoverContext:
    """The callbacks and the deadline that a failover mode gets from its caller.

    Attributes:
        converge: Runs the reconcile loop on the servers.
        may_go_on: Raises if the update must stop.
        progress: Receives progress reports.
        did: Records a completed step.
        moved: Receives the new primary as soon as it is confirmed.
        deadline: The caller's deadline, in monotonic time.
    """

    converge: ReconcileCall
    may_go_on: Callable[[], None]
    progress: Callable[[Progress], None]
    did: Callable[[CompletedStep], None]
    moved: Callable[[Member], None]
    deadline: float

    def left_s(self, at_most_s: float) -> float:
        """Return the seconds until the deadline, counted as at least one, and capped at `at_most_s`."""
        return min(at_most_s, max(self.deadline - time.monotonic(), 1.0))


class FailoverMode(Protocol):
    """The interface of a failover mode. `recorded` is the last primary's ordinal according to the status, or None."""

    recorded: int | None

    def informed(self, spec: ReplicationSpec, *, anew: bool = False) -> ReplicationSpec:
        """Return `spec` with the mode's decision on the primary, cached for up to `_DECISION_CACHE_S` seconds.

        `anew` bypasses the cache, and names no primary while the Sentinels are still deciding. Raises KubeError.
        """
        ...

    def admit(self, planned: Plan[Action]) -> Plan[Action]:
        """Adapt the plan to the failover mode, e.g. replace `Promote` with assigning the Lease. Raises KubeError."""
        ...

    def hand_over(self, to: Member, current: Member, context: SwitchoverContext) -> None:
        """Switch the primary over from `current` to `to`, and return when `current` is no longer primary.

        Raises Blocked, DeadlineExceeded, KubeError, or the errors of `may_go_on`.
        """
        ...


def informed_of(view: ReplicationView, mode: FailoverMode, spec: ReplicationSpec) -> ReplicationSpec:
    """Return `spec` with a decision on the primary that is fresh enough to change roles in `view`.

    If two servers report the primary role, one may have been promoted after the cached decision was read. Acting on the
    cache would demote it and lose its writes, so the decision is read again. Raises KubeError.
    """
    current = mode.informed(spec)
    if current.decided_elsewhere and len(ReplicationState(current, view).claimants) > 1:
        return mode.informed(spec, anew=True)
    return current


@dataclass
class ManualMode:
    """The failover mode in which only `pulumi up` promotes a server."""

    recorded: int | None = None

    def informed(self, spec: ReplicationSpec, *, anew: bool = False) -> ReplicationSpec:  # noqa: ARG002 - no cache
        """Return `spec` with the recorded primary."""
        return replace(spec, last_primary=self.recorded)

    def admit(self, planned: Plan[Action]) -> Plan[Action]:
        """Return the plan unchanged."""
        return planned

    def hand_over(self, to: Member, current: Member, context: SwitchoverContext) -> None:
        """Switch over with the server's `FAILOVER` command."""
        context.converge(_until_switched(to, current), SWITCHOVER_TIMEOUT_S, wanted=to)
        self.recorded = to.ordinal
        context.moved(to)


@dataclass
class LeaseMode:
    """The failover mode in which the agents promote the holder of the primary Lease.

    It behaves like `ManualMode` while the Lease has no holder. The update appoints the first holder, whose agent then
    promotes it; the update itself promotes a member whose agent does not use the Lease. If the last holder is lost with
    writes that no other member has, the agents wait for it until the user sets `allowDataLoss: true`.
    """

    api: Api
    place: Place
    members: Sequence[Member]
    recorded: int | None = None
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

    def informed(self, spec: ReplicationSpec, *, anew: bool = False) -> ReplicationSpec:
        """Return `spec` with the Lease holder as the decision on the primary."""
        self._accepts_data_loss, self._persistent = spec.accept_data_loss, spec.persistent
        if anew or time.monotonic() - self._read_at >= _DECISION_CACHE_S:
            self._read_lease()
        return by_holder(spec, self._holder, self.recorded)

    def admit(self, planned: Plan[Action]) -> Plan[Action]:
        """Replace a `Promote` step with appointing that member as the Lease holder."""
        if not isinstance(planned, Round):
            return planned
        promoted = [step.member for step in planned.actions if isinstance(step, Promote)]
        if not promoted:
            return self._resolve_stalled_election(planned)
        place = self.place
        self._vacate_if_abandoned()
        if self._holder is None and self._ignores_leases(promoted[0]):
            return planned
        appoint(self.api, place.namespace, place.instance, promoted[0], candidates=self.members)
        self._read_lease()
        other_actions = tuple(step for step in planned.actions if not isinstance(step, Promote))
        waits = (*planned.waits, *(Wait(member, "its agent has promoted it") for member in promoted))
        return Round(other_actions, waits, planned.blocked)

    def hand_over(self, to: Member, current: Member, context: SwitchoverContext) -> None:
        """Request the switchover on the Lease, and wait for the holder's agent to perform it."""
        place, lease = self.place, self._read_lease()
        if lease is not None and self._ignores_leases(current):
            vacate(self.api, place.namespace, lease)
            self._read_lease()
        # Switch over directly if the Lease has no holder, or names the target although it is not primary. The latter
        # means that the agents run another failover mode, as after an interrupted topology change.
        if self._holder in (None, to):
            decide = _until_switched(to, current)
            context.converge(
                lambda spec, view: decide(replace(spec, decided_elsewhere=False), view), SWITCHOVER_TIMEOUT_S, wanted=to
            )
            self.recorded = to.ordinal
            context.moved(to)
            return
        until = time.monotonic() + context.left_s(SWITCHOVER_TIMEOUT_S)
        requested_of: Member | None = None
        # The former holder may accept writes until it has finished yielding.
        while self._holder != to or not self._yield_finished:
            context.may_go_on()
            if self._holder not in (None, to) and self._requested != to:
                # A change of holder clears the request. Repeat it if another member took over, or if the former holder
                # took the role back because the target was not ready.
                requested_of = self._holder
                wish_for(self.api, place.namespace, place.instance, to)
            if time.monotonic() >= until:
                drop_wish(self.api, place.namespace, place.instance)
                raise errors.Blocked(
                    f"the switchover from {requested_of or current} to {to} did not finish within "
                    f"{SWITCHOVER_TIMEOUT_S:.0f} s",
                    where=place.instance,
                    remedy=f"Check the agent's log: `kubectl -n {place.namespace} logs "
                    f"{pod_name(place.instance, requested_of or current)} -c agent`.",
                )
            time.sleep(_POLL_S)
            self._read_lease()
        context.did(CompletedStep(f"{current}: switch over to {to} (primary Lease)"))
        context.moved(to)

    def _resolve_stalled_election(self, planned: Round[Action]) -> Round[Action]:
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
            give_up(self.api, self.place.namespace, self.place.instance, holder)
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
            with suppress(ApiConflict):  # Another member has just acquired the Lease.
                vacate(self.api, self.place.namespace, lease)
            self._read_lease()

    def _ignores_leases(self, member: Member) -> bool:
        mode = decided_by(Directory(self.api, self.place.namespace, self.place.instance)).get(member)
        return mode is not None and mode.ignores_leases

    def _is_gone(self, member: Member) -> bool:
        """Return whether the member has no Pod on any Kubernetes node.

        A Pod on an unreachable node does not count as gone: an only candidate there may accept writes indefinitely.
        """
        (pod,) = pod_facts(Directory(self.api, self.place.namespace, self.place.instance), [member])
        return not pod.scheduled and not pod.lacks

    def _read_lease(self) -> PrimaryLease | None:
        lease = read_primacy(self.api, self.place.namespace, self.place.instance)
        if lease is not None and lease.version != self._resource_version:
            self._resource_version, self._written_at = lease.version, time.monotonic()
        self._lease_duration_s = lease.duration_s if lease is not None else self._lease_duration_s
        self._holder = lease.holder.member if lease is not None and lease.holder is not None else None
        self._requested = lease.wish if lease is not None else None
        self._yield_finished = lease is None or lease.yielding is None
        self._read_at = time.monotonic()
        return lease


@dataclass
class SentinelMode:
    """The failover mode in which the Sentinels promote a server.

    It behaves like `ManualMode` while no Sentinel monitors the group. Sentinels that can no longer fail over are made
    to stop monitoring it, which has the same effect.
    """

    side: SentinelSide
    servers: Callable[[], Mapping[Member, Endpoint]]
    server_pool: ConnectionPool
    sentinel_pool: ConnectionPool
    recorded: int | None = None
    _reported: ReportedPrimary = field(default_factory=lambda: ReportedPrimary(decides=False))
    _read_at: float = field(default=float("-inf"))
    _bypassed: bool = False
    _planned_since: dict[StandDown, float] = field(default_factory=dict[StandDown, float])

    def informed(self, spec: ReplicationSpec, *, anew: bool = False) -> ReplicationSpec:
        """Return `spec` with the primary that the Sentinels report."""
        if anew or time.monotonic() - self._read_at >= _DECISION_CACHE_S:
            self._reported, self._read_at = word_of(self.side.spec, self._query_sentinels()), time.monotonic()
        reported = replace(self._reported, decides=False) if self._bypassed else self._reported
        if anew and reported.decides and reported.is_open:
            return replace(spec, decided_elsewhere=True, last_primary=None)
        return by_word(spec, reported, self.recorded)

    def admit(self, planned: Plan[Action]) -> Plan[Action]:
        """If the plan waits for the Sentinels' decision, make those that cannot reach one stop monitoring."""
        if not isinstance(planned, Round) or WaitReason.PRIMARY_UNDECIDED not in {w.reason for w in planned.waits}:
            return planned
        stand_down_waits = [
            Wait(step.member, f"it has stopped monitoring {step.name}, which it cannot fail over")
            for step in self._stand_down_stalled()
        ]
        return replace(planned, waits=(*stand_down_waits, *planned.waits))

    def hand_over(self, to: Member, current: Member, context: SwitchoverContext) -> None:
        """Switch over through a Sentinel.

        If no Sentinel knows the servers yet, the servers switch over directly. This happens when Sentinels are added to
        a group whose primary still runs an old template that does not let them authenticate.
        """
        if not any(isinstance(item, SentinelView) and item.knows_servers for item in self._query_sentinels().values()):
            self._bypassed = True
            try:
                context.converge(_until_switched(to, current), SWITCHOVER_TIMEOUT_S, wanted=to)
            finally:
                self._bypassed = False
            self.recorded = to.ordinal
            context.moved(to)
            self._announce_primary(to, context)
            return
        self._run_until(_SentinelSwitchover, to, context, SWITCHOVER_TIMEOUT_S)
        context.moved(to)

    def work(self) -> SentinelWork:
        """Return the work item that reconciles the Sentinels."""
        return self._work(SentinelWork, self.side.spec)

    def _announce_primary(self, primary: Member, context: SwitchoverContext) -> None:
        """Make the Sentinels monitor a primary that was promoted without them. Starting members query them for it.

        A failure is ignored, because the end of the update reconciles the Sentinels again.
        """
        with suppress(errors.DeadlineExceeded, errors.Blocked):
            self._run_until(_Announcement, primary, context, _ANNOUNCE_TIMEOUT_S)

    def _run_until(
        self, kind: type[_PrimaryChange], primary: Member, context: SwitchoverContext, at_most_s: float
    ) -> None:
        work = self._work(kind, replace(self.side.spec, wanted=primary))
        run_loop(work, deadline_s=context.left_s(at_most_s), progress=context.progress, may_go_on=context.may_go_on)
        self._read_at = float("-inf")

    def _work(self, kind: type[SentinelWork], spec: SentinelSpec) -> SentinelWork:
        pools = self.sentinel_pool, self.server_pool
        return kind(spec, self.side.directory, self.servers, pools, self.side.monitor_as)

    def _stand_down_stalled(self) -> Sequence[StandDown]:
        """Execute the `StandDown` steps that have been planned for `sure_in_s` seconds. Return all planned ones."""
        work = self.work()
        planned, now = work.decide(work.look()), time.monotonic()
        steps = [step for step in planned.actions if isinstance(step, StandDown)] if isinstance(planned, Round) else []
        self._planned_since = {step: self._planned_since.get(step, now) for step in steps}
        due = [step for step, since in self._planned_since.items() if now - since >= step.sure_in_s]
        if due:
            work.carry_out(due)
            self._read_at = float("-inf")
        return steps

    def _query_sentinels(self) -> Mapping[Member, SentinelOutcome]:
        return sentinels_over(self.sentinel_pool, self.side.spec, self.side.directory())


def _until_switched(to: Member, former: Member) -> Decide:
    """Return a planner that is Done as soon as `to` is primary and `former` is a replica or unreachable.

    It does not wait for the former primary to synchronize, which it may be unable to do from a newer version.
    """

    def decide(spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        target, source = view.nodes.get(to), view.nodes.get(former)
        settled = target is not None and target.role is Role.PRIMARY and target.handover is SwitchoverState.NONE
        if settled and (source is None or source.role is Role.REPLICA):
            return Done()
        return plan(spec, view)

    return decide


def authority_of(
    directory: Directory,
    place: Place,
    dialer: Dialer,
    members: Sequence[Member],
    stack: ExitStack,
    *,
    side: SentinelSide | None,
    by_lease: bool,
    recorded: int | None,
) -> FailoverMode:
    """Return the failover mode of a replication group. Its connections close with `stack`."""
    if side is not None:
        server_pool = stack.enter_context(ConnectionPool(dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL))
        sentinel_pool = stack.enter_context(ConnectionPool(side.dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL))
        return SentinelMode(side, directory, server_pool, sentinel_pool, recorded)
    return LeaseMode(directory.api, place, members, recorded) if by_lease else ManualMode(recorded)


class _PrimaryChange(SentinelWork):
    """Sentinel work that ends once the desired member is primary and `is_finished` holds. Other repairs can wait."""

    def decide(self, view: SentinelsView) -> Plan[SentinelAction]:
        state = SentinelState(self.spec, view)
        if state.live is not None and state.live.member == self.spec.wanted and self.is_finished(state):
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
        return state.agreeing == tuple(state.declared)


def agree(sentinels: SentinelMode, context: SwitchoverContext) -> SentinelsView:
    """Reconcile the Sentinels, and return their final observed state.

    Afterward they monitor the primary with the desired parameters, know each other, and have forgotten removed members.
    Raises Blocked, DeadlineExceeded, KubeError, or the errors of `may_go_on`.
    """
    left_s = context.left_s(float("inf"))
    return run_loop(sentinels.work(), deadline_s=left_s, progress=context.progress, may_go_on=context.may_go_on)


# ----------------------------------------------------------------------------------------------------------------------
# Cleanup of a stale `<instance>-primary` Lease, which names a former primary after a promotion that bypassed it.
#
# If Lease failover were enabled again, as when a change of failover mode is reverted, that member would become primary
# with outdated data. A vacant Lease is acquired by the current primary instead.


def free_lease(api: Api, declaration: Declaration) -> None:
    """Vacate the Lease before the update promotes a server, unless Lease failover is enabled. Idempotent.

    A conflict with a concurrent renewal is ignored: a promotion needs a second observation, which calls this again.
    Raises KubeError.
    """
    if declaration.automatic_failover_s is None:
        _vacate(api, declaration, None)


def free_former_lease(api: Api, declaration: Declaration, before: InstanceStatus | None) -> None:
    """Vacate a stale Lease when Lease failover is enabled again. Idempotent.

    Call this before the agents receive the new failover mode. Raises KubeError.
    """
    previous_spec, primary = before.declared if before else None, recorded_primary(before)
    lease_reenabled = (
        declaration.automatic_failover_s is not None
        and previous_spec is not None
        and previous_spec.automatic_failover_s is None
    )
    if lease_reenabled and primary is not None:
        _vacate(api, declaration, primary)


def _vacate(api: Api, declaration: Declaration, primary: int | None) -> None:
    """Vacate the Lease unless the agent of the member with ordinal `primary` acquired it itself.

    An appointed holder whose agent does not use the Lease never renews it, so another member would acquire it and be
    promoted. If `primary` is None, any holder is removed.
    """
    place = declaration.place
    lease = read_primacy(api, place.namespace, place.instance)
    holder = None if lease is None else lease.holder
    if lease is not None and holder is not None and (holder.member.ordinal != primary or not holder.token):
        with suppress(ApiConflict):
            vacate(api, place.namespace, lease)
