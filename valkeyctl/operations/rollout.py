"""Execution of a rollout: evicts Pods, waits for their replacements and switches primaries over."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.cluster.plan import Plan, Steps, plan
from valkeyctl.dataplane.cluster.reconcile import Deadline
from valkeyctl.dataplane.cluster.rollout import plan_roles, upgraded_first
from valkeyctl.dataplane.errors import Blocked, DeadlineExceeded
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Done
from valkeyctl.dataplane.reconcile import SETTLE_S
from valkeyctl.dataplane.steps import CompletedStep, Wait
from valkeyctl.dataplane.view import View
from valkeyctl.kube.client import Api, Object, path_of
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.labels import SERVER_CONTAINER, config_name
from valkeyctl.kube.pods import PodFacts, pod_facts
from valkeyctl.kube.workloads import delete_now, evict
from valkeyctl.operations.primary_placement import with_roles
from valkeyctl.operations.progress import MORE_TIME
from valkeyctl.operations.props import Place
from valkeyctl.operations.rollout_plan import (
    Await,
    Finished,
    MoveRoles,
    Next,
    Refuse,
    Replace,
    Terms,
    plan_roll,
    states,
)
from valkeyctl.operations.session import Session

# ----------------------------------------------------------------------------------------------------------------------
# For how long disruption budgets have refused to let a Pod go: each plan asks them once, and then another is made.

EVICT_S = 120.0
"""How long a disruption budget may keep a Pod from being evicted, all members being right."""
ASKED_EVERY_S = 0.1
"""How often a budget is asked, each time for a new plan."""
ANEW_AFTER_S = 5.0
"""Refusals that are further apart aren't one: something else was to be done meanwhile, and may have been the reason."""


@dataclass
class EvictionRefusals:
    """Of one run. `where`: whose Pods they are."""

    where: str
    _first_and_last: dict[str, tuple[float, float]] = field(default_factory=dict[str, tuple[float, float]])

    def is_recent(self, fact: PodFacts) -> bool:
        """Whether this Pod's budget refused a moment ago, and needn't be asked yet."""
        return fact.uid in self._first_and_last and time.monotonic() - self._first_and_last[fact.uid][1] < ASKED_EVERY_S

    def note(self, fact: PodFacts, refusal: str, *, deadline: float) -> float:
        """Takes note of one; returns for how many seconds this Pod has been refused. Errors: Blocked, where that is too
        long, or the time is over.
        """
        now = time.monotonic()
        first, last = self._first_and_last.get(fact.uid, (now, now))
        if now - last >= ANEW_AFTER_S:
            first = now
        self._first_and_last[fact.uid] = first, now
        until = min(first + EVICT_S, deadline)
        if now >= until:
            raise Blocked(
                f"{fact.pod} couldn't be evicted for {max(0.0, until - first):.0f} s: {refusal}",
                where=self.where,
                remedy="See which Pods aren't Ready, and why (kubectl get pods, describe pdb), and run it again.",
            )
        return now - first


# ----------------------------------------------------------------------------------------------------------------------
# Replaces Pods of a former template, whatever the architecture; whose turn it is, others decide.

OBSERVED_S = 30.0
"""How long the StatefulSets' controller may take to notice what was declared."""
TOLD_AFTER_S = 3.0
"""A Pod counts as Ready some seconds after its server is in sync: what a budget says until then needn't be told."""
MAY_GO = "a disruption budget lets its Pod go"
"""What is waited for after a refusal."""
FACTS_S = 1.0
"""How old what is known of the Pods may be while the data plane is at work."""
_REPLACE_POLL_S = 0.1


@dataclass(frozen=True)
class RolloutContext:
    """What replacing is given to work with.

    `may_go_on` raises where the work must stop; `did` keeps a step that was done, `warn` shouts one, `tell` shows a
    line; `replaced` hears whose Pods are new.
    """

    may_go_on: Callable[[], None]
    did: Callable[[CompletedStep], None]
    warn: Callable[[str], None]
    tell: Callable[[str], None]
    replaced: Callable[[Sequence[Member]], None]
    deadline: Deadline


