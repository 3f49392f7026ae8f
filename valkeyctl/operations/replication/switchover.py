"""Planned switchover in each failover mode: manual, Lease and Sentinel."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import Protocol

from valkeyctl.dataplane import errors
from valkeyctl.dataplane.client import Dialer
from valkeyctl.dataplane.cluster.observe import MAX_PARALLEL, TIMEOUT_S
from valkeyctl.dataplane.errors import WaitReason
from valkeyctl.dataplane.model import Endpoint, Member
from valkeyctl.dataplane.plan import Done, Plan, Round
from valkeyctl.dataplane.pool import ConnectionPool
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.reconcile import run as run_loop
from valkeyctl.dataplane.replication.election import ReplicationState
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, SwitchoverState
from valkeyctl.dataplane.replication.plan import Action, Promote, plan
from valkeyctl.dataplane.sentinel.apply import SentinelWork
from valkeyctl.dataplane.sentinel.model import SentinelOutcome, SentinelSpec, SentinelsView, SentinelView
from valkeyctl.dataplane.sentinel.observe import sentinels_over
from valkeyctl.dataplane.sentinel.plan import plan as plan_sentinels
from valkeyctl.dataplane.sentinel.state import ReportedPrimary, SentinelState, word_of
from valkeyctl.dataplane.sentinel.steps import Action as SentinelAction
from valkeyctl.dataplane.sentinel.steps import StandDown
from valkeyctl.dataplane.steps import CompletedStep, Wait
from valkeyctl.dataplane.view import Role
from valkeyctl.kube.client import Api
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.errors import ApiConflict
from valkeyctl.kube.pods import decided_by, pod_facts
from valkeyctl.kube.primary_lease import (
    DEFAULT_DURATION_S,
    PrimaryLease,
    appoint,
    drop_wish,
    give_up,
    read_primacy,
    vacate,
    wish_for,
)
from valkeyctl.kube.replication import SentinelSide, by_holder, by_word
from valkeyctl.kube.status import InstanceStatus, recorded_primary
from valkeyctl.operations.props import Place
from valkeyctl.operations.replication.props import DatasetDeclaration

# ----------------------------------------------------------------------------------------------------------------------
# Who decides which member is the primary: this program, the holder of a Lease, or the Sentinels.
#
# Each of them tells the planner what is decided, lets nobody be promoted past it, and moves the role its own way.

DECISION_S = 0.5
"""How old what is known of a decision may be."""
HANDOVER_S = 60.0
"""How long a role may take to move."""
UNLED_TERMS = 3
"""For so many terms of the Lease nobody may have taken it until `up` says why, or does something about it."""
TOLD_S = 15.0
"""How long Sentinels may take to monitor a primary that they had no part in."""
_LOOK_S = 0.2


Decide = Callable[[ReplicationSpec, ReplicationView], Plan[Action]]


class ReconcileCall(Protocol):
    """One converge of the servers."""

    def __call__(
        self,
        decide: Decide,
        at_most_s: float = float("inf"),
        *,
        wanted: Member | None = None,
    ) -> ReplicationView:
        """Goes on until `decide` says Done. `wanted`: whom the planner is to give the role to."""
        ...


@dataclass(frozen=True)
class SwitchoverContext:
    """What an authority works with.

    `did` keeps a step that was done; `moved` hears who has the role now, as soon as that is sure. `deadline` by the
    monotonic clock.
    """

    converge: ReconcileCall
    may_go_on: Callable[[], None]
    progress: Callable[[Progress], None]
    did: Callable[[CompletedStep], None]
    moved: Callable[[Member], None]
    deadline: float

    def left_s(self, at_most_s: float) -> float:
        """How long something may take."""
        return min(at_most_s, max(self.deadline - time.monotonic(), 1.0))


class FailoverMode(Protocol):
    """See the module. `recorded`: the ordinal of who was the primary last, as the status tells; None: it doesn't."""

    recorded: int | None

    def informed(self, spec: ReplicationSpec, *, anew: bool = False) -> ReplicationSpec:
        """The specification with what is decided, as it was known half a second ago at the earliest. Errors: those of
        the API.

        `anew`: by a word that is asked for now, and that names nobody while it is being decided.
        """
        ...

    def admit(self, what: Plan[Action]) -> Plan[Action]:
        """What of a plan is for this program to do. Errors: those of the API."""
        ...

    def hand_over(self, to: Member, now: Member, means: SwitchoverContext) -> None:
        """Returns when the role is with that member, and no longer with the one that has it `now`. Errors: Blocked,
        DeadlineExceeded, those of the API, what `may_go_on` raises.
        """
        ...


