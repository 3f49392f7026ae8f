"""The replication topologies: a primary with its replicas, its failover mode, its EndpointSlices and its update."""

from collections.abc import Collection, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from typing import Any

from valkeyctl.dataplane.connection.pool import TIMEOUT_S
from valkeyctl.dataplane.errors import BlockedError, ValkeyctlError
from valkeyctl.dataplane.info import candidate_disk_problem, minor_version_tuple
from valkeyctl.dataplane.model import Member, join_names, pluralize, pod_name
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.dataplane.placement.avoidance import AVOIDANCE_REMEDY, describe_avoided, is_avoided
from valkeyctl.dataplane.reconcile.plan import Done, Plan, PlanLine, Steps, lines_of
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.replication.conditions import GroupReport
from valkeyctl.dataplane.replication.election import decide_primary, settled_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.state import ReplicationState
from valkeyctl.dataplane.replication.steps import Action, Promote
from valkeyctl.dataplane.view import Phase
from valkeyctl.dataplane.wait import POLL_S, SLOW_POLL_S, Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, SecretMissingError
from valkeyctl.kube.avoided_nodes import read_avoided_nodes
from valkeyctl.kube.endpointslices import ensure_endpoints, write_endpoints, write_slice
from valkeyctl.kube.leases.primary import cancel_switchover, delete_primary_lease, ensure_primary_lease
from valkeyctl.kube.pods.diagnosis import pod_conditions
from valkeyctl.kube.pods.discovery import MemberDiscovery
from valkeyctl.kube.pods.state import NODE_LOST, PodState, read_pod_states
from valkeyctl.kube.records.status import (
    InstanceStatus,
    StartedSwitchover,
    recorded_primary,
    replication_spec,
    write_started_switchover,
    write_used_switchovers,
)
from valkeyctl.kube.records.tokens import is_used, with_used
from valkeyctl.kube.replication import (
    EndpointUpdater,
    ReplicationObservation,
    desired_endpoints_of,
    observe_replication_group,
)
from valkeyctl.kube.sentinels import SentinelAccess, sentinel_access_of
from valkeyctl.operations.inputs.consent import Loss
from valkeyctl.operations.inputs.props import GroupInputs, Props, SwitchoverSpec, endpoint_outputs
from valkeyctl.operations.inputs.session import API_RETRY_S, ReplicationSession, kube_client, open_session
from valkeyctl.operations.observe.instance import ObservedPods
from valkeyctl.operations.observe.live_instance import recorded_sentinels
from valkeyctl.operations.observe.watched import WatchedSentinels
from valkeyctl.operations.plan.model import SpecOverrides, UpdatePlan
from valkeyctl.operations.plan.rollout_model import (
    ObservedGroup,
    RolloutOptions,
    group_switchover_candidate,
    rollout_pods,
    serving_primary,
)
from valkeyctl.operations.plan.rollout_preview import preview_rollout, restart_warning
from valkeyctl.operations.plan.update import plan_update
from valkeyctl.operations.steps.pods.watch import check_overloaded
from valkeyctl.operations.steps.pods.zones import are_zone_hints_outdated, changed_zone_hints, zone_hints_warning
from valkeyctl.operations.steps.primary.lease import vacate_stale_lease, vacate_unused_lease
from valkeyctl.operations.steps.primary.mode import open_strategy
from valkeyctl.operations.steps.primary.placement import postponed_pin_warning
from valkeyctl.operations.steps.primary.sentinel import SentinelStrategy, reconcile_sentinels
from valkeyctl.operations.steps.primary.switchover import (
    SWITCHOVER_TIMEOUT_S,
    GroupLoop,
    GroupPlanner,
    SwitchoverStrategy,
    spec_with_fresh_primary,
)
from valkeyctl.operations.steps.progress import Health
from valkeyctl.operations.steps.rollout.replacer import PodReplacer
from valkeyctl.operations.steps.rollout.servers import GroupRollout
from valkeyctl.operations.steps.teardown import (
    clear_endpoints,
    leave_previous_sentinels,
    leave_shared_sentinels,
)
from valkeyctl.operations.steps.updater import (
    DriftObservation,
    DriftQuery,
    Topology,
    UpdateContext,
    Updater,
    UpdateResult,
    data_loss_blocker,
    health_outputs,
    tolerance_of,
)
from valkeyctl.operations.topology.source.reports import current_source
from valkeyctl.operations.topology.source.update import SourceUpdate

