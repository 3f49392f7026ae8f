"""Planning and execution of a replication group's rollout."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from valkeyctl.dataplane.candidates import (
    Candidate,
    switchover_target,
)
from valkeyctl.dataplane.errors import Blocked
from valkeyctl.dataplane.info import line_of
from valkeyctl.dataplane.model import Member
from valkeyctl.dataplane.plan import Blocked as BlockedPlan
from valkeyctl.dataplane.plan import Done, Plan, Round
from valkeyctl.dataplane.replication.election import ReplicationState, decide_primary
from valkeyctl.dataplane.replication.model import ReplicationSpec, ReplicationView, ServerView
from valkeyctl.dataplane.replication.plan import Action, plan
from valkeyctl.dataplane.steps import Wait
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
from valkeyctl.operations.switchover import FailoverMode, SwitchoverContext

# ----------------------------------------------------------------------------------------------------------------------
# The rollout planner for a replication group.
#
# The order is that of a cluster shard. First come the Pods that run no server, then the replicas one by one, each
# synchronized before the next. A switchover follows, and the former primary is replaced last. Every step is planned
# from freshly observed state, so a rollout can be interrupted at any point.


@dataclass(frozen=True)
class SwitchPrimary:
    """A step that promotes `to` by switchover, before the primary's Pod is replaced."""

    to: Member


Next = Finished | Replace | SwitchPrimary | Await | Refuse


def plan_roll(
    spec: ReplicationSpec,
    view: ReplicationView,
    pods: Mapping[Member, PodState],
    version: tuple[int, int] | None = None,
) -> Next:
    """Return the next rollout step, or Finished if no Pod is outdated. Pure and deterministic.

    `spec.primary` only selects the preferred switchover target. `version` is the desired (major, minor) version, or
    None if it is unknown. The step is safe only in the given state; observe again after executing it.
    """
    if idle := idle_ones(pods):
        return Replace(idle, idle=True)
    if not any(pod.outdated for pod in pods.values()):
        return Finished()
    state = ReplicationState(replace(spec, primary=None), view)
    planned, primary = plan(state.spec, view), decide_primary(state).primary
    unhealthy = _unhealthy_members(state, planned, pods)
    if unhealthy:
        replaceable = _replaceable(pods, unhealthy, primary)
        return Replace((max(replaceable),)) if replaceable else Await(_why(planned, pods, unhealthy))
    if refusal := _downgrade_refusal(state, version):
        return refusal
    return _next_step(spec, state, primary, [member for member, pod in pods.items() if pod.outdated])


def _next_step(
    spec: ReplicationSpec, k: ReplicationState, primary: ServerView | None, outdated: Sequence[Member]
) -> Next:
    """Return the next step for a healthy group: replace the replicas, then switch the primary over."""
    if primary is None:
        return Await("there is no primary")
    replicas = [member for member in outdated if member != primary.member]
    if replicas:
        # Highest ordinal first, like the StatefulSet controller.
        return Replace((max(replicas),))
    if spec.replicas == 0:
        return _plan_single_member(spec, primary)
    candidate = heir_of(k, primary, spec.primary)
    return (
        SwitchPrimary(candidate)
        if candidate is not None
        else Await(f"no replica can take the role of {primary.member} over")
    )


def serving_primary(spec: ReplicationSpec, view: ReplicationView) -> Member | None:
    """Return the reachable primary, or None if there is none or it is ambiguous."""
    primary = decide_primary(ReplicationState(spec, view)).primary
    return primary.member if primary else None


def heir_of(
    k: ReplicationState, primary: ServerView, wanted: int | None = None, *, among: Collection[Member] | None = None
) -> Member | None:
    """Return the eligible replica to promote, or None. Prefer the ordinal `wanted`, and then the least lag.

    `among` restricts the candidates.
    """

    def describe(node: ServerView) -> Candidate:
        return Candidate(node.member, node.history.offset, requested=node.member.ordinal == wanted)

    eligible = [
        node
        for member, node in k.nodes.items()
        if (among is None or member in among) and node is not primary and k.can_take_over(node, primary)
    ]
    best = switchover_target(eligible, describe, primary_offset=primary.history.offset)
    return best.member if best else None