def informed_of(view: ReplicationView, authority: FailoverMode, spec: ReplicationSpec) -> ReplicationSpec:
    """What is decided, for who changes roles by it and by what was seen. Errors: those of the API.

    Of two that call themselves the primary one may have been promoted since the last word that is known here: that one
    would be made a replica again, and what it took would be lost.
    """
    informed = authority.informed(spec)
    if informed.decided_elsewhere and len(ReplicationState(informed, view).claimants) > 1:
        return authority.informed(spec, anew=True)
    return informed


@dataclass
class ManualMode:
    """Nobody but `up` promotes."""

    recorded: int | None = None

    def informed(self, spec: ReplicationSpec, *, anew: bool = False) -> ReplicationSpec:  # noqa: ARG002 - it knows
        """See Authority."""
        return replace(spec, last_primary=self.recorded)

    def admit(self, what: Plan[Action]) -> Plan[Action]:
        """See Authority."""
        return what

    def hand_over(self, to: Member, now: Member, means: SwitchoverContext) -> None:
        """See Authority: the server does it, told by its own command."""
        means.converge(until_moved(to, now), HANDOVER_S, wanted=to)
        self.recorded = to.ordinal
        means.moved(to)


@dataclass
class LeaseMode:
    """The agents promote whoever holds the Lease; as long as nobody has ever held it, this is as where only `up` does.

    The first holder is appointed here, and its own agent promotes it; but one whose agent ignores Leases is promoted
    here. Where the last holder is gone with writes that nobody else has, the agents wait for it until a person gives
    them up: `allowDataLoss: true` does.
    """

    api: Api
    place: Place
    members: Sequence[Member]
    recorded: int | None = None
    _holder: Member | None = None
    _wish: Member | None = None
    _settled: bool = True
    _term_s: float = DEFAULT_DURATION_S
    _may_lose: bool = False
    _persistent: bool = False
    _unled_since: float | None = None
    _version: str = ""
    _written_at: float = field(default=float("-inf"))
    _asked_at: float = field(default=float("-inf"))

    def informed(self, spec: ReplicationSpec, *, anew: bool = False) -> ReplicationSpec:
        """See Authority."""
        self._may_lose, self._persistent = spec.accept_data_loss, spec.persistent
        if anew or time.monotonic() - self._asked_at >= DECISION_S:
            self._ask()
        return by_holder(spec, self._holder, self.recorded)

    def admit(self, what: Plan[Action]) -> Plan[Action]:
        """See Authority: in the place of promoting a member it is appointed."""
        if not isinstance(what, Round):
            return what
        promoted = [step.member for step in what.actions if isinstance(step, Promote)]
        if not promoted:
            return self._end_waiting(what)
        place = self.place
        self._free()
        if self._holder is None and self._ignores_leases(promoted[0]):
            return what
        appoint(self.api, place.namespace, place.instance, promoted[0], candidates=self.members)
        self._ask()
        rest = tuple(step for step in what.actions if not isinstance(step, Promote))
        waits = (*what.waits, *(Wait(member, "its agent has made it the primary") for member in promoted))
        return Round(rest, waits, what.blocked)

    def hand_over(self, to: Member, now: Member, means: SwitchoverContext) -> None:
        """See Authority: the holder's agent does it, which is told by a wish."""
        place, lease = self.place, self._ask()
        if lease is not None and self._ignores_leases(now):
            vacate(self.api, place.namespace, lease)
            self._ask()
        # Where the Lease names that one already, and the servers don't, nobody has kept it: its agents go by another
        # way of deciding, as after an interrupted change of the architecture.
        if self._holder in (None, to):
            decide = until_moved(to, now)
            means.converge(
                lambda spec, view: decide(replace(spec, decided_elsewhere=False), view), HANDOVER_S, wanted=to
            )
            self.recorded = to.ordinal
            means.moved(to)
            return
        until = time.monotonic() + means.left_s(HANDOVER_S)
        asked: Member | None = None
        # Until the former holder has let go of it, that one may take writes.
        while self._holder != to or not self._settled:
            means.may_go_on()
            if self._holder not in (None, to) and self._wish != to:
                # A wish is gone when the holder changes: should another take over meanwhile, or this one take the role
                # back since the successor wasn't ready, it is told again.
                asked = self._holder
                wish_for(self.api, place.namespace, place.instance, to)
            if time.monotonic() >= until:
                drop_wish(self.api, place.namespace, place.instance)
                raise errors.Blocked(
                    f"the role didn't move from {asked or now} to {to} in {HANDOVER_S:.0f} s",
                    where=place.instance,
                    remedy=f"See what the agent of {asked or now} tells: kubectl logs, container agent.",
                )
            time.sleep(_LOOK_S)
            self._ask()
        means.did(CompletedStep(f"{now}: hand the primary's role over to {to}"))
        means.moved(to)

    def _end_waiting(self, what: Round[Action]) -> Round[Action]:
        """Where the agents could have made somebody the primary, and haven't: tell what for, or give that up."""
        undecided = [wait.member for wait in what.waits if wait.reason is WaitReason.PRIMARY_UNDECIDED]
        now = time.monotonic()
        self._unled_since = (self._unled_since or now) if undecided else None
        holder = self._holder
        if self._unled_since is None or holder is None or now - self._unled_since < UNLED_TERMS * self._term_s:
            return what
        ignoring = [one for one in undecided if self._ignores_leases(one)]
        is_away = any(one.member == holder and one.reason is not WaitReason.PRIMARY_UNDECIDED for one in what.waits)
        # A disk that may come back is given up by a person alone.
        awaits_disk = self._persistent and is_away
        # For a member that leaves no plan waits: so it isn't known whether it answers.
        is_back = not is_away and holder in self.members
        self._free(() if awaits_disk and not self._may_lose else ignoring, is_back=is_back)
        if self._holder != holder:
            self._unled_since = None
            return what
        # By that the agents would promote another one, with less, past an heir that doesn't answer them.
        if self._may_lose and not ignoring:
            give_up(self.api, self.place.namespace, self.place.instance, holder)
            self._unled_since = None
            return what
        why = (
            f"{holder} comes back, which may have writes that nobody else has (`allowDataLoss: true` gives those up), "
            "or an agent takes over: each logs what it waits for"
        )
        waits = (Wait(one.member, why) if one.reason is WaitReason.PRIMARY_UNDECIDED else one for one in what.waits)
        return replace(what, waits=tuple(waits))

    def _free(self, ignoring: Sequence[Member] = (), *, is_back: bool = False) -> None:
        """Take the Lease from a holder by whom nobody else ever gets it: then `up` decides again.

        Its agent ignores Leases. Or it is the only candidate, and gone, and a person does without what it had. Or those
        who are to be the primary are `ignoring` Leases, and never take it. Nor do they promise a silent holder anything
        that it could go on by. An only candidate needs no promises: it has to be back (`is_back`), and a replica.
        """
        lease = self._ask()
        if lease is None or lease.holder is None:
            return
        holder = lease.holder.member
        is_lost = self._may_lose and lease.candidates <= {holder} and self._is_gone(holder)
        is_silent = time.monotonic() - self._written_at >= UNLED_TERMS * self._term_s
        in_vain = is_silent and bool(ignoring) and (is_back or not lease.candidates.isdisjoint(ignoring))
        if is_lost or in_vain or self._ignores_leases(holder):
            with suppress(ApiConflict):  # Another one has taken it just now.
                vacate(self.api, self.place.namespace, lease)
            self._ask()

    def _ignores_leases(self, member: Member) -> bool:
        way = decided_by(Directory(self.api, self.place.namespace, self.place.instance)).get(member)
        return way is not None and way.ignores_leases

    def _is_gone(self, member: Member) -> bool:
        """Whether no node has its Pod. On a lost node its server may take writes: an only candidate's have no end."""
        (fact,) = pod_facts(Directory(self.api, self.place.namespace, self.place.instance), [member])
        return not fact.scheduled and not fact.lacks

    def _ask(self) -> PrimaryLease | None:
        lease = read_primacy(self.api, self.place.namespace, self.place.instance)
        if lease is not None and lease.version != self._version:
            self._version, self._written_at = lease.version, time.monotonic()
        self._term_s = lease.duration_s if lease is not None else self._term_s
        self._holder = lease.holder.member if lease is not None and lease.holder is not None else None
        self._wish = lease.wish if lease is not None else None
        self._settled = lease is None or lease.yielding is None
        self._asked_at = time.monotonic()
        return lease