FINAL_OBSERVATION_TIMEOUT_S = 15.0
"""Seconds for which the final observation is repeated if it is not Ready: five attempts if a member times out."""
ENDPOINT_WRITE_ATTEMPTS = 5
"""Maximum attempts to write the EndpointSlices when agents write them concurrently."""
REMOVED_PODS_TIMEOUT_S = 30.0
"""Seconds to wait for the Pods of a scale-in to stop."""


@dataclass(frozen=True)
class ReplicationTopology(Topology):
    """The `Topology` of a `replica` or `failover` instance."""

    desired: GroupInputs

    def compare(self, status: InstanceStatus | None, query: DriftQuery, pods: ObservedPods) -> DriftObservation:
        """Compare the servers, the Sentinels and the EndpointSlices with the desired state."""
        current = self.with_overrides(SpecOverrides(pods.state.temporary_replicas))
        session = connect_group(current.desired, kube_client(self.desired.ref), status, formed=query.formed)
        observed = observe_group(session, _connect_existing_sentinels(session), status, query.timeout_s)

        update = plan_update(self.desired, pods.state)
        rollout = current.preview_rollout(observed, pods, update, status)
        todo = (
            *lines_of(observed.plan),
            *lines_of(observed.sentinel_plan),
            *map(PlanLine, pods.repairs),
            *_describe_endpoint_drift(session, observed, status),
        )
        data_loss = data_loss_blocker(
            lambda allowed: plan(replace(observed.spec, accept_data_loss=allowed), observed.view)
        )

        return DriftObservation(
            up_to_date=update.only_reconciles and not (todo or rollout),
            todo=todo,
            plan=update,
            resize=pods.resize.preview(),
            rollout=rollout,
            data_loss=data_loss,
            promotion=self._describe_promotion(observed, query),
            outputs=group_outputs(self.desired, observed.report, pods.live, status.promotion_token if status else ""),
            tolerance=tolerance_of(session, observed.report, pods.live),
        )

    def preview_rollout(
        self, observed: ReplicationObservation, pods: ObservedPods, update: UpdatePlan, status: InstanceStatus | None
    ) -> tuple[str, ...]:
        """Describe the Pod replacements of `update`, and the switchovers up to the `final_primary`."""
        final_spec = replace(observed.spec, primary=self.final_primary(observed, status))
        group = ObservedGroup(final_spec, observed.view, self.desired.extra_members)
        adds_replica = update.temporary_replicas.total > 0
        return preview_rollout(group, pods.in_rollout(update), RolloutOptions(), adds_replica=adds_replica)

    def _describe_promotion(self, observed: ReplicationObservation, query: DriftQuery) -> str:
        if self.desired.previous_source:
            return ""  # `preview_source` describes that promotion.
        is_shown = _promotes(observed.plan) and not query.spec_changed
        return describe_promotion(observed.spec, observed.view, is_shown=is_shown)

    def final_primary(self, observed: ReplicationObservation, status: InstanceStatus | None) -> int | None:
        """Return the ordinal that the next update will make primary, or None if it leaves the primary where it is."""
        if self.desired.replication.source is not None:
            return None
        request = pending_switchover(self.desired, status) if status and status.finished else None
        started = status.started_switchover if status else None
        try:
            target = allowed_primary(self.desired, request, started, observed.spec, observed.view)
        except BlockedError:
            return None
        return None if target is None else target.ordinal

    def start_update(self, context: UpdateContext) -> ReplicationUpdater:
        """Open a session, and return the updater of one update."""
        return ReplicationUpdater(self.desired, context)

    def finish_pause(self, context: UpdateContext, status: InstanceStatus) -> tuple[InstanceStatus, Props]:
        """Remove the group from its shared Sentinels, record the last primary, and empty the EndpointSlices.

        Other Pods may reuse the old addresses, and the Sentinels would then fail over a server of another monitored
        instance. Resuming registers the group with the Sentinels again.
        """
        api = context.api
        ref = self.desired.ref
        try:
            leave_shared_sentinels(recorded_sentinels(status, ref), self.desired, api)
        except ValkeyctlError as error:
            context.warn(f"the Sentinels still monitor {ref.instance}, which is paused: {error}")
        status = clear_endpoints(api, ref, status)
        primary = status.primaries.get("s0")
        outputs = {"primary": primary} if primary else {}
        return status, outputs


