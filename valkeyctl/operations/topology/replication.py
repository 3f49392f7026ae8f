"""The replication topologies: a primary with its replicas, its failover mode and its EndpointSlices."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from valkeyctl.dataplane.errors import Blocked, ValkeyctlError
from valkeyctl.dataplane.info import numbers_of, trouble_of_heir
from valkeyctl.dataplane.model import Member, pod_name, so_many
from valkeyctl.dataplane.plan import Plan, PlanLine, Round, lines_of
from valkeyctl.dataplane.pool import TIMEOUT_S
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.replication.apply import converge
from valkeyctl.dataplane.replication.conditions import DatasetReport
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary, settled_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.plan import Action, Promote, plan
from valkeyctl.dataplane.steps import CompletedStep
from valkeyctl.dataplane.view import Phase
from valkeyctl.kube.client import Api
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.endpointslices import Wanted, ensure_endpoints, write_endpoints
from valkeyctl.kube.errors import ApiConflict, ApiNotFound, KubeError, SecretMissing
from valkeyctl.kube.pod_diagnosis import pod_conditions
from valkeyctl.kube.pods import PodFacts, pod_facts
from valkeyctl.kube.primary_lease import drop_wish, ensure_primacy, remove_primacy
from valkeyctl.kube.replication import (
    EndpointUpdater,
    ReplicationObservation,
    SentinelSide,
    look_at,
    side_of,
    wanted_endpoints,
)
from valkeyctl.kube.status import InstanceStatus, recorded_primary, write_status
from valkeyctl.operations.progress import Engine, Health
from valkeyctl.operations.props import Declaration, SwitchoverSpec, place_outputs
from valkeyctl.operations.rollout import GroupRollout
from valkeyctl.operations.rollout_plan import ObservedGroup, Terms, at_risk, forecast, heir_of, serving_primary, states
from valkeyctl.operations.session import ReplicationSession, api_of, open_session
from valkeyctl.operations.switchover import (
    SWITCHOVER_TIMEOUT_S,
    Decide,
    SentinelMode,
    SwitchoverContext,
    agree,
    authority_of,
    free_former_lease,
    free_lease,
    informed_of,
)
from valkeyctl.operations.teardown import (
    last_primary,
    leave_previous_sentinels,
    leave_shared_sentinels,
    recorded_sentinels,
)
from valkeyctl.operations.topology.base import (
    DriftQuery,
    Observation,
    UpdateContext,
    UpdateResult,
    data_loss_blocker,
    health_outputs,
)

FINAL_OBSERVATION_RETRIES = 5
"""The number of retries of the final observation if it is not Ready."""
ENDPOINT_WRITE_ATTEMPTS = 5
"""Maximum attempts to write the EndpointSlices when agents write them concurrently."""
_RETRY_INTERVAL_S = 1.0


@dataclass(frozen=True)
class ReplicationTopology:
    """The `Topology` of a `replica` or `failover` instance."""

    desired: Declaration

    def connect(self, api: Api, status: InstanceStatus | None, *, formed: bool) -> ReplicationSession:
        """Open a session whose spec includes the members that are being removed. Raises a KubeError.

        The spec does not yet include the failover mode's choice of primary; `FailoverMode.informed` adds it.
        """
        desired = self.desired
        spec = ReplicationSpec(
            instance=desired.place.instance,
            replicas=desired.replicas,
            # The agents do not get this field: they never accept data loss.
            accept_data_loss=desired.allow_data_loss,
            formed=formed,
            persistent=desired.persistent,
            empty=bool(status and status.empty),
        )

        def with_leaving(directory: Directory) -> ReplicationSpec:
            leaving = (member for member in directory.there() if member.shard == 0 and member not in spec.members)
            return replace(spec, leaving=tuple(sorted(leaving)))

        return open_session(desired, api, with_leaving)

    def connect_sentinels(self, session: ReplicationSession) -> SentinelSide | None:
        """Return the clients for the desired Sentinels, if there are any. Raises SecretMissing or another KubeError."""
        desired = self.desired
        if desired.watch is None:
            return None
        return side_of(desired.watch, desired.group, session.api, desired.place.transport, session.dialer.credentials)

    def outputs(self, health: DatasetReport, pods: list[PodFacts]) -> dict[str, Any]:
        """Return the resource's outputs for a health report."""
        conditions = (*health.conditions, *(pod_conditions(pods) if pods else ()))
        return {
            **health_outputs(health.phase, conditions, health.server_version),
            **place_outputs(self.desired),
            **({"primary": health.primary} if health.primary else {}),
        }

    def compare(self, status: InstanceStatus | None, query: DriftQuery) -> Observation:
        """Compare the servers, the Sentinels and the EndpointSlices with the desired state."""
        session = self.connect(api_of(self.desired.place), status, formed=query.formed)
        sentinels = None
        with suppress(SecretMissing):  # The update that is being previewed may create the Sentinels.
            sentinels = self.connect_sentinels(session)
        observed = _observe(session, sentinels, status, query.timeout_s)
        facts = pod_facts(session.directory, session.spec.members)
        pods = states(facts, revision=query.revision)
        final_spec = replace(observed.spec, primary=self._final_primary(observed, status))
        rollout = forecast(ObservedGroup(final_spec, observed.view), pods)
        todo = (*lines_of(observed.plan), *lines_of(observed.plan_of_sentinels))
        if any(
            item.type == "EndpointsRight" and item.reason == "EndpointsOutdated" for item in observed.report.conditions
        ):
            todo = (*todo, PlanLine("update the EndpointSlices to match the current roles"))
        return Observation(
            up_to_date=not (todo or rollout) and not any(pod.outdated for pod in pods.values()),
            todo=todo,
            rollout=rollout,
            data_loss=data_loss_blocker(
                lambda allowed: plan(replace(observed.spec, accept_data_loss=allowed), observed.view)
            ),
            outputs=self.outputs(observed.report, facts),
        )

    def pending_switchover(self, status: InstanceStatus | None) -> SwitchoverSpec | None:
        """Return the requested switchover, unless the status shows that it is already done."""
        request = self.desired.handover
        return None if request is None or (status is not None and status.handed_over == request.token) else request

    def _final_primary(self, observed: ReplicationObservation, status: InstanceStatus | None) -> int | None:
        """Return the ordinal that the next update will make primary, or None if it leaves the primary where it is."""
        request = self.pending_switchover(status)
        if self.desired.primary is not None or request is None or status is None or not status.finished:
            return self.desired.primary
        if request.to is not None:
            return request.to
        candidate = _best_replica(observed.spec, observed.view)
        return None if candidate is None else candidate.ordinal

    def start_update(self, context: UpdateContext) -> ReplicationReconciler:
        """Open a session, and return the reconciler of one update."""
        return ReplicationReconciler(self, context)

    def finish_pause(self, api: Api, status: InstanceStatus, engine: Engine) -> InstanceStatus:
        """Remove the group from its shared Sentinels, record the last primary, and empty the EndpointSlices.

        Other Pods may reuse the old addresses. Clients would send them their password, and the Sentinels would fail
        over a server of another monitored instance. The primary is recorded first because the EndpointSlice may be the
        only record of it, and resuming needs it. Resuming also registers the group with the Sentinels again.
        """
        place = self.desired.place
        try:
            leave_shared_sentinels(recorded_sentinels(status, place), self.desired, api)
        except ValkeyctlError as error:
            engine.warn(f"the Sentinels still monitor {place.instance}, which is paused: {error}")
        if primary := last_primary(api, place.namespace, place.instance):
            status = replace(status, primaries={"s0": primary})
            write_status(api, place.namespace, place.instance, place.owner, status)
        with suppress(ApiNotFound):  # An instance that was created paused has no EndpointSlices yet.
            write_endpoints(api, place.namespace, place.instance, Wanted(rw=(), ro=()))
        return status

    def paused_outputs(self, status: InstanceStatus) -> dict[str, Any]:
        """Return the last known primary."""
        primary = status.primaries.get("s0")
        return {"primary": primary} if primary else {}


