"""The simulated Pods of a `World`: a real `LeaseController` each, with fakes for all that it calls."""

import io
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.unit.agent.failover.lease.servers import PORT, Server, host_of
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.lease.controller import LeaseController
from valkeyctl.agent.failover.lease.fencing import PersistentState, Timing
from valkeyctl.agent.failover.lease.lease_client import LeaseClient
from valkeyctl.agent.failover.lease.peers import PEER_TIMEOUT_S
from valkeyctl.agent.log import Log
from valkeyctl.agent.member_status import LeaseSection, MemberStatus
from valkeyctl.agent.server.state import ServerPhase, ServerState
from valkeyctl.dataplane.connection.wire import Command, Reply
from valkeyctl.dataplane.info import disk_problem
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.placement.tolerance import Placement
from valkeyctl.dataplane.ranking import DataState
from valkeyctl.dataplane.replication.clients import NO_ROUTING
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.api.errors import ApiUnreachableError
from valkeyctl.kube.leases.primary import HolderIdentity
from valkeyctl.kube.records.desired_state import KEY, render_desired_state

if TYPE_CHECKING:
    from tests.unit.agent.failover.lease.world import World

TICK_S = 0.2
POLL_TIMEOUT_S = 0.5
DESIRED_STATE_PATH = "/api/v1/namespaces/n/configmaps/t-declared"
WATCHDOG_S = 0.4
"""Seconds by which the watchdog may act late, in addition to one tick."""


@dataclass
class Link:
    """A simulated connection from the agent of `by` to a server process."""

    world: World
    by: Member
    server: Server

    def __post_init__(self) -> None:
        self._kills = self.server.remote_kills

    def execute(self, *commands: Command) -> list[Reply]:
        """Run commands and return their replies. The agent may freeze before sending and before reading."""
        self.world.pause(self.by)
        self.world.before_command(self.by, commands)
        if not self.server.alive or (self.by != self.server.member and self._kills != self.server.remote_kills):
            raise ConnectionResetError
        if self.server.frozen:
            self.server.inbox.append(commands)
            self.world.pass_time(1.0, frozen=self.by)
            raise TimeoutError
        replies = self.server.execute(commands)
        self.world.check()
        self.world.pause(self.by)
        return replies

    def close(self) -> None:
        """Do nothing: there is no socket to close."""


@dataclass
class Monitor:
    """A simulated server monitor of one agent."""

    world: World
    member: Member
    number: int = 0
    state: ServerState = field(default_factory=lambda: ServerState(0, ServerPhase.DOWN, 0.0, 0.0))

    def refresh(self, timeout_s: float) -> ServerState:  # noqa: ARG002 - the monitor's signature
        server = self.world.servers.get(self.member)
        self.number += 1
        now = self.world.now
        if server is None or not server.alive:
            self.state = ServerState(self.number, ServerPhase.DOWN, now, now)
        elif server.frozen:
            self.state = ServerState(self.number, ServerPhase.UNRESPONSIVE, now, now)
        elif self.member in self.world.loading:
            self.state = ServerState(self.number, ServerPhase.LOADING, now, now)
        else:
            replicas = {m: o for m, o in self.world.servers.items() if o.alive and o.upstream == self.member}
            server.listed = {m: len(o.log) for m, o in replicas.items() if o.linked and not server.fenced}
            min_replicas = self.world.min_replicas
            self.state = ServerState(
                self.number, ServerPhase.SERVING, now, now, info=server.info, min_replicas=min_replicas
            )
        return self.state

    def request_poll(self) -> None:
        """Do nothing: the simulation polls the server on its own schedule."""


@dataclass
class Api:
    """One agent's client of the simulated API server. A write without a response may still be applied, even later."""

    world: World
    by: Member
    clock: Clock
    timeout_s: float = 10.0

    def with_timeout(self, timeout_s: float) -> Api:
        return Api(self.world, self.by, self.clock, timeout_s)

    def find(self, path: str) -> dict[str, Any] | None:
        self.world.waits_for_api(self.by, self.timeout_s)
        if path == DESIRED_STATE_PATH:
            return {"data": {KEY: render_desired_state(self.world.desired_state)}}
        return self.world.lease or None

    def replace(self, _path: str, body: dict[str, Any]) -> dict[str, Any]:
        self.clock.behind_s = 0.0
        if self.world.write_s > self.timeout_s or self.by in self.world.cut_from_api:
            raise ApiUnreachableError("no answer")
        outcome = self.world.waits_for_api(self.by, self.timeout_s, body)
        if outcome == "lost":
            raise ApiUnreachableError("no answer")
        written = self.world.put(body)
        self.world.after_lease_write(self.by)
        if outcome == "slow":
            self.world.wait_in_request(1.5)
        return written


@dataclass
class Clock:
    """One agent's view of the simulated clock. The rest of the world runs while the agent sleeps."""

    world: World
    member: Member
    behind_s: float = 0.0

    def now(self) -> float:
        return self.world.now - self.behind_s

    def sleep(self, _seconds: float) -> None:
        self.world.pass_time(TICK_S, frozen=self.member)


