"""Scale-in of a cluster: moves primaries off departing Pods, checks capacity and guards shard deletion."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from valkeyctl.dataplane.cluster.capacity_check import CapacityCheck
from valkeyctl.dataplane.cluster.observe import observe
from valkeyctl.dataplane.cluster.reconcile import converge
from valkeyctl.dataplane.cluster.rollout import leaving_primaries, plan_retreat
from valkeyctl.dataplane.errors import Blocked, DeadlineExceeded, ValkeyctlError
from valkeyctl.dataplane.model import Member, Spec, member_of_host, one_line
from valkeyctl.dataplane.progress import Progress
from valkeyctl.dataplane.slots import EMPTY, Layout, SlotSet, planned_layout, union
from valkeyctl.dataplane.steps import counted
from valkeyctl.dataplane.view import JobState, NodeView, Role, View
from valkeyctl.kube.client import Api
from valkeyctl.kube.discovery import Directory
from valkeyctl.kube.labels import status_name, workload_name
from valkeyctl.kube.portforward import dialer_for
from valkeyctl.kube.secrets import read_credentials
from valkeyctl.kube.status import InstanceStatus, read_status
from valkeyctl.operations.drift import present, sizes_of
from valkeyctl.operations.progress import Engine
from valkeyctl.operations.props import WRITE_PATIENCE_S, Place
from valkeyctl.operations.rollout import ONE_MORE_S
from valkeyctl.operations.session import api_of, hold_for_up

# ----------------------------------------------------------------------------------------------------------------------
# Before a shard gets fewer members: its primary's role moves to one that stays, while all of them still run.

WITHIN_S = 60.0
"""How long a member that stays may take to be in sync and take a role over. Then nothing is taken out."""
REPLICA_SCALE_IN_PATIENCE_S = 20.0


@dataclass(frozen=True)
class ReplicaScaleIn:
    """What is declared: so many replicas, and how to speak to the servers."""

    replicas: int
    port: int = 6379
    credentials: Mapping[str, str | None] | None = None


def members_that_go(place: Place, replicas: int, *, patience_s: float = 0.0) -> Sequence[Member]:
    """The members beyond those declared that the StatefulSets of a formed instance still ask for.

    It is asked for on each run, so that an `up` that was killed between two StatefulSets is gone on with. Errors: those
    of the API.
    """
    api = api_of(place, patience_s=patience_s)
    status = read_status(api, place.namespace, place.instance)
    if status is None or not status.formed or status.destroying:
        return ()
    sizes = sizes_of(place, Directory(api, place.namespace, place.instance))
    return [Member(shard, ordinal) for shard, size in enumerate(sizes) for ordinal in range(1 + replicas, size)]


def roles_that_move(place: Place, declared: ReplicaScaleIn) -> list[str]:
    """A line for each primary that is to go, for a preview; nothing where that can't be told now."""
    with suppress(ValkeyctlError):
        found = present(place, port=declared.port, credentials=declared.credentials)
        if found is not None:
            owners = leaving_primaries(found.spec, found.look(), keep=1 + declared.replicas)
            return [f"move the role of {owner.member}, a primary, to a member that stays" for owner in owners]
    return []


def retreat(place: Place, declared: ReplicaScaleIn, engine: Engine, tell: Callable[[str], None]) -> None:
    """Returns when no primary is among the members that are to go. Idempotent.

    Under the instance's Lease. Errors: LeaseHeld; Blocked, where no member that stays can take a role over;
    Interrupted; those of the API.
    """
    found = present(place, port=declared.port, credentials=declared.credentials, patience_s=REPLICA_SCALE_IN_PATIENCE_S)
    if found is None:
        return
    keep = 1 + declared.replicas

    def progress(now: Progress) -> None:
        for step in now.new:
            engine.info(step.message)
        tell(now.text)

    with hold_for_up(found.api, place, engine, tell) as lease:
        # They move one after the other, and after a roll each shard may have its primary among those that go.
        moving = leaving_primaries(found.spec, found.look(), keep=keep)
        within_s = WITHIN_S + max(0, len(moving) - 1) * ONE_MORE_S

        def may_go_on() -> None:
            engine.require()
            lease.check()

        try:
            converge(
                found.spec,
                found.directory,
                found.dialer,
                deadline_s=within_s,
                progress=progress,
                may_go_on=may_go_on,
                decide=lambda spec, view: plan_retreat(spec, view, keep=keep),
            )
        except DeadlineExceeded as error:
            raise Blocked(
                f"replicas can't be taken out now, and none was: {error.pending}",
                where=place.instance,
                remedy=f"Bring the instance into order with its present replicas first, then declare "
                f"{declared.replicas}.",
            ) from error


