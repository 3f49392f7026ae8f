"""The agent's entry point, probes and threads, which are the same for all topologies.

Each part runs in its own thread. The process exits on SIGTERM or when a thread fails. The server's start waits for the
agent, so the parts that use the API server, which are slow to import, are loaded later (see `_needs_api_parts`).
"""

# ruff: noqa: PLC0415 - the entry points of the parts that are imported late
from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, TypeVar

from valkeyctl.agent import connectivity
from valkeyctl.agent.config.users import initialize_users
from valkeyctl.agent.env import SELF_CHECK_PATH, Environment, read_environment
from valkeyctl.agent.http import AgentHttpServer, Request, Response, probe
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import Log
from valkeyctl.agent.metrics.exporter import ExporterPasswordSync
from valkeyctl.agent.peers.desired_state import has_source, read_mounted_state
from valkeyctl.agent.recovery.empty_restart import EmptyRestartReporter
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.startup.gate import StartupGate
from valkeyctl.agent.threads import API_HEARTBEAT_S, ShutdownSignal, Threads, Worker
from valkeyctl.agent.topology.base import AgentTopology
from valkeyctl.kube.labels import CLUSTER, FAILOVER

if TYPE_CHECKING:
    from valkeyctl.agent.metrics.collector import AgentCollector
    from valkeyctl.agent.metrics.selfcheck import SelfCheck

LONG_HOLD_S = 1.0
"""Seconds after which a held start loads the Kubernetes client, because the gate may need new peer addresses."""
NEW_INSTANCE_DELAY_S = 20.0
"""Seconds to defer the slow imports in a new instance, which needs the CPU while `pulumi up` forms it."""
CONFIG_SYNC_DELAY_S = 10.0
"""Seconds by which the config sync starts after the reconcile loop. A new server's settings are already current."""
HEARTBEAT_S = 10.0
"""The heartbeat timeout, in seconds, of the monitor, the startup gate and the HTTP server."""
STARTUP_CHECK_S = 0.1
"""Seconds between checks for parts to start, until the server is serving and the reconcile loop runs."""
FAILURE_CHECK_S = 1.0
"""Seconds between checks for a failed thread, which ends the process."""
LEASE_RELEASE_S = 2.0
"""Seconds for the reconcile loop to release its Lease at exit. Other threads are not joined, to keep rollouts fast."""
DRAINED_S = 30.0
"""Seconds for which a member is not ready after its shard has given up its last slot.

In a scale-in, it must leave the Service before `pulumi up` resets it, which may precede the update of the mounted
desired state. Afterward, a member that remains in that state becomes ready again, or it would block evictions.
"""

Part = TypeVar("Part")


class Readiness:
    """The probes of the local server. They use the latest poll, and send no command."""

    def __init__(self, local: LocalMember, gate: StartupGate) -> None:
        self._local, self._gate = local, gate
        self._disk_error = ""
        self._had_slots_at: float | None = None

    def started(self) -> tuple[bool, str]:
        """Return whether the server responds, even if it is still loading, and the reason."""
        state = self._local.monitor.state
        if state.phase in (ServerPhase.SERVING, ServerPhase.LOADING, ServerPhase.REJECTING):
            return True, f"the server is {state.phase}"
        return False, self._gate.hold_reason or f"the server is {state.phase}"

    def ready(self) -> tuple[bool, str]:
        """Return whether the server can serve clients and counts as a copy of the data, and the reason."""
        state = self._local.monitor.state
        # A drain may evict Pods that are not ready, so a replica stays ready while a failover may need its data.
        is_needed = state.may_be_promoted or self._is_copy_of_source(state)
        reason = ("" if is_needed else state.not_ready_reason or self._drained(state)) or self._write_refusal(state)
        if not reason and not state.is_replica and state.is_unattached_primary(self._local.environment.member_name):
            reason = "is not yet a replica of its shard's primary"
        return not reason, reason or "ready"

    def _drained(self, state: ServerState) -> str:
        """Return a reason if the shard has given up its last slot, and may be leaving the cluster; otherwise ""."""
        if state.shard_has_slots:
            self._had_slots_at = state.at
        elif self._had_slots_at is not None:
            desired = read_mounted_state(self._local.environment)
            is_leaving = desired is not None and self._local.environment.member.shard >= desired.shards
            if is_leaving or state.at - self._had_slots_at < DRAINED_S:
                return "is in a shard that has given up its slots"
        return ""

    def _is_copy_of_source(self, state: ServerState) -> bool:
        """Return whether the server has data of a source that it cannot reach, and that may be lost for good."""
        if state.link_up or not state.has_keys or not state.outside_full_sync:
            return False
        return has_source(self._local.environment, read_mounted_state(self._local.environment))

    def _write_refusal(self, state: ServerState) -> str:
        """Return why the server refuses writes, or "". Changes are logged, since Kubernetes shows no reason."""
        error = self._local.disk_error(state)
        if error != self._disk_error:
            self._disk_error = error
            if error:
                self._local.log.warning("disk", f"failing the readiness probe: the server refuses writes: {error}")
            else:
                self._local.log.info("disk", "disk error cleared: the server accepts writes again")
        return f"refuses writes: {error}" if error else ""