def _observe(
    session: ReplicationSession, sentinels: SentinelSide | None, status: InstanceStatus | None, timeout_s: float
) -> ReplicationObservation:
    return look_at(
        session.spec,
        session.directory,
        session.dialer,
        timeout_s=timeout_s,
        side=sentinels,
        by_lease=session.declaration.automatic_failover_s is not None,
        recorded=recorded_primary(status),
    )


def _best_replica(spec: ReplicationSpec, view: ReplicationView) -> Member | None:
    state = ReplicationState(spec, view)
    primary = decide_primary(state).primary
    return None if primary is None else heir_of(state, primary)


def target_disk_problem(view: ReplicationView, primary: Member, target: Member) -> str:
    """Return the disk problem that would make `target` reject writes that `primary` accepts, or "". Pure."""
    candidate, current = view.nodes.get(target), view.nodes.get(primary)
    return "" if candidate is None else trouble_of_heir(candidate.disk_trouble, current.disk_trouble if current else "")


class ReplicationReconciler:
    """The `Reconciler` of one update of a replication group."""

    def __init__(self, topology: ReplicationTopology, context: UpdateContext) -> None:
        """Open a session and select the failover mode. Raises SecretMissing or another KubeError."""
        self.session = session = topology.connect(context.api, context.previous, formed=context.formed)
        self.watch, self._pods = context.track_pods(session, self.check_continue)
        self._topology, self._desired, self._place = topology, topology.desired, session.place
        self._context, self._reporter = context, context.reporter
        self._sentinels = topology.connect_sentinels(session)
        self._mode = authority_of(
            session.directory,
            session.place,
            session.dialer,
            session.spec.members,
            context.cleanup,
            side=self._sentinels,
            by_lease=self._desired.automatic_failover_s is not None,
            recorded=recorded_primary(context.previous),
        )
        self._switchover = SwitchoverContext(
            self._run_loop,
            self.check_continue,
            self._on_progress,
            lambda step: self._reporter.record_steps((step,)),
            self._on_new_primary,
            self._reporter.deadline.at,
        )
        terms = Terms(version=numbers_of(self._desired.version))
        self._rollout = GroupRollout(session.spec, terms, self._pods, self._mode, self._switchover)
        self._rollout.wish = self._desired.primary
        self._endpoints = EndpointUpdater(
            session.api, self._place.namespace, self._place.instance, context.engine.progress
        )
        self._last_view: ReplicationView | None = None
        self._primary_moved = False

    # --- The steps of an update --------------------------------------------------------------------------------------

    def prepare(self) -> None:
        """Clean up after the previous failover mode, and create the EndpointSlices and any primary Lease."""
        desired, previous, api = self._desired, self._context.previous, self.session.api
        namespace, instance, owner = self._place.namespace, self._place.instance, self._place.owner
        self._reporter.record_steps(leave_previous_sentinels(desired, previous, api, self.session.dialer.credentials))
        free_former_lease(api, desired, previous)
        ensure_endpoints(api, namespace, instance, owner, architecture=desired.architecture)
        if desired.automatic_failover_s is not None:
            ensure_primacy(api, namespace, instance, owner, duration_s=desired.automatic_failover_s)
            # A switchover request left by a killed run would fire as soon as its target is in sync again.
            drop_wish(api, namespace, instance)

    def reconcile(self) -> None:
        """Reconcile the servers, Pods and Sentinels, and finally switch over to the desired primary."""
        request = self._topology.pending_switchover(self._context.previous)
        if request is not None and request.to is not None and self._context.finished:
            self._rollout.wish = request.to  # Make the rollout promote the requested target directly.
        view = self._rollout.run()
        self._write_endpoints(view)
        self._reconcile_sentinels()
        self._place_primary(view, request)
        self._reconcile_sentinels()
        # Observe again: the primary may have changed while the Sentinels were reconciled.
        self._write_endpoints(self._run_loop(self._rollout.decide))
        if self._desired.automatic_failover_s is None:
            # The Lease is unused now, and its holder would be stale if Lease failover were enabled again.
            remove_primacy(self.session.api, self._place.namespace, self._place.instance)

    def check_continue(self) -> None:
        """Raise if the update must stop."""
        self._context.check_interrupted()
        if (view := self._last_view) is not None:
            missing = {member: entry.for_s for member, entry in view.missing.items()}
            spec = self.session.spec
            self.watch.look(missing.values(), spec.everybody, lambda: missing, spec.leaving)

    def finish(self) -> UpdateResult:
        """Return the final state. The group was just reconciled, so a result other than Ready is retried briefly."""
        observed = self._observe()
        for _ in range(FINAL_OBSERVATION_RETRIES):
            if observed.report.phase is Phase.READY:
                break
            time.sleep(_RETRY_INTERVAL_S)
            observed = self._observe()
        spec, pods = self.session.spec, self.watch.facts(self.session.spec.members)
        summary = f"primary {observed.report.primary}, {so_many(spec.replicas, 'replica')}"
        return UpdateResult(self._health(observed, pods), summary, self._topology.outputs(observed.report, pods))

    def diagnose(self, error: ValkeyctlError) -> tuple[Health, str]:  # noqa: ARG002
        """Return the health in a new observation."""
        pods, observed = self.watch.facts(self.session.spec.members), self._observe()
        health = replace(self._health(observed, pods), phase=observed.report.given_up)
        return health, at_risk(ObservedGroup(observed.spec, observed.view), states(pods))

    def _observe(self) -> ReplicationObservation:
        return _observe(self.session, self._sentinels, self._reporter.status, TIMEOUT_S)

    def _health(self, observed: ReplicationObservation, pods: list[PodFacts]) -> Health:
        health, status = observed.report, self._reporter.status
        has_keys = any(node.keys for node in observed.view.nodes.values())
        return Health(
            health.phase,
            (*health.conditions, *(pod_conditions(pods) if pods else ())),
            # Keep the last known primary while there is none.
            primaries=health.primaries or status.primaries,
            server_version=health.server_version,
            # Unless Ready, keep the old value, because a volume may have lost the keys.
            empty=not has_keys if health.phase is Phase.READY else status.empty,
        )

    # --- The reconcile loop ------------------------------------------------------------------------------------------

    def _run_loop(
        self, decide: Decide, at_most_s: float = float("inf"), *, wanted: Member | None = None
    ) -> ReplicationView:
        """Run the reconcile loop on the servers for at most `at_most_s` seconds, within the update's deadline."""
        spec = self.session.spec if wanted is None else replace(self.session.spec, primary=wanted.ordinal)
        return converge(
            spec,
            self.session.directory,
            self.session.dialer,
            deadline_s=self._switchover.left_s(at_most_s),
            progress=self._on_progress,
            may_go_on=self.check_continue,
            decide=lambda spec, view: self._plan(decide, spec, view),
        )

    def _plan(self, decide: Decide, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """Plan one pass under the failover mode, and keep the view for `check_continue`."""
        self._last_view = view
        self.watch.patience.answered(view.nodes)
        current = informed_of(view, self._mode, spec)
        primary = settled_primary(ReplicationState(current, view))
        if primary is not None and primary.ordinal != self._mode.recorded:
            self._record_primary(primary)
        # Update the endpoints now, because the rest of the plan may wait a long time for a missing member.
        self._endpoints.follow(current, view)
        planned = self._mode.admit(decide(current, view))
        if isinstance(planned, Round) and any(isinstance(step, Promote) for step in planned.actions):
            free_lease(self.session.api, self._desired)
        return planned

    def _on_progress(self, progress: Progress) -> None:
        self._reporter.progress(progress, self._pods.progress, more_to_do=bool(self._pods.outdated))

    def _on_new_primary(self, primary: Member) -> None:
        """Record the new primary, and point the primary Service at it.

        A failed EndpointSlice write is ignored, because the end of the update repeats it.
        """
        self._primary_moved = True
        self._record_primary(primary)
        with suppress(KubeError):
            if (endpoint := self.session.directory().get(primary)) is not None:
                write_endpoints(self.session.api, self._place.namespace, self._place.instance, Wanted(rw=(endpoint,)))

    def _record_primary(self, primary: Member) -> None:
        """Record the primary for this and later updates: the former one may return and still claim the role."""
        self._mode.recorded = primary.ordinal
        self._reporter.write(replace(self._reporter.status, primaries={"s0": pod_name(self._place.instance, primary)}))

    def _reconcile_sentinels(self) -> None:
        if isinstance(self._mode, SentinelMode):
            agree(self._mode, self._switchover)

    def _write_endpoints(self, view: ReplicationView) -> None:
        """Write the EndpointSlices. Agents write them too when the role moves, so observe again after a conflict."""
        for attempt in range(ENDPOINT_WRITE_ATTEMPTS):
            endpoints = self.session.directory()
            wanted = wanted_endpoints(self._mode.informed(self.session.spec), view, endpoints)
            try:
                changes = write_endpoints(self.session.api, self._place.namespace, self._place.instance, wanted)
            except ApiConflict:
                if attempt == ENDPOINT_WRITE_ATTEMPTS - 1:
                    raise
                view = self._run_loop(self._rollout.decide)
            else:
                self._reporter.record_steps([CompletedStep(f"endpoints of {line}") for line in changes], debug=True)
                return

    # --- Planned switchovers -----------------------------------------------------------------------------------------

    def _place_primary(self, view: ReplicationView, request: SwitchoverSpec | None) -> None:
        """Switch over to the pinned primary or to the target of the pending `request`."""
        primary = serving_primary(self._mode.informed(self.session.spec), view)
        # The first update performs no switchover, because it chooses the initial primary itself.
        target = self._switchover_target(view, primary, request if self._context.finished else None)
        if target is None or primary is None or target == primary:
            self._record_switchover(request)
            return
        self._await_writable_disk(view, primary, target)
        self._mode.hand_over(target, primary, self._switchover)
        # Record it immediately, so that the next update does not repeat it if this one fails later.
        self._record_switchover(request)
        self._run_loop(self._rollout.decide)

    def _record_switchover(self, request: SwitchoverSpec | None) -> None:
        if request is not None:
            self._reporter.write(replace(self._reporter.status, handed_over=request.token))

    def _switchover_target(
        self, view: ReplicationView, primary: Member | None, request: SwitchoverSpec | None
    ) -> Member | None:
        """Return the member that must become primary, or None. Raises Blocked if any replica would do but none can."""
        if self._desired.primary is not None:
            return Member(0, self._desired.primary)
        if request is None:
            return None
        if request.to is not None:
            return Member(0, request.to)
        previous = self._context.previous
        # If the rollout has already moved the role off the original primary, the request is satisfied.
        if (
            self._primary_moved
            and previous is not None
            and primary is not None
            and pod_name(self._place.instance, primary) != previous.primaries.get("s0")
        ):
            return None
        candidate = _best_replica(self._mode.informed(self.session.spec), view)
        if candidate is None:
            raise Blocked(
                f"cannot switch over from {primary}",
                where=self._place.instance,
                cause="no replica can be promoted",
                remedy="Set `replicas` to at least 1, and wait until a replica is in sync.",
            )
        return candidate

    def _await_writable_disk(self, view: ReplicationView, primary: Member, target: Member) -> None:
        """Wait until the target can write to its volume, which may still be growing. Raises Blocked on timeout."""
        deadline = time.monotonic() + self._switchover.left_s(SWITCHOVER_TIMEOUT_S)
        while problem := target_disk_problem(view, primary, target):
            if time.monotonic() >= deadline:
                raise Blocked(
                    f"cannot switch over from {primary} to {target}",
                    where=self._place.instance,
                    cause=f"{target} would reject writes ({problem})",
                    remedy="Free space on its volume or increase `persistence.size`, then run `pulumi up` again.",
                )
            time.sleep(_RETRY_INTERVAL_S)
            view = self._run_loop(self._rollout.decide)
