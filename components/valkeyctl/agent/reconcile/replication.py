"""The reconciler of a replication group and its Sentinels. The flow of a reconcile is in `heal`.

An agent uses the same planner as `pulumi up`, but never accepts data loss and never plans a switchover of the servers.
If a Lease or Sentinels select the primary, every pass reads their current choice.
"""

import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace

from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.failover.sentinel.reconcile import sentinel_reconciler
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.reconcile.heal import ReconcileReporter
from valkeyctl.agent.reconcile.lock import SOURCE, ReconcileContext
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import AOF_KINDS
from valkeyctl.dataplane.reconcile import loop
from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Plan, Steps, merge_blocked
from valkeyctl.dataplane.replication.apply import reconcile_replication
from valkeyctl.dataplane.replication.conditions import combine_reports as combined_report
from valkeyctl.dataplane.replication.conditions import report
from valkeyctl.dataplane.replication.election import decide_primary, settled_primary
from valkeyctl.dataplane.replication.model import MEMBER_TIMEOUT_S, ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.state import ReplicationState
from valkeyctl.dataplane.replication.steps import Action, Demote, Promote, Switchover
from valkeyctl.dataplane.sentinel.apply import MonitorReconciler
from valkeyctl.dataplane.sentinel.conditions import SentinelReport, report_sentinels
from valkeyctl.dataplane.sentinel.plan import lost_monitors, missing_monitors
from valkeyctl.dataplane.view import Condition, Phase, Unreachable
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.endpointslices import ensure_endpoints
from valkeyctl.kube.labels import FAILOVER, replicas_service_name
from valkeyctl.kube.records.desired_state import DesiredGroup
from valkeyctl.kube.records.status import InstanceStatus, recorded_primary, replication_spec
from valkeyctl.kube.replication import EndpointUpdater, desired_endpoints_of, endpoints_condition


def block_unfenced_promotion(
    next_plan: Plan[Action], spec: ReplicationSpec, view: ReplicationView, terminating: Collection[Member] = ()
) -> Plan[Action]:
    """Remove promotions from the plan while a member that may be the primary is unreachable. Pure.

    Without a Lease or Sentinels, nothing fences an unreachable primary, which may still accept writes behind a network
    partition. So agents do not replace it; that takes an operator who runs `pulumi up`.

    `terminating` lists the members whose Pod is terminating and whose server may still be running.
    """
    if not isinstance(next_plan, Steps):
        return next_plan
    promotions = [step for step in next_plan.actions if isinstance(step, Promote)]
    unreachable = _unreachable_primaries(ReplicationState(spec, view), terminating) if promotions else []
    if not unreachable:
        return next_plan
    names = " and ".join(map(str, unreachable))
    refusal = Blocked(
        f"cannot promote {promotions[0].member}: unreachable {names} may still accept writes, and agents can fence a "
        "primary only with `automaticFailover`",
        f"Run `pulumi up` to promote {promotions[0].member}.",
    )
    blocked = merge_blocked([refusal, *([next_plan.blocked] if next_plan.blocked else [])])
    actions = tuple(step for step in next_plan.actions if step not in promotions)
    return Steps(actions, next_plan.waits, blocked) if actions or next_plan.waits else blocked


def _unreachable_primaries(state: ReplicationState, terminating: Collection[Member]) -> list[Member]:
    """Return the unreachable members that are known former primaries, or all of them if none is known.

    A deleted Pod does not count, because Kubernetes removes a Pod only after its node has confirmed that it stopped.
    """
    known = {upstream for member, upstream in state.upstream_of.items() if upstream not in (None, member)}
    if state.spec.last_primary is not None:
        known.add(Member(0, state.spec.last_primary))
    unreachable = {member for member, outcome in state.view.missing.items() if isinstance(outcome, Unreachable)}
    unreachable |= state.view.missing.keys() & set(terminating)
    return sorted(member for member in unreachable if not known or member in known)


TIMEOUT_S = 60.0
"""Seconds after which a reconcile reports failure and is retried later."""
SENTINEL_FALLBACK_TIMEOUT_S = 10.0
"""Seconds allowed for reconciling the Sentinels after the reconcile of the servers has failed."""
MONITOR_CHECK_S = 2.0
"""Seconds between two checks for restarted Sentinels, while a reconcile only waits for servers."""


def recreate_endpoints(context: ReconcileContext, state: DesiredGroup) -> None:
    """Create the base EndpointSlice if it was deleted. Raises KubeError."""
    env = context.local.environment
    if ensure_endpoints(
        context.api.with_metadata(state.added_metadata),
        env.namespace,
        env.instance,
        state.owner,
        architecture=state.architecture,
        family=env.ip_family,
        zone_hints=state.replication.zone_hints,
    ):
        context.local.log.warning(
            SOURCE, f"recreated EndpointSlice {replicas_service_name(env.instance)}: it was deleted"
        )