def _unhealthy_members(k: ReplicationState, what: Plan[Action], pods: Mapping[Member, PodState]) -> frozenset[Member]:
    """Return the members that are unhealthy in Kubernetes or in Valkey.

    A desired member is unhealthy in Valkey if a step of the reconcile plan affects it. If the plan is blocked, all
    members count as unhealthy.
    """
    unknown = {member for member in k.spec.members if member not in pods}
    unavailable = absent_ones(pods) | unknown
    if isinstance(what, Done):
        return frozenset(unavailable)
    if isinstance(what, Round) and what.blocked is None:
        return frozenset(unavailable | {step.member for step in (*what.actions, *what.waits)})
    return frozenset(k.spec.members)


def _replaceable(
    pods: Mapping[Member, PodState], troubled: frozenset[Member], primary: ServerView | None
) -> tuple[Member, ...]:
    """Return the unhealthy members if all are outdated replicas and the primary is healthy; otherwise none.

    This covers a server that hangs or that cannot replicate from a newer primary. Waiting fixes neither.
    """
    if primary is None or primary.member in troubled:
        return ()
    for member in troubled:
        pod = pods.get(member)
        if pod is None or not pod.outdated or not pod.exists or pod.terminating:
            return ()  # Includes members being removed, which are not part of the rollout.
    return tuple(sorted(troubled))


def _why(what: Plan[Action], pods: Mapping[Member, PodState], troubled: frozenset[Member]) -> str:
    if isinstance(what, BlockedPlan):
        return what.reason
    if isinstance(what, Round):
        return "; ".join([*what.describe()[:3], *([what.blocked.reason] if what.blocked else [])])
    missing = [str(member) for member in sorted(troubled) if member not in pods or not pods[member].exists]
    return f"Pods are missing: {', '.join(missing)}" if missing else "Pods are being replaced"


def _downgrade_refusal(k: ReplicationState, version: tuple[int, int] | None) -> Refuse | None:
    newer = downgrades(k.spec.persistent, k.nodes.values(), version)
    if not newer:
        return None
    declared = ".".join(map(str, version or ()))
    return Refuse(
        f"{', '.join(str(node.member) for node in newer[:4])} run Valkey {newer[0].version} and {declared} is "
        "declared: a server of an older line can't read the data of a newer one",
        f'Declare `version: "{line_of(newer[0].version)}"` again; Pods that restart before that won\'t come up.',
    )


def _plan_single_member(spec: ReplicationSpec, primary: ServerView) -> Next:
    """Plan the replacement of the only member. The instance is unavailable while it restarts."""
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
    """Return a warning that lists the outdated Pods that would fail if they restarted now, or "" if there are none.

    This applies when a Pod with the latest template cannot start.
    """
    new_ones_fail = any(pod.exists and not pod.outdated and not pod.runs for pod in pods.values())
    outdated = [member for member, pod in pods.items() if pod.outdated and pod.runs and not pod.terminating]
    if not new_ones_fail or not outdated:
        return ""
    primary = decide_primary(ReplicationState(spec, view)).primary
    descriptions = [f"{member}{' (primary)' if primary and primary.member == member else ''}" for member in outdated]
    return (
        "These still run the former template, and won't come up again if they restart before this is mended: "
        f"{', '.join(descriptions)}"
    )


def forecast(spec: ReplicationSpec, view: ReplicationView, pods: Mapping[Member, PodState]) -> tuple[str, ...]:
    """Return preview lines for the Pod replacements, in order, and for the final switchover."""
    lines: list[str] = []
    idle = sorted(member for member, pod in pods.items() if pod.outdated and not pod.runs)
    if idle:
        lines.append(f"replace at once the Pods that don't run: {', '.join(map(str, idle))}")
    state = ReplicationState(replace(spec, primary=None), view)
    primary = decide_primary(state).primary
    outdated = sorted((m for m, pod in pods.items() if pod.outdated and pod.runs), reverse=True)
    current = primary.member if primary else None
    if outdated:
        lines.append(f"replace Pods: {', then '.join(_describe_order(spec, state, outdated, primary))}")
    if (
        spec.primary is not None
        and current is not None
        and Member(0, spec.primary) != current
        and current not in outdated
    ):
        lines.append(f"primary: {current} → {Member(0, spec.primary)}")
    return tuple(lines)


