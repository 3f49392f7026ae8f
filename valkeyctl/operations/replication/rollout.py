"""Planning and execution of a replication group's rollout."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane.errors import Blocked
from valkeyctl.dataplane.info import line_of
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Blocked as BlockedPlan
from valkeyctl.dataplane.plan import Done, Plan, Round
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.replication.plan import Action, plan
from valkeyctl.dataplane.steps import Wait
from valkeyctl.operations.replication.switchover import FailoverMode, SwitchoverContext
from valkeyctl.operations.rollout import ASKED_EVERY_S, MAY_GO, PodReplacer
from valkeyctl.operations.rollout_plan import (
    Await,
    Finished,
    PodState,
    Refuse,
    Replace,
    absent_ones,
    downgrades,
    idle_ones,
    states,
)

# ----------------------------------------------------------------------------------------------------------------------
# What the roll of one dataset does next: a pure function of what Kubernetes says of the Pods and the servers of
# themselves.
#
# As in a cluster's shard: what doesn't run first, then the replicas, each in sync before the next, then the role moves
# to one of them, and the former primary goes last. It is planned anew from every look, so it can be stopped anywhere.

IN_FLIGHT_BYTES = 1 << 16


@dataclass(frozen=True)
class SwitchPrimary:
    """Have this member take the primary's role over, before the primary's Pod is replaced."""

    to: Member


Next = Finished | Replace | SwitchPrimary | Await | Refuse


def plan_roll(
    spec: ReplicationSpec,
    view: ReplicationView,
    pods: Mapping[Member, PodState],
    version: tuple[int, int] | None = None,
) -> Next:
    """What the roll does next. Pure and deterministic; Finished at the goal.

    `spec.primary` only says whom the role is given to rather than to another: it is there in the end. `version`: the
    line that is declared, (9, 1); None where the image tells none. What is returned is safe in this very state alone:
    look again after it.
    """
    if idle := idle_ones(pods):
        return Replace(idle, idle=True)
    if not any(pod.outdated for pod in pods.values()):
        return Finished()
    k = ReplicationState(replace(spec, primary=None), view)
    what, primary = plan(k.spec, view), decide_primary(k).primary
    troubled = _troubled(k, what, pods)
    if troubled:
        hopeless = _replaceable(pods, troubled, primary)
        return Replace((max(hopeless),)) if hopeless else Await(_why(what, pods, troubled))
    if refusal := _refusal(k, version):
        return refusal
    return _next(spec, k, primary, [member for member, pod in pods.items() if pod.outdated])


def _next(spec: ReplicationSpec, k: ReplicationState, primary: ServerView | None, outdated: Sequence[Member]) -> Next:
    """The next step where all is well: the replicas first, then the role, then who had it."""
    if primary is None:
        return Await("there is no primary")
    behind = [member for member in outdated if member != primary.member]
    if behind:
        # As a StatefulSet does it: from the highest ordinal down.
        return Replace((max(behind),))
    if spec.replicas == 0:
        return _alone(spec, primary)
    heir = heir_of(k, primary, spec.primary)
    return SwitchPrimary(heir) if heir is not None else Await(f"no replica can take the role of {primary.member} over")


def serving_primary(spec: ReplicationSpec, view: ReplicationView) -> Member | None:
    """The primary that answers; None where there is none, or it can't be told which of several it is."""
    found = decide_primary(ReplicationState(spec, view)).primary
    return found.member if found else None


def heir_of(
    k: ReplicationState, primary: ServerView, wanted: int | None = None, *, among: Collection[Member] | None = None
) -> Member | None:
    """Who takes over: whoever is to be the primary in the end, else the best copy; None where nobody can.

    `among`: only one of these.
    """

    def rank(node: ServerView) -> tuple[bool, int, int]:
        # What is in flight at the moment of the look says nothing of who is better.
        behind = max(0, primary.history.offset - node.history.offset) // IN_FLIGHT_BYTES
        return node.member.ordinal != wanted, behind, node.member.ordinal

    able = [
        node
        for member, node in k.nodes.items()
        if (among is None or member in among) and node is not primary and k.can_take_over(node, primary)
    ]
    best = min(able, key=rank, default=None)
    return best.member if best else None