def connect_group(
    desired: GroupInputs,
    api: Api,
    status: InstanceStatus | None,
    *,
    formed: bool,
    watched: MemberDiscovery | None = None,
) -> ReplicationSession:
    """Open a session whose spec includes the members that are being removed. Raises a KubeError.

    The spec does not yet include the failover mode's choice of primary; `SwitchoverStrategy` adds it.
    """
    spec = replication_spec(desired, desired.instance, status, formed=formed)
    # The agents do not get these fields: they never accept data loss.
    consent = desired.consent_to(Loss.LOST_DATA)
    spec = replace(spec, accept_data_loss=consent.is_given, consent_line=consent.line)

    def with_leaving(discovery: MemberDiscovery) -> ReplicationSpec:
        leaving = (
            member for member in discovery.existing_members() if member.shard == 0 and member not in spec.members
        )
        return replace(spec, leaving=tuple(sorted(leaving)))

    return open_session(desired, api, with_leaving, watched)


def connect_sentinels(session: ReplicationSession, cleanup: ExitStack | None = None) -> SentinelAccess | None:
    """Return the clients for the desired Sentinels, if there are any. With `cleanup`, their Pods are watched.

    Raises SecretMissingError or another KubeError.
    """
    desired = session.desired
    config = desired.replication.monitored_by
    if config is None:
        return None
    watched = None
    if cleanup is not None:
        watched = WatchedSentinels(session.api, config.namespace, config.set_name, config.port)
        cleanup.callback(watched.close)
    credentials = session.dialer.credentials
    return sentinel_access_of(config, desired.group, session.api, desired.ref.transport, credentials, watched)


def _connect_existing_sentinels(session: ReplicationSession) -> SentinelAccess | None:
    with suppress(SecretMissingError):  # The update that is being previewed may create the Sentinels.
        return connect_sentinels(session)
    return None


def _describe_endpoint_drift(
    session: ReplicationSession, observed: ReplicationObservation, status: InstanceStatus | None
) -> tuple[PlanLine, ...]:
    if observed.has_outdated_endpoints:
        return (PlanLine("update the EndpointSlices to match the current roles"),)
    if are_zone_hints_outdated(session, status.zones if status else {}):
        return (PlanLine("update the zone hints of the replicas' EndpointSlice"),)
    return ()


def group_outputs(desired: GroupInputs, health: GroupReport, pods: list[PodState], token: str) -> dict[str, Any]:
    """Return the resource's outputs for a health report. `token` is the promotion token of a fenced instance."""
    conditions = (*health.conditions, *(pod_conditions(pods) if pods else ()), *desired.conditions)
    return {
        **health_outputs(health.phase, conditions, health.server_version),
        **endpoint_outputs(desired),
        **({"primary": health.primary} if health.primary else {}),
        **({"issued_token": token} if desired.replication.source else {}),
    }


