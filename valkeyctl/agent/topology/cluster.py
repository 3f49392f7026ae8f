"""The parts of a cluster member's agent."""

# ruff: noqa: PLC0415

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache, partial
from typing import TYPE_CHECKING

from valkeyctl.agent import http
from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.cluster.takeover import TakeoverLoop
from valkeyctl.agent.failover.cluster.upstream import UpstreamVerifier
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import Log
from valkeyctl.agent.metrics.promotions import PromotionCounter, bus_silence_s
from valkeyctl.agent.peers.api import PeerApi
from valkeyctl.agent.peers.client import PEER_TIMEOUT_S, Peers
from valkeyctl.agent.recovery.busy import BusyServerGuard, cluster_copy
from valkeyctl.agent.runtime import Part, Runtime
from valkeyctl.agent.server import client
from valkeyctl.agent.server.monitor import CLUSTER_POLL
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.shutdown.cluster import ClusterShutdown, disable_failover_on_sigterm
from valkeyctl.agent.shutdown.last_copy import LastCopyGuard
from valkeyctl.agent.shutdown.prestop import PreStop
from valkeyctl.agent.shutdown.teardown import TeardownShutdown
from valkeyctl.agent.startup.cluster import ClusterStartPolicy
from valkeyctl.agent.startup.gate import StartupGate
from valkeyctl.agent.status.cluster import ClusterStatusReporter
from valkeyctl.agent.status.member import MemberStatus
from valkeyctl.agent.threads import Threads
from valkeyctl.dataplane.model import Member

if TYPE_CHECKING:
    from valkeyctl.agent.reconcile.lock import ReconcileContext, ReconcileHooks, ReconcileResult


class ClusterTopology:
    """The `AgentTopology` of a cluster member. The cluster bus handles failover, assisted by `TakeoverLoop`."""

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
        return {self._peer_api.path: self._peer_api.route(self._status_for)}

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
    from valkeyctl.agent.reconcile.lock import ReconcileHooks

    def heal_cluster(context: ReconcileContext) -> ReconcileResult:
        from valkeyctl.agent.reconcile.cluster import ClusterHealer
        from valkeyctl.agent.reconcile.heal import heal

        return heal(context, ClusterHealer)

    # The loop sees the same poll repeatedly, and a large node table is slow to check.
    check_health = lru_cache(maxsize=1)(partial(check_cluster, environment))
    return ReconcileHooks(check_health, heal_cluster, labels_own_pod=environment.may_patch_pods)
