"""The reconciler of a cluster, and the switchover that protects its majority (ADR 17).

The flow of a reconcile is in `heal`.
"""

import time
from collections.abc import Sequence
from dataclasses import replace

from valkeyctl.agent import history
from valkeyctl.agent.env import Environment
from valkeyctl.agent.reconcile.heal import ReconcileReporter, heal
from valkeyctl.agent.reconcile.lock import Outcome, ReconcileContext, ReconcileResult
from valkeyctl.agent.reconcile.placement import MAX_PROMOTIONS, PlacementCheck
from valkeyctl.dataplane.cluster.conditions import report
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.slots.layout import coverage_problem, describe_layout
from valkeyctl.dataplane.cluster.steps import Announce, ClusterSwitchover
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError, ValkeyctlError
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.dataplane.placement.primaries import majority_switchovers, settled_roles
from valkeyctl.dataplane.placement.tolerance import fault_tolerance, tolerance_in
from valkeyctl.dataplane.reconcile.plan import Blocked, Done, Steps
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.view import ClusterView, Phase
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.avoided_nodes import read_recorded_nodes
from valkeyctl.kube.pods.placement import placement_of
from valkeyctl.kube.pods.state import PodState, mark_members_without_data, read_pod_states
from valkeyctl.kube.records.desired_state import DesiredCluster
from valkeyctl.kube.records.history import EntryKind
from valkeyctl.kube.records.status import InstanceStatus, read_status

CLUSTER_TIMEOUT_S = 90.0
"""Seconds after which a reconcile reports failure and is retried later. A `CLUSTER FORGET` ban lasts a minute."""


class ClusterHealer:
    """The `Healer` of a cluster."""

    _view: ClusterView

    def __init__(self, reporter: ReconcileReporter[DesiredCluster]) -> None:
        self._reporter = reporter
        self._dialer = reporter.dialer
        state = reporter.state
        # No operator has previewed an agent's plan, so an agent only finishes slot migrations that have already begun.
        self._spec = replace(state.spec, formed=state.spec.formed or reporter.status.formed, allow_migration=False)

    def find_problems(self) -> Sequence[str] | None:
        """Observe the nodes and describe the next pass. See `Healer`."""
        self._view = observe(self._spec, self._reporter.endpoints(), self._dialer)
        next_plan = self._plan(self._spec, self._view)
        if isinstance(next_plan, Done):
            return None
        return (next_plan.reason,) if isinstance(next_plan, Blocked) else next_plan.describe()

    def reconcile(self) -> None:
        """Run the cluster's reconcile loop. See `Healer`."""
        reporter = self._reporter
        self._view = reconcile_cluster(
            self._spec,
            reporter.endpoints,
            self._dialer,
            deadline_s=CLUSTER_TIMEOUT_S,
            operation=reporter,
            missing_since=reporter.context.missing_since,
            planner=self._plan,
        )

    def on_failure(self, error: ValkeyctlError) -> None:
        """Keep the state that the error carries, if any."""
        view = getattr(error, "view", None)
        if isinstance(view, ClusterView):
            self._view = view

    def status(self, *, failed: bool) -> tuple[InstanceStatus, str]:
        """Return the status as observed, which does not depend on `failed`. See `Healer`."""
        del failed
        return cluster_status(self._spec, self._view, self._reporter.status)

    def _plan(self, spec: ClusterSpec, view: ClusterView) -> ClusterPlan:
        discovery = self._reporter.discovery
        if discovery.forbidden_members:
            # Members that this agent cannot see may be alive and hold data, so never take over from them.
            return plan(replace(spec, takeover_after_s=None), view)
        return plan(spec, mark_members_without_data(spec, view, discovery))


def cluster_status(spec: ClusterSpec, view: ClusterView, previous: InstanceStatus) -> tuple[InstanceStatus, str]:
    """Return `previous` updated with the observed state, and why the cluster is not Ready."""
    observed = report(spec, view)
    # Only `pulumi up` sees the slots of a departing shard. Previews need them, so keep the last complete layout.
    complete = not coverage_problem(observed.layout)
    status = replace(
        previous,
        phase=str(observed.phase),
        conditions=observed.conditions,
        layout=describe_layout(observed.layout) if complete else previous.layout,
        primaries=dict(observed.primaries),
        server_version=observed.server_version or previous.server_version,
        formed=spec.formed or observed.phase is Phase.READY,
    )
    return status, observed.condition("Ready").message


SWITCHOVER_TIMEOUT_S = 15.0
"""Seconds allowed for a switchover, until the former primary is in sync again."""
_SETTLE_TIMEOUT_S = 3.0
"""The wait for an observation in which no replica lags, as some do at times under heavy writes."""
_POLL_S = 0.3