def _troubled(k: ReplicationState, what: Plan[Action], pods: Mapping[Member, PodState]) -> frozenset[Member]:
    """The members that something is wrong with, in the eyes of Kubernetes or of the servers; empty when all is right.

    Every member but those on their way out stands in a step of the data plane's plan when it isn't as it should be.
    """
    unknown = {member for member in k.spec.members if member not in pods}
    amiss = absent_ones(pods) | unknown
    if isinstance(what, Done):
        return frozenset(amiss)
    if isinstance(what, Round) and what.blocked is None:
        return frozenset(amiss | {step.member for step in (*what.actions, *what.waits)})
    return frozenset(k.spec.members)


def _replaceable(
    pods: Mapping[Member, PodState], troubled: frozenset[Member], primary: ServerView | None
) -> tuple[Member, ...]:
    """The troubled members, where all of them are outdated replicas and the primary is well.

    So it is when a server runs and doesn't answer, or can't follow a primary of a newer version: waiting heals neither.
    Empty where anything else is wrong too.
    """
    if primary is None or primary.member in troubled:
        return ()
    for member in troubled:
        pod = pods.get(member)
        if pod is None or not pod.outdated or not pod.exists or pod.terminating:
            return ()  # One that is leaving is among them, too: it has no place in the roll.
    return tuple(sorted(troubled))


def _why(what: Plan[Action], pods: Mapping[Member, PodState], troubled: frozenset[Member]) -> str:
    if isinstance(what, BlockedPlan):
        return what.reason
    if isinstance(what, Round):
        return "; ".join([*what.describe()[:3], *([what.blocked.reason] if what.blocked else [])])
    gone = [str(member) for member in sorted(troubled) if member not in pods or not pods[member].exists]
    return f"Pods are missing: {', '.join(gone)}" if gone else "Pods are being replaced"


def _refusal(k: ReplicationState, version: tuple[int, int] | None) -> Refuse | None:
    newer = downgrades(k.spec.persistent, k.nodes.values(), version)
    if not newer:
        return None
    declared = ".".join(map(str, version or ()))
    return Refuse(
        f"{', '.join(str(node.member) for node in newer[:4])} run Valkey {newer[0].version} and {declared} is "
        "declared: a server of an older line can't read the data of a newer one",
        f'Declare `version: "{line_of(newer[0].version)}"` again; Pods that restart before that won\'t come up.',
    )


def _alone(spec: ReplicationSpec, primary: ServerView) -> Next:
    """The only member: nothing serves while it starts again."""
    member = primary.member
    if spec.persistent and primary.writes_log:
        return Await(f"{member}'s append-only file is still being written")
    if spec.persistent:
        return Replace((member,))
    if spec.accept_data_loss:
        return Replace((member,), loses=True)
    return Refuse(
        f"the Pod is to be replaced, and {member} has the only copy of the data, without a replica and with nothing "
        "written to a volume: it would be gone",
        "Declare `replicas: 1` first, which takes a copy, or set `allowDataLoss: true` for this `pulumi up`.",
    )


def at_risk(spec: ReplicationSpec, view: ReplicationView, pods: Mapping[Member, PodState]) -> str:
    """Where a Pod of the newest template doesn't come up: which others would not either, should they restart now.

    "" where there are none.
    """
    new_ones_fail = any(pod.exists and not pod.outdated and not pod.runs for pod in pods.values())
    former = [member for member, pod in pods.items() if pod.outdated and pod.runs and not pod.terminating]
    if not new_ones_fail or not former:
        return ""
    primary = decide_primary(ReplicationState(spec, view)).primary
    named = [f"{member}{' (primary)' if primary and primary.member == member else ''}" for member in former]
    return (
        "These still run the former template, and won't come up again if they restart before this is mended: "
        f"{', '.join(named)}"
    )


def forecast(spec: ReplicationSpec, view: ReplicationView, pods: Mapping[Member, PodState]) -> tuple[str, ...]:
    """What a roll will do, in its order, and where the role goes in the end; nothing where nothing is to be done."""
    lines: list[str] = []
    idle = sorted(member for member, pod in pods.items() if pod.outdated and not pod.runs)
    if idle:
        lines.append(f"replace at once the Pods that don't run: {', '.join(map(str, idle))}")
    k = ReplicationState(replace(spec, primary=None), view)
    primary = decide_primary(k).primary
    outdated = sorted((m for m, pod in pods.items() if pod.outdated and pod.runs), reverse=True)
    now = primary.member if primary else None
    if outdated:
        lines.append(f"replace Pods: {', then '.join(_order(spec, k, outdated, primary))}")
    if spec.primary is not None and now is not None and Member(0, spec.primary) != now and now not in outdated:
        lines.append(f"primary: {now} → {Member(0, spec.primary)}")
    return tuple(lines)


