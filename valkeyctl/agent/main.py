"""Entry point of the agent, and the wiring of a cluster member's agent."""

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
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.monitor import ServerState
from valkeyctl.agent.peers import NotOurs, PeerApi, Peers
from valkeyctl.agent.prestop import LastCopy, Switchover
from valkeyctl.agent.runtime import Part, Runtime, ShutdownSignal
from valkeyctl.agent.self_report import StatusReporter
from valkeyctl.agent.startup_gate import StartupGate
from valkeyctl.kube.labels import CLUSTER

# The agent's process: makes the parts, runs each in a thread, and ends when it is asked to or when one of them fails.
#
# What is imported here is light, since the server waits for it; the leader and the settings follow once the server
# runs.

SETTINGS_LATER_S = 10.0
"""The settings that the server starts with are fresh, but for the file that it loads; who heals comes first."""
FAILED_S = 1.0
"""How soon it is noticed that a part has failed: the process ends then."""
END_S = 2.0
"""How long who leads has to give the Lease back. Nobody else is waited for: a Pod that is replaced waits for this."""


class Agent(BaseAgent):
    """All parts of one agent of a cluster's, connected."""

    def __init__(self, environment: Environment, log: Log) -> None:
        """Raises OSError when the port or the shared volume can't be used."""
        super().__init__(environment, log)
        files = self.files
        self.upstream = Upstream(AppliedConfig(environment.run), self.watch, self.server_at, self.own_server, log)
        self.holds = self.gate = StartupGate(environment, self.watch, files.rules, self.upstream, log)
        self.telling = StatusReporter(environment, self.watch, files.tale, lambda: self.gate.held)
        self.letters = PeerApi(environment, files.passwords, MemberStatus.decode)
        self.others = self.peers = Peers(environment, self.letters, self.telling.or_nothing, log)
        self.promotion = Promotion(
            self.watch, self.telling, self.peers, log, connect=self.own_server, rules=files.rules
        )
        last_copy = LastCopy(environment, self.watch.look_again, self.api, log)
        self.handover = Switchover(
            IpcChannel(environment.run / "handover"), self.watch, self.server_at, log, last_copy.wait
        )
        self.watch.listeners += [self.gate.listen, self.telling.note, self.promotion.note, self._read_table]
        self.web = self.open({peers.PATH: self._hear, "/may-end": last_copy.answer})
        # What a server that ran here before knew of its peers' addresses.
        self.peers.read_table(files.node_table())

    def start(self) -> None:
        """Start all that the server needs."""
        start, stopping = self.threads.start, self.threads.stopping
        start("watch", 10.0, lambda beat: self.watch.run(stopping, beat))
        start("gate", 10.0, lambda beat: self.gate.run(self.telling, self.peers, stopping, beat))
        start("upstream", 10.0, lambda beat: self.upstream.run(stopping, beat))
        start("web", 10.0, lambda beat: self.web.run(stopping, beat))
        start("stand-in", 10.0, lambda beat: self.promotion.run(stopping, beat))
        start("handover", 30.0, lambda beat: self.handover.run(stopping, beat))

    def make_leader(self, runtime: Runtime) -> Part:
        """See `Body.make_leader`."""
        from valkeyctl.agent.reconcile.leader import Leader  # noqa: PLC0415

        return Leader(runtime, api=self.api)

    def _read_table(self, state: ServerState) -> None:
        if state.serving:
            self.peers.read_table(state.nodes)

    def _hear(self, asked: http.Request) -> http.Response:
        """Another agent tells its tale, and asks for ours."""
        if asked.method != "POST":
            return http.Response(405, b"tales are told by POST\n", {"Allow": "POST"})
        try:
            theirs, nonce = self.letters.read_question(asked)
        except NotOurs as error:
            return http.Response(403, f"{error}\n".encode())
        self.promotion.hint(theirs)
        try:
            own = self.telling.fresh_for(theirs)
        except (OSError, Unreadable) as error:
            return http.Response(503, f"there is nothing to tell: {error}\n".encode())
        return self.letters.answer(theirs.member, nonce, self.gate.promise(own, theirs))


def agent_of(environment: Environment, log: Log) -> BaseAgent:
    """The agent for the architecture of the instance. Raises OSError when the port or the volume can't be used."""
    if environment.architecture == CLUSTER:
        return Agent(environment, log)
    from valkeyctl.agent.replication.main import ReplicationAgent  # noqa: PLC0415 - a cluster's agent has no use for it

    return ReplicationAgent(environment, log)


def main() -> None:
    """Run until SIGTERM: exit code 0. Exit code 1 when a part failed: the kubelet starts the agent again."""
    environment = read_environment(os.environ)
    os.umask(0o077)
    log = Log(as_json=environment.json_log)
    threading.stack_size(512 << 10)
    agent = agent_of(environment, log)
    threads = agent.threads
    asked = ShutdownSignal(threads.stopping)
    agent.start()
    cpu_s = round(time.process_time(), 3)
    log.info("agent", f"{environment.member} of {environment.instance} is up", cpu_s=cpu_s)
    settings_at: float | None = None
    while not asked.wait(0.1):
        if settings_at is None and agent.parts_are_due():
            agent.start_leader()
            settings_at = time.monotonic() + SETTINGS_LATER_S
        if settings_at is not None and (time.monotonic() >= settings_at or agent.settings_are_due()):
            agent.start_settings()
            break
    while not asked.wait(FAILED_S):
        pass
    agent.watch.poke()
    threads.end("leader", END_S)
    sys.stdout.flush()
    os._exit(1 if threads.failed else 0)
