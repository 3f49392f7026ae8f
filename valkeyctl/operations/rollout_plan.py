"""The rollout planner: the order of Pod replacements and switchovers, and the downgrade check. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Protocol, TypeVar

from valkeyctl.dataplane.cluster.plan import Plan, Steps, plan
from valkeyctl.dataplane.cluster.replicas import can_hand_over, lag_bytes, owner_of
from valkeyctl.dataplane.cluster.rollout import upgraded_first
from valkeyctl.dataplane.cluster.shards import Shard, decide_shards, owns_nothing
from valkeyctl.dataplane.cluster.state import ClusterState
from valkeyctl.dataplane.info import line_of, numbers_of
from valkeyctl.dataplane.model import Member, Spec
from valkeyctl.dataplane.plan import Blocked, Done
from valkeyctl.dataplane.steps import Switchover
from valkeyctl.dataplane.view import NodeView, Role, View
from valkeyctl.kube.pods import PodFacts

# ----------------------------------------------------------------------------------------------------------------------
# What a roll goes by and what it does, whatever the architecture: frozen records.


@dataclass(frozen=True)
class PodState:
    """A member's Pod, as far as a roll goes by it. `runs`: its server's process runs, whether or not it answers."""

    member: Member
    exists: bool = True
    outdated: bool = False
    runs: bool = True
    terminating: bool = False


@dataclass(frozen=True)
class Finished:
    """No Pod is of a former template."""


@dataclass(frozen=True)
class Replace:
    """Replace these Pods now, all of them at once.

    `idle`: they serve nothing, and no disruption budget has to agree. `loses`: their shards' data goes with them.
    """

    members: tuple[Member, ...]
    idle: bool = False
    loses: bool = False


@dataclass(frozen=True)
class Await:
    """Nothing may be replaced yet; `why`, for people."""

    why: str


@dataclass(frozen=True)
class Refuse:
    """Nothing more may be replaced without a person."""

    reason: str
    remedy: str


def states(facts: Sequence[PodFacts], *, revision: str = "") -> Mapping[Member, PodState]:
    """What a roll goes by, of the facts of Pods. `revision`: as it will be when that template is written."""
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
    """Where the StatefulSet has another template still, Pods are of the declared one that are made by it: those that a
    roll has reached, or hadn't when it was taken back.
    """
    if fact.phase == "Absent" or revision == fact.newest:
        return fact.outdated
    return fact.revision != revision


def idle_ones(pods: Mapping[Member, PodState]) -> tuple[Member, ...]:
    """The Pods of a former template that run no server.

    Whatever keeps them from starting, their own template can't be mended any more. They hold nothing that a volume
    doesn't keep, so all go at once: that is what a corrected config is waiting for.
    """
    return tuple(m for m, pod in pods.items() if pod.outdated and pod.exists and not pod.terminating and not pod.runs)


def absent_ones(pods: Mapping[Member, PodState]) -> frozenset[Member]:
    """The members without a Pod that runs a server, or whose Pod is about to go."""
    return frozenset(m for m, pod in pods.items() if not pod.exists or pod.terminating or not pod.runs)


# ----------------------------------------------------------------------------------------------------------------------
# A server of an older release line can't read what one of a newer line has written: versions only go up. Pure.


class Versioned(Protocol):
    """A server of any architecture, as it was seen."""

    @property
    def member(self) -> Member:
        """The place that it has."""
        ...

    @property
    def role(self) -> Role:
        """What it calls itself."""
        ...

    @property
    def version(self) -> str:
        """The server's version, "9.1.2"."""
        ...


NodeT = TypeVar("NodeT", bound=Versioned)


def downgrades(
    persistent: bool,  # noqa: FBT001
    nodes: Iterable[NodeT],
    declared: tuple[int, int] | None,
) -> list[NodeT]:
    """The nodes whose data a server of the declared line couldn't read.

    Primaries of a newer line, whose replicas take a copy; and with volumes replicas too, which find their own files
    again. A replica without a volume comes back empty, so an upgrade that went no further can still be taken back.
    """
    if declared is None:
        return []
    newer = [node for node in nodes if (numbers_of(node.version) or declared) > declared]
    return [node for node in newer if persistent or node.role is Role.PRIMARY]


