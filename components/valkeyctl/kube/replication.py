"""Combined observation of a replication group's servers, Sentinels, Lease and EndpointSlices.

The module also updates the EndpointSlices during a reconcile.
"""

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from valkeyctl.dataplane.connection.client import Dialer
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.plan import Done, Plan
from valkeyctl.dataplane.replication.conditions import ENDPOINTS, GroupReport, combine_reports, report
from valkeyctl.dataplane.replication.election import decide_primary, settled_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.state import ReplicationState
from valkeyctl.dataplane.replication.steps import Action
from valkeyctl.dataplane.sentinel.conditions import report_sentinels
from valkeyctl.dataplane.sentinel.model import SentinelsView
from valkeyctl.dataplane.sentinel.plan import plan as plan_sentinels
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, SentinelState, primary_reported_by
from valkeyctl.dataplane.sentinel.steps import Action as SentinelAction
from valkeyctl.dataplane.view import Absent, Condition, Status
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.api.errors import ApiConflictError, ApiNotFoundError, KubeError
from valkeyctl.kube.endpointslices import (
    DesiredEndpoints,
    changed_slices,
    desired_endpoints,
    read_endpoints,
    write_endpoints,
)
from valkeyctl.kube.labels import primary_service_name, replicas_service_name
from valkeyctl.kube.leases.primary import read_primary_lease
from valkeyctl.kube.pods.discovery import MemberDiscovery

if TYPE_CHECKING:  # It imports the port-forward, which agents cannot load.
    from valkeyctl.kube.sentinels import SentinelAccess


@dataclass(frozen=True)
class ReplicationObservation:
    """One observation of a replication group, with its report.

    `spec` includes the primary that the Sentinels, the Lease or the status named. `sentinels` is the observed state of
    the Sentinels, or None if the group has none.
    """

    spec: ReplicationSpec
    view: ReplicationView
    report: GroupReport
    sentinels: SentinelState | None = None

    @property
    def plan(self) -> Plan[Action]:
        """The next steps for the servers."""
        return plan(self.spec, self.view)

    @property
    def has_outdated_endpoints(self) -> bool:
        """Whether the EndpointSlices differ from the observed roles."""
        return any(item.type == ENDPOINTS and item.status is Status.FALSE for item in self.report.conditions)

    @property
    def sentinel_plan(self) -> Plan[SentinelAction]:
        """The next steps for the Sentinels."""
        return Done() if self.sentinels is None else plan_sentinels(self.sentinels.spec, self.sentinels.view)


def observe_replication_group(
    spec: ReplicationSpec,
    discovery: MemberDiscovery,
    dialer: Dialer,
    *,
    timeout_s: float,
    sentinel_access: SentinelAccess | None = None,
    uses_lease: bool = False,
    recorded: int | None = None,
) -> ReplicationObservation:
    """Observe a replication group once. Raises KubeError if an API request fails.

    Args:
        sentinel_access: The group's Sentinels, if it uses Sentinel failover.
        uses_lease: The group uses Lease failover.
        recorded: The ordinal of the last primary according to the status.
    """
    api = discovery.api
    namespace = discovery.namespace
    instance = discovery.instance
    endpoints = discovery()
    with ThreadPoolExecutor(max_workers=1) as pool:
        servers = pool.submit(observe, spec, endpoints, dialer, timeout_s=timeout_s)
        sentinel_outcomes = {} if sentinel_access is None else sentinel_access.observe(timeout_s)
    view = servers.result()
    decided = replace(spec, last_primary=recorded)
    sentinels = None
    if sentinel_access is not None:
        monitored = {member: view.outcomes.get(member, Absent(member)) for member in sentinel_access.spec.servers}
        sentinels = SentinelState(sentinel_access.spec, SentinelsView(sentinel_outcomes, monitored))
        decided = with_sentinel_primary(spec, primary_reported_by(sentinels.spec, sentinels.view.outcomes), recorded)
    elif uses_lease:
        lease = read_primary_lease(api, namespace, instance)
        decided = with_lease_holder(spec, lease.holder.member if lease and lease.holder else None, recorded)
    combined = combine_reports(
        report(decided, view),
        None if sentinels is None else report_sentinels(sentinels.spec, sentinels.view),
        endpoints_condition(api, namespace, instance, desired_endpoints_of(decided, view, endpoints)),
        formed=spec.formed,
    )
    return ReplicationObservation(decided, view, combined, sentinels)


