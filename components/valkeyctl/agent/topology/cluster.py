"""The parts of a cluster member's agent."""

from collections.abc import Mapping
from functools import lru_cache, partial

from valkeyctl.agent import http
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.cluster.blocked import ClusterBlockedFence
from valkeyctl.agent.failover.cluster.switchover import ClusterShutdown
from valkeyctl.agent.failover.cluster.takeover import TakeoverLoop
from valkeyctl.agent.failover.cluster.upstream import UpstreamVerifier
from valkeyctl.agent.failover.disk import DiskSwitchover
from valkeyctl.agent.failover.requested import RequestedSwitchover
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import Log
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.peers import enforcement
from valkeyctl.agent.peers.api import PeerApi
from valkeyctl.agent.peers.client import Peers
from valkeyctl.agent.reconcile.health import HealthResult, check_cluster
from valkeyctl.agent.reconcile.leader import Leader
from valkeyctl.agent.reconcile.lock import ReconcileContext, ReconcilePolicy, ReconcileResult
from valkeyctl.agent.recovery.busy import ClusterBusyGuard
from valkeyctl.agent.recovery.promotion_counter import bus_silence_s
from valkeyctl.agent.recovery.promotions import PromotionRecorder
from valkeyctl.agent.reporter import ClusterStatusReporter
from valkeyctl.agent.server import client
from valkeyctl.agent.server.monitor import CLUSTER_POLL
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.shutdown.deleted_pod import DeletedPodShutdown
from valkeyctl.agent.shutdown.prestop import PreStop
from valkeyctl.agent.startup.cluster import ClusterStartPolicy
from valkeyctl.agent.startup.gate import StartupGate
from valkeyctl.agent.threads import API_HEARTBEAT_S, Threads
from valkeyctl.dataplane.model import Member
from valkeyctl.kube.api.client import Api
from valkeyctl.kube.records.delegation import PROMOTION_PATH
from valkeyctl.kube.records.desired_state import DesiredState
from valkeyctl.kube.records.status import InstanceStatus
lazy from valkeyctl.agent.reconcile import cluster


class ClusterReconcilePolicy(ReconcilePolicy):
    """The health check and the reconciler of a cluster. The planners are imported on first use (ADR 11)."""

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self.labels_own_pod = environment.may_patch_pods
        # The loop sees the same poll repeatedly, and a large node table is slow to check.
        self._check_cluster = lru_cache(maxsize=1)(partial(check_cluster, environment))

    def check_health(self, state: ServerState, members: tuple[Member, ...]) -> HealthResult:
        """Check the local node's view of the cluster."""
        return self._check_cluster(state, members)

    def reconcile(self, context: ReconcileContext, state: DesiredState, status: InstanceStatus) -> ReconcileResult:
        """Repair the cluster, or check its placement."""
        return cluster.repair(context, state.as_cluster, status)

    def placement_needs_lease(self, api: Api, state: DesiredState, primaries: frozenset[Member]) -> bool:
        """Return whether the placement of the `primaries` needs a reconcile. See `ReconcilePolicy`."""
        if state.cluster is None:
            return False  # The name now belongs to an instance of another topology.
        return cluster.placement_needs_lease(api, self._environment, state.as_cluster, primaries)


class ClusterAgent:
    """The `AgentTopology` of a cluster member. The cluster bus handles failover, assisted by `TakeoverLoop`."""

    mode = None

    def __init__(self, environment: Environment, log: Log) -> None:
        local = LocalMember(environment, log, CLUSTER_POLL)
        self.local = local
        self._status = ClusterStatusReporter(local)
        self._peer_api = PeerApi(environment, local.files.passwords)
        self.peers = Peers(environment, self._peer_api, self._status.current_or_placeholder, log)
        self._upstream = UpstreamVerifier(local)
        self._policy = ClusterStartPolicy(local, self._status, self.peers, self._upstream)
        self.gate = StartupGate(local, self._policy)
        self._takeover = TakeoverLoop(local, self._status, self.peers)
        self._busy = ClusterBusyGuard(local, self._status, self.peers)
        self._shutdown = ClusterShutdown(local)
        self._pre_stop = PreStop(local, self._shutdown)
        local.monitor.listeners += [
            self.gate.on_poll,
            self._status.record_poll,
            self._takeover.on_poll,
            self._busy.on_poll,
            self._update_peer_addresses,
            PromotionRecorder(local, bus_silence_s).on_poll,
        ]
        # It listens before the peer API does, or a peer would take the refused connection for an enforced policy.
        self._closed_port = enforcement.closed_port_server(environment, log)
        # Seed the peer addresses from the previous server's nodes.conf.
        self.peers.update_from_node_table(local.files.node_table())

    def connect_to_upstream(self) -> client.ServerConnection:
        """Connect to the primary's address in `INFO replication`."""
        info = self.local.monitor.state.fields
        if "master_host" not in info:
            raise ConnectionError("the server is not a replica")
        return self.local.connect_to(info["master_host"], int(info["master_port"]))

    def routes(self) -> Mapping[str, http.Route]:
        """Return the peer API, the test of the NetworkPolicy, and the switchover."""
        return {
            self._peer_api.path: self._peer_api.route(self._status_for),
            enforcement.PATH: enforcement.enforcement_route(self.peers),
            PROMOTION_PATH: RequestedSwitchover(self.local, self._shutdown, self._member_at).respond,
        }

    def start(self, threads: Threads) -> None:
        """Start the threads that handle takeover, a busy server, a full disk, the shutdown and reconciles."""
        threads.start("upstream", 10.0, self._upstream.run)
        threads.start("takeover", 10.0, self._takeover.run)
        threads.start("blocked", 30.0, ClusterBlockedFence(self.local, self._status, self.peers).run)
        threads.start("busy", 30.0, self._busy.run)
        threads.start("prestop", 30.0, self._pre_stop.run)
        threads.start("deleted-pod", API_HEARTBEAT_S, DeletedPodShutdown(self.local, self._shutdown).run)
        threads.start("disk", API_HEARTBEAT_S, DiskSwitchover(self.local, self._shutdown).run)
        policy = ClusterReconcilePolicy(self.local.environment)
        threads.start("leader", API_HEARTBEAT_S, Leader(self.local, self.peers, policy).run)
        if self._closed_port is not None:
            threads.start("closed-port", 30.0, self._closed_port.run)

    def _member_at(self, host: str) -> Member | None:
        return next((member for member, address in self.peers.addresses().items() if address == host), None)

    def _status_for(self, peer: MemberStatus) -> MemberStatus:
        self._takeover.on_peer_status(peer)
        return self._policy.status_for(self._status.poll_for(peer), peer)

    def _update_peer_addresses(self, _state: ServerState) -> None:
        # Read nodes.conf, because with external access `CLUSTER NODES` shows the nodes' external addresses.
        # Read it even while the server is down. A replica may have joined between the last poll and the server's exit,
        # and the startup gate needs that replica's address.
        self.peers.update_from_node_table(self.local.files.node_table())
