"""The `ReconcilePolicy` of each topology. The planners are slow to import, so that waits until the Lease is held."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache, partial
from typing import TYPE_CHECKING

from valkeyctl.agent.env import Environment
from valkeyctl.agent.reconcile.health import HealthResult, check_cluster, check_replication
from valkeyctl.agent.reconcile.lock import ReconcileContext, ReconcilePolicy, ReconcileResult
from valkeyctl.agent.reconcile.routing import ClientRouter
from valkeyctl.agent.reporter import StatusReporter
from valkeyctl.agent.server.state import ServerState
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.status import InstanceStatus, read_status

if TYPE_CHECKING:
    from valkeyctl.agent.failover.base import FailoverMode
    from valkeyctl.agent.peers.group import ReplicationGroup


class ClusterReconcilePolicy(ReconcilePolicy):
    """The health check and the reconciler of a cluster."""

    def __init__(self, environment: Environment) -> None:
        self.labels_own_pod = environment.may_patch_pods
        # The loop sees the same poll repeatedly, and a large node table is slow to check.
        self._check_cluster = lru_cache(maxsize=1)(partial(check_cluster, environment))

    def check_health(self, state: ServerState, members: tuple[Member, ...]) -> HealthResult:
        """Check the local node's view of the cluster."""
        return self._check_cluster(state, members)

    def reconcile(self, context: ReconcileContext, state: DesiredState, status: InstanceStatus) -> ReconcileResult:
        """Repair the cluster, or check its placement."""
        from valkeyctl.agent.reconcile import cluster, heal  # noqa: PLC0415 - valkey-py and the planners

        reporter = heal.ReconcileReporter.begin(context, state, status)
        if context.placement is not None:
            return cluster.MajorityGuard(reporter, context.placement).run()
        return heal.heal(cluster.ClusterHealer(reporter), reporter)


@dataclass
class ReplicationReconcilePolicy(ReconcilePolicy):
    """The health check and the reconciler of a replication group."""

    environment: Environment
    status: StatusReporter
    group: ReplicationGroup
    mode: FailoverMode
    router: ClientRouter
    labels_own_pod = False

    def check_health(self, state: ServerState, members: tuple[Member, ...]) -> HealthResult:
        """Check the local server's replication, and add the problems that the agent's other parts have found."""
        desired = self.group.desired
        return check_replication(
            self.environment,
            state,
            members or desired.members,
            member_at=desired.member_at,
            primary=self.mode.primary,
            announced_host=desired.address_of(self.environment.member).host,
            other_problems=(*self.mode.problems, *self.router.problems),
            has_source=desired.has_source,
        )

    def reconcile(self, context: ReconcileContext, state: DesiredState, status: InstanceStatus) -> ReconcileResult:
        """Recreate deleted EndpointSlices, and repair the group."""
        from valkeyctl.agent.reconcile import heal, replication  # noqa: PLC0415 - valkey-py and the planners

        replication.recreate_endpoints(context, state)
        reporter = heal.ReconcileReporter.begin(context, state, status)
        return heal.heal(replication.ReplicationHealer(reporter, self.status, self.group, self.mode), reporter)

    def on_desired_state(self, api: Api, state: DesiredState | None) -> None:
        """Cache the desired state, and whether the instance's status reports an empty dataset."""
        self.group.desired.store(state)
        status = read_status(api, self.environment.namespace, self.environment.instance)
        self.group.desired.empty = status is not None and status.empty
