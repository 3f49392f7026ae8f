"""Carries a roll out: looks, has `rolling` decide, evicts Pods, moves roles; between two steps the data plane heals.

It runs inside the converge of an `up`, under its Lease: no agent does anything meanwhile but guard its own server.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, replace

from valkeyctl.dataplane import Done, Plan, Spec, Steps, View
from valkeyctl.dataplane.errors import Blocked
from valkeyctl.dataplane.plan import plan
from valkeyctl.dataplane.steps import Wait
from valkeyctl.dataplane.upgrade import upgraded_first
from valkeyctl.lifecycle.moving_roles import MovingRoles
from valkeyctl.lifecycle.refusals import ASKED_EVERY_S
from valkeyctl.lifecycle.replacing import MAY_GO, Replacing
from valkeyctl.lifecycle.roles import with_roles
from valkeyctl.lifecycle.roll_steps import Await, Finished, Refuse, Replace, states
from valkeyctl.lifecycle.rolling import MoveRoles, Next, Terms, plan_roll
from valkeyctl.lifecycle.session import Session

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
    pods: Replacing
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