@dataclass
class PodReplacer:
    """The Pods of one instance, over one run. `leaving`: members that exist and aren't declared any more."""

    api: Api
    place: Place
    directory: Directory
    members: Sequence[Member]
    leaving: Sequence[Member]
    hands: RolloutContext
    facts: Sequence[PodFacts] = ()
    looked_at: float = field(default=float("-inf"))
    _settings_at: str = ""
    _total: int = 0
    _refusals: EvictionRefusals = field(init=False)

    def __post_init__(self) -> None:
        self._refusals = EvictionRefusals(self.place.instance)

    @property
    def outdated(self) -> list[PodFacts]:
        """The Pods of a former template, as last seen, and those that can't start by former settings."""
        return [fact for fact in self.facts if fact.outdated]

    @property
    def progress(self) -> str:
        """How far it is, to go before a line of progress; "" where nothing is rolled."""
        return f"{self._total - len(self.outdated)} of {self._total} Pods are new; " if self._total else ""

    def look(self, *, if_older_than_s: float = 0.0) -> None:
        """Reads the facts of all members' Pods, unless they are known well enough."""
        if time.monotonic() - self.looked_at < if_older_than_s:
            return
        facts = pod_facts(self.directory, self.members)
        self.facts = [replace(one, outdated=True) if fails_by(one, self._settings_at) else one for one in facts]
        self.looked_at = time.monotonic()
        self._total = max(self._total, len(self.outdated))

    def follow(self, *, missing: bool) -> None:
        """Looks again, now and then, while Pods are outdated or a member is `missing`: one that can't start by former
        settings shows it only between two of its starts.
        """
        if missing or self.outdated:
            self.look(if_older_than_s=FACTS_S)

    def await_controllers(self) -> None:
        """Which Pods are outdated can be told only when the StatefulSets' controller has seen the newest templates."""
        until = min(time.monotonic() + OBSERVED_S, self.hands.deadline.at)
        while unseen := [name_of(one) for one in self.directory.workloads() if not is_observed(one)]:
            self.hands.may_go_on()
            if time.monotonic() >= until:
                raise Blocked(
                    f"the StatefulSet controller hasn't taken notice of {', '.join(unseen[:4])} for {OBSERVED_S:.0f} s",
                    where=self.place.instance,
                    remedy="See whether the cluster's kube-controller-manager runs.",
                )
            time.sleep(_REPLACE_POLL_S)
        path = path_of("v1", "configmaps", self.place.namespace, config_name(self.place.instance))
        self._settings_at = changed_at(self.api.find(path) or {})
        self.look()

    def late(self, why: str) -> DeadlineExceeded:
        """What a person is told where the time is over before all Pods are new."""
        return DeadlineExceeded(
            f"not all Pods were replaced in time: {len(self.outdated)} of {self._total} are left"
            f"{f': {why}' if why else ''}",
            where=self.place.instance,
            remedy=MORE_TIME,
        )

    def replace(self, step: Replace) -> bool:
        """Evicts these members' Pods; deletes them where they serve nothing. Whether any goes.

        A budget is asked once, and what it refuses is left: what was safe when this was planned needn't be at the next
        try. Errors: Blocked, where it has refused for too long; those of the API.
        """
        facts = {fact.member: fact for fact in self.facts}
        gone: list[Member] = []
        for member in step.members:
            self.hands.may_go_on()
            fact = facts[member]
            if step.idle:
                delete_now(self.api, self.place.namespace, fact.pod, uid=fact.uid)
            elif not self._evict(fact, ours=bool(gone)):
                break
            gone.append(member)
            if step.loses:
                self.hands.warn(f"{fact.pod}: the data goes with the Pod, as `allowDataLoss` permits")
            why = f", which couldn't start ({fact.reason or fact.phase})" if step.idle else ""
            self.hands.did(CompletedStep(f"{member}: replace its Pod{why}", frozenset({member.shard})))
        if gone:
            self.hands.replaced(gone)
            # What is known of these Pods is known to be wrong now.
            self.looked_at = float("-inf")
        return bool(gone)

    def _evict(self, fact: PodFacts, *, ours: bool) -> bool:
        """Whether the Pod goes. `ours`: Pods of other shards were evicted in the same step.

        The instance's own budget allows one Pod at a time. Where a person allowed several shards at a time, or a Pod
        that is leaving isn't Ready and never may be, that this budget alone refuses is no reason to wait: the plan has
        weighed all that it protects.
        """
        if self._refusals.is_recent(fact):
            return False
        refusal = evict(self.api, self.place.namespace, fact.pod, uid=fact.uid)
        if not refusal:
            return True
        of_ours = f"disruption budget {self.place.instance} needs" in refusal
        if of_ours and (ours or self._leavers_arent_ready()):
            delete_now(self.api, self.place.namespace, fact.pod, uid=fact.uid)
            return True
        if self._refusals.note(fact, refusal, deadline=self.hands.deadline.at) >= TOLD_AFTER_S:
            self.hands.tell(f"{self.progress}{fact.pod} may not be evicted yet: {refusal}")
        return False

    def _leavers_arent_ready(self) -> bool:
        return bool(self.leaving) and any(not fact.ready for fact in pod_facts(self.directory, self.leaving))


