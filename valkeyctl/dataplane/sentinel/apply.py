"""Execution of plan steps and switchovers, and the reconcile of Sentinel monitoring."""

from __future__ import annotations

import threading
import time
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.auth.acl import OPERATOR
from valkeyctl.dataplane.cluster.parse import REQUEST_ACK
from valkeyctl.dataplane.connection.client import Client, Command, Credentials, Dialer, raise_errors
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool, MemberTracker
from valkeyctl.dataplane.info import parse_info
from valkeyctl.dataplane.model import Endpoint, EndpointSource, Member, describe_endpoint
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.dataplane.reconcile import loop as reconcile
from valkeyctl.dataplane.reconcile.plan import Done, Plan, Steps
from valkeyctl.dataplane.replication.apply import send_steps
from valkeyctl.dataplane.replication.model import failover_to
from valkeyctl.dataplane.sentinel import observe, steps
from valkeyctl.dataplane.sentinel.model import MonitoredServerView, Sentinel, SentinelSpec, SentinelsView, SentinelView
from valkeyctl.dataplane.sentinel.observe import query_sentinels, query_servers
from valkeyctl.dataplane.sentinel.plan import await_reachable_replicas, plan
from valkeyctl.dataplane.sentinel.state import SentinelState
from valkeyctl.dataplane.sentinel.steps import Action
from valkeyctl.dataplane.server_info import ServerInfo
from valkeyctl.dataplane.wait import Poll

Switchover = steps.SentinelFailover | steps.CoordinatedSwitchover

GRACE_S = 3.0
COORDINATED_S = 3.0
"""Seconds to wait for a coordinated switchover, including the Sentinel's election as the leader."""
_POLL_S = 0.01
WAKE_AGENT: Command = ("CLIENT", "KILL", "USER", OPERATOR, "TYPE", "normal")
"""Closes the agent's connection, so that it polls the new primary and routes clients at once.

The Sentinel closes the same connections up to a second later.
"""


class SwitchoverRunner:
    """The executor of switchover steps, over pooled connections.

    Since 9.0, a Sentinel can coordinate a switchover with the servers. An older Sentinel promotes a replica and demotes
    the old primary about 8 s later, and the writes in between are lost. In that case the servers switch over first:
    `FAILOVER TO … TIMEOUT …` pauses writes until the replica has caught up and then swaps the roles. `SENTINEL
    FAILOVER` then makes the Sentinel select that replica.

    The server itself pauses writes, and the timeout bounds the pause. An interrupted run therefore leaves either the
    old state, or the new state without the Sentinels knowing it, which the next plan repairs.
    """

    def __init__(self, sentinels: ConnectionPool, servers: ConnectionPool) -> None:
        self._sentinels = sentinels
        self._servers = servers

    def run(
        self, step: Switchover, sentinels: Mapping[Member, Endpoint], servers: Mapping[Member, Endpoint]
    ) -> errors.ValkeyctlError | None:
        """Run a switchover step. Never raises.

        Returns the error if a server or the Sentinel is unreachable or rejects the step. None means that the switchover
        completed or that a Sentinel is performing it; the next observation shows which.
        """
        primary, leader = (
            (step.member, step.sentinel) if isinstance(step, steps.SentinelFailover) else (step.primary, step.member)
        )
        known = {**servers, **sentinels}
        missing = next((member for member in (primary, step.to, leader) if member not in known), None)
        if missing is not None:
            return errors.ConnectFailedError(f"{missing} has no Pod with an IP address", where=step.describe())
        endpoints = {member: servers[member] for member in (primary, step.to)}
        if isinstance(step, steps.SentinelFailover):
            command = failover_to(step.target, step.timeout_ms)
            error = self._await_switchover(endpoints, primary, step.timeout_ms / 1000 + GRACE_S, command)
            return error or self._send_to_sentinel(leader, sentinels, ("SENTINEL", "FAILOVER", step.name))
        error = self._send_to_sentinel(leader, sentinels, ("SENTINEL", "FAILOVER", step.name, "COORDINATED"))
        if error is None:
            self._await_switchover(endpoints, primary, COORDINATED_S, None)
        return error

    def _send_to_sentinel(
        self, leader: Member, sentinels: Mapping[Member, Endpoint], command: Command
    ) -> errors.ValkeyctlError | None:
        reply = self._sentinels.each({leader: sentinels[leader]}, lambda session: session.execute([command])[0])[leader]
        return reply if isinstance(reply, errors.ValkeyctlError) and "INPROG" not in reply.problem else None

    def _await_switchover(
        self, at: Mapping[Member, Endpoint], primary: Member, within_s: float, command: Command | None
    ) -> errors.ValkeyctlError | None:
        finished = threading.Event()

        def run(session: Client) -> None:
            if session.endpoint.member != primary:
                _request_acks(session, finished, within_s)
                return
            try:
                run_switchover(session, within_s, command)
            finally:
                finished.set()

        pool = self._servers.slow_pool(within_s + 1, lane=0 if command is None else 1)
        outcome = pool.each(at, run)[primary]
        if isinstance(outcome, errors.ValkeyctlError):
            return outcome
        promoted = {member: endpoint for member, endpoint in at.items() if member != primary}
        self._servers.each(promoted, lambda session: session.execute([WAKE_AGENT]))
        return None


