"""One reconcile of a replication group and its Sentinels by an agent."""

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
from valkeyctl.dataplane.cluster.conditions import Condition, Phase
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
from valkeyctl.dataplane.view import Unreachable
from valkeyctl.kube.desired_state import DeclaredDataset, DeclaredSentinels
from valkeyctl.kube.discovery import NamedDirectory
from valkeyctl.kube.endpointslices import ensure_endpoints
from valkeyctl.kube.errors import KubeError
from valkeyctl.kube.replication import EndpointUpdater, endpoints_condition, wanted_endpoints
from valkeyctl.kube.status import InstanceStatus, read_status

# ----------------------------------------------------------------------------------------------------------------------
# Where neither a Lease nor Sentinels decide, nobody stops a primary that can't be reached. So agents promote no other.
#
# That one may take writes still, behind a cut network: only a person, who runs `up`, can tell.


def hold_back(
    what: Plan[Action], spec: ReplicationSpec, view: ReplicationView, dying: Collection[Member] = ()
) -> Plan[Action]:
    """The plan without a promotion, while a member that may be the primary doesn't answer. Pure.

    `dying`: those whose Pod is about to go, and whose server may still run.
    """
    if not isinstance(what, Round):
        return what
    heirs = [step for step in what.actions if isinstance(step, Promote)]
    unseen = _unseen(ReplicationState(spec, view), dying) if heirs else []
    if not unseen:
        return what
    names = " and ".join(map(str, unseen))
    left = Blocked(
        f"{heirs[0].member} could be the primary, but {names} may still be it, and nobody could stop that: agents fail "
        "over only with `automaticFailover`",
        "Run `pulumi up`, which promotes it.",
        (heirs[0].member,),
    )
    blocked = together([left, *([what.blocked] if what.blocked else [])])
    actions = tuple(step for step in what.actions if step not in heirs)
    return Round(actions, what.waits, blocked) if actions or what.waits else blocked


def _unseen(k: ReplicationState, dying: Collection[Member]) -> list[Member]:
    """Who doesn't answer, of those that are known to have been the primary; of all, where nothing is known of that.

    A Pod that is gone isn't among them: Kubernetes forgets none before its node has said that it ended.
    """
    known = {above for member, above in k.upstream_of.items() if above not in (None, member)}
    if k.spec.last_primary is not None:
        known.add(Member(0, k.spec.last_primary))
    silent = {member for member, outcome in k.view.missing.items() if isinstance(outcome, Unreachable)}
    silent |= k.view.missing.keys() & set(dying)
    return sorted(member for member in silent if not known or member in known)


# ----------------------------------------------------------------------------------------------------------------------
# What the agent of a dataset does whose turn it is: bring Valkey back to what is declared, and tell of it.
#
# With the very plan that `up` uses, and less freedom: never with consent to a loss of data, never a handover. Where
# somebody else decides who the primary is, that is asked anew at every look. Heavy: imported only when there is
# something to heal.

TURN_S = 60.0
"""So long a turn works at most; what isn't healed then is told, and tried again later."""
BESIDES_S = 10.0
"""The same for what is left to do besides, where the dataset itself can't be healed."""
SHARD = "s0"
"""The dataset among the primaries of a status."""


class Besides(Protocol):
    """What else has to be as declared for the dataset to be Ready: what its Sentinels monitor."""

    def look(self, state: DeclaredDataset, attending: ReconcileReporter) -> SentinelReport:
        """What was found. Changes nothing."""
        ...

    def heal(
        self, state: DeclaredDataset, attending: ReconcileReporter, primary: Member | None, deadline_s: float
    ) -> SentinelReport:
        """Bring it about; what was found in the end. `primary` is what the servers say. Raises as `converge`."""
        ...


