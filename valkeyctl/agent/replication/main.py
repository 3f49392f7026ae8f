"""Wiring of the agent of a replication group's member."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING

from valkeyctl.agent import client, http, peers
from valkeyctl.agent.base import PART_BEAT_S, BaseAgent
from valkeyctl.agent.config.acl import ReplicationUserSync, SentinelUserSync
from valkeyctl.agent.datadir import Unreadable
from valkeyctl.agent.env import Environment, Log
from valkeyctl.agent.failover.base import FailoverMode, ManualMode
from valkeyctl.agent.failover.lease.runner import LeaseFailover
from valkeyctl.agent.failover.sentinel import Parts, SentinelMode
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.member_status import MemberStatus
from valkeyctl.agent.monitor import DATASET_LOOK, ServerState, of_dataset
from valkeyctl.agent.peers import NotOurs, PeerApi, Peers
from valkeyctl.agent.prestop import LastCopy, PreStop, ReplicationSwitchover, SentinelSwitchover, holds_writes
from valkeyctl.agent.replication.desired_state import DesiredStateCache
from valkeyctl.agent.replication.startup_gate import GateContext, ReplicationStartupGate
from valkeyctl.agent.runtime import Part, Runtime
from valkeyctl.agent.self_report import ReplicationStatusReporter
from valkeyctl.dataplane.model import Endpoint, Member, pod_name
from valkeyctl.dataplane.replication.model import ReplicationSpec
from valkeyctl.kube.labels import FAILOVER, REPLICA

if TYPE_CHECKING:
    from valkeyctl.agent.reconcile.routing import Clients
    from valkeyctl.agent.replication.heal import Watchers

# ----------------------------------------------------------------------------------------------------------------------
# The wiring of Lease failover.


def make_primacy(agent: ReplicationAgent, duration_s: float) -> LeaseFailover:
    """Create the Lease failover mode, with a Lease of `duration_s` seconds.

    Raises OSError if the shared volume cannot be used.
    """
    env = agent.environment

    def endpoint_of(member: Member) -> Endpoint:
        """Return a member's endpoint: the host name for servers, and the IP address, if known, for agents."""
        address = env.address if member == env.member else agent.peers.addresses().get(member, "")
        return Endpoint(member, pod_name(env.instance, member), env.host_of(member), address, env.client_port)

    def declared() -> ReplicationSpec | None:
        state = agent.known.declared
        if state is None:
            return None
        return ReplicationSpec(
            env.instance,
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
        env,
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
# The agent.


class ReplicationAgent(BaseAgent):
    """The agent of a member in the `replica` or `failover` topology."""

    def __init__(self, environment: Environment, log: Log) -> None:
        """Create and connect the parts. Raises OSError if the port or the shared volume cannot be used."""
        super().__init__(environment, log, DATASET_LOOK)
        self._was_replica = False
        self._mode_troubles: Callable[[], tuple[str, ...]] = tuple
        self._clients: Clients | None = None
        self.holds = self.gate = ReplicationStartupGate(environment, self.watch, log)
        self.letters = PeerApi(environment, self.files.passwords)
        self.others = self.peers = Peers(environment, self.letters, self._local_status, log)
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
        self.decider: FailoverMode = self._make_failover_mode()
        self.pre_stop = PreStop(
            IpcChannel(environment.run / "handover"),
            self._switch_over,
            log,
            wait=LastCopy(environment, self.watch.look_again, self.api, log).wait,
            before=self._about_to_stop,
            after=self._after_switchover,
        )
        self.watch.listeners += [self.gate.listen, self.telling.note, self._note_role]
        paths = {peers.PATH: self._handle_peer_request}
        if isinstance(self.decider, LeaseFailover):
            self.watch.listeners.append(self.decider.listen)
            paths = {**paths, **self.decider.paths}
        self.web = self.open(paths)

    def start(self) -> None:
        """Start the threads that the server needs in order to start, fail over and stop."""
        start, stopping = self.threads.start, self.threads.stopping
        context = GateContext(self.decider, self.telling, self.peers, lambda: self.known.others)
        start("watch", 10.0, lambda beat: self.watch.run(stopping, beat))
        start("gate", 10.0, lambda beat: self.gate.run(context, stopping, beat))
        start("web", 10.0, lambda beat: self.web.run(stopping, beat))
        start("decider", 30.0, lambda beat: self.decider.run(stopping, beat))
        start("handover", 30.0, lambda beat: self.pre_stop.run(stopping, beat))
        replication_user = ReplicationUserSync(
            self.environment, self.watch, self.known.member_at, self.server_at, self.log
        )
        start("introducing", 30.0, lambda beat: replication_user.run(stopping, beat))
        if isinstance(self.decider, SentinelMode):
            sentinel_user = SentinelUserSync(self.environment, self.own_server, self.decider.all_answer, self.log)
            start("admitting", 30.0, lambda beat: sentinel_user.run(stopping, beat))

    def make_leader(self, runtime: Runtime) -> Part:
        """Start the client routing thread, and create the reconcile loop."""
        from valkeyctl.agent.replication.leader import make_clients, make_leader  # noqa: PLC0415

        clients = self._clients = make_clients(self, runtime)
        self.threads.start("clients", PART_BEAT_S, lambda _beat: clients.run())
        return make_leader(self, runtime)

    @property
    def is_by_up(self) -> bool:
        """Return whether the failover mode is manual, with neither a Lease nor Sentinels to select the primary."""
        return isinstance(self.decider, ManualMode)

    @property
    def decided_elsewhere(self) -> bool:
        """Return whether a Lease or Sentinels select the primary, not the reconcile. May query the Sentinels."""
        return self.decider.decides if isinstance(self.decider, SentinelMode) else not self.is_by_up

    @property
    def asked_primary(self) -> Member | None:
        """Return the primary after querying the Sentinels, if any. None during their failover, or if unknown."""
        decider = self.decider
        if isinstance(decider, SentinelMode) and decider.ask().failing_over:
            return None
        return decider.primary

    def _local_status(self) -> MemberStatus:
        return self.telling.or_nothing()

    @property
    def troubles(self) -> tuple[str, ...]:
        """Return the problems found by the failover mode and by client routing."""
        return self._mode_troubles() + (() if self._clients is None else self._clients.troubles)

    @cached_property
    def watchers(self) -> Watchers:
        """Return the client that reconciles the Sentinels, which is imported on first use."""
        from valkeyctl.agent.replication.heal import Watchers  # noqa: PLC0415 - slow import

        return Watchers(self.environment, lambda: self.files.passwords()[0], lambda: self.decider.primary)

    def _make_failover_mode(self) -> FailoverMode:
        if self.environment.architecture == FAILOVER:
            return self._make_sentinel_mode()
        lease_s = self.environment.automatic_failover_s
        if self.environment.architecture == REPLICA and lease_s is not None:
            return make_primacy(self, lease_s)
        return ManualMode(lambda: self.known.declared, lambda: self._was_replica, self.hand_over.to_best)

    def _make_sentinel_mode(self) -> SentinelMode:
        parts = Parts(self.environment, self.watch, self.telling, self.peers, self.known, self.log, self.own_server)
        sentinel_switchover = SentinelSwitchover(
            self.watch,
            self.known.member_at,
            self.log,
            reconcile=self._switch_over_through_sentinels,
            reported_primary=lambda: self.known.named_by(decider.ask()),
        )

        def hand_over(deadline: float) -> str:
            """Bypass Sentinels that no longer monitor the group, so that a teardown does not register it again."""
            return (sentinel_switchover if decider.decides else self.hand_over).to_best(deadline)

        decider = SentinelMode(parts, hand_over)
        self._mode_troubles = lambda: decider.troubles
        return decider

    def _switch_over_through_sentinels(self, target: Member, timeout_s: float, check: Callable[[], None]) -> None:
        declared = self.known.declared
        if declared is not None:
            self.watchers.hand_over(declared, self._endpoints, target, deadline_s=timeout_s, may_go_on=check)

    def _endpoints(self) -> dict[Member, Endpoint]:
        env = self.environment
        known = {**self.peers.addresses(), env.member: env.address}
        return {
            member: Endpoint(member, f"{env.instance}-{member}", env.host_of(member), address, env.client_port)
            for member, address in known.items()
            if member in self.known.members
        }

    def _note_role(self, state: ServerState) -> None:
        live = of_dataset(state)
        if live is not None:
            self._was_replica = live.is_replica and live.upstream is not None and self._is_member(live.upstream.host)

    def _is_member(self, host: str) -> bool:
        return self.known.member_at(host) is not None

    def _server_of(self, member: Member) -> client.Link:
        address = self.peers.addresses().get(member)
        if address is None:
            raise ConnectionError(f"nobody knows where {member} is")
        return self.server_at(address, self.environment.client_port)

    def _switch_over(self, deadline: float) -> str:
        if holds_writes(self.own_server):
            self.decider.rest()
            return "writes are held, since all members are about to stop: the role stays"
        return self.decider.hand_over(deadline)

    def _about_to_stop(self) -> None:
        self.telling.wants_to_stop = True

    def _after_switchover(self) -> None:
        if self._clients is not None:
            self._clients.handed_over()

    def _handle_peer_request(self, asked: http.Request) -> http.Response:
        """Handle a peer API request: verify it and respond with the local status."""
        if asked.method != "POST":
            return http.Response(405, b"tales are told by POST\n", {"Allow": "POST"})
        try:
            peer_status, nonce = self.letters.read_question(asked)
        except NotOurs as error:
            return http.Response(403, f"{error}\n".encode())
        try:
            local_status = self.telling.fresh_for(peer_status)
        except (OSError, Unreadable) as error:
            return http.Response(503, f"there is nothing to tell: {error}\n".encode())
        return self.letters.answer(peer_status.member, nonce, local_status)
