"""One reconcile of a replication group and its Sentinels by an agent.

An agent uses the same planner as `pulumi up`, but never accepts data loss and never plans a switchover of the servers.
If a Lease or Sentinels select the primary, every pass reads their current choice. This module is slow to import, so it
is loaded on demand.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Protocol

from valkeyctl.agent.env import Environment
from valkeyctl.agent.peers import certificates
from valkeyctl.agent.reconcile.heal import SOURCE, ReconcileReporter
from valkeyctl.agent.reconcile.lock import Held
from valkeyctl.agent.reconcile.outcome import End, ReconcileResult, why_not
from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Credentials, Dialer, DirectDialer
from valkeyctl.dataplane.errors import Interrupted, ValkeyctlError
from valkeyctl.dataplane.model import Address, Endpoint, Member
from valkeyctl.dataplane.plan import Blocked, Done, Plan, Round, together
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.replication.apply import converge
from valkeyctl.dataplane.replication.conditions import report
from valkeyctl.dataplane.replication.conditions import together as combined_report
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary, settled_primary
from valkeyctl.dataplane.replication.model import PATIENCE_S, ReplicationSpec, ReplicationView
from valkeyctl.dataplane.replication.observe import observe
from valkeyctl.dataplane.replication.plan import Action, Demote, Promote, Switchover, plan
from valkeyctl.dataplane.sentinel.apply import converge as bring_about
from valkeyctl.dataplane.sentinel.conditions import SentinelReport
from valkeyctl.dataplane.sentinel.conditions import report as sentinel_report
from valkeyctl.dataplane.sentinel.model import OPERATOR, SENTINEL, Parameters, SentinelSpec, sentinel
from valkeyctl.dataplane.sentinel.observe import observe as observe_sentinels
from valkeyctl.dataplane.view import Condition, Phase, Unreachable
from valkeyctl.kube.desired_state import DeclaredDataset, DeclaredSentinels
from valkeyctl.kube.discovery import NamedDirectory
from valkeyctl.kube.endpointslices import ensure_endpoints
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.replication import EndpointUpdater, endpoints_condition, wanted_endpoints
from valkeyctl.kube.status import InstanceStatus, read_status

# ----------------------------------------------------------------------------------------------------------------------
# Split-brain protection in the manual failover mode.
#
# Without a Lease or Sentinels, nothing fences an unreachable primary, which may still accept writes behind a network
# partition. So agents do not replace it; that takes an operator who runs `pulumi up`.


def hold_back(
    what: Plan[Action], spec: ReplicationSpec, view: ReplicationView, dying: Collection[Member] = ()
) -> Plan[Action]:
    """Remove promotions from the plan while a member that may be the primary is unreachable. Pure.

    `dying` lists the members whose Pod is terminating and whose server may still be running.
    """
    if not isinstance(what, Round):
        return what
    heirs = [step for step in what.actions if isinstance(step, Promote)]
    unreachable = _unreachable_primaries(ReplicationState(spec, view), dying) if heirs else []
    if not unreachable:
        return what
    names = " and ".join(map(str, unreachable))
    refusal = Blocked(
        f"{heirs[0].member} could be the primary, but {names} may still be it, and nobody could stop that: agents fail "
        "over only with `automaticFailover`",
        "Run `pulumi up`, which promotes it.",
        (heirs[0].member,),
    )
    blocked = together([refusal, *([what.blocked] if what.blocked else [])])
    actions = tuple(step for step in what.actions if step not in heirs)
    return Round(actions, what.waits, blocked) if actions or what.waits else blocked


def _unreachable_primaries(k: ReplicationState, dying: Collection[Member]) -> list[Member]:
    """Return the unreachable members that are known former primaries, or all of them if none is known.

    A deleted Pod does not count, because Kubernetes removes a Pod only after its node has confirmed that it stopped.
    """
    known = {upstream for member, upstream in k.upstream_of.items() if upstream not in (None, member)}
    if k.spec.last_primary is not None:
        known.add(Member(0, k.spec.last_primary))
    unreachable = {member for member, outcome in k.view.missing.items() if isinstance(outcome, Unreachable)}
    unreachable |= k.view.missing.keys() & set(dying)
    return sorted(member for member in unreachable if not known or member in known)


# ----------------------------------------------------------------------------------------------------------------------
# The reconcile of a replication group.

TURN_S = 60.0
"""Seconds after which a reconcile reports failure and is retried later."""
BESIDES_S = 10.0
"""Seconds allowed for reconciling the Sentinels after the reconcile of the servers has failed."""
SHARD = "s0"
"""The key of the replication group in `InstanceStatus.primaries`."""


class Besides(Protocol):
    """The Sentinels' part of a reconcile. They must match the spec for the replication group to be Ready."""

    def look(self, state: DeclaredDataset, attending: ReconcileReporter) -> SentinelReport:
        """Observe the Sentinels without changing anything."""
        ...

    def heal(
        self, state: DeclaredDataset, attending: ReconcileReporter, primary: Member | None, deadline_s: float
    ) -> SentinelReport:
        """Reconcile the Sentinels and return the final report. Raises as `converge`.

        `primary` is the primary according to the servers.
        """
        ...