@dataclass(frozen=True)
class Way:
    """How a dataset is healed, by who decides who its primary is.

    `primary` tells it now (None: nobody keeps it, or it isn't known), and `asked` the same by a word that is asked for
    now, None while it is being decided. Nobody is promoted while `decided_elsewhere`.
    `hands_off`: nor is anybody's role changed. `unfenced`: nobody stops a primary that can't be reached. `due` asks
    agents how far replicas must have come (see `ReplicationView`). `besides` is what else is looked at. `learn` is told
    what is declared.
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
    """Heal and tell, while the Lease is held. Errors: Interrupted, where it was stopped; those of the API, where
    nothing could be begun.
    """
    place = held.runtime.environment
    # An `up` may have declared something else since the Lease was free.
    state, before = held.declared(), read_status(held.api, place.namespace, place.instance)
    way.learn(state)
    if state is None or (before is not None and before.destroying):
        return ReconcileResult(End.NOT_DECLARED, "" if state is None else "the instance is being destroyed")
    if not state.may_heal:
        return ReconcileResult(why_not(state))
    if not _is_of(place, state):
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
    family = "IPv6" if ":" in place.address else "IPv4"
    for name in ensure_endpoints(
        held.api, place.namespace, place.instance, state.owner, architecture=state.architecture, family=family
    ):
        held.runtime.log.warning(SOURCE, f"the EndpointSlice {name} was deleted, and is made anew")
    directory = NamedDirectory(held.api, place.namespace, place.instance, spec.members, state.port, partly=True)
    attending = ReconcileReporter(
        held.runtime, held.api, held.lease, directory, state, held.declared, before or InstanceStatus("")
    )
    dialer = held.dialer or DirectDialer(Credentials(None, held.runtime.password().decode(), certificates(place)))
    guide = EndpointUpdater(held.api, place.namespace, place.instance, attending.log)
    return _Work(attending, state, spec, dialer, way, guide).heal(held.missing_since)


def _is_of(place: Environment, state: DeclaredDataset) -> bool:
    """Whether this Pod was made for what is declared: while an instance is moved to another way of deciding who its
    primary is, its former Pods stand still.
    """
    mine = (place.architecture, place.automatic_failover_s is not None)
    return mine == (state.architecture, state.automatic_failover_s is not None)


def _last_primary(before: InstanceStatus | None, state: DeclaredDataset) -> int | None:
    """Who was the primary when somebody last saw all of it; None where that isn't known, or isn't declared any more."""
    pod = "" if before is None else before.primaries.get(SHARD, "")
    ordinal = pod.rpartition("-")[2]
    return int(ordinal) if ordinal.isdigit() and int(ordinal) <= state.replicas else None


@dataclass
class _Work:
    """One turn's work under the Lease."""

    _attending: ReconcileReporter
    _state: DeclaredDataset
    _spec: ReplicationSpec
    _dialer: Dialer
    _way: Way
    _guide: EndpointUpdater

    def heal(self, missing_since: Mapping[Member, float]) -> ReconcileResult:
        attending, way = self._attending, self._way
        view = observe(self._spec, attending.places(), self._dialer)
        what = self._decide(self._spec, view)
        besides = way.besides.look(self._state, attending) if way.besides else None
        if isinstance(what, Done) and (besides is None or besides.ready):
            if attending.before.phase != Phase.READY:
                self._tell(view, "", besides)
            return ReconcileResult(End.RIGHT)
        lines = what.describe() if isinstance(what, Round) else (what.reason,) if isinstance(what, Blocked) else ()
        amiss = [one.message for one in besides.conditions if one.message] if besides else []
        attending.log(f"to heal: {'; '.join([*lines, *amiss][:5])}")
        self._tell(view, "", besides, begun=True)
        try:
            view = converge(
                self._spec,
                attending.places,
                self._dialer,
                deadline_s=TURN_S,
                progress=attending.progress,
                may_go_on=attending.may_go_on,
                missing_since=missing_since,
                decide=self._decide,
            )
            besides = self._heal_besides(view, besides, TURN_S)
        except Interrupted:
            raise
        except KubeError as error:
            return ReconcileResult(End.STOPPED, str(error))
        except ValkeyctlError as error:
            seen = getattr(error, "view", None)
            view = seen if isinstance(seen, ReplicationView) else view
            failure = f"{error.what.rstrip('.')}. {error.remedy} {attending.withheld}".rstrip()
            if seen is view:
                # A member that stays away keeps nobody from watching the others.
                with suppress(errors.Blocked, errors.DeadlineExceeded):
                    besides = self._heal_besides(view, besides, BESIDES_S)
            self._tell(view, failure, besides)
            return ReconcileResult(End.NOT_HEALED, str(error))
        self._tell(view, "", besides)
        return ReconcileResult(End.HEALED)

    def _heal_besides(
        self, view: ReplicationView, besides: SentinelReport | None, deadline_s: float
    ) -> SentinelReport | None:
        if self._way.besides is None or (besides is not None and besides.ready and deadline_s < TURN_S):
            return besides
        found = decide_primary(ReplicationState(self._now(self._spec), view)).primary
        primary = None if found is None else found.member
        return self._way.besides.heal(self._state, self._attending, primary, deadline_s)

    def _decide(self, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """The plan by who is the primary now; and clients are led there."""
        spec = self._now(replace(spec, last_primary=self._spec.last_primary))
        if spec.decided_elsewhere and len(ReplicationState(spec, view).claimants) > 1:
            # One may have been promoted since the last word that is known here: that one would be made a replica again.
            spec = self._with(spec, self._way.asked())
        if self._way.unfenced and not ReplicationState(spec, view).claimants:
            view = replace(view, due=self._way.due())
        primary = settled_primary(ReplicationState(spec, view))
        if primary is not None:
            # Somebody may have been promoted by hand: the former primary then comes back as a replica.
            self._spec = replace(self._spec, last_primary=primary.ordinal)
        self._guide.follow(spec, view)
        directory = self._attending.directory
        withheld = set(directory.withheld)
        # Of whom nothing may be read, the Pod may be there, and with it the data, volumes or not.
        what = plan(replace(spec, persistent=spec.persistent or bool(withheld)), view)
        if self._way.unfenced:
            return hold_back(what, spec, view, directory.dying() | withheld)
        if not self._way.hands_off or not isinstance(what, Round):
            return what
        kept = tuple(step for step in what.actions if not isinstance(step, Promote | Demote | Switchover))
        return replace(what, actions=kept)

    def _now(self, spec: ReplicationSpec) -> ReplicationSpec:
        """With who is the primary by now, where that is somebody else's to say."""
        if not self._way.decided_elsewhere():
            return spec
        return self._with(spec, self._way.primary())

    def _with(self, spec: ReplicationSpec, primary: Member | None) -> ReplicationSpec:
        named = None if primary not in spec.members else primary.ordinal
        return replace(spec, decided_elsewhere=True, last_primary=named)

    def _tell(
        self, view: ReplicationView, failure: str, besides: SentinelReport | None, *, begun: bool = False
    ) -> None:
        spec, before = self._now(self._spec), self._attending.before
        found = combined_report(report(spec, view), besides, self._endpoints(spec, view), formed=spec.formed)
        status = replace(
            before,
            phase=str(found.given_up if failure else found.phase),
            conditions=found.conditions,
            primaries=found.primaries or before.primaries,
            server_version=found.server_version or before.server_version,
            formed=spec.formed or found.phase is Phase.READY,
        )
        self._attending.tell(status, found.conditions[0].message, failure, begun=begun)

    def _endpoints(self, spec: ReplicationSpec, view: ReplicationView) -> Condition | None:
        place = self._attending.runtime.environment
        what = wanted_endpoints(spec, view, {member: node.endpoint for member, node in view.nodes.items()})
        try:
            return endpoints_condition(self._attending.api, place.namespace, place.instance, what)
        except KubeError:
            return None


# ----------------------------------------------------------------------------------------------------------------------
# Have the Sentinels monitor a dataset as declared, and have them hand its primary's role over, as an agent may.
#
# Heavy: imported only when there is something to do.


class NoSentinels(ValkeyctlError):  # noqa: N818  (what it is)
    """Nothing is known of the Sentinels, so that they can't be told anything."""


@dataclass(frozen=True)
class Watchers:
    """The Sentinels of a dataset, as one of its agents reaches them. `password` reads that of its servers.

    `primary` is who is the primary as far as is known, `servers` where the members are now.
    """

    environment: Environment
    password: Callable[[], bytes]
    primary: Callable[[], Member | None]

    def look(self, state: DeclaredDataset, attending: ReconcileReporter) -> SentinelReport:
        """What was found. See `heal.Besides`."""
        watched = _watched(state)
        at = self._spec(state, watched)
        view = observe_sentinels(at, _places(watched), attending.places(), self._to_sentinels(), self._to_servers())
        return sentinel_report(at, view)

    def heal(
        self, state: DeclaredDataset, attending: ReconcileReporter, primary: Member | None, deadline_s: float
    ) -> SentinelReport:
        """See `heal.Besides`."""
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
        """Have the role go to a member. Raises what `may_go_on` does when that finds it done, or as `converge`."""
        self.converge(state, servers, wanted=to, deadline_s=deadline_s, progress=lambda _now: None, may_go_on=may_go_on)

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
        """Bring the Sentinels into the declared state, with the role at `wanted`; what was found in the end. `primary`
        is who has it where they don't say. Raises as the data plane's `converge`.
        """
        watched = _watched(state)
        spec = self._spec(state, watched, primary, wanted)
        view = bring_about(
            spec,
            lambda: _places(watched),
            servers,
            self._to_sentinels(),
            self._to_servers(),
            deadline_s=deadline_s,
            progress=progress,
            may_go_on=may_go_on,
            monitor_as=Credentials(user=SENTINEL, password=self._key()),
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
            # What was declared was accepted by `up`, by whose plan people have seen it.
            any_quorum=True,
            wanted=wanted,
        )

    def _key(self) -> str:
        return self.environment.sentinel_secret.read_bytes().decode()

    def _to_sentinels(self) -> DirectDialer:
        return DirectDialer(Credentials(OPERATOR, self._key(), certificates(self.environment)))

    def _to_servers(self) -> DirectDialer:
        return DirectDialer(Credentials(None, self.password().decode(), certificates(self.environment)))


def _watched(state: DeclaredDataset) -> DeclaredSentinels:
    if state.sentinels is None:
        raise NoSentinels("no Sentinels are declared", remedy="Run `pulumi up`.")
    return state.sentinels


def _places(watched: DeclaredSentinels) -> dict[Member, Endpoint]:
    """Where the Sentinels are now, by their names; those that aren't found are left out."""
    found: dict[Member, Endpoint] = {}
    for ordinal, at in enumerate(watched.sentinels):
        try:
            address = str(socket.getaddrinfo(at.host, at.port, type=socket.SOCK_STREAM)[0][4][0])
        except OSError:
            continue
        one = sentinel(ordinal)
        found[one] = Endpoint(one, at.host.partition(".")[0], at.host, address, at.port)
    return found
