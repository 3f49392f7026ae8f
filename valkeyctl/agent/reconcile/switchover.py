"""The switchover with which an agent protects a cluster's majority (ADR 17). Slow to import, so loaded on demand."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace

from valkeyctl.agent.reconcile.cluster import cluster_status
from valkeyctl.agent.reconcile.heal import ReconcileReporter
from valkeyctl.agent.reconcile.lock import Outcome, ReconcileResult
from valkeyctl.agent.reconcile.placement import MAX_PROMOTIONS, PlacementCheck
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.steps import Announce, ClusterSwitchover
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.errors import BlockedError, DeadlineExceededError
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.placement.primaries import majority_switchovers, settled_roles
from valkeyctl.dataplane.reconcile.plan import Done, Steps
from valkeyctl.dataplane.reconcile.steps import Wait
from valkeyctl.dataplane.view import View
from valkeyctl.dataplane.wait import Poll
from valkeyctl.kube.pods.placement import placement_of
from valkeyctl.kube.pods.state import PodState, read_pod_states

SWITCHOVER_TIMEOUT_S = 15.0
"""Seconds allowed for a switchover, until the former primary is in sync again."""
_SETTLE_TIMEOUT_S, _POLL_S = 3.0, 0.3
"""The wait for an observation in which no replica lags, as some do at times under heavy writes."""


class MajorityGuard:
    """One placement check under the reconcile Lease. It repairs nothing else, and makes at most one switchover."""

    def __init__(self, reporter: ReconcileReporter, dialer: Dialer, check: PlacementCheck) -> None:
        self._reporter, self._dialer, self._check = reporter, dialer, check
        self._spec = reporter.state.spec

    def run(self) -> ReconcileResult:
        """Switch over if that is necessary and safe, and update the status. Raises like `heal`."""
        reporter, state = self._reporter, self._reporter.state
        for _ in Poll("the cluster to match the spec", _SETTLE_TIMEOUT_S, _POLL_S):
            reporter.check_interrupted()
            view = observe(self._spec, reporter.endpoints(), self._dialer)
            if roles := settled_roles(replace(self._spec, primaries=state.primaries), view):
                break
        else:
            return ReconcileResult(Outcome.POSTPONED, "the cluster does not match the spec")
        self._write_status(view)
        pods = read_pod_states(reporter.discovery, state.members)
        placement = placement_of(reporter.context.api, pods, known_zones=reporter.status.zones)
        targets = majority_switchovers(roles, placement, state.spread_primaries) if state.protects_majority else []
        if not targets:
            return ReconcileResult(Outcome.UNCHANGED)
        if obstacle := self._obstacle(targets[0], view, pods):
            return ReconcileResult(Outcome.POSTPONED, obstacle)
        if not self._check.admit_promotion(targets[0], time.monotonic()):
            return ReconcileResult(Outcome.POSTPONED, f"{targets[0]} was chosen {MAX_PROMOTIONS} times recently")
        domain, count = placement.critical_domains([Member(*primary) for primary in roles.primaries.items()])[0]
        reporter.announce(f"switching over to {targets[0]}: {domain} has {count} of {len(roles.primaries)} primaries")
        return self._switch_over(targets[0])

    def _obstacle(self, target: Member, view: View, pods: Sequence[PodState]) -> str:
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

    def _plan(self, spec: Spec, view: View) -> ClusterPlan:
        """Plan the switchover only once, because one that fails pauses writes for 5 s, and only while healthy."""
        planned = plan(spec, view)
        if not isinstance(planned, Steps):
            return planned
        was_requested = ClusterSwitchover in self._reporter.completed_types
        may_request = not was_requested and isinstance(plan(self._spec, view), Done)
        allowed = (Announce, ClusterSwitchover) if may_request else Announce
        actions = tuple(step for step in planned.actions if isinstance(step, allowed))
        return Steps(actions, planned.waits or (Wait(Member(*min(spec.primaries.items())), "it is the primary"),))

    def _write_status(self, view: View) -> None:
        """Write the status if it is outdated. The error of a failed `pulumi up` stays."""
        reporter = self._reporter
        status, not_ready_reason = cluster_status(self._spec, view, reporter.status)
        if not status.failure and (reporter.completed or reporter.has_tolerance_changed(status)):
            reporter.write_status(status, not_ready_reason, "")