def restore_monitors(local: LocalMember, group: ReplicationGroup, state: DesiredGroup, primary: Member | None) -> None:
    """Send `SENTINEL MONITOR` where it is missing, and nothing else. `primary` is as in `SentinelSpec`. Idempotent."""
    with closing(sentinel_reconciler(local, group.dns, state, group.endpoints, primary)) as work:
        view = work.observe()
        steps = missing_monitors(work.spec, view) or lost_monitors(work.spec, view)
        failed = work.apply(steps)
    for step in steps:
        if step not in failed:
            local.log.info(SOURCE, step.describe())


class ReplicationHealer:
    """The `Healer` of a replication group and its Sentinels."""

    _view: ReplicationView

    def __init__(
        self,
        reporter: ReconcileReporter[DesiredGroup],
        local_status: StatusReporter,
        group: ReplicationGroup,
        mode: FailoverMode,
    ) -> None:
        self._reporter = reporter
        self._dialer = reporter.dialer
        self._local_status = local_status
        self._group = group
        self._mode = mode
        state = reporter.state
        status = reporter.status
        context = reporter.context
        spec = replication_spec(state, state.instance, status, formed=state.formed)
        recorded = recorded_primary(status)
        last_primary = recorded if recorded is not None and recorded <= state.replicas else None
        self._spec = replace(spec, last_primary=last_primary, member_timeout_s=MEMBER_TIMEOUT_S)
        env = context.local.environment
        self._endpoint_updater = EndpointUpdater(context.api, env.namespace, env.instance, reporter, status.zones)
        self._is_monitored = env.architecture == FAILOVER and state.replication.source is None
        self._sentinel_report: SentinelReport | None = None
        self._monitors_checked_at = time.monotonic()

    def find_problems(self) -> Sequence[str] | None:
        """Observe the servers and the Sentinels, and describe the next pass. See `Healer`."""
        self._view = observe(self._spec, self._reporter.endpoints(), self._dialer)
        next_plan = self._plan(self._spec, self._view)
        if self._is_monitored:
            with closing(self._sentinel_reconciler(None)) as work:
                self._sentinel_report = report_sentinels(work.spec, work.observe())
        sentinel_steps = self._sentinel_report.pending if self._sentinel_report else ()
        if isinstance(next_plan, Done):
            return sentinel_steps or None
        if isinstance(next_plan, Blocked):
            return (next_plan.reason, *sentinel_steps)
        # `_plan` leaves role changes to the failover mode, and they may have been the only steps.
        server_steps = next_plan.describe() or ("wait until the members have changed their roles",)
        return (*server_steps, *sentinel_steps)

    def reconcile(self) -> None:
        """Reconcile the servers, and then the Sentinels. See `Healer`."""
        reporter = self._reporter
        self._view = reconcile_replication(
            self._spec,
            reporter.endpoints,
            self._dialer,
            deadline_s=TIMEOUT_S,
            operation=reporter,
            missing_since=reporter.context.missing_since,
            planner=self._plan_and_restore_monitors,
        )
        self._reconcile_sentinels(TIMEOUT_S)

    def on_failure(self, error: ValkeyctlError) -> None:
        """If the reconcile of the servers failed, keep their last state and still try to reconcile the Sentinels."""
        view = getattr(error, "view", None)
        if not isinstance(view, ReplicationView):
            return
        self._view = view
        if self._sentinel_report is not None and not self._sentinel_report.ready:
            # One unreachable member must not keep the Sentinels from monitoring the others.
            with suppress(errors.BlockedError, errors.DeadlineExceededError):
                self._reconcile_sentinels(SENTINEL_FALLBACK_TIMEOUT_S)

    def status(self, *, failed: bool) -> tuple[InstanceStatus, str]:
        """Return the combined status of the servers, the Sentinels and the EndpointSlices. See `Healer`."""
        spec = self._with_current_primary(self._spec)
        view = self._view
        previous = self._reporter.status
        endpoints = self._endpoints_condition(spec, view)
        observed = combined_report(report(spec, view), self._sentinel_report, endpoints, formed=spec.formed)
        status = replace(
            previous,
            phase=str(observed.phase_after_failure if failed else observed.phase),
            conditions=observed.conditions,
            primaries=observed.primaries or previous.primaries,
            server_version=observed.server_version or previous.server_version,
            formed=spec.formed or observed.phase is Phase.READY,
        )
        return status, observed.conditions[0].message

    def _reconcile_sentinels(self, timeout_s: float) -> None:
        if not self._is_monitored:
            return
        elected = decide_primary(ReplicationState(self._with_current_primary(self._spec), self._view)).primary
        with closing(self._sentinel_reconciler(None if elected is None else elected.member)) as work:
            view = loop.run(work, deadline_s=timeout_s, operation=self._reporter)
        self._sentinel_report = report_sentinels(work.spec, view)

    def _sentinel_reconciler(self, elected: Member | None) -> MonitorReconciler:
        """Return the Sentinels' reconciler. `elected` is the primary to monitor if the failover mode knows none."""
        reporter = self._reporter
        primary = self._mode.primary or elected
        return sentinel_reconciler(reporter.context.local, self._group.dns, reporter.state, reporter.endpoints, primary)

    def _plan_and_restore_monitors(self, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """Plan the next pass. If it only waits, let restarted Sentinels monitor the primary meanwhile.

        A replica can stay down for longer than a rollout of the Sentinels waits for that (ADR 16).
        """
        next_plan = self._plan(spec, view)
        only_waits = isinstance(next_plan, Steps) and not next_plan.actions
        is_check_due = time.monotonic() - self._monitors_checked_at >= MONITOR_CHECK_S
        if self._is_monitored and only_waits and is_check_due:
            self._restore_monitors()
            self._monitors_checked_at = time.monotonic()
        return next_plan

    def _restore_monitors(self) -> None:
        """Send `SENTINEL MONITOR` where it is missing. The next check repeats a step that has failed."""
        with closing(self._sentinel_reconciler(None)) as work:
            steps = missing_monitors(work.spec, work.observe())
            self._reporter.check_interrupted()
            failed = work.apply(steps)
        for step in steps:
            if step not in failed:
                self._reporter.announce(step.describe())

    def _plan(self, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """Plan the next pass for the current primary, and update the EndpointSlices to match."""
        spec = self._with_current_primary(replace(spec, last_primary=self._spec.last_primary))
        if spec.external_election and len(view.primaries) > 1:
            # The cached primary may predate a failover. Refresh it, or the plan would demote the new primary.
            spec = self._with_primary(spec, self._mode.refresh_primary())
        if not self._mode.is_automatic and not view.primaries:
            view = replace(view, baseline_offsets=self._required_offsets())
        primary = settled_primary(ReplicationState(spec, view))
        if primary is not None:
            # Adopt a manual promotion, so that the former primary returns as a replica.
            self._spec = replace(self._spec, last_primary=primary.ordinal)
        self._endpoint_updater.update(spec, view)
        discovery = self._reporter.discovery
        forbidden = set(discovery.forbidden_members)
        # A Pod that this agent may not read may still exist and hold data, even without a PVC.
        next_plan = plan(replace(spec, persistent=spec.persistent or bool(forbidden)), view)
        if not self._mode.is_automatic:
            return block_unfenced_promotion(next_plan, spec, view, discovery.terminating_members() | forbidden)
        if not self._mode.changes_roles or not isinstance(next_plan, Steps):
            return next_plan
        kept = tuple(step for step in next_plan.actions if not isinstance(step, Promote | Demote | Switchover))
        return replace(next_plan, actions=kept)

    def _required_offsets(self) -> Mapping[str, int]:
        """Query the agents for the offsets that replicas must have reached (see `ReplicationView`)."""
        statuses = (self._local_status.current_or_placeholder(), *self._group.peer_statuses().values())
        return {
            status.data.replication_id: status.data.offset or 0 for status in statuses if status.data.kind in AOF_KINDS
        }

    def _with_current_primary(self, spec: ReplicationSpec) -> ReplicationSpec:
        """Return the spec with the current primary, if a Lease or Sentinels select it."""
        if not self._mode.is_authoritative:
            return spec
        return self._with_primary(spec, self._mode.primary)

    def _with_primary(self, spec: ReplicationSpec, primary: Member | None) -> ReplicationSpec:
        ordinal = None if primary not in spec.members else primary.ordinal
        return replace(spec, external_election=True, last_primary=ordinal)

    def _endpoints_condition(self, spec: ReplicationSpec, view: ReplicationView) -> Condition | None:
        env = self._reporter.context.local.environment
        desired = desired_endpoints_of(spec, view, {member: node.endpoint for member, node in view.nodes.items()})
        try:
            return endpoints_condition(self._reporter.context.api, env.namespace, env.instance, desired)
        except KubeError:
            return None
