"""The reconciler of a cluster. The flow of a reconcile is in `heal`. Slow to import, so it is loaded on demand."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from valkeyctl.agent.reconcile.heal import ReconcileReporter
from valkeyctl.dataplane.cluster.conditions import report
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.plan import ClusterPlan, plan
from valkeyctl.dataplane.cluster.reconcile import reconcile_cluster
from valkeyctl.dataplane.cluster.slots.layout import coverage_problem, describe_layout
from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.model import Spec
from valkeyctl.dataplane.reconcile.plan import Blocked, Done
from valkeyctl.dataplane.view import Phase, View
from valkeyctl.kube.pods.state import mark_members_without_data
from valkeyctl.kube.records.status import InstanceStatus

CLUSTER_TIMEOUT_S = 90.0
"""Seconds after which a reconcile reports failure and is retried later. A `CLUSTER FORGET` ban lasts a minute."""


class ClusterHealer:
    """The `Healer` of a cluster."""

    _view: View

    def __init__(self, reporter: ReconcileReporter, dialer: Dialer) -> None:
        self._reporter, self._dialer = reporter, dialer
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
        if isinstance(view := getattr(error, "view", None), View):
            self._view = view

    def status(self, *, failed: bool) -> tuple[InstanceStatus, str]:
        """Return the status as observed, which does not depend on `failed`. See `Healer`."""
        del failed
        return cluster_status(self._spec, self._view, self._reporter.status)

    def _plan(self, spec: Spec, view: View) -> ClusterPlan:
        discovery = self._reporter.discovery
        if discovery.forbidden_members:
            # Members that this agent cannot see may be alive and hold data, so never take over from them.
            return plan(replace(spec, takeover_after_s=None), view)
        return plan(spec, mark_members_without_data(spec, view, discovery))


def cluster_status(spec: Spec, view: View, previous: InstanceStatus) -> tuple[InstanceStatus, str]:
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
