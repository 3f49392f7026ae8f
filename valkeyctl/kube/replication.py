"""Combined observation of a replication group's servers, Sentinels, Lease and EndpointSlices.

The module also connects to the group's Sentinels, and updates the EndpointSlices during a reconcile.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from valkeyctl.dataplane.client import Credentials, Dialer
from valkeyctl.dataplane.model import Directory as MemberDirectory
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.plan import Done, Plan
from valkeyctl.dataplane.replication.conditions import ENDPOINTS, DatasetReport, report, report_sentinels, together
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary, settled_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.dataplane.replication.plan import Action, plan
from valkeyctl.dataplane.sentinel.model import Sentinel, SentinelSpec, SentinelsView
from valkeyctl.dataplane.sentinel.observe import observe as observe_sentinels
from valkeyctl.dataplane.sentinel.plan import plan as plan_sentinels
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, word_of
from valkeyctl.dataplane.sentinel.steps import Action as SentinelAction
from valkeyctl.dataplane.view import Condition, Status
from valkeyctl.kube.client import Api
from valkeyctl.kube.desired_state import Members, SentinelConfig
from valkeyctl.kube.discovery import Directory, SentinelDirectory, SentinelHosts
from valkeyctl.kube.endpointslices import Wanted, filled, slice_path, wanted, write_endpoints
from valkeyctl.kube.errors import ApiConflict, KubeError, SecretMissing, StatusNotBelieved
from valkeyctl.kube.labels import monitored_name, primary_service_name, replicas_service_name, status_name
from valkeyctl.kube.portforward import DIRECT, dialer_for
from valkeyctl.kube.primary_lease import read_primacy
from valkeyctl.kube.secrets import read_credentials

# ----------------------------------------------------------------------------------------------------------------------
# Connections to the Sentinels that monitor a replication group.


def watch_in_status(watch: SentinelConfig | None, namespace: str, instance: str) -> SentinelConfig | None:
    """Validate and return the Sentinel configuration that was read from an instance's status.

    Agents can write the status. A compromised agent could name any Secret in the namespace and a host that the attacker
    controls, and a user with wider permissions would then read that Secret and send it there. So only the Sentinel
    set's own Secret is accepted.

    Raises:
        StatusNotBelieved: The master name, the namespace or a Secret is not the expected one.
    """
    if watch is None:
        return None
    secrets = {
        reference.get("secretName") for reference in (watch.credentials, watch.monitor_as) if reference is not None
    }
    is_own = (watch.name, watch.namespace) == (monitored_name(instance, namespace), namespace)
    if not is_own or secrets - {watch.set_name}:
        raise StatusNotBelieved(
            f"ConfigMap {status_name(instance)} references Sentinels or a Secret that do not belong to the instance",
            where=instance,
            remedy="Find out who modified the ConfigMap, then delete it. `pulumi up` recreates it.",
        )
    return watch


@dataclass(frozen=True)
class SentinelSide:
    """Everything needed to reconcile a group's Sentinels: spec, discovery, dialer and monitoring credentials."""

    watch: SentinelConfig
    spec: SentinelSpec
    directory: MemberDirectory
    dialer: Dialer
    monitor_as: Credentials


def side_of(watch: SentinelConfig, members: Members, api: Api, transport: str, servers: Credentials) -> SentinelSide:
    """Read the Sentinels' credentials, and set up their discovery and dialer.

    `servers` is this program's credentials for the servers. Raises SecretMissing if a Secret is missing, and KubeError
    if a request fails.
    """
    credentials = _sentinel_credentials(watch, api, members.namespace, servers)
    monitor_as = servers if watch.monitor_as is None else read_credentials(api, members.namespace, watch.monitor_as)
    directory: MemberDirectory = SentinelHosts(watch.hosts)
    # Sentinels without a known StatefulSet cannot be port-forwarded, so they must be reachable directly.
    sentinel_transport, leaving = DIRECT, ()
    if watch.set_name:
        directory = pods = SentinelDirectory(api, watch.namespace, watch.set_name, watch.port)
        sentinel_transport, leaving = (
            transport,
            tuple(member for member in pods.there() if member.ordinal >= watch.replicas),
        )
    return SentinelSide(
        watch=watch,
        spec=sentinel_spec(watch, members, monitor_as, leaving),
        directory=directory,
        dialer=dialer_for(sentinel_transport, api, watch.namespace, credentials),
        monitor_as=monitor_as,
    )


