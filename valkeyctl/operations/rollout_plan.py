"""The rollout planner: the order of Pod replacements and switchovers, and the downgrade check. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Protocol, TypeVar

from valkeyctl.dataplane.candidates import Candidate, switchover_target
from valkeyctl.dataplane.cluster.plan import Plan, plan
from valkeyctl.dataplane.cluster.replicas import can_hand_over, owner_of
from valkeyctl.dataplane.cluster.rollout import upgraded_first
from valkeyctl.dataplane.cluster.shards import Shard, decide_shards, owns_nothing
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.info import line_of, numbers_of
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Blocked, Done, Round
from valkeyctl.dataplane.steps import Switchover
from valkeyctl.dataplane.view import NodeView, Role, View
from valkeyctl.kube.pods import PodFacts

# ----------------------------------------------------------------------------------------------------------------------
# Planner inputs and steps, for all topologies.


@dataclass(frozen=True)
class PodState:
    """The state of a member's Pod. `runs` is whether the server process is running, even if it does not respond."""

    member: Member
    exists: bool = True
    outdated: bool = False
    runs: bool = True
    terminating: bool = False


@dataclass(frozen=True)
class Finished:
    """The result when no Pod is outdated."""


@dataclass(frozen=True)
class Replace:
    """A step that replaces these Pods at the same time.

    Attributes:
        idle: The Pods run no server, so they are deleted regardless of any PodDisruptionBudget.
        loses: The Pods hold the only copy of their shards' data, which is lost.
    """

    members: tuple[Member, ...]
    idle: bool = False
    loses: bool = False


@dataclass(frozen=True)
class Await:
    """A step that waits because no Pod can be replaced safely yet. `why` is shown to the user."""

    why: str


@dataclass(frozen=True)
class Refuse:
    """A step that stops the rollout until the user intervenes."""

    reason: str
    remedy: str


def states(facts: Sequence[PodFacts], *, revision: str = "") -> Mapping[Member, PodState]:
    """Return the planner's input for each Pod. A `revision` evaluates them against a template not yet applied."""
    return {
        fact.member: PodState(
            fact.member,
            exists=fact.phase != "Absent",
            outdated=_outdated(fact, revision or fact.newest),
            runs=fact.server_runs,
            terminating=fact.terminating,
        )
        for fact in facts
    }


def _outdated(fact: PodFacts, revision: str) -> bool:
    """Return whether a Pod is outdated relative to `revision`.

    If the StatefulSet still has another template, compare the Pod's own revision. It can already match, for example
    when a partial rollout is reverted.
    """
    if fact.phase == "Absent" or revision == fact.newest:
        return fact.outdated
    return fact.revision != revision


def idle_ones(pods: Mapping[Member, PodState]) -> tuple[Member, ...]:
    """Return the members whose Pod is outdated and runs no server.

    An old template can no longer be fixed, so only a replacement helps these Pods. They hold no data outside their
    volumes, so all of them can be replaced at once. This is how a corrected configuration reaches them.
    """
    return tuple(m for m, pod in pods.items() if pod.outdated and pod.exists and not pod.terminating and not pod.runs)


def absent_ones(pods: Mapping[Member, PodState]) -> frozenset[Member]:
    """Return the members whose Pod is absent, is terminating or runs no server."""
    return frozenset(m for m, pod in pods.items() if not pod.exists or pod.terminating or not pod.runs)


# ----------------------------------------------------------------------------------------------------------------------
# The downgrade check. A server cannot read data that a newer minor version has written.


class Versioned(Protocol):
    """An observed server of any topology."""

    @property
    def member(self) -> Member:
        """Return the member that runs the server."""
        ...

    @property
    def role(self) -> Role:
        """Return the role that the server reports."""
        ...

    @property
    def version(self) -> str:
        """Return the server's version, such as "9.1.2"."""
        ...


NodeT = TypeVar("NodeT", bound=Versioned)


def downgrades(
    persistent: bool,  # noqa: FBT001
    nodes: Iterable[NodeT],
    declared: tuple[int, int] | None,
) -> list[NodeT]:
    """Return the nodes whose data a server of the `declared` (major, minor) version could not read.

    These are the primaries that run a newer version, because replicas synchronize from them. With persistence, newer
    replicas count too, because they reload their own files. A replica without persistence restarts empty, so an upgrade
    that has reached only such replicas can still be reverted.
    """
    if declared is None:
        return []
    newer = [node for node in nodes if (numbers_of(node.version) or declared) > declared]
    return [node for node in newer if persistent or node.role is Role.PRIMARY]


