"""Execution of a rollout: evicts Pods, waits for their replacements and switches primaries over."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from valkeyctl.dataplane.cluster.plan import Plan, plan
from valkeyctl.dataplane.cluster.rollout import plan_roles, upgraded_first
from valkeyctl.dataplane.errors import Blocked, DeadlineExceeded
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Done, Round
from valkeyctl.dataplane.reconcile import SETTLE_S, Deadline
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
# Evictions that a PodDisruptionBudget refuses. Each plan makes one attempt, and then the rollout plans again.

EVICT_S = 120.0
"""Seconds for which a PodDisruptionBudget may refuse an eviction while all members are healthy."""
ASKED_EVERY_S = 0.1
"""Minimum seconds between attempts to evict the same Pod."""
ANEW_AFTER_S = 5.0
"""Seconds between two refusals after which the timer restarts: other work ran in between, and may have caused them."""


@dataclass
class EvictionRefusals:
    """The times of the first and last refused eviction of each Pod in one update. `where` is the instance name."""

    where: str
    _first_and_last: dict[str, tuple[float, float]] = field(default_factory=dict[str, tuple[float, float]])

    def is_recent(self, fact: PodFacts) -> bool:
        """Return whether this Pod's eviction was refused too recently to retry."""
        return fact.uid in self._first_and_last and time.monotonic() - self._first_and_last[fact.uid][1] < ASKED_EVERY_S

    def note(self, fact: PodFacts, refusal: str, *, deadline: float) -> float:
        """Record a refusal, and return the number of seconds for which this Pod's eviction has been refused.

        Raises Blocked after `EVICT_S` seconds, or at `deadline` (monotonic time) if that is earlier.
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
# Replacement of outdated Pods, for all topologies. The planners choose the order.

OBSERVED_S = 30.0
"""Seconds to wait for the StatefulSet controller to observe the latest generation."""
TOLD_AFTER_S = 3.0
"""Seconds before a refused eviction is reported. Short refusals are normal, because readiness lags replica sync."""
MAY_GO = "a disruption budget lets its Pod go"
"""The wait reason after a refused eviction."""
FACTS_S = 1.0
"""Maximum age in seconds of the cached Pod state during reconciliation."""
_REPLACE_POLL_S = 0.1


@dataclass(frozen=True)
class RolloutContext:
    """The callbacks and the deadline that a rollout gets from its update.

    Attributes:
        may_go_on: Raises if the update must stop.
        did: Records a completed step.
        warn: Logs a warning.
        tell: Shows a progress line.
        replaced: Receives the members whose Pods were just evicted or deleted.
    """

    may_go_on: Callable[[], None]
    did: Callable[[CompletedStep], None]
    warn: Callable[[str], None]
    tell: Callable[[str], None]
    replaced: Callable[[Sequence[Member]], None]
    deadline: Deadline


@dataclass
class PodReplacer:
    """The tracker and replacer of one instance's outdated Pods during one update.

    `members` are the desired members. `leaving` are members that still exist but are no longer desired.
    """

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
        """Return the Pods last seen with an old template, or crash-looping on old settings (see `fails_by`)."""
        return [fact for fact in self.facts if fact.outdated]

    @property
    def progress(self) -> str:
        """Return a prefix for progress lines that counts the replaced Pods, or "" if there is no rollout."""
        return f"{self._total - len(self.outdated)} of {self._total} Pods are new; " if self._total else ""

    def look(self, *, if_older_than_s: float = 0.0) -> None:
        """Refresh the cached state of the members' Pods if it is at least `if_older_than_s` seconds old."""
        if time.monotonic() - self.looked_at < if_older_than_s:
            return
        facts = pod_facts(self.directory, self.members)
        self.facts = [replace(fact, outdated=True) if fails_by(fact, self._settings_at) else fact for fact in facts]
        self.looked_at = time.monotonic()
        self._total = max(self._total, len(self.outdated))

    def follow(self, *, missing: bool) -> None:
        """Refresh the Pod state every `FACTS_S` seconds while a Pod is outdated or a member is `missing`.

        Polling is needed because a Pod that fails on old settings reports CrashLoopBackOff only between restarts.
        """
        if missing or self.outdated:
            self.look(if_older_than_s=FACTS_S)

    def await_controllers(self) -> None:
        """Wait until the StatefulSet controller has observed the latest templates, then read the Pods.

        Outdated Pods cannot be identified before that. Raises Blocked after `OBSERVED_S` seconds or at the deadline.
        """
        until = min(time.monotonic() + OBSERVED_S, self.hands.deadline.at)
        while unseen := [name_of(workload) for workload in self.directory.workloads() if not is_observed(workload)]:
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
        """Return the error for a rollout that ran out of time. `why` is what it was waiting for, or ""."""
        return DeadlineExceeded(
            f"not all Pods were replaced in time: {len(self.outdated)} of {self._total} are left"
            f"{f': {why}' if why else ''}",
            where=self.place.instance,
            remedy=MORE_TIME,
        )

    def replace(self, step: Replace) -> bool:
        """Evict the Pods in `step`, or delete them if they run no server. Return whether any Pod was removed.

        Stops at the first refused eviction without retrying, because the step may no longer be safe by then. Raises
        Blocked if a PodDisruptionBudget has refused for too long, or KubeError.
        """
        facts = {fact.member: fact for fact in self.facts}
        removed: list[Member] = []
        for member in step.members:
            self.hands.may_go_on()
            fact = facts[member]
            if step.idle:
                delete_now(self.api, self.place.namespace, fact.pod, uid=fact.uid)
            elif not self._evict(fact, ours=bool(removed)):
                break
            removed.append(member)
            if step.loses:
                self.hands.warn(f"{fact.pod}: the data goes with the Pod, as `allowDataLoss` permits")
            detail = f", which couldn't start ({fact.reason or fact.phase})" if step.idle else ""
            self.hands.did(CompletedStep(f"{member}: replace its Pod{detail}", frozenset({member.shard})))
        if removed:
            self.hands.replaced(removed)
            # Invalidate the cached Pod state.
            self.looked_at = float("-inf")
        return bool(removed)

    def _evict(self, fact: PodFacts, *, ours: bool) -> bool:
        """Try to evict a Pod, and return whether it was removed. `ours` is whether this step already removed a Pod.

        The instance's own PodDisruptionBudget allows one disruption at a time. It is bypassed by deleting the Pod if
        the step covers several shards, as the user allowed, or if a departing Pod is not Ready and may never be. This
        is safe because the planner has already checked everything that this budget protects.
        """
        if self._refusals.is_recent(fact):
            return False
        refusal = evict(self.api, self.place.namespace, fact.pod, uid=fact.uid)
        if not refusal:
            return True
        by_own_pdb = f"disruption budget {self.place.instance} needs" in refusal
        if by_own_pdb and (ours or self._has_unready_departing_pod()):
            delete_now(self.api, self.place.namespace, fact.pod, uid=fact.uid)
            return True
        if self._refusals.note(fact, refusal, deadline=self.hands.deadline.at) >= TOLD_AFTER_S:
            self.hands.tell(f"{self.progress}{fact.pod} may not be evicted yet: {refusal}")
        return False

    def _has_unready_departing_pod(self) -> bool:
        return bool(self.leaving) and any(not fact.ready for fact in pod_facts(self.directory, self.leaving))