# ----------------------------------------------------------------------------------------------------------------------
# Before a cluster gets fewer shards: do those that stay have the memory for all slots?
#
# `SlotAssignment` asks that too, before slots move; but Pulumi writes other things before it, such as what the agents
# may
# touch. They could heal a shard no more that goes on having its slots.


@dataclass(frozen=True)
class ShardScaleIn:
    """What is declared. `slots`: an explicit layout. `settings`: what running servers are told."""

    shards: int
    replicas: int
    slots: Layout | None
    settings: Mapping[str, str]
    port: int = 6379
    credentials: Mapping[str, str | None] | None = None


def refuse_too_few(place: Place, declared: ShardScaleIn, engine: Engine, *, patience_s: float) -> None:
    """Refuses to take out shards whose slots don't fit into the others. Only reads. Errors: Blocked; those of the API;
    SecretMissing.

    Back to as many as there were when all was well, slots may always go: an `up` that didn't get there is taken back.
    """
    api = api_of(place, patience_s=patience_s)
    leaving = Directory(api, place.namespace, place.instance, declared.port).beyond(declared.shards)
    status = read_status(api, place.namespace, place.instance) if leaving else None
    # The count is 0 if no `up` has finished since the status was created; `SlotAssignment` then checks the capacity.
    if status is None or not status.formed or status.shards in (0, declared.shards):
        return
    found = present(place, port=declared.port, credentials=declared.credentials, patience_s=patience_s)
    if found is None:
        return
    spec = Spec(
        place.instance,
        declared.shards,
        declared.replicas,
        declared.slots or planned_layout(declared.shards),
        explicit=declared.slots is not None,
        formed=True,
        leaving=leaving,
    )
    try:
        CapacityCheck(found.dialer, declared.settings, engine.warn).survey(
            spec, observe(spec, found.directory(), found.dialer)
        )
    except Blocked as error:
        raise Blocked(f"no shard was taken out: {error.what}", where=place.instance, remedy=error.remedy) from error


# ----------------------------------------------------------------------------------------------------------------------
# Whether a shard's StatefulSet may go. The decision is pure; what it rests on is gathered around it.

RELEASE_TIMEOUT_S = 30.0
"""How long a shard is looked at again while nothing but silence keeps it: a server may be busy, or being replaced."""
_AGAIN_AFTER_S = 0.5


class ShardStillNeeded(ValkeyctlError):  # noqa: N818 - reads as what happened
    """A shard that has data or is being given some, or of which that cannot be told, must not go."""


@dataclass(frozen=True)
class ShardFacts:
    """What is known of a shard: its members that answered, and those that exist and did not.

    `replaced`: members of other shards own every slot, as they say themselves, know of none that is this shard's, and
    are moving none to or from anybody else. `moving`: what is on its way to those that answered, or from them, as
    either end says. `paused`: none is to run. `said_to_own`: others know one of the silent ones as an owner of slots.
    `awaited`: the owners in other shards that didn't answer.
    """

    answered: Mapping[Member, NodeView]
    silent: tuple[Member, ...] = ()
    exists: bool = True
    replaced: bool = False
    moving: SlotSet = EMPTY
    paused: bool = False
    awaited: tuple[Member, ...] = ()
    said_to_own: bool = False

    @property
    def in_doubt(self) -> bool:
        """Whether nothing is known to be there, and an answer that is missing now may yet tell that nothing is."""
        return (
            self.exists and bool(self.silent) and not (self.replaced or self.paused or self.said_to_own or _held(self))
        )

    @property
    def has_left(self) -> bool:
        """Whether all members are as `up` leaves them when their shard has given all it had: empty, knowing nobody."""
        return not self.silent and all(node.is_empty and not node.peers for node in self.answered.values())