def run_switchover(session: Client, within_s: float, command: Command | None) -> None:
    """Send the `FAILOVER` command `command` to a primary, and wait up to `within_s` seconds until it is a replica.

    If `command` is None, only wait for a switchover that a Sentinel started.

    Raises:
        errors.ReplyError: The server rejected the command or aborted the switchover.
        errors.ReplyTimeoutError: The switchover neither completed nor was aborted in time.
    """
    if command is not None:
        result = session.execute([command])[0]
        # An interrupted run may already have started or completed this switchover.
        if isinstance(result, errors.ValkeyctlError) and not any(
            text in result.problem for text in ("already in progress", "not valid when server is a replica")
        ):
            raise result
    for _ in Poll("the switchover", within_s, _POLL_S):
        reply = raise_errors(session.execute([observe.ROLE]))[0]
        switched = ServerInfo(parse_info(reply)).switched_over if isinstance(reply, bytes) else None
        if switched:
            return
        if switched is False and command is not None:
            raise errors.ReplyError(
                "the server aborted the switchover and remains the primary",
                where=describe_endpoint(session.endpoint),
                cause="the replica did not catch up before the FAILOVER timeout",
            )
    raise errors.ReplyTimeoutError(
        "the switchover neither completed nor aborted in time", where=describe_endpoint(session.endpoint)
    )


def _request_acks(session: Client, finished: threading.Event, within_s: float) -> None:
    """Make the replica acknowledge its offset repeatedly, instead of once a second, until `finished` is set.

    Always raises at the end so that the pool discards the connection: the command has no reply on success, so an unread
    error reply could be mistaken for the reply to a later command.
    """
    deadline = time.monotonic() + within_s
    while not finished.is_set() and time.monotonic() < deadline:
        session.send(REQUEST_ACK)
        finished.wait(_POLL_S)
    raise errors.ConnectFailedError(
        "discarding the connection that was used for REPLCONF GETACK", where=describe_endpoint(session.endpoint)
    )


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
        self._switchovers = SwitchoverRunner(sentinels, servers)
        self._monitor_as = monitor_as

    def apply(
        self,
        actions: Sequence[Action],
        sentinels: Mapping[Member, Endpoint],
        servers: Mapping[Member, Endpoint],
    ) -> Failures:
        """Run the steps and return the error of each one that failed.

        The Sentinels' steps run first, then the servers': in parallel across targets, and in order for each target.
        Switchovers run last, one at a time, so that no other step waits for them.
        """
        switchovers = [step for step in actions if isinstance(step, Switchover)]
        others = [step for step in actions if not isinstance(step, Switchover)]
        at_sentinels = [step for step in others if isinstance(step.member, Sentinel)]
        at_servers = [step for step in others if not isinstance(step.member, Sentinel)]
        failed = {
            **self._send(self._sentinels, at_sentinels, sentinels),
            **self._send(self._servers, at_servers, servers),
        }
        for step in switchovers:
            error = self._switchovers.run(step, sentinels, servers)
            failed.update({step: error} if error is not None else {})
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

    Raises AssertionError for a switchover step, which `SwitchoverRunner` handles.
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
        case steps.SentinelFailover() | steps.CoordinatedSwitchover():
            raise AssertionError("switchover steps must be run by SwitchoverRunner")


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
    ) -> None:
        """Set up observation and execution.

        `pools` are the connection pools for the Sentinels and the servers, in that order. `monitor_as` holds the
        credentials with which the Sentinels authenticate to the servers.
        """
        self.spec = spec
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
        return self._executor.apply(actions, self._sentinels.endpoints, self._servers.endpoints)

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
) -> Generator[MonitorReconciler]:
    """Yield a `MonitorReconciler` with new connection pools, and close them afterward."""
    with (
        ConnectionPool(sentinel_dialer, timeout_s=TIMEOUT_S) as to_sentinels,
        ConnectionPool(server_dialer, timeout_s=TIMEOUT_S) as to_servers,
    ):
        yield MonitorReconciler(spec, sentinels, servers, (to_sentinels, to_servers), monitor_as)


def reconcile_sentinels(
    spec: SentinelSpec,
    sentinels: EndpointSource,
    servers: EndpointSource,
    sentinel_dialer: Dialer,
    server_dialer: Dialer,
    *,
    deadline_s: float,
    operation: Operation = SILENT,
    monitor_as: Credentials = NO_CREDENTIALS,
) -> SentinelsView:
    """Reconcile the Sentinels with `spec` and return the final observation.

    `sentinels` (keyed by `model.sentinel`) and `servers` discover the current Pods, and each has its own dialer.
    `monitor_as` holds the credentials with which the Sentinels authenticate to the servers.

    Idempotent and resumable; sends no changes if the state already matches. `reconcile.run` documents the deadline, the
    operation and the errors.
    """
    with open_reconciler(spec, sentinels, servers, sentinel_dialer, server_dialer, monitor_as=monitor_as) as work:
        return reconcile.run(work, deadline_s=deadline_s, operation=operation)