class Agent:
    """The sidecar of one member. What depends on the topology is behind `AgentTopology`."""

    def __init__(self, environment: Environment, log: Log) -> None:
        """Create and connect the parts. Raises OSError if the port or the shared volume cannot be used."""
        self._environment, self._log = environment, log
        self._created_at = time.monotonic()
        self._threads = Threads(log)
        self._topology = create_topology(environment, log)
        self._local = self._topology.local
        self._empty_restarts = EmptyRestartReporter(self._local)
        self._local.monitor.listeners.append(self._empty_restarts.on_poll)
        readiness = Readiness(self._local, self._topology.gate)
        checks = {"/started": readiness.started, "/ready": readiness.ready, "/alive": self._threads.alive}
        probes = {path: probe(check) for path, check in checks.items()}
        routes, address = {**probes, **self._topology.routes()}, environment.address
        self._self_check = created_once(self._create_self_check)
        routes[SELF_CHECK_PATH] = lambda request: self._self_check().respond(request)
        if "KUBERNETES_SERVICE_HOST" in os.environ:
            routes[connectivity.PATH] = connectivity.connectivity_route(os.environ, environment.agent_port)
            # A port-forward connects to the Pod's loopback address.
            address = "::" if ":" in address else "0.0.0.0"  # noqa: S104 - the Pod has its own network namespace
        self._http = AgentHttpServer(address, environment.agent_port, routes, log)

    def run(self) -> bool:
        """Run until SIGTERM or until a thread fails, and return whether none failed. Call it in the main thread."""
        shutdown = ShutdownSignal(self._threads.stopping)
        env = self._environment
        needs_user_sync = not initialize_users(env, self._log)
        self._start_server_parts()
        if (server := metrics_server(self._local, self._topology.gate, self._self_check)) is not None:
            self._threads.start("metrics", HEARTBEAT_S, server.run)
        self._log.info("agent", f"started for {env.member} of {env.instance}", cpu_s=round(time.process_time(), 3))
        config_sync_at: float | None = None
        pause_s = STARTUP_CHECK_S
        while not shutdown.wait(pause_s):
            if config_sync_at is None and (needs_user_sync or self._needs_api_parts()):
                self._topology.start_reconcile(self._threads)
                self._threads.start("empty-restart", API_HEARTBEAT_S, self._empty_restarts.run)
                config_sync_at = time.monotonic() + (0.0 if needs_user_sync else CONFIG_SYNC_DELAY_S)
            if config_sync_at is not None and (time.monotonic() >= config_sync_at or self._appendonly_differs()):
                self._start_config_sync()
                break
            is_settled = config_sync_at is not None and self._local.monitor.state.serving
            pause_s = FAILURE_CHECK_S if is_settled else STARTUP_CHECK_S
        while not shutdown.wait(FAILURE_CHECK_S):
            pass
        if not self._threads.failed and (mode := self._topology.mode) is not None:
            mode.before_agent_exit()
        self._threads.stopping.set()
        self._local.monitor.request_poll()
        self._threads.join("leader", LEASE_RELEASE_S)
        return not self._threads.failed

    def _start_server_parts(self) -> None:
        """Start the threads that the server needs in order to start, fail over and stop."""
        self._threads.start("monitor", HEARTBEAT_S, self._local.monitor.run)
        self._threads.start("gate", HEARTBEAT_S, self._topology.gate.run)
        self._threads.start("http", HEARTBEAT_S, self._http.run)
        self._threads.start("reserve", HEARTBEAT_S, self._local.reserve.run)
        self._threads.start("memory", HEARTBEAT_S, self._guard_memory)
        self._topology.start(self._threads)

    def _guard_memory(self, worker: Worker) -> None:
        """Run the memory guard from the time at which a server first listens."""
        while self._local.monitor.state.phase is ServerPhase.DOWN and not worker.stopping.wait(STARTUP_CHECK_S):
            worker.beat()
        from valkeyctl.agent.memory.guard import MemoryGuard

        MemoryGuard(self._topology).run(worker)

    def _create_self_check(self) -> SelfCheck:
        from valkeyctl.agent.metrics.selfcheck import SelfCheck

        return SelfCheck(self._local, self._topology.peers, self._threads, self._topology.mode)

    def _start_config_sync(self) -> None:
        from valkeyctl.agent.config.sync import ConfigSync

        self._threads.start("config", API_HEARTBEAT_S, ConfigSync(self._local.with_own_api(), self._topology.peers).run)
        if (file := self._environment.exporter_password_file) is not None:
            exporter = ExporterPasswordSync(self._environment, file, self._log)
            self._threads.start("exporter", API_HEARTBEAT_S, exporter.run)

    def _needs_api_parts(self) -> bool:
        """Return whether to import the parts that use the API server.

        They are needed if a start has been held for `LONG_HOLD_S`, or if the server is serving and there may be
        something to reconcile.
        """
        held_since, now = self._topology.gate.held_since, time.monotonic()
        if held_since is not None and now - held_since > LONG_HOLD_S:
            return True
        may_be_formed = self._environment.desired_state_file.exists() or now - self._created_at > NEW_INSTANCE_DELAY_S
        return self._local.monitor.state.serving and may_be_formed

    def _appendonly_differs(self) -> bool:
        """Return whether `appendonly` on the running server differs from the spec.

        That is urgent: until the server writes the configured file (AOF or RDB), a crash loses writes.
        """
        aof_enabled = self._local.monitor.state.fields.get("aof_enabled")
        return aof_enabled is not None and self._local.files.appendonly_differs(aof_enabled=aof_enabled != "0")


