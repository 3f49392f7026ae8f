"""The agent's entry point, probes and threads, which are the same for all topologies.

Each part runs in its own thread. The process exits on SIGTERM or when a thread fails.
"""

import os
import sys
import threading
import time

from valkeyctl.agent import connectivity
from valkeyctl.agent.config.stale_reads import StaleReadSwitch
from valkeyctl.agent.config.sync import ConfigSync
from valkeyctl.agent.config.users import initialize_users
from valkeyctl.agent.env import SELF_CHECK_PATH, Environment, read_environment
from valkeyctl.agent.http import AgentHttpServer, probe, wildcard_address
from valkeyctl.agent.log import Log
from valkeyctl.agent.memory.guard import MemoryGuard
from valkeyctl.agent.metrics.collector import metrics_server
from valkeyctl.agent.metrics.exporter import ExporterPasswordSync, exporter_proxy
from valkeyctl.agent.metrics.selfcheck import SelfCheck
from valkeyctl.agent.readiness.eviction import EvictionLabeler
from valkeyctl.agent.readiness.lag import LagMeter
from valkeyctl.agent.readiness.probes import Readiness
from valkeyctl.agent.recovery.empty_restart import EmptyRestartReporter
from valkeyctl.agent.recovery.lost_writes import LostWriteDetector
from valkeyctl.agent.threads import API_HEARTBEAT_S, ShutdownSignal, Threads
from valkeyctl.agent.topology.base import AgentTopology
from valkeyctl.importer import has_bytecode
from valkeyctl.kube.labels import CLUSTER, FAILOVER

# `create_topology` loads those of this Pod, before any thread starts.
lazy from valkeyctl.agent.failover.lease.mode import LeaseFailover
lazy from valkeyctl.agent.failover.manual import ManualMode
lazy from valkeyctl.agent.failover.sentinel.mode import SentinelMode
lazy from valkeyctl.agent.topology.cluster import ClusterAgent
lazy from valkeyctl.agent.topology.replication import ReplicationAgent

HEARTBEAT_S = 10.0
"""Seconds without a heartbeat after which a thread counts as stuck. Threads that use the API server get longer."""
FAILURE_CHECK_S = 1.0
"""Seconds between checks for a failed thread, which ends the process."""
LEASE_RELEASE_S = 2.0
"""Seconds that an exiting agent waits for the reconcile loop to release its Lease.

It does not wait for the other threads, because that would slow down every rollout.
"""


class Agent:
    """The sidecar of one member. It runs the common threads, and an `AgentTopology` adds those of the topology."""

    def __init__(self, environment: Environment, log: Log) -> None:
        """Create and connect the parts. Raises OSError if the port or the shared volume cannot be used."""
        self._environment = environment
        self._log = log
        self._threads = Threads(log)
        self._topology = create_topology(environment, log)
        self._local = self._topology.local
        self._local.monitor.listeners.append(StaleReadSwitch(self._local).on_poll)
        self._empty_restarts = EmptyRestartReporter(self._local)
        self._local.monitor.listeners.append(self._empty_restarts.on_poll)
        self._local.monitor.listeners.append(LostWriteDetector(self._local, self._topology).on_poll)
        self._lag = LagMeter(self._local, self._topology)
        readiness = Readiness(self._local, self._topology.gate, self._lag)
        self._eviction = EvictionLabeler(self._local.with_own_api(), readiness)
        checks = {"/started": readiness.started, "/ready": readiness.ready, "/alive": self._threads.alive}
        probes = {path: probe(check) for path, check in checks.items()}
        routes = {**probes, **self._topology.routes()}
        address = environment.address
        self._self_check = SelfCheck(self._local, self._topology.peers, self._threads, self._topology.mode)
        routes[SELF_CHECK_PATH] = self._self_check.respond
        if "KUBERNETES_SERVICE_HOST" in os.environ:
            routes[connectivity.PATH] = connectivity.connectivity_route(os.environ, environment.agent_port)
            address = wildcard_address(address)
        self._http = AgentHttpServer(address, environment.agent_port, routes, log)

    def run(self) -> bool:
        """Run until SIGTERM or until a thread fails, and return whether none failed. Call it in the main thread."""
        shutdown = ShutdownSignal(self._threads.stopping)
        env = self._environment
        initialize_users(env, self._log)
        self._start_threads()
        cpu_s = round(time.process_time(), 3)
        self._log.info("agent", f"started for {env.member} of {env.instance}", cpu_s=cpu_s, bytecode=has_bytecode())
        while not shutdown.wait(FAILURE_CHECK_S):
            pass
        if not self._threads.failed and (mode := self._topology.mode) is not None:
            mode.before_agent_exit()
        self._threads.stopping.set()
        self._local.monitor.request_poll()
        self._threads.join("leader", LEASE_RELEASE_S)
        return not self._threads.failed

    def _start_threads(self) -> None:
        self._threads.start("monitor", HEARTBEAT_S, self._local.monitor.run)
        self._threads.start("gate", HEARTBEAT_S, self._topology.gate.run)
        self._threads.start("http", HEARTBEAT_S, self._http.run)
        self._threads.start("reserve", HEARTBEAT_S, self._local.reserve.run)
        self._threads.start("memory", HEARTBEAT_S, MemoryGuard(self._topology).run)
        self._threads.start("lag", API_HEARTBEAT_S, self._lag.run)
        if self._environment.may_patch_pods:
            self._threads.start("eviction", API_HEARTBEAT_S, self._eviction.run)
        self._topology.start(self._threads)
        self._threads.start("empty-restart", API_HEARTBEAT_S, self._empty_restarts.run)
        self._threads.start("config", API_HEARTBEAT_S, ConfigSync(self._local.with_own_api(), self._topology.peers).run)
        if (file := self._environment.exporter_password_file) is not None:
            exporter = ExporterPasswordSync(self._environment, file, self._log)
            self._threads.start("exporter", API_HEARTBEAT_S, exporter.run)
        if (proxy := exporter_proxy(self._environment, self._log)) is not None:
            self._threads.start("exporter-proxy", HEARTBEAT_S, proxy.run)
        if (server := metrics_server(self._local, self._topology.gate, self._self_check)) is not None:
            self._threads.start("metrics", HEARTBEAT_S, server.run)


def create_topology(environment: Environment, log: Log) -> AgentTopology:
    """Create the parts of this Pod's topology and failover mode.

    The imports are lazy, so that a Pod loads only the modules that it needs. The server cannot start until Python has
    imported them (ADR 11). Raises OSError if the shared volume cannot be used.
    """
    if environment.architecture == CLUSTER:
        return ClusterAgent(environment, log)
    if environment.architecture == FAILOVER:
        return ReplicationAgent(environment, log, SentinelMode)
    if environment.automatic_failover_s is not None:
        return ReplicationAgent(environment, log, LeaseFailover)
    return ReplicationAgent(environment, log, ManualMode)


def main() -> None:
    """Run the agent. Exit with 0 on SIGTERM, or with 1 if a thread failed, so that the kubelet restarts it."""
    environment = read_environment(os.environ)
    # The server container may run as another user. It shares only the Pod's fsGroup with the agent.
    os.umask(0o007)
    threading.stack_size(512 << 10)
    succeeded = Agent(environment, Log(as_json=environment.json_log)).run()
    sys.stdout.flush()
    os._exit(0 if succeeded else 1)