def decides_status(status: InstanceStatus | None) -> bool:
    """Whether the status alone lets the shard go: the instance is being destroyed, or no `up` of it ever ended. Pure.

    Then Pulumi doesn't know the topology, whose deletion would say that the instance goes.
    """
    return status is None or status.destroying or not status.finished


def objection(shard: int, facts: ShardFacts) -> str:
    """Why the shard must stay; "" where it may go. Pure.

    A shard holds data as long as it owns slots, and before that while it is given some: where keys are sent one by one,
    the giver deletes them and still owns their slot. Its replicas hold copies of nothing else. Whoever is silent may
    have some, unless others own all slots and move none: then a Pod that never started, or doesn't any more, keeps
    nobody from going.
    """
    if not facts.exists:
        return ""
    if held := _held(facts):
        return f"shard s{shard} still holds data: {held}"
    if facts.silent and not facts.replaced:
        if facts.paused:
            return (
                f"shard s{shard} may still hold data: the instance is paused, and what is on its volumes can't be asked"
            )
        awaited = facts.awaited if facts.in_doubt else ()
        nor = f", nor did {_named(awaited)}, to say whose the slots are" if awaited else ""
        return f"shard s{shard} may still hold data: {_named(facts.silent)} did not answer{nor}"
    return ""


def _named(members: Collection[Member]) -> str:
    return one_line(", ".join(map(str, members)), 80)


def _held(facts: ShardFacts) -> str:
    """What would go with those that answered, for a person; "" for nothing."""
    nodes = facts.answered.items()
    if owned := ", ".join(f"{member} owns {len(node.slots)} slots" for member, node in nodes if node.slots):
        return owned
    if facts.moving:
        return f"it is being given {counted(facts.moving)}"
    primaries = [(member, node) for member, node in nodes if node.role is Role.PRIMARY]
    return ", ".join(f"{member} holds {node.keys} keys" for member, node in primaries if node.keys)


def _moving(node: NodeView) -> Mapping[str, SlotSet]:
    """The slots that are on their way between a node and others, by the others' ids."""
    ways = [(job.other_id, job.slots) for job in node.jobs if job.state is JobState.RUNNING]
    ways += [(other, SlotSet.of([slot])) for slot, other in (*node.migrating.items(), *node.importing.items())]
    return {end: union(slots for other, slots in ways if other == end) for end, _ in ways}


def require_release(
    place: Place,
    shard: int,
    credentials: Mapping[str, str | None] | None,
    *,
    waiting: Callable[[str], None],
    patience_s: float = RELEASE_TIMEOUT_S,
) -> None:
    """Returns where the shard may go. Only reads. What is in doubt is looked at again for `patience_s`, and `waiting`
    is told why each time. A silent API server is put up with as before any write. Errors: ShardStillNeeded; those of
    the API, and of `waiting`.
    """
    api, until = api_of(place, patience_s=min(patience_s, WRITE_PATIENCE_S)), time.monotonic() + patience_s
    while not decides_status(status := read_status(api, place.namespace, place.instance)):
        facts = _gather(api, place, shard, credentials, status)
        told = objection(shard, facts)
        if not told:
            return
        if not facts.in_doubt or time.monotonic() >= until:
            raise _refusal(place, shard, told)
        waiting(f"{told}; asking again for up to {patience_s:g} s")
        time.sleep(_AGAIN_AFTER_S)


