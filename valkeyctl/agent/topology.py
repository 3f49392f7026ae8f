"""The parts of the agent that differ between a cluster and a replication group, and their wiring.

The server's start waits for this module. It therefore imports only the failover mode that the Pod uses, and the parts
that use the API server only when `Topology.reconcile_parts` is called.
"""

# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import cached_property, lru_cache, partial
from typing import TYPE_CHECKING, Protocol

from valkeyctl.agent import client, http, peers
from valkeyctl.agent.config.acl import SentinelUserSync
from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.datadir import NodeTableError
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.failover.base import FailoverMode, ManualMode
from valkeyctl.agent.failover.cluster_takeover import TakeoverLoop, UpstreamVerifier
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.metrics.promotions import HELLO_OVERDUE_S, PromotionCounter, bus_silence_s, link_silence_s
from valkeyctl.agent.monitor import (
    CLUSTER_POLL,
    REPLICATION_POLL,
    PollQuery,
    ServerPoller,
    ServerState,
    replication_state,
)
from valkeyctl.agent.peers import InvalidMessageError, PeerApi, Peers, tls_handshake
from valkeyctl.agent.prestop import (
    QUERY_S,
    ClusterShutdown,
    LastCopyGuard,
    PreStop,
    ReplicationShutdown,
    SentinelShutdown,
    TeardownShutdown,
    disable_failover_on_sigterm,
    writes_paused,
)
from valkeyctl.agent.recovery.busy import BusyServerGuard, cluster_copy, has_group_copy
from valkeyctl.agent.recovery.reserve import ReservedConnection
from valkeyctl.agent.runtime import DesiredStateCache, Loop, Part, PeerAddressBook, Runtime, Threads
from valkeyctl.agent.self_report import ClusterStatusReporter, ReplicationStatusReporter, ServerFiles
from valkeyctl.agent.source import report as source_report
from valkeyctl.agent.source.loop import SourceLoop
from valkeyctl.agent.startup_gate import ClusterStartPolicy, ReplicationStartPolicy, StartupGate
from valkeyctl.dataplane.info import disk_problem
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.ranking import AOF_KINDS
from valkeyctl.dataplane.replication.model import SOURCE_REPLICA, ReplicationSpec
from valkeyctl.kube.labels import CLUSTER, FAILOVER, REPLICA

if TYPE_CHECKING:
    from valkeyctl.agent.failover.lease.runner import LeaseFailover
    from valkeyctl.agent.failover.sentinel import SentinelMode
    from valkeyctl.agent.reconcile.health import HealthResult
    from valkeyctl.agent.reconcile.leader import ReconcileContext, ReconcileHooks, ReconcileResult
    from valkeyctl.agent.reconcile.replication import SentinelReconciler
    from valkeyctl.agent.reconcile.routing import ClientRouter
    from valkeyctl.agent.source.follower import SourceFollower
    from valkeyctl.kube.api.client import Api
    from valkeyctl.kube.records.desired_state import DesiredState

SERVER_TIMEOUT_S = 2.0
PEER_TIMEOUT_S = 0.5

# ----------------------------------------------------------------------------------------------------------------------
# What all topologies share.


