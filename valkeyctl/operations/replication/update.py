"""One update of a replication group: takes the Lease, reconciles, rolls out Pods and writes the status."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import Any

from valkeyctl.dataplane.errors import Blocked, ValkeyctlError
from valkeyctl.dataplane.info import numbers_of, trouble_of_heir
from valkeyctl.dataplane.model import Member, pod_name, so_many
from valkeyctl.dataplane.plan import Plan, Round
from valkeyctl.dataplane.pool import TIMEOUT_S
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.reconcile import Deadline
from valkeyctl.dataplane.replication.apply import converge
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary, settled_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.plan import Action, Promote
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.dataplane.view import DISKS, Condition, Phase, Status
from valkeyctl.kube.desired_state import write_desired_state
from valkeyctl.kube.endpointslices import Wanted, ensure_endpoints, write_endpoints
from valkeyctl.kube.errors import ApiConflict, KubeError
from valkeyctl.kube.lock import Lease
from valkeyctl.kube.ownership import drop_former_fields
from valkeyctl.kube.pod_diagnosis import pod_conditions
from valkeyctl.kube.pods import PodFacts, pod_facts
from valkeyctl.kube.primary_lease import drop_wish, ensure_primacy, remove_primacy
from valkeyctl.kube.replication import EndpointUpdater, ReplicationObservation, look_at, wanted_endpoints
from valkeyctl.kube.status import InstanceStatus, Recorder, read_status, recorded_primary
from valkeyctl.operations.config_check import await_settings
from valkeyctl.operations.pod_wait import PodWatch, put_back_labels, put_back_sizes
from valkeyctl.operations.progress import Engine, ProgressReporter
from valkeyctl.operations.props import Declaration, SwitchoverSpec
from valkeyctl.operations.replication.drift import outputs_of
from valkeyctl.operations.replication.session import DatasetSession, open_session
from valkeyctl.operations.replication.teardown import dismiss_former
from valkeyctl.operations.rollout import GroupRollout, PodReplacer, RolloutContext
from valkeyctl.operations.rollout_plan import ObservedGroup, Terms, at_risk, heir_of, serving_primary, states
from valkeyctl.operations.session import api_of, hold_for_up
from valkeyctl.operations.switchover import (
    HANDOVER_S,
    Decide,
    FailoverMode,
    SentinelMode,
    SwitchoverContext,
    agree,
    authority_of,
    free_former_lease,
    free_lease,
    informed_of,
)

PATIENCE_S = 15.0
"""Seconds for which requests are retried when the API server stops responding during an update."""
LAST_LOOKS, LAST_LOOKS_EVERY_S = 5, 1.0
"""The number of retries of the final observation if it is not Ready, and the seconds between them."""
ENDPOINTS_TRIES = 5
"""Maximum attempts to write the EndpointSlices when agents write them concurrently."""


def run(
    declaration: Declaration, engine: Engine, tell: Callable[[str], None], *, formed: bool = False
) -> dict[str, Any]:
    """Reconcile the replication group to the desired state, and return the outputs. Idempotent and resumable.

    Args:
        tell: Receives progress lines.
        formed: Whether Pulumi's state records that the instance has been Ready. The status ConfigMap records this too,
            but may have been deleted.

    Raises:
        LeaseHeld: Another process holds the instance's Lease.
        ConvergeFailed: The desired state was not reached.
        KubeError: A Kubernetes request failed.
    """
    deadline = time.monotonic() + declaration.timeout_s
    place = declaration.place
    engine.require()
    api = api_of(place, patience_s=PATIENCE_S)
    with ExitStack() as stack:
        lease = stack.enter_context(hold_for_up(api, place, engine, tell))
        # Read under the Lease: the previous holder may have formed the instance or changed the primary.
        previous = read_status(api, place.namespace, place.instance)
        # An interrupted destroy has deleted the `PrimaryAssignment`, which may not return to Pulumi's state.
        finished = formed or bool(previous and previous.finished and not previous.destroying)
        formed = formed or bool(previous and previous.formed)
        empty = bool(previous and previous.empty)
        session = open_session(declaration, formed=formed, empty=empty, patience_s=PATIENCE_S)
        recorder = Recorder(api, place.namespace, place.instance, session.directory.workloads())
        reporter = ProgressReporter(api, place, engine, tell, recorder, Deadline(deadline))
        # A failure before `begin` must preserve the old status, which records the monitoring Sentinels.
        reporter.status = previous or reporter.status
        authority = authority_of(
            session.directory,
            place,
            session.dialer,
            session.spec.members,
            stack,
            side=session.sentinels,
            by_lease=declaration.automatic_failover_s is not None,
            recorded=recorded_primary(previous),
        )
        work = _Work(session, engine, lease, reporter, authority, deadline)
        try:
            # These must run before the status names the new Sentinels, and before any role changes.
            removals = dismiss_former(declaration, previous, api, session.credentials)
            free_former_lease(api, declaration, previous)
            reporter.begin(previous, declaration.published(formed=False), formed=formed, finished=finished)
            reporter.keep([CompletedStep(line) for line in removals])
            work.prepare(formed=formed)
            drop_former_fields(api, place.namespace, session.directory.workloads())
            reporter.keep(put_back_sizes(session.directory, session.spec.members))
            reporter.keep(put_back_labels(api, pod_facts(session.directory, session.spec.everybody)))
            work.bring_about(previous, finished=finished)
            warnings = await_settings(session, deadline=deadline, tell=tell, may_go_on=work.may_go_on)
            for line in warnings:
                engine.warn(line)
            return work.succeeded()
        except ValkeyctlError as error:
            raise work.failed(error) from error


@dataclass
class _Work:
    session: DatasetSession
    engine: Engine
    lease: Lease
    account: ProgressReporter
    authority: FailoverMode
    deadline: float
    watch: PodWatch = field(init=False)
    pods: PodReplacer = field(init=False)
    roll: GroupRollout = field(init=False)
    means: SwitchoverContext = field(init=False)
    guide: EndpointUpdater = field(init=False)
    _seen: ReplicationView | None = None
    _moved: bool = False

    def __post_init__(self) -> None:
        session, reporter = self.session, self.account
        self.guide = EndpointUpdater(session.api, session.place.namespace, session.place.instance, reporter.tell)
        self.watch = PodWatch(session.directory, lambda line: reporter.tell(f"{self.pods.progress}{line}"))
        context = RolloutContext(
            may_go_on=self.may_go_on,
            did=lambda step: reporter.keep((step,)),
            warn=self.engine.warn,
            tell=reporter.tell,
            replaced=self.watch.patience.forget,
            deadline=reporter.deadline,
        )
        self.pods = PodReplacer(
            session.api, session.place, session.directory, session.spec.members, session.spec.leaving, context
        )
        self.means = SwitchoverContext(
            self.converge, self.may_go_on, self.progress, context.did, self.moved, self.deadline
        )
        self.roll = GroupRollout(
            session.spec,
            Terms(version=numbers_of(session.declaration.version)),
            self.pods,
            self.authority,
            self.means,
        )
        self.roll.wish = session.declaration.primary

    # --- Reconciliation ----------------------------------------------------------------------------------------------

    def prepare(self, *, formed: bool) -> None:
        """Create the EndpointSlices and any primary Lease, and publish the desired state to the agents.

        The agents continue toward that state if this run does not finish. Raises KubeError: the update must not
        continue while the agents have a different spec.
        """
        declaration, place = self.session.declaration, self.session.place
        api, namespace, instance, owner = self.session.api, place.namespace, place.instance, place.owner
        ensure_endpoints(api, namespace, instance, owner, architecture=declaration.architecture)
        if declaration.automatic_failover_s is not None:
            ensure_primacy(api, namespace, instance, owner, duration_s=declaration.automatic_failover_s)
            # A switchover request left by a killed run would fire as soon as its target is in sync again.
            drop_wish(api, namespace, instance)
        self._publish_desired_state(formed=formed)

    def _publish_desired_state(self, *, formed: bool) -> None:
        declaration = self.session.declaration
        write_desired_state(self.session.api, self.session.place.namespace, declaration.published(formed=formed))

    def bring_about(self, before: InstanceStatus | None, *, finished: bool) -> None:
        """Reconcile the servers, Pods and Sentinels, and finally switch over to the desired primary."""
        switchover = self._pending_switchover(before)
        if switchover is not None and switchover.to is not None and finished:
            self.roll.wish = switchover.to  # Make the rollout promote the requested target directly.
        view = self.roll.run()
        self._write_endpoints(view)
        self._reconcile_sentinels()
        view = self._place_primary(view, before, finished=finished)
        self._reconcile_sentinels()
        # Observe again: the primary may have changed while the Sentinels were reconciled.
        self._write_endpoints(self.converge(self.roll.decide))
        if self.session.declaration.automatic_failover_s is None:
            # The Lease is unused now, and its holder would be stale if Lease failover were enabled again.
            remove_primacy(self.session.api, self.session.place.namespace, self.session.place.instance)

    def converge(
        self, decide: Decide, at_most_s: float = float("inf"), *, wanted: Member | None = None
    ) -> ReplicationView:
        """Run the reconcile loop on the servers for at most `at_most_s` seconds, within the update's deadline."""
        spec = self.session.spec if wanted is None else replace(self.session.spec, primary=wanted.ordinal)
        return converge(
            spec,
            self.session.directory,
            self.session.dialer,
            deadline_s=self.means.left_s(at_most_s),
            progress=self.progress,
            may_go_on=self.may_go_on,
            decide=lambda spec, view: self._decide(decide, spec, view),
        )

    def _decide(self, decide: Decide, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """Plan one pass under the failover mode, and keep the view so that `may_go_on` can find unreachable members."""
        self._seen = view
        self.watch.patience.answered(view.nodes)
        current = informed_of(view, self.authority, spec)
        primary = settled_primary(ReplicationState(current, view))
        if primary is not None and primary.ordinal != self.authority.recorded:
            self._record_primary(primary)
        # Update the endpoints now, because the rest of the plan may wait a long time for a missing member.
        self.guide.follow(current, view)
        planned = self.authority.admit(decide(current, view))
        if isinstance(planned, Round) and any(isinstance(step, Promote) for step in planned.actions):
            free_lease(self.session.api, self.session.declaration)
        return planned

    def may_go_on(self) -> None:
        """Raise if the Pulumi CLI has exited, the Lease is lost, or a Pod is permanently stuck."""
        self.engine.require()
        self.lease.check()
        if (view := self._seen) is not None:
            missing = {member: entry.for_s for member, entry in view.missing.items()}
            spec = self.session.spec
            self.watch.look(missing.values(), spec.everybody, lambda: missing, spec.leaving)

    def progress(self, now: Progress) -> None:
        """Report progress and completed steps."""
        # A Ready group between two rollout steps is not the end of the update.
        self.account.progress(now, self.pods.progress, more_to_do=bool(self.pods.outdated))

    def moved(self, to: Member) -> None:
        """Record the new primary, and point the primary Service at it.

        A failed EndpointSlice write is ignored, because the end of the update repeats it.
        """
        self._moved = True
        self._record_primary(to)
        place = self.session.place
        with suppress(KubeError):
            endpoint = self.session.directory().get(to)
            if endpoint is not None:
                write_endpoints(self.session.api, place.namespace, place.instance, Wanted(rw=(endpoint,)))

    def _record_primary(self, primary: Member) -> None:
        """Record the primary for this and later updates: the former one may return and still claim the role."""
        self.authority.recorded = primary.ordinal
        pod = pod_name(self.session.place.instance, primary)
        self.account.status = replace(self.account.status, primaries={"s0": pod})
        self.account.write()

    def _reconcile_sentinels(self) -> None:
        if isinstance(self.authority, SentinelMode):
            agree(self.authority, self.means)

    def _write_endpoints(self, view: ReplicationView) -> None:
        """Write the EndpointSlices. Agents write them too when the role moves, so observe again after a conflict."""
        api, place, spec = self.session.api, self.session.place, self.session.spec
        for attempt in range(ENDPOINTS_TRIES):
            endpoints = self.session.directory()
            wanted = wanted_endpoints(self.authority.informed(spec), view, endpoints)
            try:
                for line in write_endpoints(api, place.namespace, place.instance, wanted):
                    self.account.keep((CompletedStep(f"endpoints of {line}"),))
            except ApiConflict:
                if attempt == ENDPOINTS_TRIES - 1:
                    raise
                view = self.converge(self.roll.decide)
            else:
                return

    def _pending_switchover(self, before: InstanceStatus | None) -> SwitchoverSpec | None:
        """Return the requested switchover, unless the status shows that it is already done."""
        switchover = self.session.declaration.handover
        return (
            None
            if switchover is None or (before is not None and before.handed_over == switchover.token)
            else switchover
        )

    def _place_primary(
        self, view: ReplicationView, before: InstanceStatus | None, *, finished: bool
    ) -> ReplicationView:
        """Switch over to the pinned primary or the target of a pending request, and return the observed state."""
        switchover = self._pending_switchover(before)
        # The first update performs no switchover, because it chooses the initial primary itself.
        pending = switchover if finished else None
        current = self.authority.informed(self.session.spec)
        primary = serving_primary(current, view)
        if pending is not None and pending.to is None and self._moved and before and primary is not None:
            # If the rollout has already moved the role off the original primary, the request is satisfied.
            previous_pod = before.primaries.get("s0")
            pending = None if pod_name(self.session.place.instance, primary) != previous_pod else pending
        to = self._switchover_target(
            view, primary, pending.to if pending else None, anybody=pending is not None and pending.to is None
        )
        if to is not None and primary is not None and to != primary:
            self._await_writable_disk(view, primary, to)
            self.authority.hand_over(to, primary, self.means)
            # Record it immediately, so that the next update does not repeat it if this one fails later.
            self._record_switchover(switchover)
            return self.converge(self.roll.decide)
        self._record_switchover(switchover)
        return view

    def _record_switchover(self, asked: SwitchoverSpec | None) -> None:
        if asked is not None:
            self.account.status = replace(self.account.status, handed_over=asked.token)
            self.account.write()

    def _await_writable_disk(self, view: ReplicationView, now: Member, to: Member) -> None:
        """Wait until the target can write to its volume, which may still be growing. Raises Blocked on timeout."""
        until = time.monotonic() + self.means.left_s(HANDOVER_S)
        while trouble := disk_in_the_way(view, now, to):
            if time.monotonic() >= until:
                raise Blocked(
                    f"the role stays with {now}: {to} would refuse writes ({trouble})",
                    where=self.session.place.instance,
                    remedy="Make room on its volume: `persistence.size` can grow. Then run it again.",
                )
            time.sleep(LAST_LOOKS_EVERY_S)
            view = self.converge(self.roll.decide)

    def _switchover_target(
        self, view: ReplicationView, now: Member | None, once: int | None, *, anybody: bool
    ) -> Member | None:
        pinned = self.session.declaration.primary
        if anybody and pinned is None:
            state = ReplicationState(self.authority.informed(self.session.spec), view)
            primary = decide_primary(state).primary
            candidate = heir_of(state, primary) if primary is not None else None
            if candidate is None:
                raise Blocked(
                    f"no replica can take the role of {now} over",
                    where=self.session.place.instance,
                    remedy="Declare a replica first, and wait for it to be in sync.",
                )
            return candidate
        ordinal = pinned if pinned is not None else once
        return None if ordinal is None else Member(0, ordinal)

    # --- Results -----------------------------------------------------------------------------------------------------

    def succeeded(self) -> dict[str, Any]:
        """Record the success in the status, and return the resource's outputs."""
        observed = self._observe_until_ready()
        facts = self.watch.facts(self.session.spec.members)
        conditions = self._record(observed, facts, formed=True)
        for condition in conditions:
            if condition.type == DISKS and condition.status is Status.FALSE:
                self.engine.warn(condition.message)
        self.account.end_well(observed.report.phase, self._summary(observed))
        if not self.session.spec.formed:
            self._publish_desired_state(formed=True)
        return {**outputs_of(self.session.declaration, observed.report, conditions), "formed": True}

    def failed(self, error: ValkeyctlError) -> ValkeyctlError:
        """Record the failure in the status, and return the error to show to the user."""
        spec = self.session.spec
        facts, all_facts = self.watch.facts(spec.members), self.watch.facts(spec.everybody)
        try:
            observed = self._observe()
        except ValkeyctlError:
            return self.account.end_badly(error, Phase.UNREACHABLE, all_facts)
        self._record(observed, facts, formed=self.account.status.formed)
        return self.account.end_badly(
            error,
            observed.report.given_up,
            all_facts,
            at_risk(ObservedGroup(observed.spec, observed.view), states(facts)),
        )

    def _observe_until_ready(self) -> ReplicationObservation:
        """Observe, and retry briefly unless Ready. The group has just converged, so a timeout is likely transient."""
        observed = self._observe()
        for _ in range(LAST_LOOKS):
            if observed.report.phase is Phase.READY:
                break
            time.sleep(LAST_LOOKS_EVERY_S)
            observed = self._observe()
        return observed

    def _observe(self) -> ReplicationObservation:
        session, declaration = self.session, self.session.declaration
        return look_at(
            session.spec,
            session.directory,
            session.dialer,
            timeout_s=TIMEOUT_S,
            side=session.sentinels,
            by_lease=declaration.automatic_failover_s is not None,
            recorded=recorded_primary(self.account.status),
        )

    def _record(self, seen: ReplicationObservation, facts: list[PodFacts], *, formed: bool) -> tuple[Condition, ...]:
        health = seen.report
        conditions = (*health.conditions, *(pod_conditions(facts) if facts else ()))
        self.account.record(
            health.phase,
            conditions,
            formed=formed,
            # Keep the last known primary while there is none.
            primaries=health.primaries or self.account.status.primaries,
            server_version=health.server_version,
            empty=self._is_empty(seen),
        )
        return conditions

    def _is_empty(self, seen: ReplicationObservation) -> bool:
        """Return whether no server has keys. Unless Ready, keep the old value, because a volume may have lost them."""
        if seen.report.phase is not Phase.READY:
            return self.account.status.empty
        return not any(node.keys for node in seen.view.nodes.values())

    def _summary(self, seen: ReplicationObservation) -> str:
        spec, done = self.session.spec, len(self.account.status.done)
        replicas = so_many(spec.replicas, "replica")
        return (
            f"the primary {seen.report.primary} and {replicas} are as declared "
            f"(Valkey {seen.report.server_version}; {so_many(done, 'step')})"
        )


def disk_in_the_way(view: ReplicationView, now: Member, to: Member) -> str:
    """Return the disk problem that would make `to` reject writes that `now` accepts, or "" if there is none. Pure."""
    candidate, primary = view.nodes.get(to), view.nodes.get(now)
    return "" if candidate is None else trouble_of_heir(candidate.disk_trouble, primary.disk_trouble if primary else "")
