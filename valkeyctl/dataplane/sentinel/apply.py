"""Execution of plan steps and switchovers, and the reconcile of Sentinel monitoring."""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.connection.client import Command, Credentials, Dialer
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool, MemberTracker, PooledServer
from valkeyctl.dataplane.model import Endpoint, EndpointSource, Member
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.dataplane.reconcile import loop as reconcile
from valkeyctl.dataplane.reconcile.plan import Done, Plan, Steps
from valkeyctl.dataplane.replication.apply import send_steps
from valkeyctl.dataplane.replication.clients import NO_ROUTING, Routing
from valkeyctl.dataplane.sentinel import observe, steps
from valkeyctl.dataplane.sentinel.driver import SentinelSwitchoverDriver
from valkeyctl.dataplane.sentinel.model import MonitoredServerView, Sentinel, SentinelSpec, SentinelsView, SentinelView
from valkeyctl.dataplane.sentinel.observe import query_sentinels, query_servers
from valkeyctl.dataplane.sentinel.plan import await_reachable_replicas, plan
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.sentinel.steps import Action

Failures = Mapping[Action, errors.ValkeyctlError]
# Error replies that mean that a step has already taken effect or is in progress, and so are not failures.
_TOOK_EFFECT: Mapping[type[Action], tuple[str, ...]] = {
    steps.Monitor: ("Duplicate master name", "Duplicate primary name"),
    steps.Remove: ("No such master",),
    steps.RemoveWrongPrimary: ("No such master",),
    steps.StopMonitoring: ("No such master",),
    steps.FollowPrimary: ("INPROG",),
}


class StepExecutor:
    """The executor of plan steps, over pooled connections."""

    def __init__(self, sentinels: ConnectionPool, servers: ConnectionPool, monitor_as: Credentials) -> None:
        """Store the pools and `monitor_as`, the Sentinels' credentials for the servers. Only Sentinels receive them."""
        self._sentinels = sentinels
        self._servers = servers
        self._monitor_as = monitor_as

    def apply(
        self,
        actions: Sequence[Action],
        sentinels: Mapping[Member, Endpoint],
        servers: Mapping[Member, Endpoint],
        routing: Routing = NO_ROUTING,
    ) -> Failures:
        """Run the steps and return the error of each one that failed.

        The Sentinels' steps run first, then the servers': in parallel across targets, and in order for each target.
        Switchovers run last, one at a time, so that no other step waits for them.
        """
        switchovers = [step for step in actions if isinstance(step, steps.SentinelFailover)]
        others = [step for step in actions if not isinstance(step, steps.SentinelFailover)]
        at_sentinels = [step for step in others if isinstance(step.member, Sentinel)]
        at_servers = [step for step in others if not isinstance(step.member, Sentinel)]
        failed = {
            **self._send(self._sentinels, at_sentinels, sentinels),
            **self._send(self._servers, at_servers, servers),
        }
        for step in switchovers:
            members, voters = (step.member, step.to, *step.followers), (step.sentinel, *step.witnesses)
            try:
                SentinelSwitchoverDriver(
                    step.member,
                    step.to,
                    step.target,
                    {member: PooledServer(self._servers, servers[member]) for member in members},
                    routing,
                    name=step.name,
                    leader=step.sentinel,
                    sentinels={member: PooledServer(self._sentinels, sentinels[member]) for member in voters},
                ).run()
            except errors.ValkeyctlError as error:
                failed[step] = error
        return failed

    def _send(self, pool: ConnectionPool, actions: Sequence[Action], endpoints: Mapping[Member, Endpoint]) -> Failures:
        failed = send_steps(
            pool,
            actions,
            endpoints,
            commands_of=lambda step, _: commands_of(step, self._monitor_as),
            took_effect=_took_effect,
        )
        return {step: _translate_error(error) for step, error in failed.items()}


def commands_of(step: Action, monitor_as: Credentials) -> list[Command]:  # noqa: PLR0911  (one return per step)
    """Return the commands that implement a step. They may contain the password of `monitor_as`, so do not log them.

    Raises AssertionError for a switchover step, which takes several round trips.
    """
    match step:
        case steps.Remonitor(name=name):
            return [("SENTINEL", "REMOVE", name), *_monitor(step, monitor_as)]
        case steps.Monitor():
            return _monitor(step, monitor_as)
        case steps.Remove(name=name) | steps.RemoveWrongPrimary(name=name) | steps.StopMonitoring(name=name):
            return [("SENTINEL", "REMOVE", name)]
        case steps.SetParameters(name=name, parameters=parameters):
            return [("SENTINEL", "SET", name, *_flat(observe.set_parameters(parameters)))]
        case steps.SetQuorum(name=name, quorum=quorum):
            return [("SENTINEL", "SET", name, "quorum", quorum)]
        case steps.SetAuth(name=name) | steps.Reconnect(name=name):
            return _auth_commands(name, monitor_as)
        case steps.Reset(name=name):
            return [("SENTINEL", "RESET", name)]
        case steps.SetPriority(priority=priority):
            return [("CONFIG", "SET", "replica-priority", priority)]
        case steps.SetInfoPeriod(period_ms=period_ms):
            return [observe.set_info_period_command(period_ms)]
        case steps.FollowPrimary(name=name):
            return [("SENTINEL", "FAILOVER", name)]
        case steps.SentinelFailover():
            raise AssertionError("a switchover must be run by SentinelSwitchoverDriver")