class LocalMember:
    """The local server's monitor and files, and the connections that the agent's parts use."""

    def __init__(self, environment: Environment, log: Log, query: PollQuery) -> None:
        """Create the monitor, which polls the local server with `query`, without starting it."""
        self._environment = environment
        self.files = ServerFiles(environment)
        self.monitor = ServerPoller(*environment.local_server, self.files.passwords, log, query)
        self.reserve = ReservedConnection(self.monitor, self.open)

    def password(self) -> bytes:
        """Return the password with which to authenticate to the servers as `_operator`."""
        return self.files.passwords()[0]

    def connect(self) -> client.ServerConnection:
        """Return an authenticated connection to the local server, even at `maxclients`. Raises OSError."""
        return self.reserve.connect()

    def open(self) -> client.ServerConnection:
        """Return a new authenticated connection to the local server, which the caller may keep. Raises OSError."""
        return client.connect_authenticated(*self._environment.local_server, self.files.passwords(), SERVER_TIMEOUT_S)

    def connect_to(self, address: str, port: int) -> client.ServerConnection:
        """Return an authenticated connection to another server of the instance. Raises OSError."""
        passwords = self.files.passwords()
        return client.connect_authenticated(
            address, port, passwords, SERVER_TIMEOUT_S, tls=tls_handshake(self._environment)
        )

    def disk_error(self, state: ServerState) -> str:
        """Return the disk error for which the local server refuses writes in `state`, or "" if there is none."""
        # The RDB settings are in a file, so read them only if INFO reports an error.
        return disk_problem(state.fields) and disk_problem(
            state.fields, include_rdb=self.files.stops_writes_on_save_error()
        )

    def api(self) -> Api:
        """Return the Kubernetes API client, which is created on first use. Raises KubeError."""
        return self._api

    @cached_property
    def _api(self) -> Api:
        from valkeyctl.kube.api.client import connect

        return connect(None, None)


class AgentTopology(Protocol):
    """The topology-specific parts of an agent."""

    local: LocalMember
    gate: StartupGate

    @property
    def peers(self) -> PeerAddressBook:
        """Return the addresses of the other members' agents."""
        ...

    def connect_to_upstream(self) -> client.ServerConnection:
        """Return an authenticated connection to the member that the local server replicates. Raises OSError."""
        ...

    def routes(self) -> Mapping[str, http.Route]:
        """Return the HTTP routes other than the probes, by path."""
        ...

    def start(self, threads: Threads) -> None:
        """Start the threads that handle failover and the preStop hook."""
        ...

    def reconcile_parts(self, runtime: Runtime) -> Mapping[str, Part]:
        """Import and create the parts that reconcile through the API server, by thread name."""
        ...


def create_topology(environment: Environment, log: Log) -> AgentTopology:
    """Create the parts for the instance's topology. Raises OSError if the shared volume cannot be used."""
    return (ClusterAgentTopology if environment.architecture == CLUSTER else ReplicationAgentTopology)(environment, log)


def _peer_route(peer_api: PeerApi, status_for: Callable[[MemberStatus], MemberStatus]) -> http.Route:
    """Return the peer API route, which verifies a peer's status and responds with `status_for(that status)`."""

    def route(request: http.Request) -> http.Response:
        if request.method != "POST":
            return http.Response(405, b"method not allowed: use POST\n", {"Allow": "POST"})
        try:
            peer_status, nonce = peer_api.verify_request(request)
        except InvalidMessageError as error:
            return http.Response(403, f"{error}\n".encode())
        try:
            local_status = status_for(peer_status)
        except (OSError, NodeTableError) as error:
            return http.Response(503, f"cannot read the member's status: {error}\n".encode())
        return peer_api.build_response(peer_status.member, nonce, local_status)

    return route


# ----------------------------------------------------------------------------------------------------------------------
# The `cluster` topology.