# ----------------------------------------------------------------------------------------------------------------------
# What a roll does next: a pure function of what Kubernetes says of the Pods and what Valkey says of itself.
#
# A roll brings Pods to their StatefulSet's newest template without taking away what serves: what doesn't run first,
# then a shard's replicas, each in sync before the next, then its primary, which hands its role over first; one shard
# after the other, or as many at a time as is declared. It is planned anew from every look, so it can be stopped
# anywhere.


@dataclass(frozen=True)
class Terms:
    """How a roll is to go. `version`: the line that is declared, (9, 1); None where the image tells none."""

    parallel_shards: int = 1
    version: tuple[int, int] | None = None


@dataclass(frozen=True)
class MoveRoles:
    """Have these members take their primaries' roles over, before those are replaced. `primaries`: shard → ordinal."""

    primaries: Mapping[int, int]


Next = Finished | Replace | MoveRoles | Await | Refuse


def plan_roll(spec: Spec, view: View, pods: Mapping[Member, PodState], terms: Terms) -> Next:
    """What the roll does next. Pure and deterministic; Finished at the goal.

    What is returned is safe in this very state alone: look again after it.
    """
    outdated = [member for member, pod in pods.items() if pod.outdated and pod.exists and not pod.terminating]
    if idle := idle_ones(pods):
        return Replace(idle, idle=True)
    if not any(pod.outdated for pod in pods.values()):
        return Finished()
    k = ClusterState(replace(upgraded_first(spec, view, outdated=True), primaries={}), view)
    shards = decide_shards(k)
    what = plan(k.spec, k.view)
    troubled = _troubled(k, what, pods)
    if troubled:
        hopeless = _replaceable(shards, k, pods, troubled, terms.parallel_shards)
        return Replace(hopeless) if hopeless else Await(_why(what, pods, troubled))
    if refusal := _refusal(k, shards, outdated, terms):
        return refusal
    return _next(k, shards, outdated, spec, terms)


def slots_come_last(spec: Spec, view: View, pods: Mapping[Member, PodState], version: str) -> bool:
    """Whether slots will wait until Pods are replaced (`upgraded_first`), once `up` has made the shards that aren't
    there yet.

    These start by the declared `version` ("" where the image tells none), and take no slot before they run.
    """
    if not any(pod.outdated for pod in pods.values()):
        return False
    if upgraded_first(spec, view, outdated=True).slots_stay:
        return True
    new = any(
        slots and not any(member in pods and pods[member].exists for member in spec.shard_members(shard))
        for shard, slots in enumerate(spec.layout)
    )
    others = {line_of(node.version) for node in view.nodes.values()} - {line_of(version)}
    return new and bool(line_of(version) and others)


def _troubled(k: ClusterState, what: Plan, pods: Mapping[Member, PodState]) -> frozenset[Member]:
    """The members that something is wrong with, in the eyes of Kubernetes or of Valkey; empty when all is right.

    Every member but those on their way out stands in a step of the data plane's plan when it isn't as it should be.
    """
    absent = absent_ones(pods)
    unknown = {member for member in k.spec.members if member not in pods}
    if isinstance(what, Done):
        return frozenset(absent | unknown)
    if isinstance(what, Steps) and what.blocked is None:
        told = {member for step in what.steps for member in _concerned(k, step)}
        return frozenset(absent | unknown | told)
    return frozenset(k.spec.members)


def _concerned(k: ClusterState, step: object) -> tuple[Member, ...]:
    """Whom a step is about: of two members that are at odds, the one that owns no slots."""
    found = [one for one in (getattr(step, "member", None), getattr(step, "to", None)) if isinstance(one, Member)]
    return tuple(one for one in found if one not in k.owned) or tuple(found)