def is_observed(workload: Object) -> bool:
    """Return whether a StatefulSet's `observedGeneration` has reached its `generation`."""
    generation = (workload.get("metadata") or {}).get("generation")
    observed = (workload.get("status") or {}).get("observedGeneration")
    return generation is None or int(observed or 0) >= int(generation)


def changed_at(item: Object) -> str:
    """Return the latest timestamp in an object's `managedFields`, or "" if there is none. Pure."""
    fields = (item.get("metadata") or {}).get("managedFields") or []
    return max((str(entry.get("time") or "") for entry in fields), default="")


def fails_by(fact: PodFacts, settings_at: str) -> bool:
    """Return whether a Pod's server is crash-looping and the settings changed (at `settings_at`) after its creation.

    A Pod keeps its initial settings until a running server has accepted new ones. Live settings are not part of the Pod
    template, so correcting them would not otherwise replace the Pod.
    """
    crashes = fact.reason == "CrashLoopBackOff" and fact.container == SERVER_CONTAINER and not fact.server_runs
    return crashes and fact.made_at < settings_at


def name_of(workload: Object) -> str:
    """Return the name of a StatefulSet."""
    return str(workload["metadata"]["name"])


# ----------------------------------------------------------------------------------------------------------------------
# Switchovers during a cluster rollout.


@dataclass
class MovingRoles:
    """A planner that performs only switchovers. Use one instance per reconcile loop.

    It also returns Done if the switchovers are only waiting while the cluster needs another repair. The rollout then
    reconciles the cluster and picks the candidates again. Otherwise it could wait forever for a Pod that restarted
    empty and that nothing attaches as a replica. It gives up only after `SETTLE_S` seconds, because every switchover
    passes through brief idle states and the next switchover should follow immediately.
    """

    _stuck_since: float | None = None

    def __call__(self, spec: Spec, view: View) -> Plan:
        """Return the plan of `plan_roles`, or Done if it has stalled."""
        planned = plan_roles(spec, view)
        if not _only_waits(planned) or isinstance(plan(replace(spec, primaries={}, slots_stay=True), view), Done):
            self._stuck_since = None
            return planned
        now = time.monotonic()
        self._stuck_since = self._stuck_since or now
        return Done() if now - self._stuck_since >= SETTLE_S else planned


