"""Wiring of the agent of a replication group's member."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING

from valkeyctl.agent import client, http, peers
from valkeyctl.agent.base import PART_BEAT_S, BaseAgent
from valkeyctl.agent.datadir import Unreadable
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.failover.base import FailoverMode, ManualMode
from valkeyctl.agent.failover.lease.runner import LeaseFailover
from valkeyctl.agent.failover.sentinel import Parts, SentinelMode
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.monitor import ServerState
from valkeyctl.agent.peers import NotOurs, PeerApi, Peers
from valkeyctl.agent.prestop import LastCopy
from valkeyctl.agent.replication.acl import ReplicationUserSync, SentinelUserSync
from valkeyctl.agent.replication.desired_state import DesiredStateCache
from valkeyctl.agent.replication.member_status import (
    DATASET_LOOK,
    ReplicationMemberStatus,
    ReplicationStatusReporter,
    of_dataset,
)
from valkeyctl.agent.replication.prestop import PreStop, ReplicationSwitchover, SentinelSwitchover, holds_writes
from valkeyctl.agent.replication.startup_gate import GateContext, ReplicationStartupGate
from valkeyctl.agent.runtime import Part, Runtime
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.labels import FAILOVER, REPLICA

if TYPE_CHECKING:
    from valkeyctl.agent.replication.heal import Watchers
    from valkeyctl.agent.replication.routing import Clients

# ----------------------------------------------------------------------------------------------------------------------
# A dataset whose members fail over by a Lease: what its arbiter needs of the other parts of the agent.


def make_primacy(agent: ReplicationAgent, duration_s: float) -> LeaseFailover:
    """The arbiter of this agent. Raises OSError where the shared volume can't be used."""
    place = agent.environment

    def endpoint_of(member: Member) -> Endpoint:
        """Servers know each other by name; an agent goes to the address, where it knows that."""
        address = place.address if member == place.member else agent.peers.addresses().get(member, "")
        return Endpoint(member, pod_name(place.instance, member), place.host_of(member), address, place.client_port)

    def declared() -> ReplicationSpec | None:
        state = agent.known.declared
        if state is None:
            return None
        return ReplicationSpec(
            place.instance,
            state.replicas,
            primary=state.primary,
            formed=state.formed,
            persistent=state.persistent,
            empty=agent.known.empty,
        )

    def stands_still() -> bool:
        state = agent.known.declared
        return state is not None and (state.automatic_failover_s is None or state.architecture != REPLICA)

    return LeaseFailover(
        place,
        agent.log,
        duration_s=int(duration_s),
        watch=agent.watch,
        held=lambda: agent.gate.held,
        connect=agent.own_server,
        passwords=agent.files.passwords,
        addresses=agent.peers.addresses,
        endpoint_of=endpoint_of,
        declared=declared,
        stands_still=stands_still,
        disk_trouble=agent.disk_trouble,
        loaded=lambda: agent.telling.loaded,
        api=agent.api,
        on_change=agent.watch.poke,
    )


# ----------------------------------------------------------------------------------------------------------------------
# All parts of one agent of a dataset's, connected.


