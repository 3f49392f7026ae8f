"""Entry point of the agent, and the wiring of a cluster member's agent.

Each part runs in its own thread. The process exits on SIGTERM or when a thread fails. The server's start waits for the
agent, so the reconcile loop and the config sync, which are slow to import, are loaded later.
"""

from __future__ import annotations

import os
import sys
import threading
import time

from valkeyctl.agent import http, peers
from valkeyctl.agent.base import BaseAgent
from valkeyctl.agent.config.files import AppliedConfig
from valkeyctl.agent.datadir import Unreadable
from valkeyctl.agent.env import Environment, Log, read_environment
from valkeyctl.agent.failover.cluster_takeover import Promotion, Upstream
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.monitor import ServerState
from valkeyctl.agent.peers import NotOurs, PeerApi, Peers
from valkeyctl.agent.prestop import ClusterSwitchover, LastCopy, PreStop
from valkeyctl.agent.runtime import Part, Runtime, ShutdownSignal
from valkeyctl.agent.self_report import ClusterStatusReporter
from valkeyctl.agent.startup_gate import StartupGate
from valkeyctl.kube.labels import CLUSTER

SETTINGS_LATER_S = 10.0
"""Seconds by which the config sync starts after the reconcile loop. A new server's settings are already current."""
FAILED_S = 1.0
"""Seconds between checks for a failed thread, which ends the process."""
END_S = 2.0
"""Seconds for the reconcile loop to release its Lease at exit. Other threads are not joined, to keep rollouts fast."""


class Agent(BaseAgent):
    """The agent of a cluster member."""

    def __init__(self, environment: Environment, log: Log) -> None:
        """Create and connect the parts. Raises OSError if the port or the shared volume cannot be used."""
        super().__init__(environment, log)
        files = self.files
        self.upstream = Upstream(AppliedConfig(environment.run), self.watch, self.server_at, self.own_server, log)
        self.holds = self.gate = StartupGate(environment, self.watch, files.rules, self.upstream, log)
        self.telling = ClusterStatusReporter(environment, self.watch, files.tale, lambda: self.gate.held)
        self.letters = PeerApi(environment, files.passwords)
        self.others = self.peers = Peers(environment, self.letters, self.telling.or_nothing, log)
        self.promotion = Promotion(
            self.watch, self.telling, self.peers, log, connect=self.own_server, rules=files.rules
        )
        last_copy = LastCopy(environment, self.watch.look_again, self.api, log)
        self.handover = PreStop(
            IpcChannel(environment.run / "handover"),
            ClusterSwitchover(self.watch, self.server_at, log).to_best,
            log,
            wait=last_copy.wait,
        )
        self.watch.listeners += [self.gate.listen, self.telling.note, self.promotion.note, self._learn_peer_addresses]
        self.web = self.open({peers.PATH: self._handle_peer_request, "/may-end": last_copy.answer})
        # Seed the peer addresses from the previous server's nodes.conf.
        self.peers.read_table(files.node_table())

    def start(self) -> None:
        """Start the threads that the server needs in order to start and stop."""
        start, stopping = self.threads.start, self.threads.stopping
        start("watch", 10.0, lambda beat: self.watch.run(stopping, beat))
        start("gate", 10.0, lambda beat: self.gate.run(self.telling, self.peers, stopping, beat))
        start("upstream", 10.0, lambda beat: self.upstream.run(stopping, beat))
        start("web", 10.0, lambda beat: self.web.run(stopping, beat))
        start("stand-in", 10.0, lambda beat: self.promotion.run(stopping, beat))
        start("handover", 30.0, lambda beat: self.handover.run(stopping, beat))

    def make_leader(self, runtime: Runtime) -> Part:
        """Import and create the reconcile loop of a cluster."""
        from valkeyctl.agent.reconcile.leader import Leader  # noqa: PLC0415

        return Leader(runtime, api=self.api)

    def _learn_peer_addresses(self, state: ServerState) -> None:
        if state.serving:
            self.peers.read_table(state.nodes)

    def _handle_peer_request(self, asked: http.Request) -> http.Response:
        """Handle a peer API request: verify the peer's status and respond with the local one."""
        if asked.method != "POST":
            return http.Response(405, b"tales are told by POST\n", {"Allow": "POST"})
        try:
            peer_status, nonce = self.letters.read_question(asked)
        except NotOurs as error:
            return http.Response(403, f"{error}\n".encode())
        self.promotion.hint(peer_status)
        try:
            local_status = self.telling.fresh_for(peer_status)
        except (OSError, Unreadable) as error:
            return http.Response(503, f"there is nothing to tell: {error}\n".encode())
        return self.letters.answer(peer_status.member, nonce, self.gate.promise(local_status, peer_status))


def agent_of(environment: Environment, log: Log) -> BaseAgent:
    """Create the agent for the instance's topology. Raises OSError if the port or the shared volume cannot be used."""
    if environment.architecture == CLUSTER:
        return Agent(environment, log)
    from valkeyctl.agent.replication.main import ReplicationAgent  # noqa: PLC0415 - unused in a cluster

    return ReplicationAgent(environment, log)


def main() -> None:
    """Run the agent. Exit with 0 on SIGTERM, or with 1 if a thread failed, so that the kubelet restarts it."""
    environment = read_environment(os.environ)
    os.umask(0o077)
    log = Log(as_json=environment.json_log)
    threading.stack_size(512 << 10)
    agent = agent_of(environment, log)
    threads = agent.threads
    shutdown = ShutdownSignal(threads.stopping)
    agent.start()
    cpu_s = round(time.process_time(), 3)
    log.info("agent", f"{environment.member} of {environment.instance} is up", cpu_s=cpu_s)
    settings_at: float | None = None
    while not shutdown.wait(0.1):
        if settings_at is None and agent.parts_are_due():
            agent.start_leader()
            settings_at = time.monotonic() + SETTINGS_LATER_S
        if settings_at is not None and (time.monotonic() >= settings_at or agent.settings_are_due()):
            agent.start_settings()
            break
    while not shutdown.wait(FAILED_S):
        pass
    agent.watch.poke()
    threads.end("leader", END_S)
    sys.stdout.flush()
    os._exit(1 if threads.failed else 0)
