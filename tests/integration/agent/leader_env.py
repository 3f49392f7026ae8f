"""Test environment for the agent's reconcile leader: real servers, a fake API server and a stub monitor."""

import io
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass, field

from tests.dataplane.servers import BUS_PORT, PORT, Fleet, Server
from tests.support.desired_states import cluster_state
from tests.unit.agent.fakes import fake_local
from tests.unit.kube.fake_api import FakeApi
from tests.unit.kube.pod_builders import PODS, SETS, pod, workload
from valkeyctl.agent.env import Environment
from valkeyctl.agent.log import Log
from valkeyctl.agent.reconcile.health import HealthResult, check_cluster
from valkeyctl.agent.reconcile.leader import Leader
from valkeyctl.agent.reconcile.lock import ReconcileLock, ReconcileResult
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.agent.threads import Worker
from valkeyctl.agent.topology.cluster import ClusterReconcilePolicy
from valkeyctl.dataplane.model import ClusterSpec, Member
from valkeyctl.kube.api.client import Api, connect
from valkeyctl.kube.leases.reconcile import ensure_lease
from valkeyctl.kube.records.desired_state import write_desired_state
from valkeyctl.kube.records.status import ensure_status

FIRST = Member(0, 0)
OWNER, PASSWORD = "acme/valkey/prod/sessions", "very-secret-password"
CONFIG_MAPS = "/api/v1/namespaces/valkey/configmaps"
STATUS, DESIRED_STATE = f"{CONFIG_MAPS}/sessions-status", f"{CONFIG_MAPS}/sessions-declared"
LEASE = "/apis/coordination.k8s.io/v1/namespaces/valkey/leases/sessions"


class PodFleet(Fleet):
    """A fleet whose servers announce the DNS names of their Pods."""

    def _fresh(self, member: Member) -> Server:
        server = super()._fresh(member)
        server.host = server.host.replace(".test.svc", ".valkey.svc")
        return server


@dataclass
class StubMonitor:
    """A stub of the agent's server monitor that queries the server on every access."""

    fleet: Fleet
    member: Member
    number: int = 0

    @property
    def state(self) -> ServerState:
        self.number += 1
        now = time.monotonic()
        try:
            with self.fleet.client(self.member) as client:
                client.response_callbacks.clear()
                nodes, cluster = client.execute_command("CLUSTER NODES"), client.execute_command("CLUSTER INFO")
                info = client.execute_command("INFO")
        except Exception:  # noqa: BLE001 - any error means that the server is down
            return ServerState(self.number, ServerPhase.DOWN, now, now)
        return ServerState(self.number, ServerPhase.SERVING, now, now, nodes.encode(), cluster.encode(), info.encode())

    def wait(self, after: int, timeout_s: float) -> ServerState:  # noqa: ARG002 - the monitor's signature
        time.sleep(min(timeout_s, 0.1))
        return self.state


@dataclass
class StubPeers:
    """A stub of the peer API in which no peer responds."""

    unresponsive: frozenset[Member] = frozenset()
    known: dict[Member, str] = field(default_factory=dict[Member, str])

    def update_addresses(self, addresses: Mapping[Member, str]) -> None:
        self.known |= addresses


class Agent:
    """The reconcile leader of one member, with its thread."""

    def __init__(self, env: LeaderEnv, member: Member) -> None:
        server = env.fleet.servers[member]
        self.environment = Environment(
            f"sessions-{member}",
            "valkey",
            "sessions",
            server.address,
            server.host,
            member,
            client_port=PORT,
            bus_port=BUS_PORT,
        )
        self.text, self.peers, self.stopping = io.StringIO(), StubPeers(), threading.Event()
        api = connect(env.fake.kubeconfig, None)
        self.local = fake_local(
            environment=self.environment,
            log=Log(to=self.text),
            monitor=StubMonitor(env.fleet, member),
            password=PASSWORD.encode,
            api=lambda: api,
            with_own_api=lambda: self.local,
        )
        self.worker, self._policy = Worker(self.stopping), ClusterReconcilePolicy(self.environment)
        leader = Leader(self.local, self.peers, self._policy)
        self._thread = threading.Thread(target=leader.run, args=(self.worker,), daemon=True)

    def reconcile_once(self, missing_since: Mapping[Member, float] | None = None) -> ReconcileResult:
        lock = ReconcileLock(self.local, self.peers, self._policy)
        return lock.try_reconcile(self.worker, after_others=True, missing_since=missing_since or {})

    def health(self) -> HealthResult:
        return check_cluster(self.environment, self.local.monitor.state)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self.stopping.set()
        if self._thread.is_alive():
            self._thread.join(timeout=10)
            assert not self._thread.is_alive()

    @property
    def log(self) -> str:
        return self.text.getvalue()


@dataclass
class LeaderEnv:
    """The servers, their Pods and other objects in the fake API server, and the agents created so far."""

    fake: FakeApi
    fleet: Fleet
    agents: list[Agent] = field(default_factory=list[Agent])

    @property
    def api(self) -> Api:
        return connect(self.fake.kubeconfig, None)

    def publish_pods(self) -> None:
        """Write the StatefulSets and a Pod for each running server, and remove the Pods of stopped servers."""
        for shard in range(self.fleet.spec.shards):
            stateful_set = workload(shard)
            stateful_set["metadata"] |= {"uid": f"uid-{shard}", "namespace": "valkey"}
            self.fake.put(f"{SETS}/sessions-s{shard}", stateful_set)
        endpoints = self.fleet.directory()
        for member in self.fleet.spec.members:
            path = f"{PODS}/sessions-{member}"
            if member in endpoints:
                self.fake.put(path, pod(member.shard, member.ordinal, podIP=endpoints[member].address))
            else:
                self.fake.objects.pop(path, None)

    def prepare(self) -> None:
        """Create the Lease and the status ConfigMap, as `Preflight` does before the first Pod."""
        ensure_lease(self.api, "valkey", "sessions", OWNER)
        ensure_status(self.api, "valkey", "sessions", OWNER)

    def publish_state(self, spec: ClusterSpec, *, self_heal: bool = True, paused: bool = False) -> None:
        """Publish the desired state for the agents, as `pulumi up` does."""
        write_desired_state(self.api, "valkey", cluster_state(OWNER, spec, port=PORT, heal=self_heal, paused=paused))

    def agent(self, member: Member = FIRST) -> Agent:
        self.agents.append(Agent(self, member))
        return self.agents[-1]

    @property
    def status(self) -> dict[str, str]:
        return self.fake.objects[STATUS].get("data") or {}

    def events(self) -> list[tuple[str, str, str]]:
        objects = [o for path, o in self.fake.objects.items() if "/events/" in path]
        return [(event["type"], event["reason"], event["message"]) for event in objects]

    def close(self) -> None:
        for agent in self.agents:
            agent.stop()