def is_observed(workload: Object) -> bool:
    """Whether a StatefulSet's status is about what is declared in it now."""
    wanted = (workload.get("metadata") or {}).get("generation")
    seen = (workload.get("status") or {}).get("observedGeneration")
    return wanted is None or int(seen or 0) >= int(wanted)


def changed_at(item: Object) -> str:
    """When an object was changed last, as Kubernetes writes times; "" where it doesn't tell. Pure."""
    fields = (item.get("metadata") or {}).get("managedFields") or []
    return max((str(one.get("time") or "") for one in fields), default="")


def fails_by(fact: PodFacts, settings_at: str) -> bool:
    """Whether a Pod's server ends at each start, and the settings have changed since the Pod was made.

    It keeps those that it began with until a server has taken others. Those that running servers are told aren't part
    of the template: once they are corrected, nothing else would replace it.
    """
    crashes = fact.reason == "CrashLoopBackOff" and fact.container == SERVER_CONTAINER and not fact.server_runs
    return crashes and fact.made_at < settings_at


def name_of(workload: Object) -> str:
    """The name of a StatefulSet."""
    return str(workload["metadata"]["name"])


# ----------------------------------------------------------------------------------------------------------------------
# The planner for the time in which a roll moves roles.


@dataclass
class MovingRoles:
    """Plans roles alone, for one converge. Done also where these only wait while something else is to be put right.

    So the roll gets its turn back, has that healed, and decides anew who is to take over: a Pod that came back empty
    meanwhile is waited for in vain as long as nobody attaches it. Not at once: each handover passes through states in
    which there is nothing to do for a moment, and the next role is to move right after it.
    """

    _stuck_since: float | None = None

    def __call__(self, spec: Spec, view: View) -> Plan:
        """See `plan_roles`."""
        what = plan_roles(spec, view)
        if not _only_waits(what) or isinstance(plan(replace(spec, primaries={}, slots_stay=True), view), Done):
            self._stuck_since = None
            return what
        now = time.monotonic()
        self._stuck_since = self._stuck_since or now
        return Done() if now - self._stuck_since >= SETTLE_S else what


def _only_waits(what: Plan) -> bool:
    return isinstance(what, Steps) and not what.actions


# ----------------------------------------------------------------------------------------------------------------------
# Carries a roll out: looks, has `rolling` decide, evicts Pods, moves roles; between two steps the data plane heals.
#
# It runs inside the converge of an `up`, under its Lease: no agent does anything meanwhile but guard its own server.

Decide = Callable[[Spec, View], Plan]
Converge = Callable[[Spec, Decide, float], View]
"""Brings Valkey to a Spec with a planner, within so many seconds."""

HANDOVER_S, ONE_MORE_S = 60.0, 6.0
"""How long a role may take to move; each that moves with it may need a second try of the servers."""
PLACINGS = 3
"""How often roles are placed in one `up`, should Pods be put elsewhere meanwhile."""
_PAUSE_S = 0.1