def pending_switchover(desired: GroupInputs, status: InstanceStatus | None) -> SwitchoverSpec | None:
    """Return the requested switchover, unless Pulumi's state or the status shows that it is already done."""
    request = desired.switchover
    done = (desired.previous_switchover, status and status.switchover_id)
    if request is None or request.token in done:
        return None
    return None if status and is_used(status.used_switchovers, request.token) else request


def desired_primary(
    desired: GroupInputs,
    request: SwitchoverSpec | None,
    started: StartedSwitchover | None,
    spec: ReplicationSpec,
    view: ReplicationView,
) -> Member | None:
    """Return the pinned primary or the target of the pending `request`, or None if the primary may stay. Pure.

    Raises BlockedError if any replica would do but none can.
    """
    if desired.replication.primary_ordinal is not None:
        return Member(0, desired.replication.primary_ordinal)
    if request is None:
        return None
    if request.to is not None:
        return Member(0, request.to)
    primary = serving_primary(spec, view)
    if has_moved(request, started, primary):
        return None
    candidate = best_replica(spec, view, desired.extra_members)
    if candidate is None:
        raise BlockedError(
            f"cannot switch over from {primary}",
            where=desired.instance,
            cause="no replica can be promoted",
            remedy="Set `replicas` to at least 1, and wait until a replica is in sync.",
        )
    return candidate


def allowed_primary(
    desired: GroupInputs,
    request: SwitchoverSpec | None,
    started: StartedSwitchover | None,
    spec: ReplicationSpec,
    view: ReplicationView,
    *,
    operation: Operation = SILENT,
) -> Member | None:
    """Return `desired_primary`, unless that would bring the role to a cordoned node or to one in an override.

    A pin then waits for a later update, with a warning to `operation`. Raises BlockedError if a request cannot be
    met, or KubeError.
    """
    target = desired_primary(desired, request, started, spec, view)
    state = ReplicationState(spec, view)
    primary = decide_primary(state).primary
    if target is None or primary is None or target == primary.member or target not in view.endpoints:
        return target
    avoided = read_avoided_nodes(kube_client(desired.ref, retry_s=API_RETRY_S), desired.namespace, desired.instance)
    node = view.endpoints[target].node_name
    if not is_avoided(node, primary.endpoint.node_name, avoided):
        return target
    if request is None or desired.replication.primary_ordinal is not None:
        operation.warn(postponed_pin_warning(target, node))
        return None
    among = state.nodes.keys() - desired.extra_members
    if request.to is None and (other := group_switchover_candidate(state, primary, among=among, avoided=avoided)):
        return other
    raise BlockedError(
        f"cannot switch over from {primary.member}",
        where=desired.instance,
        cause=describe_avoided(target, node),
        remedy=f"{AVOIDANCE_REMEDY} Alternatively, remove `switchover`.",
    )


def has_moved(request: SwitchoverSpec, started: StartedSwitchover | None, primary: Member | None) -> bool:
    """Return whether a rollout, or an update that was then killed, has moved the primary since `request`. Pure."""
    return started is not None and started.token == request.token and primary not in (None, started.primary)


def observe_group(
    session: ReplicationSession, sentinels: SentinelAccess | None, status: InstanceStatus | None, timeout_s: float
) -> ReplicationObservation:
    """Query the servers, and the Sentinels or the Lease, once."""
    return observe_replication_group(
        session.spec,
        session.discovery,
        session.dialer,
        timeout_s=timeout_s,
        sentinel_access=sentinels,
        uses_lease=session.desired.replication.automatic_failover_s is not None,
        recorded=recorded_primary(status),
    )