# ----------------------------------------------------------------------------------------------------------------------
# The cluster rollout planner.
#
# A rollout moves Pods to the latest template without interrupting service. It first replaces Pods that run no server.
# Then, for each shard, it replaces the replicas one by one, waiting for each to synchronize, switches the primary over,
# and replaces the former primary. It works on `parallel_shards` shards at a time. Every step is planned from freshly
# observed state, so a rollout can be interrupted at any point.


@dataclass(frozen=True)
class Terms:
    """The parameters of a rollout. `version` is the desired (major, minor) version, or None if it is unknown."""

    parallel_shards: int = 1
    version: tuple[int, int] | None = None


@dataclass(frozen=True)
class MoveRoles:
    """A step that switches primaries over before their replacement. `primaries` maps shard to the new ordinal."""

    primaries: Mapping[int, int]


Next = Finished | Replace | MoveRoles | Await | Refuse


def plan_roll(spec: Spec, view: View, pods: Mapping[Member, PodState], terms: Terms) -> Next:
    """Return the next rollout step, or Finished if no Pod is outdated. Pure and deterministic.

    The step is safe only in the given state. Observe again after executing it.
    """
    outdated = [member for member, pod in pods.items() if pod.outdated and pod.exists and not pod.terminating]
    if idle := idle_ones(pods):
        return Replace(idle, idle=True)
    if not any(pod.outdated for pod in pods.values()):
        return Finished()
    state = ClusterState(replace(upgraded_first(spec, view, outdated=True), primaries={}), view)
    shards = decide_shards(state)
    planned = plan(state.spec, state.view)
    unhealthy = _unhealthy_members(state, planned, pods)
    if unhealthy:
        replaceable = _replaceable(shards, state, pods, unhealthy, terms.parallel_shards)
        return Replace(replaceable) if replaceable else Await(_wait_reason(planned, pods, unhealthy))
    if refusal := _downgrade_refusal(state, shards, outdated, terms):
        return refusal
    return _next_step(state, shards, outdated, spec, terms)


def slots_come_last(spec: Spec, view: View, pods: Mapping[Member, PodState], version: str) -> bool:
    """Return whether slot migration will wait for the rollout (see `upgraded_first`) once new shards exist.

    New shards start with the desired `version` ("" if unknown), and receive no slots before they run.
    """
    if not any(pod.outdated for pod in pods.values()):
        return False
    if upgraded_first(spec, view, outdated=True).slots_stay:
        return True
    adds_shard = any(
        slots and not any(member in pods and pods[member].exists for member in spec.shard_members(shard))
        for shard, slots in enumerate(spec.layout)
    )
    other_versions = {line_of(node.version) for node in view.nodes.values()} - {line_of(version)}
    return adds_shard and bool(line_of(version) and other_versions)


def _unhealthy_members(k: ClusterState, what: Plan, pods: Mapping[Member, PodState]) -> frozenset[Member]:
    """Return the members that are unhealthy in Kubernetes or in Valkey.

    A desired member is unhealthy in Valkey if a step of the reconcile plan affects it. If the plan is blocked, all
    members count as unhealthy.
    """
    absent = absent_ones(pods)
    unknown = {member for member in k.spec.members if member not in pods}
    if isinstance(what, Done):
        return frozenset(absent | unknown)
    if isinstance(what, Round) and what.blocked is None:
        in_plan = {member for step in what.steps for member in _affected_members(k, step)}
        return frozenset(absent | unknown | in_plan)
    return frozenset(k.spec.members)


def _affected_members(k: ClusterState, step: object) -> tuple[Member, ...]:
    """Return the members that a step affects. If it involves two, prefer the one that owns no slots."""
    members = [
        member for member in (getattr(step, "member", None), getattr(step, "to", None)) if isinstance(member, Member)
    ]
    return tuple(member for member in members if member not in k.owned) or tuple(members)