@dataclass
class Rollout:
    """One roll; also of nothing, where all Pods are of the newest template."""

    session: Session
    terms: Terms
    pods: PodReplacer
    converge: Converge
    _why: str = ""
    _slots_wait: bool = False

    def run(self, *, slots_wait: bool = False) -> View:
        """Brings Valkey to what is declared, and every Pod to the newest template; returns the last look.

        `slots_wait`: they need memory that only new Pods have, and move after these have come.
        Idempotent and resumable. Errors: Blocked, DeadlineExceeded, those of the API, what `may_go_on` raises.
        """
        self.pods.await_controllers()
        if slots_wait and self.pods.outdated:
            self._slots_wait = True
            self._roll(replace(self.session.spec, slots_stay=True))
            self._slots_wait = False
        return self._place_roles(self._roll(self.session.spec))

    @property
    def has_more_to_do(self) -> bool:
        """Whether this isn't the end when Valkey is as the data plane was asked for."""
        return self._slots_wait or bool(self.pods.outdated)

    def _roll(self, spec: Spec) -> View:
        # Where primaries are to be in the end counts when all else is done: until then roles move as the roll needs.
        rolled = replace(spec, primaries={})
        while True:
            self.pods.hands.may_go_on()
            view = self._converge(rolled, self.decide)
            if not self.pods.outdated:
                return view
            self.pods.look()
            step = plan_roll(spec, view, states(self.pods.facts), self.terms)
            if isinstance(step, Finished) and isinstance(plan(rolled, view), Done):
                return view
            self._take(step, rolled)
            if time.monotonic() >= self.pods.hands.deadline.at:
                raise self.pods.late(self._why)

    def decide(self, spec: Spec, view: View) -> Plan:
        """The data plane's plan; but Done, so that the roll gets its turn, as soon as a Pod is to be replaced."""
        self.pods.follow(missing=bool(view.missing))
        if not self.pods.outdated:
            return plan(spec, view)
        what = plan(upgraded_first(spec, view, outdated=bool(self.pods.outdated)), view)
        if isinstance(what, Done):
            return what
        return Done() if isinstance(plan_roll(spec, view, states(self.pods.facts), self.terms), Replace) else what

    def _try_again(self, spec: Spec, view: View) -> Plan:
        """After a budget's refusal: asks it again for as long as the Pod is still the next one to be replaced.

        Done when it goes, and as soon as anything else comes first: a member may be lost, or come back empty, and this
        one be the last copy.
        """
        self.pods.look(if_older_than_s=ASKED_EVERY_S)
        step = plan_roll(spec, view, states(self.pods.facts), self.terms)
        if not isinstance(step, Replace) or self.pods.replace(step):
            return Done()
        return Steps((Wait(step.members[0], MAY_GO),))

    def _place_roles(self, view: View) -> View:
        """Last of all: moves roles to where they are to be, by where the Pods are now that all are as they should be.

        Looked at again afterwards: a Pod may have been put elsewhere meanwhile. Where that goes on, it is for the next
        `up`.
        """
        first = not self.session.spec.formed
        for _ in range(PLACINGS):
            if self.session.declaration.spread_primaries or first:
                self.pods.look()
            spec = with_roles(self.session, view, self.pods.facts, self.pods.hands.tell, first=first)
            if isinstance(plan(spec, view), Done):
                break
            view = self._converge(spec, plan)
        return view

    def _converge(self, spec: Spec, decide: Decide, at_most_s: float = float("inf")) -> View:
        return self.converge(spec, decide, at_most_s)

    def _take(self, step: Next, rolled: Spec) -> None:
        self._why = step.why if isinstance(step, Await) else ""
        match step:
            case Replace():
                if not self.pods.replace(step):
                    self._converge(rolled, self._try_again)
            case MoveRoles(primaries=primaries):
                # They move one after the other.
                within_s = HANDOVER_S + (len(primaries) - 1) * ONE_MORE_S
                self._converge(replace(rolled, primaries=dict(primaries)), MovingRoles(), within_s)
            case Refuse(reason=reason, remedy=remedy):
                raise Blocked(reason, where=self.session.place.instance, remedy=remedy)
            case Await() | Finished():
                time.sleep(_PAUSE_S)
