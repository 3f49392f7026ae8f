"""Execution of plan steps as Valkey commands, and the reconcile of a replication group."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.connection.client import Client, Command, Dialer
from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool, MemberTracker, PooledServer
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.model import Address, Endpoint, EndpointSource, Member, pluralize
from valkeyctl.dataplane.operation import SILENT, Operation
from valkeyctl.dataplane.reconcile import loop as reconcile
from valkeyctl.dataplane.reconcile.plan import Plan
from valkeyctl.dataplane.reconcile.steps import BaseStep
from valkeyctl.dataplane.replication.clients import NO_ROUTING, Participant, PlannedSwitchover, Routing, demote
from valkeyctl.dataplane.replication.model import NO_PRIMARY, ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.replication.observe import query_members
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.steps import (
    AbortSwitchover,
    Action,
    Demote,
    DemoteFenced,
    Promote,
    Replicate,
    SetAnnounceIp,
    Switchover,
)
from valkeyctl.dataplane.replication.switchover import SwitchoverDriver


def apply_all(
    pool: ConnectionPool, steps: Sequence[Action], endpoints: Mapping[Member, Endpoint], routing: Routing = NO_ROUTING
) -> Mapping[Action, errors.ValkeyctlError]:
    """Execute the steps of one pass, and return the error of each step that failed. A switchover uses `routing`."""
    failed = send_steps(pool, steps, endpoints, lambda step: _commands(step, endpoints[step.member]))
    servers = {member: PooledServer(pool, endpoint) for member, endpoint in endpoints.items()}
    for step in (step for step in steps if step not in failed):
        try:
            if isinstance(step, Switchover):
                involved = {member: servers[member] for member in (step.member, step.target, *step.followers)}
                primary, target, *followers = (Participant.of(server.endpoint) for server in involved.values())
                planned = PlannedSwitchover(primary, target, step.to, tuple(followers))
                if not routing.delegate(planned, servers[step.member]):
                    SwitchoverDriver(step.member, step.target, step.to, involved, routing).run()
            elif isinstance(step, DemoteFenced):
                demote(servers[step.member], NO_PRIMARY)
        except errors.ValkeyctlError as error:
            failed[step] = error
    return failed


def send_steps[StepT: BaseStep](
    pool: ConnectionPool,
    steps: Sequence[StepT],
    endpoints: Mapping[Member, Endpoint],
    commands_of: Callable[[StepT], Sequence[Command]],
) -> dict[StepT, errors.ValkeyctlError]:
    """Send steps to all members in parallel. Each member's steps are sent in order, in one round trip.

    Returns the first error of each step that failed. A failure does not prevent the other steps.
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
        commands = [(step, command) for step in by_member[session.endpoint.member] for command in commands_of(step)]
        rejected: dict[StepT, errors.ValkeyctlError] = {}
        for (step, _), reply in zip(commands, session.execute([command for _, command in commands]), strict=True):
            if isinstance(reply, errors.ValkeyctlError) and not any(text in reply.problem for text in step.took_effect):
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
        case Switchover() | DemoteFenced():
            return []  # Each takes several round trips, which `apply_all` makes.
        case AbortSwitchover():
            return [("FAILOVER", "ABORT")]


Planner = Callable[[ReplicationSpec, ReplicationView], Plan[Action]]


def reconcile_replication(  # noqa: PLR0913
    spec: ReplicationSpec,
    discovery: EndpointSource,
    dialer: Dialer,
    *,
    deadline_s: float,
    deadline: Deadline | None = None,
    operation: Operation = SILENT,
    missing_since: Mapping[Member, float] | None = None,
    planner: Planner = plan,
    routing: Routing = NO_ROUTING,
) -> ReplicationView:
    """Reconcile the replication group to `spec`, and return the observation that shows the desired state.

    `discovery` supplies the endpoints for the observations, `missing_since` is passed to `MemberTracker`, and `planner`
    is the planner. Observed progress extends `deadline`. A switchover moves the clients through `routing`. See
    `reconcile.run` for the other arguments and the errors.
    """
    with ConnectionPool(dialer, timeout_s=TIMEOUT_S) as pool:
        tracker = MemberTracker[ServerView](
            discovery, lambda at: query_members(pool, spec.all_members, at), missing_since=missing_since
        )
        work = _ReplicationReconciler(spec, pool, tracker, planner, deadline, routing)
        return reconcile.run(work, deadline_s=deadline_s, deadline=deadline, operation=operation)


@dataclass
class _ReplicationReconciler(reconcile.Reconciler[ReplicationView, Action]):
    """The implementation of `Reconciler` for a replication group."""

    spec: ReplicationSpec
    pool: ConnectionPool
    tracker: MemberTracker[ServerView]
    planner: Planner
    deadline: Deadline | None
    routing: Routing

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
        return apply_all(self.pool, steps, self.tracker.endpoints, self.routing)

    def summarize(self, view: ReplicationView) -> str:
        return f"{len(view.nodes)} of {pluralize(len(view.outcomes), 'member')} reachable"
