"""A minimal agent that runs only `LeaseFailover`, with a startup gate, the server monitor and the HTTP server.

The rest of the agent (member status, healing, EndpointSlices, settings) is tested elsewhere. Run this module with a
Pod's environment plus `TEST_KUBECONFIG` and `TEST_MEMBERS` (`s0-0=<agent address>=<server address>,...`).
"""

from __future__ import annotations

import os
import signal
import time
from functools import partial
from types import SimpleNamespace
from typing import Any

from valkeyctl.agent.dns import DnsCache
from valkeyctl.agent.env import Environment, read_environment
from valkeyctl.agent.failover.base import StartAs
from valkeyctl.agent.failover.lease.mode import LeaseFailover
from valkeyctl.agent.http import AgentHttpServer, probe
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import Log
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.server import client
from valkeyctl.agent.server.monitor import REPLICATION_POLL, ServerPoller
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Threads, Worker
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.ranking import DataState
from valkeyctl.dataplane.replication.clients import NO_ROUTING
from valkeyctl.dataplane.replication.model import NO_PRIMARY, ReplicationSpec
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.api.client import Api, connect


class Gate:
    """A minimal startup gate, which starts the server as a replica on request and serves preStop switchovers."""

    def __init__(self, environment: Environment, monitor: ServerPoller, group: ReplicationGroup) -> None:
        self.environment, self.monitor, self.group = environment, monitor, group
        self.loaded = DataState()
        self.start_ipc = IpcChannel(environment.run / "start")
        self.prestop_ipc = IpcChannel(environment.run / "prestop")
        self.permitted, self.server_seen = bool(self.start_ipc.answered_token()), False

    @property
    def held(self) -> bool:
        return not self.permitted

    def on_poll(self, state: ServerState) -> None:
        if state.phase is not ServerPhase.DOWN:
            self.server_seen = True
        elif self.server_seen:
            self.server_seen = self.permitted = False
            self.start_ipc.revoke()
            self.start_ipc.wake_agent()

    def run(self, failover: LeaseFailover, worker: Worker) -> None:
        while worker.keep_running():
            token = self.start_ipc.pending_token()
            if token and self.monitor.state.phase is not ServerPhase.DOWN:
                self.monitor.request_poll()
                self.start_ipc.wait(0.02)
            elif token:
                self.permitted = False
                decision = failover.start_as(MemberStatus(self.environment.member, role=Role.REPLICA), {}, 0.0)
                assert isinstance(decision, StartAs)
                at = NO_PRIMARY if decision.replica_of is None else self.group.endpoint_of(decision.replica_of)
                text = (self.environment.config / "valkey.conf").read_text()
                (self.environment.run / "valkey.conf").write_text(f"{text}\nreplicaof {at.host} {at.port}\n")
                self.permitted = True
                self.start_ipc.answer(token)
                self.monitor.request_poll()
            else:
                if self.permitted and self.monitor.state.phase is ServerPhase.DOWN:
                    self.start_ipc.wake_script()
                self.start_ipc.wait(0.5)

    def serve_prestop(self, failover: LeaseFailover, worker: Worker) -> None:
        while worker.keep_running():
            if token := self.prestop_ipc.pending_token():
                self.prestop_ipc.answer(token, failover.switch_over(time.monotonic() + 10.0))
            self.prestop_ipc.wait(0.5)


def main() -> None:
    environment, log = read_environment(os.environ), Log()
    entries = [entry.split("=") for entry in os.environ["TEST_MEMBERS"].split(",")]
    agents = {Member(0, int(name.rpartition("-")[2])): at for name, at, _ in entries}
    members = {Member(0, int(name.rpartition("-")[2])): at for name, _, at in entries}
    spec = ReplicationSpec(environment.instance, len(members) - 1, formed="TEST_FORMED" in os.environ)
    password = environment.secret.read_bytes()
    threads = Threads(log)
    signal.signal(signal.SIGTERM, lambda _number, _frame: threads.stopping.set())

    def endpoint_of(member: Member) -> Endpoint:
        address = members[member]
        return Endpoint(member, pod_name(environment.instance, member), address, address, environment.client_port)

    def api() -> Api:
        return connect(os.environ["TEST_KUBECONFIG"], None)

    monitor = ServerPoller(environment.address, environment.client_port, lambda: (password,), log, REPLICATION_POLL)
    local: Any = SimpleNamespace(
        environment=environment,
        log=log,
        monitor=monitor,
        files=SimpleNamespace(passwords=lambda: (password,)),
        connect=lambda: client.connect_authenticated(environment.address, environment.client_port, (password,), 1.0),
        disk_error=lambda _state: "",
        api=api,
    )
    local.await_server_start = partial(LocalMember.await_server_start, local)
    group: Any = SimpleNamespace(
        spec=spec,
        dns=DnsCache(),
        routing=NO_ROUTING,
        lease_failover_disabled=False,
        desired=SimpleNamespace(has_source=False),
        endpoint_of=endpoint_of,
        peers=SimpleNamespace(addresses=lambda: agents),
    )
    gate: Any = Gate(environment, monitor, group)
    failover = LeaseFailover(local, gate, group)
    monitor.listeners += [gate.on_poll, failover.on_poll]
    paths = {
        "/alive": probe(threads.alive),
        "/started": probe(lambda: (monitor.state.serving, "")),
        **failover.routes(),
    }
    http_server = AgentHttpServer(environment.address, environment.agent_port, paths, log)
    threads.start("monitor", 10.0, monitor.run)
    threads.start("gate", 10.0, partial(gate.run, failover))
    threads.start("prestop", 30.0, partial(gate.serve_prestop, failover))
    threads.start("http", 10.0, http_server.run)
    failover.start(threads)
    threads.stopping.wait()
    threads.join("failover", 1.0)
    os._exit(1 if threads.failed else 0)


if __name__ == "__main__":
    main()