@dataclass
class SentinelMode:
    """The Sentinels promote. Where none of them monitors the dataset yet, this is as where only `up` does; and so it is
    where they can't decide any more: they are made to stand down.
    """

    side: SentinelSide
    servers: Callable[[], Mapping[Member, Endpoint]]
    server_links: ConnectionPool
    sentinel_links: ConnectionPool
    recorded: int | None = None
    _word: ReportedPrimary = field(default_factory=lambda: ReportedPrimary(decides=False))
    _asked_at: float = field(default=float("-inf"))
    _passed_over: bool = False
    _called_for_since: dict[StandDown, float] = field(default_factory=dict[StandDown, float])

    def informed(self, spec: ReplicationSpec, *, anew: bool = False) -> ReplicationSpec:
        """See Authority."""
        if anew or time.monotonic() - self._asked_at >= DECISION_S:
            self._word, self._asked_at = word_of(self.side.spec, self._told()), time.monotonic()
        word = replace(self._word, decides=False) if self._passed_over else self._word
        if anew and word.decides and word.is_open:
            return replace(spec, decided_elsewhere=True, last_primary=None)
        return by_word(spec, word, self.recorded)

    def admit(self, what: Plan[Action]) -> Plan[Action]:
        """See Authority. Where the servers wait for the Sentinels' word, it is seen to that somebody can give it."""
        if not isinstance(what, Round) or all(wait.reason is not WaitReason.PRIMARY_UNDECIDED for wait in what.waits):
            return what
        stuck = [Wait(step.member, f"it has forgotten {step.name}, as it can't fail over") for step in self._relieve()]
        return replace(what, waits=(*stuck, *what.waits))

    def hand_over(self, to: Member, now: Member, means: SwitchoverContext) -> None:
        """See Authority: a Sentinel leads it, with the servers.

        But where the Sentinels have yet to hear of a server, as when they join a dataset whose primary is still of the
        template that lets none of them in, the servers do it by themselves.
        """
        if not any(isinstance(one, SentinelView) and one.knows_servers for one in self._told().values()):
            self._passed_over = True
            try:
                means.converge(until_moved(to, now), HANDOVER_S, wanted=to)
            finally:
                self._passed_over = False
            self.recorded = to.ordinal
            means.moved(to)
            self._tell_of(to, means)
            return
        self._until(_Switchover, to, means, HANDOVER_S)
        means.moved(to)

    def work(self) -> SentinelWork:
        """What a converge of the Sentinels is about."""
        return self._work(SentinelWork, self.side.spec)

    def _tell_of(self, primary: Member, means: SwitchoverContext) -> None:
        """The role has moved past the Sentinels: whoever starts next asks them whom to follow. What they can't be told
        now they are told at the end.
        """
        with suppress(errors.DeadlineExceeded, errors.Blocked):
            self._until(_Naming, primary, means, TOLD_S)

    def _until(self, kind: type[_Moving], primary: Member, means: SwitchoverContext, at_most_s: float) -> None:
        work = self._work(kind, replace(self.side.spec, wanted=primary))
        run_loop(work, deadline_s=means.left_s(at_most_s), progress=means.progress, may_go_on=means.may_go_on)
        self._asked_at = float("-inf")

    def _work(self, kind: type[SentinelWork], spec: SentinelSpec) -> SentinelWork:
        links = self.sentinel_links, self.server_links
        return kind(spec, self.side.directory, self.servers, links, self.side.monitor_as)

    def _relieve(self) -> Sequence[StandDown]:
        """Has Sentinels stand down that the plan has called to for long enough; all that it calls to."""
        work = self.work()
        found, now = work.decide(work.look()), time.monotonic()
        steps = [step for step in found.actions if isinstance(step, StandDown)] if isinstance(found, Round) else []
        self._called_for_since = {step: self._called_for_since.get(step, now) for step in steps}
        due = [step for step, since in self._called_for_since.items() if now - since >= step.sure_in_s]
        if due:
            work.carry_out(due)
            self._asked_at = float("-inf")
        return steps

    def _told(self) -> Mapping[Member, SentinelOutcome]:
        return sentinels_over(self.sentinel_links, self.side.spec, self.side.directory())