def _monitor(step: steps.Monitor, monitor_as: Credentials) -> list[Command]:
    """Return the commands that start monitoring. If only the first takes effect, the next plan adds the rest."""
    return [
        ("SENTINEL", "MONITOR", step.name, step.address.host, step.address.port, step.quorum),
        *_auth_commands(step.name, monitor_as),
        ("SENTINEL", "SET", step.name, *_flat(observe.set_parameters(step.parameters))),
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


def _flat(options: Mapping[str, int]) -> Command:
    return tuple(part for pair in options.items() for part in pair)


def _translate_error(reply: errors.ValkeyctlError) -> errors.ValkeyctlError:
    """Convert a hostname error to ConnectFailedError: DNS can lag, so this must not count as a rejected step."""
    if "Invalid IP address or hostname" not in reply.problem:
        return reply
    return errors.ConnectFailedError(
        "the Sentinel cannot resolve the primary's hostname",
        where=reply.where,
        remedy="Check that the name resolves in DNS and that the Sentinel has `sentinel resolve-hostnames yes`.",
    )


def _took_effect(step: Action, command: Command, reply: errors.ValkeyctlError) -> bool:
    if isinstance(step, steps.Remonitor):
        return command[1] == "REMOVE" and "No such master" in reply.problem
    return any(text in reply.problem for text in _TOOK_EFFECT.get(type(step), ()))


NO_CREDENTIALS = Credentials()


class MonitorReconciler:
    """The reconcile target for `reconcile.run`: the Sentinels and servers of one monitored name."""

    def __init__(
        self,
        spec: SentinelSpec,
        sentinels: EndpointSource,
        servers: EndpointSource,
        pools: tuple[ConnectionPool, ConnectionPool],
        monitor_as: Credentials = NO_CREDENTIALS,
        routing: Routing = NO_ROUTING,
    ) -> None:
        """Set up observation and execution.

        `pools` are the connection pools for the Sentinels and the servers, in that order. `monitor_as` holds the
        credentials with which the Sentinels authenticate to the servers. A switchover moves the clients through
        `routing`.
        """
        self.spec, self._routing = spec, routing
        to_sentinels, to_servers = pools
        self._executor = StepExecutor(to_sentinels, to_servers, monitor_as)
        self._sentinels = MemberTracker[SentinelView](sentinels, lambda at: query_sentinels(to_sentinels, spec, at))
        self._servers = MemberTracker[MonitoredServerView](servers, lambda at: query_servers(to_servers, spec, at))

    @property
    def name(self) -> str:
        """Return the monitored name."""
        return self.spec.name

    def observe(self) -> SentinelsView:
        """Observe all Sentinels and servers once."""
        return SentinelsView(self._sentinels.observe(), self._servers.observe())

    def plan(self, view: SentinelsView) -> Plan[Action]:
        """Plan the next pass. The result is `Done` only once every Sentinel also reaches every replica."""
        result = plan(self.spec, view)
        waits = tuple(await_reachable_replicas(SentinelState(self.spec, view))) if isinstance(result, Done) else ()
        return Steps((), waits) if waits else result

    def apply(self, actions: Sequence[Action]) -> Mapping[Action, errors.ValkeyctlError]:
        """Run the steps and return the error of each one that failed."""
        return self._executor.apply(actions, self._sentinels.endpoints, self._servers.endpoints, self._routing)

    def summarize(self, view: SentinelsView) -> str:
        """Return a progress message with the number of Sentinels that answered."""
        return f"{len(view.sentinels)} of {len(view.outcomes)} Sentinels are reachable"


@contextmanager
def open_reconciler(
    spec: SentinelSpec,
    sentinels: EndpointSource,
    servers: EndpointSource,
    sentinel_dialer: Dialer,
    server_dialer: Dialer,
    *,
    monitor_as: Credentials = NO_CREDENTIALS,
    routing: Routing = NO_ROUTING,
) -> Generator[MonitorReconciler]:
    """Yield a `MonitorReconciler` with new connection pools, and close them afterward."""
    with (
        ConnectionPool(sentinel_dialer, timeout_s=TIMEOUT_S) as to_sentinels,
        ConnectionPool(server_dialer, timeout_s=TIMEOUT_S) as to_servers,
    ):
        yield MonitorReconciler(spec, sentinels, servers, (to_sentinels, to_servers), monitor_as, routing)


def reconcile_sentinels(  # noqa: PLR0913
    spec: SentinelSpec,
    sentinels: EndpointSource,
    servers: EndpointSource,
    sentinel_dialer: Dialer,
    server_dialer: Dialer,
    *,
    deadline_s: float,
    operation: Operation = SILENT,
    monitor_as: Credentials = NO_CREDENTIALS,
    routing: Routing = NO_ROUTING,
) -> SentinelsView:
    """Reconcile the Sentinels with `spec` and return the final observation.

    `sentinels` (keyed by `model.sentinel`) and `servers` discover the current Pods, and each has its own dialer.
    `MonitorReconciler` describes `monitor_as` and `routing`.

    Idempotent and resumable; sends no changes if the state already matches. `reconcile.run` documents the deadline, the
    operation and the errors.
    """
    with open_reconciler(
        spec, sentinels, servers, sentinel_dialer, server_dialer, monitor_as=monitor_as, routing=routing
    ) as work:
        return reconcile.run(work, deadline_s=deadline_s, operation=operation)