def _replaceable(
    shards: Sequence[Shard],
    k: ClusterState,
    pods: Mapping[Member, PodState],
    troubled: frozenset[Member],
    at_a_time: int,
) -> tuple[Member, ...]:
    """Return the unhealthy members to replace now: one per shard, for at most `at_a_time` shards.

    Returns none unless every unhealthy member is outdated and its shard has either a healthy primary or no slots. This
    covers a server that hangs or that cannot replicate from a newer primary; waiting fixes neither. The number is
    limited because the members may only be slow for a moment, and hold valid copies.
    """
    for member in troubled:
        pod = pods.get(member)
        if pod is None or not pod.outdated or not pod.exists or pod.terminating:
            return ()  # Includes members being removed, which are not part of the rollout.
        shard = shards[member.shard]
        owner = owner_of(k, shard)
        if k.lost or not (owns_nothing(k, shard) if owner is None else owner.member not in troubled):
            return ()
    # Replace the highest ordinal first, as for healthy replicas.
    highest_by_shard = {member.shard: member for member in sorted(troubled)}
    return tuple(highest_by_shard[shard] for shard in sorted(highest_by_shard)[:at_a_time])


def _wait_reason(what: Plan, pods: Mapping[Member, PodState], troubled: frozenset[Member]) -> str:
    if isinstance(what, Blocked):
        return what.reason
    if isinstance(what, Round):
        return "; ".join([*what.describe()[:3], *([what.blocked.reason] if what.blocked else [])])
    missing = [str(member) for member in sorted(troubled) if member not in pods or not pods[member].exists]
    return f"Pods are missing: {', '.join(missing)}" if missing else "Pods are being replaced"


def _downgrade_refusal(
    k: ClusterState, shards: Sequence[Shard], outdated: Sequence[Member], terms: Terms
) -> Refuse | None:
    affected_shards = {member.shard for member in outdated}
    newer = [
        node
        for shard in shards
        if shard.index in affected_shards
        for node in downgrades(k.spec.persistent, shard.nodes, terms.version)
    ]
    if newer:
        declared = ".".join(map(str, terms.version or ()))
        return Refuse(
            f"{', '.join(str(node.member) for node in newer[:4])} run Valkey {newer[0].version} and {declared} is "
            f"declared: a server of an older line can't read the data of a newer one",
            f'Declare `version: "{line_of(newer[0].version)}"` again; Pods that restart before that won\'t come up.',
        )
    return None


def _next_step(k: ClusterState, shards: Sequence[Shard], outdated: Sequence[Member], spec: Spec, terms: Terms) -> Next:
    """Return the next step for a healthy cluster: replace the pending shards' replicas, then switch primaries over."""
    outdated_by_shard = {shard.index: [m for m in outdated if m.shard == shard.index] for shard in shards}
    pending = sorted(
        (index for index, members in outdated_by_shard.items() if members),
        key=lambda i: (not is_begun(spec, outdated_by_shard[i]), i),
    )
    if spec.replicas == 0 and not owns_nothing(k, shards[pending[0]]):
        return _plan_single_member(k, outdated_by_shard[pending[0]][0])
    replicas: list[Member] = []
    roles: dict[int, int] = {}
    for index in pending[: terms.parallel_shards]:
        primary = owner_of(k, shards[index])
        if primary is None:
            if owns_nothing(k, shards[index]):
                replicas.append(max(outdated_by_shard[index]))
            continue
        outdated_replicas = [member for member in outdated_by_shard[index] if member != primary.member]
        if outdated_replicas:
            # Highest ordinal first, like the StatefulSet controller.
            replicas.append(max(outdated_replicas))
            continue
        candidate = _switchover_candidate(k, shards, shards[index], primary, spec.primaries.get(index))
        if candidate is not None:
            roles[index] = candidate.member.ordinal
    if replicas:
        return Replace(tuple(replicas))
    return MoveRoles(roles) if roles else Await("no replica can take its primary's role over")


def is_begun(spec: Spec, outdated: Sequence[Member]) -> bool:
    """Return whether a shard with these `outdated` members is partly updated. Such shards go first."""
    return len(outdated) < spec.replicas + 1


def _switchover_candidate(
    k: ClusterState, shards: Sequence[Shard], shard: Shard, primary: NodeView, wanted: int | None
) -> NodeView | None:
    """Return the eligible replica to promote: the desired primary if possible, otherwise the one with the least lag."""

    def describe(node: NodeView) -> Candidate:
        return Candidate(node.member, node.offset, requested=node.member.ordinal == wanted)

    eligible = [node for node in shard.nodes if node is not primary and can_hand_over(k, shards, primary, node)]
    return switchover_target(eligible, describe, primary_offset=primary.offset)