def _gather(
    api: Api, place: Place, shard: int, credentials: Mapping[str, str | None] | None, status: InstanceStatus | None
) -> ShardFacts:
    directory = Directory(api, place.namespace, place.instance, _port(status))
    asked_for = {str(one["metadata"]["name"]): int(one["spec"].get("replicas") or 0) for one in directory.workloads()}
    name = workload_name(place.instance, shard)
    if name not in asked_for:
        return ShardFacts({}, exists=False)
    pods = [member for member in map(directory.member_of, directory.pods()) if member is not None]
    mine = {member for member in pods if member.shard == shard}
    # Also where nobody's Pod is there: what its volumes hold isn't known then.
    mine |= {Member(shard, ordinal) for ordinal in range(max(asked_for[name], 0 if mine else 1))}
    known = read_credentials(api, place.namespace, credentials, instance=place.instance)
    dialer = dialer_for(place.transport, api, place.namespace, known)
    endpoints = directory()
    spec = _spec(place.instance, [*pods, *mine])
    found = {member: endpoint for member, endpoint in endpoints.items() if member.shard == shard}
    facts = facts_of(shard, mine, observe(spec, found, dialer))
    if not facts.has_left:
        # Then the others are asked, too: what they own, and what they are moving.
        facts = facts_of(shard, mine, observe(spec, endpoints, dialer))
    return replace(facts, paused=bool(status and status.declared and status.declared.paused))


def _refusal(place: Place, shard: int, told: str) -> ShardStillNeeded:
    return ShardStillNeeded(
        told,
        where=f"{place.namespace}/{workload_name(place.instance, shard)}",
        remedy="Run `pulumi up` until the cluster is Ready and this shard is empty. To give the whole instance up "
        f"with its data: kubectl -n {place.namespace} patch configmap {status_name(place.instance)} --type merge "
        """-p '{"data":{"destroying":"true"}}' and run it again.""",
    )


def facts_of(shard: int, mine: Collection[Member], view: View) -> ShardFacts:
    """What an observation tells of a shard with these members. Pure."""
    answered = {member: node for member, node in view.nodes.items() if member.shard == shard}
    silent = tuple(member for member in sorted(mine) if member not in answered)
    ids = {node.node_id for node in answered.values()}
    moving = union(
        slots
        for member, node in view.nodes.items()
        for other, slots in _moving(node).items()
        if member.shard == shard or other in ids
    )
    owners = _silent_owners(view)
    return ShardFacts(
        answered,
        silent,
        replaced=_own_all(shard, view),
        moving=moving,
        said_to_own=any(member.shard == shard for member in owners),
        awaited=tuple(sorted(member for member in owners if member.shard != shard)),
    )


def _silent_owners(view: View) -> set[Member]:
    """The members that didn't answer, and own slots as those say who did."""
    named = (
        member_of_host(node.endpoint.instance, peer.host)
        for node in view.nodes.values()
        for peer in node.peers.values()
        if peer.slots
    )
    return {member for member in named if member is not None and member not in view.nodes}


def _own_all(shard: int, view: View) -> bool:
    """Whether the other shards' members own every slot, and none believes one to be a member's of this shard, nor of
    somebody whose name it hasn't heard, nor moves one to or from such a node.
    """
    others = [node for member, node in view.nodes.items() if member.shard != shard]
    ids = {node.node_id for node in others}
    owned = union(node.slots for node in others if node.role is Role.PRIMARY)
    elsewhere = {peer.node_id for node in others for peer in node.peers.values() if peer.slots}
    elsewhere |= {other for node in others for other in _moving(node)}
    return owned == SlotSet.all() and elsewhere <= ids


def _spec(instance: str, members: Collection[Member]) -> Spec:
    """Just these members, whoever they are: nothing is planned with it."""
    return Spec(instance, 1, 0, planned_layout(1), leaving=tuple(sorted({*members} - {Member(0, 0)})))


def _port(status: InstanceStatus | None) -> int:
    return status.declared.port if status and status.declared else 6379