@dataclass
class Peers:
    """The simulated network from the agent of `member` to the other agents and to the servers."""

    world: World
    member: Member

    def query(
        self, own: LeaseSection, members: frozenset[Member], timeout_s: float = PEER_TIMEOUT_S
    ) -> Mapping[Member, LeaseSection]:
        """Exchange `LeaseSection` with the reachable `members`, and return their replies."""
        self.world.pause(self.member)
        replies: dict[Member, LeaseSection] = {}
        for member in sorted(members):
            other = self.world.pods.get(member)
            if other is not None and other.awake and not other.busy and self.world.reaches(self.member, member):
                replies[member] = over_the_wire(other.controller.handle_peer_status(over_the_wire(own)))
        self.world.pause(self.member)
        if self.world.peer_delay_s:
            self.world.pass_time(min(self.world.peer_delay_s, timeout_s), frozen=self.member)
        return replies if self.world.peer_delay_s < timeout_s else {}

    def connect_to(self, member: Member, _timeout_s: float = 0.0) -> Link:
        server = self.world.servers.get(member)
        self.world.before_connecting(self.member)
        self.world.pause(self.member)
        if not self.world.reaches(self.member, member) or (member in self.world.busy and member != self.member):
            self.world.pass_time(0.5, frozen=self.member)
            raise TimeoutError
        if server is None or not server.alive:
            raise ConnectionRefusedError
        return Link(self.world, self.member, server)


@dataclass
class Pod:
    """The Pod of one member: its memory volume, its agent, and the watchdog of its server.

    It serves the controller as the `LocalMember`, the status reporter and the `ReplicationGroup`.
    """

    world: World
    member: Member
    run: Path
    frozen_until: float = 0.0
    dead_until: float = 0.0
    busy: bool = False
    in_request: bool = False
    restart_at: float = float("inf")
    polled_at: float = float("-inf")
    without_lease: bool = False
    lease_failover_disabled: bool = False
    has_source: bool = False
    held: bool = True
    output: io.StringIO = field(default_factory=io.StringIO)

    def __post_init__(self) -> None:
        self.routing = NO_ROUTING
        self.desired = self  # A Pod also stands in for its `DesiredStateCache`.
        self.begin()

    def begin(self) -> None:
        """Start a new agent process on the files that the previous one left."""
        world, persisted = self.world, PersistentState(self.run)
        self.monitor = Monitor(world, self.member)
        self.me = HolderIdentity(self.member, persisted.token)
        self.environment = Environment(pod_name("t", self.member), "n", "t", "", "", self.member, run=self.run)
        self.log = Log(to=self.output)
        local: Any = self
        self.clock = Clock(world, self.member)
        clock: Any = self.clock
        network: Any = Peers(world, self.member)
        self.lease_client = LeaseClient(local, self.me, Timing(world.durations[self.member.ordinal]), clock)
        self.controller = LeaseController(
            local, local, local, network, self.lease_client, persisted=persisted, clock=clock
        )
        self.fence = self.controller.fence
        self.monitor.refresh(0)

    def api(self) -> Api:
        return Api(self.world, self.member, self.clock)

    def connect(self) -> Link:
        return Peers(self.world, self.member).connect_to(self.member)

    def disk_error(self, state: ServerState) -> str:
        return disk_problem(state.fields)

    def endpoint_of(self, member: Member) -> Endpoint:
        return endpoint_of(member)

    @property
    def spec(self) -> ReplicationSpec:
        return self.world.spec

    @property
    def placement(self) -> Placement:
        return Placement(self.world.nodes, self.world.zones)

    @property
    def loaded(self) -> DataState:
        return self.world.loaded(self.member)

    @property
    def awake(self) -> bool:
        """Return whether the HA loop is running. A `without_lease` Pod has no HA loop and no watchdog."""
        return not self.without_lease and self.world.now >= max(self.frozen_until, self.dead_until)

    def tick(self) -> None:
        """Run one tick of the agent's threads, and restart the server container if that is due."""
        world = self.world
        if self.busy or not self.awake:
            return
        server = world.servers.get(self.member)
        if server is None or not server.alive:
            self._restart()
        if world.now - self.polled_at >= (POLL_TIMEOUT_S if self.monitor.state.serving else TICK_S):
            self.monitor.refresh(0)
            self.polled_at = world.now
        self.busy = True
        try:
            self.controller.enforce_deadline()
            if not self.in_request:
                self.busy, self.in_request = False, True
                try:
                    self._step_lease_client()
                finally:
                    self.in_request = False
                if self.busy or not self.awake:
                    return
                self.busy = True
            self.controller.run_pass()
        finally:
            self.busy = False

    def _step_lease_client(self) -> None:
        """Run a slow write when it ends, with the clock set back to its start, so that writes can overlap."""
        client = self.lease_client
        if client.busy:
            is_cut_off = self.member in self.world.cut_from_api
            takes_s = client.timing.write_timeout_s if is_cut_off else self.world.write_s
            if self.world.now < client.tried_at + takes_s:
                return
            self.clock.behind_s = takes_s
        client.step()

    def watchdog(self) -> None:
        """Simulate watchdog.sh: kill a primary whose fence expired, as late as the script could."""
        world, server = self.world, self.world.servers.get(self.member)
        if server is None or not server.alive or self.without_lease:
            return
        role, *until = self.fence._path.read_bytes().decode().split()
        if role == "primary" and world.now * 100 >= int(until[0]) + WATCHDOG_S * 100:
            world.kill_server(self.member)

    def _restart(self) -> None:
        world = self.world
        if world.now < self.restart_at:
            return
        self.restart_at = float("inf")
        self.controller.shutting_down = False
        self.fence.disarm()
        observed = self.lease_client.observed
        holder = observed.lease.holder.member if observed is not None and observed.lease.holder is not None else None
        world.start_server(self.member, holder if holder != self.member else None)


def over_the_wire(status: LeaseSection) -> LeaseSection:
    """Return the Lease section as a peer decodes it."""
    decoded = MemberStatus.decode(MemberStatus(status.member, lease=status).encode()).lease
    assert decoded is not None
    return decoded


@cache
def endpoint_of(member: Member) -> Endpoint:
    """Return the endpoint of the server of `member`."""
    return Endpoint(member, pod_name("t", member), host_of(member), "", PORT)
