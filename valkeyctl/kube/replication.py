"""Combined observation of a replication group's servers, Sentinels, Lease and EndpointSlices."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from valkeyctl.dataplane.client import Credentials, Dialer
from valkeyctl.dataplane.cluster.conditions import Condition, Status
from valkeyctl.dataplane.model import Address, Endpoint, Member, pod_name
from valkeyctl.dataplane.model import Directory as MemberDirectory
from valkeyctl.dataplane.plan import Done, Plan
from valkeyctl.dataplane.replication.conditions import ENDPOINTS, DatasetReport, report, together
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary, settled_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.dataplane.replication.plan import Action, plan
from valkeyctl.dataplane.sentinel.conditions import report as report_sentinels
from valkeyctl.dataplane.sentinel.model import SENTINEL_PORT, Parameters, Sentinel, SentinelSpec, SentinelsView
from valkeyctl.dataplane.sentinel.observe import observe as observe_sentinels
from valkeyctl.dataplane.sentinel.plan import plan as plan_sentinels
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, word_of
from valkeyctl.dataplane.sentinel.steps import Action as SentinelAction
from valkeyctl.kube.client import Api
from valkeyctl.kube.discovery import Directory, SentinelDirectory, SentinelHosts
from valkeyctl.kube.endpointslices import Wanted, filled, slice_path, wanted, write_endpoints
from valkeyctl.kube.errors import ApiConflict, KubeError, SecretMissing, StatusNotBelieved
from valkeyctl.kube.labels import monitored_name, pod_host, primary_service_name, replicas_service_name, status_name
from valkeyctl.kube.portforward import DIRECT, dialer_for
from valkeyctl.kube.primary_lease import read_primacy
from valkeyctl.kube.secrets import read_credentials

# ----------------------------------------------------------------------------------------------------------------------
# The Sentinels that watch a dataset: what is declared of them, and the ways to them.

Reference = Mapping[str, str | None]


@dataclass(frozen=True)
class Watch:
    """What is declared of the Sentinels that watch a dataset under `name`.

    `set_name`: their StatefulSet in `namespace`; None where they are known by `hosts`, `<host>:<port>` each, alone.
    `ids`: their fixed ids, by ordinal. `credentials`: how to sign in at them, `monitor_as`: how they sign in at the
    servers (None: as this program does). `any_quorum`: a quorum of less than a majority is meant. `own`: they belong
    to the instance.
    """

    name: str
    set_name: str | None
    namespace: str
    hosts: tuple[str, ...]
    replicas: int
    quorum: int
    parameters: Parameters = field(default_factory=Parameters)
    port: int = SENTINEL_PORT
    ids: Mapping[int, str] = field(default_factory=dict[int, str])
    credentials: Reference | None = None
    monitor_as: Reference | None = None
    any_quorum: bool = False
    own: bool = True

    @property
    def addresses(self) -> tuple[Address, ...]:
        """Where they listen, by ordinal."""
        return tuple(address_of(told) for told in self.hosts)

    def is_same_set(self, other: Watch | None) -> bool:
        """Whether both are about the same Sentinels and the same name there."""
        mine = (self.name, self.set_name, self.namespace, None if self.set_name else self.hosts)
        return other is not None and mine == (
            other.name,
            other.set_name,
            other.namespace,
            None if other.set_name else other.hosts,
        )


def watch_of(told: Mapping[str, Any] | None, namespace: str) -> Watch | None:
    """The Sentinels that `sentinel` of `PrimaryAssignment` names; `namespace`: the instance's. None where there are
    none. Pure.

    Numbers may come as floats.
    """
    if not told:
        return None
    standard = Parameters()
    return Watch(
        name=str(told["name"]),
        set_name=told.get("set") or None,
        namespace=str(told.get("namespace") or namespace),
        hosts=tuple(str(host) for host in told.get("hosts") or ()),
        replicas=int(told["replicas"]),
        quorum=int(told["quorum"]),
        parameters=Parameters(
            down_after_ms=int(told.get("down_after_ms") or standard.down_after_ms),
            failover_timeout_ms=int(told.get("failover_timeout_ms") or standard.failover_timeout_ms),
            parallel_syncs=int(told.get("parallel_syncs") or standard.parallel_syncs),
        ),
        port=int(told.get("port") or SENTINEL_PORT),
        ids={int(ordinal): str(one) for ordinal, one in (told.get("ids") or {}).items()},
        credentials=told.get("credentials"),
        monitor_as=told.get("monitor_as"),
        any_quorum=bool(told.get("any_quorum")),
        own=told.get("own") is not False,
    )


def watch_in_status(told: Mapping[str, Any] | None, namespace: str, instance: str) -> Watch | None:
    """As `watch_of`, of what the status of an instance tells. Errors: StatusNotBelieved. Pure.

    Its agents may write there, too. Whoever has broken into one could else have any Secret of the namespace read by
    people, who may read them all, and sent to a host of his. So a set is signed in at with its own Secret alone.
    """
    watch = watch_of(told, namespace)
    if watch is None:
        return None
    secrets = {one.get("secretName") for one in (watch.credentials, watch.monitor_as) if one is not None}
    is_own = (watch.name, watch.namespace) == (monitored_name(instance, namespace), namespace)
    if not is_own or secrets - {watch.set_name}:
        raise StatusNotBelieved(
            f"the ConfigMap {status_name(instance)} names Sentinels, or a Secret for them, that aren't the instance's",
            where=instance,
            remedy="Find out who has changed it, and delete it: `pulumi up` writes it anew.",
        )
    return watch


def described(watch: Watch) -> dict[str, Any]:
    """What `watch_of` reads again. Pure."""
    return {
        "name": watch.name,
        "set": watch.set_name,
        "namespace": watch.namespace,
        "hosts": list(watch.hosts),
        "replicas": watch.replicas,
        "quorum": watch.quorum,
        "down_after_ms": watch.parameters.down_after_ms,
        "failover_timeout_ms": watch.parameters.failover_timeout_ms,
        "parallel_syncs": watch.parameters.parallel_syncs,
        "port": watch.port,
        "ids": {str(ordinal): one for ordinal, one in watch.ids.items()},
        "credentials": None if watch.credentials is None else dict(watch.credentials),
        "monitor_as": None if watch.monitor_as is None else dict(watch.monitor_as),
        "any_quorum": watch.any_quorum,
        "own": watch.own,
    }


def address_of(told: str) -> Address:
    """The address of `<host>:<port>`. Pure."""
    host, _, port = told.rpartition(":")
    return Address(host.strip("[]"), int(port))


@dataclass(frozen=True)
class Members:
    """The members of a dataset, by the names under which all others know them."""

    namespace: str
    instance: str
    replicas: int
    port: int

    @property
    def addresses(self) -> Mapping[Member, Address]:
        """The name and the port of each."""
        members = [Member(0, ordinal) for ordinal in range(self.replicas + 1)]
        names = {member: pod_name(self.instance, member) for member in members}
        return {m: Address(pod_host(self.instance, self.namespace, name), self.port) for m, name in names.items()}


@dataclass(frozen=True)
class SentinelSide:
    """The Sentinels that watch a dataset: the ways to them, what is declared of them, what they sign in with."""

    watch: Watch
    spec: SentinelSpec
    directory: MemberDirectory
    dialer: Dialer
    monitor_as: Credentials


def side_of(watch: Watch, members: Members, api: Api, transport: str, servers: Credentials) -> SentinelSide:
    """The ways to Sentinels. `servers`: how this program signs in at the servers.

    Errors: those of the API; SecretMissing.
    """
    at_sentinels = _credentials(watch, api, members.namespace, servers)
    monitor_as = servers if watch.monitor_as is None else read_credentials(api, members.namespace, watch.monitor_as)
    directory: MemberDirectory = SentinelHosts(watch.hosts)
    # Nobody's Pods, as far as is known here: whoever runs this has to reach them.
    way, leaving = DIRECT, ()
    if watch.set_name:
        directory = pods = SentinelDirectory(api, watch.namespace, watch.set_name, watch.port)
        way, leaving = transport, tuple(one for one in pods.there() if one.ordinal >= watch.replicas)
    return SentinelSide(
        watch=watch,
        spec=sentinel_spec(watch, members, monitor_as, leaving),
        directory=directory,
        dialer=dialer_for(way, api, watch.namespace, at_sentinels),
        monitor_as=monitor_as,
    )


def _credentials(watch: Watch, api: Api, namespace: str, servers: Credentials) -> Credentials:
    """How this program signs in at Sentinels, and makes sure of them.

    Where the Secret with the certificates has gone since `watch` was written down, those of the servers do: the
    authority is the same.
    """
    try:
        return read_credentials(api, namespace, watch.credentials, "sentinel")
    except SecretMissing:
        if servers.certificates is None or watch.credentials is None or not watch.credentials.get("tls"):
            raise
        known = read_credentials(api, namespace, {**watch.credentials, "tls": None}, "sentinel")
        return replace(known, certificates=servers.certificates)


def former_side_of(
    watch: Watch | None, members: Members, api: Api, transport: str, servers: Credentials
) -> SentinelSide | None:
    """As `side_of`, of those that watched a dataset until now. None where none did, or where they were deleted since:
    then their Secret may be gone, too.
    """
    if watch is None or (watch.set_name and not SentinelDirectory(api, watch.namespace, watch.set_name).there()):
        return None
    return side_of(watch, members, api, transport, servers)


def sentinel_spec(
    watch: Watch, members: Members, monitor_as: Credentials, leaving: tuple[Sentinel, ...] = ()
) -> SentinelSpec:
    """What is declared to the Sentinels. Pure."""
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
# One look at a dataset as a whole, servers, Sentinels, the Lease and the endpoints, and what it means. Only reads.


@dataclass(frozen=True)
class ReplicationObservation:
    """What was seen. `spec` is the one that was planned with, with what is decided of who the primary is."""

    spec: ReplicationSpec
    view: ReplicationView
    endpoints: Mapping[Member, Endpoint]
    report: DatasetReport
    watchers: SentinelsView | None = None
    side: SentinelSide | None = None

    @property
    def plan(self) -> Plan[Action]:
        """What is to be done at the servers."""
        return plan(self.spec, self.view)

    @property
    def plan_of_sentinels(self) -> Plan[SentinelAction]:
        """What is to be done at the Sentinels."""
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
    """Asks everybody once. `by_lease`: the agents fail over by a Lease. `recorded`: who was the primary last, as the
    status tells. Errors: those of the API.
    """
    api, namespace, instance = directory.api, directory.namespace, directory.instance
    endpoints = directory()
    view = observe(spec, endpoints, dialer, timeout_s=timeout_s)
    watchers: SentinelsView | None = None
    decided = replace(spec, last_primary=recorded)
    if side is not None:
        watchers = observe_sentinels(side.spec, side.directory(), endpoints, side.dialer, dialer, timeout_s=timeout_s)
        decided = by_word(spec, word_of(side.spec, watchers.outcomes), recorded)
    elif by_lease:
        lease = read_primacy(api, namespace, instance)
        decided = by_holder(spec, lease.holder.member if lease and lease.holder else None, recorded)
    found = together(
        report(decided, view),
        None if side is None or watchers is None else report_sentinels(side.spec, watchers),
        endpoints_condition(api, namespace, instance, wanted_endpoints(decided, view, endpoints)),
        formed=spec.formed,
    )
    return ReplicationObservation(decided, view, endpoints, found, watchers, side)


def by_word(spec: ReplicationSpec, word: ReportedPrimary, recorded: int | None) -> ReplicationSpec:
    """The specification where Sentinels decide. Pure."""
    primary = recorded if word.primary is None else word.primary.ordinal
    return replace(spec, decided_elsewhere=word.decides, last_primary=primary)


def by_holder(spec: ReplicationSpec, holder: Member | None, recorded: int | None) -> ReplicationSpec:
    """The specification where the holder of the Lease is the primary, once anybody has held it. Pure."""
    if holder is None:
        return replace(spec, last_primary=recorded)
    return replace(spec, decided_elsewhere=True, last_primary=holder.ordinal)


def wanted_endpoints(spec: ReplicationSpec, view: ReplicationView, endpoints: Mapping[Member, Endpoint]) -> Wanted:
    """Who is to be behind the Services, by this look. Pure."""
    k = ReplicationState(spec, view)
    primary = decide_primary(k).primary
    if primary is None or primary.member not in endpoints:
        return Wanted()
    in_sync = [m for m, node in k.nodes.items() if node is not primary and m in endpoints and k.in_sync(node, primary)]
    return wanted(endpoints[primary.member], [endpoints[member] for member in in_sync])


def endpoints_condition(api: Api, namespace: str, instance: str, what: Wanted) -> Condition:
    """Whether the Services lead to whom they should. Errors: those of the API."""
    if what.rw is None:
        return Condition(ENDPOINTS, Status.UNKNOWN, "NoPrimary", "it isn't known who the primary is")
    wrong: list[str] = []
    for name, endpoints in ((primary_service_name(instance), what.rw), (replicas_service_name(instance), what.ro)):
        known = api.find(slice_path(namespace, name))
        if known is None:
            wrong.append(f"{name} has no EndpointSlice")
        elif filled(known, endpoints or ()) is not None:
            wrong.append(f"{name} doesn't lead to {', '.join(str(one.member) for one in endpoints or ())}")
    if wrong:
        return Condition(ENDPOINTS, Status.FALSE, "NotAsSeen", "; ".join(wrong))
    return Condition(ENDPOINTS, Status.TRUE, "AsSeen")


# ----------------------------------------------------------------------------------------------------------------------
# Leads a dataset's clients to the right members while somebody works on it, by each look that is taken.


@dataclass
class EndpointUpdater:
    """See the module. `tell` takes a line for each slice that was written, and for what couldn't be."""

    api: Api
    namespace: str
    instance: str
    tell: Callable[[str], None]
    _led: Wanted | None = None

    def follow(self, spec: ReplicationSpec, view: ReplicationView) -> None:
        """Write the endpoints, where others are called for than before. What can't be written is at the next look.

        Where it is known who the primary is, or somebody else decides that, nobody is led to another one that later
        looks wouldn't go by: what that one took would be dropped.
        """
        known = spec.decided_elsewhere or spec.last_primary is not None
        if known and settled_primary(ReplicationState(spec, view)) is None:
            return
        what = wanted_endpoints(spec, view, {member: node.endpoint for member, node in view.nodes.items()})
        if what == self._led:
            return
        try:
            for line in write_endpoints(self.api, self.namespace, self.instance, what):
                self.tell(f"clients go to {line}")
            self._led = what
        except ApiConflict:
            pass  # somebody else wrote: the next look tells what is to be there now
        except KubeError as error:
            self.tell(f"clients can't be led: {error}")
