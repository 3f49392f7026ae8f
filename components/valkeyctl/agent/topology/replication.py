"""The parts of a replication group's agent. A `FailoverMode` supplies those that depend on the mode."""

from collections.abc import Mapping
from dataclasses import dataclass

from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover import delegated
from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.failover.disk import DiskSwitchover
from valkeyctl.agent.failover.requested import RequestedSwitchover
from valkeyctl.agent.http import Route
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import Log
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.peers.api import PeerApi
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.peers.dns import write_hosts
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.peers.hosts import HostSync
from valkeyctl.agent.reconcile.health import HealthResult, check_replication
from valkeyctl.agent.reconcile.leader import Leader
from valkeyctl.agent.reconcile.lock import ReconcileContext, ReconcilePolicy, ReconcileResult
from valkeyctl.agent.reconcile.routing import ClientRouter
from valkeyctl.agent.recovery.busy import ReplicationBusyGuard
from valkeyctl.agent.recovery.promotions import PromotionRecorder
from valkeyctl.agent.reporter import ReplicationStatusReporter, StatusReporter
from valkeyctl.agent.server.monitor import REPLICATION_POLL
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.shutdown.deleted_pod import DeletedPodShutdown
from valkeyctl.agent.shutdown.prestop import PreStop, ReplicationShutdown
from valkeyctl.agent.source import report as source_report
from valkeyctl.agent.source.loop import SourceLoop
from valkeyctl.agent.startup.gate import StartupGate
from valkeyctl.agent.startup.replication import ReplicationStartPolicy
from valkeyctl.agent.threads import API_HEARTBEAT_S, Threads
from valkeyctl.dataplane.connection.wire import ServerConnection
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.labels import FAILOVER
from valkeyctl.kube.records import delegation
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.status import InstanceStatus, read_status
lazy from valkeyctl.agent.reconcile import heal, replication


@dataclass
class ReplicationReconcilePolicy(ReconcilePolicy):
    """The health check and the reconciler of a replication group. The planners are imported on first use (ADR 11)."""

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
        replication.recreate_endpoints(context, state.as_group)
        reporter = heal.ReconcileReporter.begin(context, state.as_group, status)
        return heal.heal(replication.ReplicationHealer(reporter, self.status, self.group, self.mode), reporter)

    def during_hold(self, local: LocalMember, state: DesiredState) -> None:
        """Let replaced Sentinels monitor the local primary. They start without a monitor, and would not vote."""
        is_monitored = state.architecture == FAILOVER and not self.group.desired.has_source
        if is_monitored and local.monitor.state.is_primary:
            replication.restore_monitors(local, self.group, state.as_group, self.mode.primary)

    def on_desired_state(self, api: Api, state: DesiredState | None) -> None:
        """Cache the desired state, and whether the instance's status reports an empty dataset."""
        self.group.desired.store(state)
        status = read_status(api, self.environment.namespace, self.environment.instance)
        self.group.desired.empty = status is not None and status.empty


class ReplicationAgent:
    """The `AgentTopology` of a replication group's member."""

    def __init__(self, environment: Environment, log: Log, mode_type: type[FailoverMode]) -> None:
        local = LocalMember(environment, log, REPLICATION_POLL)
        self.local = local
        self._peer_api = PeerApi(environment, local.files.passwords)
        self.peers = Peers(environment, self._peer_api, self._local_status, log)
        group = ReplicationGroup(local, self.peers)
        self._group = group
        status = ReplicationStatusReporter(local, group.desired)
        self._status = status
        self.mode = status.mode = mode_type(local, status, group)
        self._router = group.routing = ClientRouter(local, group, self.mode)
        self._source = SourceLoop(local, status, group)
        self._policy = ReplicationStartPolicy(local, status, group, self.mode)
        self.gate = StartupGate(local, self._policy)
        self._shutdown = ReplicationShutdown(local, status, self.mode)
        self._pre_stop = PreStop(local, self._shutdown)
        self._busy = ReplicationBusyGuard(local, status, group, self.mode)
        local.monitor.listeners += [
            self.gate.on_poll,
            self._status.record_poll,
            self._busy.on_poll,
            group.on_poll,
            PromotionRecorder(local, self.mode.primary_silence_s, group).on_poll,
            self.mode.on_poll,
        ]
        if (file := environment.hosts_file) is not None:
            file.touch()
            # Until `HostSync` has the current addresses, the server must not connect to an outdated one.
            # In a new Pod, the file is empty: give the members no address, because DNS may be outdated.
            # After a restart of the agent, the file may be older than DNS: remove the members from it.
            write_hosts(environment, None if file.stat().st_size else {})

    def connect_to_upstream(self) -> ServerConnection:
        """Connect to the primary if it is a member."""
        return self._group.connect_to_upstream()

    def routes(self) -> Mapping[str, Route]:
        """Return the peer API, the report on the source, the switchover and the routes of the failover mode."""
        own: dict[str, Route] = {
            self._peer_api.path: self._peer_api.route(self._status_for),
            source_report.PATH: self._source.handle_request,
            delegation.PROMOTION_PATH: RequestedSwitchover(
                self.local, self.mode, self._group.desired.member_at
            ).respond,
        }
        if not self.mode.changes_roles:
            own[delegation.PATH] = delegated.DelegatedSwitchover(self.local, self._group, self._router).respond
        return {**own, **self.mode.routes()}

    def start(self, threads: Threads) -> None:
        """Start the threads for failover, a busy server, a full disk, the shutdown, the source and reconciles."""
        self.mode.start(threads)
        threads.start("busy", 30.0, self._busy.run)
        threads.start("prestop", 30.0, self._pre_stop.run)
        separate = self.local.with_own_api()
        threads.start("deleted-pod", API_HEARTBEAT_S, DeletedPodShutdown(separate, self._shutdown, self.mode).run)
        if self.mode.is_automatic:
            threads.start("disk", API_HEARTBEAT_S, DiskSwitchover(separate, self.mode).run)
        threads.start("source", 120.0, self._source.run)
        if self.local.environment.hosts_file is not None:
            threads.start("hosts", API_HEARTBEAT_S, HostSync(self.local.with_own_api(), self._group.dns).run)
        policy = ReplicationReconcilePolicy(self.local.environment, self._status, self._group, self.mode, self._router)
        threads.start("routing", API_HEARTBEAT_S, self._router.run)
        threads.start("leader", API_HEARTBEAT_S, Leader(self.local, self.peers, policy).run)

    def _local_status(self) -> MemberStatus:
        return self._status.current_or_placeholder()

    def _status_for(self, peer: MemberStatus) -> MemberStatus:
        return self._policy.status_for(self._status.poll_for(peer), peer)