def _replaceable(
    shards: Sequence[Shard],
    k: ClusterState,
    pods: Mapping[Member, PodState],
    troubled: frozenset[Member],
    at_a_time: int,
) -> tuple[Member, ...]:
    """The troubled members, where they are outdated, own nothing, and their shards are served by others or have no
    slots: of as many shards as may be replaced at a time, one each.

    So it is when a server runs and doesn't answer, or can't follow a primary of a newer version: waiting heals neither.
    But it may also be a moment in which a node is slow: then these are good copies. Empty where anything else is wrong
    too.
    """
    for member in troubled:
        pod = pods.get(member)
        if pod is None or not pod.outdated or not pod.exists or pod.terminating:
            return ()  # One that is leaving is among them, too: it has no place in the roll.
        shard = shards[member.shard]
        owner = owner_of(k, shard)
        if k.lost or not (owns_nothing(k, shard) if owner is None else owner.member not in troubled):
            return ()
    # As with the others: from the highest ordinal down.
    next_of = {member.shard: member for member in sorted(troubled)}
    return tuple(next_of[shard] for shard in sorted(next_of)[:at_a_time])


def _why(what: Plan, pods: Mapping[Member, PodState], troubled: frozenset[Member]) -> str:
    if isinstance(what, Blocked):
        return what.reason
    if isinstance(what, Steps):
        return "; ".join([*what.describe()[:3], *([what.blocked.reason] if what.blocked else [])])
    gone = [str(member) for member in sorted(troubled) if member not in pods or not pods[member].exists]
    return f"Pods are missing: {', '.join(gone)}" if gone else "Pods are being replaced"


