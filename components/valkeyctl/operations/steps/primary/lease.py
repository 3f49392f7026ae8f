"""Planned switchover through the `<instance>-primary` Lease, and the cleanup of a stale Lease.

A stale Lease names a former primary after a promotion that bypassed it. If Lease failover were enabled again, as when a
change of failover mode is reverted, that member would become primary with outdated data. A vacant Lease is acquired by
the current primary instead.
"""

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import CONSENT_LINE, Member, pod_name
from valkeyctl.dataplane.reconcile.plan import Plan, Steps
from valkeyctl.dataplane.reconcile.steps import CompletedStep, Wait
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.dataplane.replication.steps import Action, Promote
from valkeyctl.dataplane.wait import FAST_POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError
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
from valkeyctl.kube.replication import with_lease_holder
from valkeyctl.operations.inputs.props import GroupInputs, InstanceRef
from valkeyctl.operations.steps.primary.switchover import (
    DECISION_CACHE_S,
    SWITCHOVER_TIMEOUT_S,
    GroupLoop,
    SwitchoverStrategy,
    until_switched,
)

STALLED_LEASE_DURATIONS = 3
"""Lease durations for which the primary may stay undecided before the update explains the wait or intervenes."""
DISCOVERY_TIMEOUT_S = 30.0
"""Seconds to wait for the holder's agent to read a new member from the desired state, and to renew the Lease."""


@dataclass
class LeaseStrategy(SwitchoverStrategy):
    """The failover mode in which the agents promote the holder of the primary Lease.

    It acts like the manual mode while the Lease has no holder. The update appoints the first holder, whose agent then
    promotes it; the update itself promotes a member whose agent does not use the Lease. If the last holder is lost with
    writes that no other member has, the agents wait for it until the user sets `allowDataLoss`.
    """

    api: Api
    ref: InstanceRef
    members: Sequence[Member]
    _holder: Member | None = None
    _lease_duration_s: float = DEFAULT_DURATION_S
    _accepts_data_loss: bool = False
    _consent_line: str = CONSENT_LINE
    _persistent: bool = False
    _undecided_since: float | None = None
    _resource_version: str = ""
    _written_at: float = float("-inf")
    _read_at: float = float("-inf")
    _discovery: Deadline | None = None

    def with_primary(self, spec: ReplicationSpec, *, refresh: bool = False) -> ReplicationSpec:
        """Return `spec` with the Lease holder as the decision on the primary."""
        self._accepts_data_loss = spec.accept_data_loss
        self._consent_line = spec.consent_line
        self._persistent = spec.persistent
        if refresh or time.monotonic() - self._read_at >= DECISION_CACHE_S:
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

    def pending_discovery(self, replica: Member) -> str:
        """Return a wait until the Lease lists `replica` as a candidate, for at most `DISCOVERY_TIMEOUT_S`.

        Until then, it may not acquire the Lease, and an election by the holder's agent may overlook its data.
        """
        self._discovery = self._discovery or Deadline.after(DISCOVERY_TIMEOUT_S)
        if self._discovery.has_passed:
            return ""
        lease = self._read_lease()
        if lease is None or lease.holder is None or replica in lease.candidates:
            return ""
        return f"waiting for the primary Lease to list {replica} as a candidate"

    def switch_over(self, to: Member, current: Member, loop: GroupLoop) -> None:
        """Request the switchover on the Lease, and wait for the holder's agent to perform it."""
        ref = self.ref
        lease = self._read_lease()
        if lease is not None and self._ignores_leases(current):
            clear_holder(self.api, ref.namespace, lease)
            lease = self._read_lease()
        # An agent may have given up waiting for its switchover, which is still running.
        is_running = lease is not None and lease.previous_holder is not None and not self._ignores_leases(to)
        # Switch over directly if the Lease has no holder, or names the target although it is not primary. The latter
        # means that the agents run another failover mode, as after an interrupted topology change.
        if self._holder is None or (self._holder == to and not is_running):
            decide = until_switched(to, current)
            loop.reconcile(
                lambda spec, view: decide(replace(spec, external_election=False), view), SWITCHOVER_TIMEOUT_S, wanted=to
            )
        else:
            self._switch_over_through_agent(to, current, loop)
            loop.reconcile(until_switched(to, current), SWITCHOVER_TIMEOUT_S)

    def _switch_over_through_agent(self, to: Member, current: Member, loop: GroupLoop) -> None:
        ref = self.ref
        requested_of = current
        for _ in Poll("the switchover", loop.remaining_s(SWITCHOVER_TIMEOUT_S), FAST_POLL_S):
            lease = self._read_lease()
            # The former holder may accept writes until it has finished yielding.
            if lease is not None and self._holder == to and lease.previous_holder is None:
                break
            loop.operation.check_interrupted()
            if lease is not None and self._holder is not None and to not in (self._holder, lease.switchover_target):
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
            f"unreplicated writes; to discard them, set {self._consent_line}"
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
            self._resource_version = lease.version
            self._written_at = time.monotonic()
        if lease is not None:
            self._lease_duration_s = lease.duration_s
        self._holder = lease.holder.member if lease is not None and lease.holder is not None else None
        self._read_at = time.monotonic()
        return lease


def vacate_unused_lease(api: Api, desired: GroupInputs) -> None:
    """Vacate the Lease before the update promotes a server, unless Lease failover is enabled. Idempotent.

    A conflict with a concurrent renewal is ignored: a promotion needs a second observation, which calls this again.
    Raises KubeError.
    """
    if desired.replication.automatic_failover_s is None:
        _vacate(api, desired, None)


def vacate_stale_lease(api: Api, desired: GroupInputs, before: InstanceStatus | None) -> None:
    """Vacate a stale Lease when Lease failover is enabled again. Idempotent.

    Call this before the agents receive the new failover mode. Raises KubeError.
    """
    previous_spec = before.desired if before else None
    primary = recorded_primary(before)
    lease_reenabled = (
        desired.replication.automatic_failover_s is not None
        and previous_spec is not None
        and previous_spec.automatic_failover_s is None
    )
    if lease_reenabled and primary is not None:
        _vacate(api, desired, primary)


def _vacate(api: Api, desired: GroupInputs, primary: int | None) -> None:
    """Vacate the Lease unless the agent of the member with ordinal `primary` acquired it itself.

    An appointed holder whose agent does not use the Lease never renews it, so another member would acquire it and be
    promoted. If `primary` is None, any holder is removed.
    """
    ref = desired.ref
    lease = read_primary_lease(api, ref.namespace, ref.instance)
    if lease is None or lease.holder is None:
        return
    if lease.holder.member.ordinal != primary or not lease.holder.token:
        with suppress(ApiConflictError):
            clear_holder(api, ref.namespace, lease)