def _sentinel_credentials(watch: SentinelConfig, api: Api, namespace: str, servers: Credentials) -> Credentials:
    """Read the credentials for authenticating to the Sentinels and verifying their certificates.

    If their TLS Secret was deleted after `watch` was recorded, use the servers' certificates, which have the same CA.
    """
    try:
        return read_credentials(api, namespace, watch.credentials, "sentinel")
    except SecretMissing:
        if servers.certificates is None or watch.credentials is None or not watch.credentials.get("tls"):
            raise
        credentials = read_credentials(api, namespace, {**watch.credentials, "tls": None}, "sentinel")
        return replace(credentials, certificates=servers.certificates)


def former_side_of(
    watch: SentinelConfig | None, members: Members, api: Api, transport: str, servers: Credentials
) -> SentinelSide | None:
    """Call `side_of` for the Sentinels that previously monitored the group.

    Returns None if there were none, or if they have been deleted, in which case their Secret may be gone too.
    """
    if watch is None or (watch.set_name and not SentinelDirectory(api, watch.namespace, watch.set_name).there()):
        return None
    return side_of(watch, members, api, transport, servers)


def sentinel_spec(
    watch: SentinelConfig, members: Members, monitor_as: Credentials, leaving: tuple[Sentinel, ...] = ()
) -> SentinelSpec:
    """Build the data plane's spec for the Sentinels."""
    return SentinelSpec(
        name=watch.name,
        servers=members.addresses,
        sentinels=watch.replicas,
        quorum=watch.quorum,
        parameters=watch.parameters,
        user=monitor_as.user,
        authenticated=bool(monitor_as.password),
        any_quorum=watch.any_quorum,
        ids=watch.ids,
        leaving=leaving,
    )


# ----------------------------------------------------------------------------------------------------------------------
# Read-only observation of the servers, the Sentinels, the primary Lease and the EndpointSlices.


@dataclass(frozen=True)
class ReplicationObservation:
    """One observation of a replication group, with its report.

    `spec` includes the primary that the Sentinels, the Lease or the status named. `watchers` is the observed state of
    the Sentinels. It and `side` are None without Sentinels.
    """

    spec: ReplicationSpec
    view: ReplicationView
    endpoints: Mapping[Member, Endpoint]
    report: DatasetReport
    watchers: SentinelsView | None = None
    side: SentinelSide | None = None

    @property
    def plan(self) -> Plan[Action]:
        """The next steps for the servers."""
        return plan(self.spec, self.view)

    @property
    def plan_of_sentinels(self) -> Plan[SentinelAction]:
        """The next steps for the Sentinels."""
        if self.side is None or self.watchers is None:
            return Done()
        return plan_sentinels(self.side.spec, self.watchers)


def look_at(
    spec: ReplicationSpec,
    directory: Directory,
    dialer: Dialer,
    *,
    timeout_s: float,
    side: SentinelSide | None = None,
    by_lease: bool = False,
    recorded: int | None = None,
) -> ReplicationObservation:
    """Observe a replication group once. Raises KubeError if an API request fails.

    Args:
        side: The group's Sentinels, if it uses Sentinel failover.
        by_lease: The group uses Lease failover.
        recorded: The ordinal of the last primary according to the status.
    """
    api, namespace, instance = directory.api, directory.namespace, directory.instance
    endpoints = directory()
    view = observe(spec, endpoints, dialer, timeout_s=timeout_s)
    sentinels_view: SentinelsView | None = None
    decided = replace(spec, last_primary=recorded)
    if side is not None:
        sentinels_view = observe_sentinels(
            side.spec, side.directory(), endpoints, side.dialer, dialer, timeout_s=timeout_s
        )
        decided = by_word(spec, word_of(side.spec, sentinels_view.outcomes), recorded)
    elif by_lease:
        lease = read_primacy(api, namespace, instance)
        decided = by_holder(spec, lease.holder.member if lease and lease.holder else None, recorded)
    combined = together(
        report(decided, view),
        None if side is None or sentinels_view is None else report_sentinels(side.spec, sentinels_view),
        endpoints_condition(api, namespace, instance, wanted_endpoints(decided, view, endpoints)),
        formed=spec.formed,
    )
    return ReplicationObservation(decided, view, endpoints, combined, sentinels_view, side)