def create_topology(environment: Environment, log: Log) -> AgentTopology:
    """Import and create the parts of only this topology and failover mode. Raises OSError for the shared volume."""
    if environment.architecture == CLUSTER:
        from valkeyctl.agent.topology.cluster import ClusterTopology

        return ClusterTopology(environment, log)
    from valkeyctl.agent.topology.replication import ReplicationTopology

    if environment.architecture == FAILOVER:
        from valkeyctl.agent.failover.sentinel.mode import SentinelMode

        return ReplicationTopology(environment, log, SentinelMode)
    if environment.automatic_failover_s is not None:
        from valkeyctl.agent.failover.lease.mode import LeaseFailover

        return ReplicationTopology(environment, log, LeaseFailover)
    from valkeyctl.agent.failover.manual import ManualMode

    return ReplicationTopology(environment, log, ManualMode)


def created_once(create: Callable[[], Part]) -> Callable[[], Part]:
    """Return a function that calls `create` on first use, and returns that result from then on. Thread-safe."""
    cached, lock = cache(create), threading.Lock()

    def get() -> Part:
        with lock:
            return cached()

    return get


def metrics_server(
    local: LocalMember, gate: StartupGate, self_check: Callable[[], SelfCheck]
) -> AgentHttpServer | None:
    """Return a server for the metrics, or None if the port is taken, which must not stop the agent.

    It has its own port and connection limit. The NetworkPolicy can therefore admit scrapers without exposing the peer
    API, and scrapers cannot use up the connections of the kubelet's probes. The first scrape imports prometheus_client,
    so that the server's start does not wait for it.
    """
    environment, log = local.environment, local.log

    @created_once
    def collector() -> AgentCollector:
        from valkeyctl.agent.metrics.collector import AgentCollector, StatusWatch

        return AgentCollector(local, gate, StatusWatch(local), self_check())

    def scrape(request: Request) -> Response:
        return collector().respond(request)

    try:
        return AgentHttpServer(environment.address, environment.metrics_port, {"/metrics": scrape}, log)
    except OSError as error:
        log.warning("metrics", f"cannot serve metrics on port {environment.metrics_port}: {error}")
        return None


def main() -> None:
    """Run the agent. Exit with 0 on SIGTERM, or with 1 if a thread failed, so that the kubelet restarts it."""
    environment = read_environment(os.environ)
    # The server container may run as another user. It shares only the Pod's fsGroup with the agent.
    os.umask(0o007)
    threading.stack_size(512 << 10)
    succeeded = Agent(environment, Log(as_json=environment.json_log)).run()
    sys.stdout.flush()
    os._exit(0 if succeeded else 1)