def _plan_single_member(k: ClusterState, member: Member) -> Next:
    """Plan the replacement of a shard's only member. Its slots are unavailable while it restarts."""
    if k.spec.persistent and k.view.nodes[member].writes_log:
        return Await(f"{member}'s append-only file is still being written")
    if k.spec.persistent:
        return Replace((member,))
    if k.loss_accepted:
        return Replace((member,), loses=True)
    return Refuse(
        f"the Pods are to be replaced, and {member} has the only copy of its shard's data, without a replica and "
        "with nothing written to a volume: it would be gone",
        "Declare `replicas: 1` first, which takes a copy, or set `allowDataLoss: true` for this `pulumi up`.",
    )


def at_risk(spec: Spec, view: View, pods: Mapping[Member, PodState]) -> str:
    """Return a warning that lists the outdated Pods that would fail if they restarted now, or "" if there are none.

    This applies when a Pod with the latest template cannot start. Members that are the only reachable copy of their
    shard are listed first, then primaries.
    """
    new_ones_fail = any(pod.exists and not pod.outdated and not pod.runs for pod in pods.values())
    outdated = [member for member, pod in pods.items() if pod.outdated and pod.runs and not pod.terminating]
    if not new_ones_fail or not outdated:
        return ""
    state = ClusterState(spec, view)
    owners = {
        member for shard in decide_shards(state) if (owner := owner_of(state, shard)) for member in (owner.member,)
    }
    only_copies = {
        m for m in outdated if not any(other in view.nodes for other in spec.shard_members(m.shard) if other != m)
    }
    outdated.sort(key=lambda member: (member not in only_copies, member not in owners, member))
    descriptions = [
        f"{member}{' (the only copy of its shard that answers)' if member in only_copies else ''}"
        f"{' (primary)' if member in owners and member not in only_copies else ''}"
        for member in outdated
    ]
    return (
        "These still run the former template, and won't come up again if they restart before this is mended: "
        f"{', '.join(descriptions)}"
    )


# ----------------------------------------------------------------------------------------------------------------------
# Preview of a rollout.


def forecast(spec: Spec, view: View, pods: Mapping[Member, PodState]) -> tuple[str, ...]:
    """Return preview lines: one per shard with outdated Pods, in rollout order, then one per remaining switchover."""
    state = ClusterState(spec, view)
    lines: list[str] = []
    idle = [str(m) for m, pod in pods.items() if pod.outdated and not pod.runs]
    if idle:
        lines.append(f"replace at once the Pods that don't run: {', '.join(idle)}")
    shards = decide_shards(state)
    # Pods that run no server are replaced first, and are listed above.
    outdated_of = {
        shard.index: [m for m, pod in pods.items() if m.shard == shard.index and pod.outdated and pod.runs]
        for shard in shards
    }
    for shard in sorted(shards, key=lambda shard: not is_begun(spec, outdated_of[shard.index])):
        outdated = outdated_of[shard.index]
        if outdated:
            owner = owner_of(state, shard)
            lines.append(f"replace Pods of shard {shard.index}: {_describe_order(spec, outdated, owner)}")
    return (*lines, *_describe_switchovers(spec, state, shards, pods))


def _describe_switchovers(
    spec: Spec, k: ClusterState, shards: Sequence[Shard], pods: Mapping[Member, PodState]
) -> Iterator[str]:
    """Yield a line for each primary that differs from the desired one and that the rollout does not replace."""
    for shard in shards:
        owner, ordinal = owner_of(k, shard), spec.primaries.get(shard.index)
        if owner is None or ordinal is None or owner.member.ordinal == ordinal:
            continue
        pod = pods.get(owner.member)
        if pod is None or not pod.outdated:
            yield Switchover(Member(shard.index, ordinal), owner.member).describe()


def _describe_order(spec: Spec, outdated: Sequence[Member], owner: NodeView | None) -> str:
    replicas = sorted((member for member in outdated if owner is None or member != owner.member), reverse=True)
    last = _describe_primary_steps(spec, owner) if owner is not None and owner.member in outdated else []
    return ", then ".join([*map(str, replicas), *last])


def _describe_primary_steps(spec: Spec, owner: NodeView) -> list[str]:
    """Describe the switchover and replacement of a primary, and the switch back if it is the desired primary."""
    primary = owner.member
    if len(spec.shard_members(primary.shard)) == 1:
        return [f"{primary}{'' if spec.persistent else f', and the {owner.keys:,} keys that it alone has are lost'}"]
    desired = spec.primaries.get(primary.shard)
    if desired == primary.ordinal:
        return [f"the role moves from {primary}", f"{primary}, which takes the role back"]
    to = f" to {Member(primary.shard, desired)}" if desired is not None else ""
    return [f"the role moves from {primary}{to}", str(primary)]