class ClusterAgentTopology:
    """The `Topology` of a cluster member. The cluster bus handles failover, assisted by `TakeoverLoop`."""

    def __init__(self, environment: Environment, log: Log) -> None:
        self.local = local = LocalMember(environment, log, CLUSTER_POLL)
        monitor, files = local.monitor, local.files
        self._status = ClusterStatusReporter(environment, monitor, files.status_on_disk, lambda: self.gate.held)
        self._peer_api = PeerApi(environment, files.passwords)
        self.peers = Peers(environment, self._peer_api, self._status.current_or_placeholder, log)
        self._upstream = UpstreamVerifier(AppliedConfig(environment.run), monitor, local.connect_to, local.connect, log)
        self._policy = ClusterStartPolicy(
            environment, self._status, self.peers, files.startup_rules, self._upstream, log=log
        )
        self.gate: StartupGate = StartupGate(environment, monitor, self._policy, log)
        self._promotion = TakeoverLoop(
            monitor, self._status, self.peers, log, connect=local.connect, timeouts=files.startup_rules
        )
        self._busy = BusyServerGuard(monitor, local.connect, self._other_copy, environment.run, log)
        teardown = TeardownShutdown(environment, local.api, partial(disable_failover_on_sigterm, local.connect), log)
        self._pre_stop = PreStop(
            IpcChannel(environment.run / "prestop"),
            ClusterShutdown(monitor, local.connect, local.connect_to, log).to_best_replica,
            log,
            teardown=teardown.prepare,
            wait=LastCopyGuard(environment, monitor.refresh, local.api, log).wait,
        )
        monitor.listeners += [
            self.gate.on_poll,
            self._status.record_poll,
            self._promotion.on_poll,
            self._busy.on_poll,
            self._update_peer_addresses,
            PromotionCounter(bus_silence_s).on_poll,
        ]
        # Seed the peer addresses from the previous server's nodes.conf.
        self.peers.update_from_node_table(files.node_table())

    def connect_to_upstream(self) -> client.ServerConnection:
        """Connect to the primary's address in `INFO replication`."""
        info = self.local.monitor.state.fields
        if "master_host" not in info:
            raise ConnectionError("the server is not a replica")
        return self.local.connect_to(info["master_host"], int(info["master_port"]))

    def routes(self) -> Mapping[str, http.Route]:
        """Return the peer API."""
        return {peers.PATH: _peer_route(self._peer_api, self._status_for)}

    def start(self, threads: Threads) -> None:
        """Start the threads that handle takeover, a busy server and the preStop hook."""
        threads.start_loop("upstream", 10.0, self._upstream.run)
        threads.start_loop("takeover", 10.0, self._promotion.run)
        threads.start_loop("busy", 30.0, self._busy.run)
        threads.start_loop("prestop", 30.0, self._pre_stop.run)

    def reconcile_parts(self, runtime: Runtime) -> Mapping[str, Part]:
        """Import and create the reconcile loop."""
        from valkeyctl.agent.reconcile.leader import Leader

        return {"leader": Leader(runtime, self.local.api, cluster_hooks(runtime.environment))}

    def _status_for(self, peer: MemberStatus) -> MemberStatus:
        self._promotion.on_peer_status(peer)
        return self._policy.status_for(self._status.poll_for(peer), peer, self.gate.failsafe)

    def _other_copy(self) -> Member | None:
        me = self._status.current_or_placeholder()
        members = (node.member for node in (*me.owners, *me.shard_replicas) if node.member is not None)
        in_shard = [member for member in members if member.shard == me.member.shard]
        return cluster_copy(me, self.peers.query(in_shard, PEER_TIMEOUT_S))

    def _update_peer_addresses(self, _state: ServerState) -> None:
        # Not from `CLUSTER NODES`, which shows the external address of a node that announces one. Also while the server
        # is down: it may have met its replica after the last poll, and the startup gate must reach that replica.
        self.peers.update_from_node_table(self.local.files.node_table())


def cluster_hooks(environment: Environment) -> ReconcileHooks:
    """Return the reconcile hooks of a cluster. The planner is imported only once the Lease is held."""
    from valkeyctl.agent.reconcile.health import check_cluster
    from valkeyctl.agent.reconcile.leader import ReconcileHooks

    def heal_cluster(context: ReconcileContext) -> ReconcileResult:
        from valkeyctl.agent.reconcile.heal import ClusterHealer, heal

        return heal(context, ClusterHealer)

    # The loop sees the same poll repeatedly, and a large node table is slow to check.
    check_health = lru_cache(maxsize=1)(partial(check_cluster, environment))
    return ReconcileHooks(check_health, heal_cluster, labels_own_pod=environment.may_patch_pods)


# ----------------------------------------------------------------------------------------------------------------------
# The `replica` and `failover` topologies.