def describe_promotion(spec: ReplicationSpec, view: ReplicationView, *, is_shown: bool) -> str:
    """Return `DriftObservation.promotion`, assuming that no missing member returns. `is_shown`: `todo` has it. Pure."""
    spec = replace(spec, member_timeout_s=0)
    choice = decide_primary(ReplicationState(spec, view))
    if not spec.formed or choice.candidate is None or choice.waits or choice.problem:
        return ""
    line = f"promote {choice.candidate.member}, because no member is the primary"
    awaited = decide_primary(ReplicationState(replace(spec, accept_data_loss=False), view)).waits
    if names := join_names([str(wait.member) for wait in awaited]):
        return f"accept DATA LOSS because `allowDataLoss` is set: {line}, although {names} may have newer data"
    return "" if is_shown else line


def _promotes(planned: Plan[Action]) -> bool:
    return isinstance(planned, Steps) and any(isinstance(step, Promote) for step in planned.actions)


def best_replica(spec: ReplicationSpec, view: ReplicationView, extra: Collection[Member] = ()) -> Member | None:
    """Return the best target for a switchover other than the `extra` copies, or None. Pure."""
    state = ReplicationState(spec, view)
    primary = decide_primary(state).primary
    targets = state.nodes.keys() - extra
    return None if primary is None else group_switchover_candidate(state, primary, among=targets)


def target_disk_problem(view: ReplicationView, primary: Member, target: Member) -> str:
    """Return the disk problem that would make `target` reject writes that `primary` accepts, or "". Pure."""
    candidate = view.nodes.get(target)
    current = view.nodes.get(primary)
    if candidate is None:
        return ""
    return candidate_disk_problem(candidate.disk_problem, current.disk_problem if current else "")


def _is_gone(pod: PodState) -> bool:
    """Return whether the Pod is deleted, or on a lost Kubernetes node, where its deletion would never finish."""
    return not pod.exists or pod.reason == NODE_LOST