@dataclass(frozen=True)
class Way:
    """The behavior of a reconcile that depends on the failover mode.

    Attributes:
        primary: Returns the last known primary, or None if it is unknown or the mode does not track one.
        asked: Like `primary`, but queries the Sentinels first. Returns None during their failover.
        decided_elsewhere: Returns whether a Lease or Sentinels select the primary, rather than the reconcile.
        hands_off: Whether the reconcile must not promote, demote or switch over any member.
        unfenced: Whether nothing stops an unreachable primary from accepting writes.
        learn: Receives the desired state that the reconcile has read.
        due: Queries the agents for the offsets that replicas must have reached (see `ReplicationView`).
        besides: The Sentinels, if there are any.
    """

    primary: Callable[[], Member | None]
    asked: Callable[[], Member | None]
    decided_elsewhere: Callable[[], bool]
    hands_off: bool
    unfenced: bool
    learn: Callable[[DeclaredDataset | None], None]
    due: Callable[[], Mapping[str, int]]
    besides: Besides | None = None


def heal(held: Held[DeclaredDataset], way: Way) -> ReconcileResult:
    """Reconcile the replication group and report the result, while the Lease is held.

    Raises Interrupted if the reconcile is canceled, and KubeError if the API server fails before it begins.
    """
    env = held.runtime.environment
    # `pulumi up` may have changed the desired state before this agent acquired the Lease.
    state, before = held.declared(), read_status(held.api, env.namespace, env.instance)
    way.learn(state)
    if state is None or (before is not None and before.destroying):
        return ReconcileResult(End.NOT_DECLARED, "" if state is None else "the instance is being destroyed")
    if not state.may_heal:
        return ReconcileResult(why_not(state))
    if not _has_declared_mode(env, state):
        return ReconcileResult(End.OUTDATED)
    formed = state.formed or bool(before and before.formed)
    spec = ReplicationSpec(
        state.instance,
        state.replicas,
        last_primary=_last_primary(before, state),
        formed=formed,
        persistent=state.persistent,
        empty=bool(before and before.empty),
        patience_s=PATIENCE_S,
    )
    family = "IPv6" if ":" in env.address else "IPv4"
    for name in ensure_endpoints(
        held.api, env.namespace, env.instance, state.owner, architecture=state.architecture, family=family
    ):
        held.runtime.log.warning(SOURCE, f"the EndpointSlice {name} was deleted, and is made anew")
    directory = NamedDirectory(held.api, env.namespace, env.instance, spec.members, state.port, partly=True)
    reporter = ReconcileReporter(
        held.runtime, held.api, held.lease, directory, state, held.declared, before or InstanceStatus("")
    )
    dialer = held.dialer or DirectDialer(Credentials(None, held.runtime.password().decode(), certificates(env)))
    endpoint_updater = EndpointUpdater(held.api, env.namespace, env.instance, reporter.log)
    return _Work(reporter, state, spec, dialer, way, endpoint_updater).heal(held.missing_since)


