"""Execution of plan steps and switchovers, and the reconcile of Sentinel monitoring."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.connection.client import Command, Credentials
from valkeyctl.dataplane.connection.pool import ConnectionPool, MemberTracker, PooledServer
from valkeyctl.dataplane.model import EndpointSource
from valkeyctl.dataplane.reconcile.loop import Reconciler
from valkeyctl.dataplane.reconcile.plan import Done, Plan, Steps
from valkeyctl.dataplane.replication.apply import send_steps
from valkeyctl.dataplane.replication.clients import NO_ROUTING, Participant, PlannedSwitchover, Routing
from valkeyctl.dataplane.replication.model import ServerView
from valkeyctl.dataplane.replication.observe import query_members
from valkeyctl.dataplane.sentinel import steps
from valkeyctl.dataplane.sentinel.driver import SentinelSwitchoverDriver
from valkeyctl.dataplane.sentinel.model import (
    Parameters,
    Sentinel,
    SentinelSpec,
    SentinelsView,
    SentinelView,
)
from valkeyctl.dataplane.sentinel.observe import query_sentinels
from valkeyctl.dataplane.sentinel.plan import await_reachable_replicas, plan
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.sentinel.steps import Action


def commands_of(step: Action, monitor_as: Credentials) -> list[Command]:  # noqa: PLR0911  (one return per step)
    """Return the commands that implement a step. They may contain the password of `monitor_as`, so do not log them.

    Raises AssertionError for a switchover step, which takes several round trips.
    """
    match step:
        case steps.Remonitor(name=name):
            return [("SENTINEL", "REMOVE", name), *_monitor(step, monitor_as)]
        case steps.Monitor():
            return _monitor(step, monitor_as)
        case steps.Remove(name=name):
            return [("SENTINEL", "REMOVE", name)]
        case steps.SetParameters(name=name, parameters=parameters):
            return [_set_parameters(name, parameters)]
        case steps.SetQuorum(name=name, quorum=quorum):
            return [("SENTINEL", "SET", name, "quorum", quorum)]
        case steps.SetAuth(name=name):
            return _auth_commands(name, monitor_as)
        case steps.Reset(name=name):
            return [("SENTINEL", "RESET", name)]
        case steps.SetPriority(priority=priority):
            return [("CONFIG", "SET", "replica-priority", priority)]
        case steps.SetInfoPeriod(period_ms=period_ms):
            return [("SENTINEL", "DEBUG", "INFO-PERIOD", period_ms)]
        case steps.FollowPrimary(name=name):
            return [("SENTINEL", "FAILOVER", name)]
        case steps.SentinelFailover():
            raise AssertionError("a switchover must be run by SentinelSwitchoverDriver")


def _monitor(step: steps.Monitor, monitor_as: Credentials) -> list[Command]:
    """Return the commands that start monitoring. If only the first takes effect, the next plan adds the rest."""
    return [
        ("SENTINEL", "MONITOR", step.name, step.address.host, step.address.port, step.quorum),
        *_auth_commands(step.name, monitor_as),
        _set_parameters(step.name, step.parameters),
    ]


def _auth_commands(name: str, monitor_as: Credentials) -> list[Command]:
    """Return the command that sets a Sentinel's credentials for the servers; none without a password.

    It is a single command, so that the Sentinel never combines the new user with the old password. Servers do not log
    it.
    """
    if monitor_as.password is None:
        return []
    user: Command = ("auth-user", monitor_as.user or "")
    return [("SENTINEL", "SET", name, *user, "auth-pass", monitor_as.password)]


def _set_parameters(name: str, parameters: Parameters) -> Command:
    options = {
        "down-after-milliseconds": parameters.down_after_ms,
        "failover-timeout": parameters.failover_timeout_ms,
        "parallel-syncs": parameters.parallel_syncs,
    }
    return ("SENTINEL", "SET", name, *(part for pair in options.items() for part in pair))


def _translate_error(reply: errors.ValkeyctlError) -> errors.ValkeyctlError:
    """Convert a hostname error to ConnectFailedError: DNS can lag, so this must not count as a rejected step."""
    if "Invalid IP address or hostname" not in reply.problem:
        return reply
    return errors.ConnectFailedError(
        "the Sentinel cannot resolve the primary's hostname",
        where=reply.where,
        remedy="Check that the name resolves in DNS and that the Sentinel has `sentinel resolve-hostnames yes`.",
    )


def plan_until_reachable(spec: SentinelSpec, view: SentinelsView) -> Plan[Action]:
    """Plan the next pass. The result is `Done` only once every Sentinel also reaches every replica. Pure."""
    result = plan(spec, view)
    waits = tuple(await_reachable_replicas(SentinelState(spec, view))) if isinstance(result, Done) else ()
    return Steps((), waits) if waits else result


@dataclass
class MonitorReconciler(Reconciler[SentinelsView, Action]):
    """The `Reconciler` of the Sentinels and servers of one monitored name. The caller must close it.

    Attributes:
        sentinels: Discovers the Sentinels' Pods, keyed by `model.sentinel`.
        servers: Discovers the servers' Pods. They have their own pool, because they have other credentials.
        monitor_as: The credentials with which the Sentinels authenticate to the servers. Only Sentinels receive them.
        routing: Moves the clients in a switchover.
        is_urgent: Whether a switchover starts at once, instead of at the moment that makes the write gap shortest.
    """

    spec: SentinelSpec
    sentinels: EndpointSource
    servers: EndpointSource
    sentinel_pool: ConnectionPool
    server_pool: ConnectionPool
    monitor_as: Credentials
    routing: Routing = NO_ROUTING
    planner: Callable[[SentinelSpec, SentinelsView], Plan[Action]] = plan_until_reachable
    is_urgent: bool = False

    def __post_init__(self) -> None:
        sentinels = partial(query_sentinels, self.sentinel_pool, self.spec)
        servers = partial(query_members, self.server_pool, self.spec.servers)
        self._sentinels = MemberTracker[SentinelView](self.sentinels, sentinels)
        self._servers = MemberTracker[ServerView](self.servers, servers)

    def close(self) -> None:
        """Close the connections of both pools."""
        self.sentinel_pool.close()
        self.server_pool.close()

    @property
    def name(self) -> str:
        """Return the monitored name."""
        return self.spec.name

    def observe(self) -> SentinelsView:
        """Observe every desired or leaving Sentinel and every server in the spec. Read-only. See `Reconciler`."""
        return SentinelsView(self._sentinels.observe(), self._servers.observe())

    def plan(self, view: SentinelsView) -> Plan[Action]:
        """Plan the next pass with `planner`."""
        return self.planner(self.spec, view)

    def apply(self, actions: Sequence[Action]) -> Mapping[Action, errors.ValkeyctlError]:
        """Run the steps and return the error of each one that failed.

        The Sentinels' steps run first, then the servers': in parallel across targets, and in order for each target.
        Switchovers run last, one at a time, so that no other step waits for them.
        """
        others: list[Action] = [step for step in actions if not isinstance(step, steps.SentinelFailover)]
        at_sentinels = [step for step in others if isinstance(step.member, Sentinel)]
        at_servers = [step for step in others if not isinstance(step.member, Sentinel)]
        commands = partial(commands_of, monitor_as=self.monitor_as)
        failed = send_steps(self.sentinel_pool, at_sentinels, self._sentinels.endpoints, commands)
        failed |= send_steps(self.server_pool, at_servers, self._servers.endpoints, commands)
        failed = {step: _translate_error(error) for step, error in failed.items()}
        for step in actions:
            if isinstance(step, steps.SentinelFailover):
                try:
                    self._switch_over(step)
                except errors.ValkeyctlError as error:
                    failed[step] = error
        return failed

    def _switch_over(self, step: steps.SentinelFailover) -> None:
        members = (step.member, step.to, *step.followers)
        voters = (step.sentinel, *step.witnesses)
        primary, target, *followers = (Participant.of(self._servers.endpoints[member]) for member in members)
        sentinels = tuple(Participant.of(self._sentinels.endpoints[one]) for one in voters)
        planned = PlannedSwitchover(primary, target, step.target, tuple(followers), sentinels, step.name)
        if self.routing.delegate(planned, PooledServer(self.server_pool, self._servers.endpoints[step.member])):
            self.server_pool.disconnect((step.to, *step.followers))  # The Sentinel has closed these connections.
            return
        SentinelSwitchoverDriver(
            step.member,
            step.to,
            step.target,
            {member: PooledServer(self.server_pool, self._servers.endpoints[member]) for member in members},
            self.routing,
            name=step.name,
            leader=step.sentinel,
            sentinels={one: PooledServer(self.sentinel_pool, self._sentinels.endpoints[one]) for one in voters},
            pool=self.server_pool,
            is_urgent=self.is_urgent,
        ).run()

    def summarize(self, view: SentinelsView) -> str:
        """Return a progress message with the number of Sentinels that answered."""
        return f"{len(view.sentinels)} of {len(view.outcomes)} Sentinels are reachable"
