"""The parts of a replication group's agent that all failover modes share."""

# ruff: noqa: PLC0415

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Generic, TypeVar

from valkeyctl.agent import http
from valkeyctl.agent.env import Environment
from valkeyctl.agent.failover.base import FailoverMode
from valkeyctl.agent.ipc import IpcChannel
from valkeyctl.agent.local_member import LocalMember
from valkeyctl.agent.log import Log
from valkeyctl.agent.metrics.promotions import PromotionCounter, link_silence_s
from valkeyctl.agent.peers.api import PeerApi
from valkeyctl.agent.peers.client import PEER_TIMEOUT_S, Peers
from valkeyctl.agent.peers.group import ReplicationGroup
from valkeyctl.agent.recovery.busy import BusyServerGuard, has_group_copy
from valkeyctl.agent.runtime import Part, Runtime
from valkeyctl.agent.server.client import ServerConnection
from valkeyctl.agent.server.monitor import REPLICATION_POLL
from valkeyctl.agent.server.state import ServerState
from valkeyctl.agent.shutdown.last_copy import LastCopyGuard
from valkeyctl.agent.shutdown.prestop import PreStop
from valkeyctl.agent.shutdown.replication import ReplicationShutdown, writes_paused
from valkeyctl.agent.shutdown.teardown import TeardownShutdown
from valkeyctl.agent.source import report as source_report
from valkeyctl.agent.source.loop import SourceLoop
from valkeyctl.agent.startup.gate import StartupGate
from valkeyctl.agent.startup.replication import ReplicationStartPolicy
from valkeyctl.agent.status.member import MemberStatus
from valkeyctl.agent.status.replication import ReplicationStatusReporter
from valkeyctl.agent.threads import Threads
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.ranking import AOF_KINDS
from valkeyctl.dataplane.replication.model import SOURCE_REPLICA
from valkeyctl.kube.labels import REPLICA

if TYPE_CHECKING:
    from valkeyctl.agent.reconcile.health import HealthResult
    from valkeyctl.agent.reconcile.lock import ReconcileContext, ReconcileResult
    from valkeyctl.agent.reconcile.replication import FailoverHooks
    from valkeyctl.agent.reconcile.routing import ClientRouter
    from valkeyctl.agent.source.follower import SourceFollower
    from valkeyctl.kube.api.client import Api
    from valkeyctl.kube.records.desired_state import DesiredState

Mode = TypeVar("Mode", bound=FailoverMode)


