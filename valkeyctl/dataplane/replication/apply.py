"""Execution of plan steps as Valkey commands, and the reconcile of a replication group."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.cluster.parse import REQUEST_ACK, ROLE, is_primary
from valkeyctl.dataplane.connection.client import Client, Command, Dialer
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool, MemberTracker
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.model import Address, Endpoint, EndpointSource, Member, pluralize
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.dataplane.reconcile import loop as reconcile
from valkeyctl.dataplane.reconcile.plan import Plan, StepT
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView, failover_to
from valkeyctl.dataplane.replication.observe import query_members
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.steps import (
    SWITCHOVER_TIMEOUT_MS,
    AbortSwitchover,
    Action,
    Demote,
    Promote,
    Replicate,
    SetAnnounceIp,
    Switchover,
)
from valkeyctl.dataplane.wait import Poll

ACK_POLL_S, ACK_INTERVAL_S = 0.5, 0.005
"""The duration and interval, in seconds, of the `REPLCONF GETACK` polling during a switchover."""

# Error replies that mean that the step has already taken effect, and so are not failures.
_TOOK_EFFECT: Mapping[type[Action], tuple[str, ...]] = {
    Switchover: ("FAILOVER is not valid when server is a replica", "FAILOVER already in progress"),
    AbortSwitchover: ("No failover in progress",),
}


def apply_all(
    pool: ConnectionPool, steps: Sequence[Action], endpoints: Mapping[Member, Endpoint]
) -> Mapping[Action, errors.ValkeyctlError]:
    """Execute the steps of one pass, and return the error of each step that failed."""
    failed = send_steps(pool, steps, endpoints, commands_of=_commands, took_effect=_took_effect)
    targets = {step.target for step in steps if isinstance(step, Switchover) and step not in failed}
    # Errors are ignored here, because they only make the switchover slower.
    pool.each({target: endpoints[target] for target in targets if target in endpoints}, _request_acks)
    return failed


def send_steps(
    pool: ConnectionPool,
    steps: Sequence[StepT],
    endpoints: Mapping[Member, Endpoint],
    *,
    commands_of: Callable[[StepT, Endpoint], Sequence[Command]],
    took_effect: Callable[[StepT, Command, errors.ValkeyctlError], bool],
) -> Mapping[StepT, errors.ValkeyctlError]:
    """Send steps to all members in parallel. Each member's steps are sent in order, in one round trip.

    Returns the first error of each step that failed. A failure does not prevent the other steps. `took_effect` accepts
    the error replies that mean that a command is no longer needed.
    """
    by_member: dict[Member, list[StepT]] = defaultdict(list)
    failed: dict[StepT, errors.ValkeyctlError] = {}
    for step in steps:
        if step.member in endpoints:
            by_member[step.member].append(step)
        else:
            failed[step] = errors.ConnectFailedError(
                f"{step.member} has no Pod with an IP address", where=step.describe()
            )

    def send(session: Client) -> Mapping[StepT, errors.ValkeyctlError]:
        endpoint = session.endpoint
        commands = [(step, command) for step in by_member[endpoint.member] for command in commands_of(step, endpoint)]
        rejected: dict[StepT, errors.ValkeyctlError] = {}
        for (step, command), reply in zip(commands, session.execute([command for _, command in commands]), strict=True):
            if isinstance(reply, errors.ValkeyctlError) and not took_effect(step, command, reply):
                rejected.setdefault(step, reply)
        return rejected

    for member, result in pool.each({member: endpoints[member] for member in by_member}, send).items():
        failed.update(dict.fromkeys(by_member[member], result) if isinstance(result, errors.ValkeyctlError) else result)
    return failed


def _commands(step: Action, at: Endpoint) -> list[Command]:
    match step:
        case SetAnnounceIp(external=external):
            own = external or Address(at.host, at.port)
            # The primary learns the address when the replica reconnects, which needs only a partial resynchronization.
            return [
                ("CONFIG", "SET", "replica-announce-ip", own.host, "replica-announce-port", own.port),
                ("CLIENT", "KILL", "TYPE", "primary"),
            ]
        case Promote():
            return [("REPLICAOF", "NO", "ONE")]
        case Replicate(to=to) | Demote(to=to):
            return [("REPLICAOF", to.host, to.port)]
        case Switchover(to=to):
            return [failover_to(to, SWITCHOVER_TIMEOUT_MS)]
        case AbortSwitchover():
            return [("FAILOVER", "ABORT")]


def _took_effect(step: Action, _command: Command, reply: errors.ValkeyctlError) -> bool:
    return any(text in reply.problem for text in _TOOK_EFFECT.get(type(step), ()))


def _request_acks(session: Client) -> None:
    """Make a switchover target acknowledge its offset repeatedly, until it is the primary or `ACK_POLL_S` has passed.

    A replica acknowledges only once a second by itself, and the primary pauses writes until it does. In measurements,
    this shortened the pause from up to 1 s to 10 ms.
    """
    for _ in Poll("the switchover", ACK_POLL_S, ACK_INTERVAL_S):
        session.send(REQUEST_ACK)
        role = session.execute([ROLE])[0]
        if not isinstance(role, bytes) or is_primary(role):
            return


Planner = Callable[[ReplicationSpec, ReplicationView], Plan[Action]]


def reconcile_replication(
    spec: ReplicationSpec,
    discovery: EndpointSource,
    dialer: Dialer,
    *,
    deadline_s: float,
    deadline: Deadline | None = None,
    operation: Operation = SILENT,
    missing_since: Mapping[Member, float] | None = None,
    planner: Planner = plan,
) -> ReplicationView:
    """Reconcile the replication group to `spec`, and return the observation that shows the desired state.

    `discovery` supplies the endpoints for the observations, `missing_since` is passed to `MemberTracker`, and `planner`
    is the planner. Observed progress extends `deadline`. See `reconcile.run` for the other arguments and the errors.
    """
    with ConnectionPool(dialer, timeout_s=TIMEOUT_S) as pool:
        tracker = MemberTracker[ServerView](
            discovery, lambda at: query_members(pool, spec, at), missing_since=missing_since
        )
        work = _ReplicationReconciler(spec, pool, tracker, planner, deadline)
        return reconcile.run(work, deadline_s=deadline_s, deadline=deadline, operation=operation)


@dataclass
class _ReplicationReconciler:
    """The implementation of `Reconciler` for a replication group."""

    spec: ReplicationSpec
    pool: ConnectionPool
    tracker: MemberTracker[ServerView]
    planner: Planner
    deadline: Deadline | None

    @property
    def name(self) -> str:
        return self.spec.instance

    def observe(self) -> ReplicationView:
        outcomes = self.tracker.observe()
        if self.deadline is not None:
            self.deadline.observe_servers(outcomes.values())
        return ReplicationView(self.spec.instance, outcomes, external=self.spec.external)

    def plan(self, view: ReplicationView) -> Plan[Action]:
        return self.planner(self.spec, view)

    def apply(self, steps: Sequence[Action]) -> Mapping[Action, errors.ValkeyctlError]:
        return apply_all(self.pool, steps, self.tracker.endpoints)

    def summarize(self, view: ReplicationView) -> str:
        return f"{len(view.nodes)} of {pluralize(len(view.outcomes), 'member')} reachable"