def with_sentinel_primary(spec: ReplicationSpec, reported: ReportedPrimary, recorded: int | None) -> ReplicationSpec:
    """Return the spec with the primary that the Sentinels report, or with `recorded` if they report none."""
    primary = recorded if reported.primary is None else reported.primary.ordinal
    return replace(spec, external_election=reported.authoritative, last_primary=primary)


def with_lease_holder(spec: ReplicationSpec, holder: Member | None, recorded: int | None) -> ReplicationSpec:
    """Return the spec with the Lease holder as the primary, or with `recorded` if the Lease has no holder."""
    if holder is None:
        return replace(spec, last_primary=recorded)
    return replace(spec, external_election=True, last_primary=holder.ordinal)


def desired_endpoints_of(
    spec: ReplicationSpec, view: ReplicationView, endpoints: Mapping[Member, Endpoint]
) -> DesiredEndpoints:
    """Return the endpoints that the `-rw` and `-ro` Services should have according to this observation."""
    state = ReplicationState(spec, view)
    primary = decide_primary(state).primary
    if primary is None or primary.member not in endpoints:
        return DesiredEndpoints()
    in_sync = [
        m for m, node in state.nodes.items() if node is not primary and m in endpoints and state.in_sync(node, primary)
    ]
    return desired_endpoints(endpoints[primary.member], [endpoints[member] for member in in_sync])


def endpoints_condition(api: Api, namespace: str, instance: str, desired: DesiredEndpoints) -> Condition:
    """Return the condition that compares the EndpointSlices with `desired`. Raises KubeError if a request fails."""
    if desired.rw is None:
        return Condition(ENDPOINTS, Status.UNKNOWN, "NoPrimary", "the primary is unknown")
    try:
        current = read_endpoints(api, namespace, instance)
    except ApiNotFoundError:
        problems = [f"{replicas_service_name(instance)} has no EndpointSlice"]
    else:
        services = {primary_service_name(instance): desired.rw, replicas_service_name(instance): desired.ro or ()}
        problems = [
            f"{name} does not point to {', '.join(str(endpoint.member) for endpoint in endpoints)}"
            for name, endpoints in services.items()
            if changed_slices(current, name, endpoints)
        ]
    if problems:
        return Condition(ENDPOINTS, Status.FALSE, "EndpointsOutdated", "; ".join(problems))
    return Condition(ENDPOINTS, Status.TRUE, "EndpointsCurrent")


@dataclass
class EndpointUpdater:
    """A writer that keeps the EndpointSlices in line with each observation during a reconcile.

    `operation` receives a progress line for each slice that is written and for each failure other than a conflict.
    `zones` has the zones of the nodes, as `Endpoint.with_zone` takes them.
    """

    api: Api
    namespace: str
    instance: str
    operation: Operation
    zones: Mapping[str, str] = field(default_factory=dict[str, str])
    _written: DesiredEndpoints | None = None

    def update(self, spec: ReplicationSpec, view: ReplicationView) -> None:
        """Write the EndpointSlices if the desired endpoints have changed. The next call retries a failed write.

        If a primary is recorded or is elected externally, nothing is written until the primary is settled (see
        `settled_primary`). Otherwise clients could write to a server that is later demoted, and lose those writes.
        """
        primary_known = spec.external_election or spec.last_primary is not None
        if primary_known and settled_primary(ReplicationState(spec, view)) is None:
            return
        endpoints = {member: node.endpoint.with_zone(self.zones) for member, node in view.nodes.items()}
        desired = desired_endpoints_of(spec, view, endpoints)
        if desired == self._written:
            return
        try:
            for line in write_endpoints(self.api, self.namespace, self.instance, desired):
                self.operation.progress(f"updated EndpointSlice {line}")
            self._written = desired
        except ApiConflictError:
            pass  # A concurrent write. The next observation determines the endpoints again.
        except KubeError as error:
            self.operation.progress(f"cannot update the EndpointSlices: {error}")