class ReplicationTopology(ABC, Generic[Mode]):
    """The `AgentTopology` of a replication group's member. A subclass adds the failover mode."""

    def __init__(self, environment: Environment, log: Log) -> None:
        self.local = local = LocalMember(environment, log, REPLICATION_POLL)
        monitor = local.monitor
        self._router: ClientRouter | None = None
        self._peer_api = PeerApi(environment, local.files.passwords)
        self.peers = Peers(environment, self._peer_api, self._local_status, log)
        self._group = group = ReplicationGroup(local, self.peers)
        self._status = ReplicationStatusReporter(
            environment,
            monitor,
            local.files.data,
            held=lambda: self.gate.held,
            primary=lambda: self._mode.primary,
            member_at=group.desired.member_at,
        )
        self._switchover = ReplicationShutdown(monitor, local.connect, group.connect_to, group.desired.member_at, log)
        self._mode: Mode = self._create_mode()
        may_follow = environment.architecture == REPLICA and environment.member == SOURCE_REPLICA
        self._source = SourceLoop(group.desired, self._create_source_follower) if may_follow else None
        self._policy = ReplicationStartPolicy(environment, self._mode, self._status, self.peers, group.desired, log=log)
        self.gate: StartupGate = StartupGate(environment, monitor, self._policy, log)
        self._pre_stop = PreStop(
            IpcChannel(environment.run / "prestop"),
            self._switch_over,
            log,
            teardown=TeardownShutdown(environment, local.api, self._prepare_teardown, log).prepare,
            wait=LastCopyGuard(environment, monitor.refresh, local.api, log).wait,
            before=self._before_switchover,
            after=self._after_switchover,
        )
        self._busy = BusyServerGuard(monitor, local.connect, self._other_copy, environment.run, log)
        monitor.listeners += [
            self.gate.on_poll,
            self._status.record_poll,
            self._busy.on_poll,
            group.on_poll,
            PromotionCounter(self._primary_silence_s).on_poll,
        ]

    def connect_to_upstream(self) -> ServerConnection:
        """Connect to the primary if it is a member."""
        return self._group.connect_to_upstream()

    def routes(self) -> Mapping[str, http.Route]:
        """Return the peer API and the report on the source."""
        source_routes = {} if self._source is None else {source_report.PATH: self._source.handle_request}
        return {self._peer_api.path: self._peer_api.route(self._status_for), **source_routes}

    def start(self, threads: Threads) -> None:
        """Start the threads that handle failover, a busy server, the preStop hook and the source."""
        threads.start_loop("failover", 30.0, self._mode.run)
        threads.start_loop("busy", 30.0, self._busy.run)
        threads.start_loop("prestop", 30.0, self._pre_stop.run)
        if self._source is not None:
            threads.start_loop("source", 120.0, self._source.run)

    def reconcile_parts(self, runtime: Runtime) -> Mapping[str, Part]:
        """Import and create the client routing loop and the reconcile loop."""
        from valkeyctl.agent.reconcile.leader import Leader
        from valkeyctl.agent.reconcile.lock import ReconcileHooks
        from valkeyctl.agent.reconcile.routing import ClientRouter

        self._router = ClientRouter(
            runtime, self._group.desired, self.peers, self.local.api, self._mode, connect=self.local.connect
        )
        hooks = ReconcileHooks(
            self._check_health, self._heal, labels_own_pod=False, on_desired_state=self._update_cache
        )
        return {"routing": self._router, "leader": Leader(runtime, self.local.api, hooks)}

    @abstractmethod
    def _create_mode(self) -> Mode:
        """Create the failover mode. The startup gate does not exist yet."""

    @abstractmethod
    def _failover_hooks(self) -> FailoverHooks:
        """Return what the reconcile loop needs to know of the failover mode."""

    def _mode_problems(self) -> Sequence[str]:
        """Return the failover mode's problems that need a reconcile."""
        return ()

    def _refresh_primary(self) -> Member | None:
        return self._mode.primary

    def _possible_primaries(self) -> Sequence[Member | None]:
        """Return the members that may have succeeded the local server."""
        return [self._refresh_primary()]

    def _primary_silence_s(self, state: ServerState) -> float:
        return link_silence_s(state)

    def _create_source_follower(self) -> SourceFollower:
        from valkeyctl.agent.source.follower import SourceFollower

        local = self.local
        return SourceFollower(
            local.environment,
            local.log,
            self._group.desired,
            monitor=local.monitor,
            connect=local.connect,
            api=local.api,
        )

    def _local_status(self) -> MemberStatus:
        return self._status.current_or_placeholder()

    def _status_for(self, peer: MemberStatus) -> MemberStatus:
        return self._policy.status_for(self._status.poll_for(peer), peer)

    def _other_copy(self) -> Member | None:
        """Return the primary according to the failover mode, if that is another member which has the local data."""
        was_replica = self._group.last_upstream is not None
        statuses = self.peers.query(filter(None, self._possible_primaries()), PEER_TIMEOUT_S)
        me = self._local_status()
        return next((m for m, peer in statuses.items() if has_group_copy(me, peer, was_replica=was_replica)), None)

    def _before_switchover(self) -> None:
        self._status.stopping = True

    def _prepare_teardown(self) -> None:
        self._status.stopping = True
        self._mode.prepare_shutdown()

    def _switch_over(self, deadline: float) -> str:
        if writes_paused(self.local.connect):
            self._mode.prepare_shutdown()
            return "switchover skipped: CLIENT PAUSE is in effect because all members are about to stop"
        return self._mode.switch_over(deadline)

    def _after_switchover(self) -> None:
        if self._router is not None:
            self._router.route_to_new_primary()

    def _check_health(self, state: ServerState, members: Collection[Member]) -> HealthResult:
        from valkeyctl.agent.reconcile.health import check_replication

        env, desired = self.local.environment, self._group.desired
        problems = [problem for part in (self._router, self._source) if part is not None for problem in part.problems]
        return check_replication(
            env,
            state,
            members or desired.members,
            member_at=desired.member_at,
            primary=self._mode.primary,
            announced_host=desired.address_of(env.member).host,
            other_problems=[*self._mode_problems(), *problems],
            has_source=desired.has_source,
        )

    def _update_cache(self, api: Api, state: DesiredState | None) -> None:
        from valkeyctl.kube.records.status import read_status

        env, desired = self.local.environment, self._group.desired
        desired.store(state)
        status = read_status(api, env.namespace, env.instance)
        desired.empty = status is not None and status.empty

    def _heal(self, context: ReconcileContext) -> ReconcileResult:
        from valkeyctl.agent.reconcile.replication import heal_replication

        return heal_replication(context, self._failover_hooks())

    def _required_offsets(self) -> Mapping[str, int]:
        statuses = (self._local_status(), *self.peers.query(self._group.desired.others, PEER_TIMEOUT_S).values())
        return {
            status.data.replication_id: status.data.offset or 0 for status in statuses if status.data.kind in AOF_KINDS
        }
