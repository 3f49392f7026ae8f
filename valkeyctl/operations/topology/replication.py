"""The replication topologies: a primary with its replicas, its failover mode and its EndpointSlices."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from valkeyctl.dataplane.errors import ValkeyctlError
from valkeyctl.dataplane.reconcile.plan import PlanLine, lines_of
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import SecretMissingError
from valkeyctl.kube.pods.placement import ToleranceCheck
from valkeyctl.kube.records.status import InstanceStatus
from valkeyctl.kube.replication import ReplicationObservation
from valkeyctl.operations.output.engine import Engine
from valkeyctl.operations.pods.zones import are_zone_hints_outdated
from valkeyctl.operations.props import AssignmentInputs
from valkeyctl.operations.rollout.model import ObservedGroup, rollout_pods
from valkeyctl.operations.rollout.plan import preview_rollout
from valkeyctl.operations.rollout.volumes import VolumeReplacer
from valkeyctl.operations.session import kube_client
from valkeyctl.operations.teardown import clear_endpoints, leave_shared_sentinels, recorded_sentinels
from valkeyctl.operations.topology.replication_update import (
    ReplicationUpdater,
    best_replica,
    connect_group,
    connect_sentinels,
    group_outputs,
    observe_group,
    pending_switchover,
)
from valkeyctl.operations.updater import DriftQuery, Observation, UpdateContext, data_loss_blocker


@dataclass(frozen=True)
class ReplicationTopology:
    """The `Topology` of a `replica` or `failover` instance."""

    desired: AssignmentInputs

    def with_desired(self, desired: AssignmentInputs) -> ReplicationTopology:
        """Return the same topology with another desired state."""
        return ReplicationTopology(desired)

    def compare(self, status: InstanceStatus | None, query: DriftQuery) -> Observation:
        """Compare the servers, the Sentinels and the EndpointSlices with the desired state."""
        session = connect_group(self.desired, kube_client(self.desired.ref), status, formed=query.formed)
        sentinels = None
        with suppress(SecretMissingError):  # The update that is being previewed may create the Sentinels.
            sentinels = connect_sentinels(session)
        observed = observe_group(session, sentinels, status, query.timeout_s)
        volumes = VolumeReplacer(session.discovery, self.desired.volumes, temporary=self.desired.temporary_members)
        pod_states = volumes.read_pods(session.spec.members)
        pods = rollout_pods(pod_states, revision=query.revision)
        final_spec = replace(observed.spec, primary=self._final_primary(observed, status))
        adds_replica = self.desired.may_add_replica and query.formed
        rollout = preview_rollout(ObservedGroup(final_spec, observed.view), pods, adds_replica=adds_replica)
        todo = (
            *lines_of(observed.plan),
            *lines_of(observed.sentinel_plan),
            *map(PlanLine, volumes.preview(pod_states)),
        )
        if any(
            item.type == "EndpointsSynced" and item.reason == "EndpointsOutdated" for item in observed.report.conditions
        ):
            todo = (*todo, PlanLine("update the EndpointSlices to match the current roles"))
        elif are_zone_hints_outdated(session, status.zones if status else {}):
            todo = (*todo, PlanLine("update the zone hints of the replicas' EndpointSlice"))
        tolerance = ToleranceCheck(session.api, session.ref.namespace, self.desired)
        return Observation(
            up_to_date=not (todo or rollout) and not any(pod.outdated for pod in pods.values()),
            todo=todo,
            rollout=rollout,
            data_loss=data_loss_blocker(
                lambda allowed: plan(replace(observed.spec, accept_data_loss=allowed), observed.view)
            ),
            outputs=group_outputs(self.desired, observed.report, pod_states, status.promotion_token if status else ""),
            tolerance=tolerance.conditions(observed.report.phase, observed.report.primaries, pod_states),
        )

    def _final_primary(self, observed: ReplicationObservation, status: InstanceStatus | None) -> int | None:
        """Return the ordinal that the next update will make primary, or None if it leaves the primary where it is."""
        if self.desired.source is not None:
            return None
        request = pending_switchover(self.desired, status)
        if self.desired.primary is not None or request is None or status is None or not status.finished:
            return self.desired.primary
        if request.to is not None:
            return request.to
        candidate = best_replica(observed.spec, observed.view)
        return None if candidate is None else candidate.ordinal

    def start_update(self, context: UpdateContext) -> ReplicationUpdater:
        """Open a session, and return the updater of one update."""
        return ReplicationUpdater(self.desired, context)

    def finish_pause(self, api: Api, status: InstanceStatus, engine: Engine) -> InstanceStatus:
        """Remove the group from its shared Sentinels, record the last primary, and empty the EndpointSlices.

        Other Pods may reuse the old addresses, and the Sentinels would then fail over a server of another monitored
        instance. Resuming registers the group with the Sentinels again.
        """
        ref = self.desired.ref
        try:
            leave_shared_sentinels(recorded_sentinels(status, ref), self.desired, api)
        except ValkeyctlError as error:
            engine.warn(f"the Sentinels still monitor {ref.instance}, which is paused: {error}")
        return clear_endpoints(api, ref, status)

    def paused_outputs(self, status: InstanceStatus) -> dict[str, Any]:
        """Return the last known primary."""
        primary = status.primaries.get("s0")
        return {"primary": primary} if primary else {}