def _refusal(k: ClusterState, shards: Sequence[Shard], outdated: Sequence[Member], terms: Terms) -> Refuse | None:
    shards_rolled = {member.shard for member in outdated}
    newer = [
        node
        for shard in shards
        if shard.index in shards_rolled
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


def _next(k: ClusterState, shards: Sequence[Shard], outdated: Sequence[Member], spec: Spec, terms: Terms) -> Next:
    """The next step where all is well: of the shards that are due, all replicas first, then the primaries' roles."""
    of_shard = {shard.index: [m for m in outdated if m.shard == shard.index] for shard in shards}
    due = sorted(
        (index for index, mine in of_shard.items() if mine), key=lambda i: (not is_begun(spec, of_shard[i]), i)
    )
    if spec.replicas == 0 and not owns_nothing(k, shards[due[0]]):
        return _alone(k, of_shard[due[0]][0])
    replicas: list[Member] = []
    roles: dict[int, int] = {}
    for index in due[: terms.parallel_shards]:
        primary = owner_of(k, shards[index])
        if primary is None:
            if owns_nothing(k, shards[index]):
                replicas.append(max(of_shard[index]))
            continue
        behind = [member for member in of_shard[index] if member != primary.member]
        if behind:
            # As a StatefulSet does it: from the highest ordinal down.
            replicas.append(max(behind))
            continue
        heir = _heir(k, shards, shards[index], primary, spec.primaries.get(index))
        if heir is not None:
            roles[index] = heir.member.ordinal
    if replicas:
        return Replace(tuple(replicas))
    return MoveRoles(roles) if roles else Await("no replica can take its primary's role over")


def is_begun(spec: Spec, outdated: Sequence[Member]) -> bool:
    """Whether some of a shard's Pods are new already: then it comes first."""
    return len(outdated) < spec.replicas + 1


def _heir(
    k: ClusterState, shards: Sequence[Shard], shard: Shard, primary: NodeView, wanted: int | None
) -> NodeView | None:
    """Who takes over: whoever is declared to be primary in the end, else the best copy."""

    def rank(node: NodeView) -> tuple[bool, int, int]:
        return node.member.ordinal != wanted, lag_bytes(node, primary), node.member.ordinal

    able = [node for node in shard.nodes if node is not primary and can_hand_over(k, shards, primary, node)]
    return min(able, key=rank, default=None)


def _alone(k: ClusterState, member: Member) -> Next:
    """The only member of its shard: nothing serves its slots while it starts again."""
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
    """Where a Pod of the newest template doesn't come up: which others would not either, should they restart now.

    "" where there are none. Those that are the only copy of a shard that answers come first.
    """
    new_ones_fail = any(pod.exists and not pod.outdated and not pod.runs for pod in pods.values())
    former = [member for member, pod in pods.items() if pod.outdated and pod.runs and not pod.terminating]
    if not new_ones_fail or not former:
        return ""
    k = ClusterState(spec, view)
    owners = {member for shard in decide_shards(k) if (owner := owner_of(k, shard)) for member in (owner.member,)}
    alone = {m for m in former if not any(other in view.nodes for other in spec.shard_members(m.shard) if other != m)}
    former.sort(key=lambda member: (member not in alone, member not in owners, member))
    named = [
        f"{member}{' (the only copy of its shard that answers)' if member in alone else ''}"
        f"{' (primary)' if member in owners and member not in alone else ''}"
        for member in former
    ]
    return (
        "These still run the former template, and won't come up again if they restart before this is mended: "
        f"{', '.join(named)}"
    )


# ----------------------------------------------------------------------------------------------------------------------
# What a roll will do, told before it is done: which Pods in which order, and which roles move. Pure.


def forecast(spec: Spec, view: View, pods: Mapping[Member, PodState]) -> tuple[str, ...]:
    """A line for each shard with Pods to replace, in the order in which a roll gets to them, and for each role that
    moves to where it is declared in the end.
    """
    k = ClusterState(spec, view)
    lines: list[str] = []
    idle = [str(m) for m, pod in pods.items() if pod.outdated and not pod.runs]
    if idle:
        lines.append(f"replace at once the Pods that don't run: {', '.join(idle)}")
    shards = decide_shards(k)
    # Those that don't run have been replaced by then.
    outdated_of = {
        shard.index: [m for m, pod in pods.items() if m.shard == shard.index and pod.outdated and pod.runs]
        for shard in shards
    }
    for shard in sorted(shards, key=lambda shard: not is_begun(spec, outdated_of[shard.index])):
        outdated = outdated_of[shard.index]
        if outdated:
            owner = owner_of(k, shard)
            lines.append(f"replace Pods of shard {shard.index}: {_order(spec, outdated, owner)}")
    return (*lines, *_moves(spec, k, shards, pods))


def _moves(spec: Spec, k: ClusterState, shards: Sequence[Shard], pods: Mapping[Member, PodState]) -> Iterator[str]:
    """The roles that are elsewhere than declared, and that no roll moves."""
    for shard in shards:
        owner, ordinal = owner_of(k, shard), spec.primaries.get(shard.index)
        if owner is None or ordinal is None or owner.member.ordinal == ordinal:
            continue
        pod = pods.get(owner.member)
        if pod is None or not pod.outdated:
            yield Switchover(Member(shard.index, ordinal), owner.member).describe()


def _order(spec: Spec, outdated: Sequence[Member], owner: NodeView | None) -> str:
    replicas = sorted((member for member in outdated if owner is None or member != owner.member), reverse=True)
    last = _last(spec, owner) if owner is not None and owner.member in outdated else []
    return ", then ".join([*map(str, replicas), *last])


def _last(spec: Spec, owner: NodeView) -> list[str]:
    """The primary hands its role over, to whom it is declared for, and goes last; its own role it gets back."""
    primary = owner.member
    if len(spec.shard_members(primary.shard)) == 1:
        return [f"{primary}{'' if spec.persistent else f', and the {owner.keys:,} keys that it alone has are lost'}"]
    wanted = spec.primaries.get(primary.shard)
    if wanted == primary.ordinal:
        return [f"the role moves from {primary}", f"{primary}, which takes the role back"]
    to = f" to {Member(primary.shard, wanted)}" if wanted is not None else ""
    return [f"the role moves from {primary}{to}", str(primary)]