def _has_declared_mode(place: Environment, state: DeclaredDataset) -> bool:
    """Return whether this Pod has the failover mode of the spec. While the mode changes, old Pods must not act."""
    pod_mode = (place.architecture, place.automatic_failover_s is not None)
    return pod_mode == (state.architecture, state.automatic_failover_s is not None)


def _last_primary(before: InstanceStatus | None, state: DeclaredDataset) -> int | None:
    """Return the ordinal of the primary in the status, or None if it is unknown or no longer in the spec."""
    pod = "" if before is None else before.primaries.get(SHARD, "")
    ordinal = pod.rpartition("-")[2]
    return int(ordinal) if ordinal.isdigit() and int(ordinal) <= state.replicas else None


@dataclass
class _Work:
    """One reconcile under the Lease."""

    _attending: ReconcileReporter
    _state: DeclaredDataset
    _spec: ReplicationSpec
    _dialer: Dialer
    _way: Way
    _guide: EndpointUpdater

    def heal(self, missing_since: Mapping[Member, float]) -> ReconcileResult:
        reporter, mode = self._attending, self._way
        view = observe(self._spec, reporter.places(), self._dialer)
        next_plan = self._decide(self._spec, view)
        sentinels = mode.besides.look(self._state, reporter) if mode.besides else None
        if isinstance(next_plan, Done) and (sentinels is None or sentinels.ready):
            if reporter.before.phase != Phase.READY:
                self._tell(view, "", sentinels)
            return ReconcileResult(End.RIGHT)
        lines = (
            next_plan.describe()
            if isinstance(next_plan, Round)
            else (next_plan.reason,)
            if isinstance(next_plan, Blocked)
            else ()
        )
        problems = [condition.message for condition in sentinels.conditions if condition.message] if sentinels else []
        reporter.log(f"to heal: {'; '.join([*lines, *problems][:5])}")
        self._tell(view, "", sentinels, begun=True)
        try:
            view = converge(
                self._spec,
                reporter.places,
                self._dialer,
                deadline_s=TURN_S,
                progress=reporter.progress,
                may_go_on=reporter.may_go_on,
                missing_since=missing_since,
                decide=self._decide,
            )
            sentinels = self._reconcile_sentinels(view, sentinels, TURN_S)
        except Interrupted:
            raise
        except KubeError as error:
            return ReconcileResult(End.STOPPED, str(error))
        except ValkeyctlError as error:
            last_view = getattr(error, "view", None)
            view = last_view if isinstance(last_view, ReplicationView) else view
            failure = f"{error.problem.rstrip('.')}. {error.remedy} {reporter.withheld}".rstrip()
            if last_view is view:
                # One unreachable member must not keep the Sentinels from monitoring the others.
                with suppress(errors.Blocked, errors.DeadlineExceeded):
                    sentinels = self._reconcile_sentinels(view, sentinels, BESIDES_S)
            self._tell(view, failure, sentinels)
            return ReconcileResult(End.NOT_HEALED, str(error))
        self._tell(view, "", sentinels)
        return ReconcileResult(End.HEALED)

    def _reconcile_sentinels(
        self, view: ReplicationView, besides: SentinelReport | None, deadline_s: float
    ) -> SentinelReport | None:
        if self._way.besides is None or (besides is not None and besides.ready and deadline_s < TURN_S):
            return besides
        elected = decide_primary(ReplicationState(self._with_current_primary(self._spec), view)).primary
        primary = None if elected is None else elected.member
        return self._way.besides.heal(self._state, self._attending, primary, deadline_s)

    def _decide(self, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """Plan the next pass for the current primary, and update the EndpointSlices to match."""
        spec = self._with_current_primary(replace(spec, last_primary=self._spec.last_primary))
        if spec.decided_elsewhere and len(ReplicationState(spec, view).claimants) > 1:
            # The cached primary may predate a failover. Refresh it, or the plan would demote the new primary.
            spec = self._with_primary(spec, self._way.asked())
        if self._way.unfenced and not ReplicationState(spec, view).claimants:
            view = replace(view, due=self._way.due())
        primary = settled_primary(ReplicationState(spec, view))
        if primary is not None:
            # Adopt a manual promotion, so that the former primary returns as a replica.
            self._spec = replace(self._spec, last_primary=primary.ordinal)
        self._guide.follow(spec, view)
        directory = self._attending.directory
        withheld = set(directory.withheld)
        # A Pod that this agent may not read may still exist and hold data, even without a PVC.
        next_plan = plan(replace(spec, persistent=spec.persistent or bool(withheld)), view)
        if self._way.unfenced:
            return hold_back(next_plan, spec, view, directory.dying() | withheld)
        if not self._way.hands_off or not isinstance(next_plan, Round):
            return next_plan
        kept = tuple(step for step in next_plan.actions if not isinstance(step, Promote | Demote | Switchover))
        return replace(next_plan, actions=kept)

    def _with_current_primary(self, spec: ReplicationSpec) -> ReplicationSpec:
        """Return the spec with the current primary, if a Lease or Sentinels select it."""
        if not self._way.decided_elsewhere():
            return spec
        return self._with_primary(spec, self._way.primary())

    def _with_primary(self, spec: ReplicationSpec, primary: Member | None) -> ReplicationSpec:
        named = None if primary not in spec.members else primary.ordinal
        return replace(spec, decided_elsewhere=True, last_primary=named)

    def _tell(
        self, view: ReplicationView, failure: str, besides: SentinelReport | None, *, begun: bool = False
    ) -> None:
        spec, before = self._with_current_primary(self._spec), self._attending.before
        observed = combined_report(report(spec, view), besides, self._endpoints(spec, view), formed=spec.formed)
        status = replace(
            before,
            phase=str(observed.given_up if failure else observed.phase),
            conditions=observed.conditions,
            primaries=observed.primaries or before.primaries,
            server_version=observed.server_version or before.server_version,
            formed=spec.formed or observed.phase is Phase.READY,
        )
        self._attending.tell(status, observed.conditions[0].message, failure, begun=begun)

    def _endpoints(self, spec: ReplicationSpec, view: ReplicationView) -> Condition | None:
        env = self._attending.runtime.environment
        desired = wanted_endpoints(spec, view, {member: node.endpoint for member, node in view.nodes.items()})
        try:
            return endpoints_condition(self._attending.api, env.namespace, env.instance, desired)
        except KubeError:
            return None


# ----------------------------------------------------------------------------------------------------------------------
# The reconcile of the Sentinels, and switchover through them.


class NoSentinels(ValkeyctlError):  # noqa: N818
    """An error raised when the desired state lists no Sentinels."""


@dataclass(frozen=True)
class Watchers:
    """An agent's client for the Sentinels of its replication group. Implements `Besides`.

    Attributes:
        password: Returns the password of the servers.
        primary: Returns the last known primary, or None.
    """

    environment: Environment
    password: Callable[[], bytes]
    primary: Callable[[], Member | None]

    def look(self, state: DeclaredDataset, attending: ReconcileReporter) -> SentinelReport:
        """Observe the Sentinels without changing anything."""
        sentinels = _declared_sentinels(state)
        spec = self._spec(state, sentinels)
        view = observe_sentinels(
            spec, _resolve_sentinels(sentinels), attending.places(), self._sentinel_dialer(), self._server_dialer()
        )
        return sentinel_report(spec, view)

    def heal(
        self, state: DeclaredDataset, attending: ReconcileReporter, primary: Member | None, deadline_s: float
    ) -> SentinelReport:
        """Reconcile the Sentinels. See `Besides.heal`."""
        return self.converge(
            state,
            attending.places,
            primary=primary,
            deadline_s=deadline_s,
            progress=attending.progress,
            may_go_on=attending.may_go_on,
        )

    def hand_over(
        self,
        state: DeclaredDataset,
        servers: Callable[[], Mapping[Member, Endpoint]],
        to: Member,
        *,
        deadline_s: float,
        may_go_on: Callable[[], None],
    ) -> None:
        """Switch the primary role over to the member `to`, within `deadline_s` seconds.

        Raises as `converge`. `may_go_on` can raise to end the call once the switchover is complete.
        """
        self.converge(
            state,
            servers,
            wanted=to,
            deadline_s=deadline_s,
            progress=lambda _with_current_primary: None,
            may_go_on=may_go_on,
        )

    def converge(
        self,
        state: DeclaredDataset,
        servers: Callable[[], Mapping[Member, Endpoint]],
        *,
        deadline_s: float,
        progress: Callable[[Progress], None],
        may_go_on: Callable[[], None],
        primary: Member | None = None,
        wanted: Member | None = None,
    ) -> SentinelReport:
        """Reconcile the Sentinels with the desired state, and return the final report.

        Args:
            servers: Returns the members' current endpoints.
            primary: The primary to monitor if the failover mode knows none.
            wanted: The member to switch over to, if any.

        Raises as `dataplane.sentinel.apply.converge`.
        """
        sentinels = _declared_sentinels(state)
        spec = self._spec(state, sentinels, primary, wanted)
        view = bring_about(
            spec,
            lambda: _resolve_sentinels(sentinels),
            servers,
            self._sentinel_dialer(),
            self._server_dialer(),
            deadline_s=deadline_s,
            progress=progress,
            may_go_on=may_go_on,
            monitor_as=Credentials(user=SENTINEL, password=self._sentinel_password()),
        )
        return sentinel_report(spec, view)

    def _spec(
        self,
        state: DeclaredDataset,
        watched: DeclaredSentinels,
        primary: Member | None = None,
        wanted: Member | None = None,
    ) -> SentinelSpec:
        primary = self.primary() or primary
        return SentinelSpec(
            watched.name,
            {member: Address(self.environment.host_of(member), state.port) for member in state.members},
            len(watched.sentinels),
            watched.quorum,
            primary=primary if primary in state.members else None,
            parameters=Parameters(watched.down_after_ms, watched.failover_timeout_ms, watched.parallel_syncs),
            user=SENTINEL,
            authenticated=True,
            # `pulumi up` has already validated the quorum and shown it in the preview.
            any_quorum=True,
            wanted=wanted,
        )

    def _sentinel_password(self) -> str:
        return self.environment.sentinel_secret.read_bytes().decode()

    def _sentinel_dialer(self) -> DirectDialer:
        return DirectDialer(Credentials(OPERATOR, self._sentinel_password(), certificates(self.environment)))

    def _server_dialer(self) -> DirectDialer:
        return DirectDialer(Credentials(None, self.password().decode(), certificates(self.environment)))


def _declared_sentinels(state: DeclaredDataset) -> DeclaredSentinels:
    if state.sentinels is None:
        raise NoSentinels("no Sentinels are declared", remedy="Run `pulumi up`.")
    return state.sentinels


def _resolve_sentinels(watched: DeclaredSentinels) -> dict[Member, Endpoint]:
    """Resolve the Sentinels' host names to endpoints. Names that do not resolve are omitted."""
    endpoints: dict[Member, Endpoint] = {}
    for ordinal, announced in enumerate(watched.sentinels):
        try:
            address = str(socket.getaddrinfo(announced.host, announced.port, type=socket.SOCK_STREAM)[0][4][0])
        except OSError:
            continue
        member = sentinel(ordinal)
        endpoints[member] = Endpoint(member, announced.host.partition(".")[0], announced.host, address, announced.port)
    return endpoints