def _describe_order(
    spec: ReplicationSpec, k: ReplicationState, outdated: Sequence[Member], primary: ServerView | None
) -> list[str]:
    """Describe the replacement order: replicas, the switchover, then the former primary and any switch back."""
    current = primary.member if primary else None
    order = [str(member) for member in outdated if member != current]
    if primary is None or current not in outdated:
        return order
    if len(spec.members) == 1:
        lost = "" if spec.persistent else f", and the {primary.keys:,} keys that it alone has are lost"
        return [f"{current}{lost}"]
    switch_back = ", which takes the role back" if spec.primary == primary.member.ordinal else ""
    # The desired primary may not exist yet. The same update creates and synchronizes it first.
    candidate = heir_of(k, primary) if spec.primary is None or switch_back else Member(0, spec.primary)
    return [
        *order,
        f"the role moves from {current}{f' to {candidate}' if candidate else ''}",
        f"{current}{switch_back}",
    ]


# ----------------------------------------------------------------------------------------------------------------------
# The rollout loop: reconcile, call `plan_roll`, then evict a Pod or switch the primary over.
#
# The loop runs under the Lease of `pulumi up`. In the meantime the agents only guard their own servers and fail over a
# lost primary.

_PAUSE_S = 0.1


@dataclass
class Rollout:
    """The rolling update of a replication group. If no Pod is outdated, it only reconciles.

    `wish` is the ordinal of the final primary, which is the preferred switchover target.
    """

    spec: ReplicationSpec
    wish: int | None
    version: tuple[int, int] | None
    pods: PodReplacer
    authority: FailoverMode
    means: SwitchoverContext
    _why: str = ""

    def run(self) -> ReplicationView:
        """Reconcile the servers, replace all outdated Pods, and return the final observed state.

        The primary moves only as the rollout needs; the caller places it afterward. Idempotent and resumable. Raises
        Blocked, DeadlineExceeded, KubeError, or the errors of `may_go_on`.
        """
        self.pods.await_controllers()
        while True:
            self.means.may_go_on()
            view = self.means.converge(self.decide)
            if not self.pods.outdated:
                return view
            self.pods.look()
            step = self._next_step(view)
            if isinstance(step, Finished) and isinstance(plan(self.authority.informed(self.spec), view), Done):
                return view
            self._execute(step, view)
            if time.monotonic() >= self.means.deadline:
                raise self.pods.late(self._why)

    def decide(self, spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """Return the reconcile plan, or Done to hand control back to the rollout as soon as a Pod can be replaced."""
        planned = plan(spec, view)
        if isinstance(planned, Done):
            return planned
        self.pods.follow(missing=bool(view.missing))
        if not self.pods.outdated:
            return planned
        return Done() if isinstance(self._next_step(view), Replace) else planned

    def _retry_eviction(self, _spec: ReplicationSpec, view: ReplicationView) -> Plan[Action]:
        """Retry a refused eviction for as long as the planner still calls for a replacement.

        Returns Done when a Pod is removed or when another step takes priority.
        """
        self.pods.look(if_older_than_s=ASKED_EVERY_S)
        step = self._next_step(view)
        if not isinstance(step, Replace) or self.pods.replace(step):
            return Done()
        return Round((), (Wait(step.members[0], MAY_GO),))

    def _next_step(self, view: ReplicationView) -> Next:
        spec = replace(self.authority.informed(self.spec), primary=self.wish)
        return plan_roll(spec, view, states(self.pods.facts), self.version)

    def _execute(self, step: Next, view: ReplicationView) -> None:
        self._why = step.why if isinstance(step, Await) else ""
        match step:
            case Replace():
                if not self.pods.replace(step):
                    self.means.converge(self._retry_eviction)
            case SwitchPrimary(to=to):
                if (current := serving_primary(self.authority.informed(self.spec), view)) is not None:
                    self.authority.hand_over(to, current, self.means)
            case Refuse(reason=reason, remedy=remedy):
                raise Blocked(reason, where=self.spec.instance, remedy=remedy)
            case Await() | Finished():
                time.sleep(_PAUSE_S)
