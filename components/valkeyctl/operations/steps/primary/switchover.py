"""Planned switchover in a replication group: the loop, and the base class of the failover modes.

Each mode passes its decision to the planner, prevents promotions that bypass it, and has its own switchover
procedure.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property

from valkeyctl.dataplane.connection.pool import TIMEOUT_S, ConnectionPool, PooledServer
from valkeyctl.dataplane.deadline import Deadline
from valkeyctl.dataplane.errors import AccessDeniedError, BlockedError, ReplyError, UnreachableError
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.operation import Operation
from valkeyctl.dataplane.reconcile.plan import Done, Plan
from valkeyctl.dataplane.reconcile.steps import CompletedStep
from valkeyctl.dataplane.replication.apply import reconcile_replication
from valkeyctl.dataplane.replication.clients import PlannedSwitchover, Routing
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, SwitchoverState
from valkeyctl.dataplane.replication.plan import plan
from valkeyctl.dataplane.replication.steps import Action
from valkeyctl.dataplane.replication.switchover import FENCE_S
from valkeyctl.dataplane.view import Role
from valkeyctl.dataplane.wait import CLOCK, SLOW_POLL_S, Poll
from valkeyctl.kube.api.errors import KubeError
from valkeyctl.kube.api.portforward import DIRECT
from valkeyctl.kube.endpointslices import DesiredEndpoints, dry_run_write, route_writes, write_endpoints
from valkeyctl.operations.inputs.session import ReplicationSession
from valkeyctl.operations.observe.live_instance import LiveGroup
from valkeyctl.operations.steps.primary.delegation import (
    PROMOTION_TIMEOUT_S,
    SwitchoverDelegate,
    UnknownResultError,
    request_promotion,
)

DECISION_CACHE_S = 0.5
"""Maximum age in seconds of a cached decision on the primary."""
SWITCHOVER_TIMEOUT_S = 60.0
"""Timeout in seconds for a switchover."""
IDLE_PROXY_S = 0.1
"""Seconds in which an idle kube-proxy applies a change of a Service."""
ROUTING_TIMEOUT_S = 10.0
"""Seconds for which the EndpointSlices may be unwritable before a step that needs them is refused."""


GroupPlanner = Callable[[ReplicationSpec, ReplicationView], Plan[Action]]


@dataclass
class GroupLoop(Routing):
    """The reconcile loop of a replication group under its failover mode, on behalf of one operation."""

    group: ReplicationSession | LiveGroup
    mode: SwitchoverStrategy
    operation: Operation
    deadline: Deadline

    def reconcile(
        self, decide: GroupPlanner, at_most_s: float = float("inf"), *, wanted: Member | None = None
    ) -> ReplicationView:
        """Reconcile until `decide` returns Done, for at most `at_most_s` seconds. `wanted` is the desired primary."""
        spec = self.group.spec if wanted is None else replace(self.group.spec, primary=wanted.ordinal)
        return self._run(lambda spec, view: self._plan(decide, spec, view), spec, at_most_s)

    def observe_until(self, condition: GroupPlanner) -> None:
        """Observe the servers until `condition` returns Done, without recording a primary or routing clients."""
        self._run(condition, self.group.spec, float("inf"))

    def switch_over(self, to: Member, current: Member, *, has_current_agents: bool = False) -> None:
        """Switch over through the failover mode, and record the new primary. Raises as `SwitchoverStrategy` does.

        `has_current_agents` means that no Pod is outdated, so that the agents use this release and this failover mode.
        The primary's agent then gets the first attempt, as it does from `valkeyctl switchover`.
        """
        self.mode.await_reachable(to, self)
        if has_current_agents and self._is_distant and self._request_promotion(to, current):
            self.operation.record_step(CompletedStep(f"{current}: switch over to {to}"))
            self.reconcile(until_switched(to, current), SWITCHOVER_TIMEOUT_S)
        else:
            self.require_routing(f"switch over from {current} to {to}")  # An agent makes this check itself.
            self.mode.switch_over(to, current, self)
        self.on_primary_changed(to)

    def _request_promotion(self, to: Member, current: Member) -> bool:
        """Return whether the agent of `current` has switched over. If not, its attempt has ended."""
        group = self.group
        if (endpoint := group.discovery().get(current)) is None:
            return False
        self.operation.check_interrupted()
        attempt = Deadline.after(PROMOTION_TIMEOUT_S)
        with ConnectionPool(group.dialer, timeout_s=TIMEOUT_S) as pool:
            primary = PooledServer(pool, endpoint)
            try:
                return not request_promotion(group.api, group.ref.namespace, group.ref.transport, primary, to)
            except UnknownResultError:
                # Two processes must not run a switchover at the same time.
                Poll("the agent's switchover to end", attempt, SLOW_POLL_S, self.operation).until(lambda: False)
            except UnreachableError, AccessDeniedError, ReplyError:
                pass  # The failover mode observes the primary, and reports or outlasts its problem.
        return False

    @property
    def _is_distant(self) -> bool:
        """Return whether this process is outside the Pods' network, so that an agent switches over faster."""
        return self.group.ref.transport != DIRECT

    def require_routing(self, action: str) -> None:
        """Raise BlockedError unless `-rw` can be changed while a switchover makes clients wait. Read-only.

        `action` completes "cannot …" in the error. Also raises the errors of the operation.
        """
        ref = self.group.ref
        problem = ""
        for _ in Poll("the EndpointSlices to be writable", ROUTING_TIMEOUT_S, SLOW_POLL_S):
            try:
                dry_run_write(self.group.api.with_timeout(FENCE_S), ref.namespace, ref.instance)
            except KubeError as error:
                problem = error.problem
                self.operation.check_interrupted()
            else:
                return
        raise BlockedError(
            f"cannot {action}, because the Services could not follow",
            where=ref.instance,
            cause=problem,
            remedy="Repair what rejects or delays writes of EndpointSlices, such as an admission webhook, and run "
            "`pulumi up` again.",
        )

    def delegate(self, planned: PlannedSwitchover, primary: PooledServer, /) -> bool:
        """Let the primary's agent run a switchover that this process has planned."""
        return self._is_distant and self._agents.run(planned, primary)

    @cached_property
    def _agents(self) -> SwitchoverDelegate:
        return SwitchoverDelegate(self.group.api, self.group.ref.namespace)

    def route_to(self, primary: Member, _timeout_s: float, /) -> None:
        """Route the clients in the middle of a switchover. Unlike an agent, this process cannot test the route.

        Clients wait meanwhile, so every other write is left to `on_primary_changed`.
        """
        group = self.group
        self.mode.last_primary = primary.ordinal
        with suppress(KubeError):
            if (endpoint := group.discovery().get(primary)) is not None:
                route_writes(group.api.without_throttle_wait(), group.ref.namespace, group.ref.instance, endpoint)
        CLOCK.sleep(IDLE_PROXY_S)

    def on_primary_changed(self, primary: Member) -> None:
        """Point the primary Service at a confirmed new primary. A failure is ignored: the agents write it too."""
        group = self.group
        self.mode.last_primary = primary.ordinal
        with suppress(KubeError):
            if (endpoint := group.discovery().get(primary)) is not None:
                write_endpoints(group.api, group.ref.namespace, group.ref.instance, DesiredEndpoints(rw=(endpoint,)))

    def remaining_s(self, at_most_s: float) -> float:
        """Return the seconds until the deadline, counted as at least one, and capped at `at_most_s`."""
        return min(at_most_s, max(self.deadline.remaining_s, 1.0))

    def _plan(self, decide: GroupPlanner, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        return self.mode.adapt_plan(decide(spec_with_fresh_primary(view, self.mode, spec), view))

    def _run(self, planner: GroupPlanner, spec: ReplicationSpec, at_most_s: float) -> ReplicationView:
        return reconcile_replication(
            spec,
            self.group.discovery,
            self.group.dialer,
            deadline_s=at_most_s,
            deadline=self.deadline,
            operation=self.operation,
            planner=planner,
            routing=self,
        )


@dataclass(kw_only=True)
class SwitchoverStrategy:
    """A failover mode. This base class is the manual mode, in which only `pulumi up` promotes a server.

    `last_primary` is the primary's ordinal in the status, or None.
    """

    last_primary: int | None = None

    def with_primary(self, spec: ReplicationSpec, *, refresh: bool = False) -> ReplicationSpec:  # noqa: ARG002 - no cache
        """Return `spec` with the mode's decision on the primary, cached for up to `DECISION_CACHE_S` seconds.

        `refresh` bypasses the cache, and names no primary while the Sentinels are still deciding. Raises KubeError.
        """
        return replace(spec, last_primary=self.last_primary)

    def adapt_plan(self, planned: Plan[Action]) -> Plan[Action]:
        """Adapt the plan to the failover mode, e.g. replace `Promote` with assigning the Lease. Raises KubeError."""
        return planned

    def pending_discovery(self, replica: Member) -> str:  # noqa: ARG002 - a manual failover needs no discovery
        """Return what to wait for before a failover considers a new `replica`, or "". Raises KubeError."""
        return ""

    def await_reachable(self, target: Member, loop: GroupLoop) -> None:
        """Wait until clients could find `target` as the primary. Raises KubeError or the errors of the operation."""

    def switch_over(self, to: Member, current: Member, loop: GroupLoop) -> None:
        """Switch the primary over from `current` to `to`, and return when `current` is no longer primary.

        Raises BlockedError, DeadlineExceededError, KubeError, or the errors of the operation.
        """
        loop.reconcile(until_switched(to, current), SWITCHOVER_TIMEOUT_S, wanted=to)


def spec_with_fresh_primary(view: ReplicationView, mode: SwitchoverStrategy, spec: ReplicationSpec) -> ReplicationSpec:
    """Return `spec` with a decision on the primary that is fresh enough to change roles in `view`.

    If two servers report the primary role, one may have been promoted after the cached decision was read. Acting on the
    cache would demote it and lose its writes, so the decision is read again. Raises KubeError.
    """
    current = mode.with_primary(spec)
    if current.external_election and len(view.primaries) > 1:
        return mode.with_primary(spec, refresh=True)
    return current


def until_switched(to: Member, previous: Member) -> GroupPlanner:
    """Return a planner that is Done as soon as `to` is primary and `previous` is a replica or unreachable.

    It does not wait for the former primary to synchronize, which it may be unable to do from a newer version.
    """

    def decide(spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        target = view.nodes.get(to)
        source = view.nodes.get(previous)
        settled = target is not None and target.role is Role.PRIMARY and target.switchover is SwitchoverState.NONE
        if settled and (source is None or source.role is Role.REPLICA):
            return Done()
        return plan(spec, view)

    return decide