def by_word(spec: ReplicationSpec, word: ReportedPrimary, recorded: int | None) -> ReplicationSpec:
    """Return the spec with the primary that the Sentinels report, or with `recorded` if they report none."""
    primary = recorded if word.primary is None else word.primary.ordinal
    return replace(spec, decided_elsewhere=word.decides, last_primary=primary)


def by_holder(spec: ReplicationSpec, holder: Member | None, recorded: int | None) -> ReplicationSpec:
    """Return the spec with the Lease holder as the primary, or with `recorded` if the Lease has no holder."""
    if holder is None:
        return replace(spec, last_primary=recorded)
    return replace(spec, decided_elsewhere=True, last_primary=holder.ordinal)


def wanted_endpoints(spec: ReplicationSpec, view: ReplicationView, endpoints: Mapping[Member, Endpoint]) -> Wanted:
    """Return the endpoints that the `-rw` and `-ro` Services should have according to this observation."""
    state = ReplicationState(spec, view)
    primary = decide_primary(state).primary
    if primary is None or primary.member not in endpoints:
        return Wanted()
    in_sync = [
        m for m, node in state.nodes.items() if node is not primary and m in endpoints and state.in_sync(node, primary)
    ]
    return wanted(endpoints[primary.member], [endpoints[member] for member in in_sync])


def endpoints_condition(api: Api, namespace: str, instance: str, desired: Wanted) -> Condition:
    """Return the condition that compares the EndpointSlices with `desired`. Raises KubeError if a request fails."""
    if desired.rw is None:
        return Condition(ENDPOINTS, Status.UNKNOWN, "NoPrimary", "the primary is unknown")
    problems: list[str] = []
    for name, endpoints in (
        (primary_service_name(instance), desired.rw),
        (replicas_service_name(instance), desired.ro),
    ):
        endpoint_slice = api.find(slice_path(namespace, name))
        if endpoint_slice is None:
            problems.append(f"{name} has no EndpointSlice")
        elif filled(endpoint_slice, endpoints or ()) is not None:
            problems.append(
                f"{name} does not point to {', '.join(str(endpoint.member) for endpoint in endpoints or ())}"
            )
    if problems:
        return Condition(ENDPOINTS, Status.FALSE, "EndpointsOutdated", "; ".join(problems))
    return Condition(ENDPOINTS, Status.TRUE, "EndpointsCurrent")


# ----------------------------------------------------------------------------------------------------------------------
# EndpointSlice updates during a reconcile.


@dataclass
class EndpointUpdater:
    """A writer that keeps the EndpointSlices in line with each observation during a reconcile.

    `tell` receives a progress line for each slice that is written and for each failure other than a conflict.
    """

    api: Api
    namespace: str
    instance: str
    tell: Callable[[str], None]
    _written: Wanted | None = None

    def follow(self, spec: ReplicationSpec, view: ReplicationView) -> None:
        """Write the EndpointSlices if the desired endpoints have changed. The next call retries a failed write.

        If a primary is recorded or is elected externally, nothing is written until the primary is settled (see
        `settled_primary`). Otherwise clients could write to a server that is later demoted, and lose those writes.
        """
        primary_known = spec.decided_elsewhere or spec.last_primary is not None
        if primary_known and settled_primary(ReplicationState(spec, view)) is None:
            return
        desired = wanted_endpoints(spec, view, {member: node.endpoint for member, node in view.nodes.items()})
        if desired == self._written:
            return
        try:
            for line in write_endpoints(self.api, self.namespace, self.instance, desired):
                self.tell(f"updated EndpointSlice {line}")
            self._written = desired
        except ApiConflict:
            pass  # A concurrent write. The next observation determines the endpoints again.
        except KubeError as error:
            self.tell(f"cannot update the EndpointSlices: {error}")