def until_moved(to: Member, former: Member) -> Decide:
    """The planner, but Done as soon as the role is with who is to have it: the former primary need not be in sync
    again, since the new one's version may be one that it can't follow.
    """

    def decide(spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        heir, before = view.nodes.get(to), view.nodes.get(former)
        settled = heir is not None and heir.role is Role.PRIMARY and heir.handover is SwitchoverState.NONE
        if settled and (before is None or before.role is Role.REPLICA):
            return Done()
        return plan(spec, view)

    return decide


def authority_of(
    directory: Directory,
    place: Place,
    dialer: Dialer,
    members: Sequence[Member],
    stack: ExitStack,
    *,
    side: SentinelSide | None,
    by_lease: bool,
    recorded: int | None,
) -> FailoverMode:
    """Who decides which member of a dataset is the primary. What is opened is closed with the stack."""
    if side is not None:
        to_servers = stack.enter_context(ConnectionPool(dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL))
        to_sentinels = stack.enter_context(ConnectionPool(side.dialer, timeout_s=TIMEOUT_S, max_parallel=MAX_PARALLEL))
        return SentinelMode(side, directory, to_servers, to_sentinels, recorded)
    return LeaseMode(directory.api, place, members, recorded) if by_lease else ManualMode(recorded)


class _Moving(SentinelWork):
    """Ends as soon as the role is with who is wanted, and `is_over` says so: what else is to be put right can wait."""

    def decide(self, view: SentinelsView) -> Plan[SentinelAction]:
        k = SentinelState(self.spec, view)
        if k.live is not None and k.live.member == self.spec.wanted and self.is_over(k):
            return Done()
        return plan_sentinels(self.spec, view)

    def is_over(self, k: SentinelState) -> bool:
        raise NotImplementedError


class _Switchover(_Moving):
    """The Sentinels are done with the handover that one of them leads."""

    def is_over(self, k: SentinelState) -> bool:
        return not k.failing_over


class _Naming(_Moving):
    """All Sentinels that answer monitor the new primary."""

    def is_over(self, k: SentinelState) -> bool:
        return k.agreeing == tuple(k.declared)


def agree(sentinels: SentinelMode, means: SwitchoverContext) -> SentinelsView:
    """Has the Sentinels monitor the primary as declared, know each other, and forget who is gone; the last look.

    Errors: Blocked, DeadlineExceeded, those of the API, what `may_go_on` raises.
    """
    left_s = means.left_s(float("inf"))
    return run_loop(sentinels.work(), deadline_s=left_s, progress=means.progress, may_go_on=means.may_go_on)


# ----------------------------------------------------------------------------------------------------------------------
# A Lease `<instance>-primary` that names who was the primary before somebody was promoted without it.
#
# Should it decide again, as where a change of the way to fail over is taken back, that one would get the role again,
# with what it had then. Held by nobody, it is taken by the primary that lives.


def free_lease(api: Api, declaration: DatasetDeclaration) -> None:
    """Has nobody hold it where none is to decide (any more): `up` is about to promote somebody. Idempotent.

    Its holder may have renewed it just now; nobody is promoted before a second look, which tries again. Errors: those
    of the API.
    """
    if declaration.automatic_failover_s is None:
        _vacate(api, declaration, None)


def free_former_lease(api: Api, declaration: DatasetDeclaration, before: InstanceStatus | None) -> None:
    """Has nobody hold it where it is to decide again, and agents have made another one the primary meanwhile.

    To be called before agents are told that it decides. Idempotent. Errors: those of the API.
    """
    told, primary = before.declared if before else None, recorded_primary(before)
    taken_back = declaration.automatic_failover_s is not None and told is not None and told.automatic_failover_s is None
    if taken_back and primary is not None:
        _vacate(api, declaration, primary)


def _vacate(api: Api, declaration: DatasetDeclaration, primary: int | None) -> None:
    """`primary`: who is known to be it, and may keep the Lease, if its own agent has taken it; None: nobody may.

    One that was given it, and whose agent ignores Leases, never renews it: another would take it, and be promoted.
    """
    place = declaration.place
    lease = read_primacy(api, place.namespace, place.instance)
    holder = None if lease is None else lease.holder
    if lease is not None and holder is not None and (holder.member.ordinal != primary or not holder.token):
        with suppress(ApiConflict):
            vacate(api, place.namespace, lease)