def _order(
    spec: ReplicationSpec, k: ReplicationState, outdated: Sequence[Member], primary: ServerView | None
) -> list[str]:
    """The primary hands its role over, to whom it is declared for, and goes last; its own role it gets back."""
    now = primary.member if primary else None
    order = [str(member) for member in outdated if member != now]
    if primary is None or now not in outdated:
        return order
    if len(spec.members) == 1:
        lost = "" if spec.persistent else f", and the {primary.keys:,} keys that it alone has are lost"
        return [f"{now}{lost}"]
    back = ", which takes the role back" if spec.primary == primary.member.ordinal else ""
    # Who is declared to have the role may be made by the same `up`, and has a copy by then.
    heir = heir_of(k, primary) if spec.primary is None or back else Member(0, spec.primary)
    return [*order, f"the role moves from {now}{f' to {heir}' if heir else ''}", f"{now}{back}"]


# ----------------------------------------------------------------------------------------------------------------------
# Carries the roll of one dataset out: looks, has `rolling` decide, evicts Pods, moves the role; between two steps the
# data plane heals.
#
# It runs inside the converge of an `up`, under its Lease. The agents only guard their own servers meanwhile, and have
# the primary taken over where it is lost.

_PAUSE_S = 0.1


@dataclass
class Rollout:
    """One roll; also of nothing, where all Pods are of the newest template. `wish`: who is the primary in the end."""

    spec: ReplicationSpec
    wish: int | None
    version: tuple[int, int] | None
    pods: PodReplacer
    authority: FailoverMode
    means: SwitchoverContext
    _why: str = ""

    def run(self) -> ReplicationView:
        """Brings the servers to what is declared, and every Pod to the newest template; returns the last look.

        Where the role is to be in the end counts only after that: until then it moves as the roll needs. Idempotent and
        resumable. Errors: Blocked, DeadlineExceeded, those of the API, what `may_go_on` raises.
        """
        self.pods.await_controllers()
        while True:
            self.means.may_go_on()
            view = self.means.converge(self.decide)
            if not self.pods.outdated:
                return view
            self.pods.look()
            step = self._next(view)
            if isinstance(step, Finished) and isinstance(plan(self.authority.informed(self.spec), view), Done):
                return view
            self._take(step, view)
            if time.monotonic() >= self.means.deadline:
                raise self.pods.late(self._why)

    def decide(self, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """The data plane's plan; but Done, so that the roll gets its turn, as soon as a Pod is to be replaced."""
        what = plan(spec, view)
        if isinstance(what, Done):
            return what
        self.pods.follow(missing=bool(view.missing))
        if not self.pods.outdated:
            return what
        return Done() if isinstance(self._next(view), Replace) else what

    def _try_again(self, _spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """After a budget's refusal: asks it again for as long as the Pod is still the next one to be replaced.

        Done when it goes, and as soon as anything else comes first.
        """
        self.pods.look(if_older_than_s=ASKED_EVERY_S)
        step = self._next(view)
        if not isinstance(step, Replace) or self.pods.replace(step):
            return Done()
        return Round((), (Wait(step.members[0], MAY_GO),))

    def _next(self, view: ReplicationView) -> Next:
        spec = replace(self.authority.informed(self.spec), primary=self.wish)
        return plan_roll(spec, view, states(self.pods.facts), self.version)

    def _take(self, step: Next, view: ReplicationView) -> None:
        self._why = step.why if isinstance(step, Await) else ""
        match step:
            case Replace():
                if not self.pods.replace(step):
                    self.means.converge(self._try_again)
            case SwitchPrimary(to=to):
                if (now := serving_primary(self.authority.informed(self.spec), view)) is not None:
                    self.authority.hand_over(to, now, self.means)
            case Refuse(reason=reason, remedy=remedy):
                raise Blocked(reason, where=self.spec.instance, remedy=remedy)
            case Await() | Finished():
                time.sleep(_PAUSE_S)