class _UpdateLoop(GroupLoop):
    """The `GroupLoop` of an update, which also waits for the source, records the primary and routes the clients."""

    def __init__(
        self,
        session: ReplicationSession,
        mode: SwitchoverStrategy,
        operation: Operation,
        context: UpdateContext,
        pods: PodReplacer,
    ) -> None:
        super().__init__(session, mode, operation, context.reporter.deadline)
        self.source = SourceUpdate(session, context, self)
        self.last_view: ReplicationView | None = None
        self._recorded_primary = mode.last_primary
        self.started_switchover = context.previous.started_switchover if context.previous else None
        self._desired = session.desired
        self._reporter = context.reporter
        self._pods = pods
        self._endpoints = EndpointUpdater(session.api, session.ref.namespace, session.ref.instance, context)

    def switch_over(self, to: Member, current: Member, *, has_current_agents: bool = False) -> None:
        """Record the start of a requested switchover first, so that the update after a kill does not switch back."""
        request = pending_switchover(self._desired, self._reporter.status)
        started = self.started_switchover
        if request is not None and (started is None or started.token != request.token):
            self.started_switchover = StartedSwitchover(request.token, current)
            ref = self.group.ref
            write_started_switchover(self.group.api, ref.namespace, ref.instance, self.started_switchover)
        super().switch_over(to, current, has_current_agents=has_current_agents)

    def on_primary_changed(self, primary: Member) -> None:
        self._record_primary(primary)
        super().on_primary_changed(primary)

    def _run(self, planner: GroupPlanner, spec: ReplicationSpec, at_most_s: float) -> ReplicationView:
        def plan_and_keep_view(spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
            self.last_view = view
            self._pods.start_deadline.reset(view.nodes)
            return planner(spec, view)

        return super()._run(plan_and_keep_view, spec, at_most_s)

    def _plan(self, decide: GroupPlanner, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        if (waiting := self.source.pending(view, replaces_pods=bool(self._pods.outdated))) is not None:
            return waiting
        current = spec_with_fresh_primary(view, self.mode, spec)
        primary = settled_primary(ReplicationState(current, view))
        is_status_behind = self._recorded_primary != self.mode.last_primary
        if primary is not None and (is_status_behind or primary.ordinal != self.mode.last_primary):
            self._record_primary(primary)
        # Update the endpoints now, because the rest of the plan may wait a long time for a missing member.
        self._endpoints.update(current, view)
        planned = self.mode.adapt_plan(decide(current, view))
        if _promotes(planned):
            vacate_unused_lease(self.group.api, self._desired)
        return planned

    def _record_primary(self, primary: Member) -> None:
        """Record the primary for this and later updates: the former one may return and still claim the role."""
        self.mode.last_primary = primary.ordinal
        self._recorded_primary = primary.ordinal
        self._reporter.write(
            replace(self._reporter.status, primaries={"s0": pod_name(self._desired.instance, primary)})
        )


class ReplicationUpdater(Updater[GroupInputs, ReplicationSpec]):
    """The `Updater` of one update of a replication group."""

    def __init__(self, desired: GroupInputs, context: UpdateContext) -> None:
        """Open a session and select the failover mode. Raises SecretMissingError or another KubeError."""
        group = connect_group(desired, context.api, context.previous, formed=context.formed, watched=context.discovery)
        super().__init__(group, context)
        session = self.session
        self._ref = session.ref
        self._sentinels = connect_sentinels(session, context.cleanup)
        self._mode = open_strategy(
            session,
            context.cleanup,
            access=self._sentinels,
            uses_lease=self._desired.replication.automatic_failover_s is not None,
            recorded=recorded_primary(context.previous),
        )
        self._loop = _UpdateLoop(session, self._mode, self, context, self._pods)
        options = RolloutOptions(version=minor_version_tuple(self._desired.version))
        self._rollout = GroupRollout(self._loop, options, self._pods)
        self._rollout.desired_primary = self._desired.replication.primary_ordinal

    def prepare(self) -> None:
        """Prepare a change of the source, clean up after the previous failover mode, and create the shared objects."""
        self._loop.source.prepare()
        self.is_fenced = bool(self._loop.source.promotion_token)
        spec = replace(self.session.spec, awaits_promotion=self.is_fenced)
        self._loop.group = self.session = replace(self.session, spec=spec)
        desired = self._desired
        previous = self._context.previous
        api = self.session.api
        namespace = self._ref.namespace
        instance = self._ref.instance
        owner = self._ref.owner
        self._reporter.record_steps(leave_previous_sentinels(desired, previous, api, self.session.dialer.credentials))
        vacate_stale_lease(api, desired, previous)
        ensure_endpoints(api, namespace, instance, owner, architecture=desired.architecture)
        if desired.replication.automatic_failover_s is not None:
            ensure_primary_lease(api, namespace, instance, owner, duration_s=desired.replication.automatic_failover_s)
            # A switchover request left by a killed run would fire as soon as its target is in sync again.
            cancel_switchover(api, namespace, instance)

    def replace_pods(self) -> None:
        """Replace the outdated Pods, and update the EndpointSlices and the Sentinels for the new ones."""
        self._begin_stage()
        self._follow_roles(self._rollout.run())

    def reconcile(self) -> None:
        """Reconcile the servers and Sentinels, and finally switch over to the desired primary."""
        self._begin_stage()
        view = self._loop.reconcile(self._plan_pass)
        if self._pods.outdated:
            view = self._rollout.run()
        self._follow_roles(view)
        if self._desired.replication.source is None:
            self._place_primary(view, pending_switchover(self._desired, self._reporter.status))
        reconcile_sentinels(self._loop)
        # Observe again: the primary may have changed while the Sentinels were reconciled.
        self._write_endpoints(self._loop.reconcile(self._plan_pass))
        self._loop.source.finish()
        if self._desired.replication.automatic_failover_s is None:
            # The Lease is unused now, and its holder would be stale if Lease failover were enabled again.
            delete_primary_lease(self.session.api, self._ref.namespace, self._ref.instance)

    def _plan_pass(self, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """Plan one pass of the reconcile loop. The loop ends early if a Pod is outdated, which takes a rollout."""
        self._pods.watch(ObservedGroup(spec, view, self._desired.extra_members), members_missing=bool(view.missing))
        return Done() if self._pods.outdated else plan(spec, view)

    def _begin_stage(self) -> None:
        request = pending_switchover(self._desired, self._reporter.status)
        if request is not None and request.to is not None and self._context.finished:
            self._rollout.desired_primary = request.to  # Make the rollout promote the requested target directly.
        self._pods.begin()

    def _follow_roles(self, view: ReplicationView) -> None:
        """Update the EndpointSlices and the Sentinels for the members and roles in `view`."""
        self._write_endpoints(view)
        self._await_removed_pods()
        reconcile_sentinels(self._loop)

    def _await_removed_pods(self) -> None:
        """Wait until the Pods of a scale-in are gone: Sentinels cannot forget a server that still replicates.

        After the timeout, the update continues, and the agents remove the Sentinels' entries later.
        """
        discovery = self.session.discovery
        leaving = self.session.spec.leaving
        if leaving:
            poll = Poll("the removed Pods to stop", REMOVED_PODS_TIMEOUT_S, POLL_S, self._context)
            poll.until(lambda: all(map(_is_gone, read_pod_states(discovery, leaving))))

    def apply_zones(self, zones: Mapping[str, str]) -> None:
        """Also add, correct or remove the zone hints."""
        super().apply_zones(zones)
        for attempt in range(ENDPOINT_WRITE_ATTEMPTS):
            if not (changed := changed_zone_hints(self.session, zones)):
                break
            try:
                for endpoint_slice in changed:
                    write_slice(self.session.api, endpoint_slice)
            except ApiConflictError:
                if attempt == ENDPOINT_WRITE_ATTEMPTS - 1:
                    raise
        if warning := zone_hints_warning(self.session, zones):
            self.warn(warning)

    def check_interrupted(self) -> None:
        """Raise if the update is interrupted or a Pod is stuck."""
        self._context.check_interrupted()
        if (view := self._loop.last_view) is not None:
            missing = {member: entry.for_s for member, entry in view.missing.items()}
            spec = self.session.spec
            check_overloaded(self._ref.namespace, view.missing.values())
            self.watch.check(missing.values(), spec.all_members, lambda: missing, spec.leaving)

    def finish(self) -> UpdateResult:
        """Return the final state. The group was just reconciled, so a result other than Ready is retried briefly."""
        observed = observe_group(self.session, self._connected_sentinels(), self._reporter.status, TIMEOUT_S)
        if observed.report.phase is not Phase.READY:
            for _ in Poll("the instance to be Ready", FINAL_OBSERVATION_TIMEOUT_S, SLOW_POLL_S):
                if observed.has_outdated_endpoints:  # A removed replica may have stopped only after the last write.
                    updater = EndpointUpdater(self.session.api, self._ref.namespace, self._ref.instance, self._context)
                    updater.update(observed.spec, observed.view)
                observed = self._observe()
                if observed.report.phase is Phase.READY:
                    break
        spec = self.session.spec
        pods = self.watch.read_pods(self.session.spec.members)
        role = "primary"
        token = self._loop.source.promotion_token
        if (source := self._desired.replication.source) is not None:
            role = f"{'standby' if source.standby else 'read-only copy'} of {source.address} on"
        summary = f"{role} {observed.report.primary}, {pluralize(spec.replicas, 'replica')}"
        if token:
            summary = "fenced, and waiting for the promotion of the other instance"
        return UpdateResult(
            self._health(observed, pods), summary, group_outputs(self._desired, observed.report, pods, token)
        )

    def diagnose(self, error: ValkeyctlError) -> tuple[Health, str]:  # noqa: ARG002
        """Return the health in a new observation. After a refused change of the source, the previous role counts."""
        has_source = current_source(self.session.api, self._ref, self._desired.replication.source) is not None
        self.session = replace(self.session, spec=replace(self.session.spec, has_source=has_source))
        if has_source:
            self._sentinels = None
        pods = self.watch.read_pods(self.session.spec.members)
        observed = self._observe()
        health = replace(self._health(observed, pods), phase=observed.report.phase_after_failure)
        return health, restart_warning(ObservedGroup(observed.spec, observed.view), rollout_pods(pods))

    def _observe(self) -> ReplicationObservation:
        return observe_group(self.session, self._sentinels, self._reporter.status, TIMEOUT_S)

    def _connected_sentinels(self) -> SentinelAccess | None:
        """Return the Sentinels with the connections that the reconcile has just used."""
        if self._sentinels is not None and isinstance(self._mode, SentinelStrategy):
            return replace(self._sentinels, pool=self._mode.work.sentinel_pool)
        return self._sentinels

    def _health(self, observed: ReplicationObservation, pods: list[PodState]) -> Health:
        health = observed.report
        status = self._reporter.status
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

    def _write_endpoints(self, view: ReplicationView) -> None:
        """Write the EndpointSlices. Agents write them too when the role moves, so observe again after a conflict."""
        for attempt in range(ENDPOINT_WRITE_ATTEMPTS):
            endpoints = self.session.discovery()
            wanted = desired_endpoints_of(self._mode.with_primary(self.session.spec), view, endpoints)
            try:
                changes = write_endpoints(self.session.api, self._ref.namespace, self._ref.instance, wanted)
            except ApiConflictError:
                if attempt == ENDPOINT_WRITE_ATTEMPTS - 1:
                    raise
                view = self._loop.reconcile(self._plan_pass)
            else:
                self._reporter.record_steps([CompletedStep(f"endpoints of {line}") for line in changes], debug=True)
                return

    def _place_primary(self, view: ReplicationView, request: SwitchoverSpec | None) -> None:
        """Switch over to the pinned primary or to the target of the pending `request`."""
        spec = self._mode.with_primary(self.session.spec)
        primary = serving_primary(spec, view)
        # The first update performs no switchover, because it chooses the initial primary itself.
        due = request if self._context.finished else None
        target = allowed_primary(self._desired, due, self._loop.started_switchover, spec, view, operation=self)
        if target is None or primary is None or target == primary:
            self._record_switchover(request)
            return
        self._await_writable_disk(view, primary, target)
        self._loop.switch_over(target, primary, has_current_agents=True)
        # Record it immediately, so that the next update does not repeat it if this one fails later.
        self._record_switchover(request)
        self._loop.reconcile(self._plan_pass)

    def _record_switchover(self, request: SwitchoverSpec | None) -> None:
        if request is None:
            return
        ref = self.session.ref
        status = self._reporter.status
        if used := with_used(status.used_switchovers, status.switchover_id, self._desired.previous_switchover):
            write_used_switchovers(self.session.api, ref.namespace, ref.instance, used)
        self._reporter.write(replace(status, used_switchovers=used, switchover_id=request.token))

    def _await_writable_disk(self, view: ReplicationView, primary: Member, target: Member) -> None:
        """Wait until the target can write to its volume, which may still be growing. Raises BlockedError on timeout."""
        if not (problem := target_disk_problem(view, primary, target)):
            return
        for _ in Poll(f"the volume of {target}", self._loop.remaining_s(SWITCHOVER_TIMEOUT_S), SLOW_POLL_S, self):
            if not (problem := target_disk_problem(self._loop.reconcile(self._plan_pass), primary, target)):
                return
        raise BlockedError(
            f"cannot switch over from {primary} to {target}",
            where=self._ref.instance,
            cause=f"{target} would reject writes ({problem})",
            remedy="Free space on its volume or increase `persistence.size`, then run `pulumi up` again.",
        )