class ReplicationAgentTopology:
    """The `Topology` of a replication group's member, with manual, Lease or Sentinel failover."""

    def __init__(self, environment: Environment, log: Log) -> None:
        self._environment, self._log = environment, log
        self.local = local = LocalMember(environment, log, REPLICATION_POLL)
        monitor = local.monitor
        self._last_upstream: Member | None = None
        self._router: ClientRouter | None = None
        self._peer_api = PeerApi(environment, local.files.passwords)
        self.peers = Peers(environment, self._peer_api, self._local_status, log)
        self._desired = DesiredStateCache(environment, self.peers.addresses)
        self._status = ReplicationStatusReporter(
            environment,
            monitor,
            local.files.data,
            held=lambda: self.gate.held,
            primary=lambda: self._mode.primary,
            member_at=self._desired.member_at,
        )
        self._switchover = ReplicationShutdown(
            monitor, local.connect, self._connect_to_member, self._desired.member_at, log
        )
        self._sentinel_mode = self._create_sentinel_mode() if environment.architecture == FAILOVER else None
        lease_s = environment.automatic_failover_s if environment.architecture == REPLICA else None
        self._lease_mode = None if lease_s is None else self._create_lease_mode(lease_s)
        self._mode: FailoverMode = (
            self._sentinel_mode
            or self._lease_mode
            or ManualMode(
                lambda: self._desired.current, lambda: self._last_upstream is not None, self._switchover.to_best_replica
            )
        )
        may_follow = environment.architecture == REPLICA and environment.member == SOURCE_REPLICA
        self._source = SourceLoop(self._desired, self._create_source_follower) if may_follow else None
        self._policy = ReplicationStartPolicy(environment, self._mode, self._status, self.peers, self._desired, log=log)
        self.gate: StartupGate = StartupGate(environment, monitor, self._policy, log)
        self._pre_stop = PreStop(
            IpcChannel(environment.run / "prestop"),
            self._switch_over,
            log,
            teardown=TeardownShutdown(environment, local.api, self._prepare_teardown, log).prepare,
            wait=LastCopyGuard(environment, monitor.refresh, local.api, log).wait,
            before=self._before_switchover,
            after=self._after_switchover,
        )
        self._busy = BusyServerGuard(monitor, local.connect, self._other_copy, environment.run, log)
        monitor.listeners += [
            self.gate.on_poll,
            self._status.record_poll,
            self._busy.on_poll,
            self._track_role,
            PromotionCounter(self._primary_silence_s).on_poll,
        ]
        if self._lease_mode is not None:
            monitor.listeners.append(self._lease_mode.on_poll)

    def connect_to_upstream(self) -> client.ServerConnection:
        """Connect to the primary if it is a member. A source outside the instance must not get the password."""
        if (upstream := self._last_upstream) is None:
            raise ConnectionError("the server replicates no member")
        endpoint = self._endpoint_of(upstream)
        return self.local.connect_to(endpoint.address or endpoint.host, endpoint.port)

    def routes(self) -> Mapping[str, http.Route]:
        """Return the peer API, including the routes of Lease failover, and the report on the source."""
        lease_routes = {} if self._lease_mode is None else self._lease_mode.paths
        source_routes = {} if self._source is None else {source_report.PATH: self._source.handle_request}
        return {peers.PATH: _peer_route(self._peer_api, self._status_for), **lease_routes, **source_routes}

    def start(self, threads: Threads) -> None:
        """Start the threads that handle failover, a busy server, the preStop hook, the source and the ACL user."""
        env, local = self._environment, self.local
        loops: dict[str, Loop] = {
            "failover": self._mode.run,
            "busy": self._busy.run,
            "prestop": self._pre_stop.run,
        }
        if self._sentinel_mode is not None:
            loops["sentinel-user"] = SentinelUserSync(
                env, local.connect, self._sentinel_mode.finish_rotation, self._log
            ).run
        for name, loop in loops.items():
            threads.start_loop(name, 30.0, loop)
        if self._source is not None:
            threads.start_loop("source", 120.0, self._source.run)

    def reconcile_parts(self, runtime: Runtime) -> Mapping[str, Part]:
        """Import and create the client routing loop and the reconcile loop."""
        from valkeyctl.agent.reconcile.leader import Leader, ReconcileHooks
        from valkeyctl.agent.reconcile.routing import ClientRouter

        self._router = ClientRouter(
            runtime, self._desired, self.peers, self.local.api, self._mode, connect=self.local.connect
        )
        hooks = ReconcileHooks(
            self._check_health, self._heal, labels_own_pod=False, on_desired_state=self._update_cache
        )
        return {"routing": self._router, "leader": Leader(runtime, self.local.api, hooks)}

    def _create_source_follower(self) -> SourceFollower:
        from valkeyctl.agent.source.follower import SourceFollower

        local = self.local
        return SourceFollower(
            self._environment, self._log, self._desired, monitor=local.monitor, connect=local.connect, api=local.api
        )

    # The failover modes.

    def _create_sentinel_mode(self) -> SentinelMode:
        from valkeyctl.agent.failover.sentinel import SentinelMode, SentinelModeDeps

        env, monitor = self._environment, self.local.monitor
        through_sentinels = SentinelShutdown(
            monitor,
            self._desired.member_at,
            self._log,
            reconcile=self._switch_over_through_sentinels,
            reported_primary=lambda: self._desired.member_at(mode.query().certain_host),
        )

        def switch_over(deadline: float) -> str:
            """Bypass Sentinels that no longer monitor the group, so that a teardown does not register it again."""
            return (through_sentinels if mode.is_authoritative else self._switchover).to_best_replica(deadline)

        parts = SentinelModeDeps(env, monitor, self._status, self.peers, self._desired, self._log, self.local.connect)
        mode = SentinelMode(parts, switch_over)
        return mode

    def _switch_over_through_sentinels(self, target: Member, timeout_s: float, check: Callable[[], None]) -> None:
        from valkeyctl.kube.records.desired_state import read_desired_state

        if self._desired.current is None:
            # The mount lags by a minute after a first `pulumi up`.
            env = self._environment
            self._desired.store(read_desired_state(self.local.api().with_timeout(QUERY_S), env.namespace, env.instance))
        state = self._desired.current
        if state is not None:
            self._sentinel_reconciler.reconcile(
                state,
                self._endpoints,
                wanted=target,
                deadline_s=timeout_s,
                progress=lambda _: None,
                check_interrupted=check,
            )

    def _endpoints(self) -> dict[Member, Endpoint]:
        """Return the endpoints of the members in the spec whose IP address is known."""
        endpoints = map(self._endpoint_of, self._desired.members)
        return {endpoint.member: endpoint for endpoint in endpoints if endpoint.address}

    def _endpoint_of(self, member: Member) -> Endpoint:
        """Return a member's endpoint: the host name for servers, and the IP address, if known, for agents."""
        env = self._environment
        address = env.address if member == env.member else self.peers.addresses().get(member, "")
        return Endpoint(member, pod_name(env.instance, member), env.host_of(member), address, env.client_port)

    @cached_property
    def _sentinel_reconciler(self) -> SentinelReconciler:
        from valkeyctl.agent.reconcile.replication import SentinelReconciler

        return SentinelReconciler(self._environment, self.local.password, lambda: self._mode.primary)

    def _create_lease_mode(self, duration_s: float) -> LeaseFailover:
        from valkeyctl.agent.failover.lease.runner import LeaseFailover

        env, local = self._environment, self.local

        def spec() -> ReplicationSpec | None:
            state = self._desired.current
            if state is None:
                return None
            return ReplicationSpec(
                env.instance,
                state.replicas,
                primary=state.primary,
                formed=state.formed,
                persistent=state.persistent,
                empty=self._desired.empty,
            )

        def is_disabled() -> bool:
            state = self._desired.current
            return state is not None and (state.automatic_failover_s is None or state.architecture != REPLICA)

        return LeaseFailover(
            env,
            self._log,
            duration_s=int(duration_s),
            watch=local.monitor,
            held=lambda: self.gate.held,
            connect=local.connect,
            passwords=local.files.passwords,
            addresses=self.peers.addresses,
            endpoint_of=self._endpoint_of,
            spec=spec,
            failover_disabled=is_disabled,
            disk_problem=local.disk_error,
            loaded=lambda: self._status.loaded,
            api=local.api,
            on_change=local.monitor.request_poll,
        )

    # The local status and the preStop hook.

    def _local_status(self) -> MemberStatus:
        return self._status.current_or_placeholder()

    def _status_for(self, peer: MemberStatus) -> MemberStatus:
        return self._policy.status_for(self._status.poll_for(peer), peer)

    def _other_copy(self) -> Member | None:
        """Return the primary according to the failover mode, if that is another member which has the local data.

        Without automatic failover, nothing records the successor of a primary, so it may be any other member.
        """
        was_replica = self._last_upstream is not None
        if isinstance(self._mode, ManualMode):
            possible = [self._last_upstream] if was_replica else self._desired.others
        else:
            possible = [self._refresh_primary()]
        statuses = self.peers.query([member for member in possible if member is not None], PEER_TIMEOUT_S)
        me = self._local_status()
        return next((m for m, peer in statuses.items() if has_group_copy(me, peer, was_replica=was_replica)), None)

    def _track_role(self, state: ServerState) -> None:
        live = replication_state(state)
        if live is not None:
            upstream = live.upstream
            self._last_upstream = None if upstream is None else self._desired.member_at(upstream.host)

    def _primary_silence_s(self, state: ServerState) -> float:
        if self._lease_mode is not None:
            return self._lease_mode.renewal_overdue_s
        return (
            link_silence_s(state) if self._sentinel_mode is None else link_silence_s(state, overdue_s=HELLO_OVERDUE_S)
        )

    def _connect_to_member(self, member: Member) -> client.ServerConnection:
        address = self.peers.addresses().get(member)
        if address is None:
            raise ConnectionError(f"the address of {member} is unknown")
        return self.local.connect_to(address, self._environment.client_port)

    def _before_switchover(self) -> None:
        self._status.stopping = True

    def _prepare_teardown(self) -> None:
        self._status.stopping = True
        self._mode.prepare_shutdown()

    def _switch_over(self, deadline: float) -> str:
        if writes_paused(self.local.connect):
            self._mode.prepare_shutdown()
            return "switchover skipped: CLIENT PAUSE is in effect because all members are about to stop"
        return self._mode.switch_over(deadline)

    def _after_switchover(self) -> None:
        if self._router is not None:
            self._router.route_to_new_primary()

    # The reconcile hooks.

    def _check_health(self, state: ServerState, members: Collection[Member]) -> HealthResult:
        from valkeyctl.agent.reconcile.health import check_replication

        parts = (self._sentinel_mode, self._router, self._source)
        return check_replication(
            self._environment,
            state,
            members or self._desired.members,
            member_at=self._desired.member_at,
            primary=self._mode.primary,
            announced_host=self._desired.address_of(self._environment.member).host,
            other_problems=[problem for part in parts if part is not None for problem in part.problems],
            has_source=self._desired.has_source,
        )

    def _update_cache(self, api: Api, state: DesiredState | None) -> None:
        from valkeyctl.kube.records.status import read_status

        self._desired.store(state)
        status = read_status(api, self._environment.namespace, self._environment.instance)
        self._desired.empty = status is not None and status.empty

    def _heal(self, context: ReconcileContext) -> ReconcileResult:
        from valkeyctl.agent.reconcile.replication import FailoverHooks, heal_replication

        sentinel_mode, has_lease = self._sentinel_mode, self._lease_mode is not None
        hooks = FailoverHooks(
            primary=lambda: self._mode.primary,
            refresh_primary=self._refresh_primary,
            selects_primary=lambda: has_lease if sentinel_mode is None else sentinel_mode.is_authoritative,
            changes_roles=has_lease,
            unfenced=isinstance(self._mode, ManualMode),
            required_offsets=self._required_offsets,
            sentinels=None if sentinel_mode is None else self._sentinel_reconciler,
        )
        return heal_replication(context, hooks)

    def _refresh_primary(self) -> Member | None:
        if self._sentinel_mode is not None and self._sentinel_mode.query().failing_over:
            return None
        return self._mode.primary

    def _required_offsets(self) -> Mapping[str, int]:
        statuses = (self._local_status(), *self.peers.query(self._desired.others, PEER_TIMEOUT_S).values())
        return {
            status.data.replication_id: status.data.offset or 0 for status in statuses if status.data.kind in AOF_KINDS
        }