class ReplicationAgent(BaseAgent):
    """See the module."""

    def __init__(self, environment: Environment, log: Log) -> None:
        """Raises OSError when the port or the shared volume can't be used."""
        super().__init__(environment, log, DATASET_LOOK)
        self._followed = False
        self._seen: Callable[[], tuple[str, ...]] = tuple
        self._clients: Clients | None = None
        self.holds = self.gate = ReplicationStartupGate(environment, self.watch, log)
        self.letters = PeerApi(environment, self.files.passwords, ReplicationMemberStatus.decode)
        self.others = self.peers = Peers(environment, self.letters, self._own_tale, log)
        self.known = DesiredStateCache(environment, self.peers.addresses)
        self.telling = ReplicationStatusReporter(
            environment,
            self.watch,
            self.files.data,
            held=lambda: self.gate.held,
            primary=lambda: self.decider.primary,
            member_at=self.known.member_at,
        )
        self.hand_over = ReplicationSwitchover(self.watch, self.own_server, self._server_of, self.known.member_at, log)
        self.decider: FailoverMode = self._make_decider()
        self.pre_stop = PreStop(
            IpcChannel(environment.run / "handover"),
            self._hand_role_over,
            log,
            wait=LastCopy(environment, self.watch.look_again, self.api, log).wait,
            before=self._about_to_stop,
            after=self._handed_over,
        )
        self.watch.listeners += [self.gate.listen, self.telling.note, self._note_role]
        paths = {peers.PATH: self._hear}
        if isinstance(self.decider, LeaseFailover):
            self.watch.listeners.append(self.decider.listen)
            paths = {**paths, **self.decider.paths}
        self.web = self.open(paths)

    def start(self) -> None:
        """Start all that the server needs."""
        start, stopping = self.threads.start, self.threads.stopping
        court = GateContext(self.decider, self.telling, self.peers, lambda: self.known.others)
        start("watch", 10.0, lambda beat: self.watch.run(stopping, beat))
        start("gate", 10.0, lambda beat: self.gate.run(court, stopping, beat))
        start("web", 10.0, lambda beat: self.web.run(stopping, beat))
        start("decider", 30.0, lambda beat: self.decider.run(stopping, beat))
        start("handover", 30.0, lambda beat: self.pre_stop.run(stopping, beat))
        introducing = ReplicationUserSync(self.environment, self.watch, self.known.member_at, self.server_at, self.log)
        start("introducing", 30.0, lambda beat: introducing.run(stopping, beat))
        if isinstance(self.decider, SentinelMode):
            admitting = SentinelUserSync(self.environment, self.own_server, self.decider.all_answer, self.log)
            start("admitting", 30.0, lambda beat: admitting.run(stopping, beat))

    def make_leader(self, runtime: Runtime) -> Part:
        """See `Body.make_leader`."""
        from valkeyctl.agent.replication.leader import make_clients, make_leader  # noqa: PLC0415

        clients = self._clients = make_clients(self, runtime)
        self.threads.start("clients", PART_BEAT_S, lambda _beat: clients.run())
        return make_leader(self, runtime)

    @property
    def is_by_up(self) -> bool:
        """Whether nobody decides between two runs who the primary is."""
        return isinstance(self.decider, ManualMode)

    @property
    def decided_elsewhere(self) -> bool:
        """Whether it isn't for who heals to say who the primary is. May ask the Sentinels."""
        return self.decider.decides if isinstance(self.decider, SentinelMode) else not self.is_by_up

    @property
    def asked_primary(self) -> Member | None:
        """Who is the primary by a word that is asked for now; None while that is being decided, or isn't known."""
        decider = self.decider
        if isinstance(decider, SentinelMode) and decider.ask().failing_over:
            return None
        return decider.primary

    def _own_tale(self) -> ReplicationMemberStatus:
        return self.telling.or_nothing()

    @property
    def troubles(self) -> tuple[str, ...]:
        """What is off that the own server doesn't tell."""
        return self._seen() + (() if self._clients is None else self._clients.troubles)

    @cached_property
    def watchers(self) -> Watchers:
        """The Sentinels, as what is heavy speaks with them."""
        from valkeyctl.agent.replication.heal import Watchers  # noqa: PLC0415 - heavy

        return Watchers(self.environment, lambda: self.files.passwords()[0], lambda: self.decider.primary)

    def _make_decider(self) -> FailoverMode:
        if self.environment.architecture == FAILOVER:
            return self._by_sentinels()
        lease_s = self.environment.automatic_failover_s
        if self.environment.architecture == REPLICA and lease_s is not None:
            return make_primacy(self, lease_s)
        return ManualMode(lambda: self.known.declared, lambda: self._followed, self.hand_over.to_best)

    def _by_sentinels(self) -> SentinelMode:
        parts = Parts(self.environment, self.watch, self.telling, self.peers, self.known, self.log, self.own_server)
        by_sentinels = SentinelSwitchover(
            self.environment,
            self.watch,
            self.known,
            self.peers.addresses,
            lambda: self.known.named_by(decider.ask()),
            lambda: self.watchers,
            self.log,
        )

        def hand_over(deadline: float) -> str:
            """Past Sentinels that know the name no more: an instance that is being destroyed isn't to be monitored."""
            return (by_sentinels if decider.decides else self.hand_over.to_best)(deadline)

        decider = SentinelMode(parts, hand_over)
        self._seen = lambda: decider.troubles
        return decider

    def _note_role(self, state: ServerState) -> None:
        live = of_dataset(state)
        if live is not None:
            self._followed = live.is_replica and live.upstream is not None and self._is_member(live.upstream.host)

    def _is_member(self, host: str) -> bool:
        return self.known.member_at(host) is not None

    def _server_of(self, member: Member) -> client.Link:
        address = self.peers.addresses().get(member)
        if address is None:
            raise ConnectionError(f"nobody knows where {member} is")
        return self.server_at(address, self.environment.client_port)

    def _hand_role_over(self, deadline: float) -> str:
        if holds_writes(self.own_server):
            self.decider.rest()
            return "writes are held, since all members are about to stop: the role stays"
        return self.decider.hand_over(deadline)

    def _about_to_stop(self) -> None:
        self.telling.wants_to_stop = True

    def _handed_over(self) -> None:
        if self._clients is not None:
            self._clients.handed_over()

    def _hear(self, asked: http.Request) -> http.Response:
        """Another agent tells its tale, and asks for ours."""
        if asked.method != "POST":
            return http.Response(405, b"tales are told by POST\n", {"Allow": "POST"})
        try:
            theirs, nonce = self.letters.read_question(asked)
        except NotOurs as error:
            return http.Response(403, f"{error}\n".encode())
        try:
            own = self.telling.fresh()
        except (OSError, Unreadable) as error:
            return http.Response(503, f"there is nothing to tell: {error}\n".encode())
        return self.letters.answer(theirs.member, nonce, own)