class MajorityGuard:
    """One placement check under the reconcile Lease. It repairs nothing else, and makes at most one switchover."""

    def __init__(self, reporter: ReconcileReporter[DesiredCluster], check: PlacementCheck) -> None:
        self._reporter = reporter
        self._dialer = reporter.dialer
        self._check = check
        self._spec = reporter.state.spec

    def run(self) -> ReconcileResult:
        """Switch over if that is necessary and safe, and update the status. Raises like `heal`."""
        reporter = self._reporter
        state = self._reporter.state
        for _ in Poll("the cluster to match the spec", _SETTLE_TIMEOUT_S, _POLL_S):
            reporter.check_interrupted()
            view = observe(self._spec, reporter.endpoints(), self._dialer)
            if roles := settled_roles(replace(self._spec, primaries=state.cluster.primary_ordinals), view):
                break
        else:
            return ReconcileResult(Outcome.POSTPONED, "the cluster does not match the spec")
        self._write_status(view)
        pods = read_pod_states(reporter.discovery, state.members)
        placement = placement_of(reporter.context.api, pods, known_zones=reporter.status.zones)
        env = reporter.context.local.environment
        placement = replace(placement, avoided=read_recorded_nodes(reporter.context.api, env.namespace, env.instance))
        axes = state.cluster.spread_primaries
        targets = majority_switchovers(roles, placement, axes) if state.protects_majority else []
        if not targets:
            return ReconcileResult(Outcome.UNCHANGED)
        if obstacle := self._obstacle(targets[0], view, pods):
            return ReconcileResult(Outcome.POSTPONED, obstacle)
        if not self._check.admit_promotion(targets[0], time.monotonic()):
            return ReconcileResult(Outcome.POSTPONED, f"{targets[0]} was chosen {MAX_PROMOTIONS} times recently")
        domain, count = placement.critical_domains([Member(*primary) for primary in roles.primaries.items()])[0]
        reason = f"switching over to {targets[0]}: {domain} has {count} of {len(roles.primaries)} primaries"
        reporter.announce(reason)
        history.record(reporter.context.local, EntryKind.SWITCHOVER_REQUESTED, reason)
        return self._switch_over(targets[0])

    def _obstacle(self, target: Member, view: ClusterView, pods: Sequence[PodState]) -> str:
        """Return the operation that a switchover to `target` would disturb, or ""."""
        if not self._spec.formed or self._reporter.status.incomplete_bootstrap:
            return "the creation or a restore of the instance is incomplete"
        for pod in pods:
            if pod.outdated:
                return f"{pod.pod} awaits a rollout; run `pulumi up`"
            if pod.terminating or not pod.ready:
                return f"{pod.pod} is terminating or not ready"
            if pod.member.shard == target.shard and view.nodes[pod.member].writing_rdb:
                return f"{pod.pod} is writing an RDB snapshot, as for a backup"
        return ""

    def _switch_over(self, target: Member) -> ReconcileResult:
        try:
            view = reconcile_cluster(
                replace(self._spec, primaries={target.shard: target.ordinal}),
                self._reporter.endpoints,
                self._dialer,
                deadline_s=SWITCHOVER_TIMEOUT_S,
                operation=self._reporter,
                planner=self._plan,
            )
        except (BlockedError, DeadlineExceededError) as error:
            return ReconcileResult(Outcome.FAILED, f"cannot switch over to {target}: {error.problem}")
        self._write_status(view)
        return ReconcileResult(Outcome.HEALED)

    def _plan(self, spec: ClusterSpec, view: ClusterView) -> ClusterPlan:
        """Plan the switchover only once, because one that fails pauses writes for 5 s, and only while healthy."""
        planned = plan(spec, view)
        if not isinstance(planned, Steps):
            return planned
        was_requested = ClusterSwitchover in self._reporter.completed_types
        may_request = not was_requested and isinstance(plan(self._spec, view), Done)
        allowed = (Announce, ClusterSwitchover) if may_request else Announce
        actions = tuple(step for step in planned.actions if isinstance(step, allowed))
        return Steps(actions, planned.waits or (Wait(Member(*min(spec.primaries.items())), "it is the primary"),))

    def _write_status(self, view: ClusterView) -> None:
        """Write the status if it is outdated. The error of a failed `pulumi up` stays."""
        reporter = self._reporter
        status, not_ready_reason = cluster_status(self._spec, view, reporter.status)
        if not status.failure and (reporter.completed or reporter.has_tolerance_changed(status)):
            reporter.write_status(status, not_ready_reason, "")


def placement_needs_lease(api: Api, env: Environment, state: DesiredCluster, primaries: frozenset[Member]) -> bool:
    """Return whether the majority is at risk, or `FaultTolerant` is outdated. Read-only. Raises KubeError."""
    if not state.is_redundant or (status := read_status(api, env.namespace, env.instance)) is None:
        return False
    pods = read_pod_states(env.discovery(api, state.members, skip_forbidden=True), state.members)
    placement = placement_of(api, pods, known_zones=status.zones)
    may_move = state.protects_majority and len(set(placement.nodes.values())) > 1
    if may_move and placement.critical_domains(primaries):
        return True
    return tolerance_in(status.conditions) != (fault_tolerance(placement, primaries),)


def repair(context: ReconcileContext, state: DesiredCluster, status: InstanceStatus) -> ReconcileResult:
    """Repair the cluster, or check its placement. Raises as `heal`."""
    reporter = ReconcileReporter.begin(context, state, status)
    if context.placement is not None:
        return MajorityGuard(reporter, context.placement).run()
    return heal(ClusterHealer(reporter), reporter)