def _only_waits(what: Plan) -> bool:
    return isinstance(what, Round) and not what.actions


# ----------------------------------------------------------------------------------------------------------------------
# The cluster rollout loop: reconcile, call `plan_roll`, then evict Pods or switch primaries over.
#
# The loop runs under the Lease of `pulumi up`, so the agents only guard their own servers in the meantime.

Decide = Callable[[Spec, View], Plan]
Converge = Callable[[Spec, Decide, float], View]
"""A function that reconciles the cluster to a Spec with the given planner, within a timeout in seconds."""

HANDOVER_S, ONE_MORE_S = 60.0, 6.0
"""Seconds allowed for one switchover, and extra seconds for each further one, which the servers may have to retry."""
PLACINGS = 3
"""Maximum rounds of primary placement in one update, in case Pods are rescheduled in between."""
_PAUSE_S = 0.1


@dataclass
class Rollout:
    """The rolling update of a cluster. If no Pod is outdated, it only reconciles and places the primaries."""

    session: Session
    terms: Terms
    pods: PodReplacer
    converge: Converge
    _why: str = ""
    _slots_wait: bool = False

    def run(self, *, slots_wait: bool = False) -> View:
        """Reconcile the cluster, replace all outdated Pods, and return the final observed state.

        Idempotent and resumable. `slots_wait` postpones slot migration until the Pods are replaced, for slots that need
        the larger memory of the new Pods. Raises Blocked, DeadlineExceeded, KubeError, or the errors of `may_go_on`.
        """
        self.pods.await_controllers()
        if slots_wait and self.pods.outdated:
            self._slots_wait = True
            self._roll(replace(self.session.spec, slots_stay=True))
            self._slots_wait = False
        return self._place_primaries(self._roll(self.session.spec))

    @property
    def has_more_to_do(self) -> bool:
        """Return whether Pod replacements or postponed slot migrations remain."""
        return self._slots_wait or bool(self.pods.outdated)

    def _roll(self, spec: Spec) -> View:
        # Ignore the desired primaries for now: the rollout moves primaries as needed, and they are placed afterward.
        rollout_spec = replace(spec, primaries={})
        while True:
            self.pods.hands.may_go_on()
            view = self._converge(rollout_spec, self.decide)
            if not self.pods.outdated:
                return view
            self.pods.look()
            step = plan_roll(spec, view, states(self.pods.facts), self.terms)
            if isinstance(step, Finished) and isinstance(plan(rollout_spec, view), Done):
                return view
            self._execute(step, rollout_spec)
            if time.monotonic() >= self.pods.hands.deadline.at:
                raise self.pods.late(self._why)

    def decide(self, spec: Spec, view: View) -> Plan:
        """Return the reconcile plan, or Done to hand control back to the rollout as soon as a Pod can be replaced."""
        self.pods.follow(missing=bool(view.missing))
        if not self.pods.outdated:
            return plan(spec, view)
        planned = plan(upgraded_first(spec, view, outdated=bool(self.pods.outdated)), view)
        if isinstance(planned, Done):
            return planned
        return Done() if isinstance(plan_roll(spec, view, states(self.pods.facts), self.terms), Replace) else planned

    def _retry_eviction(self, spec: Spec, view: View) -> Plan:
        """Retry a refused eviction for as long as the planner still calls for a replacement.

        Returns Done when a Pod is removed or when another step takes priority. Replanning on every attempt matters:
        another member may have failed or restarted empty, which leaves this Pod with the only copy.
        """
        self.pods.look(if_older_than_s=ASKED_EVERY_S)
        step = plan_roll(spec, view, states(self.pods.facts), self.terms)
        if not isinstance(step, Replace) or self.pods.replace(step):
            return Done()
        return Round((), (Wait(step.members[0], MAY_GO),))

    def _place_primaries(self, view: View) -> View:
        """Switch primaries over to their final members, based on where the Pods run after the rollout.

        Repeats up to `PLACINGS` times, because a Pod may be rescheduled in the meantime. Any remaining imbalance is
        left to the next update.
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

    def _execute(self, step: Next, rolled: Spec) -> None:
        self._why = step.why if isinstance(step, Await) else ""
        match step:
            case Replace():
                if not self.pods.replace(step):
                    self._converge(rolled, self._retry_eviction)
            case MoveRoles(primaries=primaries):
                # The switchovers run sequentially.
                within_s = HANDOVER_S + (len(primaries) - 1) * ONE_MORE_S
                self._converge(replace(rolled, primaries=dict(primaries)), MovingRoles(), within_s)
            case Refuse(reason=reason, remedy=remedy):
                raise Blocked(reason, where=self.session.place.instance, remedy=remedy)
            case Await() | Finished():
                time.sleep(_PAUSE_S)
